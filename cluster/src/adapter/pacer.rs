//! Decides which followers get each append at once, and which can wait for the shard's next tick
//! (docs/internals/decisions/0028-batched-third-copy.md).
//!
//! It ranks nodes, including this one, by how long they take to make an append durable. A follower
//! can wait while the nodes before it are a quorum, and are neither late nor behind.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{MaybeDone, maybe_done},
};
use openraft::{AsyncRuntime, Instant as _};

use crate::{
    Runtime,
    adapter::runtime::{Instant, spawn},
    types::GroupId,
};

/// The longest time for which an entry is held.
pub(super) const TICK: Duration = Duration::from_millis(50);
/// An append is late after one and a half times the node's usual latency, plus this.
const LATE_MARGIN: Duration = Duration::from_millis(2);
/// A node overtakes another whose usual latency is a quarter higher, plus this.
const RANK_MARGIN: Duration = Duration::from_micros(250);

/// One node's appends, in all groups that this shard leads.
struct NodeState {
    id: u64,
    /// A moving average.
    usual_latency: Option<Duration>,
    /// When the last overdue append in that average ended.
    stall_ended_at: Option<Instant>,
    /// The numbers and start times of the appends in flight, oldest first.
    in_flight: VecDeque<(u64, Instant)>,
    /// An append was overdue, and none has succeeded since.
    is_late: bool,
    /// The groups in which it is [`InSync`].
    groups: Vec<GroupId>,
}

impl NodeState {
    fn latency_max(&self) -> Option<Duration> {
        self.usual_latency.map(|usual| usual + usual / 2 + LATE_MARGIN)
    }

    /// When it becomes late.
    fn deadline(&self) -> Option<Instant> {
        let (_, started) = self.in_flight.front().filter(|_| !self.is_late)?;
        Some(*started + self.latency_max()?)
    }

    /// A stall must not hide the next one, so it counts once, and only up to the limit.
    fn record(&mut self, started: Instant, now: Instant) {
        self.is_late = false;
        let mut latency = now.saturating_duration_since(started);
        if let Some(latency_max) = self.latency_max().filter(|max| latency > *max) {
            if Some(started) < self.stall_ended_at {
                return;
            }
            (latency, self.stall_ended_at) = (latency_max, Some(now));
        }
        self.usual_latency = Some((self.usual_latency.unwrap_or(latency) * 7 + latency) / 8);
    }

    /// The leader needs no margin. It writes each entry anyway, and is rarely much faster than a
    /// follower with the same disk, so it could never regain its rank.
    fn overtakes(&self, other: &Self, is_leader: bool) -> bool {
        self.usual_latency.zip(other.usual_latency).is_some_and(|(own, other)| {
            other > if is_leader { own } else { own + own / 4 + RANK_MARGIN }
        })
    }
}

/// Wakes the ticking task when the next node becomes late.
struct Alarm {
    task: Waker,
    timer: Option<(Instant, MaybeDone<<Runtime as AsyncRuntime>::Sleep>)>,
}

impl Alarm {
    /// A timer that is too early is kept. One that is not needed is cancelled, because waking the
    /// shard costs far more than arming it again.
    fn set(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            self.timer = None;
            return;
        };
        if self.timer.as_ref().is_none_or(|(armed, _)| deadline < *armed) {
            let mut sleep = maybe_done(Runtime::sleep_until(deadline));
            if sleep.poll_unpin(&mut Context::from_waker(&self.task)).is_ready() {
                self.task.wake_by_ref();
            }
            self.timer = Some((deadline, sleep));
        }
    }

    /// The deadline, if it has passed.
    fn take_expired(&mut self, context: &mut Context<'_>) -> Option<Instant> {
        let expired = self.timer.take_if(|(_, sleep)| sleep.poll_unpin(context).is_ready());
        expired.map(|(deadline, _)| deadline)
    }
}

/// When a stream last registered with [`Pacer::hold`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Hold {
    tick_count: u64,
    wake_count: u64,
}

/// Shared by the groups of a shard. It has a task and timers only while entries are held.
pub(crate) struct Pacer {
    node: u64,
    /// Fastest first.
    nodes: RefCell<Vec<NodeState>>,
    append_count: Cell<u64>,
    suspension_count: Cell<usize>,
    /// The streams that hold entries.
    holders: RefCell<Vec<Waker>>,
    wake_count: Cell<u64>,
    tick_count: Cell<u64>,
    is_ticking: Cell<bool>,
    alarm: RefCell<Option<Alarm>>,
}

impl Pacer {
    pub(crate) fn new(node: u64) -> Rc<Self> {
        Rc::new(Self {
            node,
            nodes: RefCell::default(),
            append_count: Cell::default(),
            suspension_count: Cell::default(),
            holders: RefCell::default(),
            wake_count: Cell::default(),
            tick_count: Cell::default(),
            is_ticking: Cell::default(),
            alarm: RefCell::default(),
        })
    }

    /// Starts timing an append to a follower, or to this node's own log.
    pub(super) fn time(self: &Rc<Self>, node: u64, now: Instant) -> Timing {
        let number = self.append_count.replace(self.append_count.get() + 1);
        self.update(node, |state| state.in_flight.push_back((number, now)));
        self.find_late_nodes(now);
        Timing { pacer: self.clone(), node, number }
    }

    pub(super) fn mark_in_sync(self: &Rc<Self>, node: u64, group: GroupId) -> InSync {
        self.update(node, |state| state.groups.push(group));
        InSync { pacer: self.clone(), node, group }
    }

    /// Sends the held entries, and holds no more until the guard is dropped.
    pub(crate) fn suspend(self: &Rc<Self>) -> Suspension {
        self.suspension_count.update(|count| count + 1);
        self.wake_holders();
        Suspension(self.clone())
    }

    /// Whether the group commits as fast without this follower.
    pub(super) fn is_spare(&self, follower: u64, group: GroupId, voters: &BTreeSet<u64>) -> bool {
        let nodes = self.nodes.borrow();
        let faster = nodes.iter().take_while(|state| state.id != follower);
        let reliable = faster.filter(|state| {
            let is_in_sync = state.id == self.node || state.groups.contains(&group);
            let is_on_time = state.usual_latency.is_some() && !state.is_late;
            is_in_sync && is_on_time && voters.contains(&state.id)
        });
        self.suspension_count.get() == 0 && reliable.count() > voters.len() / 2
    }

    /// Wakes a stream at the tick, or as soon as its follower may no longer be spare. Returns
    /// `false` if the tick that it has been waiting for has passed.
    pub(super) fn hold(self: &Rc<Self>, hold: &mut Option<Hold>, waker: &Waker) -> bool {
        let current = Hold { tick_count: self.tick_count.get(), wake_count: self.wake_count.get() };
        if hold.is_some_and(|hold| hold.tick_count != current.tick_count) {
            return false;
        }
        if hold.replace(current) != Some(current) {
            self.holders.borrow_mut().push(waker.clone());
        }
        if !self.is_ticking.replace(true) {
            spawn(self.clone().tick());
        }
        true
    }

    /// Watches for late nodes until the tick, and then releases all entries.
    async fn tick(self: Rc<Self>) {
        let mut tick = Runtime::sleep(TICK);
        poll_fn(|context| {
            if tick.poll_unpin(context).is_ready() {
                return Poll::Ready(());
            }
            let new_alarm = || Alarm { task: context.waker().clone(), timer: None };
            let expired =
                self.alarm.borrow_mut().get_or_insert_with(new_alarm).take_expired(context);
            let now = Instant::now();
            self.find_late_nodes(expired.unwrap_or(now).max(now));
            Poll::Pending
        })
        .await;
        self.alarm.take();
        self.is_ticking.set(false);
        self.tick_count.update(|count| count + 1);
        self.wake_holders();
    }

    /// Marks the nodes with an overdue append, and sets the alarm for the next one.
    fn find_late_nodes(&self, now: Instant) {
        let mut has_changed = false;
        for state in self.nodes.borrow_mut().iter_mut() {
            if state.deadline().is_some_and(|deadline| deadline <= now) {
                (state.is_late, has_changed) = (true, true);
            }
        }
        if let Some(alarm) = self.alarm.borrow_mut().as_mut() {
            alarm.set(self.nodes.borrow().iter().filter_map(NodeState::deadline).min());
        }
        if has_changed {
            self.wake_holders();
        }
    }

    /// Moves a node before the first one that is clearly slower.
    fn rank(&self, node: u64) {
        let mut nodes = self.nodes.borrow_mut();
        let Some((from, state)) = nodes.iter().enumerate().find(|(_, state)| state.id == node)
        else {
            return;
        };
        let is_leader = node == self.node;
        let slower = nodes.iter().take(from).position(|other| state.overtakes(other, is_leader));
        if let Some(overtaken) = slower.and_then(|to| nodes.get_mut(to..=from)) {
            overtaken.rotate_right(1);
            drop(nodes);
            self.wake_holders();
        }
    }

    fn wake_holders(&self) {
        self.wake_count.update(|count| count + 1);
        self.holders.take().into_iter().for_each(Waker::wake);
    }

    /// Nodes start in a ring by ID, so that equally fast ones share the work.
    fn update<T>(&self, id: u64, update: impl FnOnce(&mut NodeState) -> T) -> T {
        let mut nodes = self.nodes.borrow_mut();
        if let Some(state) = nodes.iter_mut().find(|state| state.id == id) {
            return update(state);
        }
        let distance = |id: u64| id.wrapping_sub(self.node);
        let rank = nodes.iter().take_while(|state| distance(state.id) < distance(id)).count();
        let (in_flight, groups) = Default::default();
        let mut state = NodeState {
            id,
            usual_latency: None,
            stall_ended_at: None,
            in_flight,
            is_late: false,
            groups,
        };
        let result = update(&mut state);
        nodes.insert(rank, state);
        result
    }
}

/// An append in flight. If it is dropped unfinished, a late node stays late.
pub(crate) struct Timing {
    pacer: Rc<Pacer>,
    node: u64,
    number: u64,
}

impl Timing {
    /// The append is durable.
    pub(super) fn finish(self) {
        let Some(started) = self.remove() else { return };
        let now = Instant::now();
        self.pacer.update(self.node, |state| state.record(started, now));
        self.pacer.rank(self.node);
        self.pacer.find_late_nodes(now);
    }

    /// Returns the start time, the first time.
    fn remove(&self) -> Option<Instant> {
        self.pacer.update(self.node, |NodeState { in_flight, .. }| {
            let index = in_flight.binary_search_by_key(&self.number, |(number, _)| *number).ok()?;
            in_flight.remove(index).map(|(_, started)| started)
        })
    }
}

impl Drop for Timing {
    fn drop(&mut self) {
        self.remove();
    }
}

/// While this exists, a follower's stream is open and has no backlog of entries, so its next
/// acknowledgement helps the group to commit.
pub(super) struct InSync {
    pacer: Rc<Pacer>,
    node: u64,
    group: GroupId,
}

impl Drop for InSync {
    fn drop(&mut self) {
        self.pacer.update(self.node, |NodeState { groups, .. }| {
            let index = groups.iter().position(|group| *group == self.group);
            index.map(|index| groups.swap_remove(index))
        });
        self.pacer.wake_holders();
    }
}

/// See [`Pacer::suspend`].
pub(crate) struct Suspension(Rc<Pacer>);

impl Drop for Suspension {
    fn drop(&mut self) {
        self.0.suspension_count.update(|count| count - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_counts_once() {
        let (pacer, start) = (Pacer::new(1), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let usual = pacer.update(2, |state| {
            state.record(at(0), at(4));
            (10..50).for_each(|ms| state.record(at(ms), at(1_000)));
            state.usual_latency
        });
        assert_eq!(usual, Some(Duration::from_micros(4_500)));
    }

    #[test]
    fn leader_regains_its_rank_after_a_slow_period() {
        let (pacer, group, voters) = (Pacer::new(1), GroupId(1), BTreeSet::from([1, 2, 3]));
        let _in_sync = [2, 3].map(|node| pacer.mark_in_sync(node, group));
        for (own_us, spare_count) in [(1_000, 1), (2_000, 0), (1_000, 1)] {
            for (node, us) in [(1, own_us), (2, 1_200), (3, 1_200)] {
                pacer.update(node, |state| state.usual_latency = Some(Duration::from_micros(us)));
                pacer.rank(node);
            }
            let spare = [2, 3].into_iter().filter(|node| pacer.is_spare(*node, group, &voters));
            assert_eq!(spare.count(), spare_count, "at {own_us} µs");
        }
    }
}

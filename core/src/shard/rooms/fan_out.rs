//! Writes a room's messages to its viewers on this shard.
//!
//! A *sweep* takes the queued messages and visits every viewer once, over many turns, so that each
//! connection gets them in one write. A write costs about twenty times as much as a message in it.

use super::{
    budget::message_limit,
    viewers::{Viewer, Viewers},
};
use crate::{
    effect::Lag,
    model::{
        id::{ChannelId, ConnId, SYSTEM_UID},
        message::{Message, SharedMessage, flag},
        row::UserView,
    },
    protocol::{reason_code::Code, room::RoomNotification},
    shard::{
        context::Context,
        delivery::Completions,
        invariants::Audit,
        memory::{BudgetQueue, Budgeted, Memory},
        session::{Broadcast, Sessions},
        task::Completion,
    },
    util::map::Map,
};

/// The cost of a socket write, in the units of [`Broadcast::cost`].
const WRITE_COST: usize = 4;
/// Sweeps start at least this long apart per viewer, up to [`INTERVAL_MS_MAX`]. A message that
/// follows a longer silence is not delayed.
const INTERVAL_US_PER_VIEWER: u64 = 32;
const INTERVAL_MS_MAX: u64 = 200;
/// The cost of the messages of one sweep: at most this much in total, so that sweeps stay short,
/// but within these limits per viewer.
const SWEEP_COST: usize = 1 << 19;
const VIEWER_COST_MIN: usize = 8;
const VIEWER_COST_MAX: usize = 32;
/// A viewer's message that has waited this long for a sweep is skipped: the shard is overloaded.
const QUEUE_MS_MAX: u64 = 2_000;
/// Viewers' messages and backlogs may fill this fraction of the shard's budget for output. The rest is
/// reserved for exempt senders.
const SKIPPABLE_DIVISOR: usize = 2;
/// The time between the end of a sweep with a viewer count and the start of the next.
const COUNT_INTERVAL_MS: u64 = 2_000;

/// What writing needs from the shard.
pub(super) struct Output<'a> {
    pub(super) ctx: &'a mut Context,
    pub(super) sessions: &'a mut Sessions,
    pub(super) completions: &'a mut Completions,
    /// Connections whose sockets are not keeping up.
    pub(super) lagging: &'a Map<ConnId, Lag>,
}

#[derive(Debug)]
struct Queued {
    broadcast: Broadcast,
    position: u64,
    sender: Option<ConnId>,
    is_skippable: bool,
    queued_ms: u64,
    /// Released once all viewers have the message.
    completion: Completion,
}

impl Budgeted for Broadcast {
    fn size(&self) -> usize {
        size_of::<Queued>() + Message::size(&self.message)
    }
}

impl Budgeted for Queued {
    fn size(&self) -> usize {
        self.broadcast.size()
    }
}

/// The messages of a backlog that one viewer does not get, as a bit for each index.
#[derive(Clone, Copy, Debug, Default)]
struct Omitted(u64);

impl Omitted {
    fn new(replay: &BudgetQueue<Broadcast>, view: &UserView) -> Self {
        let bits = replay.iter().rev().map(|broadcast| view.hides(broadcast.message.seq));
        Self(bits.fold(0, |mask, is_hidden| mask << 1 | u64::from(is_hidden)))
    }

    fn write_others(self, out: &mut Output<'_>, conn: ConnId, replay: &mut BudgetQueue<Broadcast>) {
        let kept = (0..u64::BITS).zip(replay.iter_mut()).filter(|(bit, _)| self.0 >> bit & 1 == 0);
        out.sessions.broadcast(out.ctx, conn, kept.map(|(_, broadcast)| broadcast));
    }
}

/// Whether the output of all rooms on this shard leaves space for a message.
fn has_space(memory: &Memory, message: &Broadcast, is_skippable: bool) -> bool {
    let divisor = if is_skippable { SKIPPABLE_DIVISOR } else { 1 };
    memory.room_output.used() + message.size() <= message_limit(memory) / divisor
}

#[derive(Debug)]
struct Sweep {
    messages: BudgetQueue<Queued>,
    /// The position after its last message.
    end: u64,
    count: Option<(u32, Broadcast)>,
    /// The viewers below this index remain. Going backwards, a removal moves only a visited viewer.
    cursor: usize,
    viewer_cost: usize,
}

#[derive(Debug)]
pub(super) struct FanOut {
    pub(super) viewers: Viewers,
    queue: BudgetQueue<Queued>,
    next_position: u64,
    sweep: Option<Sweep>,
    next_sweep_ms: u64,
    /// The backlog, and the new viewers that have yet to receive it. No sweep starts until they have.
    replay: BudgetQueue<Broadcast>,
    replaying: Map<ConnId, Omitted>,
    /// The viewers in the cluster, or 0 if unknown.
    count: u32,
    has_counters: bool,
    is_count_due: bool,
    next_count_ms: u64,
    /// Once the queue is empty, all viewers are removed and these are released.
    closing: Vec<Completion>,
}

/// Builds a command from the node.
pub(super) fn notification(
    ctx: &mut Context,
    channel: &ChannelId,
    what: RoomNotification,
) -> Broadcast {
    let id = ctx.ids.next(ctx.now.unix_ms);
    let message = Message {
        id,
        flags: flag::NO_PERSIST | flag::SYNC_ONCE,
        timestamp: ctx.now.unix_ms.div_euclid(1000),
        payload: what.encode(&channel.id).into(),
        ..Message::new(channel.clone(), SYSTEM_UID, id.to_string())
    };
    Broadcast::new(message.into())
}

/// Writes the messages that a viewer has not had yet, then `count`.
fn write_to<'a>(
    out: &mut Output<'_>,
    (conn, viewer): (ConnId, &Viewer),
    messages: impl Iterator<Item = &'a mut Queued>,
    count: Option<&'a mut Broadcast>,
) {
    let is_backlogged = !out.lagging.is_empty() && out.lagging.contains_key(&conn);
    let mut skipped = 0;
    let messages = messages.filter(|queued| {
        let is_due = !viewer.is_member
            && queued.position >= viewer.next_position
            && queued.sender != Some(conn);
        let is_skipped = is_due && is_backlogged && queued.is_skippable;
        skipped += u64::from(is_skipped);
        is_due && !is_skipped
    });
    out.sessions.broadcast(
        out.ctx,
        conn,
        messages.map(|queued| &mut queued.broadcast).chain(count),
    );
    out.ctx.metrics.rooms.skipped += skipped;
}

impl FanOut {
    pub(super) fn new(memory: &Memory) -> Self {
        Self {
            viewers: Viewers::default(),
            queue: BudgetQueue::new(&memory.room_output),
            next_position: 0,
            sweep: None,
            next_sweep_ms: 0,
            replay: BudgetQueue::new(&memory.room_output),
            replaying: Map::default(),
            count: 0,
            has_counters: false,
            is_count_due: false,
            next_count_ms: 0,
            closing: Vec::new(),
        }
    }

    /// Records its holds, and returns the bytes that it should have charged to the budget.
    pub(super) fn audit(&self, audit: &mut Audit) -> usize {
        assert!(
            self.replaying.keys().all(|conn| self.viewers.contains_key(conn)),
            "replay to a former viewer"
        );
        let queues = || self.sweep.iter().map(|sweep| &sweep.messages).chain([&self.queue]);
        audit.holds.extend(queues().flat_map(|queue| queue.iter()).map(|queued| queued.completion));
        audit.holds.extend(&self.closing);
        self.replay.audit() + queues().map(BudgetQueue::audit).sum::<usize>()
    }

    /// The bytes that its messages' packets should have charged to the budget.
    pub(super) fn encoded_size(&self) -> usize {
        let sweeping = self.sweep.iter().flat_map(|sweep| sweep.messages.iter());
        let queued = sweeping.chain(self.queue.iter()).map(|queued| &queued.broadcast);
        let count = self.sweep.iter().filter_map(|sweep| Some(&sweep.count.as_ref()?.1));
        queued.chain(count).chain(self.replay.iter()).map(Broadcast::encoded_size).sum()
    }

    pub(super) fn is_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    pub(super) fn is_replaying(&self) -> bool {
        !self.replaying.is_empty()
    }

    /// Whether messages or removals are still to be written.
    pub(super) fn has_output(&self) -> bool {
        self.sweep.is_some() || !self.queue.is_empty() || self.is_replaying() || self.is_closing()
    }

    /// When [`Self::write`] has work.
    pub(super) fn due_ms(&self) -> Option<u64> {
        if self.sweep.is_some() || self.is_replaying() || self.is_closing() {
            Some(0)
        } else if !self.queue.is_empty() {
            Some(self.next_sweep_ms)
        } else {
            self.is_count_due.then_some(self.next_count_ms.max(self.next_sweep_ms))
        }
    }

    // ---- viewers ----

    /// Sets the backlog for the viewers that are added next: the newest of these messages that fit.
    /// [`Self::drop_unused_replay`] must follow.
    pub(super) fn set_replay(
        &mut self,
        memory: &Memory,
        messages: impl DoubleEndedIterator<Item = SharedMessage>,
    ) {
        self.replay = BudgetQueue::new(self.queue.account());
        for message in messages.rev().map(Broadcast::replay) {
            if !has_space(memory, &message, true) {
                break;
            }
            self.replay.insert(0, message);
        }
    }

    /// Omits from the new viewers' backlogs what they have deleted or cleared for themselves.
    pub(super) fn apply_views(&mut self, sessions: &Sessions, views: &[UserView]) {
        for (conn, omitted) in &mut self.replaying {
            if let Some(view) = views.iter().find(|view| sessions.uid_of(*conn) == Some(&view.uid))
            {
                *omitted = Omitted::new(&self.replay, view);
            }
        }
    }

    pub(super) fn drop_unused_replay(&mut self) {
        if !self.is_replaying() && !self.replay.is_empty() {
            self.replay = BudgetQueue::new(self.queue.account());
            self.replaying = Map::default();
        }
    }

    pub(super) fn add(&mut self, conn: ConnId, uid: &str, is_member: bool) {
        self.viewers.insert(conn, Viewer::new(uid, self.next_position, is_member));
        if !self.replay.is_empty() {
            self.replaying.insert(conn, Omitted::default());
        }
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.viewers.swap_remove(&conn);
        self.replaying.swap_remove(&conn);
    }

    pub(super) fn set_wants_count(&mut self, conn: ConnId, wants_count: bool) {
        if let Some(viewer) = self.viewers.get_mut(&conn) {
            viewer.wants_count = wants_count;
            self.has_counters |= wants_count;
            self.is_count_due |= wants_count && self.count > 0;
        }
    }

    /// Switches a viewer between the two delivery paths at the current position.
    pub(super) fn set_member(&mut self, out: &mut Output<'_>, conn: ConnId, is_member: bool) {
        let Some(viewer) = self.viewers.get_mut(&conn).filter(|v| v.is_member != is_member) else {
            return;
        };
        if let Some(omitted) = self.replaying.swap_remove(&conn) {
            omitted.write_others(out, conn, &mut self.replay);
        }
        let sweeping = self.sweep.iter_mut().flat_map(|sweep| sweep.messages.iter_mut());
        write_to(out, (conn, viewer), sweeping.chain(self.queue.iter_mut()), None);
        (viewer.is_member, viewer.next_position) = (is_member, self.next_position);
        if !is_member {
            out.sessions.mark_former_member(conn, out.ctx.now.mono_ms);
        }
    }

    // ---- events ----

    pub(super) fn push(
        &mut self,
        out: &mut Output<'_>,
        message: SharedMessage,
        sender: Option<ConnId>,
        is_skippable: bool,
        completion: Completion,
    ) {
        if self.viewers.is_empty() || self.is_closing() {
            return;
        }
        let broadcast = Broadcast::new(message);
        if !has_space(&out.ctx.memory, &broadcast, is_skippable) {
            out.ctx.metrics.rooms.skipped += self.viewers.len() as u64;
            return;
        }
        // An overloaded shard slows the exempt senders down, but not the viewers.
        let completion = if is_skippable { Completion::None } else { completion };
        out.completions.hold(completion);
        self.queue.push_back(Queued {
            broadcast,
            position: self.next_position,
            sender,
            is_skippable,
            queued_ms: out.ctx.now.mono_ms,
            completion,
        });
        self.next_position += 1;
    }

    pub(super) fn set_count(&mut self, count: u32) {
        self.count = count;
        self.is_count_due = self.has_counters && count > 0;
    }

    pub(super) fn close(&mut self, completions: &mut Completions, completion: Completion) {
        completions.hold(completion);
        self.closing.push(completion);
    }

    pub(super) fn skip_overdue(&mut self, ctx: &mut Context) {
        let is_overdue = |queued: &Queued| queued.queued_ms + QUEUE_MS_MAX <= ctx.now.mono_ms;
        if self.queue.front().is_some_and(is_overdue) {
            let before = self.queue.len();
            self.queue.retain(|queued| !(queued.is_skippable && is_overdue(queued)));
            ctx.metrics.rooms.skipped += ((before - self.queue.len()) * self.viewers.len()) as u64;
            self.queue.shrink_if_empty();
        }
    }

    // ---- writing ----

    /// Does about `allowance` of the work that is due, and returns its cost. `on_removed` is called
    /// for each viewer of a closed room.
    pub(super) fn write(
        &mut self,
        out: &mut Output<'_>,
        channel: &ChannelId,
        allowance: usize,
        on_removed: impl FnMut(ConnId),
    ) -> usize {
        let mut cost = self.write_replay(out, allowance / (1 + usize::from(self.sweep.is_some())));
        if self.sweep.is_none() && !self.is_replaying() {
            if self.is_closing() && self.queue.is_empty() {
                return cost + self.remove_all(out, (channel, allowance), on_removed);
            }
            if self.due_ms().is_some_and(|due_ms| due_ms <= out.ctx.now.mono_ms) {
                self.start_sweep(out.ctx, channel);
            }
        }
        cost += self.write_sweep(out, allowance.saturating_sub(cost));
        cost
    }

    fn write_replay(&mut self, out: &mut Output<'_>, allowance: usize) -> usize {
        let viewer_cost = WRITE_COST + self.replay.iter().map(Broadcast::cost).sum::<usize>();
        let mut cost = 0;
        while cost < allowance
            && let Some((conn, omitted)) = self.replaying.pop()
        {
            omitted.write_others(out, conn, &mut self.replay);
            cost += viewer_cost;
        }
        self.drop_unused_replay();
        cost
    }

    fn start_sweep(&mut self, ctx: &mut Context, channel: &ChannelId) {
        self.skip_overdue(ctx);
        let (now_ms, viewer_count) = (ctx.now.mono_ms, self.viewers.len());
        let cost_max = (SWEEP_COST / viewer_count.max(1)).clamp(VIEWER_COST_MIN, VIEWER_COST_MAX);
        let (mut messages, mut cost) = (BudgetQueue::new(self.queue.account()), 0);
        while let Some(queued) = self.queue.pop_front_if(|_| cost < cost_max) {
            cost += queued.broadcast.cost();
            messages.push_back(queued);
        }
        self.queue.shrink_if_empty();
        let count = (self.is_count_due && self.next_count_ms <= now_ms).then(|| {
            self.is_count_due = false;
            let count = self.count.max(u32::try_from(viewer_count).unwrap_or(u32::MAX));
            (count, notification(ctx, channel, RoomNotification::Count(count)))
        });
        if !messages.is_empty() && self.queue.is_empty() {
            let interval_ms = INTERVAL_US_PER_VIEWER * viewer_count as u64 / 1_000;
            self.next_sweep_ms = now_ms + interval_ms.min(INTERVAL_MS_MAX);
        }
        let end = self.queue.front().map_or(self.next_position, |queued| queued.position);
        let viewer_cost = WRITE_COST + cost;
        self.sweep = Some(Sweep { messages, end, count, cursor: viewer_count, viewer_cost });
    }

    /// Visits at least one viewer.
    fn write_sweep(&mut self, out: &mut Output<'_>, allowance: usize) -> usize {
        let Some(sweep) = &mut self.sweep else { return 0 };
        let top = sweep.cursor.min(self.viewers.len());
        sweep.cursor = top.saturating_sub((allowance / sweep.viewer_cost).max(1));
        let slice = self.viewers.get_range_mut(sweep.cursor..top).into_iter().flatten();
        for (&conn, viewer) in slice {
            // A viewer that joined during this sweep may not have its backlog yet.
            let wants_count = viewer.wants_count && !self.replaying.contains_key(&conn);
            let count =
                sweep.count.as_mut().filter(|_| wants_count).and_then(|(count, message)| {
                    (std::mem::replace(&mut viewer.last_count, *count) != *count).then_some(message)
                });
            write_to(out, (conn, viewer), sweep.messages.iter_mut(), count);
            viewer.next_position = viewer.next_position.max(sweep.end);
        }
        let cost = (top - sweep.cursor) * sweep.viewer_cost;
        if let Some(sweep) = self.sweep.take_if(|sweep| sweep.cursor == 0) {
            if sweep.count.is_some() {
                self.next_count_ms = out.ctx.now.mono_ms + COUNT_INTERVAL_MS;
            }
            for queued in sweep.messages.iter() {
                out.completions.release(out.ctx, queued.completion);
            }
        }
        cost
    }

    fn remove_all(
        &mut self,
        out: &mut Output<'_>,
        (channel, allowance): (&ChannelId, usize),
        mut on_removed: impl FnMut(ConnId),
    ) -> usize {
        let mut left = notification(out.ctx, channel, RoomNotification::Left(Code::Disband));
        let mut cost = 0;
        while cost < allowance
            && let Some((conn, _)) = self.viewers.pop()
        {
            out.sessions.broadcast(out.ctx, conn, [&mut left]);
            on_removed(conn);
            cost += WRITE_COST + 1;
        }
        if self.viewers.is_empty() {
            self.is_count_due = false;
            for completion in self.closing.drain(..) {
                out.completions.release(out.ctx, completion);
            }
        }
        cost
    }
}

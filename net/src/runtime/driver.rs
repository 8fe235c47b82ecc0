//! The shard's event loop: collect events, step the state machine, perform effects.
//!
//! ```text
//!   readers, accepts, HTTP handlers ─┐                       ┌─► Write, Close ─► conns ─► sends
//!   rings from other shards ─────────┼─► inbox ─► step ─► outbox ─► Send ─► rings, one wake-up each
//!   storage and other threads ───────┤                       ├─► Reply ─► Handle::request
//!   wake_at ─────────────────────────┘                       └─► others ─► Executor
//! ```
//!
//! Tasks push events into the inbox and notify the driver. The driver is an ordinary task that runs
//! after those already runnable, so each step processes a batch. Every source has a per-turn limit,
//! and the driver yields after each turn. If work remains, a relay task reschedules it. After
//! several turns, several sends or half a millisecond of work it yields through an eventfd instead.
//! That empties the run queue, and only then does monoio poll sockets, timers and cross-thread
//! wakers. If no work remains, it only makes sure that timers are not behind.

use std::{io, rc::Rc};

use jindou_core::{
    effect::{Effect, Event, Executor, Inbox, Now, Outbox, StepOutcome},
    util::warning::Warning,
};

use crate::{
    client::{read_quota::ReadQuota, readiness, socket_io::Reader, table::WriteOutcome},
    mesh::Mesh,
    runtime::{
        handle::Handle, shard_thread::ShardContext, shutdown::Stop, timer::Timer, yielder::Yielder,
    },
};

/// Intervals for retrying a full ring and for checking drain progress.
const RETRY_MS: u64 = 1;
const DRAIN_CHECK_MS: u64 = 10;
/// How often a busy shard polls its sources without a wake-up.
const SOURCE_POLL_MS: u64 = 10;
/// Byte capacity retained by an empty inbox or outbox.
const KEEP_SIZE_MAX: usize = 8 << 20;
/// Event and effect capacity retained after a burst.
const KEEP_COUNT: usize = 1024;

/// The state machine run by a driver; in production, the core's shard.
///
/// `step` consumes every inbox event (the driver then clears the inbox) and does bounded work. It
/// reports remaining work through [`StepOutcome::more`].
pub trait Machine {
    /// Runs one step without I/O.
    fn step(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome;

    /// Whether no work is pending. A drain waits for this.
    fn is_idle(&self) -> bool {
        true
    }

    /// Describes pending work for the log if the drain times out.
    fn unfinished(&self) -> String {
        String::new()
    }
}

impl<F: FnMut(Now, &mut Inbox, &mut Outbox) -> StepOutcome> Machine for F {
    fn step(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
        self(now, inbox, outbox)
    }
}

/// Runs a state machine on its shard's thread.
pub struct Driver<M, E> {
    machine: M,
    executor: E,
    handle: Handle,
    mesh: Mesh,
    stop: Stop,
    /// The inbox of the current step. New events go to the shared inbox.
    inbox: Inbox,
    outbox: Outbox,
    stepped: StepOutcome,
    timer: Timer,
    yielder: Yielder,
    drain: Option<Drain>,
    /// When the sources are next polled unconditionally.
    poll_at_ms: u64,
}

/// Drain progress.
struct Drain {
    deadline_ms: u64,
    /// When the shard became idle, if it is idle.
    quiet_ms: Option<u64>,
}

impl<M: Machine, E: Executor> Driver<M, E> {
    /// A driver for the shard of this thread. Fails when the system is out of descriptors.
    pub fn new(context: ShardContext, machine: M, executor: E) -> io::Result<Self> {
        let ShardContext { handle, mesh, stop, .. } = context;
        readiness::watch(&handle, Reader::read_batch)?;
        Ok(Self {
            machine,
            executor,
            mesh,
            stop,
            inbox: Inbox::default(),
            outbox: Outbox::default(),
            stepped: StepOutcome { more: false, wake_at_ms: None },
            timer: Timer::default(),
            yielder: Yielder::new(&handle)?,
            drain: None,
            poll_at_ms: 0,
            handle,
        })
    }

    /// Runs until a drain ([`Stop::drain`]) completes or times out, then returns the state machine
    /// and executor. All client connections are closed by then.
    pub async fn run(mut self) -> (M, E) {
        loop {
            self.wait_for_work().await;
            let now = self.handle.now();
            self.turn(now);
            if self.is_drained(now) {
                break;
            }
        }
        self.close_connections().await;
        (self.machine, self.executor)
    }

    /// Waits until there is something to do, and lets every other task run at least once.
    async fn wait_for_work(&mut self) {
        let waker = self.handle.waker();
        let parking = &waker.0.parking;
        let is_due = self.yielder.is_due();
        parking.prepare_park();
        let waiter_count: usize = self.handle.0.quotas().map(ReadQuota::waiter_count).sum();
        let is_more = self.poll_sources()
            || self.handle.0.notify.is_set()
            || (waiter_count > 0 && !self.handle.0.gate.is_closed())
            || self.stepped.more
            || !self.handle.0.inbox.borrow().is_empty()
            || self.stop.is_draining() != self.drain.is_some();
        let deadline_ms = self.deadline();
        let is_late = deadline_ms.is_some_and(|at| at <= self.handle.now().mono_ms);
        if is_more || is_late {
            parking.unpark();
            let has_idled = self.yielder.yield_now().await;
            if has_idled && self.stepped.more {
                // Let other work progress between slices of a large task: pending reads complete
                // and written log entries commit.
                self.poll_sources();
                self.yielder.drain_run_queue().await;
            }
        } else {
            if is_due {
                self.yielder.serve_timers().await;
            }
            self.timer.arm(deadline_ms, &self.handle);
            if self.timer.wait(&self.handle.0.notify).await {
                self.yielder.restart_busy_time();
            }
            parking.unpark();
        }
        self.poll_sources();
    }

    /// Takes a bounded batch from the rings and sources. Returns whether more remains.
    fn poll_sources(&mut self) -> bool {
        let mut inbox = self.handle.0.inbox.borrow_mut();
        let taken = self.mesh.take(|envelope| inbox.events.push(Event::Envelope(envelope)));
        drop(inbox);
        self.handle.0.counters.envelopes_in.add(taken);
        self.handle.drain_sources()
    }

    /// The deadline for the next turn if no event arrives.
    fn deadline(&self) -> Option<u64> {
        let now_ms = || self.handle.now().mono_ms;
        let closing = self.handle.0.conns.borrow().deadline();
        let ring = (self.mesh.backlog_count() > 0).then(|| now_ms() + RETRY_MS);
        let drain = self.drain.as_ref().map(|_| now_ms() + DRAIN_CHECK_MS);
        [self.stepped.wake_at_ms, closing, ring, drain].into_iter().flatten().min()
    }

    fn turn(&mut self, now: Now) {
        let shared = Rc::clone(&self.handle.0);
        shared.counters.turns.add(1);
        // This turn serves every notification so far, and its flush all output up to then.
        shared.notify.clear();
        shared.will_flush.set(true);
        let is_closed = self.mesh.is_backlogged();
        if !is_closed {
            shared.quotas().for_each(ReadQuota::refill);
        }
        shared.gate.next(is_closed);
        if now.mono_ms >= self.poll_at_ms {
            self.poll_at_ms = now.mono_ms + SOURCE_POLL_MS;
            shared.waker.0.parking.signal_work();
        }
        if self.stop.is_draining() && self.drain.is_none() {
            self.begin_drain(now);
        }
        let late = shared.conns.borrow_mut().sweep(now.mono_ms);
        shared.counters.closed_late.add(late);
        for event in shared.conns.borrow_mut().check_readers(now.mono_us) {
            self.handle.push(event);
        }

        let is_due = self.stepped.wake_at_ms.is_some_and(|deadline| deadline <= now.mono_ms);
        let must_step = self.stepped.more || is_due || !shared.inbox.borrow().is_empty();
        if must_step {
            std::mem::swap(&mut self.inbox, &mut *shared.inbox.borrow_mut());
            shared.counters.steps.add(1);
            shrink_after_burst(&mut self.inbox.events);
            self.inbox.is_output_congested = shared.conns.borrow().is_congested(now.mono_us);
            self.stepped = self.machine.step(now, &mut self.inbox, &mut self.outbox);
            self.inbox.clear();
            shrink(&mut self.inbox.bytes);
            self.perform(now);
        }
        self.publish();
        shared.will_flush.set(false);
        self.yielder.count_sends(self.handle.flush());
        if must_step {
            shared.counters.turn_durations.record(self.handle.now().mono_us - now.mono_us);
        }
    }

    fn perform(&mut self, now: Now) {
        let mut effects = std::mem::take(&mut self.outbox.effects);
        shrink_after_burst(&mut effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Write { conn, range } => {
                    let bytes = self.outbox.bytes.get(range).unwrap_or_default();
                    self.handle.0.counters.writes.add(1);
                    let written = self.handle.0.conns.borrow_mut().write(conn, bytes);
                    if written == WriteOutcome::TooSlow {
                        self.handle.0.counters.closed_slow.add(1);
                        self.handle.push(Event::Closed { conn });
                    }
                    self.handle.report_backlog(conn);
                }
                Effect::Close { conn } => {
                    self.handle.0.conns.borrow_mut().close(conn, now.mono_ms);
                }
                Effect::Reading { conn, is_paused: true } => {
                    self.handle.0.conns.borrow_mut().pause(conn);
                }
                Effect::Reading { conn, is_paused: false } => {
                    self.handle.0.conns.borrow_mut().resume(conn);
                }
                Effect::ClientAddress { conn, client } => {
                    if !self.handle.0.conns.borrow_mut().set_client_address(conn, client) {
                        self.handle.push(Event::Closed { conn });
                    }
                }
                Effect::Send { to, envelope } => {
                    if let Some(envelope) = self.mesh.send(to, envelope) {
                        self.loop_back(to, envelope);
                    }
                }
                Effect::Reply { token, reply } => self.handle.complete_request(token, reply),
                Effect::Forward { .. }
                | Effect::LeaderKnown { .. }
                | Effect::ClusterKey { .. }
                | Effect::Propose { .. }
                | Effect::Persist(_)
                | Effect::Applied { .. }
                | Effect::CanRedeliver { .. }
                | Effect::Read { .. }
                | Effect::Warn(_)
                | Effect::Dispatch(_)
                | Effect::FetchSystemAccounts
                | Effect::CheckToken(_)
                | Effect::Moderate(_)
                | Effect::Trace(_) => self.executor.perform(effect),
            }
        }
        self.executor.finish_step();
        self.outbox.clear();
        self.outbox.effects = effects;
        shrink(&mut self.outbox.bytes);
    }

    /// Handles an envelope without a ring: it is addressed to this shard or, through a bug, to an
    /// unknown one.
    fn loop_back(
        &mut self,
        to: jindou_core::model::id::ShardId,
        envelope: jindou_core::peer::envelope::Envelope,
    ) {
        if to == self.handle.shard() {
            self.handle.push(Event::Envelope(envelope));
        } else {
            let warning =
                Warning::new("dropping envelope").reason(format_args!("no shard {}", to.0));
            self.executor.perform(Effect::Warn(Box::new(warning)));
        }
    }

    fn publish(&mut self) {
        let published = self.mesh.publish();
        let counters = &self.handle.0.counters;
        counters.envelopes_out.add(published.sent);
        counters.ring_full.add(u64::from(published.full > 0));
    }

    fn begin_drain(&mut self, now: Now) {
        for listening in self.handle.0.listening.borrow_mut().drain(..) {
            listening.stop();
        }
        self.handle.begin_drain();
        self.handle.push(Event::Drain);
        self.drain = Some(Drain {
            deadline_ms: now.mono_ms + self.handle.0.settings.drain_ms,
            quiet_ms: None,
        });
    }

    /// Whether the drain has finished: all shards are idle, one of them for `quiet_ms`, or the
    /// drain timed out.
    fn is_drained(&mut self, now: Now) -> bool {
        let Some(drain) = &mut self.drain else {
            return false;
        };
        let shared = &self.handle.0;
        let is_quiet = shared.conns.borrow().output_size() == 0
            && shared.inbox.borrow().is_empty()
            && self.handle.is_idle()
            && self.machine.is_idle()
            && self.mesh.backlog_count() == 0
            && !self.stepped.more;
        let was_quiet = drain.quiet_ms.is_some();
        if is_quiet {
            drain.quiet_ms.get_or_insert(now.mono_ms);
        } else {
            drain.quiet_ms = None;
        }
        self.stop.set_quiet(was_quiet, is_quiet);
        let has_idled =
            drain.quiet_ms.is_some_and(|since| now.mono_ms >= since + shared.settings.quiet_ms);
        let is_late = now.mono_ms >= drain.deadline_ms;
        if is_late && !is_quiet && !self.stop.is_over() {
            let shard = self.handle.shard().0;
            let (callers, machine) = (self.handle.waiting(), self.machine.unfinished());
            tracing::warn!(shard, %callers, %machine, "drain timed out");
        }
        if has_idled || is_late {
            self.stop.try_finish(is_late);
        }
        self.stop.is_over()
    }

    /// Closes the remaining connections: flushes output, sends FIN and waits briefly for the peers
    /// to close.
    async fn close_connections(&mut self) {
        let shared = &self.handle.0;
        let begin_ms = self.handle.now().mono_ms;
        // No turn follows, and readers still have to find the end of their streams.
        shared.quotas().for_each(ReadQuota::lift);
        let ids = shared.conns.borrow().ids();
        for &id in &ids {
            shared.conns.borrow_mut().close(id, begin_ms);
        }
        loop {
            self.handle.flush();
            let now_ms = self.handle.now().mono_ms;
            let is_over =
                shared.conns.borrow().count() == 0 || now_ms >= begin_ms + CLOSE_TIMEOUT_MS;
            if is_over {
                break;
            }
            self.timer.arm(Some(now_ms + DRAIN_CHECK_MS), &self.handle);
            self.timer.wait(&shared.notify).await;
        }
        let ids = shared.conns.borrow().ids();
        for id in ids {
            shared.conns.borrow_mut().kill(id);
        }
        // Let the tasks of aborted connections finish.
        self.yielder.drain_run_queue().await;
        self.handle.flush();
        shared.inbox.borrow_mut().clear();
        // Drop the queue endpoints, so that other threads see the disconnect.
        shared.sources.borrow_mut().clear();
        shared.flushers.borrow_mut().clear();
    }
}

/// How long a stopping driver waits for output to flush and peers to close.
const CLOSE_TIMEOUT_MS: u64 = 500;

/// Releases memory after a burst.
fn shrink(bytes: &mut Vec<u8>) {
    if bytes.capacity() > KEEP_SIZE_MAX {
        bytes.shrink_to(KEEP_SIZE_MAX / 2);
    }
}

/// Releases the capacity left by a burst, on the next small turn.
fn shrink_after_burst<T>(items: &mut Vec<T>) {
    if items.len() <= KEEP_COUNT && items.capacity() > 4 * KEEP_COUNT {
        items.shrink_to(KEEP_COUNT);
    }
}

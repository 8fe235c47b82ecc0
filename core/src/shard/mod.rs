//! A shard: the connections, sessions and Raft group replicas of one core, driven by a pure step
//! function.
//!
//! Each component owns its state and can access only what it is passed; `Shard` sequences them. A
//! component requests work from another by queuing a [`Task`], which runs before the next event.
//!
//! | component | owns |
//! |---|---|
//! | `context` | time, settings and outgoing effects |
//! | `routing` | leaders and peers; sends and requests that await a response |
//! | `session` | connections: logins, sends, pushes, acknowledgements |
//! | `hooks` | sends that await external moderation |
//! | `presence` | the location of each user's sessions |
//! | `channel` | send authorization; command cursors |
//! | `flow` | channel windows, and the sends that wait for them |
//! | `replica` | proposed, committed and applied entries; the outbox to other Raft groups |
//! | `delivery` | fan-out of messages to sessions on any node |
//! | `cache` | cached rows and in-flight storage reads |
//! | `webhook` | pending webhook events |
//! | `system_accounts` | the list of system accounts |

mod busiest;
mod channel;
mod cluster;
mod context;
mod delivery;
mod flow;
mod hooks;
mod ids;
mod limits;
mod presence;
mod requests;
mod responses;
mod routing;
mod session;
mod slot;
mod store;
mod systems;
mod task;
mod tasks;
#[cfg(test)]
mod testing;
mod webhook;

use std::sync::Arc;

use rand_core::RngCore as _;

use self::{
    channel::{Judge, SendGate},
    context::Context,
    delivery::Delivery,
    presence::Presence,
    requests::EarlySends,
    session::Sessions,
    slot::{Kept, Slots},
    store::Store,
    systems::Systems,
    task::Completion,
    webhook::{Sources, Webhook},
};
use crate::{
    budget::{Queue, Usage},
    effect::{Event, Inbox, Now, Outbox, Stepped},
    envelope::{Changed, Envelope},
    id::{ShardId, SlotId},
    link,
    notice::tell,
    request::{FlowVars, HookVars, Vars},
    settings::Settings,
};

pub use slot::SYSTEM_UID_PREFIX;

/// The ID of the metadata group, which replicates the cluster's own state.
pub const CLUSTER_SLOT: SlotId = SlotId(u16::MAX);

/// The interval between housekeeping passes while any work is pending.
const HOUSEKEEPING_MS: u64 = 500;

/// How soon fan-out is tried again while client sockets are congested.
const CONGESTION_MS: u64 = 2;

/// One core's share of a node. It is confined to one thread and advances only in [`Shard::step`].
pub struct Shard {
    ctx: Context,
    sessions: Sessions,
    presence: Presence,
    send_gate: SendGate,
    slots: Slots,
    delivery: Delivery,
    store: Store,
    webhook: Webhook,
    systems: Systems,
    early_sends: EarlySends,
    next_housekeeping_ms: u64,
    /// Whether housekeeping may be needed.
    may_be_busy: bool,
}

/// Borrows the state from which webhook events are built.
macro_rules! sources {
    ($shard:ident) => {
        &mut Sources {
            store: &mut $shard.store,
            slots: &mut $shard.slots,
            presence: &$shard.presence,
        }
    };
}

/// Borrows the state needed to authorize sends.
macro_rules! judge {
    ($shard:ident) => {
        &mut Judge {
            store: &mut $shard.store,
            slots: &mut $shard.slots,
            systems: &mut $shard.systems,
        }
    };
}
use {judge, sources};

impl Shard {
    /// Creates an empty shard. `seed` must be unpredictable and differ at each start: keys, salts
    /// and the proposer ID derive from it.
    pub fn new(id: ShardId, settings: Arc<Settings>, seed: [u8; 32]) -> Self {
        let mut ctx = Context::new(id, settings, seed);
        let proposer = ctx.rng.next_u64();
        Self {
            ctx,
            sessions: Sessions::default(),
            presence: Presence::default(),
            send_gate: SendGate::default(),
            slots: Slots::new(proposer),
            delivery: Delivery::default(),
            store: Store::default(),
            webhook: Webhook::default(),
            systems: Systems::default(),
            early_sends: EarlySends::default(),
            next_housekeeping_ms: 0,
            may_be_busy: false,
        }
    }

    /// Runs one turn: consumes all events in `inbox` and appends effects to `outbox`. The caller
    /// must clear both. Work per event is bounded; large fan-outs are sliced across turns
    /// (`Stepped::more`).
    pub fn step(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> Stepped {
        self.ctx.now = now;
        self.delivery.begin_step();
        self.send_gate.begin_step();
        std::mem::swap(&mut self.ctx.out, outbox);
        self.slots.begin_step();
        self.slots.take_later_rows(&mut self.ctx, &mut self.store);
        while let Some(slot) = self.slots.next_postponed() {
            self.slots.apply_ready(&mut self.ctx, &mut self.store, slot);
            self.do_tasks();
        }
        let Inbox { events, bytes, .. } = inbox;
        let looks_closely = events.is_empty() || now.mono_ms >= self.next_housekeeping_ms;
        for event in events.drain(..) {
            if let Event::Bytes { conn, range } = event {
                if let Some(bytes) = bytes.get_mut(range) {
                    self.sessions.read(&mut self.ctx, conn, bytes);
                }
            } else {
                self.take_sends();
                self.on_event(event);
            }
            self.do_tasks();
        }
        self.sessions.resume(&mut self.ctx);
        self.take_sends();
        self.on_time();
        self.settle();
        self.do_tasks();
        self.delivery.deliver_small(&mut self.ctx, &self.presence, &mut self.sessions);
        self.delivery.deliver_bulk(&mut self.ctx, &self.presence);
        self.do_tasks();
        let is_congested = inbox.is_output_congested;
        if !is_congested {
            self.delivery.write_slices(&mut self.ctx, &mut self.sessions);
            self.sessions.repeat_unacked(&mut self.ctx);
        }
        self.admit_waiting();
        let completions = &mut self.delivery.completions;
        self.slots.flush(&mut self.ctx, |slot, applied| completions.news(slot, applied));
        self.delivery.send_receipts(&mut self.ctx);
        self.do_tasks();
        self.store.shrink(&self.ctx);
        self.sessions.seal(&mut self.ctx);
        std::mem::swap(&mut self.ctx.out, outbox);
        // `is_busy` scans every replica, which is too expensive to do on each turn.
        self.may_be_busy = !looks_closely || self.is_busy();
        let has_output = self.delivery.has_pushes() || self.sessions.is_retransmitting();
        let more = self.has_work() || (has_output && !is_congested);
        let retry_ms = (has_output && is_congested).then_some(now.mono_ms + CONGESTION_MS);
        Stepped { more, wake_at_ms: self.wake_at_ms(retry_ms) }
    }

    /// Whether there is work that needs neither an event nor room in client sockets.
    fn has_work(&self) -> bool {
        self.delivery.has_jobs()
            || self.delivery.completions.has_urgent_receipts()
            || self.slots.has_work()
            || self.ctx.flow.has_work()
            || self.sessions.has_resumable()
    }

    /// Fills the channel windows that have room, then rejects the sends that cannot wait any longer.
    fn admit_waiting(&mut self) {
        if self.ctx.flow.shed_at_ms().is_some() || self.ctx.flow.has_work() {
            while self.send_gate.admit_next(&mut self.ctx, judge!(self)) {
                self.do_tasks();
            }
            self.send_gate.shed(&mut self.ctx);
        }
        self.do_tasks();
    }

    /// Submits the SENDs read so far, before another event can close their sessions.
    fn take_sends(&mut self) {
        self.sessions.take_sends(&mut self.ctx);
        self.do_tasks();
    }

    fn on_event(&mut self, event: Event) {
        let ctx = &mut self.ctx;
        match event {
            Event::Opened { conn, port, peer } => self.sessions.open(ctx, conn, port, peer),
            // Handled by `step`, which has the bytes.
            Event::Bytes { .. } => {}
            Event::Closed { conn } => self.sessions.close(ctx, conn),
            Event::Envelope(envelope) => self.on_envelope(envelope),
            Event::Request { token, to, request } => self.on_request(token, to, request),
            Event::SlotOpened { slot, rows } => {
                self.resign(slot);
                let ctx = &mut self.ctx;
                self.delivery.completions.forget_slot(slot);
                self.slots.open(ctx, slot, *rows);
                self.store.forget_slot(ctx, slot);
                if slot == CLUSTER_SLOT {
                    systems::tell(ctx, (&self.slots, &mut self.delivery), Completion::None);
                }
            }
            Event::Leading { slot, leading: false } => self.resign(slot),
            Event::Leading { slot, leading: true } => self.begin_to_lead(slot),
            Event::Leader { slot, leader, term } => self.on_leader(slot, leader, term),
            Event::Leases(leases) => {
                for (slot, until_ms) in leases {
                    if self.slots.get(slot).is_some() {
                        ctx.routing.set_lease(slot, until_ms);
                        self.presence.open_if_complete(ctx, slot);
                        self.delivery.release_held(slot);
                    }
                }
            }
            Event::Peer { node, state } => self.on_peer(node, state),
            Event::Remote { from, envelope } => match link::reads(&envelope) {
                Some(reads) => {
                    if ctx.routing.set_reads(from, reads) {
                        self.delivery.share_missed(ctx, from);
                        self.slots.share_undelivered(ctx, from);
                    }
                }
                None => self.on_envelope(envelope),
            },
            Event::Committed { slot, log_id, body } => {
                self.slots.on_committed(ctx, &mut self.store, slot, (log_id, body));
            }
            Event::ProposeFailed { slot, proposal } => {
                self.slots.on_propose_failed(ctx, slot, proposal);
            }
            Event::Read { id, rows } => {
                if let Some(loaded) = self.store.on_rows(ctx, id, rows) {
                    self.on_loaded(loaded);
                }
            }
            Event::Persisted { size } => self.slots.on_persisted(size),
            Event::Drain => {
                ctx.draining = true;
                self.sessions.begin_to_leave(ctx);
            }
            Event::Format(format) => {
                if ctx.format < 3 && format >= 3 {
                    self.webhook.begin_to_remember(ctx);
                }
                ctx.format = ctx.format.max(format);
            }
            Event::IdTimes { after_ms, until_ms } => self.on_id_times(after_ms, until_ms),
            Event::SystemsSourced { uids } => {
                self.systems.on_sourced(ctx.now.mono_ms, uids.as_deref());
                self.systems.exempt(ctx);
            }
            Event::TokenChecked { conn, outcome } => {
                self.sessions.on_token_checked(ctx, conn, outcome);
            }
            Event::Dispatched { slot, incarnation, number } => {
                self.webhook.on_dispatched(ctx, sources!(self), (slot, incarnation, number));
            }
            Event::DiskSpace(status) => ctx.disk = status,
            Event::Tells { tells } => ctx.tells = tells & tell::ALL,
            Event::Hooks { are_on } => ctx.hooks.set_on(are_on),
            Event::Judged { number, verdict } => ctx.on_judged(number, verdict),
        }
    }

    fn on_envelope(&mut self, envelope: Envelope) {
        let ctx = &mut self.ctx;
        match envelope {
            Envelope::Send { task, epoch, after } => {
                self.send_gate.on_send(ctx, judge!(self), (task, epoch, after));
            }
            Envelope::SendChanged { mut task, changed } => {
                let Changed { original, epoch, after } = *changed;
                Arc::make_mut(&mut task).original = Some(u128::from_le_bytes(original));
                self.send_gate.on_send(ctx, judge!(self), (task, epoch, after));
            }
            Envelope::Sent { slot, number, epoch, outcome } => {
                ctx.on_sent(slot, number, epoch, outcome);
            }
            Envelope::Request { from, id, request } => self.on_shard_request(from, id, request),
            Envelope::Response { id, response } => self.on_response(id, *response),
            Envelope::Left { session, uid } => self.presence.on_left(ctx, session, &uid),
            Envelope::Parcel { receipt, content } => {
                if let Some((content, completion)) =
                    self.delivery.take_parcel(ctx, receipt, content)
                {
                    self.open_parcel(content, completion);
                    self.delivery.completions.release(&mut self.ctx, completion);
                }
            }
            Envelope::Delivered { by, number, later } => {
                self.delivery.on_delivered(ctx, by, number, &later);
            }
            Envelope::Credit { by, number } => self.delivery.on_credit(ctx, by, number),
            Envelope::Stalled { by, number } => self.delivery.on_stalled(ctx, by, number),
            Envelope::NotHome { by, epoch, slots, .. } => {
                self.delivery.on_not_home(ctx, by, epoch, &slots);
            }
            Envelope::Leader { slot, leader, term } => self.on_leader(slot, leader, term),
            Envelope::Resumed { from } => {
                ctx.routing.resume(from);
                self.delivery.repeat_parcels_to(ctx, from);
            }
            Envelope::Announce { from, slot, term, first, last, sessions } => {
                let (whose, which) = ((from, slot, term), (first, last, sessions));
                self.presence.on_announce(ctx, whose, which);
                if last {
                    self.webhook.look_again(ctx, slot);
                }
            }
            Envelope::Outbox { source, target, index, changes } => {
                let whose = (source, target);
                self.slots.on_outbox(ctx, &mut self.store, whose, (index, changes));
            }
            Envelope::OutboxTaken { source, target, index } => {
                self.slots.on_outbox_taken(ctx, source, target, index);
            }
            Envelope::Missed { at, incarnation, conns, slots } => {
                self.delivery.on_missed(ctx, (at, incarnation), conns, slots);
            }
            Envelope::Undelivered { slot, index, age_ms, message, recipients } => {
                let applied_ms = ctx.now.clock_ms().saturating_sub(age_ms);
                let recipients = recipients.map(Into::into);
                self.on_undelivered(slot, Kept { index, applied_ms, message, recipients });
            }
            Envelope::UndeliveredOmitted { slot, first, last } => {
                if self.slots.note_omitted(slot, first, last) {
                    self.resync_if_dropped(slot);
                }
            }
            Envelope::Spent(spent) => {
                let now_us = ctx.now_us();
                ctx.limits.hear(&spent, now_us);
            }
        }
    }

    fn on_time(&mut self) {
        let ctx = &mut self.ctx;
        ctx.tell_spent();
        ctx.end_judging();
        self.sessions.on_time(ctx);
        while let Some(finished) = self.ctx.take_overdue_request() {
            self.on_finished(finished);
        }
        let ctx = &mut self.ctx;
        self.store.retry_reads(ctx);
        if ctx.now.mono_ms >= self.next_housekeeping_ms {
            self.next_housekeeping_ms = ctx.now.mono_ms + HOUSEKEEPING_MS;
            self.slots.answer_overdue(ctx);
            ctx.answer_overdue_sends();
            ctx.flow.forget_idle(ctx.now.mono_ms);
            self.delivery.look_after_parcels(ctx);
            let completions = &mut self.delivery.completions;
            let delivered = |slot, applied| completions.news_if_untold(slot, applied);
            self.slots.look_after_outboxes(ctx, delivered);
            self.webhook.look_after(ctx, sources!(self));
            self.slots.forget_changes(ctx.now.mono_ms);
        }
    }

    /// Whether housekeeping is needed even if no event arrives.
    fn is_busy(&self) -> bool {
        self.ctx.routing.send_count() > 0
            || self.delivery.counts().1 > 0
            || self.slots.is_busy(self.next_housekeeping_ms.saturating_sub(HOUSEKEEPING_MS))
            || self.webhook.is_busy(&self.slots)
    }

    /// The earliest timer deadline.
    fn wake_at_ms(&self, retry_ms: Option<u64>) -> Option<u64> {
        let routing = &self.ctx.routing;
        let due = [
            retry_ms,
            self.ctx.flow.shed_at_ms(),
            self.sessions.wake_at_ms(),
            routing.next_deadline_ms(),
            routing.next_due_ms(),
            self.delivery.receipts_due_ms(),
            self.store.retry_at_ms(),
            self.store.rests_at_ms(),
            self.slots.deltas_due_ms(),
            self.ctx.limits.tells_at_ms(),
            self.ctx.hooks.due_ms(),
            self.may_be_busy.then_some(self.next_housekeeping_ms),
        ];
        due.into_iter().flatten().min()
    }

    /// Whether the shard has no unanswered send or write, no push in flight, no client left to
    /// drain, and no pending offline check for a disconnected client.
    pub fn is_idle(&self) -> bool {
        let is_done = || {
            self.delivery.moving_count() == 0
                && !self.ctx.routing.asks_for_unacked()
                && self.slots.are_idle(&self.ctx)
        };
        !self.delivery.has_jobs()
            && !self.delivery.has_pushes()
            && self.ctx.caller_count() == 0
            && self.ctx.routing.send_count() == 0
            && self.ctx.hooks.count() == 0
            && !self.sessions.are_leaving()
            && (self.ctx.is_hopeless() || is_done())
    }

    /// A one-line summary of pending work, for logging.
    pub fn unfinished(&self) -> String {
        let (jobs, parcels) = self.delivery.counts();
        format!(
            "{jobs} deliveries, {parcels} delivery batches, {} requests, {} sends, {} awaiting moderation; {}",
            self.ctx.caller_count(),
            self.ctx.routing.send_count(),
            self.ctx.hooks.count(),
            self.slots.unfinished(&self.ctx),
        )
    }

    fn flow_vars(&self) -> FlowVars {
        let Context { flow, routing, now, .. } = &self.ctx;
        let (waiting_size, windowed_size) = flow.sizes();
        let mut usage = Usage::default();
        usage.set(Queue::Sends, routing.sends_size());
        usage.set(Queue::Requests, routing.requests_size());
        usage.set(Queue::Admission, waiting_size);
        usage.set(Queue::Delivery, windowed_size + self.delivery.size());
        usage.set(Queue::Membership, self.delivery.membership_size());
        usage.set(Queue::Redelivery, self.slots.undelivered_size());
        usage.set(Queue::Unacked, self.ctx.unacked_size);
        usage.set(Queue::Storage, self.slots.state_queue_size());
        FlowVars {
            usage,
            backlog_age_ms: flow.backlog_age_ms(now.mono_ms),
            channels_throttled: flow.throttled_count(now.mono_ms) as u64,
            ..self.ctx.vars.flow
        }
    }

    fn vars(&self) -> Vars {
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        let (connections, sessions, unacked) = self.sessions.counts();
        let (channels, users, streams) = self.store.counts();
        let led = || self.slots.led(&self.ctx);
        Vars {
            connections,
            sessions,
            unacked,
            online_users: count(self.presence.user_count()),
            slots_leading: count(led().count()),
            channels_cached: count(channels),
            users_cached: count(users),
            streams_cached: count(streams),
            sends_waiting: count(self.ctx.routing.send_count()),
            hooks: HookVars { waiting: count(self.ctx.hooks.count()), ..self.ctx.vars.hooks },
            disk: self.ctx.disk,
            flow: self.flow_vars(),
            notices: led().map(|(_, slot)| slot.notices().count()).sum(),
            notices_size: led().map(|(_, slot)| slot.notices().size()).sum(),
            ..self.ctx.vars
        }
    }
}

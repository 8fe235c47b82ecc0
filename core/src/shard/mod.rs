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
//! | `connection_log` | the unwritten starts and ends of sessions |
//! | `channel` | send authorization; command cursors |
//! | `changes` | queued changes to stored messages; merged notifications |
//! | `flow` | channel windows, and the sends that wait for them |
//! | `replica` | proposed, committed and applied entries; the outbox to other Raft groups |
//! | `ops` | no replicated state: it defines each request and command, by resource |
//! | `delivery` | fan-out of messages to sessions on any node |
//! | `revalidation` | retransmissions and offline events that wait for a message's current content |
//! | `rooms` | viewers on this shard; the shards that watch each room led here |
//! | `cache` | cached rows and in-flight storage reads |
//! | `webhook` | pending webhook events |
//! | `system_accounts` | the list of system accounts |
//!
//! `schedule` collects their pending work and runs their timers, `memory` accounts for their queues,
//! and `invariants` verifies their bookkeeping in tests.

mod cache;
mod changes;
mod channel;
mod connection_log;
mod context;
mod delivery;
mod dispatch;
mod failover;
mod flow;
mod hooks;
mod invariants;
mod memory;
mod message_id;
mod metrics;
mod ops;
mod presence;
mod rate_limit;
mod recent_rejections;
mod replica;
mod responses;
mod revalidation;
mod rooms;
mod routing;
mod schedule;
mod session;
mod system_accounts;
mod task;
#[cfg(test)]
mod testing;
mod top_channels;
mod webhook;

use std::sync::Arc;

use rand_core::Rng as _;

use self::{
    cache::StateCache,
    changes::Changes,
    channel::{Authorizer, SendGate},
    connection_log::ConnectionLog,
    context::Context,
    delivery::{ClientOutput, Delivery, ShardIncarnation},
    ops::EarlySends,
    presence::{Announcement, Presence},
    replica::Replicas,
    rooms::{Parts, Rooms},
    session::Sessions,
    system_accounts::SystemAccounts,
    task::Completion,
    webhook::{EventKey, Sources, Webhook},
};
use crate::{
    effect::{Event, Inbox, Now, Outbox, StepOutcome},
    model::{
        id::{ConnId, Name, RaftGroupId, SessionAddr, ShardId},
        webhook_event::webhook_flag,
    },
    peer::envelope::{Envelope, Rewrite},
    settings::Settings,
};

pub use ops::erasure_records;
pub use rate_limit::TokenBuckets;
pub use replica::SYSTEM_UID_PREFIX;

/// The ID of the metadata group, which replicates the cluster's own state.
pub const METADATA_GROUP: RaftGroupId = RaftGroupId(u16::MAX);

/// One core's share of a node. It is confined to one thread and advances only in [`Shard::step`].
pub struct Shard {
    ctx: Context,
    sessions: Sessions,
    presence: Presence,
    connection_log: ConnectionLog,
    send_gate: SendGate,
    changes: Changes,
    replicas: Replicas,
    delivery: Delivery,
    rooms: Rooms,
    cache: StateCache,
    webhook: Webhook,
    system_accounts: SystemAccounts,
    early_sends: EarlySends,
    next_housekeeping_ms: u64,
}

/// Borrows the state from which webhook events are built.
macro_rules! sources {
    ($shard:ident) => {
        &mut Sources {
            cache: &mut $shard.cache,
            replicas: &mut $shard.replicas,
            presence: &$shard.presence,
        }
    };
}

/// Borrows the state needed to authorize sends.
macro_rules! authorizer {
    ($shard:ident) => {
        &mut Authorizer {
            cache: &mut $shard.cache,
            replicas: &mut $shard.replicas,
            system_accounts: &mut $shard.system_accounts,
        }
    };
}
use authorizer;
use sources;

impl Shard {
    /// Creates an empty shard. `seed` must be unpredictable and differ at each start: keys, salts
    /// and the proposer ID derive from it.
    pub fn new(id: ShardId, settings: Arc<Settings>, seed: [u8; 32]) -> Self {
        let mut ctx = Context::new(id, settings, seed);
        let proposer = ctx.rng.next_u64();
        Self {
            sessions: Sessions::new(&ctx.memory),
            ctx,
            presence: Presence::default(),
            connection_log: ConnectionLog::default(),
            send_gate: SendGate::default(),
            changes: Changes::default(),
            replicas: Replicas::new(proposer),
            delivery: Delivery::default(),
            rooms: Rooms::default(),
            cache: StateCache::default(),
            webhook: Webhook::default(),
            system_accounts: SystemAccounts::default(),
            early_sends: EarlySends::default(),
            next_housekeeping_ms: 0,
        }
    }

    /// Runs one turn: consumes all events in `inbox` and appends effects to `outbox`. The caller
    /// must clear both. Work per event is bounded; large fan-outs are sliced across turns
    /// (`StepOutcome::more`).
    ///
    /// On a lightly loaded node each turn starts with cold CPU caches, so calling a function costs
    /// far more than its instructions. A phase that usually has no work is therefore skipped by an
    /// inlined condition.
    pub fn step(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
        self.ctx.now = now;
        self.delivery.begin_step(&self.ctx);
        self.send_gate.begin_step();
        std::mem::swap(&mut self.ctx.out, outbox);
        self.replicas.begin_step(&self.ctx);
        self.replicas.process_deferred_rows(&mut self.ctx, &mut self.cache);
        while let Some(raft_group) = self.replicas.next_deferred() {
            self.replicas.apply_ready(&mut self.ctx, &mut self.cache, raft_group);
            self.run_tasks();
        }
        let Inbox { events, bytes, .. } = inbox;
        let checks_busy = events.is_empty() || now.mono_ms >= self.next_housekeeping_ms;
        for event in events.drain(..) {
            if let Event::Bytes { conn, range, unread_us } = event {
                if let Some(bytes) = bytes.get_mut(range) {
                    self.sessions.read(&mut self.ctx, conn, bytes, unread_us);
                }
            } else {
                self.submit_sends();
                self.on_event(event);
            }
            self.run_tasks();
        }
        if self.sessions.has_backlogs() {
            self.sessions.serve_backlogs(&mut self.ctx);
        }
        self.submit_sends();
        self.run_timers();
        if self.ctx.routing.needs_flush(now.mono_ms) {
            self.flush_routing();
        }
        self.run_tasks();
        if self.delivery.has_jobs() {
            self.delivery.deliver_small(&mut self.ctx, &self.presence, &mut self.sessions);
        }
        if self.delivery.has_jobs() {
            self.delivery.deliver_bulk(&mut self.ctx, &self.presence);
        }
        if self.delivery.has_multicasts() {
            self.delivery.deliver_multicasts(&mut self.ctx, &mut self.sessions);
        }
        self.run_tasks();
        let is_congested = inbox.is_output_congested;
        if self.delivery.has_pushes() {
            let output = ClientOutput { lagging: &self.rooms.lagging, is_congested };
            self.delivery.write_slices(&mut self.ctx, &mut self.sessions, output);
        }
        if !is_congested && self.sessions.is_scanning_unacked() {
            self.sessions.retransmit_unacked(&mut self.ctx);
        }
        if self.rooms.is_active() {
            let parts = Parts {
                ctx: &mut self.ctx,
                sessions: &mut self.sessions,
                delivery: &mut self.delivery,
            };
            self.rooms.step(parts, is_congested);
        }
        self.admit_waiting();
        if self.replicas.needs_flush() {
            let completions = &mut self.delivery.completions;
            self.replicas.flush(&mut self.ctx, |raft_group, applied| {
                completions.report_delivered(raft_group, applied)
            });
        }
        self.delivery.send_receipts(&mut self.ctx);
        self.run_tasks();
        if self.changes.has_ready() {
            self.changes.start_batches(&mut self.ctx, &mut self.cache, &self.replicas);
            self.run_tasks();
        }
        self.cache.shrink(&self.ctx);
        self.sessions.seal(&mut self.ctx);
        std::mem::swap(&mut self.ctx.out, outbox);
        self.outcome(checks_busy, is_congested)
    }

    /// The connections whose input waits for the send window. A send's timeout starts after that wait.
    pub fn throttled_connections(&self) -> impl Iterator<Item = ConnId> {
        self.sessions.throttled()
    }

    /// Unregisters a session. Queued messages will not reach it, although their `msg.offline` lookup
    /// may have found it online.
    fn on_session_closed(&mut self, session: SessionAddr, uid: &Name) {
        let ctx = &mut self.ctx;
        let raft_group = ctx.raft_group_of(uid);
        let was_master = ctx.has_offline_events()
            && self.presence.users_of(raft_group).is_some_and(|users| {
                users
                    .sessions_of(uid)
                    .iter()
                    .any(|known| known.session == session && known.is_master())
            });
        self.presence.on_left(ctx, session, uid);
        if was_master {
            webhook::on_unacked(ctx, uid, self.delivery.unresolved(raft_group, uid, session), true);
        }
    }

    /// Fills the channel windows that have room, then rejects the sends that cannot wait any longer.
    fn admit_waiting(&mut self) {
        if self.ctx.flow.has_queues() {
            while self.send_gate.admit_next(&mut self.ctx, authorizer!(self)) {
                self.run_tasks();
            }
            self.send_gate.shed(&mut self.ctx);
        }
        self.run_tasks();
    }

    /// Submits the SENDs read so far, before another event can close their sessions.
    #[inline]
    fn submit_sends(&mut self) {
        if self.sessions.has_unsubmitted() {
            self.sessions.submit_sends(&mut self.ctx);
        }
        self.run_tasks();
    }

    fn on_event(&mut self, event: Event) {
        let ctx = &mut self.ctx;
        match event {
            Event::Opened { conn, port, peer } => self.sessions.open(ctx, conn, port, peer),
            // Handled by `step`, which has the bytes.
            Event::Bytes { .. } => {}
            Event::Closed { conn } => self.sessions.on_closed(ctx, conn),
            Event::Backlogged { conn, lag } => {
                self.rooms.on_backlogged(&self.sessions, conn, lag);
                self.delivery.end_pacing();
            }
            Event::Envelope(envelope) | Event::Remote(envelope) => self.on_envelope(envelope),
            Event::Request { token, to, request } => self.on_request(token, to, request),
            Event::RaftGroupOpened { raft_group, rows } => {
                self.resign(raft_group);
                let ctx = &mut self.ctx;
                self.delivery.completions.forget_raft_group(raft_group);
                self.replicas.open(ctx, raft_group, *rows);
                self.cache.forget_raft_group(ctx, raft_group);
                if raft_group == METADATA_GROUP {
                    system_accounts::broadcast(
                        ctx,
                        &self.replicas,
                        &mut self.delivery,
                        Completion::None,
                    );
                }
            }
            Event::RaftGroupClosed { raft_group } => self.replicas.on_closed(raft_group),
            Event::Leading { raft_group, leading: false } => self.resign(raft_group),
            Event::Leading { raft_group, leading: true } => self.become_leader(raft_group),
            Event::Leader { raft_group, leader, term } => self.on_leader(raft_group, leader, term),
            Event::Leases(leases) => {
                for (raft_group, until_ms) in leases {
                    if self.replicas.get(raft_group).is_some() {
                        ctx.routing.set_lease(raft_group, until_ms);
                        self.presence.open_if_complete(ctx, raft_group);
                        self.delivery.release_held(raft_group);
                    }
                }
            }
            Event::Peer { node, state } => self.on_peer(node, state),
            Event::Probed(result) => ctx.on_probed(*result),
            Event::Committed { raft_group, log_id, body } => {
                self.replicas.on_committed(ctx, &mut self.cache, raft_group, log_id, body);
            }
            Event::ProposeFailed { raft_group, proposal } => {
                self.replicas.on_propose_failed(ctx, raft_group, proposal);
            }
            Event::Read { id, rows } => {
                if let Some(loaded) = self.cache.on_rows(ctx, id, rows) {
                    self.on_loaded(loaded);
                }
            }
            Event::Persisted { size } => self.replicas.on_persisted(size),
            Event::Drain => {
                ctx.draining = true;
                self.sessions.start_drain(ctx);
            }
            Event::Format(format) => self.replicas.on_format(ctx, format),
            Event::ContentEpoch(epoch) => ctx.on_content_epoch(epoch),
            Event::IdRangeReserved { after_ms, until_ms } => {
                self.on_id_range_reserved(after_ms, until_ms)
            }
            Event::SystemAccountsFetched { uids } => {
                self.system_accounts.on_datasource_response(ctx.now.mono_ms, uids.as_deref());
                self.system_accounts.update_exemptions(ctx);
            }
            Event::TokenChecked { check, outcome } => self.on_token_checked(*check, outcome),
            Event::Dispatched { raft_group, incarnation, number, is_offline } => {
                let key = EventKey { raft_group, incarnation, number };
                self.webhook.on_dispatched(ctx, sources!(self), key, is_offline);
            }
            Event::ClusterTime(time) => self.replicas.on_cluster_time(ctx, time),
            Event::DiskSpace(status) => ctx.disk = status,
            Event::WritesPaused(are_paused) => ctx.are_writes_paused = are_paused,
            Event::LoginsPaused(are_paused) => ctx.are_logins_paused = are_paused,
            Event::Subscriptions { webhook_flags } => {
                ctx.event_mask = webhook_flags & webhook_flag::ALL
            }
            Event::Hooks { enabled } => ctx.hooks.set_enabled(enabled),
            Event::Moderated { number, verdict } => hooks::on_moderated(ctx, number, verdict),
        }
    }

    fn on_envelope(&mut self, envelope: Envelope) {
        let ctx = &mut self.ctx;
        match envelope {
            Envelope::Send { task, epoch, after } => {
                self.send_gate.on_send(ctx, authorizer!(self), task, epoch, after);
            }
            Envelope::SendRewritten { mut task, rewrite } => {
                let Rewrite { original, epoch, after } = *rewrite;
                Arc::make_mut(&mut task).original = Some(u128::from_le_bytes(original));
                self.send_gate.on_send(ctx, authorizer!(self), task, epoch, after);
            }
            Envelope::Sent { raft_group, number, epoch, outcome } => {
                ctx.on_sent(raft_group, number, epoch, outcome);
            }
            Envelope::Request { from, id, request } => self.on_shard_request(from, id, request),
            Envelope::Response { id, response } => self.on_response(id, *response),
            Envelope::SessionClosed { session, uid } => self.on_session_closed(session, &uid),
            Envelope::DeliveryBatch { receipt, content } => {
                if let Some((content, completion)) =
                    self.delivery.accept_batch(ctx, receipt, content)
                {
                    self.on_batch(content, completion);
                    self.delivery.completions.release(&mut self.ctx, completion);
                }
            }
            Envelope::Delivered { by, number, later } => {
                self.delivery.on_delivered(ctx, by, number, &later);
            }
            Envelope::Credit { by, number } => self.delivery.on_credit(ctx, by, number),
            Envelope::Stalled { by, number } => self.delivery.on_stalled(ctx, by, number),
            Envelope::NodeOmitted { origin, node } if origin == ctx.me() => {
                self.delivery.on_node_omitted(ctx, node);
            }
            Envelope::NodeOmitted { origin, .. } => ctx.send_to(origin, envelope),
            Envelope::WatchClearance { from, id } => {
                self.delivery.on_watch_clearance(ctx, &self.presence, from, id);
            }
            Envelope::Clearance { by, id, nodes } => {
                self.delivery.clearances.on_response(by, id, nodes);
            }
            Envelope::NotOwner { by, epoch, raft_groups, .. } => {
                self.delivery.on_not_owner(ctx, by, epoch, &raft_groups);
            }
            Envelope::Leader { raft_group, leader, term } => {
                self.on_leader(raft_group, leader, term)
            }
            Envelope::Resumed { from } => {
                ctx.routing.resume(from);
                self.delivery.clearances.discard(|shard| shard == from);
                self.delivery.retransmit_to_shard(ctx, from);
            }
            Envelope::Announce { from, raft_group, term, first, last, sessions } => {
                let chunk = Announcement { from, raft_group, term, first, last, sessions };
                self.presence.on_announce(ctx, chunk);
                if last {
                    self.webhook.schedule_status_scans(ctx, raft_group);
                }
            }
            Envelope::Outbox { source, target, index, changes } => {
                let row = replica::OutboxRow { source, target, index, changes };
                self.replicas.on_outbox(ctx, &mut self.cache, row);
            }
            Envelope::OutboxAck { source, target, index } => {
                self.replicas.on_outbox_confirmed(ctx, source, target, index);
            }
            Envelope::Missed { at, incarnation, conns, raft_groups } => {
                let source = ShardIncarnation { at, incarnation };
                self.delivery.on_missed(ctx, source, conns, raft_groups);
            }
            Envelope::Undelivered { .. } | Envelope::UndeliveredOmitted { .. } => {}
            Envelope::RoomWatch(watch) => {
                let (cache, delivery) = (&mut self.cache, &mut self.delivery);
                let is_system = &|uid: &str| self.system_accounts.is_system(uid);
                let sources = rooms::Sources { cache, delivery, is_system };
                self.rooms.audiences.on_watch(ctx, sources, watch);
            }
            Envelope::DedupeShortage { raft_group, headroom } => {
                self.replicas.dedupe_memory.on_report(ctx.now.mono_ms, raft_group, headroom);
            }
            Envelope::RateUsage(spent) => {
                let now_us = rate_limit::now_us(ctx);
                ctx.limits.merge_usage(&spent, now_us);
            }
        }
    }

    /// Whether sends or requests have used half of their budget, so that less important work should be shed.
    pub fn is_congested(&self) -> bool {
        let memory = &self.ctx.memory;
        let accounts = [&memory.sends, &memory.requests, &memory.reads, &memory.changes];
        accounts.iter().any(|account| account.used() >= account.limit() / 2)
    }

    /// A one-line summary of pending work, for logging.
    pub fn describe_pending(&self) -> String {
        let (jobs, batches) = self.delivery.counts();
        format!(
            "{jobs} deliveries, {batches} delivery batches, {} requests, {} sends, {} awaiting moderation; {}",
            self.ctx.caller_count(),
            self.ctx.routing.send_count(),
            self.ctx.hooks.count(),
            self.replicas.describe_pending(&self.ctx),
        )
    }
}

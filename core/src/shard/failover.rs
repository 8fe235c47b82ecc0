//! Failover: how a shard handles leader changes and peers going up or down.
//!
//! - **No loss in transit.** The originating shard retains sends and requests until they are
//!   answered, and
//!   retransmits them after a leader change or link failure. Epochs keep a connection's sends in
//!   order, and the
//!   deduplication window makes retransmission harmless. A follower retains the messages that the
//!   leader has not
//!   reported as delivered, and delivers them if it becomes leader.
//! - **Presence.** A shard announces its sessions to their presence owner whenever that owner
//!   changes. A leader
//!   records pushes missed by unreachable sessions and reports them to all reachable nodes. Any
//!   node that can reach
//!   those sessions closes them, so that their clients reconnect and resync. All other sessions
//!   stay connected,
//!   however long an election takes. A node partitioned from the majority disconnects its clients,
//!   so that they
//!   move to another node.
//! - **Order at the socket.** Two leaders may push a message twice or out of order. Each session
//!   tracks the seqs
//!   pushed per channel: duplicates are dropped, and a late message closes the session instead of
//!   being written.
//! - **Graceful shutdown.** Leadership of each Raft group is transferred to a voter that has agreed
//!   to lead. Then
//!   listeners and idle HTTP connections close. Each client connection closes once it has no
//!   pending send, or
//!   after 500 ms at most. The shards exit together once all are idle.

use super::{
    METADATA_GROUP, Shard,
    context::Context,
    replica::{DeliveryGap, RetainedMessage},
    routing::shards_of,
    session::Sessions,
    sources, system_accounts,
    task::{Completion, PendingDelivery},
    webhook::Sources,
};
use crate::{
    effect::{Effect, PeerState},
    model::{
        id::{NodeId, RaftGroupId},
        message::Message,
    },
    peer::envelope::{AnnouncedSession, Envelope, Except, Part, ShardResponse},
    request::{Failure, Reply},
    util::{
        map::{Map, Set},
        warning::Warning,
    },
};

/// The maximum number of sessions in one announcement chunk.
const ANNOUNCED_MAX: usize = 1_024;

const GAP_WARNING: &str =
    "redelivery buffer overflowed or was lost; closing sessions so that clients resync";

impl Shard {
    /// Takes over as leader of a Raft group.
    pub(super) fn become_leader(&mut self, raft_group: RaftGroupId) {
        let ctx = &mut self.ctx;
        let Some(retained) = self.replicas.undelivered(raft_group, ctx.now.clock_ms()) else {
            return;
        };
        ctx.routing.become_leader(raft_group);
        let leader = Some(ctx.settings.node);
        ctx.out.effects.push(Effect::LeaderKnown { raft_group, leader });
        self.presence.begin(ctx, raft_group);
        self.delivery.send_unrouted(ctx, raft_group);
        self.delivery.reset_routes(ctx, raft_group);
        if let Some(gap) = self.replicas.delivery_gap(raft_group) {
            self.resync(raft_group, gap);
        }
        // Redeliver the messages that the previous leader may not have delivered (G8).
        for retained in retained {
            self.redeliver(raft_group, retained);
        }
        let ctx = &mut self.ctx;
        if let Some(replica) = self.replicas.get(raft_group) {
            ctx.tasks.extend(replica.notifications.tasks(ctx.now.mono_ms));
        }
        self.replicas.resume_outbox(ctx, raft_group);
        self.replicas.process_early_rows(ctx, &mut self.cache, raft_group);
        if raft_group == METADATA_GROUP {
            system_accounts::broadcast(ctx, &self.replicas, &mut self.delivery, Completion::None);
        }
        self.webhook.begin(ctx, sources!(self), raft_group);
        self.replicas.mark_dirty(raft_group);
    }

    /// Closes the sessions that may have missed a message of the gap. Its recipients are unknown, so
    /// those are all that started before it. The order travels in place of the messages: later ones
    /// cannot overtake it, and the next leader repeats it unless it has completed.
    fn resync(&mut self, raft_group: RaftGroupId, gap: DeliveryGap) {
        self.ctx.warn(Warning::new(GAP_WARNING).raft_group(raft_group));
        let part = |group| Part { raft_group: RaftGroupId(group), uids: Vec::new().into() };
        let retained = RetainedMessage {
            index: gap.first,
            applied_ms: gap.committed_ms,
            message: Message::resync(),
            recipients: Some((0..self.ctx.settings.raft_group_count).map(part).collect()),
        };
        self.redeliver(raft_group, retained);
    }

    /// What waits for the deliveries of an entry. A single node has no followers to report them to.
    #[inline]
    pub(super) fn completion_of(&self, raft_group: RaftGroupId, index: u64) -> Completion {
        if self.ctx.routing.has_peers() || self.replicas.tracks_delivery(raft_group) {
            Completion::Entry(raft_group, index)
        } else {
            Completion::None
        }
    }

    /// Delivers a message that the previous leader may not have delivered.
    fn redeliver(&mut self, raft_group: RaftGroupId, retained: RetainedMessage) {
        let RetainedMessage { index, applied_ms, message, recipients } = retained;
        let completion = self.completion_of(raft_group, index);
        let except = Except::Since { ms: applied_ms, sender: None };
        let pending = PendingDelivery { message, recipients, except };
        self.delivery.deliver(&mut self.ctx, &mut self.cache, pending, completion);
    }

    /// Steps down as leader of a Raft group.
    pub(super) fn resign(&mut self, raft_group: RaftGroupId) {
        let ctx = &mut self.ctx;
        ctx.routing.resign(raft_group);
        self.webhook.end(raft_group);
        for (task, epoch) in self.cache.take_gated(raft_group, ctx.settings.raft_group_count) {
            self.send_gate.request_retry(ctx, raft_group, &task, epoch);
        }
        self.send_gate.return_waiting(ctx, raft_group);
        self.changes.resign(ctx, raft_group);
        self.rooms.audiences.forget_raft_group(ctx, raft_group);
        self.replicas.resign(ctx, raft_group);
        self.presence.end(raft_group);
        self.connection_log.resign(raft_group);
        self.delivery.resigned_ms.insert(raft_group, ctx.now.clock_ms());
        self.delivery.leave_raft_group(ctx, raft_group);
    }

    /// Handles a report of a Raft group's leader.
    pub(super) fn on_leader(&mut self, raft_group: RaftGroupId, leader: Option<NodeId>, term: u64) {
        let ctx = &mut self.ctx;
        if !ctx.routing.is_newer(raft_group, leader, term) {
            return;
        }
        ctx.routing.set_leader(raft_group, leader, term);
        self.rooms.audiences.forget_raft_group(ctx, raft_group);
        self.delivery.reclaim_batches(ctx, raft_group);
        self.delivery.clearances.on_routing_changed();
        // Reroute queued deliveries for a Raft group that another shard now leads.
        if ctx.routing.shard_of(raft_group) != Some(ctx.me()) {
            self.presence.end(raft_group);
            self.delivery.leave_raft_group(ctx, raft_group);
        }
        ctx.broadcast_leader(raft_group);
    }

    /// The links to another node came up or went down.
    pub(super) fn on_peer(&mut self, node: NodeId, state: PeerState) {
        match state {
            PeerState::Up { incarnation, shard_count } => {
                self.on_node_up(node, incarnation, shard_count);
            }
            PeerState::Down => {
                let unanswered = self.ctx.set_down(node);
                self.delivery.pause_batches(&mut self.ctx, node);
                for id in unanswered {
                    self.on_response(id, ShardResponse::Reply(Reply::Failed(Failure::NoLeader)));
                }
            }
            PeerState::Dead => self.on_node_lost(node),
            PeerState::Removed => {
                self.on_node_lost(node);
                self.ctx.routing.forget(node);
                self.delivery.forget_node(node);
            }
        }
        self.ctx.routing.update_connectivity(self.ctx.now.mono_ms);
    }

    /// Stops waiting for a node and its sessions.
    fn on_node_lost(&mut self, node: NodeId) {
        let ctx = &mut self.ctx;
        ctx.routing.set_dead(node);
        self.rooms.audiences.forget_node(node);
        self.presence.miss_sessions_of(ctx, node);
        self.delivery.return_unleased(ctx, node);
        self.delivery.reroute_batches(ctx, node);
        self.delivery.update_routes(ctx, node, false);
        for (shard, content) in self.delivery.drop_session_batches(ctx, node) {
            self.delivery.miss_content(ctx, shard, content);
        }
        self.presence.open_complete(ctx);
    }

    fn on_node_up(&mut self, node: NodeId, incarnation: u64, shard_count: u16) {
        let ctx = &mut self.ctx;
        let known = ctx.routing.peer(node);
        if known.is_none() {
            for (raft_group, state) in self.replicas.led(ctx) {
                self.delivery.completions.on_new_follower(raft_group, state.applied());
            }
            // Followers must learn the delivered index before one of them can become leader.
            self.next_housekeeping_ms = 0;
        }
        let is_new = known.is_some_and(|known| known.incarnation != incarnation);
        ctx.routing.set_up(node, incarnation, shard_count, ctx.now.clock_ms());
        self.delivery.clearances.forget_node(node);
        if is_new {
            self.presence.forget_sessions_of(ctx, node);
            self.rooms.audiences.forget_node(node);
            self.delivery.reroute_batches(ctx, node);
            self.delivery.update_routes(ctx, node, true);
            self.delivery.drop_session_batches(ctx, node);
        } else {
            self.delivery.update_routes(ctx, node, false);
        }
        self.delivery.close_missed(ctx, node, incarnation);
        ctx.sync_leaders(node);
        self.delivery.retransmit_to_node(ctx, node);
        system_accounts::send_to_node(ctx, &self.replicas, &mut self.delivery, node, shard_count);
        let from = ctx.me();
        for to in shards_of(node, shard_count) {
            ctx.send_to(to, Envelope::Resumed { from });
        }
        self.delivery.share_missed(ctx, node);
    }

    /// At the end of a turn, announces sessions and retransmits pending work to Raft groups whose
    /// route changed, then runs the retries that are due.
    pub(super) fn flush_routing(&mut self) {
        let ctx = &mut self.ctx;
        let moved = ctx.routing.take_moved();
        if !moved.is_empty() {
            // This must precede any login, because an announcement replaces the leader's session
            // list.
            announce(ctx, &self.sessions, &moved);
            self.rooms.on_routes_changed(ctx, &moved);
            for (conn, id) in ctx.retry_requests(&moved) {
                self.sessions.set_login_id(conn, id);
            }
            for raft_group in &moved {
                ctx.retry_sends(*raft_group);
                self.delivery.send_unrouted(ctx, *raft_group);
                self.replicas.resend_outbox_to(ctx, *raft_group);
            }
        }
        if ctx.routing.take_due(ctx.now.mono_ms) {
            ctx.retry_due_sends();
            ctx.retry_due_requests();
            self.delivery.send_due_batches(ctx);
            self.presence.open_due(ctx);
            if ctx.routing.take_cut_off(ctx.now.mono_ms) {
                ctx.warn(Warning::new("node cut off from the cluster; disconnecting clients"));
                self.sessions.close_all(ctx);
            }
        }
    }
}

/// Announces this shard's sessions to the leaders of the given Raft groups.
fn announce(ctx: &mut Context, sessions: &Sessions, raft_groups: &Set<RaftGroupId>) {
    let mut by_raft_group: Map<RaftGroupId, Vec<AnnouncedSession>> = Map::default();
    for raft_group in raft_groups {
        if *raft_group != METADATA_GROUP && ctx.routing.leader_of(*raft_group).is_some() {
            by_raft_group.insert(*raft_group, Vec::new());
        }
    }
    if by_raft_group.is_empty() {
        return;
    }
    for announced in sessions.announced(ctx) {
        if let Some(sessions) = by_raft_group.get_mut(&ctx.raft_group_of(&announced.uid)) {
            sessions.push(announced);
        }
    }
    let from = ctx.me();
    for (raft_group, mut sessions) in by_raft_group {
        let mut first = true;
        let term = ctx.routing.term_of(raft_group);
        loop {
            let rest = sessions.split_off(sessions.len().min(ctx.settings.capped(ANNOUNCED_MAX)));
            let last = rest.is_empty();
            let piece = Envelope::Announce { from, raft_group, term, first, last, sessions };
            ctx.send_to_leader(raft_group, piece);
            if last {
                break;
            }
            (first, sessions) = (false, rest);
        }
    }
}

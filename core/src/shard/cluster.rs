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
    CLUSTER_SLOT, Shard, context::Context, routing::shards_of, session::Sessions, slot::Kept,
    sources, systems, task::Completion, webhook::Sources,
};
use crate::{
    effect::{Effect, PeerState},
    envelope::{Announced, Envelope, Except, ShardResponse},
    id::{NodeId, SlotId},
    link,
    map::{Map, Set},
    request::{Failure, Reply},
};

/// The maximum number of sessions in one announcement chunk.
const ANNOUNCED_MAX: usize = 1_024;

impl Shard {
    /// Takes over as leader of a Raft group.
    pub(super) fn begin_to_lead(&mut self, slot: SlotId) {
        let ctx = &mut self.ctx;
        let Some(kept) = self.slots.undelivered(slot, ctx.now.clock_ms()) else {
            return;
        };
        ctx.routing.begin_to_lead(slot);
        let leader = Some(ctx.settings.node);
        ctx.out.effects.push(Effect::LeaderKnown { slot, leader });
        self.presence.begin(ctx, slot);
        self.delivery.send_unrouted(ctx, slot);
        self.resync_if_dropped(slot);
        // Redeliver the messages that the previous leader may not have delivered (G8).
        for kept in kept {
            self.deliver_kept(slot, kept);
        }
        let ctx = &mut self.ctx;
        self.slots.resume_outbox(ctx, slot);
        self.slots.take_early_rows(ctx, &mut self.store, slot);
        if slot == CLUSTER_SLOT {
            systems::tell(ctx, (&self.slots, &mut self.delivery), Completion::None);
        }
        self.webhook.begin(ctx, sources!(self), slot);
        self.slots.mark_dirty(slot);
    }

    /// A leader that cannot redeliver everything closes all sessions: it does not know which ones would have a gap (G8).
    pub(super) fn resync_if_dropped(&mut self, slot: SlotId) {
        let ctx = &mut self.ctx;
        if ctx.leads(slot) && self.slots.has_dropped_undelivered(slot) {
            ctx.warn(format!("redelivery buffer overflowed before failover; closing sessions so that clients resync raft_group={}", slot.0));
            let slots: Vec<SlotId> = (0..ctx.settings.slot_count).map(SlotId).collect();
            for shard in ctx.routing.shards_known() {
                self.delivery.miss(ctx, shard, Vec::new(), slots.clone());
            }
        }
    }

    /// Delivers a message that the previous leader may not have delivered.
    fn deliver_kept(&mut self, slot: SlotId, kept: Kept) {
        let ctx = &mut self.ctx;
        let Kept { index, applied_ms, message, recipients } = kept;
        let has_peers = ctx.routing.has_peers();
        let completion = if has_peers { Completion::Entry(slot, index) } else { Completion::None };
        let except = Except::Since { ms: applied_ms, sender: None };
        let what = (message, recipients);
        self.delivery.deliver(ctx, &mut self.store, what, (except, completion));
    }

    /// Handles a message that another replica retained from before this node restarted.
    pub(super) fn on_undelivered(&mut self, slot: SlotId, kept: Kept) {
        let is_news = self.slots.recall(slot, kept.clone());
        if is_news && self.ctx.leads(slot) {
            self.deliver_kept(slot, kept);
        }
    }

    /// Steps down as leader of a Raft group.
    pub(super) fn resign(&mut self, slot: SlotId) {
        let ctx = &mut self.ctx;
        ctx.routing.resign(slot);
        self.webhook.end(slot);
        for (task, epoch) in self.store.take_gated(slot, ctx.settings.slot_count) {
            self.send_gate.send_again(ctx, slot, &task, epoch);
        }
        self.send_gate.return_waiting(ctx, slot);
        self.slots.resign(ctx, slot);
        self.presence.end(slot);
        self.delivery.leave_slot(ctx, slot);
    }

    /// Handles a report of a Raft group's leader.
    pub(super) fn on_leader(&mut self, slot: SlotId, leader: Option<NodeId>, term: u64) {
        let ctx = &mut self.ctx;
        if !ctx.routing.is_news(slot, leader, term) {
            return;
        }
        if ctx.routing.doubts_before(slot, term, ctx.now.mono_ms) {
            self.sessions.end_out_of_step(ctx, Vec::new(), &[slot]);
        }
        ctx.routing.set_leader(slot, leader, term);
        self.delivery.take_back_parcels(ctx, slot);
        // Reroute queued deliveries for a Raft group that another shard now leads.
        if ctx.routing.shard_of(slot) != Some(ctx.me()) {
            self.presence.end(slot);
            self.delivery.leave_slot(ctx, slot);
        }
        ctx.spread_leader(slot);
    }

    /// The links to another node came up or went down.
    pub(super) fn on_peer(&mut self, node: NodeId, state: PeerState) {
        match state {
            PeerState::Up { incarnation, shard_count } => {
                self.on_node_up(node, incarnation, shard_count);
            }
            PeerState::Down => {
                let unanswered = self.ctx.set_down(node);
                self.delivery.stop_parcels(&mut self.ctx, node);
                for id in unanswered {
                    self.on_response(id, ShardResponse::Reply(Reply::Failed(Failure::NoLeader)));
                }
            }
            PeerState::Dead => {
                self.lose_node(node);
                // Disconnect clients so that they reconnect to a node that can serve them (G12).
                if self.ctx.routing.is_cut_off() {
                    self.sessions.end_all(&mut self.ctx);
                }
            }
            PeerState::Removed => {
                self.lose_node(node);
                self.ctx.routing.forget(node);
                self.delivery.forget_node(node);
            }
        }
    }

    /// Stops waiting for a node and its sessions.
    fn lose_node(&mut self, node: NodeId) {
        let ctx = &mut self.ctx;
        ctx.routing.set_dead(node);
        self.presence.miss_sessions_of(ctx, node);
        for (shard, content) in self.delivery.drop_session_parcels(ctx, node) {
            self.delivery.miss_content(ctx, shard, content);
        }
        self.delivery.redirect_parcels(ctx, node);
        self.presence.open_complete(ctx);
    }

    fn on_node_up(&mut self, node: NodeId, incarnation: u64, shard_count: u16) {
        let ctx = &mut self.ctx;
        let known = ctx.routing.peer(node);
        if known.is_none() {
            for (slot, state) in self.slots.led(ctx) {
                self.delivery.completions.meet_followers(slot, state.applied());
            }
            // Followers must learn the delivered index before one of them can become leader.
            self.next_housekeeping_ms = 0;
        }
        let is_new = known.is_some_and(|known| known.incarnation != incarnation);
        if is_new {
            let doubtful = ctx.routing.doubtful_slots_of(node, ctx.now.mono_ms);
            if !doubtful.is_empty() {
                self.sessions.end_out_of_step(ctx, Vec::new(), &doubtful);
            }
        }
        ctx.routing.set_up(node, (incarnation, shard_count), ctx.now.clock_ms());
        if is_new {
            self.presence.forget_sessions_of(ctx, node);
            self.delivery.drop_session_parcels(ctx, node);
            self.delivery.redirect_parcels(ctx, node);
        }
        self.delivery.tell_missed(ctx, node, incarnation);
        ctx.greet_leaders(node);
        self.delivery.repeat_parcels(ctx, node);
        systems::tell_node(ctx, (&self.slots, &mut self.delivery), (node, shard_count));
        let from = ctx.me();
        for to in shards_of(node, shard_count) {
            ctx.send_to(to, link::greeting());
            ctx.send_to(to, Envelope::Resumed { from });
        }
        self.delivery.share_missed(ctx, node);
        self.slots.share_undelivered(ctx, node);
    }

    /// At the end of a turn, announces sessions and retransmits pending work to Raft groups whose
    /// route changed, then runs the retries that are due.
    pub(super) fn settle(&mut self) {
        let ctx = &mut self.ctx;
        let moved = ctx.routing.take_moved();
        if !moved.is_empty() {
            // This must precede any login, because an announcement replaces the leader's session
            // list.
            announce(ctx, &self.sessions, &moved);
            for (conn, id) in ctx.repeat_requests(&moved) {
                self.sessions.set_login_id(conn, id);
            }
            for slot in &moved {
                ctx.repeat_sends(*slot);
                self.delivery.send_unrouted(ctx, *slot);
                self.slots.resend_outbox_to(ctx, *slot);
            }
        }
        if ctx.routing.take_due(ctx.now.mono_ms) {
            ctx.repeat_due_sends();
            ctx.repeat_due_requests();
            self.delivery.send_due_parcels(ctx);
            self.presence.open_due(ctx);
        }
    }
}

/// Announces this shard's sessions to the leaders of the given Raft groups.
fn announce(ctx: &mut Context, sessions: &Sessions, slots: &Set<SlotId>) {
    let mut by_slot: Map<SlotId, Vec<Announced>> = Map::default();
    for slot in slots {
        if *slot != CLUSTER_SLOT && ctx.routing.leader_of(*slot).is_some() {
            by_slot.insert(*slot, Vec::new());
        }
    }
    if by_slot.is_empty() {
        return;
    }
    for announced in sessions.announced(ctx) {
        if let Some(sessions) = by_slot.get_mut(&ctx.slot_of(&announced.uid)) {
            sessions.push(announced);
        }
    }
    let from = ctx.me();
    for (slot, mut sessions) in by_slot {
        let mut first = true;
        let term = ctx.routing.term_of(slot);
        loop {
            let rest = sessions.split_off(sessions.len().min(ANNOUNCED_MAX));
            let last = rest.is_empty();
            let piece = Envelope::Announce { from, slot, term, first, last, sessions };
            ctx.send_to_slot(slot, piece);
            if last {
                break;
            }
            (first, sessions) = (false, rest);
        }
    }
}

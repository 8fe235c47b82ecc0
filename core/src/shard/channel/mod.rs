//! Send authorization (docs/concepts/messages.md#send-authorization). A channel's sends are decided in submission
//! order; those that need a remote lookup in another Raft group wait at the channel's gate.

mod admission;
mod command_cursors;
mod decision;
mod permissions;
mod rejections;
mod room_limits;
mod room_rate;
mod visitors;

use std::sync::Arc;

pub(super) use self::permissions::{check_open, for_channel_type};
use self::{
    command_cursors::Cursors,
    decision::Decided,
    permissions::{addressee, bypasses_lists, check_lists, check_member, check_person},
    rejections::Unconfirmed,
    room_limits::RoomLimits,
};
use crate::{
    model::{
        access::visitor,
        channel_info::{
            List,
            kind::{self, is_pair},
        },
        demo,
        id::{ChannelId, RaftGroupId, SYSTEM_UID, ShardAddr},
    },
    peer::envelope::{
        Envelope, Epoch, RemoteLookup, SendOutcome, SendTask, ShardRequest, ShardResponse,
    },
    protocol::reason_code::Code,
    shard::{
        cache::{Channel, Gated, StateCache},
        context::Context,
        replica::Replicas,
        routing::{Destination, Incoming, Rejections, Requester},
        system_accounts::SystemAccounts,
        task::Task,
    },
    util::map::Map,
};

/// The maximum number of sends waiting for one channel to load, or at its gate. Further sends are
/// returned to their shard, which retries them.
const WAITING_SENDS_MAX: usize = 8_192;

/// Orders and authorizes the sends addressed to this shard's channels. Has no access to sockets.
#[derive(Debug, Default)]
pub(crate) struct SendGate {
    /// The receive state of each send stream, by Raft group and source shard.
    inflows: Map<(RaftGroupId, ShardAddr), Inflow>,
    /// The latest remote lookup of this turn, and its request ID.
    last_lookup: Option<(RemoteLookup, u64)>,
    unconfirmed: Map<Rejections, Unconfirmed>,
    pub(crate) cursors: Cursors,
    pub(crate) room_limits: RoomLimits,
}

/// The receive state of one shard's sends to one Raft group.
#[derive(Debug)]
struct Inflow {
    epoch: Epoch,
    /// The number of the last send accepted in this epoch.
    last: Option<u64>,
    /// The highest number accepted in earlier epochs. Sends up to it are retransmissions.
    earlier_last: Option<u64>,
    /// Sends of this epoch and earlier ones are rejected.
    rejected: Option<Epoch>,
}

impl Inflow {
    fn rejects(&self, epoch: Epoch) -> bool {
        self.rejected.is_some_and(|rejected| epoch.is_at_or_before(rejected))
    }
}

pub(crate) enum Verdict {
    Decided(Code),
    NeedsLookup(RemoteLookup),
}

/// The state needed to authorize a send.
pub(crate) struct Authorizer<'a> {
    pub(crate) cache: &'a mut StateCache,
    pub(crate) replicas: &'a mut Replicas,
    pub(crate) system_accounts: &'a mut SystemAccounts,
}

impl SendGate {
    /// Stops sharing the previous turn's lookup: it may have been answered from lists that have
    /// since changed (G7).
    pub(crate) fn begin_step(&mut self) {
        self.last_lookup = None;
    }

    /// Handles a send that has reached its channel's Raft group, checking its epoch and sequence.
    pub(crate) fn on_send(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        task: Arc<SendTask>,
        epoch: Epoch,
        after: u64,
    ) {
        let raft_group = task.message.channel.raft_group(ctx.settings.raft_group_count);
        let fresh = Inflow { epoch, last: None, earlier_last: None, rejected: None };
        let inflow = self.inflows.entry((raft_group, task.from)).or_insert(fresh);
        if inflow.epoch != epoch {
            if epoch.is_at_or_before(inflow.epoch) {
                // The sender has since retransmitted it in a later epoch.
                return;
            }
            let is_same_process = epoch.incarnation == inflow.epoch.incarnation;
            let earlier_last = inflow.earlier_last.max(inflow.last).filter(|_| is_same_process);
            *inflow = Inflow { epoch, last: None, earlier_last, rejected: inflow.rejected };
        }
        let follows = match inflow.last {
            Some(last) => after == last,
            None => after == task.number,
        };
        if !follows || inflow.rejects(epoch) {
            return self.request_retry(ctx, raft_group, &task, epoch);
        }
        inflow.last = Some(task.number);
        self.process_send(ctx, authorizer, task, epoch);
    }

    /// Processes a send that has passed the sequence check.
    pub(crate) fn process_send(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        task: Arc<SendTask>,
        epoch: Epoch,
    ) {
        let channel_id = &task.message.channel;
        let raft_group = channel_id.raft_group(ctx.settings.raft_group_count);
        if !ctx.leads(raft_group) {
            return self.request_retry(ctx, raft_group, &task, epoch);
        }
        let cache = &mut authorizer.cache;
        let loaded = cache
            .loaded_channel(channel_id)
            .map(|channel| (channel.gated_count(), channel.recipient_estimate()));
        let (waiting, recipients) =
            loaded.unwrap_or_else(|| (cache.waiting_for_channel(channel_id), 0));
        if waiting >= WAITING_SENDS_MAX {
            ctx.metrics.shed += 1;
            return self.request_retry(ctx, raft_group, &task, epoch);
        }
        if loaded.is_none()
            && cache.channel(ctx, channel_id, || Task::Send(task.clone(), epoch)).is_none()
        {
            return;
        }
        let verdict = authorizer.authorize(ctx, &task);
        let is_denied = matches!(verdict, Verdict::Decided(code) if code != Code::Success);
        if is_denied || admission::admit(ctx, &task, epoch, recipients) {
            self.decide_or_queue(ctx, authorizer, (raft_group, task, epoch), (verdict, waiting));
        }
    }

    /// Acts on the verdict, or queues the send behind the `waiting` ones at its channel's gate.
    fn decide_or_queue(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        (raft_group, task, epoch): (RaftGroupId, Arc<SendTask>, Epoch),
        (verdict, waiting): (Verdict, usize),
    ) {
        if let (Verdict::Decided(code), 0) = (&verdict, waiting) {
            let send = Decided {
                raft_group,
                task: &task,
                epoch,
                permission: *code,
                creates_sender_cursor: false,
            };
            return self.on_decided(ctx, authorizer, send);
        }
        let Some(channel) = authorizer.cache.loaded_channel(&task.message.channel) else {
            return;
        };
        let (lookup, verdict) = match verdict {
            Verdict::Decided(code) => (None, Some(code)),
            Verdict::NeedsLookup(lookup) => (Some(self.start_lookup(ctx, channel, lookup)), None),
        };
        channel.push_gated(Gated {
            task,
            epoch,
            lookup,
            verdict,
            creates_sender_cursor: false,
            is_revoked: false,
        });
    }

    /// Starts a remote lookup and returns its request ID. Consecutive sends in one turn share a
    /// lookup, which is safe because all of them arrived before it is answered.
    fn start_lookup(&mut self, ctx: &mut Context, channel: &Channel, lookup: RemoteLookup) -> u64 {
        if let Some((previous, id)) = &self.last_lookup
            && *previous == lookup
            && channel.last_waits_for(*id)
        {
            return *id;
        }
        let to = ctx.raft_group_of(lookup.target());
        // The response may be valid for only one command message.
        let is_shared = !matches!(lookup, RemoteLookup::Commands { .. });
        let (request, requester) =
            (ShardRequest::Lookup(lookup.clone()), Requester::Gate(channel.id.clone()));
        let id = ctx.request(request, Destination::RaftGroup(to), requester);
        self.last_lookup = is_shared.then_some((lookup, id));
        id
    }

    /// Handles a lookup response and releases the decided sends at the front of the gate, in order.
    pub(crate) fn on_verdict(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        id: u64,
        channel_id: &ChannelId,
        code: Code,
        creates_sender_cursor: bool,
    ) {
        let code = for_channel_type(code, channel_id.kind);
        let decided = match authorizer.cache.loaded_channel(channel_id) {
            Some(channel) => channel.decide_gated(id, code, creates_sender_cursor),
            None => Vec::new(),
        };
        let raft_group = channel_id.raft_group(ctx.settings.raft_group_count);
        for Gated { task, epoch, verdict, creates_sender_cursor, .. } in decided {
            let permission = verdict.unwrap_or(Code::SystemError);
            let send =
                Decided { raft_group, task: &task, epoch, permission, creates_sender_cursor };
            self.on_decided(ctx, authorizer, send);
        }
    }

    /// Requests retransmission of this send and all later ones.
    pub(crate) fn request_retry(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        task: &SendTask,
        epoch: Epoch,
    ) {
        self.respond(ctx, raft_group, task, epoch, SendOutcome::Retry);
    }

    /// Responds to the sending shard. After a retry request, all further sends of that epoch are
    /// rejected.
    pub(crate) fn respond(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        task: &SendTask,
        epoch: Epoch,
        outcome: SendOutcome,
    ) {
        let SendTask { from, number, .. } = *task;
        ctx.flow.on_send_finished(task, epoch);
        if outcome == SendOutcome::Retry
            && let Some(inflow) = self.inflows.get_mut(&(raft_group, from))
            && !inflow.rejects(epoch)
        {
            inflow.rejected = Some(epoch);
            ctx.send_leader_hint(raft_group, from);
        }
        ctx.send_to(from, Envelope::Sent { raft_group, number, epoch, outcome });
    }
}

impl Authorizer<'_> {
    /// Authorizes a send from cached state, or returns the remote lookup that it needs.
    pub(crate) fn authorize(&mut self, ctx: &Context, task: &SendTask) -> Verdict {
        let message = &task.message;
        let (channel_id, sender) = (&message.channel, &*message.from);
        let trusted = task.trusted || self.system_accounts.is_system(sender);
        let Some(channel) = self.cache.loaded_channel(channel_id) else {
            return Verdict::Decided(Code::SystemError);
        };
        if !trusted && !ctx.settings.client_channel_types.contains(channel_id.kind) {
            return Verdict::Decided(Code::NotSupportChannelType);
        }
        if !demo::may_reach(sender, channel_id) && sender != SYSTEM_UID {
            return Verdict::Decided(Code::ChannelNotExist);
        }
        if !task.trusted
            && demo::is_name(sender)
            && let Some(code) = check_demo(channel)
        {
            return Verdict::Decided(code);
        }
        let open = check_open(channel);
        if open != Code::Success {
            return Verdict::Decided(open);
        }
        if message.is_stored()
            && let Some(base) = channel_id.command_base()
            && kind::keeps_cursors(base.kind)
            && !is_pair(base.kind)
        {
            let sender = message.from.clone();
            return Verdict::NeedsLookup(RemoteLookup::Commands { sender, trusted, base });
        }
        if bypasses_lists(channel, sender, trusted) {
            return Verdict::Decided(Code::Success);
        }
        // Only person channels get revocations. Without a lease, another leader may have applied one.
        if channel_id.kind == kind::PERSON
            && channel.has_permit(sender)
            && ctx.has_lease(ctx.raft_group_of(&channel_id.id))
        {
            return Verdict::Decided(Code::Success);
        }
        if let Some(receiver) = addressee(channel_id, sender) {
            if self.system_accounts.is_system(receiver) {
                return Verdict::Decided(Code::Success);
            }
            // Try the local cache first: with few shards, most recipients are on this one.
            if ctx.has_lease(ctx.raft_group_of(receiver))
                && let Some(personal) = self.cache.loaded_personal(receiver)
            {
                let code = check_person(personal, sender, ctx.settings.person_allow_off);
                return Verdict::Decided(for_channel_type(code, channel_id.kind));
            }
            let (sender, receiver) = (message.from.clone(), receiver.into());
            return Verdict::NeedsLookup(RemoteLookup::Person { sender, receiver });
        }
        match channel_id.command_base() {
            Some(base) if visitor(&base) == Some(sender) => Verdict::Decided(Code::Success),
            Some(base) => Verdict::NeedsLookup(RemoteLookup::Member {
                sender: message.from.clone(),
                channel: base,
            }),
            None => {
                // The sender's shard may not have received a kick yet.
                let is_viewer = task.origin.is_viewer()
                    && channel
                        .room
                        .as_ref()
                        .is_some_and(|room| !room.is_barred(sender, ctx.timestamp_ms()));
                Verdict::Decided(check_lists(channel, sender, is_viewer))
            }
        }
    }
}

/// The verdict on a demo user's send, unless the channel's lists decide. Only the demo's backend
/// opens channels, because it counts them and sets their retention.
#[cold]
fn check_demo(channel: &Channel) -> Option<Code> {
    match channel.info {
        Some(info) if info.ban => Some(Code::Ban),
        Some(info) if !info.disband => (channel.id.kind == kind::PERSON).then_some(Code::Success),
        Some(_) | None => Some(Code::ChannelNotExist),
    }
}

/// Serves a remote lookup: whether a sender may write to a user or channel that this shard leads.
pub(crate) fn on_remote_lookup(
    ctx: &mut Context,
    cache: &mut StateCache,
    replicas: &mut Replicas,
    incoming: Incoming<'_>,
    lookup: &RemoteLookup,
) {
    let Incoming { caller, request } = incoming;
    let channel_id = match lookup {
        RemoteLookup::Person { receiver, .. } => ChannelId::new(receiver.clone(), kind::PERSON),
        RemoteLookup::Member { channel, .. } | RemoteLookup::Commands { base: channel, .. } => {
            channel.clone()
        }
    };
    let raft_group = channel_id.raft_group(ctx.settings.raft_group_count);
    if !ctx.has_lease(raft_group) {
        return ctx.respond(caller, ShardResponse::NotLeader);
    }
    let Some(channel) = cache.channel(ctx, &channel_id, || caller.replay(request)) else {
        return;
    };
    let code = match lookup {
        RemoteLookup::Person { sender, .. } => {
            let code = check_person(channel, sender, ctx.settings.person_allow_off);
            let can_cache = caller.from != ctx.me();
            if code == Code::Success
                && can_cache
                && replicas.ensure_permits_enabled(ctx, raft_group)
            {
                let is_on_allow_list = channel.has(List::Allow, sender);
                return ctx.respond(caller, ShardResponse::Permit { is_on_allow_list });
            }
            code
        }
        RemoteLookup::Member { sender, .. } if bypasses_lists(channel, sender, false) => {
            Code::Success
        }
        RemoteLookup::Member { sender, .. } | RemoteLookup::Commands { sender, .. } => {
            check_member(channel, sender)
        }
    };
    ctx.respond(caller, ShardResponse::Code(code));
}

#[cfg(test)]
mod tests;

//! What becomes of a send once its permission is known: it is stored, delivered without being
//! stored, rejected, or returned to its shard for a retry.
//!
//! A rejection is final for the client (G5), so anything that another leader or a later attempt
//! could decide differently is a retry instead. A room's and a channel's rate limits are charged only
//! once the send is accepted, so that a retry does not count twice. The demo's limit and a sender's
//! share of the deduplication window are charged when they are checked.

use std::sync::Arc;

use super::{Authorizer, SendGate, room_limits::Charge};
use crate::{
    entry::{Command, NewMessage},
    model::{
        channel_info::kind::{self, is_pair},
        demo,
        id::{Name, RaftGroupId},
        message::{SharedMessage, flag},
        webhook_event::webhook_flag,
    },
    peer::envelope::{Epoch, SendOutcome, SendTask},
    protocol::reason_code::Code,
    shard::{
        context::{Context, Rejected},
        rate_limit,
        replica::{Replicas, Waiter, digest_of, other_digest_of},
        task::Task,
    },
};

/// A send whose permission check has finished.
#[derive(Clone, Copy)]
pub(super) struct Decided<'a> {
    pub(super) raft_group: RaftGroupId,
    pub(super) task: &'a Arc<SendTask>,
    pub(super) epoch: Epoch,
    /// `SystemError` if the check failed.
    pub(super) permission: Code,
    pub(super) creates_sender_cursor: bool,
}

/// Why a send is not accepted.
enum Refusal {
    Retry,
    Reject(Code),
}

/// What a send will use of its limits.
struct Charges {
    room: Option<Charge>,
    counts_for_channel: bool,
}

impl SendGate {
    /// Completes authorization: proposes, delivers or rejects the send.
    pub(super) fn on_decided(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        send: Decided<'_>,
    ) {
        let checked = self
            .check_permission(ctx, authorizer, send)
            .and_then(|()| self.check_limits(ctx, authorizer, send));
        match checked {
            Ok(charges) if send.task.message.is_stored() => {
                self.propose(ctx, authorizer, send, charges);
            }
            Ok(charges) => self.deliver_unstored(ctx, send, charges),
            Err(Refusal::Reject(code)) => self.reject(ctx, authorizer.replicas, send, code),
            Err(Refusal::Retry) => self.request_retry(ctx, send.raft_group, send.task, send.epoch),
        }
    }

    #[inline]
    fn check_permission(
        &self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        send: Decided<'_>,
    ) -> Result<(), Refusal> {
        let Decided { raft_group, task, epoch, permission, .. } = send;
        // It must not overtake an earlier send of its shard that is being retried.
        let follows_retry =
            self.inflows.get(&(raft_group, task.from)).is_some_and(|inflow| inflow.rejects(epoch));
        if permission == Code::SystemError || follows_retry {
            return Err(Refusal::Retry);
        }
        let code = if permission != Code::Success {
            permission
        } else if authorizer.is_forbidden_command(ctx, task) {
            let reason = "clientCommands does not list this command (payload type 99); add its cmd name, or send it from the backend";
            ctx.log_rejection(Rejected::Send, &task.message.from, reason);
            Code::NotAllowSend
        } else {
            return Ok(());
        };
        // The sender may yet turn out to be a system account.
        if !task.trusted && authorizer.system_accounts.waits_for_datasource(ctx, &task.message.from)
        {
            return Err(Refusal::Retry);
        }
        Err(Refusal::Reject(code))
    }

    #[inline]
    fn check_limits(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        send: Decided<'_>,
    ) -> Result<Charges, Refusal> {
        let Decided { raft_group, task, epoch, .. } = send;
        let message = &task.message;
        // A stored message is shed when it is offered to the log.
        if !message.is_stored() && ctx.is_overloaded {
            ctx.metrics.shed += 1;
            return Err(Refusal::Retry);
        }
        let mut room = None;
        if task.origin.is_viewer() {
            room = self.room_limits.check(ctx, authorizer, task).map_err(|code| {
                ctx.metrics.rooms.refused += 1;
                Refusal::Reject(code)
            })?;
        }
        let now_us = rate_limit::now_us(ctx);
        let is_from_demo = !task.trusted && demo::is_name(&message.from);
        if is_from_demo && !ctx.limits.acquire_for_demo(message, now_us) {
            return Err(Refusal::Reject(Code::RateLimit));
        }
        let counts_for_channel = authorizer.is_rate_limited(ctx, task);
        if counts_for_channel && !ctx.limits.channels.has_room(&message.channel, now_us) {
            ctx.metrics.sends_limited.channel += 1;
            return Err(Refusal::Reject(Code::RateLimit));
        }
        match self.unconfirmed_code(task, epoch) {
            None => {}
            // A retry would let a flooding client delay the other sends of its shard.
            Some(Code::RateLimit) => {
                ctx.metrics.sends_limited.channel += 1;
                return Err(Refusal::Reject(Code::RateLimit));
            }
            Some(_) => return Err(Refusal::Retry),
        }
        if message.is_stored() && !authorizer.reserve_dedupe_record(ctx, raft_group, &message.from)
        {
            return Err(Refusal::Reject(Code::RateLimit));
        }
        Ok(Charges { room, counts_for_channel })
    }

    #[inline]
    fn charge(&mut self, ctx: &mut Context, task: &SendTask, charges: Charges) {
        self.room_limits.charge(ctx, task, charges.room);
        if charges.counts_for_channel {
            let now_us = rate_limit::now_us(ctx);
            ctx.limits.channels.spend(&task.message.channel, 1, now_us);
        }
    }

    /// Offers a message to the log, behind the markers that qualify it.
    #[inline]
    fn propose(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
        send: Decided<'_>,
        charges: Charges,
    ) {
        let Decided { raft_group, task, epoch, creates_sender_cursor, .. } = send;
        let message = &task.message;
        let new = new_message(ctx, task, creates_sender_cursor);
        let command = match &task.recipients {
            Some(recipients) => {
                let recipients = recipients.clone();
                Command::MessageTo { message: Box::new(new), recipients }
            }
            None => Command::Message(new),
        };
        let sent = (command, Waiter::Send(task.clone(), epoch));
        let rewritten =
            task.original.map(|original| Command::Rewritten { original: original.to_le_bytes() });
        let from_client = (message.is_stream() && !task.trusted).then_some(Command::FromClient);
        let marker = |command| (command, Waiter::Detached);
        let replicas = &mut authorizer.replicas;
        // Arrays, so that a send allocates nothing here.
        let is_accepted = match (rewritten, from_client) {
            (None, None) => replicas.offer(ctx, raft_group, [sent]),
            (Some(only), None) | (None, Some(only)) => {
                replicas.offer(ctx, raft_group, [marker(only), sent])
            }
            (Some(rewritten), Some(from_client)) => {
                replicas.offer(ctx, raft_group, [marker(rewritten), marker(from_client), sent])
            }
        };
        if !is_accepted {
            return self.request_retry(ctx, raft_group, task, epoch);
        }
        self.charge(ctx, task, charges);
        if message.channel.kind == kind::VISITORS {
            authorizer.open_for_visitor(ctx, &message.channel);
        }
    }

    fn deliver_unstored(&mut self, ctx: &mut Context, send: Decided<'_>, mut charges: Charges) {
        let Decided { raft_group, task, epoch, .. } = send;
        let done = SendOutcome::Done { message_id: task.message.id, seq: 0, code: Code::Success };
        self.respond(ctx, raft_group, task, epoch, done);
        // A dry run has an empty recipient list, and does not start a room's slow mode.
        if task.recipients.as_ref().is_some_and(|plan| plan.is_empty()) {
            charges.room = None;
            return self.charge(ctx, task, charges);
        }
        self.charge(ctx, task, charges);
        let mut message = task.message.clone();
        message.timestamp = ctx.now.unix_ms.div_euclid(1000);
        let message: SharedMessage = message.into();
        let recipients = task.recipients.clone();
        if recipients.is_none() {
            ctx.publish_to_viewers(&message, task.origin.session());
        }
        let except = task.origin.session().into();
        ctx.tasks.push_back(Task::DeliverUnstored { raft_group, message, recipients, except });
    }

    fn reject(&mut self, ctx: &mut Context, replicas: &Replicas, send: Decided<'_>, code: Code) {
        let Decided { raft_group, task, epoch, permission, .. } = send;
        let mut outcome = SendOutcome::Done { message_id: task.message.id, seq: 0, code };
        // The sending shard handles a retransmission that is rate limited.
        if code != Code::RateLimit {
            // Without a lease, another leader may have permitted or stored this message (G5, G7).
            if !ctx.has_lease(raft_group) {
                return self.request_retry(ctx, raft_group, task, epoch);
            }
            if task.message.is_stored()
                && let Some(earlier) = self.earlier_outcome(ctx, replicas, raft_group, task)
            {
                outcome = earlier;
            }
        }
        self.respond(ctx, raft_group, task, epoch, outcome);
        if permission != Code::Success || code == Code::RateLimit {
            self.confirm_rejection(ctx, task, epoch, code);
        }
    }

    /// The response to a denied send that was accepted before its sender lost permission. A retry
    /// returns the original (G4), and a rejection must be definite (G5).
    #[cold]
    fn earlier_outcome(
        &self,
        ctx: &Context,
        replicas: &Replicas,
        raft_group: RaftGroupId,
        task: &SendTask,
    ) -> Option<SendOutcome> {
        let (replica, new) = (replicas.get(raft_group)?, new_message(ctx, task, false));
        let other = other_digest_of(&new, replica.dedupe.has_plain());
        let mut digests = [Some(digest_of(&new)), other, task.original].into_iter().flatten();
        if let Some((message_id, seq)) = digests.find_map(|digest| replica.dedupe.find(digest)) {
            return Some(SendOutcome::Done { message_id, seq, code: Code::Success });
        }
        let earlier_last = self.inflows.get(&(raft_group, task.from))?.earlier_last?;
        let unknown = SendOutcome::Done { message_id: new.id, seq: 0, code: Code::SystemError };
        (task.number <= earlier_last && replica.is_in_flight(new.id)).then_some(unknown)
    }
}

impl Authorizer<'_> {
    /// Whether `clientCommands` forbids a send. Hooks have already rewritten its payload.
    fn is_forbidden_command(&self, ctx: &Context, task: &SendTask) -> bool {
        !task.trusted
            && !ctx.settings.client_commands.allows(&task.message.payload)
            && !self.system_accounts.is_system(&task.message.from)
    }

    /// Returns `false` if the sender's share of the deduplication window is used up.
    #[inline]
    fn reserve_dedupe_record(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        sender: &Name,
    ) -> bool {
        if self.replicas.dedupe_memory.admit(ctx, raft_group, sender) {
            return true;
        }
        ctx.metrics.sends_limited.deduplication += 1;
        let reason = "a replica lacks the memory to deduplicate this send rate; add memory to the smallest node, or lower limits.dedupeTimeMax below 2m";
        ctx.log_rejection(Rejected::Send, sender, reason);
        false
    }

    /// Whether a send counts against its channel's rate limit. Only client sends do.
    fn is_rate_limited(&self, ctx: &Context, task: &SendTask) -> bool {
        ctx.limits.channels.is_enabled()
            && task.origin.session().is_some()
            && !self.system_accounts.is_system(&task.message.from)
    }
}

/// Builds the command that stores a message, according to the leader's settings.
pub(super) fn new_message(
    ctx: &Context,
    task: &SendTask,
    creates_sender_cursor: bool,
) -> NewMessage {
    let message = &task.message;
    let opens_conversations = match (message.channel.command_base(), message.channel.kind) {
        (Some(base), _) => is_pair(base.kind) || creates_sender_cursor,
        (None, kind::PERSON) => ctx.settings.person_allow_off || demo::is_name(&message.from),
        // The visitor is not a member, so nothing else creates its conversation.
        (None, kind::CUSTOMER_SERVICE | kind::VISITORS) => true,
        (None, _) => false,
    };
    // Several messages may share a client message number, such as an order number. A stream is
    // identified by its number alone.
    let by_content = if message.is_stream() { 0 } else { flag::BY_CONTENT };
    let expires = message.expire > 0 && ctx.settings.expire_on;
    NewMessage {
        id: message.id,
        channel: message.channel.clone(),
        from: message.from.clone(),
        client_msg_no: message.client_msg_no.clone(),
        flags: message.flags & !flag::DUP & !flag::EXPIRES & !webhook_flag::ALL
            | ctx.event_mask_of(&message.channel)
            | by_content
            | if expires { flag::EXPIRES } else { 0 },
        setting: message.setting,
        expire: message.expire,
        topic: message.topic.clone(),
        stream_no: message.stream_no.clone(),
        display_channel_id: message.display_channel_id.clone(),
        opens_conversations,
        payload: message.payload.clone(),
    }
}

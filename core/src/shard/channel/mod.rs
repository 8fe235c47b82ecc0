//! Send authorization (docs/messages.md#who-may-send). A channel's sends are decided in submission
//! order; those that need a remote lookup in another Raft group wait at the channel's gate.

mod admission;
mod cursors;
mod permissions;
mod visitors;

use std::sync::Arc;

use self::{
    cursors::Cursors,
    permissions::{check_member, check_open, check_person, passes_without_lists},
};
use crate::{
    channel_info::kind::{self, is_pair},
    code::Code,
    entry::{Command, NewMessage},
    envelope::{Envelope, Epoch, Question, SendOutcome, SendTask, ShardRequest, ShardResponse},
    id::{COMMAND_SUFFIX, ChannelId, ShardAddr, SlotId, person_peer},
    map::Map,
    message::{SharedMessage, flag},
    notice::tell,
    shard::{
        context::Context,
        routing::{Caller, Requester, To},
        slot::{Slots, Waiter},
        store::{Channel, Gated, Store},
        systems::Systems,
        task::Task,
    },
};

/// The maximum number of sends waiting for one channel to load, or at its gate. Further sends are
/// rejected (code 15).
const WAITING_SENDS_MAX: usize = 8_192;

/// Orders and authorizes the sends addressed to this shard's channels. Has no access to sockets.
#[derive(Debug, Default)]
pub(crate) struct SendGate {
    /// The receive state of each send stream, by Raft group and source shard.
    inflows: Map<(SlotId, ShardAddr), Inflow>,
    /// The latest remote lookup of this turn, and its request ID.
    asked: Option<(Question, u64)>,
    pub(crate) cursors: Cursors,
}

/// The receive state of one shard's sends to one Raft group.
#[derive(Debug)]
struct Inflow {
    epoch: Epoch,
    /// The number of the last send accepted in this epoch.
    last: Option<u64>,
    /// Sends of this epoch and earlier ones are rejected.
    refused: Option<Epoch>,
}

impl Inflow {
    fn refuses(&self, epoch: Epoch) -> bool {
        self.refused.is_some_and(|refused| epoch.is_until(refused))
    }
}

enum Verdict {
    Now(Code),
    Ask(Question),
}

/// The state needed to authorize a send.
pub(crate) struct Judge<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) slots: &'a mut Slots,
    pub(crate) systems: &'a mut Systems,
}

impl SendGate {
    /// Stops sharing the previous turn's lookup: it may have been answered from lists that have
    /// since changed (G7).
    pub(crate) fn begin_step(&mut self) {
        self.asked = None;
    }

    /// Handles a send that has reached its channel's Raft group, checking its epoch and sequence.
    pub(crate) fn on_send(
        &mut self,
        ctx: &mut Context,
        judge: &mut Judge<'_>,
        (task, epoch, after): (Arc<SendTask>, Epoch, u64),
    ) {
        let slot = task.message.channel.slot(ctx.settings.slot_count);
        let fresh = Inflow { epoch, last: None, refused: None };
        let inflow = self.inflows.entry((slot, task.from)).or_insert(fresh);
        if inflow.epoch != epoch {
            if epoch.is_until(inflow.epoch) {
                // The sender has since retransmitted it in a later epoch.
                return;
            }
            *inflow = Inflow { epoch, last: None, refused: inflow.refused };
        }
        let follows = match inflow.last {
            Some(last) => after == last,
            None => after == task.number,
        };
        if !follows || inflow.refuses(epoch) {
            return self.send_again(ctx, slot, &task, epoch);
        }
        inflow.last = Some(task.number);
        self.take_send(ctx, judge, task, epoch);
    }

    /// Processes a send that has passed the sequence check.
    pub(crate) fn take_send(
        &mut self,
        ctx: &mut Context,
        judge: &mut Judge<'_>,
        task: Arc<SendTask>,
        epoch: Epoch,
    ) {
        let channel_id = &task.message.channel;
        let slot = channel_id.slot(ctx.settings.slot_count);
        if !ctx.leads(slot) {
            return self.send_again(ctx, slot, &task, epoch);
        }
        let store = &mut judge.store;
        let loaded = store
            .loaded_channel(channel_id)
            .map(|channel| (channel.gated_count(), channel.recipient_estimate()));
        let (waiting, recipients) =
            loaded.unwrap_or_else(|| (store.waiting_for_channel(channel_id), 0));
        if waiting >= WAITING_SENDS_MAX {
            ctx.vars.shed += 1;
            return self.send_again(ctx, slot, &task, epoch);
        }
        if loaded.is_none()
            && store.channel(ctx, channel_id, || Task::Send(task.clone(), epoch)).is_none()
        {
            return;
        }
        let verdict = judge.judge(ctx, &task);
        let is_denied = matches!(verdict, Verdict::Now(code) if code != Code::Success);
        if is_denied || admission::admit(ctx, (&task, epoch), recipients) {
            self.pass(ctx, judge, (slot, task, epoch), (verdict, waiting));
        }
    }

    /// Acts on the verdict, or queues the send behind the `waiting` ones at its channel's gate.
    fn pass(
        &mut self,
        ctx: &mut Context,
        judge: &mut Judge<'_>,
        (slot, task, epoch): (SlotId, Arc<SendTask>, Epoch),
        (verdict, waiting): (Verdict, usize),
    ) {
        if let (Verdict::Now(code), 0) = (&verdict, waiting) {
            return self.decided(ctx, judge, (slot, &task, epoch), (*code, false));
        }
        let Some(channel) = judge.store.loaded_channel(&task.message.channel) else {
            return;
        };
        let (question, verdict) = match verdict {
            Verdict::Now(code) => (None, Some(code)),
            Verdict::Ask(question) => (Some(self.ask(ctx, channel, question)), None),
        };
        channel.push_gated(Gated { task, epoch, question, verdict, opens_sender: false });
    }

    /// Starts a remote lookup and returns its request ID. Consecutive sends in one turn share a
    /// lookup, which is safe because all of them arrived before it is answered.
    fn ask(&mut self, ctx: &mut Context, channel: &Channel, question: Question) -> u64 {
        if let Some((asked, id)) = &self.asked
            && *asked == question
            && channel.last_waits_for(*id)
        {
            return *id;
        }
        let (to, is_shared) = match &question {
            Question::Person { receiver, .. } => (ctx.slot_of(receiver), true),
            Question::Member { channel, .. } => (ctx.slot_of(&channel.id), true),
            // The response may be valid for only one command message.
            Question::Commands { base, .. } => (ctx.slot_of(&base.id), false),
        };
        let (request, requester) =
            (ShardRequest::Question(question.clone()), Requester::Gate(channel.id.clone()));
        let id = ctx.ask(request, To::Slot(to), requester);
        self.asked = is_shared.then_some((question, id));
        id
    }

    /// Handles a lookup response and releases the decided sends at the front of the gate, in order.
    pub(crate) fn on_verdict(
        &mut self,
        ctx: &mut Context,
        judge: &mut Judge<'_>,
        (id, channel_id): (u64, &ChannelId),
        (code, opens_sender): (Code, bool),
    ) {
        let decided = match judge.store.loaded_channel(channel_id) {
            Some(channel) => channel.decide_gated(id, code, opens_sender),
            None => Vec::new(),
        };
        let slot = channel_id.slot(ctx.settings.slot_count);
        for Gated { task, epoch, verdict, opens_sender, .. } in decided {
            let code = verdict.unwrap_or(Code::SystemError);
            self.decided(ctx, judge, (slot, &task, epoch), (code, opens_sender));
        }
    }

    /// Completes authorization: proposes, delivers or rejects the send.
    fn decided(
        &mut self,
        ctx: &mut Context,
        judge: &mut Judge<'_>,
        (slot, task, epoch): (SlotId, &Arc<SendTask>, Epoch),
        (code, opens_sender): (Code, bool),
    ) {
        let refused = self.inflows.get(&(slot, task.from)).is_some_and(|i| i.refuses(epoch));
        let message = &task.message;
        // Deduplication rules depend on the entry format, which will be known shortly.
        let is_unheard = ctx.format == 0 && message.is_stored();
        if code == Code::SystemError || refused || is_unheard {
            return self.send_again(ctx, slot, task, epoch);
        }
        if code != Code::Success
            && !task.trusted
            && judge.systems.waits_for_source(ctx, &message.from)
        {
            return self.send_again(ctx, slot, task, epoch);
        }
        if code == Code::Success && !message.is_stored() && ctx.is_overloaded {
            ctx.vars.shed += 1;
            return self.send_again(ctx, slot, task, epoch);
        }
        let now_us = ctx.now_us();
        let is_counted = code == Code::Success && judge.counts(ctx, task);
        let code = match is_counted && !ctx.limits.channels.has_room(&message.channel, now_us) {
            true => {
                ctx.vars.sends_limited.channel += 1;
                Code::RateLimit
            }
            false => code,
        };
        if code != Code::Success || !message.is_stored() {
            if is_counted && code == Code::Success {
                ctx.limits.channels.spend(&message.channel, 1, now_us);
            }
            let done = SendOutcome::Done { message_id: message.id, seq: 0, code };
            self.answer(ctx, slot, (task, epoch), done);
            // A dry run has an empty recipient list.
            let is_for_somebody = task.recipients.as_ref().is_none_or(|plan| !plan.is_empty());
            if code == Code::Success && is_for_somebody {
                let mut message = message.clone();
                message.timestamp = ctx.now.unix_ms.div_euclid(1000);
                let message: SharedMessage = message.into();
                let recipients = task.recipients.clone();
                let except = task.origin.session().into();
                ctx.local.push_back(Task::DeliverUnstored { slot, message, recipients, except });
            }
            return;
        }
        let new = new_message(ctx, task, opens_sender);
        let command = match &task.recipients {
            Some(recipients) => {
                let recipients = recipients.clone();
                Command::MessageTo { message: Box::new(new), recipients }
            }
            None => Command::Message(new),
        };
        let sent = (command, Waiter::Send(task.clone(), epoch));
        let is_taken = match task.original.filter(|_| ctx.format >= 4) {
            Some(original) => {
                let changed = Command::Changed { original: original.to_le_bytes() };
                judge.slots.offer(ctx, slot, [(changed, Waiter::Nobody), sent])
            }
            None => judge.slots.offer(ctx, slot, [sent]),
        };
        if !is_taken {
            return self.send_again(ctx, slot, task, epoch);
        }
        if is_counted {
            ctx.limits.channels.spend(&message.channel, 1, now_us);
        }
        if message.channel.kind == kind::VISITORS {
            judge.open_for_visitor(ctx, &message.channel);
        }
    }

    /// Requests retransmission of this send and all later ones.
    pub(crate) fn send_again(
        &mut self,
        ctx: &mut Context,
        slot: SlotId,
        task: &SendTask,
        epoch: Epoch,
    ) {
        self.answer(ctx, slot, (task, epoch), SendOutcome::Again);
    }

    /// Responds to the sending shard. After a retry request, all further sends of that epoch are
    /// rejected.
    pub(crate) fn answer(
        &mut self,
        ctx: &mut Context,
        slot: SlotId,
        (task, epoch): (&SendTask, Epoch),
        outcome: SendOutcome,
    ) {
        let SendTask { from, number, .. } = *task;
        ctx.flow.on_answered(task, epoch);
        if outcome == SendOutcome::Again
            && let Some(inflow) = self.inflows.get_mut(&(slot, from))
            && !inflow.refuses(epoch)
        {
            inflow.refused = Some(epoch);
            ctx.tell_leader(slot, from);
        }
        ctx.send_to(from, Envelope::Sent { slot, number, epoch, outcome });
    }
}

impl Judge<'_> {
    /// Whether a send counts against its channel's rate limit. Only client sends do.
    fn counts(&self, ctx: &Context, task: &SendTask) -> bool {
        ctx.limits.channels.is_on()
            && task.origin.session().is_some()
            && !self.systems.is_system(&task.message.from)
    }

    /// Authorizes a send from cached state, or returns the remote lookup that it needs.
    fn judge(&mut self, ctx: &Context, task: &SendTask) -> Verdict {
        let message = &task.message;
        let (channel_id, sender) = (&message.channel, &*message.from);
        let trusted = task.trusted || self.systems.is_system(sender);
        let Some(channel) = self.store.loaded_channel(channel_id) else {
            return Verdict::Now(Code::SystemError);
        };
        let open = check_open(channel);
        if open != Code::Success {
            return Verdict::Now(open);
        }
        if message.is_stored()
            && let Some(base) = channel_id.command_base()
            && kind::keeps_cursors(base.kind)
            && !is_pair(base.kind)
        {
            let sender = message.from.clone();
            return Verdict::Ask(Question::Commands { sender, trusted, base });
        }
        if passes_without_lists(channel_id, sender, trusted) {
            return Verdict::Now(Code::Success);
        }
        if channel_id.kind == kind::PERSON {
            let base = channel_id.id.strip_suffix(COMMAND_SUFFIX).unwrap_or(&channel_id.id);
            let receiver = person_peer(base, sender);
            if self.systems.is_system(receiver) {
                return Verdict::Now(Code::Success);
            }
            // Try the local cache first: with few shards, most recipients are on this one.
            if ctx.leads_now(ctx.slot_of(receiver))
                && let Some(personal) = self.store.loaded_personal(receiver)
            {
                return Verdict::Now(check_person(personal, sender, ctx.settings.person_allow_off));
            }
            let (sender, receiver) = (message.from.clone(), receiver.into());
            return Verdict::Ask(Question::Person { sender, receiver });
        }
        match channel_id.command_base() {
            Some(base) if passes_without_lists(&base, sender, false) => Verdict::Now(Code::Success),
            Some(base) => {
                Verdict::Ask(Question::Member { sender: message.from.clone(), channel: base })
            }
            None => Verdict::Now(check_member(channel, sender)),
        }
    }
}

/// Serves a remote lookup: whether a sender may write to a user or channel that this shard leads.
pub(crate) fn on_question(
    ctx: &mut Context,
    store: &mut Store,
    (caller, request): (Caller, &Arc<ShardRequest>),
    question: &Question,
) {
    let channel_id = match question {
        Question::Person { receiver, .. } => ChannelId::new(receiver.clone(), kind::PERSON),
        Question::Member { channel, .. } | Question::Commands { base: channel, .. } => {
            channel.clone()
        }
    };
    if !ctx.leads_now(channel_id.slot(ctx.settings.slot_count)) {
        return ctx.respond(caller, ShardResponse::NotLeader);
    }
    let Some(channel) = store.channel(ctx, &channel_id, || caller.again(request)) else {
        return;
    };
    let code = match question {
        Question::Person { sender, .. } => {
            check_person(channel, sender, ctx.settings.person_allow_off)
        }
        Question::Member { sender, .. } | Question::Commands { sender, .. } => {
            check_member(channel, sender)
        }
    };
    ctx.respond(caller, ShardResponse::Code(code));
}

/// Builds the command that stores a message, according to the leader's settings.
fn new_message(ctx: &Context, task: &SendTask, opens_sender: bool) -> NewMessage {
    let message = &task.message;
    let opens_conversations = match (message.channel.command_base(), message.channel.kind) {
        (Some(base), _) => is_pair(base.kind) || opens_sender,
        (None, kind::PERSON) => ctx.settings.person_allow_off,
        // The visitor is not a member, so nothing else creates its conversation.
        (None, kind::CUSTOMER_SERVICE | kind::VISITORS) => true,
        (None, _) => false,
    };
    // Several messages may share a client message number, such as an order number. A stream is
    // identified by its number alone.
    let tells_by_content = ctx.format >= 3 && !message.is_stream();
    let by_content = if tells_by_content { flag::BY_CONTENT } else { 0 };
    NewMessage {
        id: message.id,
        channel: message.channel.clone(),
        from: message.from.clone(),
        client_msg_no: message.client_msg_no.clone(),
        flags: message.flags & !flag::DUP & !tell::ALL
            | ctx.tells_of(message.channel.kind)
            | by_content,
        setting: message.setting,
        expire: message.expire,
        topic: message.topic.clone(),
        stream_no: message.stream_no.clone(),
        shown: message.shown.clone(),
        opens_conversations,
        payload: message.payload.clone(),
    }
}

#[cfg(test)]
mod tests;

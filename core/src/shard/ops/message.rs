//! Sending messages (docs/reference/http-api.md#send). Apply deduplicates each message and assigns
//! its seq (G2, G4).
//!
//! The shard that receives `Send` or `TrySend` from the API routes it as a send, and passes
//! `Moderate` to its hooks, so none is served as a request. The API starts before the node has
//! loaded its state, so early sends wait until message IDs can be generated safely.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    change::schedule_purge,
    check_lease,
    erasure::reattach,
    outbox::push_to_outbox,
    seq_gap::skip_lost_seqs,
    stream::{anchor_stream, has_foreign_stream},
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    effect::Effect,
    entry::{ConversationAction, ConversationChange, NewMessage},
    history::expiry_row,
    model::{
        channel_info::kind::{self, is_pair},
        id::{ChannelId, Name, ONLINE_COMMAND_CHANNEL, SYSTEM_UID, pair_of},
        message::{Message, SharedMessage, flag, setting},
        row::Row,
        stream::StreamKey,
        trace::{Action, TraceRecord},
        webhook_event::{WebhookRecord, webhook_flag},
    },
    peer::envelope::{Except, Origin, Part},
    release::format,
    request::{ApiSend, Failure, Reply, Request, RequestToken, Target},
    shard::{
        Shard,
        cache::Channel,
        context::Context,
        replica::{
            ApplyContext, EntryPosition, Outcome, RowKey, Waiter, digest_of, other_digest_of,
        },
        routing::Caller,
        task::{Completion, PendingDelivery},
    },
};

requests! {
    Send(send) => {
        size: send.payload.len() + send.recipients.as_deref().map_or(0, uids_size),
        adds_data: send.flags & flag::NO_PERSIST == 0,
        serve: |shard, Incoming { caller, .. }| {
            shard.ctx.reply(caller, Reply::Failed(Failure::Busy));
        },
    }
    Moderate(message) => {
        format: format::NODE_LOCAL,
        size: message.payload.len(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.ctx.reply(caller, Reply::Failed(Failure::Busy));
        },
    }
    PushCommand { uid, payload } => {
        size: uid.len() + payload.len(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.push_command(caller, uid, payload),
    }
    TrySend { .. } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.ctx.reply(caller, Reply::Failed(Failure::Busy));
        },
    }
}

commands! {
    Message(message) => {
        size: message_size(message),
        reads: |need| need_message(message, need),
        apply: |state| apply_message(state, message, None),
    }
    MessageTo { message, recipients } => {
        size: message_size(message) + uids_size(recipients),
        reads: |need| need_message(message, need),
        apply: |state| apply_message(state, *message, Some(recipients)),
    }
    Rewritten { original } => {
        size: 96,
        reads: |_| (),
        apply: |state| state.output.original = Some(u128::from_le_bytes(original)),
    }
    FromClient {} => {
        size: 96,
        reads: |_| (),
        apply: |state| state.output.is_from_client = true,
    }
    Delivered { index } => {
        // The metadata group writes it in any format.
        format: format::INITIAL,
        size: 96,
        reads: |_| (),
        apply: |state| {
            let rows = &mut state.output.rows;
            state.replica.redelivery.mark_delivered(index, state.position.index, rows);
        },
    }
    TrackDelivery {} => {
        size: 96,
        reads: |_| (),
        apply: |state| state.replica.redelivery.start_tracking(&mut state.output.rows),
    }
}

/// The maximum bytes of sends waiting for the ID generator.
const EARLY_SIZE_MAX: usize = 64 << 20;

/// Sends received before the ID generator is ready.
#[derive(Debug, Default)]
pub(crate) struct EarlySends {
    waiting: Vec<(RequestToken, Target, Request)>,
    size: usize,
}

impl EarlySends {
    pub(super) fn push(
        &mut self,
        ctx: &mut Context,
        token: RequestToken,
        to: Target,
        request: Request,
    ) {
        let size = self.size + request.size();
        if size > EARLY_SIZE_MAX {
            ctx.metrics.shed += 1;
            return ctx.reply_local(token, Reply::Failed(Failure::Busy));
        }
        self.size = size;
        self.waiting.push((token, to, request));
    }
}

impl Shard {
    /// See [`crate::effect::Event::IdRangeReserved`].
    pub(in crate::shard) fn on_id_range_reserved(&mut self, after_ms: i64, until_ms: i64) {
        self.ctx.ids.set_times(after_ms, until_ms);
        self.ctx.recent_rejections.begin(self.ctx.now.unix_ms);
        for (token, to, request) in std::mem::take(&mut self.early_sends).waiting {
            self.on_request(token, to, request);
        }
    }

    /// Clients see a transient command message to a list. It starts at the user's presence owner,
    /// not at its channel's leader, which is the same for all users.
    fn push_command(&mut self, caller: Caller, uid: Name, payload: Bytes) {
        let ctx = &mut self.ctx;
        let raft_group = ctx.raft_group_of(&uid);
        if !check_lease(ctx, caller, raft_group) {
            return;
        }
        if ctx.is_overloaded || !ctx.ids.is_ready() {
            ctx.metrics.shed += 1;
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        let id = ctx.ids.next(ctx.now.unix_ms);
        let channel = ChannelId::new(ONLINE_COMMAND_CHANNEL, kind::TEMP);
        let message: SharedMessage = Arc::new(Message {
            client_msg_no: id.to_string().into(),
            flags: flag::NO_PERSIST | flag::SYNC_ONCE,
            timestamp: ctx.now.unix_ms.div_euclid(1000),
            payload,
            ..dry_run_message(id, channel, SYSTEM_UID.into())
        });
        let pending = PendingDelivery {
            message,
            recipients: Some(Part::plan(vec![uid], ctx.settings.raft_group_count)),
            except: Except::None,
        };
        self.delivery.deliver(ctx, &mut self.cache, pending, Completion::None);
        ctx.reply(caller, Reply::Done);
    }
}

/// Submits an API send. The ID is generated here, so that every retransmission is the same message.
pub(super) fn send_for(ctx: &mut Context, token: RequestToken, send: ApiSend) {
    let message = Message {
        id: ctx.ids.next(ctx.now.unix_ms),
        seq: 0,
        channel: send.channel,
        from: send.from,
        client_msg_no: send.client_msg_no,
        flags: send.flags,
        setting: send.setting,
        expire: send.expire,
        timestamp: 0,
        topic: "".into(),
        stream_no: "".into(),
        display_channel_id: send.display_channel_id,
        revision: None,
        payload: send.payload,
    };
    ctx.queue_send(message, send.recipients, true, Origin::Api { token });
}

/// Dry run: authorizes a message that is not stored and has no recipients.
pub(super) fn try_send(ctx: &mut Context, token: RequestToken, channel: ChannelId, from: Name) {
    let message = dry_run_message(ctx.ids.next(ctx.now.unix_ms), channel, from);
    ctx.queue_send(message, Some(Vec::new()), false, Origin::Api { token });
}

pub(super) fn dry_run_message(id: i64, channel: ChannelId, from: Name) -> Message {
    Message { id, flags: flag::NO_PERSIST, ..Message::new(channel, from, "") }
}

fn message_size(message: &NewMessage) -> usize {
    160 + message.payload.len() + message.channel.id.len() + message.from.len()
}

fn need_message<'a>(message: &'a NewMessage, need: &mut impl FnMut(RowKey<'a>)) {
    let channel = &message.channel;
    if message.is_stream() {
        need(RowKey::Stream(StreamKey::new(channel.clone(), message.client_msg_no.clone())));
    }
    need(RowKey::Channel(channel));
}

fn apply_message(
    state: &mut ApplyContext<'_>,
    mut new: NewMessage,
    recipients: Option<Vec<Name>>,
) -> Outcome {
    let EntryPosition { raft_group, index, time_ms } = state.position;
    let ApplyContext { ctx, cache, replica, waiter, output, .. } = state;
    let digest = output.digest.take().unwrap_or_else(|| digest_of(&new));
    let other = other_digest_of(&new, replica.dedupe.has_plain());
    let original = output.original.take();
    if std::mem::take(&mut output.is_from_client) && has_foreign_stream(cache, &new) {
        new.setting &= !setting::STREAM;
    }
    let first = replica.dedupe.find(digest);
    let first = first.or_else(|| replica.dedupe.find(other?));
    let first = first.or_else(|| replica.dedupe.find(original?));
    if let Some((message_id, seq)) = first {
        ctx.metrics.deduplicated += 1;
        schedule_purge(cache, &new.channel, &mut output.rows);
        // A channel's first message creates conversations, so its duplicate waits for them too.
        if seq.saturating_sub(replica.seq_offset) <= 1 {
            output.await_outbox(replica);
        }
        return Outcome::Sent { message_id, seq };
    }
    if replica.seq_offset > 0
        && !skip_lost_seqs(ctx, cache, &new.channel, replica.seq_offset, &mut output.rows)
    {
        return Outcome::Done;
    }
    let Some(channel) = cache.loaded_channel(&new.channel) else {
        return Outcome::Done;
    };
    let (leads, raft_group_count) = (ctx.leads(raft_group), ctx.settings.raft_group_count);
    if leads {
        ctx.top_channels.count(&new.channel, ctx.now.mono_ms);
    }
    channel.last_seq += 1;
    let seq = channel.last_seq;
    let (webhook_flags, opens) = (new.flags & webhook_flag::ALL, new.opens_conversations);
    let is_plain = new.flags & flag::BY_CONTENT == 0;
    // All messages of a channel share one allocation of its ID.
    let new = NewMessage { channel: channel.id.clone(), ..new };
    let message: SharedMessage = Arc::new(stored(new, seq, time_ms));
    if webhook_flags != 0 {
        let recipients = recipients.clone().unwrap_or_default();
        let event = WebhookRecord::Stored {
            channel: message.channel.clone(),
            seq,
            webhook_flags,
            recipients,
        };
        output.webhook_events.push((event, Some(message.clone())));
    }
    let base = message.channel.command_base();
    let is_for_all = recipients.is_none();
    let recipients = match recipients {
        Some(uids) => Some(Part::plan(uids, raft_group_count)),
        None => (leads && base.is_none()).then(|| channel.plan(&ctx.settings)),
    };
    let opened = if opens { opened_by(&message, base, channel) } else { Vec::new() };
    reattach(ctx, channel, &message, output);
    cache.record_message(&message);
    if is_plain {
        replica.dedupe.expect_plain();
    }
    for digest in std::iter::once(digest).chain(original) {
        replica.dedupe.insert(digest, message.id, seq);
    }
    ctx.metrics.stored += 1;
    push_rows(&message, &mut output.rows);
    for uid in opened {
        let read_to = if uid == message.from { seq } else { 0 };
        let action = ConversationAction::OpenIfAbsent { read_to };
        let channel = message.channel.clone();
        push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
    }
    if message.is_stream() {
        anchor_stream(cache, &message, output);
    }
    let outcome = Outcome::Sent { message_id: message.id, seq };
    replica.redelivery.on_message(index, &mut output.rows);
    if leads {
        let sender = if let Waiter::Send(send, _) = waiter { send.origin.session() } else { None };
        if ctx.settings.traces {
            let step = TraceRecord::new(Action::Persist, &message, &message.from, None);
            ctx.out.effects.push(Effect::Trace(step.into()));
        }
        if is_for_all {
            ctx.publish_to_viewers(&message, sender);
        }
        output.deliveries.push(PendingDelivery { message, recipients, except: sender.into() });
    } else if ctx.routing.has_peers() || replica.redelivery.is_tracked() {
        replica.redelivery.push(index, ctx.now.clock_ms(), message, recipients);
    }
    outcome
}

fn stored(new: NewMessage, seq: u64, time_ms: i64) -> Message {
    Message {
        id: new.id,
        seq,
        channel: new.channel,
        from: new.from,
        client_msg_no: new.client_msg_no,
        flags: new.flags & !webhook_flag::ALL & !flag::BY_CONTENT,
        setting: new.setting,
        expire: new.expire,
        timestamp: time_ms.div_euclid(1000),
        topic: new.topic,
        stream_no: new.stream_no,
        display_channel_id: new.display_channel_id,
        revision: None,
        payload: new.payload,
    }
}

/// Emits a message's rows. For consecutive messages from one sender to one channel, only the last
/// `Row::Sent` is written.
fn push_rows(message: &SharedMessage, rows: &mut Vec<Row>) {
    let Message { channel, from, seq, .. } = &**message;
    rows.pop_if(
        |row| matches!(row, Row::Sent { channel: last, uid, .. } if last == channel && uid == from),
    );
    rows.push(Row::Message(message.clone()));
    if let Some((key, value)) = expiry_row(message) {
        rows.push(Row::Extra { channel: channel.clone(), key, value: Some(value) });
    }
    rows.push(Row::Sent { channel: channel.clone(), uid: from.clone(), seq: *seq });
}

/// The users for whom a message creates a conversation.
fn opened_by(message: &Message, base: Option<ChannelId>, channel: &Channel) -> Vec<Name> {
    let mut opened = match (base, channel.gaps().ordinal(message.seq)) {
        // All other recipients already have a cursor (`channel/command_cursors.rs`).
        (Some(base), _) if !is_pair(base.kind) => vec![message.from.clone()],
        (Some(base), 1) => pair_of(&base.id),
        (None, 1) => channel.recipients(),
        _ => Vec::new(),
    };
    // Sort for determinism: the cached order depends on when the channel was loaded (G16).
    opened.sort_unstable();
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unread counts depend on this, because a user's own messages count as read.
    #[test]
    fn records_last_seq_per_sender_and_channel() {
        let mut rows = Vec::new();
        for (id, from, seq) in [("g", "a", 1), ("g", "a", 2), ("g", "b", 3), ("h", "b", 1)] {
            let (channel, from) = (ChannelId::new(id, 2), from.into());
            push_rows(&Arc::new(Message { channel, from, seq, ..Message::example() }), &mut rows);
        }
        let sent = rows.iter().filter_map(|row| {
            let Row::Sent { channel, uid, seq } = row else { return None };
            Some((&*channel.id, &**uid, *seq))
        });
        assert_eq!(sent.collect::<Vec<_>>(), [("g", "a", 2), ("g", "b", 3), ("h", "b", 1)]);
        assert_eq!(rows.iter().filter(|row| matches!(row, Row::Message(_))).count(), 4);
    }
}

//! Applies messages: deduplicates each one and assigns its seq (G2, G4).

use std::sync::Arc;

use super::{
    ApplyOutput, EntryPosition, PendingDelivery, outbox::push_to_outbox, streams::anchor_stream,
};
use crate::{
    effect::Effect,
    entry::{Command, ConversationAction, ConversationChange, NewMessage},
    model::{
        channel_info::kind::is_pair,
        id::{ChannelId, Name, RaftGroupId, pair_of},
        message::{Message, SharedMessage, flag},
        row::Row,
        trace::{Action, TraceRecord},
        webhook_event::{WebhookRecord, webhook_flag},
    },
    peer::envelope::Part,
    shard::{
        cache::{Channel, StateCache},
        context::Context,
        replica::{Batch, Outcome, Replicas, Waiter, dedupe},
    },
    util::prefetch,
};

/// A message, its explicit recipients and its waiter.
type Sent<'a> = (NewMessage, Option<Vec<Name>>, &'a Waiter);

impl Replicas {
    /// Prefetches an entry's messages and their deduplication buckets. Returns the digest of each
    /// command that is a message.
    pub(super) fn prepare_messages(
        &self,
        raft_group: RaftGroupId,
        batch: &Batch,
    ) -> Vec<Option<u128>> {
        for new in batch.commands.iter().filter_map(message_of) {
            [&new.channel.id, &new.from, &new.client_msg_no].into_iter().for_each(prefetch::shared);
            prefetch::value(&*new.payload);
        }
        for waiter in &batch.waiters {
            if let Waiter::Send(task, _) = waiter {
                prefetch::shared(task);
            }
        }
        let digest = |command| message_of(command).map(digest_of);
        let digests: Vec<_> = batch.commands.iter().map(digest).collect();
        if let Some(state) = self.by_id.get(&raft_group) {
            state.dedupe.prefetch(digests.iter().flatten().copied());
        }
        digests
    }

    pub(super) fn apply_message(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        EntryPosition { raft_group, index, time_ms }: EntryPosition,
        (new, recipients, waiter): Sent<'_>,
        output: &mut ApplyOutput,
    ) -> Outcome {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return Outcome::Done;
        };
        let digest = output.digest.take().unwrap_or_else(|| digest_of(&new));
        let other = other_digest_of(&new, state.dedupe.has_plain());
        let original = output.original.take();
        let first = state.dedupe.find(digest);
        let first = first.or_else(|| state.dedupe.find(other?));
        let first = first.or_else(|| state.dedupe.find(original?));
        if let Some((message_id, seq)) = first {
            ctx.metrics.deduplicated += 1;
            // A channel's first message creates conversations, so its duplicate waits for them too.
            if seq == 1 {
                self.await_outbox(raft_group, output);
            }
            return Outcome::Sent { message_id, seq };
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
        let recipients = match recipients {
            Some(uids) => Some(Part::plan(uids, raft_group_count)),
            None => (leads && base.is_none()).then(|| channel.plan(&ctx.settings)),
        };
        let opened = if opens { opened_by(&message, base, channel) } else { Vec::new() };
        cache.record_message(&message);
        if is_plain {
            state.dedupe.expect_plain();
        }
        for digest in std::iter::once(digest).chain(original) {
            state.dedupe.insert(digest, (message.id, seq));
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
        if leads {
            let sender =
                if let Waiter::Send(send, _) = waiter { send.origin.session() } else { None };
            if ctx.settings.traces {
                let step = TraceRecord::new(Action::Persist, &message, &message.from, None);
                ctx.out.effects.push(Effect::Trace(step.into()));
            }
            output.deliveries.push(PendingDelivery { message, recipients, except: sender.into() });
        } else if ctx.routing.has_peers() {
            state.redelivery.push((index, ctx.now.clock_ms()), message, recipients);
        }
        outcome
    }
}

fn message_of(command: &Command) -> Option<&NewMessage> {
    if let Command::Message(new) = command {
        Some(new)
    } else if let Command::MessageTo { message, .. } = command {
        Some(message)
    } else {
        None
    }
}

/// A message's deduplication digest.
fn digest_of(new: &NewMessage) -> u128 {
    // Without a client message number, the message ID identifies a duplicate: the originating shard
    // generates it once.
    if new.client_msg_no.is_empty() {
        return dedupe::digest_of_id(&new.channel, new.id);
    }
    digest_by_number(new, new.flags & flag::BY_CONTENT != 0)
}

/// The alternative digest under which a duplicate may be recorded. `has_plain`: the window may
/// contain digests without a payload.
fn other_digest_of(new: &NewMessage, has_plain: bool) -> Option<u128> {
    // Digests from before the format upgrade omit the payload, and a leader that has not seen the
    // upgrade still writes them.
    let is_plain = new.flags & flag::BY_CONTENT == 0;
    let may_differ = !new.client_msg_no.is_empty() && (is_plain || has_plain);
    may_differ.then(|| digest_by_number(new, is_plain))
}

fn digest_by_number(new: &NewMessage, has_content: bool) -> u128 {
    let content = has_content.then_some(&*new.payload);
    dedupe::digest(&new.channel, &new.from, &new.client_msg_no, content)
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
    rows.push(Row::Sent { channel: channel.clone(), uid: from.clone(), seq: *seq });
}

/// The users for whom a message creates a conversation.
fn opened_by(message: &Message, base: Option<ChannelId>, channel: &Channel) -> Vec<Name> {
    let mut opened = match (base, message.seq) {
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

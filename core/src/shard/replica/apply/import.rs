//! Applies import commands (see [`crate::model::import`]).

use std::sync::Arc;

use super::{ApplyOutput, streams::anchor_stream};
use crate::{
    model::{
        channel_info::ListChange,
        id::ChannelId,
        import::{Import, ImportedMessage},
        message::{Message, SharedMessage},
        row::Row,
    },
    request::Reply,
    shard::{cache::StateCache, context::Context, replica::Outcome},
};

/// Applies one chunk of an import.
pub(super) fn apply_import(
    ctx: &mut Context,
    cache: &mut StateCache,
    (import, time_ms): (Import, i64),
    output: &mut ApplyOutput,
) -> Outcome {
    let rows = &mut output.rows;
    match import {
        Import::Messages { channel, messages } => {
            return import_messages(ctx, cache, (&channel, messages), output);
        }
        Import::Conversations { uid, rows: new } => {
            cache.change_user(&uid, |user| {
                new.iter().for_each(|new| user.put_conversation(new, rows));
            });
        }
        Import::List { channel, list, uids } => {
            cache.change_channel(&channel, |channel| {
                channel.change_list(list, ListChange::Add, &uids, time_ms, rows);
            });
        }
        Import::Device { uid, device_flag, device_level, token } => {
            cache.change_user(&uid, |user| {
                let known = user.device(device_flag);
                if known.is_none_or(|d| d.level != device_level || d.token != token) {
                    user.set_device(device_flag, device_level, token, time_ms, rows);
                }
            });
        }
    }
    Outcome::Done
}

/// Appends the messages that continue the channel's sequence, and replies with its last seq. No seq
/// is skipped or assigned twice (G2).
fn import_messages(
    ctx: &mut Context,
    cache: &mut StateCache,
    (channel, messages): (&ChannelId, Vec<ImportedMessage>),
    output: &mut ApplyOutput,
) -> Outcome {
    let Some(mut last_seq) = cache.loaded_channel(channel).map(|channel| channel.last_seq) else {
        return Outcome::Done;
    };
    for new in messages {
        if last_seq.checked_add(1) != Some(new.seq) {
            continue;
        }
        last_seq = new.seq;
        let message: SharedMessage = Arc::new(Message {
            id: new.id,
            seq: new.seq,
            channel: channel.clone(),
            from: new.from,
            client_msg_no: new.client_msg_no,
            flags: new.flags,
            setting: new.setting,
            expire: new.expire,
            timestamp: new.timestamp,
            topic: new.topic.into(),
            stream_no: "".into(),
            display_channel_id: None,
            payload: new.payload,
        });
        cache.record_message(&message);
        ctx.metrics.stored += 1;
        let (uid, seq) = (message.from.clone(), message.seq);
        output.rows.push(Row::Message(message.clone()));
        output.rows.push(Row::Sent { channel: channel.clone(), uid, seq });
        if message.is_stream() {
            anchor_stream(cache, &message, output);
        }
    }
    cache.change_channel(channel, |channel| channel.last_seq = last_seq);
    Outcome::Replied(Box::new(Reply::LastSeq(last_seq)))
}

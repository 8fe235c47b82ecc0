//! Imports of WuKongIM data (see [`crate::model::import`]).

use std::sync::Arc;

use super::{
    channel::on_list_changed,
    permit::revoke_permits,
    seq_gap::import_gap,
    stream::{anchor_stream, mark_changed, need_stream},
    table::{Incoming, commands, requests},
};
use crate::{
    entry::{Command, ConversationAction, DeviceAction},
    model::{
        change::Operation,
        channel_info::{List, ListChange},
        erasure::ErasureRequest,
        id::{ChannelId, Name},
        import::{Import, ImportUpdate, ImportedMessage, MessagesAfterGap},
        message::{Message, SharedMessage, flag, is_stream},
        room::RoomRequest,
        row::Row,
        stream::StreamKey,
    },
    request::{ChannelRequest, Reply, Request},
    shard::replica::{ApplyContext, Outcome, RowKey},
};

requests! {
    Import(import) => {
        size: import.size(),
        adds_data: true,
        serve: |shard, Incoming { caller, .. }| {
            let (id, mut import) = (import.id().clone(), import);
            if let Import::Device { token, .. } = &mut *import {
                *token = shard.token_to_store(&id, std::mem::take(token));
            }
            shard.propose_for(caller, &id, vec![Command::Import(import)]);
        },
    }
    ImportUpdate(update) => {
        size: update.size(),
        adds_data: matches!(**update, ImportUpdate::Substream { .. }),
        serve: |shard, Incoming { caller, .. }| {
            let id = update.id().clone();
            shard.propose_for(caller, &id, vec![Command::ImportUpdate(update)]);
        },
    }
    DeviceDigests { uid } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_user(incoming, &uid, |user| Reply::DeviceDigests(user.device_digests()));
        },
    }
}

commands! {
    Import(import) => {
        size: import.size(),
        reads: |need| need_import(import, need),
        apply: |state| apply_import(state, *import),
    }
    ImportUpdate(update) => {
        size: update.size(),
        reads: |need| match &**update {
            ImportUpdate::RemoveFromList { channel, .. } => need(RowKey::Channel(channel)),
            ImportUpdate::RemoveConversations { uid, .. } => need(RowKey::User(uid)),
            ImportUpdate::Substream { stream, .. } => need_stream(stream, need),
        },
        apply: |state| apply_update(state, *update),
    }
}

/// Whether a request changes what an import compares. The importer also sends `WriteChannel` and
/// `ChangeSystemAccounts`, so the API rejects those by their routes.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others read, or write no imported data")]
pub(super) fn is_spoiled_by(request: &Request) -> bool {
    match request {
        Request::Send(_)
        | Request::WriteOpenChannel { .. }
        | Request::Disband { .. }
        | Request::SetFlag { .. }
        | Request::ChangeList { .. }
        | Request::SetToken { .. }
        | Request::QuitDevices { .. }
        | Request::ReadTo { .. }
        | Request::DeleteConversation { .. }
        | Request::AckFetched { .. }
        | Request::AckCommand { .. }
        | Request::AckNextCommand { .. }
        | Request::StreamEvent(_)
        | Request::SplitDelta(_)
        | Request::EraseChannel(_)
        | Request::ClaimStream(_) => true,
        Request::ChangeDevice(change) => {
            !matches!(change.action, DeviceAction::Register | DeviceAction::MarkFetched { .. })
        }
        // Retention policies are paused too, so maintenance only deletes what the import has trimmed.
        Request::Change(change) => {
            !matches!(change.operation, Operation::Import(_) | Operation::Maintain { .. })
        }
        Request::Authorized(authorized) => matches!(authorized.request, ChannelRequest::Change(_)),
        Request::Erasure(erasure) => {
            matches!(**erasure, ErasureRequest::Write(..) | ErasureRequest::Change(..))
        }
        Request::Room(room) => matches!(**room, RoomRequest::Change(_)),
        _ => false,
    }
}

fn need_import<'a>(import: &'a Import, need: &mut impl FnMut(RowKey<'a>)) {
    let mut need_messages = |channel: &'a ChannelId, messages: &[ImportedMessage]| {
        for message in messages {
            if is_stream(&channel.id, message.setting, &message.client_msg_no) {
                let number = message.client_msg_no.clone();
                need(RowKey::Stream(StreamKey::new(channel.clone(), number)));
            }
        }
        need(RowKey::Channel(channel));
    };
    match import {
        Import::Messages { channel, messages } => need_messages(channel, messages),
        Import::MessagesAfterGap(batch) => need_messages(&batch.channel, &batch.messages),
        Import::List { channel, .. } => need(RowKey::Channel(channel)),
        Import::Conversations { uid, .. } | Import::Device { uid, .. } => need(RowKey::User(uid)),
    }
}

/// Applies one chunk of an import.
fn apply_import(state: &mut ApplyContext<'_>, import: Import) -> Outcome {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    let rows = &mut output.rows;
    match import {
        Import::Messages { channel, messages } => {
            return import_messages(state, &channel, messages);
        }
        Import::MessagesAfterGap(batch) => {
            let MessagesAfterGap { channel, after, messages } = *batch;
            import_gap(state, &channel, after, messages.first().map_or(0, |first| first.seq));
            return import_messages(state, &channel, messages);
        }
        Import::Conversations { uid, rows: new } => {
            cache.change_user(&uid, |user| {
                new.iter().for_each(|new| user.put_conversation(new, rows));
            });
        }
        Import::List { channel, list, uids } => {
            import_list(state, &channel, list, ListChange::Add, &uids);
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

fn apply_update(state: &mut ApplyContext<'_>, update: ImportUpdate) -> Outcome {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    match update {
        ImportUpdate::RemoveFromList { channel, list, uids } => {
            import_list(state, &channel, list, ListChange::Remove, &uids);
        }
        ImportUpdate::RemoveConversations { uid, channels } => {
            cache.change_user(&uid, |user| {
                for channel in &channels {
                    user.change(channel, ConversationAction::Remove, time_ms, &mut output.rows);
                }
            });
        }
        ImportUpdate::Substream { stream: key, substream } => {
            // Never restore the stream of a removed message, or one that trimming may have deleted.
            let is_swept =
                cache.loaded_channel(&key.channel).is_some_and(|c| c.history().swept > 0);
            let stream = cache.loaded_stream(&key).filter(|stream| {
                !(stream.head.is_removed() || (is_swept && stream.head.message_id == 0))
            });
            match stream.map(|stream| stream.import(*substream)) {
                Some(Ok(())) => mark_changed(&key, output),
                Some(Err(error)) => {
                    return Outcome::Replied(Box::new(Reply::StreamRejected(error)));
                }
                None => {}
            }
        }
    }
    Outcome::Done
}

/// Changes a list without updating conversations, which are imported separately.
fn import_list(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    list: List,
    change: ListChange,
    uids: &[Name],
) {
    revoke_permits(state, channel, list, change, uids);
    let first_row = state.output.rows.len();
    state.cache.change_channel(channel, |channel| {
        channel.change_list(list, change, uids, state.position.time_ms, &mut state.output.rows);
    });
    state.ctx.report_room_members(channel, state.output.rows.get(first_row..).unwrap_or_default());
    on_list_changed(state, channel, first_row);
}

/// Appends the messages that continue the channel's sequence, and replies with its last seq. No seq
/// is skipped or assigned twice (G2).
fn import_messages(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    messages: Vec<ImportedMessage>,
) -> Outcome {
    let ApplyContext { ctx, cache, output, .. } = state;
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
            flags: new.flags & !flag::EXPIRES,
            setting: new.setting,
            expire: new.expire,
            timestamp: new.timestamp,
            topic: new.topic.into(),
            stream_no: "".into(),
            display_channel_id: None,
            revision: None,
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

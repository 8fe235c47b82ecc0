//! An entry's read set: the rows that must be cached before it is applied.

use crate::{
    entry::{Command, NewMessage},
    model::{
        id::{ChannelId, Name, RaftGroupId},
        import::Import,
        message::is_stream,
        stream::StreamKey,
    },
    shard::{cache::StateCache, context::Context, task::Task},
};

/// Starts loading the rows that the commands need. Returns how many are not cached yet.
pub(super) fn load_for(
    ctx: &mut Context,
    cache: &mut StateCache,
    raft_group: RaftGroupId,
    commands: &[Command],
) -> usize {
    let mut missing = 0;
    let waiting = || Task::RowForApply { raft_group };
    for_each_row(commands, |row| {
        let is_cached = match row {
            RowKey::Channel(channel) => cache.channel(ctx, channel, waiting).is_some(),
            RowKey::User(uid) => cache.user(ctx, uid, waiting).is_some(),
            RowKey::Stream(stream) => cache.stream(ctx, &stream, waiting).is_some(),
        };
        missing += usize::from(!is_cached);
    });
    missing
}

/// Pins or unpins the rows that the commands need. A row belongs to one Raft group, which applies
/// one entry at a time, so pins never overlap.
pub(super) fn pin_for(cache: &mut StateCache, commands: &[Command], pin: bool) {
    for_each_row(commands, |row| match row {
        RowKey::Channel(channel) => cache.pin_channel(channel, pin),
        RowKey::User(uid) => cache.pin_user(uid, pin),
        RowKey::Stream(stream) => cache.pin_stream(&stream, pin),
    });
}

/// A row in an entry's read set.
enum RowKey<'a> {
    Channel(&'a ChannelId),
    User(&'a Name),
    Stream(StreamKey),
}

fn for_each_row<'a>(commands: &'a [Command], mut f: impl FnMut(RowKey<'a>)) {
    for command in commands {
        match command {
            Command::Message(message) => need_message(message, &mut f),
            Command::SetInfo { channel, .. }
            | Command::SetFlag { channel, .. }
            | Command::Disband { channel }
            | Command::ChangeList { channel, .. }
            | Command::ChangeListV3 { channel, .. }
            | Command::CreateCursorsAfter { base: channel, .. } => {
                f(RowKey::Channel(channel));
            }
            Command::SetToken { uid, .. }
            | Command::MarkFetched { uid, .. }
            | Command::AckFetched { uid } => f(RowKey::User(uid)),
            Command::Conversation(change) => f(RowKey::User(&change.uid)),
            Command::Device(change) => f(RowKey::User(&change.uid)),
            Command::FromOutbox { changes, .. } => {
                for change in changes {
                    f(RowKey::User(&change.uid));
                }
            }
            Command::MessageTo { message, .. } => need_message(message, &mut f),
            Command::StreamEvent(event) => need_stream(&event.stream, &mut f),
            Command::AppendEvent(append) => need_stream(&append.event.stream, &mut f),
            Command::ClaimStream(claim) => {
                f(RowKey::Stream(StreamKey::claim(claim.client_msg_no.clone())));
            }
            Command::Import(import) => need_import(import, &mut f),
            Command::OutboxDone { .. }
            | Command::SetClusterKey { .. }
            | Command::WriteClusterKey { .. }
            | Command::AppendClusterKey { .. }
            | Command::SwapClusterKeys { .. }
            | Command::Rewritten { .. }
            | Command::ChangeSystemAccounts { .. }
            | Command::CreateCursors { .. }
            | Command::Delivered { .. }
            | Command::Once { .. }
            | Command::NotifyStatus { .. }
            | Command::NotifyPresence { .. }
            | Command::WebhooksDone { .. } => {}
        }
    }
}

fn need_stream<'a>(stream: &'a StreamKey, f: &mut impl FnMut(RowKey<'a>)) {
    f(RowKey::Channel(&stream.channel));
    f(RowKey::Stream(stream.clone()));
}

fn need_import<'a>(import: &'a Import, f: &mut impl FnMut(RowKey<'a>)) {
    match import {
        Import::Messages { channel, messages } => {
            for message in messages {
                if is_stream(&channel.id, message.setting, &message.client_msg_no) {
                    let number = message.client_msg_no.clone();
                    f(RowKey::Stream(StreamKey::new(channel.clone(), number)));
                }
            }
            f(RowKey::Channel(channel));
        }
        Import::List { channel, .. } => f(RowKey::Channel(channel)),
        Import::Conversations { uid, .. } | Import::Device { uid, .. } => f(RowKey::User(uid)),
    }
}

fn need_message<'a>(message: &'a NewMessage, f: &mut impl FnMut(RowKey<'a>)) {
    let channel = &message.channel;
    if message.is_stream() {
        f(RowKey::Stream(StreamKey::new(channel.clone(), message.client_msg_no.clone())));
    }
    f(RowKey::Channel(channel));
}

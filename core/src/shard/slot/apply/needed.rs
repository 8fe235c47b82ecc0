//! An entry's read set: the rows that must be cached before it is applied.

use crate::{
    entry::{Command, NewMessage},
    id::{ChannelId, Name, SlotId},
    import::Import,
    message::is_stream,
    shard::{context::Context, store::Store, task::Task},
    stream::StreamKey,
};

/// Starts loading the rows that the commands need. Returns how many are not cached yet.
pub(super) fn load_for(
    ctx: &mut Context,
    store: &mut Store,
    slot: SlotId,
    commands: &[Command],
) -> usize {
    let mut missing = 0;
    let waiting = || Task::RowForApply { slot };
    for_each_row(commands, |row| {
        let is_here = match row {
            Needed::Channel(channel) => store.channel(ctx, channel, waiting).is_some(),
            Needed::User(uid) => store.user(ctx, uid, waiting).is_some(),
            Needed::Stream(stream) => store.stream(ctx, &stream, waiting).is_some(),
        };
        missing += usize::from(!is_here);
    });
    missing
}

/// Pins or unpins the rows that the commands need. A row belongs to one Raft group, which applies
/// one entry at a time, so pins never overlap.
pub(super) fn pin_for(store: &mut Store, commands: &[Command], pin: bool) {
    for_each_row(commands, |row| match row {
        Needed::Channel(channel) => store.pin_channel(channel, pin),
        Needed::User(uid) => store.pin_user(uid, pin),
        Needed::Stream(stream) => store.pin_stream(&stream, pin),
    });
}

/// A row in an entry's read set.
enum Needed<'a> {
    Channel(&'a ChannelId),
    User(&'a Name),
    Stream(StreamKey),
}

fn for_each_row<'a>(commands: &'a [Command], mut f: impl FnMut(Needed<'a>)) {
    for command in commands {
        match command {
            Command::Message(message) => need_message(message, &mut f),
            Command::SetInfo { channel, .. }
            | Command::SetFlag { channel, .. }
            | Command::Disband { channel }
            | Command::ChangeList { channel, .. }
            | Command::ReviseList { channel, .. }
            | Command::OpenCommandsAfter { base: channel, .. } => {
                f(Needed::Channel(channel));
            }
            Command::SetToken { uid, .. }
            | Command::MarkFetched { uid, .. }
            | Command::AckFetched { uid } => f(Needed::User(uid)),
            Command::Conversation(change) => f(Needed::User(&change.uid)),
            Command::Device(change) => f(Needed::User(&change.uid)),
            Command::FromOutbox { changes, .. } => {
                for change in changes {
                    f(Needed::User(&change.uid));
                }
            }
            Command::MessageTo { message, .. } => need_message(message, &mut f),
            Command::StreamEvent(event) => need_stream(&event.stream, &mut f),
            Command::AppendEvent(append) => need_stream(&append.event.stream, &mut f),
            Command::ClaimStream(claim) => {
                f(Needed::Stream(StreamKey::claim(claim.client_msg_no.clone())));
            }
            Command::Import(import) => need_import(import, &mut f),
            Command::OutboxDone { .. }
            | Command::SetClusterKey { .. }
            | Command::WriteClusterKey { .. }
            | Command::AppendClusterKey { .. }
            | Command::SwapClusterKeys { .. }
            | Command::Changed { .. }
            | Command::ChangeSystems { .. }
            | Command::OpenCommands { .. }
            | Command::Delivered { .. }
            | Command::Once { .. }
            | Command::TellStatus { .. }
            | Command::TellPresence { .. }
            | Command::NoticesDone { .. } => {}
        }
    }
}

fn need_stream<'a>(stream: &'a StreamKey, f: &mut impl FnMut(Needed<'a>)) {
    f(Needed::Channel(&stream.channel));
    f(Needed::Stream(stream.clone()));
}

fn need_import<'a>(import: &'a Import, f: &mut impl FnMut(Needed<'a>)) {
    match import {
        Import::Messages { channel, messages } => {
            for message in messages {
                if is_stream(&channel.id, message.setting, &message.client_msg_no) {
                    let number = message.client_msg_no.clone();
                    f(Needed::Stream(StreamKey::new(channel.clone(), number)));
                }
            }
            f(Needed::Channel(channel));
        }
        Import::List { channel, .. } => f(Needed::Channel(channel)),
        Import::Conversations { uid, .. } | Import::Device { uid, .. } => f(Needed::User(uid)),
    }
}

fn need_message<'a>(message: &'a NewMessage, f: &mut impl FnMut(Needed<'a>)) {
    let channel = &message.channel;
    if message.is_stream() {
        f(Needed::Stream(StreamKey::new(channel.clone(), message.client_msg_no.clone())));
    }
    f(Needed::Channel(channel));
}

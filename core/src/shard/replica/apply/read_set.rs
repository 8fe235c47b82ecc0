//! An entry's read set: the rows that must be cached before it is applied.

use crate::{
    entry::Command,
    model::{
        id::{ChannelId, Name, RaftGroupId},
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
pub(crate) enum RowKey<'a> {
    Channel(&'a ChannelId),
    User(&'a Name),
    Stream(StreamKey),
}

fn for_each_row<'a>(commands: &'a [Command], mut f: impl FnMut(RowKey<'a>)) {
    for command in commands {
        command.reads(&mut f);
    }
}

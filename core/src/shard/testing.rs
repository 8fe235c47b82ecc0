//! Fixtures for testing one shard component in isolation.

use std::sync::Arc;

use super::{cache::StateCache, context::Context, task::Task};
use crate::{
    effect::Effect,
    entry::FORMAT,
    model::{
        id::{ChannelId, RaftGroupId, ShardId},
        row::{ChannelRows, Rows},
    },
    settings::Settings,
};

/// The context of a shard that leads every Raft group.
pub(crate) fn context(settings: Settings) -> Context {
    let (node, raft_group_count) = (settings.node, settings.raft_group_count);
    let mut ctx = Context::new(ShardId(0), Arc::new(settings), [7; 32]);
    ctx.format = FORMAT;
    for raft_group in (0..raft_group_count).map(RaftGroupId) {
        ctx.routing.set_leader(raft_group, Some(node), 1);
        ctx.routing.become_leader(raft_group);
        ctx.routing.set_lease(raft_group, u64::MAX);
    }
    ctx.routing.take_moved();
    ctx
}

/// Loads a channel into the cache.
pub(crate) fn load_channel(
    ctx: &mut Context,
    cache: &mut StateCache,
    channel: &ChannelId,
    rows: ChannelRows,
) {
    let no_op = || Task::Apply { raft_group: RaftGroupId(0) };
    assert!(cache.channel(ctx, channel, no_op).is_none(), "the channel is already cached");
    if let Some(Effect::Read { id, .. }) = ctx.out.effects.pop() {
        cache.on_rows(ctx, id, Rows::Channel(rows));
    }
    assert!(cache.loaded_channel(channel).is_some());
}

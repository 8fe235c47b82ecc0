//! Fixtures for testing one shard component in isolation.

use std::sync::Arc;

use super::{context::Context, store::Store, task::Task};
use crate::{
    effect::Effect,
    id::{ChannelId, ShardId, SlotId},
    row::{ChannelRows, Rows},
    settings::Settings,
};

/// The context of a shard that leads every Raft group.
pub(crate) fn context(settings: Settings) -> Context {
    let (node, slot_count) = (settings.node, settings.slot_count);
    let mut ctx = Context::new(ShardId(0), Arc::new(settings), [7; 32]);
    ctx.format = 3;
    for slot in (0..slot_count).map(SlotId) {
        ctx.routing.set_leader(slot, Some(node), 1);
        ctx.routing.begin_to_lead(slot);
        ctx.routing.set_lease(slot, u64::MAX);
    }
    ctx.routing.take_moved();
    ctx
}

/// Loads a channel into the cache.
pub(crate) fn load_channel(
    ctx: &mut Context,
    store: &mut Store,
    channel: &ChannelId,
    rows: ChannelRows,
) {
    let nobody = || Task::Apply { slot: SlotId(0) };
    assert!(store.channel(ctx, channel, nobody).is_none(), "the channel is already cached");
    if let Some(Effect::Read { id, .. }) = ctx.out.effects.pop() {
        store.on_rows(ctx, id, Rows::Channel(rows));
    }
    assert!(store.loaded_channel(channel).is_some());
}

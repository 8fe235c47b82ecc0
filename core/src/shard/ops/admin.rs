//! Requests for one shard's unreplicated state: connections, metrics and known leaders.

use super::table::{Incoming, requests};
use crate::{
    model::id::{RaftGroupId, ShardAddr},
    release::format,
    request::Reply,
    shard::{METADATA_GROUP, context::Context},
};

requests! {
    Leaders {} => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.ctx.reply(caller, Reply::Leaders(leader_shards(&shard.ctx)));
        },
    }
    Connections {} => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let list = shard.sessions.infos(&shard.ctx);
            shard.ctx.reply(caller, Reply::Connections(list));
        },
    }
    CloseConnection { uid, conn, kick } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.sessions.close_connection(&mut shard.ctx, &uid, conn, kick);
            shard.ctx.reply(caller, Reply::Done);
        },
    }
    Metrics {} => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let metrics = Box::new(shard.metrics());
            shard.ctx.reply(caller, Reply::Metrics(metrics));
        },
    }
    Throttled {} => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let throttled = shard.ctx.flow.throttled(shard.ctx.now.mono_ms);
            shard.ctx.reply(caller, Reply::Throttled(throttled));
        },
    }
    Overload {} => {
        format: format::NODE_LOCAL,
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let overload = shard.sessions.overload(&shard.ctx).map(Box::new);
            shard.ctx.reply(caller, Reply::Overload(overload));
        },
    }
    Busiest {} => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let top = shard.ctx.top_channels.report(shard.ctx.now.mono_ms);
            shard.ctx.reply(caller, Reply::Busiest(top));
        },
    }
    Rejections(filter) => {
        format: format::RELEASE_0_6,
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let found = shard.ctx.recent_rejections.find(&filter, shard.ctx.now.unix_ms);
            shard.ctx.reply(caller, Reply::Rejections(Box::new(found)));
        },
    }
}

/// The leader shard of each Raft group, if known; the metadata group last.
pub(super) fn leader_shards(ctx: &Context) -> Vec<Option<ShardAddr>> {
    (0..ctx.settings.raft_group_count)
        .map(RaftGroupId)
        .chain([METADATA_GROUP])
        .map(|raft_group| ctx.routing.shard_of(raft_group))
        .collect()
}

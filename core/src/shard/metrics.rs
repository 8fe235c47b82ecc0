//! Collects a shard's counters and gauges.

use super::{Shard, context::Context};
use crate::{
    memory_budget::Queue,
    request::{FlowMetrics, HookMetrics, RoomMetrics, ShardMetrics},
};

impl Shard {
    pub(super) fn metrics(&self) -> ShardMetrics {
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        let (connections, sessions, unacked) = self.sessions.counts();
        let (channels, users, streams) = self.cache.counts();
        let led = || self.replicas.led(&self.ctx);
        ShardMetrics {
            connections,
            sessions,
            unacked,
            online_users: count(self.presence.user_count()),
            raft_groups_leading: count(led().count()),
            dedupe_window_ms: led()
                .filter_map(|(_, raft_group)| raft_group.dedupe.cut_age_ms(self.ctx.now.unix_ms))
                .fold(self.ctx.settings.dedupe_ms, u64::min),
            dedupe_size: count(self.replicas.dedupe_memory.size()),
            channels_cached: count(channels),
            users_cached: count(users),
            streams_cached: count(streams),
            sends_waiting: count(self.ctx.routing.send_count()),
            hooks: HookMetrics { waiting: count(self.ctx.hooks.count()), ..self.ctx.metrics.hooks },
            disk: self.ctx.disk,
            flow: self.flow_metrics(),
            rooms: RoomMetrics {
                viewers: count(self.rooms.viewer_count()),
                ..self.ctx.metrics.rooms
            },
            webhooks_queued: led().map(|(_, raft_group)| raft_group.webhook_queue().count()).sum(),
            webhook_queue_size: led()
                .map(|(_, raft_group)| raft_group.webhook_queue().size())
                .sum(),
            ..self.ctx.metrics
        }
    }

    fn flow_metrics(&self) -> FlowMetrics {
        let Context { flow, memory, now, .. } = &self.ctx;
        let mut usage = memory.usage();
        // These are limited by windows or by eviction, and have no account.
        usage.add(Queue::Delivery, flow.in_flight_size() + self.delivery.pushes_size());
        usage.add(Queue::Membership, self.delivery.membership_size());
        usage.add(Queue::Storage, self.replicas.state_queue_size());
        FlowMetrics {
            usage,
            backlog_age_ms: flow.backlog_age_ms(now.mono_ms),
            channels_throttled: flow.throttled_count(now.mono_ms) as u64,
            ..self.ctx.metrics.flow
        }
    }
}

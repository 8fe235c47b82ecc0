//! A node's status report for the manager overview.

use std::collections::HashSet;

use futures::future::{join_all, join3};
use jindou_core::{
    model::id::{NodeId, ShardId},
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    manager::{alarms::Alarm, config::Advice},
    metrics::samples::query::Number,
    node::health::Warning,
    state::ApiState,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusReport {
    pub(super) version: String,
    /// The start time in Unix ms.
    pub(super) since: i64,
    /// The peer address.
    pub(super) addr: String,
    /// Slots that it leads, and how many of those are under-replicated or changing membership.
    pub(super) led: u64,
    pub(super) short: u64,
    pub(super) moving: u64,
    /// Slots that it holds.
    pub(super) held: u64,
    /// Nodes without which a group that it leads loses quorum.
    pub(super) needed: Vec<u64>,
    /// Nodes that are the only voter of a group.
    pub(super) alone: Vec<u64>,
    pub(super) peers: Vec<PeerStatus>,
    pub(super) connections: Option<Number>,
    pub(super) users: Option<Number>,
    pub(super) sends_per_s: Option<Number>,
    pub(super) ack_p50_us: Option<Number>,
    pub(super) ack_p99_us: Option<Number>,
    pub(super) disk: Disk,
    pub(super) memory: u64,
    pub(super) cpu_percent: f64,
    pub(super) failures: Vec<Warning>,
    pub(super) hot: Vec<HotChannel>,
    pub(super) throttled: Vec<Throttled>,
    pub(super) overload: Option<Overloaded>,
    pub(super) alarms: Vec<Alarm>,
    pub(super) advice: Vec<Advice>,
    pub(super) shards: u16,
}

/// Another node, as this one sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerStatus {
    pub(super) id: u64,
    pub(super) addr: String,
    /// Its lag in entries, for groups led by this node.
    pub(super) lag: u64,
    /// When it began lagging, in Unix ms.
    pub(super) lag_since: Option<i64>,
    /// Whether it is reachable.
    pub(super) is_up: bool,
    /// Whether it has been reachable since this node started.
    pub(super) was_up: bool,
    /// When a link to it went down, in Unix ms.
    pub(super) away_since: Option<i64>,
}

/// The file system of the data directory, in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NodeDisk")]
pub(super) struct Disk {
    size: u64,
    free: u64,
    /// Used by this node.
    used: u64,
    /// The estimated time until full at the current rate.
    full_in_s: Option<i64>,
    /// That rate. Older nodes report neither it nor the fields below.
    growth_per_day: Option<i64>,
    /// The space that the node keeps free.
    reserve: Option<u64>,
    /// The age of the oldest removal that has not been purged.
    purge_lag_s: Option<u64>,
}

/// A channel with many messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct HotChannel {
    pub(super) channel_id: String,
    pub(super) channel_type: u8,
    pub(super) messages_per_s: f64,
    #[serde(default)]
    pub(super) node_id: String,
}

/// A channel whose senders are being delayed or rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ThrottledChannel")]
pub(super) struct Throttled {
    pub(super) channel_id: String,
    pub(super) channel_type: u8,
    pub(super) backlog_age_ms: u64,
    pub(super) node_id: String,
}

/// A node on which clients' sends wait or are rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OverloadedNode")]
pub(super) struct Overloaded {
    pub(super) node_id: String,
    /// How long sends have recently waited on its worst shard.
    pub(super) wait_ms: u64,
    /// The connections that compete on its overloaded shards.
    pub(super) busy_connections: u64,
    /// The busiest senders of each of those shards. Empty for a guest.
    pub(super) users: Vec<String>,
}

/// The senders that an overloaded node names.
const USERS_MAX: usize = 10;

/// Seconds over which the shards count the messages of channels.
const HOT_WINDOW_S: f64 = 10.0;

impl ApiState {
    /// Builds this node's status report.
    pub(crate) async fn local_status(&self) -> Result<StatusReport, String> {
        let stats = self.node.cluster_stats().await?;
        let (hot, throttled, overload) =
            join3(self.hot_channels(), self.throttled_channels(), self.overload()).await;
        let reserve = self.disk_reserve().await;
        let (groups, process) = (&stats.groups, self.node.process());
        let (samples, now) = (&self.settings.samples, self.node.now());
        let now_s = now.unix_ms.div_euclid(1000);
        let latest = |name| samples.latest(name, now_s).map(Number);
        let ago = |ms: u64| now.unix_ms.saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX));
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let short = groups
            .under_replicated
            .iter()
            .filter(|raft_group| **raft_group != METADATA_GROUP)
            .count();
        let peers = stats.peers.iter().map(|peer| PeerStatus {
            id: peer.node.0,
            addr: peer.address.clone(),
            lag: peer.lag.unwrap_or(0),
            lag_since: samples.behind_since(peer.node),
            is_up: peer.is_up,
            was_up: peer.was_up,
            away_since: peer.down_ms.map(ago),
        });
        Ok(StatusReport {
            version: self.settings.version.to_string(),
            since: process.started_ms,
            addr: groups.address.clone(),
            led: groups.slots_leading,
            short: u64::try_from(short)
                .unwrap_or(u64::MAX)
                .saturating_mul(self.node.layout().slots_per_group().into()),
            moving: groups.moving,
            held: groups.slots_held,
            needed: ids(&groups.quorum_critical),
            alone: ids(&groups.sole_voters),
            peers: peers.collect(),
            connections: latest("connections"),
            users: latest("users"),
            sends_per_s: latest("sends"),
            ack_p50_us: latest("ack_p50_us"),
            ack_p99_us: latest("ack_p99_us"),
            disk: Disk {
                size: process.volume_size,
                free: process.volume_free,
                used: process.disk_size,
                full_in_s: samples.full_in_s(now_s),
                growth_per_day: samples.growth_per_day(now_s),
                reserve,
                purge_lag_s: Some(process.purge_lag_s),
            },
            memory: process.resident_size,
            cpu_percent: process.cpu_percent,
            failures: self.node.recent_warnings(),
            hot,
            throttled,
            overload,
            alarms: self.settings.alarms.list(),
            advice: self.settings.config.advice.clone(),
            shards: self.node.shards(),
        })
    }

    async fn disk_reserve(&self) -> Option<u64> {
        let reply = self.node.request(Target::Shard(ShardId(0)), Request::Metrics).await;
        if let Reply::Metrics(metrics) = reply { Some(metrics.disk.reserve) } else { None }
    }

    /// The throttled channels that this node leads.
    async fn throttled_channels(&self) -> Vec<Throttled> {
        let requests = (0..self.node.shards())
            .map(|shard| self.node.request(Target::Shard(ShardId(shard)), Request::Throttled));
        let channels = join_all(requests).await.into_iter().flat_map(|reply| {
            if let Reply::Throttled(channels) = reply { channels } else { Vec::new() }
        });
        let throttled = channels.map(|(channel, backlog_age_ms)| Throttled {
            channel_id: channel.id.to_string(),
            channel_type: channel.kind,
            backlog_age_ms,
            node_id: self.settings.node.0.to_string(),
        });
        throttled.collect()
    }

    async fn overload(&self) -> Option<Overloaded> {
        let requests = (0..self.node.shards())
            .map(|shard| self.node.request(Target::Shard(ShardId(shard)), Request::Overload));
        let replies = join_all(requests).await;
        let overloads = || {
            replies.iter().filter_map(|reply| {
                if let Reply::Overload(overload) = reply { overload.as_deref() } else { None }
            })
        };
        // The busiest sender of each shard, then the second of each, and so on.
        let ranked = (0..USERS_MAX)
            .flat_map(|rank| overloads().filter_map(move |shard| shard.senders.get(rank)));
        let mut seen = HashSet::new();
        Some(Overloaded {
            node_id: self.settings.node.0.to_string(),
            wait_ms: overloads().map(|shard| shard.wait_ms).max()?,
            busy_connections: overloads().map(|shard| shard.busy_count).sum(),
            users: ranked.filter(|uid| seen.insert(*uid)).take(USERS_MAX).cloned().collect(),
        })
    }

    /// The busiest channels that this node leads.
    async fn hot_channels(&self) -> Vec<HotChannel> {
        let request = (0..self.node.shards())
            .map(|shard| self.node.request(Target::Shard(ShardId(shard)), Request::Busiest));
        let replies = join_all(request).await.into_iter();
        let counted = replies.flat_map(|reply| {
            if let Reply::Busiest(counted) = reply { counted } else { Vec::new() }
        });
        let hot = counted.map(|(channel, count)| HotChannel {
            channel_id: channel.id.to_string(),
            channel_type: channel.kind,
            messages_per_s: f64::from(u32::try_from(count).unwrap_or(u32::MAX)) / HOT_WINDOW_S,
            node_id: String::new(),
        });
        hot.collect()
    }
}

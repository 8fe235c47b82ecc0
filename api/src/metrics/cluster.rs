//! Cluster metrics: peer links, local Raft groups and clock skew.

use prometheus::Opts;

use super::scrape::{
    Kind::{self, Counter, Gauge},
    Scrape,
};
use crate::cluster::stats::{ClusterStats, GroupStats, PeerStats};

type PeerGetter = fn(&PeerStats) -> u64;

/// One series per peer.
const PEERS: &[(&str, Kind, PeerGetter, &str)] = &[
    (
        "jindou_peer_up",
        Gauge,
        |p| p.is_up.into(),
        "1 while all connections to the peer are up. A healed peer has no series.",
    ),
    (
        "jindou_peer_refused",
        Gauge,
        |p| p.rejection.is_some().into(),
        "1 while either node rejects the other's links; /readyz gives the reason.",
    ),
    ("jindou_peer_bytes_in_total", Counter, |p| p.bytes_in, "Bytes from the node."),
    ("jindou_peer_bytes_out_total", Counter, |p| p.bytes_out, "Bytes to the node."),
    ("jindou_peer_frames_in_total", Counter, |p| p.frames_in, "Frames from the node."),
    ("jindou_peer_frames_out_total", Counter, |p| p.frames_out, "Frames to the node."),
    ("jindou_peer_queued_bytes", Gauge, |p| p.queue_size, "Bytes queued for the node."),
    ("jindou_peer_asks", Gauge, |p| p.requests, "Requests in flight to the node."),
    (
        "jindou_peer_resets_total",
        Counter,
        |p| p.resets,
        "Link failures. A peer's crash counts once per shard.",
    ),
];

type GroupGetter = fn(&GroupStats) -> u64;

/// One series per node.
const GROUPS: &[(&str, Kind, GroupGetter, &str)] = &[
    (
        "jindou_groups_leading",
        Gauge,
        |g| g.leading,
        "Raft groups led here, including the metadata group.",
    ),
    ("jindou_groups_held", Gauge, |g| g.held, "Local replicas, including the metadata group."),
    (
        "jindou_groups_leaderless",
        Gauge,
        |g| g.leaderless,
        "Raft groups without a reachable leader that has a quorum and makes progress.",
    ),
    (
        "jindou_groups_muted",
        Gauge,
        |g| g.non_voting,
        "Replicas here that started empty and may not vote yet.",
    ),
    ("jindou_groups_failed", Gauge, |g| g.failed, "Failed local replicas; the node then exits."),
    (
        "jindou_groups_short",
        Gauge,
        |g| u64::try_from(g.under_replicated.len()).unwrap_or(u64::MAX),
        "Under-replicated Raft groups led here.",
    ),
    ("jindou_voters_wanted", Gauge, |g| g.target_voters, "Target number of voters per Raft group."),
    (
        "jindou_follower_lag_max_entries",
        Gauge,
        |g| g.lag_max,
        "Largest follower lag in entries, across Raft groups led here.",
    ),
    (
        "jindou_apply_lag_max_entries",
        Gauge,
        |g| g.apply_lag_max,
        "Largest number of committed but unapplied entries in any local replica.",
    ),
    (
        "jindou_leader_changes_total",
        Counter,
        |g| g.leader_changes,
        "Leader changes observed. Every node counts all Raft groups.",
    ),
    (
        "jindou_elections_total",
        Counter,
        |g| g.elections,
        "Elections started by local replicas after an election timeout.",
    ),
];

pub(super) fn put(page: &Scrape, stats: &ClusterStats) -> prometheus::Result<()> {
    for peer in stats.peers.iter().filter(|peer| !peer.is_healed) {
        let of_node = |name: &str, help: &str| {
            Opts::new(name, help).const_label("node", peer.node.0.to_string())
        };
        for (name, kind, value, help) in PEERS {
            page.put(of_node(name, help), *kind, value(peer))?;
        }
        if let Some(rtt_us) = peer.rtt_us {
            let opts = of_node(
                "jindou_peer_round_trip_seconds",
                "Latest ping time of the slowest shard; absent while disconnected.",
            );
            page.put_float(opts, Gauge, seconds(rtt_us))?;
        }
        if let Some(lag) = peer.lag {
            let help = "The node's largest lag in entries, across Raft groups led here.";
            page.put(of_node("jindou_follower_lag_entries", help), Gauge, lag)?;
        }
    }
    for (name, kind, value, help) in GROUPS {
        page.put(Opts::new(*name, *help), *kind, value(&stats.groups))?;
    }
    let help = "How far this node's clock is ahead of the majority's; negative if it is behind.";
    let skew_s = stats.clock_skew_ms as f64 / 1_000.0;
    page.put_float(Opts::new("jindou_clock_skew_seconds", help), Gauge, skew_s)
}

fn seconds(us: u64) -> f64 {
    std::time::Duration::from_micros(us).as_secs_f64()
}

//! Link and Raft group metrics of this node, collected from all shards by the shard that serves the
//! request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::{Either, join_all, select};
use jindou_api::{ClusterStats, GroupStats, PeerStats};
use jindou_cluster::{
    GroupStatus, METADATA_GROUP, control::Control, placement::METADATA_VOTER_COUNT_MAX,
};
use jindou_core::model::id::{NodeId, RaftGroupId, ShardId};
use jindou_net::link::LinkStatus;

use super::{ClusterAdmin, NodeHost, error::AdminError};

/// Timeout for a shard to report its metrics.
const COLLECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The cluster metrics of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardClusterMetrics {
    /// Its links to each other node.
    links: Vec<LinkStatus>,
    groups: GroupStats,
    /// Per peer, its largest replication lag among the groups led here.
    lags: BTreeMap<NodeId, u64>,
}

impl ClusterAdmin {
    /// Collects this node's link and Raft group metrics. Errors are meant for the operator.
    pub(in crate::node) async fn metrics(&self) -> Result<ClusterStats, AdminError> {
        let (settings, host) = (self.control.settings(), &self.host);
        let pending = (0..settings.shard_count).map(|shard| async move {
            let pending = host.mailboxes.request_metrics(ShardId(shard)).into_recv_async();
            match select(pending, Box::pin(self.control.sleep(COLLECT_TIMEOUT))).await {
                Either::Left((Ok(metrics), _)) => Ok(metrics),
                Either::Left((Err(_), _)) | Either::Right(_) => {
                    Err(AdminError::ShardUnresponsive(shard))
                }
            }
        });
        let shards = join_all(pending).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut metrics = sum(&shards);
        for peer in metrics.peers.iter_mut().filter(|peer| !peer.is_up) {
            peer.is_healed = self.control.metadata().read(|all| all.is_vacated(peer.node));
        }
        for slots in [
            &mut metrics.groups.slots_held,
            &mut metrics.groups.slots_leading,
            &mut metrics.groups.moving,
        ] {
            *slots *= u64::from(host.layout.slots_per_group());
        }
        metrics.clock_skew_ms = self.control.clocks().skew_ms(host.handle.now()).unwrap_or(0);
        metrics.groups.address = settings.addr.clone().unwrap_or_default();
        metrics.groups.leaderless = count(host.health.unserved().len());
        Ok(metrics)
    }
}

/// Computes the metrics of the current shard.
pub(super) fn shard_metrics(control: &Control, host: &NodeHost) -> ShardClusterMetrics {
    let settings = control.settings();
    let target_voters = count(control.metadata().read(|metadata| match metadata.nodes.len() {
        // During bootstrap, use the configured members.
        0 => settings.replicas(settings.members.len()),
        _ => settings.target_replicas(metadata),
    }));
    let groups = &host.groups;
    let statuses = groups.raft_groups().into_iter().filter_map(|raft_group| {
        let mut status = groups.status(raft_group)?;
        // A healed node stays in the metadata group, and falls ever further behind.
        control.metadata().read(|all| status.matched.retain(|node, _| !all.is_vacated(*node)));
        Some((raft_group, status))
    });
    let mut metrics = summarize_groups(settings.node, target_voters, host.links.status(), statuses);
    metrics.groups.failed = count(groups.failed());
    metrics.groups.elections = groups.elections();
    metrics
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// The number of entries after `index` in a log that ends at `last`. Indices start at 0.
fn entries_after(last: Option<u64>, index: Option<u64>) -> u64 {
    let entries = |end: Option<u64>| end.map_or(0, |end| end.saturating_add(1));
    entries(last).saturating_sub(entries(index))
}

/// Summarizes a shard's Raft groups, using its links to determine liveness.
fn summarize_groups(
    own: NodeId,
    target_voters: u64,
    links: Vec<LinkStatus>,
    statuses: impl Iterator<Item = (RaftGroupId, GroupStatus)>,
) -> ShardClusterMetrics {
    let live: BTreeSet<NodeId> =
        links.iter().filter(|link| link.is_up).map(|link| link.node).chain([own]).collect();
    let mut groups = GroupStats { target_voters, ..GroupStats::default() };
    let mut lags: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (raft_group, status) in statuses {
        groups.held += 1;
        let is_data_group = u64::from(raft_group != METADATA_GROUP);
        groups.slots_held += is_data_group;
        groups.non_voting += u64::from(!status.may_vote);
        let apply_lag = entries_after(status.committed, status.applied);
        groups.apply_lag_max = groups.apply_lag_max.max(apply_lag);
        if !status.leading {
            continue;
        }
        groups.leading += 1;
        groups.moving += is_data_group * u64::from(status.joint || !status.learners.is_empty());
        let voters: Vec<NodeId> = status
            .voters
            .iter()
            .copied()
            .filter(|voter| live.contains(voter) && !status.lagging.contains(voter))
            .collect();
        let is_full = raft_group == METADATA_GROUP && voters.len() >= METADATA_VOTER_COUNT_MAX;
        if !is_full && count(voters.len()) < target_voters {
            groups.under_replicated.push(raft_group);
        }
        let majority = status.voters.len() / 2 + 1;
        if voters.len() >= majority && !status.stalled {
            groups.slots_leading += is_data_group;
        }
        if status.voters.len() == 1 {
            groups.sole_voters.extend(voters);
        } else if voters.len() <= majority {
            groups.quorum_critical.extend(voters);
        }
        for (node, matched) in &status.matched {
            let lag = entries_after(status.last_log, *matched);
            groups.lag_max = groups.lag_max.max(lag);
            let most = lags.entry(*node).or_default();
            *most = lag.max(*most);
        }
    }
    ShardClusterMetrics { links, groups, lags }
}

/// Aggregates the metrics of all shards.
fn sum(shards: &[ShardClusterMetrics]) -> ClusterStats {
    let mut peers: BTreeMap<NodeId, (usize, PeerStats)> = BTreeMap::new();
    let mut all = GroupStats::default();
    for shard in shards {
        for link in &shard.links {
            let (up_count, peer) = peers
                .entry(link.node)
                .or_insert_with(|| (0, PeerStats::new(link.node, &link.address)));
            *up_count += usize::from(link.is_up);
            add(peer, link);
        }
        for (node, lag) in &shard.lags {
            let (_, peer) = peers.entry(*node).or_insert_with(|| (0, PeerStats::new(*node, "")));
            peer.lag = peer.lag.max(Some(*lag));
        }
        let groups = &shard.groups;
        all.held += groups.held;
        all.slots_held += groups.slots_held;
        all.slots_leading += groups.slots_leading;
        all.moving += groups.moving;
        all.quorum_critical.extend_from_slice(&groups.quorum_critical);
        all.sole_voters.extend_from_slice(&groups.sole_voters);
        all.leading += groups.leading;
        all.non_voting += groups.non_voting;
        all.failed += groups.failed;
        all.elections += groups.elections;
        all.target_voters = all.target_voters.max(groups.target_voters);
        all.lag_max = all.lag_max.max(groups.lag_max);
        all.apply_lag_max = all.apply_lag_max.max(groups.apply_lag_max);
        all.under_replicated.extend_from_slice(&groups.under_replicated);
    }
    all.under_replicated.sort_unstable();
    for nodes in [&mut all.quorum_critical, &mut all.sole_voters] {
        nodes.sort_unstable();
        nodes.dedup();
    }
    let is_up = |up_count| up_count == shards.len();
    let peers = peers.into_values();
    let peers = peers.map(|(up_count, peer)| PeerStats { is_up: is_up(up_count), ..peer });
    ClusterStats { peers: peers.collect(), groups: all, clock_skew_ms: 0 }
}

/// Adds one shard's link to a peer's totals.
fn add(peer: &mut PeerStats, link: &LinkStatus) {
    peer.was_up |= link.incarnation.is_some();
    peer.down_ms = peer.down_ms.max(link.down_ms);
    if !link.is_up && peer.error.is_none() {
        peer.error.clone_from(&link.last_error);
    }
    if peer.rejection.is_none() {
        peer.rejection = link.rejection.as_ref().map(ToString::to_string);
    }
    peer.rtt_us = peer.rtt_us.max(link.rtt_us);
    peer.bytes_in += link.bytes_in;
    peer.bytes_out += link.bytes_out;
    peer.frames_in += link.frames_in;
    peer.frames_out += link.frames_out;
    peer.queue_size += count(link.queue_size);
    peer.requests += count(link.request_count);
    peer.resets += link.resets;
}

#[cfg(test)]
mod tests {
    use jindou_net::link::{LinkRejection, RejectionCode};

    use super::*;

    fn link(node: u64, is_up: bool) -> LinkStatus {
        LinkStatus {
            node: NodeId(node),
            address: format!("h{node}:1"),
            is_up,
            incarnation: None,
            shard_count: None,
            down_ms: (!is_up).then_some(700),
            silent_ms: None,
            rtt_us: is_up.then_some(50 * node),
            bytes_in: 10,
            bytes_out: 20,
            frames_in: 1,
            frames_out: 2,
            queue_size: 5,
            request_count: 3,
            resets: 1,
            last_error: (!is_up).then(|| "timed out".to_owned()),
            rejection: None,
        }
    }

    /// A group of nodes 1 to 3 with 100 log entries, replicated up to the `matched` indices.
    fn group(leading: bool, matched: &[(u64, Option<u64>)]) -> GroupStatus {
        GroupStatus {
            voters: [1, 2, 3].map(NodeId).to_vec(),
            leader: Some(NodeId(1)),
            term: 1,
            last_log: Some(99),
            committed: Some(99),
            applied: Some(99),
            matched: matched.iter().map(|(node, index)| (NodeId(*node), *index)).collect(),
            leading,
            may_vote: true,
            ..GroupStatus::default()
        }
    }

    fn shard(links: Vec<LinkStatus>, statuses: Vec<(u16, GroupStatus)>) -> ShardClusterMetrics {
        let statuses =
            statuses.into_iter().map(|(raft_group, status)| (RaftGroupId(raft_group), status));
        summarize_groups(NodeId(1), 3, links, statuses)
    }

    #[test]
    fn reports_replication_and_apply_lag() {
        let late = GroupStatus { applied: Some(89), ..group(false, &[]) };
        let blank = GroupStatus { applied: None, committed: None, ..group(false, &[]) };
        let up = || vec![link(2, true), link(3, true)];
        let one = shard(up(), vec![(0, group(true, &[(2, Some(99)), (3, Some(95))])), (2, late)]);
        let other = shard(up(), vec![(1, group(true, &[(2, Some(98)), (3, None)])), (3, blank)]);
        let metrics = sum(&[one, other]);
        let groups = &metrics.groups;
        assert_eq!((groups.held, groups.leading, groups.non_voting), (4, 2, 0));
        assert_eq!((groups.lag_max, groups.apply_lag_max), (100, 10));
        let lags: Vec<_> = metrics.peers.iter().map(|peer| (peer.node.0, peer.lag)).collect();
        assert_eq!(lags, [(2, Some(1)), (3, Some(100))]);
        assert!(groups.under_replicated.is_empty());
    }

    #[test]
    fn distinguishes_lost_from_never_connected_peer() {
        let lost = LinkStatus { incarnation: Some(7), ..link(2, false) };
        let metrics = sum(&[shard(vec![lost, link(3, false)], vec![])]);
        let peers: Vec<_> = metrics.peers.iter().map(|peer| (peer.is_up, peer.was_up)).collect();
        assert_eq!(peers, [(false, true), (false, false)]);
    }

    #[test]
    fn peer_metrics_aggregate_across_shards() {
        let one = shard(vec![link(2, true), link(3, true)], vec![]);
        let other = shard(vec![link(2, true), link(3, false)], vec![]);
        let metrics = sum(&[one.clone(), other]);
        let [two, three] = metrics.peers.as_slice() else { panic!("{metrics:?}") };
        assert!(two.is_up && two.error.is_none() && two.down_ms.is_none());
        assert_eq!((two.bytes_in, two.bytes_out, two.frames_in, two.frames_out), (20, 40, 2, 4));
        assert_eq!((two.queue_size, two.requests, two.resets, two.rtt_us), (10, 6, 2, Some(100)));
        assert!(!three.is_up && three.down_ms == Some(700) && three.rtt_us == Some(150));
        assert_eq!(three.error.as_deref(), Some("timed out"));
        // A shard without a link to a peer counts as disconnected.
        assert!(!sum(&[one, shard(vec![], vec![])]).peers.iter().any(|peer| peer.is_up));
    }

    #[test]
    fn excludes_lagging_voters_and_stalled_leaders() {
        let lagging = GroupStatus { lagging: vec![NodeId(3)], ..group(true, &[]) };
        let stalled = GroupStatus { stalled: true, ..group(true, &[]) };
        let groups =
            shard(vec![link(2, true), link(3, true)], vec![(0, lagging), (1, stalled)]).groups;
        assert_eq!(
            (groups.under_replicated, groups.quorum_critical, groups.slots_leading),
            (vec![RaftGroupId(0)], vec![NodeId(1), NodeId(2)], 1)
        );
        assert_eq!(shard(vec![], vec![(0, group(true, &[]))]).groups.slots_leading, 0);
    }

    #[test]
    fn metadata_group_needs_at_most_five_voters() {
        let five = || GroupStatus { voters: (1..=5).map(NodeId).collect(), ..group(true, &[]) };
        let links = (2..=7).map(|node| link(node, true)).collect();
        let statuses = [(RaftGroupId(0), five()), (METADATA_GROUP, five())];
        let metrics = summarize_groups(NodeId(1), 7, links, statuses.into_iter());
        assert_eq!(metrics.groups.under_replicated, [RaftGroupId(0)]);
    }

    #[test]
    fn offline_or_removed_voter_means_under_replicated() {
        let rejection = LinkRejection::new(RejectionCode::NotMember, "gone");
        let rejected = LinkStatus { rejection: Some(rejection.clone()), ..link(3, false) };
        let non_voting = GroupStatus { may_vote: false, ..group(false, &[]) };
        let two = GroupStatus { voters: vec![NodeId(1), NodeId(2)], ..group(true, &[]) };
        let degraded = shard(
            vec![link(2, true), rejected],
            vec![(9, two.clone()), (4, group(true, &[])), (5, group(false, &[])), (6, non_voting)],
        );
        let metrics = sum(&[degraded]);
        assert_eq!(metrics.groups.under_replicated, [RaftGroupId(4), RaftGroupId(9)]);
        assert_eq!(
            metrics.groups.quorum_critical,
            [NodeId(1), NodeId(2)],
            "two of three voters remain"
        );
        assert_eq!(metrics.groups.non_voting, 1);
        let rejections: Vec<_> = metrics.peers.iter().map(|peer| peer.rejection.clone()).collect();
        assert_eq!(rejections, [None, Some(rejection.to_string())]);
        let back = shard(vec![link(2, true), link(3, true)], vec![(4, group(true, &[])), (9, two)]);
        assert_eq!(sum(&[back]).groups.under_replicated, [RaftGroupId(9)]);
        let whole = shard(vec![link(2, true), link(3, true)], vec![(4, group(true, &[]))]);
        assert!(sum(&[whole]).groups.quorum_critical.is_empty());
        let single = GroupStatus { voters: vec![NodeId(1)], ..group(true, &[]) };
        let groups = sum(&[shard(vec![], vec![(4, single)])]).groups;
        assert_eq!((groups.sole_voters, groups.quorum_critical), (vec![NodeId(1)], vec![]));
    }
}

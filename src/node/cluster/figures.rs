//! Link and Raft group metrics of this node, collected from all shards by the shard that serves the
//! request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::{Either, join_all, select};
use jindou_api::{ClusterFigures, GroupFigures, PeerFigures};
use jindou_cluster::{CLUSTER_SLOT, GroupStatus, control::Control};
use jindou_core::id::{NodeId, ShardId, SlotId};
use jindou_net::link::LinkStatus;

use super::{NodeHost, Operator};

/// Timeout for a shard to report its metrics.
const TELL_MAX: Duration = Duration::from_millis(1_000);

/// The cluster metrics of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardFigures {
    /// Its links to each other node.
    links: Vec<LinkStatus>,
    groups: GroupFigures,
    /// Per peer, its largest replication lag among the groups led here.
    lags: BTreeMap<NodeId, u64>,
}

impl Operator {
    /// Collects this node's link and Raft group metrics. Errors are meant for the operator.
    pub(in crate::node) async fn figures(&self) -> Result<ClusterFigures, String> {
        let (settings, host) = (self.control.settings(), &self.host);
        let told = (0..settings.shard_count).map(|shard| async move {
            let told = host.mailboxes.ask_figures(ShardId(shard)).into_recv_async();
            match select(told, Box::pin(self.control.pause(TELL_MAX))).await {
                Either::Left((Ok(figures), _)) => Ok(figures),
                Either::Left((Err(_), _)) | Either::Right(_) => {
                    Err(format!("shard {shard} of this node is not responding"))
                }
            }
        });
        let shards = join_all(told).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut figures = sum(&shards);
        for slots in [
            &mut figures.groups.slots_held,
            &mut figures.groups.slots_leading,
            &mut figures.groups.moving,
        ] {
            *slots *= u64::from(host.slots.share());
        }
        figures.groups.address = settings.addr.clone().unwrap_or_default();
        figures.groups.leaderless = count(host.health.unserved().len());
        Ok(figures)
    }
}

/// Computes the metrics of the current shard.
pub(super) fn shard_figures(control: &Control, host: &NodeHost) -> ShardFigures {
    let settings = control.settings();
    let nodes = match control.metadata().read(|metadata| metadata.holders().len()) {
        // During bootstrap, use the configured members.
        0 => settings.members.len(),
        holders => holders,
    };
    let voters_wanted = count(settings.replicas(nodes));
    let groups = &host.groups;
    let statuses = groups.slots().into_iter().filter_map(|slot| {
        let status = groups.status(slot)?;
        Some((slot, status))
    });
    let mut figures = of_groups(settings.node, voters_wanted, host.links.status(), statuses);
    figures.groups.failed = count(groups.failed());
    figures.groups.elections = groups.elections();
    figures
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// The number of entries after `index` in a log that ends at `last`. Indices start at 0.
fn beyond(last: Option<u64>, index: Option<u64>) -> u64 {
    let entries = |end: Option<u64>| end.map_or(0, |end| end.saturating_add(1));
    entries(last).saturating_sub(entries(index))
}

/// Summarizes a shard's Raft groups, using its links to determine liveness.
fn of_groups(
    own: NodeId,
    voters_wanted: u64,
    links: Vec<LinkStatus>,
    statuses: impl Iterator<Item = (SlotId, GroupStatus)>,
) -> ShardFigures {
    let live: BTreeSet<NodeId> =
        links.iter().filter(|link| link.is_up).map(|link| link.node).chain([own]).collect();
    let mut groups = GroupFigures { voters_wanted, ..GroupFigures::default() };
    let mut lags: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (slot, status) in statuses {
        groups.held += 1;
        let is_slot = u64::from(slot != CLUSTER_SLOT);
        groups.slots_held += is_slot;
        groups.non_voting += u64::from(!status.may_vote);
        let apply_lag = beyond(status.committed, status.applied);
        groups.apply_lag_max = groups.apply_lag_max.max(apply_lag);
        if !status.leading {
            continue;
        }
        groups.leading += 1;
        groups.moving += is_slot * u64::from(status.joint || !status.learners.is_empty());
        let voters: Vec<NodeId> = status
            .voters
            .iter()
            .copied()
            .filter(|voter| live.contains(voter) && !status.lagging.contains(voter))
            .collect();
        if count(voters.len()) < voters_wanted {
            groups.short.push(slot);
        }
        let majority = status.voters.len() / 2 + 1;
        if voters.len() >= majority && !status.stalled {
            groups.slots_leading += is_slot;
        }
        if status.voters.len() == 1 {
            groups.alone.extend(voters);
        } else if voters.len() <= majority {
            groups.needed.extend(voters);
        }
        for (node, matched) in &status.matched {
            let lag = beyond(status.last_log, *matched);
            groups.lag_max = groups.lag_max.max(lag);
            let most = lags.entry(*node).or_default();
            *most = lag.max(*most);
        }
    }
    ShardFigures { links, groups, lags }
}

/// Aggregates the metrics of all shards.
fn sum(shards: &[ShardFigures]) -> ClusterFigures {
    let mut peers: BTreeMap<NodeId, (usize, PeerFigures)> = BTreeMap::new();
    let mut all = GroupFigures::default();
    for shard in shards {
        for link in &shard.links {
            let (up_count, peer) =
                peers.entry(link.node).or_insert_with(|| (0, unmet(link.node, &link.address)));
            *up_count += usize::from(link.is_up);
            add(peer, link);
        }
        for (node, lag) in &shard.lags {
            let (_, peer) = peers.entry(*node).or_insert_with(|| (0, unmet(*node, "")));
            peer.lag = peer.lag.max(Some(*lag));
        }
        let groups = &shard.groups;
        all.held += groups.held;
        all.slots_held += groups.slots_held;
        all.slots_leading += groups.slots_leading;
        all.moving += groups.moving;
        all.needed.extend_from_slice(&groups.needed);
        all.alone.extend_from_slice(&groups.alone);
        all.leading += groups.leading;
        all.non_voting += groups.non_voting;
        all.failed += groups.failed;
        all.elections += groups.elections;
        all.voters_wanted = all.voters_wanted.max(groups.voters_wanted);
        all.lag_max = all.lag_max.max(groups.lag_max);
        all.apply_lag_max = all.apply_lag_max.max(groups.apply_lag_max);
        all.short.extend_from_slice(&groups.short);
    }
    all.short.sort_unstable();
    for nodes in [&mut all.needed, &mut all.alone] {
        nodes.sort_unstable();
        nodes.dedup();
    }
    let is_up = |up_count| up_count == shards.len();
    let peers = peers.into_values();
    let peers = peers.map(|(up_count, peer)| PeerFigures { is_up: is_up(up_count), ..peer });
    ClusterFigures { peers: peers.collect(), groups: all }
}

fn unmet(node: NodeId, address: &str) -> PeerFigures {
    PeerFigures {
        node,
        address: address.to_owned(),
        is_up: false,
        was_up: false,
        down_ms: None,
        trouble: None,
        refusal: None,
        rtt_us: None,
        bytes_in: 0,
        bytes_out: 0,
        frames_in: 0,
        frames_out: 0,
        queue_size: 0,
        requests: 0,
        resets: 0,
        lag: None,
    }
}

/// Adds one shard's link to a peer's totals.
fn add(peer: &mut PeerFigures, link: &LinkStatus) {
    peer.was_up |= link.incarnation.is_some();
    peer.down_ms = peer.down_ms.max(link.down_ms);
    if !link.is_up && peer.trouble.is_none() {
        peer.trouble.clone_from(&link.trouble);
    }
    if peer.refusal.is_none() {
        peer.refusal = link.refusal.as_ref().map(ToString::to_string);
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
    use jindou_net::link::{Refusal, RefusalCode};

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
            trouble: (!is_up).then(|| "timed out".to_owned()),
            refusal: None,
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

    fn shard(links: Vec<LinkStatus>, statuses: Vec<(u16, GroupStatus)>) -> ShardFigures {
        let statuses = statuses.into_iter().map(|(slot, status)| (SlotId(slot), status));
        of_groups(NodeId(1), 3, links, statuses)
    }

    #[test]
    fn a_lagging_follower_and_a_late_apply_are_seen() {
        let late = GroupStatus { applied: Some(89), ..group(false, &[]) };
        let blank = GroupStatus { applied: None, committed: None, ..group(false, &[]) };
        let up = || vec![link(2, true), link(3, true)];
        let one = shard(up(), vec![(0, group(true, &[(2, Some(99)), (3, Some(95))])), (2, late)]);
        let other = shard(up(), vec![(1, group(true, &[(2, Some(98)), (3, None)])), (3, blank)]);
        let figures = sum(&[one, other]);
        let groups = &figures.groups;
        assert_eq!((groups.held, groups.leading, groups.non_voting), (4, 2, 0));
        assert_eq!((groups.lag_max, groups.apply_lag_max), (100, 10));
        let lags: Vec<_> = figures.peers.iter().map(|peer| (peer.node.0, peer.lag)).collect();
        assert_eq!(lags, [(2, Some(1)), (3, Some(100))]);
        assert!(groups.short.is_empty());
    }

    #[test]
    fn a_node_that_was_lost_is_told_from_one_that_was_never_reached() {
        let lost = LinkStatus { incarnation: Some(7), ..link(2, false) };
        let figures = sum(&[shard(vec![lost, link(3, false)], vec![])]);
        let peers: Vec<_> = figures.peers.iter().map(|peer| (peer.is_up, peer.was_up)).collect();
        assert_eq!(peers, [(false, true), (false, false)]);
    }

    #[test]
    fn a_node_is_up_when_every_shard_reaches_it_and_its_figures_are_sums() {
        let one = shard(vec![link(2, true), link(3, true)], vec![]);
        let other = shard(vec![link(2, true), link(3, false)], vec![]);
        let figures = sum(&[one.clone(), other]);
        let [two, three] = figures.peers.as_slice() else { panic!("{figures:?}") };
        assert!(two.is_up && two.trouble.is_none() && two.down_ms.is_none());
        assert_eq!((two.bytes_in, two.bytes_out, two.frames_in, two.frames_out), (20, 40, 2, 4));
        assert_eq!((two.queue_size, two.requests, two.resets, two.rtt_us), (10, 6, 2, Some(100)));
        assert!(!three.is_up && three.down_ms == Some(700) && three.rtt_us == Some(150));
        assert_eq!(three.trouble.as_deref(), Some("timed out"));
        // A shard without a link to a peer counts as disconnected.
        assert!(!sum(&[one, shard(vec![], vec![])]).peers.iter().any(|peer| peer.is_up));
    }

    #[test]
    fn a_lagging_voter_does_not_count_and_a_stalled_leader_serves_nothing() {
        let lagging = GroupStatus { lagging: vec![NodeId(3)], ..group(true, &[]) };
        let stalled = GroupStatus { stalled: true, ..group(true, &[]) };
        let groups =
            shard(vec![link(2, true), link(3, true)], vec![(0, lagging), (1, stalled)]).groups;
        assert_eq!(
            (groups.short, groups.needed, groups.slots_leading),
            (vec![SlotId(0)], vec![NodeId(1), NodeId(2)], 1)
        );
        assert_eq!(shard(vec![], vec![(0, group(true, &[]))]).groups.slots_leading, 0);
    }

    #[test]
    fn a_group_is_short_while_a_voter_is_away_or_was_left_out() {
        let refusal = Refusal::new(RefusalCode::NotMember, "gone");
        let refused = LinkStatus { refusal: Some(refusal.clone()), ..link(3, false) };
        let non_voting = GroupStatus { may_vote: false, ..group(false, &[]) };
        let two = GroupStatus { voters: vec![NodeId(1), NodeId(2)], ..group(true, &[]) };
        let away = shard(
            vec![link(2, true), refused],
            vec![(9, two.clone()), (4, group(true, &[])), (5, group(false, &[])), (6, non_voting)],
        );
        let figures = sum(&[away]);
        assert_eq!(figures.groups.short, [SlotId(4), SlotId(9)]);
        assert_eq!(figures.groups.needed, [NodeId(1), NodeId(2)], "two of three voters remain");
        assert_eq!(figures.groups.non_voting, 1);
        let refusals: Vec<_> = figures.peers.iter().map(|peer| peer.refusal.clone()).collect();
        assert_eq!(refusals, [None, Some(refusal.to_string())]);
        let back = shard(vec![link(2, true), link(3, true)], vec![(4, group(true, &[])), (9, two)]);
        assert_eq!(sum(&[back]).groups.short, [SlotId(9)]);
        let whole = shard(vec![link(2, true), link(3, true)], vec![(4, group(true, &[]))]);
        assert!(sum(&[whole]).groups.needed.is_empty());
        let single = GroupStatus { voters: vec![NodeId(1)], ..group(true, &[]) };
        let groups = sum(&[shard(vec![], vec![(4, single)])]).groups;
        assert_eq!((groups.alone, groups.needed), (vec![NodeId(1)], vec![]));
    }
}

use super::{
    Readiness::{Flapping, Outranked, Ready, ServesNothing, Starting},
    *,
};
use crate::control::{NodeReport, message::GroupReport};

const GROUP_COUNT: u16 = 3;
const METADATA: u16 = METADATA_GROUP.0;
const PEER: NodeId = NodeId(2);

fn groups(ids: &[u16]) -> BTreeSet<RaftGroupId> {
    ids.iter().copied().map(RaftGroupId).collect()
}

/// Records an instant round, in which the peer offers this many groups.
fn record(tracker: &mut Tracker, second: u64, failed: &[u16], peer: Option<u32>) -> Availability {
    let peers = peer.map(|served| (PEER, served)).into_iter().collect();
    let (start_ms, end_ms) = (second * 1_000, second * 1_000);
    tracker.record(&Round { start_ms, end_ms, failed: groups(failed), peers, ..Round::default() })
}

#[track_caller]
fn assert_rounds(rounds: &[(u64, &[u16], Option<u32>, Readiness)]) {
    let mut tracker = Tracker::new(GROUP_COUNT);
    for (second, failed, peer, expected) in rounds {
        let found = record(&mut tracker, *second, failed, *peer).readiness;
        assert_eq!(found, *expected, "after {second} s");
    }
}

/// Every combination of what three connected nodes can use.
#[test]
fn a_serving_cluster_has_a_ready_node_and_no_ready_node_is_inferior() {
    let lacked = |bits: u16| -> BTreeSet<RaftGroupId> {
        let all = all_groups(GROUP_COUNT).zip(0..);
        all.filter(|(_, bit)| bits >> bit & 1 == 1).map(|(raft_group, _)| raft_group).collect()
    };
    for bits in 0..1 << 12 {
        let nodes = [lacked(bits), lacked(bits >> 4), lacked(bits >> 8)];
        let offers = (1..).map(NodeId).zip(&nodes);
        let offers =
            offers.filter_map(|(id, lacks)| Some((id, offer(GROUP_COUNT, lacks)?))).collect();
        let is_ready = |lacks: &&BTreeSet<_>| readiness(GROUP_COUNT, lacks, &offers) == Ready;
        let serves = |lacks: &BTreeSet<_>| !lacks.is_superset(&groups(&[0, 1, 2]));
        assert_eq!(nodes.iter().any(|lacks| is_ready(&lacks)), nodes.iter().any(serves));
        for lacks in nodes.iter().filter(is_ready) {
            let is_better = |other| serves(other) && other != lacks && lacks.is_superset(other);
            assert!(serves(lacks) && !nodes.iter().any(is_better), "{nodes:?}");
        }
    }
}

#[test]
fn group_that_is_unavailable_everywhere_is_only_reported() {
    for lost in [0, METADATA] {
        let mut tracker = Tracker::new(GROUP_COUNT);
        record(&mut tracker, 0, &[], Some(4));
        // The peer notices a round later.
        for (second, peer, unavailable) in [(2, 4, 0), (4, 4, 0), (5, 3, 1), (60, 3, 1)] {
            let found = record(&mut tracker, second, &[lost], Some(peer));
            assert_eq!((found.readiness, found.unavailable.len()), (Ready, unavailable));
        }
        let found = record(&mut tracker, 61, &[lost], Some(4));
        assert_eq!(found.readiness, Ready, "the peer notices the recovery first");
        assert_eq!(record(&mut tracker, 62, &[], Some(4)).unavailable, groups(&[]));
    }
}

#[test]
fn node_defers_to_a_peer_that_serves_more() {
    assert_rounds(&[
        (0, &[], Some(4), Ready),
        (2, &[1], Some(4), Ready),
        (7, &[1], Some(4), Outranked { by: PEER }),
        (8, &[1], None, Ready),
    ]);
}

#[test]
fn restarted_peer_must_serve_more_for_as_long_as_any_other() {
    let mut tracker = Tracker::new(GROUP_COUNT);
    record(&mut tracker, 0, &[], Some(4));
    record(&mut tracker, 1, &[0], Some(4));
    let (failed, peers, restarted) = (groups(&[0]), [(PEER, 4)].into(), [PEER].into());
    let round =
        Round { start_ms: 4_000, end_ms: 4_000, failed, peers, restarted, is_flapping: false };
    tracker.record(&round);
    let found = [5, 9, 10].map(|second| record(&mut tracker, second, &[0], Some(4)).readiness);
    assert_eq!(found, [Ready, Ready, Outranked { by: PEER }]);
}

#[test]
fn failures_of_different_groups_do_not_add_up() {
    assert_rounds(&[
        (0, &[], Some(4), Ready),
        (2, &[0], Some(4), Ready),
        (5, &[1], Some(4), Ready),
        (8, &[2], Some(4), Ready),
        (13, &[2], Some(4), Outranked { by: PEER }),
    ]);
}

#[test]
fn starting_node_waits_only_while_it_gains_groups() {
    assert_rounds(&[
        (0, &[0, 1, 2], None, ServesNothing),
        (1, &[0, 1], None, Starting),
        (5, &[0], None, Starting),
        (9, &[0], None, Starting),
        (10, &[0], Some(4), Outranked { by: PEER }),
        (11, &[0], Some(3), Ready),
    ]);
    assert_rounds(&[(0, &[0], None, Starting), (1, &[], None, Ready)]);
}

#[test]
fn total_outage_outlasts_an_election_and_ends_like_a_start() {
    assert_rounds(&[
        (0, &[], None, Ready),
        (2, &[0, 1, 2], None, Ready),
        (5, &[0, 1, 2], None, ServesNothing),
        (6, &[0], None, Starting),
        (7, &[], None, Ready),
    ]);
}

#[test]
fn leader_report_does_not_excuse_a_failed_read() {
    let is_served = |reply: Reply, stalled: Option<bool>| {
        let report = |stalled| GroupReport { leads: true, stalled, ..GroupReport::default() };
        let groups = stalled.map(report).into_iter().collect();
        let mut observed = ClusterView::default();
        observed.add(PEER, NodeReport { groups, ..NodeReport::default() });
        is_served(&reply, RaftGroupId(0), &observed)
    };
    let all = |reply: Reply| [None, Some(false), Some(true)].map(|s| is_served(reply.clone(), s));
    assert_eq!(all(Reply::Online(Vec::new())), [true, true, false]);
    assert_eq!(all(Reply::Failed(Failure::Timeout)), [false; 3]);
    assert_eq!(all(Reply::Failed(Failure::Busy)), [false, true, false]);
}

#[test]
fn every_group_has_a_probe_uid() {
    for count in [1, 3, 64, 4_096] {
        let uids = probe_uids(count);
        assert!(uids.iter().map(|uid| RaftGroupId::of(uid, count).0).eq(0..count));
    }
}

#[test]
fn node_whose_links_flap_defers_to_a_peer_that_serves_as_much() {
    let cases: [(&[u16], _, _); 4] = [
        (&[0], Some(4), Flapping),
        (&[0], Some(3), Ready),
        (&[0], None, Ready),
        (&[], Some(4), Ready),
    ];
    for (failed_before, peer, expected) in cases {
        let mut tracker = Tracker::new(GROUP_COUNT);
        record(&mut tracker, 0, &[], Some(4));
        record(&mut tracker, 1, failed_before, Some(4));
        let peers = peer.map(|served| (PEER, served)).into_iter().collect();
        let round = Round {
            start_ms: 2_000,
            end_ms: 2_000,
            failed: groups(&[]),
            peers,
            is_flapping: true,
            ..Round::default()
        };
        assert_eq!(tracker.record(&round).readiness, expected, "{failed_before:?}, {peer:?}");
        assert_eq!(record(&mut tracker, 4, &[], Some(4)).readiness, Ready);
    }
}

#[test]
fn isolated_node_is_unready_at_once_only_if_its_links_flap() {
    for (is_flapping, expected) in [(true, Flapping), (false, Ready)] {
        let mut tracker = Tracker::new(GROUP_COUNT);
        record(&mut tracker, 0, &[], Some(4));
        let (failed, peers) = (all_groups(GROUP_COUNT).collect(), BTreeMap::new());
        let round = Round {
            start_ms: 1_000,
            end_ms: 1_000,
            failed,
            peers,
            is_flapping,
            ..Round::default()
        };
        assert_eq!(tracker.record(&round).readiness, expected);
    }
}

#[test]
fn links_flap_after_repeated_outages_to_most_live_peers() {
    let is_flapping = |lost: &[u64], losses_ms: &[u64], now_ms| {
        let outages = LinkOutages::default();
        for at_ms in losses_ms {
            for peer in lost {
                outages.record(NodeId(*peer), *at_ms);
            }
        }
        // Nodes 4 and 5 have long been offline.
        outages.is_flapping(&[2, 3, 4, 5].map(|peer| (NodeId(peer), peer < 4)), now_ms)
    };
    assert!(is_flapping(&[2, 3], &[0, 4_000], 8_999));
    assert!(!is_flapping(&[2, 3], &[0, 4_000], 9_000), "stable again");
    assert!(!is_flapping(&[2], &[0, 4_000], 4_000), "the peer flaps");
    assert!(!is_flapping(&[2, 3], &[0, 100, 750], 750), "three shards notice one outage");
    assert!(!is_flapping(&[2, 3], &[0, 10_000], 10_000), "unrelated outages");
}

#[test]
fn peer_that_stops_after_another_flapped_counts_as_stable() {
    for (stop_ms, expected) in [(3_500, false), (1_700, true), (0, true)] {
        let outages = LinkOutages::default();
        let mut losses = [(0, 2), (1_600, 2), (stop_ms, 3)];
        losses.sort_unstable();
        for (at_ms, peer) in losses {
            outages.record(NodeId(peer), at_ms);
        }
        let peers = [(NodeId(2), true), (NodeId(3), false)];
        assert_eq!(outages.is_flapping(&peers, 3_700), expected, "stopped at {stop_ms} ms");
    }
}

//! Regression tests: the smallest cases that reproduced bugs found by the simulator.

use jindou_sim::{
    Case, TraceLevel,
    faults::FaultScenario::{
        self, ClockJump, Flap, FsyncError, Kill, Partition, PartitionAll, PartitionOneWay, Rolling,
        Wipe, WipeWithLaggards,
    },
    run_case,
    runner::case::Startup,
    workload::WorkloadFeature,
};

/// A case whose clients only send and read.
fn plain(seed: u64) -> Case {
    Case { features: Vec::new(), ..Case::unconstrained(seed) }
}

/// The generated case with its limits, but with immutable messages.
fn without_changes(seed: u64) -> Case {
    let mut case = Case::from_seed(seed);
    case.features.retain(|feature| *feature != WorkloadFeature::Changes);
    case
}

#[track_caller]
fn assert_no_violations(case: &Case) {
    let found = run_case(case, TraceLevel::None).violations;
    assert!(found.is_empty(), "{case:?}: {found:?}");
}

#[track_caller]
fn holds(seed: u64, node_count: usize, raft_group_count: u16, faults: &[FaultScenario]) {
    let faults = faults.to_vec();
    let startup = Startup::Together;
    assert_no_violations(&Case { node_count, raft_group_count, startup, faults, ..plain(seed) });
}

/// G8: comparing timestamps from different nodes' clocks skips pushes.
#[test]
fn clock_jump_loses_no_push_on_failover() {
    holds(70, 3, 3, &[ClockJump, ClockJump, PartitionAll]);
    holds(237, 3, 3, &[Wipe, ClockJump, Wipe]);
}

/// G12: a route that makes several requests in sequence needs one overall deadline.
#[test]
fn multi_group_request_responds_in_time_without_quorum() {
    holds(627, 3, 2, &[PartitionAll, PartitionAll]);
    holds(43100, 3, 2, &[Flap, Flap]);
}

/// A replica that is removed and quickly re-added must not close on the late removal notification.
#[test]
fn readmitted_replica_ignores_earlier_removal() {
    holds(1314, 3, 3, &[Wipe]);
}

/// G8: a new leader must load the members of undelivered messages from storage.
#[test]
fn new_leader_delivers_to_uncached_members() {
    holds(239, 3, 1, &[PartitionOneWay]);
    holds(4013, 3, 1, &[FsyncError, PartitionAll]);
}

/// openraft may elect a node with a higher ID in the same term, so terms alone do not order
/// leaders.
#[test]
fn second_leader_of_a_term_is_discovered() {
    holds(5269, 5, 1, &[WipeWithLaggards, WipeWithLaggards]);
}

/// G9: a duplicate of a request must not be applied after a later change.
#[test]
fn retried_request_does_not_restore_removed_member() {
    holds(5252, 3, 1, &[Kill, Kill, Flap]);
}

/// G4: a forward jump must not expire all deduplication records at once.
#[test]
fn clock_jump_does_not_expire_dedupe_window() {
    holds(20928, 3, 2, &[PartitionAll, ClockJump]);
    holds(21336, 3, 1, &[ClockJump, ClockJump, FsyncError]);
}

/// G8: a presence owner reports skipped messages to all nodes, so that any of them can close the
/// session before later messages hide the gap.
#[test]
fn unreachable_presence_owner_causes_no_session_gap() {
    holds(23495, 3, 2, &[Partition, Partition, Partition]);
    // The presence owner led in a term that the session's node never saw.
    holds(59530, 5, 3, &[Flap, PartitionAll, Flap]);
}

/// G3: API sends wait until the shard knows which IDs the previous run reserved.
#[test]
fn restarted_node_does_not_reuse_ids() {
    let faults = vec![FaultScenario::Grow, Flap];
    let features = vec![
        WorkloadFeature::ReadMarks,
        WorkloadFeature::Sleep,
        WorkloadFeature::Streams,
        WorkloadFeature::Webhooks,
    ];
    let startup = Startup::SingleNode;
    assert_no_violations(&Case { raft_group_count: 2, startup, faults, features, ..plain(918812) });
}

/// G8: if leadership moves to a replica that is receiving a snapshot, neither leader delivers the
/// messages in it.
#[test]
fn replica_with_undelivered_snapshot_messages_does_not_lead() {
    holds(83946, 3, 3, &[PartitionOneWay]);
}

/// Uses the seed's own cluster and faults, without workload features.
#[track_caller]
fn holds_plain(seed: u64) {
    assert_no_violations(&plain(seed));
}

#[test]
fn first_followers_of_single_node_do_not_redeliver() {
    holds_plain(4417);
}

#[test]
fn node_is_ready_after_replica_removed_while_offline() {
    holds_plain(772);
    holds_plain(2712);
}

/// Otherwise former members miss messages (G8), and new members get old ones out of order (G13).
#[test]
fn failover_delivery_uses_membership_at_send_time() {
    [16107, 16261, 18063].into_iter().for_each(holds_plain);
}

/// G2, G7: the first node of a cluster that has grown may have no peers in its configuration.
#[test]
fn wiped_first_node_does_not_bootstrap_second_cluster() {
    assert_no_violations(&Case { startup: Startup::Together, ..plain(21054) });
}

/// G2: an unfinished bootstrap on a restored disk must not give its replicas their votes back.
#[test]
fn disk_restored_from_bootstrap_does_not_vote() {
    [325, 10837, 11253, 12253].into_iter().for_each(holds_plain);
}

/// A joining node must persist the cluster secret together with the cluster ID.
#[test]
fn node_rejoins_after_crash_on_admission() {
    holds_plain(14159);
}

#[test]
fn leader_follows_late_transfer_target() {
    holds_plain(41441);
}

/// G4: a restarted leader must not fall back to entry format 1 until it has read the metadata.
#[test]
fn restarted_node_distinguishes_reused_client_msg_no() {
    let features = vec![WorkloadFeature::ReusedMsgNo, WorkloadFeature::Webhooks];
    assert_no_violations(&Case {
        faults: vec![Rolling],
        features,
        client_count_max: 3,
        ..Case::unconstrained(14)
    });
}

/// Uses the generated case, including its workload features.
#[track_caller]
fn holds_as_generated(seed: u64) {
    assert_no_violations(&Case::unconstrained(seed));
}

/// G8: a request to close sessions can be lost, so a skipped message counts as delivered only once
/// they have closed.
#[test]
fn new_presence_owner_with_unreachable_sessions_loses_nothing() {
    holds_as_generated(812332);
}

/// G8: one large message must not evict itself and its predecessors from a follower's undelivered
/// messages.
#[test]
fn next_leader_delivers_large_message_and_predecessors() {
    holds_as_generated(201820);
}

#[test]
fn settling_waits_for_offline_devices() {
    [201319, 203771].into_iter().for_each(holds_as_generated);
}

/// Granted votes must not count as abstentions, and the fencing vote of a removed replica must not
/// hide the group's leader.
#[test]
fn disk_rollback_after_growth_leaves_no_group_leaderless() {
    [203011, 203196].into_iter().for_each(holds_as_generated);
}

/// G13: terms skipped by a fencing vote are not missed leaders, and must not close sessions.
#[test]
fn sessions_survive_wiped_node_in_mixed_version_cluster() {
    [201230, 202023, 202960].into_iter().for_each(holds_as_generated);
}

#[test]
fn login_during_failover_is_reported_online() {
    holds_as_generated(203048);
}

/// The leader reports an unreachable node's sessions offline, and keeps its term when the node returns.
#[test]
fn session_that_survives_a_partition_is_reported_online_again() {
    assert_no_violations(&without_changes(4701198));
}

/// Entry format 1 does not record online users, so a starting node must use its persisted format.
#[test]
fn login_during_startup_is_reported_offline_after_crash() {
    holds_as_generated(864954);
}

/// A joining node must not report the messages that it replays as undelivered.
#[test]
fn g6_join_does_not_redeliver_old_messages() {
    holds_as_generated(601651);
}

#[test]
fn g8_a_login_in_flight_survives_a_repeated_announcement() {
    for seed in [4403139, 4409313] {
        assert_no_violations(&without_changes(seed));
    }
}

#[test]
fn g13_sends_through_an_earlier_release_wait_for_a_throttled_channel() {
    for seed in [4404001, 4409467] {
        assert_no_violations(&without_changes(seed));
    }
}

/// The checker must not count the mock hook's stalls as failover time.
#[test]
fn g13_allows_for_hook_stalls() {
    holds_as_generated(7100250);
}

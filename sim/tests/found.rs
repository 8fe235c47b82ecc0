//! Regression tests: the smallest cases that reproduced bugs found by the simulator.

use jindou_sim::{
    Case, Detail,
    case::Beginning,
    faults::Trouble::{
        self, ClockJump, Cut, CutAll, CutOneWay, Flap, FsyncError, Kill, LostBehind, Rolling, Wipe,
    },
    play,
    workload::Habit,
};

/// A case whose clients only send and read.
fn plain(seed: u64) -> Case {
    Case { habits: Vec::new(), ..Case::unconstrained(seed) }
}

#[track_caller]
fn keeps_promises(case: &Case) {
    let found = play(case, Detail::None).violations;
    assert!(found.is_empty(), "{case:?}: {found:?}");
}

#[track_caller]
fn holds(seed: u64, node_count: usize, slot_count: u16, troubles: &[Trouble]) {
    let troubles = troubles.to_vec();
    let beginning = Beginning::Together;
    keeps_promises(&Case { node_count, slot_count, beginning, troubles, ..plain(seed) });
}

#[test]
fn a_wall_clock_that_jumps_loses_no_push_when_leaders_change() {
    holds(70, 3, 3, &[ClockJump, ClockJump, CutAll]);
    holds(237, 3, 3, &[Wipe, ClockJump, Wipe]);
}

#[test]
fn a_call_that_puts_several_questions_is_answered_in_time_without_a_majority() {
    holds(627, 3, 2, &[CutAll, CutAll]);
    holds(43100, 3, 2, &[Flap, Flap]);
}

#[test]
fn a_replica_that_is_taken_in_anew_does_not_leave_because_it_was_once_told_to() {
    holds(1314, 3, 3, &[Wipe]);
}

#[test]
fn members_whom_a_new_leader_has_not_in_memory_get_what_the_last_one_has_stored() {
    holds(239, 3, 1, &[CutOneWay]);
    holds(4013, 3, 1, &[FsyncError, CutAll]);
}

#[test]
fn the_second_leader_of_a_term_is_found() {
    holds(5269, 5, 1, &[LostBehind, LostBehind]);
}

#[test]
fn a_member_who_was_removed_is_not_added_again_by_a_request_that_was_repeated() {
    holds(5252, 3, 1, &[Kill, Kill, Flap]);
}

#[test]
fn a_wall_clock_that_jumps_ahead_ends_no_window_of_remembered_sends() {
    holds(20928, 3, 2, &[CutAll, ClockJump]);
    holds(21336, 3, 1, &[ClockJump, ClockJump, FsyncError]);
}

#[test]
fn a_session_has_no_gap_when_the_home_that_let_messages_go_by_is_out_of_reach() {
    holds(23495, 3, 2, &[Cut, Cut, Cut]);
    // The presence owner led in a term that the session's node never saw.
    holds(59530, 5, 3, &[Flap, CutAll, Flap]);
}

#[test]
fn a_node_that_has_just_started_gives_no_id_again() {
    let troubles = vec![Trouble::Grow, Flap];
    let habits = vec![Habit::Marks, Habit::Sleep, Habit::Streams, Habit::Webhooks];
    let beginning = Beginning::Alone;
    keeps_promises(&Case { slot_count: 2, beginning, troubles, habits, ..plain(918812) });
}

#[test]
fn nobody_leads_who_knows_messages_from_a_snapshot_that_are_on_their_way() {
    holds(83946, 3, 3, &[CutOneWay]);
}

/// Uses the seed's own cluster and faults, without workload features.
#[track_caller]
fn holds_whole(seed: u64) {
    keeps_promises(&plain(seed));
}

#[test]
fn the_first_followers_of_a_node_alone_deliver_nothing_again() {
    holds_whole(4417);
}

#[test]
fn a_node_is_ready_though_its_replica_was_left_out_while_it_was_away() {
    holds_whole(772);
    holds_whole(2712);
}

#[test]
fn who_was_a_member_then_gets_what_a_leader_left_and_nobody_else() {
    [16107, 16261, 18063].into_iter().for_each(holds_whole);
}

#[test]
fn a_single_node_that_has_grown_and_lost_its_disk_begins_no_cluster_beside_it() {
    keeps_promises(&Case { beginning: Beginning::Together, ..plain(21054) });
}

#[test]
fn an_old_copy_of_a_disk_from_the_first_second_of_a_cluster_does_not_vote() {
    [325, 10837, 11253, 12253].into_iter().for_each(holds_whole);
}

#[test]
fn a_node_that_dies_as_soon_as_it_was_taken_in_is_let_in_again() {
    holds_whole(14159);
}

#[test]
fn a_leader_whose_heir_comes_late_follows_it() {
    holds_whole(41441);
}

#[test]
fn a_node_that_has_just_started_tells_other_words_under_a_used_number_apart() {
    let habits = vec![Habit::SameNumber, Habit::Webhooks];
    keeps_promises(&Case {
        troubles: vec![Rolling],
        habits,
        client_count_max: 3,
        ..Case::unconstrained(14)
    });
}

/// Uses the generated case, including its workload features.
#[track_caller]
fn holds_as_drawn(seed: u64) {
    keeps_promises(&Case::unconstrained(seed));
}

#[test]
fn a_new_home_that_does_not_reach_all_sessions_loses_no_message() {
    holds_as_drawn(812332);
}

#[test]
fn a_large_message_and_those_before_it_are_delivered_by_the_next_leader() {
    holds_as_drawn(201820);
}

#[test]
fn nothing_has_settled_while_a_device_is_away() {
    [201319, 203771].into_iter().for_each(holds_as_drawn);
}

#[test]
fn old_copies_of_disks_leave_no_slot_without_a_leader_when_a_cluster_has_grown() {
    [203011, 203196].into_iter().for_each(holds_as_drawn);
}

#[test]
fn sessions_stay_when_an_emptied_node_refuses_its_leaders_beside_an_old_release() {
    [201230, 202023, 202960].into_iter().for_each(holds_as_drawn);
}

#[test]
fn who_logs_in_as_a_leader_goes_is_told_to_be_online() {
    holds_as_drawn(203048);
}

#[test]
fn who_logs_in_as_a_node_starts_and_stays_away_after_its_crash_is_told_to_be_offline() {
    holds_as_drawn(864954);
}

#[test]
fn g6_a_node_that_joins_has_nobody_hear_old_messages_again() {
    holds_as_drawn(601651);
}

#[test]
fn g8_a_login_in_flight_survives_a_repeated_announcement() {
    for seed in [4403139, 4409313] {
        keeps_promises(&Case::of(seed));
    }
}

#[test]
fn g13_sends_through_an_earlier_release_wait_for_a_throttled_channel() {
    for seed in [4404001, 4409467] {
        keeps_promises(&Case::of(seed));
    }
}

//! Viewers across leader changes and link failures.

use std::collections::BTreeSet;

use jindou_core::model::{id::ShardId, room::BAR_COUNT_MAX};
use proptest::{collection::vec, prelude::*};

use super::*;

#[test]
fn viewers_resume_under_a_new_leader_without_rejoining() {
    let mut nodes = cluster(RoomUpdate { backlog: Some(5), ..RoomUpdate::default() });
    let (_, ann) = (nodes.viewer(0, "lost"), nodes.viewer(2, "ann"));
    nodes.post(post("a"));
    nodes.kill(0);
    let bob = nodes.connect(EDGE, "bob");
    assert!(nodes.join(bob, Value::Null).is_empty());
    nodes.advance(2_000);
    nodes.lead(nodes.raft_group_of(ROOM), 1);
    nodes.post(post("b"));
    nodes.advance(500);
    assert_eq!(nodes.seen(ann), ["1", "2"]);
    assert_eq!(nodes.seen(bob), ["=1", "1", "2"]);
    assert_eq!(nodes.room_status().viewers, 2, "G11");
}

#[test]
fn join_times_out_without_a_leader_but_leave_does_not() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(2, "ann"), nodes.connect(2, "bob"));
    nodes.kill(0);
    nodes.write_sub(bob, "subscribe", ROOM, Value::Null);
    nodes.write_sub(ann, "unsubscribe", ROOM, Value::Null);
    assert_eq!(nodes.seen(ann), ["=1"]);
    nodes.advance(5_500);
    assert_eq!(nodes.seen(bob), ["=15"]);
}

#[test]
fn batch_of_joins_outlives_its_oldest_request() {
    let mut nodes = cluster(RoomUpdate::default());
    let [ann, bob] = ["ann", "bob"].map(|uid| nodes.connect(2, uid));
    nodes.frozen_shard = Some((0, ShardId::of(nodes.raft_group_of(ROOM), SHARDS[0])));
    nodes.write_sub(ann, "subscribe", ROOM, Value::Null);
    nodes.advance(400);
    nodes.write_sub(bob, "subscribe", ROOM, Value::Null);
    nodes.advance(5_400);
    assert_eq!(nodes.seen(ann), ["=15"]);
    nodes.frozen_shard = None;
    assert_eq!(nodes.seen(bob), ["=1"]);
}

#[test]
fn shard_catches_up_on_what_it_missed_while_unreachable() {
    let mut nodes = cluster(RoomUpdate::default());
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(|uid| nodes.viewer(2, uid));
    nodes.cut(0, 2);
    nodes.advance(2_000);
    nodes.call_room(kick("ann", 0));
    nodes.post(post("a"));
    nodes.change_room_list(List::Members, ListChange::Add, "cat");
    nodes.heal(0, 2);
    nodes.advance(500);
    nodes.post(post("b"));
    assert_eq!(nodes.seen(ann), ["roomLeft 4"], "G9");
    assert_eq!(nodes.seen(bob), ["1", "2"]);
    assert_eq!(nodes.seen(cat).iter().filter(|seen| *seen == "2").count(), 1);
}

#[test]
fn deletion_reaches_an_unreachable_shard_and_survives_a_restart() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.viewer(2, "ann");
    nodes.call_room(kick("bob", 600));
    nodes.cut(0, 2);
    nodes.advance(2_000);
    nodes.call_room(Request::Disband { channel: room() });
    assert_eq!(nodes.call_room(change(room(), RoomChange::Delete)), Reply::Done);
    nodes.heal(0, 2);
    nodes.advance(500);
    assert_eq!(nodes.seen(ann), ["roomLeft 24"]);
    (0..3).for_each(|node| nodes.restart_with(node, |_| {}));
    nodes.advance(2_000);
    let again = nodes.call_room(change(room(), RoomChange::Delete));
    assert_eq!(again, Reply::Room(Box::new(RoomReply::NotFound)));
}

#[test]
fn settings_and_bars_survive_a_restart_of_all_replicas() {
    let mut nodes = cluster(RoomUpdate { rate: Some(7), ..RoomUpdate::default() });
    nodes.update_room(RoomUpdate { slow_mode: Some(9), ..RoomUpdate::default() });
    nodes.call_room(kick("ann", 600));
    (0..3).for_each(|node| nodes.restart_with(node, |_| {}));
    nodes.advance(2_000);
    let RoomStatus { settings, bars, .. } = nodes.room_status();
    assert_eq!((settings.rate, settings.slow_mode, bars), (7, 9, 1));
    let ann = nodes.connect(1, "ann");
    assert_eq!(nodes.join(ann, Value::Null), ["=4"]);
}

#[derive(Clone, Debug)]
enum Action {
    Join(usize),
    Leave(usize),
    Say(usize),
    Kick(usize),
    Post,
    Lead(usize),
    /// Cuts a replica's link to the next one.
    Cut(usize),
    Heal,
    Turns(usize),
    Wait(u64),
}

const VIEWER_COUNT: usize = 6;

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (0..VIEWER_COUNT).prop_map(Action::Join),
        1 => (0..VIEWER_COUNT).prop_map(Action::Leave),
        2 => (0..VIEWER_COUNT).prop_map(Action::Say),
        1 => (0..VIEWER_COUNT).prop_map(Action::Kick),
        5 => Just(Action::Post),
        1 => (0..3_usize).prop_map(Action::Lead),
        1 => (0..3_usize).prop_map(Action::Cut),
        2 => Just(Action::Heal),
        6 => (1..6_usize).prop_map(Action::Turns),
        1 => (50..2_500_u64).prop_map(Action::Wait),
    ]
}

/// Checks one viewer's output: seqs rise within each stay, and nothing arrives between stays.
/// Returns the last seq if it is still joined.
fn check_stays(output: &[Value], barred_after: Option<u64>) -> Option<u64> {
    let mut last_seq = None;
    for object in output {
        let seen = describe(object);
        match (object["result"]["action"].as_u64(), seen.parse::<u64>()) {
            (Some(0), _) => last_seq = last_seq.or(Some(0)),
            (Some(_), _) => last_seq = None,
            (None, Ok(seq)) => {
                assert!(last_seq.is_some_and(|last| last < seq), "{seq} after {last_seq:?}");
                assert!(barred_after.is_none_or(|last| seq <= last), "G9: {seq}");
                last_seq = Some(seq);
            }
            (None, Err(_)) if seen == "roomLeft 4" => last_seq = None,
            (None, Err(_)) => assert!(seen.starts_with('='), "{seen}"),
        }
    }
    last_seq
}

proptest! {
    #[test]
    fn viewers_stay_consistent_under_faults(actions in vec(any_action(), 0..80)) {
        let mut nodes = cluster(RoomUpdate { backlog: Some(3), ..RoomUpdate::default() });
        let uids: Vec<String> = (0..VIEWER_COUNT).map(|n| format!("u{n}")).collect();
        let clients: Vec<Client> = (0..VIEWER_COUNT).map(|n| nodes.connect(n % 4, &uids[n])).collect();
        let (mut kicks, mut barred_after) = (Vec::new(), [None; VIEWER_COUNT]);
        let to = || Target::Id(ROOM.into());
        for (step, action) in actions.into_iter().enumerate() {
            match action {
                Action::Join(n) => nodes.write_sub(clients[n], "subscribe", ROOM, Value::Null),
                Action::Leave(n) => nodes.write_sub(clients[n], "unsubscribe", ROOM, Value::Null),
                Action::Say(n) => nodes.send(clients[n], ROOM, kind::LIVE, &step.to_string()),
                Action::Kick(n) => kicks.push((n, nodes.request(EDGE, to(), kick(&uids[n], 9_000)))),
                Action::Post => {
                    nodes.request(EDGE, to(), Request::Send(Box::new(post(&step.to_string()))));
                }
                Action::Lead(node) => nodes.lead(nodes.raft_group_of(ROOM), node),
                Action::Cut(node) => {
                    nodes.heal_all();
                    nodes.cut(node, (node + 1) % 3);
                }
                Action::Heal => nodes.heal_all(),
                Action::Turns(count) => (0..count).for_each(|_| _ = nodes.turn(2)),
                Action::Wait(ms) => nodes.advance(ms),
            }
            for (n, token) in &kicks {
                if nodes.take_reply(*token) == Some(Reply::Done) {
                    // The leader may not have applied all that is committed.
                    nodes.run();
                    barred_after[*n].get_or_insert(nodes.stored(&room()).len() as u64);
                }
            }
        }
        nodes.heal_all();
        nodes.advance(6_000);
        nodes.post(post("last"));
        let (last_seq, mut joined) = (nodes.stored(&room()).len() as u64, BTreeSet::new());
        for (n, client) in clients.iter().enumerate() {
            let seq = check_stays(&nodes.take_output(*client), barred_after[n]);
            if seq.is_some() && !nodes.closed.contains(client) {
                prop_assert_eq!(seq, Some(last_seq), "G13: viewer {}", n);
                joined.insert(n);
            }
        }
        prop_assert_eq!(nodes.room_status().viewers as usize, joined.len());
        prop_assert!(nodes.replicas_agree());
    }
}

#[test]
fn concurrent_kicks_stay_within_the_limit_on_bars() {
    let mut nodes = cluster(RoomUpdate::default());
    let uids: Vec<Name> = (2..BAR_COUNT_MAX).map(|number| number.to_string().into()).collect();
    for uids in uids.chunks(10_000) {
        let kick = RoomChange::Kick { uids: uids.to_vec(), seconds: 600 };
        assert_eq!(nodes.call_room(change(room(), kick)), Reply::Done);
    }
    nodes.hold_commits = true;
    let tokens = ["ann", "bob", "ann", "7", "cid"].map(|uid| {
        let token = nodes.request(EDGE, Target::Id(ROOM.into()), kick(uid, 600));
        nodes.run();
        token
    });
    nodes.hold_commits = false;
    nodes.release_commits();
    nodes.advance(1_000);
    let [accepted @ .., last] = tokens.map(|token| nodes.take_reply(token).unwrap());
    assert_eq!(accepted, [const { Reply::Done }; 4]);
    assert_eq!(last, Reply::Room(Box::new(RoomReply::TooManyBars)));
    assert_eq!(nodes.room_status().bars as usize, BAR_COUNT_MAX);
}

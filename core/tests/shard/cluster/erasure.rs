//! The erasure protocol: logins, fencing of stale jobs, and a uid that registers again.

use jindou_core::{
    model::{
        change::{Change, Operation},
        channel_info::{List, ListChange},
        erasure::{EPOCH_MIN, ErasureCommand, ErasureReply, ErasureRequest, ErasureStep, Fence},
        id::{ChannelId, RaftGroupId, person_channel},
        jwt::TokenGrant,
    },
    protocol::reason_code::Code,
    request::{Failure, Reply, Request},
    settings::Settings,
};

use crate::{nodes::Nodes, world::World};

const GROUP_COUNT: u16 = 8;

fn cluster() -> Nodes {
    Nodes::new(&[2, 1, 3], 3, GROUP_COUNT)
}

fn group_of(id: &str) -> RaftGroupId {
    RaftGroupId::of(id, GROUP_COUNT)
}

fn write(id: &str, command: ErasureCommand) -> Request {
    Request::Erasure(ErasureRequest::Write(group_of(id), command).into())
}

fn start(keep_messages: bool) -> Request {
    write("ann", ErasureCommand::Start { uid: "ann".into(), keep_messages })
}

fn claim() -> Request {
    write("ann", ErasureCommand::Claim { epoch_min: 0 })
}

fn finish(epoch: u64) -> Request {
    write("ann", ErasureCommand::Finish { epoch, uid: "ann".into() })
}

fn fence(epoch: u64) -> Fence {
    Fence { source: group_of("ann"), epoch }
}

fn step(nodes: &mut Nodes, id: &str, epoch: u64, step: ErasureStep) -> Reply {
    nodes.request_wait(0, id, write(id, ErasureCommand::Step(fence(epoch), step)))
}

fn erase_from_room(epoch: u64) -> Request {
    let (channel, operation) =
        (ChannelId::new("room", 2), Operation::Erase { keep_messages: false, after: 0 });
    let change = Change { channel, actor: "ann".into(), notify: false, operation };
    Request::Erasure(ErasureRequest::Change(fence(epoch), change).into())
}

fn fenced(epoch_min: u64) -> Reply {
    Reply::Erasure(ErasureReply::Fenced { epoch_min }.into())
}

fn accepts_jwt(world: &mut World, uid: &str, issued_ms: Option<i64>) -> bool {
    let (client, _) = world.try_connect(uid, "d", 0, "eyJhbGciOiJFUzI1NiJ9.e30.c2ln");
    let until_ms = world.now.unix_ms + 60_000;
    world.complete_token_check(Ok(TokenGrant { level: 0, until_ms, issued_ms }));
    let response = world.take_output(client).remove(0);
    assert!(response["result"]["reasonCode"] == 1 || response["error"]["code"] == 2, "{response}");
    response["error"].is_null()
}

#[test]
fn jwt_must_be_issued_after_the_erasure_has_finished() {
    let (token_auth, jwt_on, raft_group_count) = (true, true, GROUP_COUNT);
    let mut world =
        World::with(Settings { raft_group_count, token_auth, jwt_on, ..Settings::default() });
    world.request_wait("ann", start(true));
    world.now.unix_ms += 9_000;
    let running_ms = world.now.unix_ms;
    for request in [claim(), finish(1)] {
        world.request_wait("ann", request);
    }
    world.restart();
    for (issued_ms, is_accepted) in
        [(None, false), (Some(running_ms), false), (Some(running_ms + 1_000), true)]
    {
        assert_eq!(accepts_jwt(&mut world, "ann", issued_ms), is_accepted, "{issued_ms:?}");
        assert!(accepts_jwt(&mut world, "bob", issued_ms));
    }
}

#[test]
fn erasure_repeats_the_visits_that_an_old_release_recorded() {
    let mut nodes = cluster();
    let advance = |epoch| {
        write("ann", ErasureCommand::Advance { epoch, uids: vec!["ann".into()], groups_done: 3 })
    };
    for request in [start(false), claim(), advance(1)] {
        nodes.request_wait(0, "ann", request);
    }
    for groups_done in [0, 3] {
        let claim = write("ann", ErasureCommand::Claim { epoch_min: EPOCH_MIN });
        let Reply::Erasure(reply) = nodes.request_wait(0, "ann", claim) else { panic!() };
        let ErasureReply::Claimed { epoch, erasures } = *reply else { panic!() };
        assert_eq!(erasures[0].groups_done, groups_done);
        nodes.request_wait(0, "ann", advance(epoch));
    }
    assert!(nodes.replicas_agree());
}

#[test]
fn group_stays_restricted_without_its_last_allowed_sender() {
    let mut nodes = cluster();
    nodes.create_group("room", &["ann", "bob", "cat"]);
    let (channel, list) = (ChannelId::new("room", 2), List::Allow);
    let (change, uids) = (ListChange::Add, vec!["ann".into(), "bob".into()]);
    nodes.request_wait(
        0,
        "room",
        Request::ChangeList { channel: channel.clone(), list, change, uids },
    );
    let clients = ["ann", "bob", "cat"].map(|uid| nodes.connect(1, uid));
    for (uid, codes) in [("ann", [13, 1, 13]), ("cat", [13, 1, 13]), ("bob", [13; 3])] {
        let unlist = ErasureStep::Unlist { channel: channel.clone(), list, uid: uid.into() };
        assert_eq!(step(&mut nodes, "room", 1, unlist), Reply::Done);
        assert_eq!(clients.map(|client| nodes.send_wait(client, "room", 2, uid).0), codes);
    }
    assert!(nodes.replicas_agree());
}

#[test]
fn logins_and_tokens_are_refused_until_the_end_even_after_a_restart() {
    let (token_auth, jwt_on, raft_group_count) = (true, true, GROUP_COUNT);
    let mut world =
        World::with(Settings { raft_group_count, token_auth, jwt_on, ..Settings::default() });
    let register =
        Request::SetToken { uid: "ann".into(), device_flag: 0, device_level: 0, token: "t".into() };
    world.request_wait("ann", register.clone());
    assert_eq!(world.request_wait("ann", start(false)), Reply::Done);
    world.restart();
    assert!(!accepts_jwt(&mut world, "ann", Some(i64::MAX)));
    assert_eq!(world.request_wait("ann", register.clone()), Reply::Rejected(Code::Ban));

    world.request_wait("ann", claim());
    assert_eq!(world.request_wait("ann", finish(1)), Reply::Done);
    assert_eq!(world.try_connect("ann", "d", 0, "t").1["error"]["code"], 2);
    assert_eq!(world.request_wait("ann", register), Reply::Done);
    assert_eq!(world.try_connect("ann", "d", 0, "t").1["result"]["reasonCode"], 1);
}

#[test]
fn finished_erasure_is_forgotten_after_30_days() {
    let mut world = World::new(1);
    for request in [start(false), claim(), finish(1)] {
        world.request_wait("ann", request);
    }
    for (passed_ms, is_forgotten) in [(30 * 86_400_000 - 1_000, false), (2_000, true)] {
        world.now.unix_ms += passed_ms;
        world.request_wait("ann", Request::Erasure(ErasureRequest::Prune(group_of("ann")).into()));
        let status = Request::Erasure(ErasureRequest::Status("ann".into()).into());
        let none = Reply::Erasure(ErasureReply::Status(None).into());
        assert_eq!(world.request_wait("ann", status) == none, is_forgotten);
    }
}

#[test]
fn stale_job_cannot_touch_a_new_registration() {
    let mut nodes = cluster();
    let sessions = [0, 1, 2].map(|node| nodes.connect_as(node, "ann", &node.to_string()));
    nodes.request_wait(0, "ann", start(false));
    assert!(sessions.iter().all(|session| nodes.closed.contains(session)));
    for leader in [1, 2] {
        nodes.lead(group_of("ann"), leader);
        nodes.run();
        nodes.request_wait(leader, "ann", claim());
    }
    assert_eq!(nodes.request_wait(1, "ann", finish(1)), fenced(0));
    for _ in 0..2 {
        assert_eq!(step(&mut nodes, "room", 2, ErasureStep::Seal), Reply::Done);
    }
    assert_eq!(nodes.request_wait(2, "ann", finish(2)), Reply::Done);

    nodes.create_group("room", &["ann"]);
    let ann = nodes.connect(0, "ann");
    for epoch in [1, 2] {
        let (channel, uid) = (ChannelId::new("room", 2), "ann".into());
        let unlist = ErasureStep::Unlist { channel, list: List::Members, uid };
        assert_eq!(step(&mut nodes, "room", 1, ErasureStep::Seal), fenced(3));
        assert_eq!(step(&mut nodes, "room", epoch, unlist), fenced(3));
        assert_eq!(nodes.request_wait(1, "room", erase_from_room(epoch)), fenced(3));
        assert_eq!(nodes.request_wait(1, "ann", finish(epoch)), fenced(0));
    }
    assert_eq!(nodes.send_wait(ann, "room", 2, "1"), (1, 1));
    assert!(nodes.replicas_agree());
}

#[test]
fn drain_waits_for_a_change_that_preceded_the_seal() {
    let mut world = World::new(2);
    world.api_send("ann", ChannelId::new("room", 2), "1");
    world.hold_reads = true;
    world.request("room", erase_from_room(1));
    world.run();
    let drain = ErasureRequest::Drain { raft_group: group_of("room"), source: group_of("ann") };
    let drain = Request::Erasure(drain.into());
    assert_eq!(world.request_wait("room", drain.clone()), Reply::Failed(Failure::Busy));
    world.release_reads();
    assert_eq!(world.request_wait("room", drain), Reply::Done);
}

#[test]
fn repeated_start_restarts_only_to_delete_kept_messages() {
    for (first, second, expected) in
        [(true, true, Reply::Done), (false, true, Reply::Done), (true, false, fenced(0))]
    {
        let mut world = World::new(1);
        for request in [start(first), claim(), start(second)] {
            world.request_wait("ann", request);
        }
        assert_eq!(world.request_wait("ann", finish(1)), expected);
    }
}

#[test]
fn next_direct_message_recreates_a_detached_conversation() {
    let positions = |nodes: &mut Nodes| {
        let reply = nodes.request_wait(0, "ann", Request::Conversations { uid: "ann".into() });
        let Reply::Conversations(rows) = reply else { panic!("{reply:?}") };
        rows.iter().map(|(_, row)| row.read_to).collect::<Vec<u64>>()
    };
    for (to, id, kind) in [("ann", &*person_channel("ann", "bob"), 1), ("ann|a", "ann|a", 3)] {
        let mut nodes = cluster();
        let (bob, channel) = (nodes.connect(1, "bob"), ChannelId::new(id, kind));
        if kind == 3 {
            let (list, change, uids) = (List::Members, ListChange::Add, vec!["bob".into()]);
            let add_bob = Request::ChangeList { channel: channel.clone(), list, change, uids };
            assert_eq!(nodes.request_wait(0, id, add_bob), Reply::Done);
        }
        nodes.send_wait(bob, to, kind, "1");
        let detach = ErasureStep::Detach { channel: channel.clone(), uid: "ann".into() };
        step(&mut nodes, id, 1, detach);
        let unlist = ErasureStep::Unlist { channel, list: List::Recipients, uid: "ann".into() };
        step(&mut nodes, id, 1, unlist);
        assert!(positions(&mut nodes).is_empty());
        nodes.send_wait(bob, to, kind, "2");
        assert_eq!(positions(&mut nodes), [1], "{id}");
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn clearing_own_lists_revokes_send_permits() {
    let mut nodes = Nodes::with(&[2, 1, 3], 3, GROUP_COUNT, |s| s.person_allow_off = false);
    let (channel, uids) = (ChannelId::new("ann", 1), vec!["bob".into()]);
    let clear = ErasureStep::ClearLists { channel: channel.clone() };
    let allow = Request::ChangeList { channel, list: List::Allow, change: ListChange::Add, uids };
    nodes.request_wait(0, "ann", allow);
    let bob = nodes.connect(1, "bob");
    assert_eq!(["1", "2"].map(|number| nodes.send_wait(bob, "ann", 1, number).0), [1, 1]);
    assert_eq!(step(&mut nodes, "ann", 1, clear), Reply::Done);
    assert_eq!(nodes.send_wait(bob, "ann", 1, "3").0, 13);
}

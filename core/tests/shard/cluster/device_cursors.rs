//! Per-device command message cursors in a cluster: each device gets every message exactly once.

use crate::{nodes::Nodes, world::api_message};
use jindou_core::{
    entry::{DeviceAction, DeviceChange},
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, person_channel},
        message::flag,
    },
    protocol::reason_code::Code,
    request::{ApiSend, Reply, Request},
};

/// The limit on a user's devices with their own cursors.
const DEVICES_MAX: usize = 16;

fn three_nodes() -> Nodes {
    let mut nodes = Nodes::new(&[2, 1, 3], 3, 8);
    nodes.create_group("g", &["ann", "bob"]);
    nodes
}

/// Sends a backend command message to a group channel and returns its seq.
fn command(nodes: &mut Nodes, group: &str, from: &str) -> u64 {
    command_to(nodes, &ChannelId::new(format!("{group}____cmd"), 2), from)
}

fn command_to(nodes: &mut Nodes, channel: &ChannelId, from: &str) -> u64 {
    let send = ApiSend {
        flags: flag::SYNC_ONCE,
        ..api_message(channel.clone(), from, format!("{}", nodes.stored(channel).len()), "x")
    };
    match nodes.request_wait(0, &channel.id, Request::Send(Box::new(send))) {
        Reply::Sent { seq, code: Code::Success, .. } => seq,
        other => panic!("{other:?}"),
    }
}

fn change(nodes: &mut Nodes, node: usize, device: &str, action: DeviceAction) -> Reply {
    let (uid, device_id) = ("bob".into(), device.into());
    let change = Box::new(DeviceChange { uid, device_id, action });
    nodes.request_wait(node, "bob", Request::ChangeDevice(change))
}

/// Fetches for one of Bob's devices. Returns each message as `channel seq`.
fn fetch(nodes: &mut Nodes, node: usize, device: &str) -> Vec<String> {
    let request = Request::CommandPositions { uid: "bob".into(), device_id: device.into() };
    let mut reply = nodes.request_wait(node, "bob", request.clone());
    if reply == Reply::Done {
        reply = nodes.request_wait(node, "bob", request);
    }
    let Reply::CommandPositions(positions) = reply else { panic!("{reply:?}") };
    let (mut fetched, mut marked) = (Vec::new(), Vec::new());
    for (channel, position) in positions {
        let last = u64::try_from(nodes.stored(&channel).len()).unwrap();
        let missing = (1..=last).filter(|seq| !position.has(*seq));
        let name = channel.id.trim_end_matches("____cmd");
        fetched.extend(missing.map(|seq| format!("{name} {seq}")));
        if last > position.read_to {
            marked.push((channel, last));
        }
    }
    let action = DeviceAction::MarkFetched { positions: marked };
    assert_eq!(change(nodes, node, device, action), Reply::Done);
    fetched
}

fn ack_fetched(nodes: &mut Nodes, node: usize, device: &str) {
    assert_eq!(change(nodes, node, device, DeviceAction::AckFetched), Reply::Done);
}

fn fetch_and_ack(nodes: &mut Nodes, device: &str) -> Vec<String> {
    let fetched = fetch(nodes, 0, device);
    ack_fetched(nodes, 1, device);
    fetched
}

/// Bob's user-level cursors, which apply to callers that name no device.
fn user_positions(nodes: &mut Nodes) -> Vec<u64> {
    let reply = nodes.request_wait(2, "bob", Request::CommandConversations { uid: "bob".into() });
    let Reply::Conversations(rows) = reply else { panic!("{reply:?}") };
    rows.iter().map(|(_, row)| row.read_to).collect()
}

fn assert_replicas_agree(nodes: &mut Nodes) {
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn each_device_gets_every_command_once() {
    let mut nodes = three_nodes();
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), [""; 0]);
    command(&mut nodes, "g", "ann");
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch(&mut nodes, 0, "phone"), ["g 1", "g 2"]);
    assert_eq!(fetch(&mut nodes, 1, "phone"), ["g 1", "g 2"], "nothing is acknowledged yet");
    ack_fetched(&mut nodes, 2, "phone");
    // A channel created later, whose first messages one device fetches before the other.
    nodes.create_group("h", &["ann", "bob"]);
    command(&mut nodes, "h", "ann");
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["h 1"]);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), [""; 0]);
    command(&mut nodes, "h", "ann");
    assert_eq!(fetch(&mut nodes, 0, "desktop"), ["g 1", "g 2", "h 1", "h 2"]);
    let raft_group = nodes.raft_group_of("bob");
    let next = (nodes.leaders[&raft_group] + 1) % 3;
    nodes.lead(raft_group, next);
    nodes.run();
    ack_fetched(&mut nodes, 2, "desktop");
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["h 2"]);
    assert_replicas_agree(&mut nodes);
}

/// Acknowledges the first commands of `g`, as a master device does.
fn ack_as_master(nodes: &mut Nodes, count: u64) {
    for seq in 1..=count {
        let (uid, channel) = ("bob".into(), ChannelId::new("g____cmd", 2));
        let ack = Request::AckNextCommand { uid, channel, seq };
        assert_eq!(nodes.request_wait(2, "bob", ack), Reply::Done);
    }
}

#[test]
fn new_device_starts_at_position_of_other_devices() {
    let mut nodes = three_nodes();
    for _ in 0..3 {
        command(&mut nodes, "g", "ann");
    }
    ack_as_master(&mut nodes, 2);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 3"]);
    assert_eq!(user_positions(&mut nodes), [3]);
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), [""; 0]);
    // A slave's RECVACK does not advance the user's cursor, but a new device still skips that
    // message.
    let phone = nodes.connect_as(1, "bob", "phone");
    command(&mut nodes, "g", "ann");
    assert_eq!(nodes.receive(phone).1.len(), 1);
    nodes.run();
    assert_eq!(user_positions(&mut nodes), [3]);
    assert_eq!(fetch_and_ack(&mut nodes, "tablet"), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), ["g 4"]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn pushed_messages_are_not_fetched_again() {
    let mut nodes = three_nodes();
    fetch_and_ack(&mut nodes, "phone");
    fetch_and_ack(&mut nodes, "desktop");
    command(&mut nodes, "g", "ann");
    command(&mut nodes, "g", "ann");
    let phone = nodes.connect_as(1, "bob", "phone");
    for _ in 0..2 {
        command(&mut nodes, "g", "ann");
        nodes.receive(phone);
        nodes.run();
    }
    // Messages from before the login remain fetchable, even if a master device advances the user's
    // cursor.
    ack_as_master(&mut nodes, 4);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 1", "g 2"]);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), ["g 1", "g 2", "g 3", "g 4"]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn sessions_learn_of_registration_before_reply() {
    let mut nodes = three_nodes();
    let (raft_group, phone) = (nodes.raft_group_of("bob"), nodes.connect_as(1, "bob", "phone"));
    command(&mut nodes, "g", "ann");
    nodes.advance(3_000);
    let written = nodes.log_len(raft_group);
    nodes.receive(phone);
    nodes.run();
    command(&mut nodes, "g", "ann");
    nodes.receive(phone);
    nodes.run();
    assert_eq!(nodes.log_len(raft_group), written, "an unregistered device causes no writes");
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 1", "g 2"]);
    command(&mut nodes, "g", "ann");
    nodes.receive(phone);
    nodes.run();
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), [""; 0]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn device_gets_messages_only_during_membership() {
    let mut nodes = three_nodes();
    fetch_and_ack(&mut nodes, "phone");
    fetch_and_ack(&mut nodes, "desktop");
    let members = |nodes: &mut Nodes, change| {
        let (channel, list) = (ChannelId::new("g", 2), List::Members);
        let request = Request::ChangeList { channel, list, change, uids: vec!["bob".into()] };
        assert_eq!(nodes.request_wait(0, "g", request), Reply::Done);
    };
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 1"]);
    members(&mut nodes, ListChange::Remove);
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), [""; 0]);
    members(&mut nodes, ListChange::Add);
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 3"]);
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), ["g 3"]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn first_message_reaches_senders_other_devices() {
    let mut nodes = three_nodes();
    fetch_and_ack(&mut nodes, "desktop");
    let pair = ChannelId::new(format!("{}____cmd", person_channel("ann", "bob")), 1);
    command_to(&mut nodes, &pair, "bob");
    command(&mut nodes, "g", "bob");
    let own = pair.id.trim_end_matches("____cmd");
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), [format!("{own} 1"), "g 1".to_owned()]);
    assert_eq!(user_positions(&mut nodes), [1, 1]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn user_level_fetch_is_unaffected_by_device_fetch() {
    let mut nodes = three_nodes();
    fetch_and_ack(&mut nodes, "phone");
    for _ in 0..3 {
        command(&mut nodes, "g", "ann");
    }
    let channel = ChannelId::new("g____cmd", 2);
    let mark_fetched = Request::MarkFetched { uid: "bob".into(), positions: vec![(channel, 2)] };
    assert_eq!(nodes.request_wait(0, "bob", mark_fetched), Reply::Done);
    assert_eq!(fetch(&mut nodes, 0, "phone"), ["g 1", "g 2", "g 3"]);
    let taken = nodes.request_wait(1, "bob", Request::AckFetched { uid: "bob".into() });
    assert_eq!((taken, user_positions(&mut nodes)), (Reply::Done, vec![2]));
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), ["g 1", "g 2", "g 3"]);
    assert_eq!(user_positions(&mut nodes), [3]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn least_recently_used_device_is_evicted() {
    let mut nodes = three_nodes();
    let names: Vec<String> = (0..=DEVICES_MAX).map(|n| format!("d{n}")).collect();
    for name in &names[..DEVICES_MAX] {
        fetch_and_ack(&mut nodes, name);
    }
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_ack(&mut nodes, "d0"), ["g 1"]);
    // This evicts d1, the least recently used device, which then registers as new.
    assert_eq!(fetch_and_ack(&mut nodes, &names[DEVICES_MAX]), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "d3"), ["g 1"]);
    assert_eq!(fetch_and_ack(&mut nodes, "d1"), [""; 0]);
    assert_eq!(fetch_and_ack(&mut nodes, "d2"), [""; 0]);
    assert_replicas_agree(&mut nodes);
    assert_eq!(nodes.command_devices("bob").len(), DEVICES_MAX);
}

#[test]
fn device_cursors_survive_restart() {
    let mut nodes = three_nodes();
    fetch_and_ack(&mut nodes, "phone");
    fetch_and_ack(&mut nodes, "desktop");
    command(&mut nodes, "g", "ann");
    fetch_and_ack(&mut nodes, "phone");
    for node in 0..3 {
        nodes.transfer_leadership_from(node);
        nodes.kill(node);
        nodes.start(node);
        nodes.run();
    }
    assert_eq!(fetch_and_ack(&mut nodes, "desktop"), ["g 1"]);
    assert_eq!(fetch_and_ack(&mut nodes, "phone"), [""; 0]);
    assert_replicas_agree(&mut nodes);
}

#[test]
fn skipping_acknowledges_nothing_else() {
    let mut nodes = three_nodes();
    nodes.create_group("h", &["ann", "bob"]);
    for group in ["g", "g", "g", "h"] {
        command(&mut nodes, group, "ann");
    }
    assert_eq!(fetch(&mut nodes, 0, "desktop"), fetch(&mut nodes, 0, "phone"));
    let skip = DeviceAction::Skip { channel: ChannelId::new("g____cmd", 2), seq: 2 };
    assert_eq!(change(&mut nodes, 1, "phone", skip), Reply::Done);
    assert_eq!(fetch(&mut nodes, 2, "phone"), ["g 3", "h 1"]);
    assert_eq!(fetch(&mut nodes, 2, "desktop").len(), 4);
    assert_replicas_agree(&mut nodes);
}

//! Per-device command message cursors in a cluster: each device gets every message exactly once.

use crate::nodes::Nodes;
use jindou_core::{
    channel_info::{List, ListChange},
    code::Code,
    entry::{DeviceAction, DeviceChange},
    id::{ChannelId, person_channel},
    message::flag,
    request::{ApiSend, Reply, Request},
};

/// The limit on a user's devices with their own cursors.
const DEVICES_MAX: usize = 16;

fn three() -> Nodes {
    let mut nodes = Nodes::new(&[2, 1, 3], 3, 8);
    nodes.group("g", &["ann", "bob"]);
    nodes
}

/// Sends a backend command message to a group channel and returns its seq.
fn command(nodes: &mut Nodes, group: &str, from: &str) -> u64 {
    command_to(nodes, &ChannelId::new(format!("{group}____cmd"), 2), from)
}

fn command_to(nodes: &mut Nodes, channel: &ChannelId, from: &str) -> u64 {
    let send = ApiSend {
        channel: channel.clone(),
        shown: None,
        from: from.into(),
        client_msg_no: format!("{}", nodes.stored(channel).len()).into(),
        flags: flag::SYNC_ONCE,
        setting: 0,
        expire: 0,
        recipients: None,
        payload: "x".into(),
    };
    match nodes.ask_wait(0, &channel.id, Request::Send(Box::new(send))) {
        Reply::Sent { seq, code: Code::Success, .. } => seq,
        other => panic!("{other:?}"),
    }
}

fn change(nodes: &mut Nodes, node: usize, device: &str, action: DeviceAction) -> Reply {
    let (uid, device_id) = ("bob".into(), device.into());
    let change = Box::new(DeviceChange { uid, device_id, action });
    nodes.ask_wait(node, "bob", Request::ChangeDevice(change))
}

/// Fetches for one of Bob's devices. Returns each message as `channel seq`.
fn fetch(nodes: &mut Nodes, node: usize, device: &str) -> Vec<String> {
    let request = Request::CommandPositions { uid: "bob".into(), device_id: device.into() };
    let mut reply = nodes.ask_wait(node, "bob", request.clone());
    if reply == Reply::Done {
        reply = nodes.ask_wait(node, "bob", request);
    }
    let Reply::CommandPositions(positions) = reply else { panic!("{reply:?}") };
    let (mut fetched, mut marked) = (Vec::new(), Vec::new());
    for (channel, position) in positions {
        let last = u64::try_from(nodes.stored(&channel).len()).unwrap();
        let news = (1..=last).filter(|seq| !position.has(*seq));
        let name = channel.id.trim_end_matches("____cmd");
        fetched.extend(news.map(|seq| format!("{name} {seq}")));
        if last > position.read_to {
            marked.push((channel, last));
        }
    }
    let action = DeviceAction::MarkFetched { positions: marked };
    assert_eq!(change(nodes, node, device, action), Reply::Done);
    fetched
}

fn take(nodes: &mut Nodes, node: usize, device: &str) {
    assert_eq!(change(nodes, node, device, DeviceAction::AckFetched), Reply::Done);
}

fn fetch_and_take(nodes: &mut Nodes, device: &str) -> Vec<String> {
    let fetched = fetch(nodes, 0, device);
    take(nodes, 1, device);
    fetched
}

/// Bob's user-level cursors, which apply to callers that name no device.
fn of_user(nodes: &mut Nodes) -> Vec<u64> {
    let reply = nodes.ask_wait(2, "bob", Request::CommandConversations { uid: "bob".into() });
    let Reply::Conversations(rows) = reply else { panic!("{reply:?}") };
    rows.iter().map(|(_, row)| row.read_to).collect()
}

fn agree(nodes: &mut Nodes) {
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn each_device_gets_every_command_once() {
    let mut nodes = three();
    assert_eq!(fetch_and_take(&mut nodes, "phone"), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), [""; 0]);
    command(&mut nodes, "g", "ann");
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch(&mut nodes, 0, "phone"), ["g 1", "g 2"]);
    assert_eq!(fetch(&mut nodes, 1, "phone"), ["g 1", "g 2"], "nothing is acknowledged yet");
    take(&mut nodes, 2, "phone");
    // A channel created later, whose first messages one device fetches before the other.
    nodes.group("h", &["ann", "bob"]);
    command(&mut nodes, "h", "ann");
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["h 1"]);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), [""; 0]);
    command(&mut nodes, "h", "ann");
    assert_eq!(fetch(&mut nodes, 0, "desktop"), ["g 1", "g 2", "h 1", "h 2"]);
    let slot = nodes.slot_of("bob");
    let next = (nodes.leaders[&slot] + 1) % 3;
    nodes.lead(slot, next);
    nodes.run();
    take(&mut nodes, 2, "desktop");
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["h 2"]);
    agree(&mut nodes);
}

#[test]
fn a_device_that_comes_anew_begins_where_the_others_are() {
    let mut nodes = three();
    for _ in 0..3 {
        command(&mut nodes, "g", "ann");
    }
    let ack =
        Request::AckCommand { uid: "bob".into(), channel: ChannelId::new("g____cmd", 2), seq: 2 };
    assert_eq!(nodes.ask_wait(0, "bob", ack), Reply::Done);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 3"]);
    assert_eq!(of_user(&mut nodes), [3]);
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), [""; 0]);
    // A slave's RECVACK does not advance the user's cursor, but a new device still skips that
    // message.
    let phone = nodes.connect_as(1, "bob", "phone");
    command(&mut nodes, "g", "ann");
    assert_eq!(nodes.listen(phone).1.len(), 1);
    nodes.run();
    assert_eq!(of_user(&mut nodes), [3]);
    assert_eq!(fetch_and_take(&mut nodes, "tablet"), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), ["g 4"]);
    agree(&mut nodes);
}

#[test]
fn what_was_pushed_to_a_device_is_not_fetched_by_it() {
    let mut nodes = three();
    fetch_and_take(&mut nodes, "phone");
    fetch_and_take(&mut nodes, "desktop");
    command(&mut nodes, "g", "ann");
    command(&mut nodes, "g", "ann");
    let phone = nodes.connect_as(1, "bob", "phone");
    for _ in 0..2 {
        command(&mut nodes, "g", "ann");
        nodes.listen(phone);
        nodes.run();
    }
    // Messages from before the login remain fetchable, even if a master device advances the user's
    // cursor.
    let (uid, channel) = ("bob".into(), ChannelId::new("g____cmd", 2));
    let ack = Request::AckCommand { uid, channel, seq: 4 };
    assert_eq!(nodes.ask_wait(2, "bob", ack), Reply::Done);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 1", "g 2"]);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), ["g 1", "g 2", "g 3", "g 4"]);
    agree(&mut nodes);
}

#[test]
fn sessions_learn_that_their_device_is_known_before_it_has_its_answer() {
    let mut nodes = three();
    let (slot, phone) = (nodes.slot_of("bob"), nodes.connect_as(1, "bob", "phone"));
    command(&mut nodes, "g", "ann");
    nodes.advance(3_000);
    let written = nodes.log_len(slot);
    nodes.listen(phone);
    nodes.run();
    command(&mut nodes, "g", "ann");
    nodes.listen(phone);
    nodes.run();
    assert_eq!(nodes.log_len(slot), written, "an unregistered device causes no writes");
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 1", "g 2"]);
    command(&mut nodes, "g", "ann");
    nodes.listen(phone);
    nodes.run();
    assert_eq!(fetch_and_take(&mut nodes, "phone"), [""; 0]);
    agree(&mut nodes);
}

#[test]
fn a_device_gets_commands_from_joining_to_leaving() {
    let mut nodes = three();
    fetch_and_take(&mut nodes, "phone");
    fetch_and_take(&mut nodes, "desktop");
    let members = |nodes: &mut Nodes, change| {
        let (channel, list) = (ChannelId::new("g", 2), List::Members);
        let request = Request::ChangeList { channel, list, change, uids: vec!["bob".into()] };
        assert_eq!(nodes.ask_wait(0, "g", request), Reply::Done);
    };
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 1"]);
    members(&mut nodes, ListChange::Remove);
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), [""; 0]);
    members(&mut nodes, ListChange::Add);
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 3"]);
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), ["g 3"]);
    agree(&mut nodes);
}

#[test]
fn the_first_command_that_a_user_sends_reaches_its_other_devices() {
    let mut nodes = three();
    fetch_and_take(&mut nodes, "desktop");
    let pair = ChannelId::new(format!("{}____cmd", person_channel("ann", "bob")), 1);
    command_to(&mut nodes, &pair, "bob");
    command(&mut nodes, "g", "bob");
    let own = pair.id.trim_end_matches("____cmd");
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), [format!("{own} 1"), "g 1".to_owned()]);
    assert_eq!(of_user(&mut nodes), [1, 1]);
    agree(&mut nodes);
}

#[test]
fn without_a_device_all_is_as_before_whatever_devices_do() {
    let mut nodes = three();
    fetch_and_take(&mut nodes, "phone");
    for _ in 0..3 {
        command(&mut nodes, "g", "ann");
    }
    let channel = ChannelId::new("g____cmd", 2);
    let mark_fetched = Request::MarkFetched { uid: "bob".into(), positions: vec![(channel, 2)] };
    assert_eq!(nodes.ask_wait(0, "bob", mark_fetched), Reply::Done);
    assert_eq!(fetch(&mut nodes, 0, "phone"), ["g 1", "g 2", "g 3"]);
    let taken = nodes.ask_wait(1, "bob", Request::AckFetched { uid: "bob".into() });
    assert_eq!((taken, of_user(&mut nodes)), (Reply::Done, vec![2]));
    assert_eq!(fetch_and_take(&mut nodes, "phone"), ["g 1", "g 2", "g 3"]);
    assert_eq!(of_user(&mut nodes), [3]);
    agree(&mut nodes);
}

#[test]
fn the_devices_that_asked_last_are_kept() {
    let mut nodes = three();
    let names: Vec<String> = (0..=DEVICES_MAX).map(|n| format!("d{n}")).collect();
    for name in &names[..DEVICES_MAX] {
        fetch_and_take(&mut nodes, name);
    }
    command(&mut nodes, "g", "ann");
    assert_eq!(fetch_and_take(&mut nodes, "d0"), ["g 1"]);
    // This evicts d1, the least recently used device, which then registers as new.
    assert_eq!(fetch_and_take(&mut nodes, &names[DEVICES_MAX]), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "d3"), ["g 1"]);
    assert_eq!(fetch_and_take(&mut nodes, "d1"), [""; 0]);
    assert_eq!(fetch_and_take(&mut nodes, "d2"), [""; 0]);
    agree(&mut nodes);
    assert_eq!(nodes.command_devices("bob").len(), DEVICES_MAX);
}

#[test]
fn a_node_that_starts_again_knows_the_devices() {
    let mut nodes = three();
    fetch_and_take(&mut nodes, "phone");
    fetch_and_take(&mut nodes, "desktop");
    command(&mut nodes, "g", "ann");
    fetch_and_take(&mut nodes, "phone");
    for node in 0..3 {
        nodes.lead_elsewhere(node);
        nodes.kill(node);
        nodes.start(node);
        nodes.run();
    }
    assert_eq!(fetch_and_take(&mut nodes, "desktop"), ["g 1"]);
    assert_eq!(fetch_and_take(&mut nodes, "phone"), [""; 0]);
    agree(&mut nodes);
}

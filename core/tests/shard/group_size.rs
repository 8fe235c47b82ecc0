//! A group message writes the same number of bytes for any group size, while every member's unread
//! count stays exact (G10).
//!
//! `cargo test -p jindou-core --test shard group_size -- --nocapture` prints the sizes.

use crate::world::World;
use jindou_core::{
    model::{id::ChannelId, row::SummaryQuery},
    request::{Reply, Request},
};

const MESSAGES: u64 = 1_000;

/// Log and row bytes written for [`MESSAGES`] messages to a group of this size.
fn written(member_count: usize) -> (usize, usize) {
    let mut world = World::new(1);
    let members: Vec<String> = (0..member_count).map(|n| format!("member-{n}")).collect();
    world.create_group("g", &members.iter().map(String::as_str).collect::<Vec<_>>());
    let sender = world.connect("member-0");
    // The first message gives every member a conversation, once.
    assert_eq!(world.send_wait(sender, "g", 2, "first").1, 1);
    let before = world.written;
    for number in 0..MESSAGES {
        world.send_wait(sender, "g", 2, &format!("{number:04}"));
    }
    let written = (world.written.0 - before.0, world.written.1 - before.1);
    // An offline member's unread count is derived from two rows that no message updates.
    let offline_uid = members.last().expect("a member");
    let channel = ChannelId::new("g", 2);
    let row = *world
        .store()
        .conversations()
        .get(&(offline_uid.as_str().into(), channel.clone()))
        .unwrap();
    let (after, read_to) = (row.read_to, row.read_to);
    let query = SummaryQuery { channel: channel.clone(), after, count_max: 0, read_to };
    let request = Request::Summaries { uid: offline_uid.as_str().into(), items: vec![query] };
    let Reply::Summaries(summaries) = world.request_wait("g", request) else {
        panic!("no summaries")
    };
    let summary = summaries.first().unwrap();
    assert_eq!(summary.last_seq - row.read_to.max(summary.own_seq), MESSAGES + 1);
    written
}

#[test]
fn write_volume_is_independent_of_group_size() {
    let small = written(10);
    for member_count in [10, 1_000, 10_000] {
        let (log, rows) = written(member_count);
        println!("{MESSAGES} messages, {member_count} members: {log} B of log, {rows} B of rows");
        assert_eq!((log, rows), small, "{member_count} members");
    }
}

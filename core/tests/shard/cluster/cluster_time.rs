//! A leader that has not compared its clock with the others yet.

use jindou_core::{
    effect::Event,
    model::{cluster_time::ClusterTime, id::ChannelId},
    request::{Reply, Request, Target},
};

use crate::nodes::Nodes;

#[test]
fn slow_leader_waits_for_the_time_and_does_not_backdate() {
    const OFFSET_MS: i64 = 1_800_000_000_000;
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 8);
    nodes.create_group("room", &["ann"]);
    let (ann, leader) = (nodes.connect(0, "ann"), nodes.leaders[&nodes.raft_group_of("room")]);
    nodes.event(leader, 0, Event::ClusterTime(ClusterTime::Unknown));
    nodes.send(ann, "room", 2, "1");
    let channel = ChannelId::new("room", 2);
    let read = Request::Messages { channel, first: 1, last: 1, count_max: 1, from_start: true };
    let token = nodes.request(0, Target::Id("room".into()), read.clone());
    nodes.advance(300);
    assert!(nodes.receive(ann).0.is_empty() && nodes.take_reply(token).is_none());

    let (lower_ms, upper_ms, limit_ms) = (OFFSET_MS, OFFSET_MS, OFFSET_MS);
    let time = ClusterTime::Medians { lower_ms, upper_ms, limit_ms, has_age_limit: false };
    nodes.event(leader, 0, Event::ClusterTime(time));
    nodes.advance(300);
    assert!(matches!(nodes.take_reply(token), Some(Reply::Messages(_))));
    let Reply::Messages(messages) = nodes.request_wait(0, "room", read) else { panic!() };
    assert!(messages[0].timestamp >= OFFSET_MS / 1_000);
}

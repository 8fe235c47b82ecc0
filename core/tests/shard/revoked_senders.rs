//! A sender loses permission between two transmissions of one message (G4, G5).

use jindou_core::{
    model::{
        channel_info::{List, ListChange, kind},
        id::ChannelId,
    },
    request::{Reply, Request, Target},
};

use crate::nodes::{Client, Nodes};

const EDGE: usize = 3;

fn group() -> ChannelId {
    ChannelId::new("g", kind::GROUP)
}

fn deny() -> Request {
    let uids = vec!["ann".into()];
    Request::ChangeList { channel: group(), list: List::Deny, change: ListChange::Add, uids }
}

/// Node 0 leads only the group, and its member is on a node without replicas.
fn cluster() -> (Nodes, Client) {
    let mut nodes = Nodes::new(&[1; 4], 3, 8);
    nodes.transfer_leadership_from(0);
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann"]);
    let ann = nodes.connect(EDGE, "ann");
    (nodes, ann)
}

#[test]
fn stored_message_is_acknowledged_after_its_response_was_lost() {
    for leader in [0, 1] {
        let (mut nodes, ann) = cluster();
        nodes.hold_commits = true;
        nodes.send(ann, "g", kind::GROUP, "a");
        nodes.run();
        nodes.cut(0, EDGE);
        nodes.release_commits();
        assert_eq!(nodes.request_wait(0, "g", deny()), Reply::Done);
        nodes.lead(nodes.raft_group_of("g"), leader);
        nodes.heal_all();
        nodes.advance(500);
        assert_eq!(nodes.receive(ann).0, [("a".to_owned(), 1, 1)], "G5");
        assert_eq!(nodes.send_wait(ann, "g", kind::GROUP, "a"), (1, 1), "G4");
        assert_eq!(nodes.send_wait(ann, "g", kind::GROUP, "b"), (4, 0));
        assert_eq!(nodes.stored(&group()), ["a"]);
    }
}

#[test]
fn uncommitted_message_has_an_unknown_outcome() {
    let (mut nodes, ann) = cluster();
    nodes.hold_commits = true;
    nodes.request(0, Target::Id("g".into()), deny());
    nodes.run();
    nodes.send(ann, "g", kind::GROUP, "a");
    nodes.run();
    nodes.commit_oldest(nodes.raft_group_of("g"));
    nodes.run();
    nodes.cut(0, EDGE);
    nodes.heal_all();
    nodes.advance(500);
    assert_eq!(nodes.receive(ann).0, [("a".to_owned(), 15, 0)], "G5");
    nodes.release_commits();
    nodes.run();
    assert_eq!(nodes.send_wait(ann, "g", kind::GROUP, "a"), (1, 1), "G4");
}

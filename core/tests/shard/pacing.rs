//! A channel slows down for most of its recipients, but not for a few (G18).

use jindou_core::effect::Event;

use crate::nodes::{Client, Nodes};

fn set_backlogged(nodes: &mut Nodes, clients: &[Client], is_backlogged: bool) {
    for client in clients {
        nodes.event(0, 0, Event::Backlogged { conn: client.conn, is_backlogged });
    }
}

/// Ann has written to the group "g" of 200 members. The first `backlogged` of the online ones lag.
fn after_send(online: usize, backlogged: usize) -> (Nodes, Client, Vec<Client>) {
    let mut nodes = Nodes::new(&[1], 1, 4);
    let uids: Vec<String> = (0..200).map(|number| format!("u{number}")).collect();
    let members: Vec<&str> = uids.iter().map(String::as_str).chain(["ann"]).collect();
    nodes.create_group("g", &members);
    nodes.create_group("healthy", &members[backlogged..]);
    let ann = nodes.connect(0, "ann");
    let clients: Vec<Client> = uids[..online].iter().map(|uid| nodes.connect(0, uid)).collect();
    set_backlogged(&mut nodes, &clients[..backlogged], true);
    nodes.send(ann, "g", 2, "first");
    nodes.advance(100);
    (nodes, ann, clients)
}

#[test]
fn only_a_backlogged_majority_delays_a_message_and_not_for_long() {
    for (online, backlogged, delayed) in [(64, 30, 0), (64, 32, 1), (8, 7, 0), (9, 8, 1)] {
        let (mut nodes, _, clients) = after_send(online, backlogged);
        let mut count_after = |ms| {
            nodes.advance(ms);
            nodes.receive(clients[online - 1]).1.len()
        };
        let counts = (count_after(200), count_after(300));
        assert_eq!(counts, (1 - delayed, delayed), "{backlogged} of {online}");
    }
}

#[test]
fn paced_channel_delays_no_other_and_resumes_with_its_readers() {
    let (mut nodes, ann, clients) = after_send(64, 40);
    nodes.send(ann, "healthy", 2, "second");
    nodes.run();
    assert_eq!([0, 63].map(|at| nodes.receive(clients[at]).1.len()), [0, 1]);
    set_backlogged(&mut nodes, &clients[..20], false);
    nodes.advance(10);
    assert!(clients[..40].iter().all(|client| nodes.receive(*client).1.len() == 1));
}

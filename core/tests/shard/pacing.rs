//! A reader that keeps up never waits for a slow one (G18).

use jindou_core::effect::{Event, Lag};

use crate::nodes::{Client, Nodes};

/// A group "g" of 200 members, with a sender and some readers.
struct Group {
    nodes: Nodes,
    ann: Client,
}

impl Group {
    fn new() -> Self {
        let mut nodes = Nodes::new(&[1], 1, 4);
        let uids: Vec<String> = (0..200).map(|number| format!("u{number}")).collect();
        let members: Vec<&str> = uids.iter().map(String::as_str).chain(["ann"]).collect();
        nodes.create_group("g", &members);
        nodes.create_group("other", &members[100..]);
        let ann = nodes.connect(0, "ann");
        Self { nodes, ann }
    }

    /// Connects this many devices of each of these members.
    fn connect(&mut self, members: std::ops::Range<usize>, devices: usize) -> Vec<Client> {
        let all = members.flat_map(|member| (0..devices).map(move |device| (member, device)));
        all.map(|(member, device)| {
            self.nodes.connect_as(0, &format!("u{member}"), &device.to_string())
        })
        .collect()
    }

    fn set_lag(&mut self, clients: &[Client], lag: Option<Lag>) {
        for client in clients {
            self.nodes.event(0, 0, Event::Backlogged { conn: client.conn, lag });
        }
    }

    /// Whether a message reaches this client at once.
    fn reaches(&mut self, channel: &str, client: Client) -> bool {
        self.nodes.send(self.ann, channel, 2, channel);
        self.nodes.advance(5);
        !self.nodes.receive(client).1.is_empty()
    }
}

#[test]
fn g18_one_reader_that_keeps_up_waits_for_no_other() {
    for lag in [Lag::Slow, Lag::Draining] {
        let mut group = Group::new();
        let (behind, healthy) = (group.connect(0..60, 1), group.connect(60..61, 1));
        group.set_lag(&behind, Some(lag));
        assert!(group.reaches("g", healthy[0]), "{lag:?}");
    }
}

/// The healthy readers may all be on other shards.
#[test]
fn g18_only_many_fast_users_slow_a_channel() {
    for (users, devices, lag, is_paced) in [
        (60, 1, Lag::Slow, false),
        (1, 40, Lag::Draining, false),
        (7, 6, Lag::Draining, false),
        (8, 5, Lag::Draining, true),
    ] {
        let mut group = Group::new();
        let clients = group.connect(0..users, devices);
        group.set_lag(&clients, Some(lag));
        assert_eq!(group.reaches("g", clients[0]), !is_paced, "{users} users, {lag:?}");
    }
}

#[test]
fn paced_channel_delays_no_other_and_resumes_with_its_first_reader() {
    let mut group = Group::new();
    let behind = group.connect(0..40, 1);
    group.set_lag(&behind, Some(Lag::Draining));
    assert!(!group.reaches("g", behind[0]));
    let others = group.connect(100..140, 1);
    assert!(group.reaches("other", others[0]));
    group.set_lag(&behind[..1], None);
    group.nodes.run();
    assert!(behind.iter().all(|client| group.nodes.receive(*client).1.len() == 1));
}

#[test]
fn g18_memory_shortage_slows_only_channels_whose_users_are_behind() {
    for (users, devices, is_paced) in [(3, 20, false), (39, 1, false), (40, 1, true)] {
        let mut group = Group::new();
        let healthy = group.connect(100..140, 1);
        group.connect(0..users, devices);
        group.nodes.set_congested(Some(0));
        group.set_lag(&healthy, None);
        assert_eq!(group.reaches("g", healthy[0]), !is_paced, "{users} users");
        assert!(group.reaches("other", healthy[1]));
    }
}

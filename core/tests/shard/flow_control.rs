//! Flow control and fan-out in a cluster: large groups, bursts and overload (G5, G6, G8, G9, G18).

use std::collections::BTreeSet;

use crate::nodes::{Client, Nodes};
use jindou_core::{
    memory_budget::{Budget, Queue},
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, ShardId},
        stream::{EventAction, StreamEvent, StreamKey},
        webhook_event::{WebhookEvent, webhook_flag},
    },
    request::{FlowMetrics, Reply, Request, ShardMetrics, Target},
    settings::Settings,
};

/// Node 3 has no replicas. The readers of the group "g", which node 0 leads, are connected to it.
const EDGE: usize = 3;
const SHARDS: [u16; 4] = [1, 2, 1, 1];
const READERS: usize = 12;

struct Group {
    nodes: Nodes,
    writer: Client,
    readers: Vec<Client>,
    sent: usize,
}

fn member(number: usize) -> String {
    format!("{number:032}")
}

impl Group {
    fn new(member_count: usize, change: impl Fn(&mut Settings)) -> Self {
        Self::on(Nodes::with(&SHARDS, 3, 8, change), member_count)
    }

    fn on(mut nodes: Nodes, member_count: usize) -> Self {
        nodes.lead(nodes.raft_group_of("g"), 0);
        nodes.run();
        let members: Vec<String> = (0..member_count).map(member).collect();
        let members = members.iter().map(String::as_str);
        nodes.create_group("g", &members.chain(["writer", "guest"]).collect::<Vec<_>>());
        let readers = (0..READERS).map(|n| nodes.connect(EDGE, &member(n))).collect();
        let writer = nodes.connect(2, "writer");
        nodes.advance(2_000);
        Self { nodes, writer, readers, sent: 0 }
    }

    fn send(&mut self, count: usize) {
        for _ in 0..count {
            self.sent += 1;
            self.nodes.send(self.writer, "g", 2, &self.sent.to_string());
        }
    }

    /// Passes time in turns, for situations in which the nodes never become idle.
    fn spin(&mut self, ms: u64) {
        for _ in 0..ms / 5 {
            self.nodes.tick(5);
            self.nodes.turn(usize::MAX);
        }
    }

    fn change(&mut self, change: ListChange, uid: &str) {
        let (channel, list, uids) = (ChannelId::new("g", 2), List::Members, vec![uid.into()]);
        let request = Request::ChangeList { channel, list, change, uids };
        let token = self.nodes.request(0, Target::Id("g".into()), request);
        self.spin(100);
        assert_eq!(self.nodes.take_reply(token), Some(Reply::Done));
    }

    /// Whether a stream event is accepted.
    fn append_event(&mut self, id: u64) -> bool {
        let event = StreamEvent {
            stream: StreamKey::new(ChannelId::new("g", 2), "stream"),
            display_channel_id: "g".into(),
            from: "guest".into(),
            message_id: 1,
            event_id: id.to_string().as_str().into(),
            kind: "stream.delta".into(),
            substream: "main".into(),
            visibility: "".into(),
            occurred_ms: 0,
            payload: "{}".into(),
            action: EventAction::Append("word".into()),
            claimed: true,
        };
        let token =
            self.nodes.request(0, Target::Id("g".into()), Request::StreamEvent(event.into()));
        self.spin(100);
        matches!(self.nodes.take_reply(token), Some(Reply::Event(_)))
    }

    fn seqs(&mut self, client: Client) -> Vec<u64> {
        self.nodes.receive(client).1.into_iter().map(|(_, seq)| seq).collect()
    }

    fn reasons(&mut self, client: Client) -> Vec<u64> {
        self.nodes.receive(client).0.into_iter().map(|(_, reason, _)| reason).collect()
    }

    fn assert_delivered(&mut self, count: u64) {
        for reader in self.readers.clone() {
            assert_eq!(self.seqs(reader), (1..=count).collect::<Vec<u64>>());
        }
    }

    fn stored(&self) -> Vec<String> {
        self.nodes.stored(&ChannelId::new("g", 2))
    }

    fn flow(&mut self, node: usize) -> FlowMetrics {
        self.metrics(node).flow
    }

    fn metrics(&mut self, node: usize) -> ShardMetrics {
        let token = self.nodes.request(node, Target::Shard(ShardId(0)), Request::Metrics);
        self.nodes.turn(0);
        let Some(Reply::Metrics(metrics)) = self.nodes.take_reply(token) else {
            panic!("no metrics")
        };
        *metrics
    }

    fn assert_queues_empty(&mut self) {
        self.nodes.advance(6_000);
        for node in 0..=EDGE {
            let flow = self.flow(node);
            for queue in
                [Queue::Sends, Queue::Admission, Queue::Delivery, Queue::Redelivery, Queue::Unacked]
            {
                assert_eq!(flow.usage.get(queue), 0, "{queue:?} on node {node}");
            }
            assert_eq!((flow.backlog_age_ms, flow.channels_throttled), (0, 0));
        }
    }

    /// Bytes between nodes for one message, after a member has left.
    fn bytes_per_message(&mut self) -> usize {
        self.send(1);
        self.nodes.advance(1_000);
        self.change(ListChange::Remove, &member(100));
        let before = self.nodes.link_bytes;
        self.send(1);
        self.nodes.advance(1_000);
        self.assert_delivered(2);
        self.nodes.link_bytes - before
    }
}

#[test]
fn traffic_between_nodes_does_not_depend_on_offline_members() {
    for webhook_flags in [0, webhook_flag::OFFLINE] {
        let bytes =
            |count| Group::new(count, |all| all.webhook_flags = webhook_flags).bytes_per_message();
        let (small, large) = (bytes(300), bytes(3_000));
        assert!(large <= small + small / 10 && large < 10_000, "{small} and {large} bytes");
    }
}

#[test]
fn burst_is_delivered_in_order_within_link_window() {
    let mut group = Group::new(3_000, |all| all.link_window = 8 << 10);
    group.send(200);
    for _ in 0..10 {
        // Each reset forces a retransmission, member sets included.
        for _ in 0..8 {
            let before = group.nodes.delivery_bytes;
            group.spin(5);
            let bytes = group.nodes.delivery_bytes - before;
            assert!(bytes < 96 << 10, "{bytes} bytes in one round trip");
        }
        group.nodes.cut(0, 1);
        group.nodes.heal(0, 1);
    }
    group.nodes.advance(1_000);
    assert!(group.flow(0).credit_waits > 0);
    assert_eq!(group.reasons(group.writer), [1; 200]);
    group.assert_delivered(200);
    group.assert_queues_empty();
}

#[test]
fn g18_a_flooded_channel_rejects_only_its_own_senders() {
    let mut group = Group::new(300, |all| all.channel_window_max = 8);
    let (ann, bob) = (group.nodes.connect(2, "ann"), group.nodes.connect(EDGE, "bob"));
    group.nodes.set_congested(Some(EDGE));
    group.send(100);
    group.spin(500);
    group.nodes.send(ann, "bob", 1, "1");
    group.spin(200);
    assert_eq!((group.reasons(ann), group.seqs(bob)), (vec![1], vec![1]));
    assert_eq!(group.reasons(group.writer), [1; 8]);
    group.spin(1_500);
    assert_eq!(group.reasons(group.writer), [22; 92]);
    let flow = group.flow(0);
    assert_eq!((flow.channels_throttled, flow.rejected_by_channel), (1, 92));
    assert!(flow.backlog_age_ms > 2_000);

    group.nodes.set_congested(None);
    group.send(1);
    group.nodes.advance(500);
    assert_eq!(group.stored()[7..], ["8", "101"], "G5: rejected sends are not stored");
    group.assert_delivered(9);
    group.assert_queues_empty();
}

#[test]
fn throttled_channel_is_fair_to_senders() {
    let mut group = Group::new(300, |all| all.channel_window_max = 4);
    let guest = group.nodes.connect(2, "guest");
    group.send(100);
    group.nodes.send(guest, "g", 2, "guest");
    group.nodes.advance(500);
    assert_eq!(group.stored().iter().position(|number| number == "guest"), Some(5));
    group.assert_delivered(101);
}

#[test]
fn g12_stream_events_do_not_starve_sends() {
    let mut group = Group::new(300, |all| all.channel_window_max = 2);
    group.nodes.set_congested(Some(EDGE));
    assert_eq!([1, 2, 3, 4, 5].map(|id| group.append_event(id)), [true, true, true, true, false]);
    group.send(3);
    group.spin(500);
    assert_eq!(group.reasons(group.writer), [1; 2]);

    group.nodes.set_congested(None);
    group.nodes.advance(500);
    assert_eq!(group.reasons(group.writer), [1]);
    assert!(group.append_event(5));
    group.assert_delivered(3);
    group.assert_queues_empty();
}

#[test]
fn g6_a_lost_rejection_does_not_reorder_sends() {
    let mut group = Group::new(300, |all| all.channel_window_max = 1);
    // Deliveries must not depend on the link that will stall.
    group.nodes.transfer_leadership_from(2);
    group.nodes.advance(2_000);
    group.nodes.set_congested(Some(EDGE));
    group.send(2);
    group.spin(1_500);
    group.send(1);
    group.spin(300);
    group.nodes.stall(0, 2);
    group.spin(400);
    assert_eq!(group.flow(0).rejected_by_channel, 1);
    group.nodes.set_congested(None);
    group.spin(200);
    group.nodes.heal_all();
    group.nodes.advance(1_000);
    assert_eq!(group.stored(), ["1", "2", "3"]);
}

#[test]
fn g5_a_retransmitted_send_is_never_reported_as_rejected() {
    let mut group = Group::new(300, |all| all.channel_window_max = 1);
    group.nodes.set_congested(Some(EDGE));
    group.nodes.hold_commits = true;
    group.send(1);
    group.spin(50);
    group.nodes.stall(0, 2);
    group.nodes.release_commits();
    group.spin(50);
    group.nodes.heal_all();
    group.spin(2_500);
    assert_eq!(group.stored(), ["1"]);
    assert_eq!(group.reasons(group.writer), [15]);
}

#[test]
fn g8_g9_queued_messages_keep_their_membership_through_failover() {
    let mut group = Group::new(300, |_| {});
    let (leaver, joiner) = (group.readers.remove(0), group.nodes.connect(EDGE, "joiner"));
    group.nodes.set_congested(Some(EDGE));
    for (change, uid) in [(ListChange::Remove, &*member(0)), (ListChange::Add, "joiner")] {
        group.send(2);
        group.spin(50);
        group.change(change, uid);
    }
    group.nodes.stall(0, EDGE);
    group.send(2);
    group.spin(50);
    group.nodes.kill(0);
    group.nodes.transfer_leadership_from(0);
    group.nodes.set_congested(None);
    group.send(1);
    group.nodes.advance(3_000);
    assert_eq!((group.seqs(leaver), group.seqs(joiner)), (vec![1, 2], vec![5, 6, 7]));
    group.assert_delivered(7);
}

#[test]
fn g8_sessions_are_closed_if_a_new_leader_cannot_redeliver_everything() {
    let mut group = Group::new(300, |all| all.budget = Budget(256 << 10));
    group.nodes.cut(0, 1);
    group.nodes.advance(2_000);
    for _ in 0..200 {
        group.send(1);
        group.nodes.run();
    }
    assert!(group.nodes.closed.is_empty());
    group.nodes.kill(0);
    group.nodes.lead(group.nodes.raft_group_of("g"), 2);
    // Like a push, the close needs the readers' presence owners.
    group.nodes.transfer_leadership_from(0);
    group.nodes.advance(1_500);
    assert!(group.readers.iter().all(|reader| group.nodes.is_closed(*reader)));
}

#[test]
fn g12_members_behind_a_broken_link_do_not_hold_the_window() {
    // The channel's leader, and a presence owner that it still reaches.
    for node in [0, 1] {
        let mut group = Group::new(300, |all| all.channel_window_max = 2);
        group.nodes.stall(node, EDGE);
        group.send(20);
        group.nodes.advance(100);
        assert_eq!(group.stored().len(), 2);
        group.nodes.cut(node, EDGE);
        group.nodes.advance(100);
        assert_eq!(group.reasons(group.writer), [1; 20]);
        group.nodes.heal_all();
        group.nodes.advance(500);
        group.assert_delivered(20);
        group.assert_queues_empty();
    }
}

#[test]
fn g18_large_payloads_are_shed_while_replication_is_slow() {
    let mut group = Group::new(READERS, |_| {});
    let guest = group.nodes.connect(2, "guest");
    let others = [0, 1].map(|number| group.nodes.connect(2, &member(number)));
    group.nodes.hold_commits = true;
    group.nodes.send_large(guest, "g", "slow", 20_000);
    group.nodes.advance(3_000);
    group.nodes.release_commits();
    group.nodes.run();
    for client in [others[0], others[1], guest] {
        group.nodes.send_large(client, "g", "large", 600_000);
    }
    group.send(1);
    group.nodes.advance(100);
    assert_eq!((group.reasons(guest), group.reasons(group.writer)), (vec![1, 22], vec![1]));

    // Replication is fast again, so further bursts do not prolong the shedding.
    for _ in 0..2 {
        group.nodes.advance(2_000);
        for client in [others[0], others[1], guest] {
            group.nodes.send_large(client, "g", "large", 600_000);
        }
        group.nodes.advance(100);
    }
    assert_eq!(group.reasons(guest), [22, 1]);
}

#[test]
fn g13_a_large_backlog_during_failover_closes_no_session() {
    let mut group = Group::new(READERS, |_| {});
    let mut raft_groups =
        (0..READERS).map(|number| (number, group.nodes.raft_group_of(&member(number))));
    let (number, raft_group) =
        raft_groups.rfind(|(_, raft_group)| *raft_group != group.nodes.raft_group_of("g")).unwrap();
    let reader = group.readers.swap_remove(number);
    for other in std::mem::replace(&mut group.readers, vec![reader]) {
        group.nodes.disconnect(other);
    }
    group.nodes.lead(raft_group, 1);
    group.nodes.advance(2_000);
    group.nodes.kill(1);
    for number in 0..15 {
        group.nodes.send_large(group.writer, "g", &number.to_string(), 600_000);
        group.nodes.advance(50);
    }
    group.nodes.transfer_leadership_from(1);
    group.nodes.advance(3_000);
    assert!(!group.nodes.closed.contains(&reader));
    group.assert_delivered(15);
}

#[test]
fn evicted_member_sets_are_sent_again() {
    let mut group = Group::new(300, |_| {});
    group.send(1);
    group.nodes.advance(500);
    assert!(group.flow(0).usage.get(Queue::Membership) > 0);
    group.nodes.tick(11 * 60_000);
    group.nodes.advance(500);
    assert_eq!(group.flow(0).usage.get(Queue::Membership), 0);
    group.writer = group.nodes.connect(2, "writer");
    let readers: Vec<Client> = (0..READERS).map(|n| group.nodes.connect(1, &member(n))).collect();
    group.send(1);
    group.nodes.advance(500);
    assert!(readers.into_iter().all(|reader| group.seqs(reader) == [2]));
}

#[test]
fn disconnect_at_any_stage_of_a_delivery_raises_msg_offline() {
    for member_count in [READERS, 300] {
        let mut group = Group::new(member_count, |all| all.webhook_flags = webhook_flag::OFFLINE);
        group.nodes.restart_with(EDGE, |all| (all.jwt_on, all.token_auth) = (true, true));
        for (uid, turns) in (0..4).flat_map(|n| (0..12).map(move |turns| (member(n), turns))) {
            let master = group.nodes.begin_connect_with_token(EDGE, (&uid, "d"), "eyJh.eyJi.c");
            group.nodes.advance(100);
            group.send(1);
            group.spin(5 * turns);
            group.nodes.disconnect(master);
            group.nodes.advance(200);
            let is_reported = group.nodes.dispatched.drain(..).any(|dispatch| {
                matches!(dispatch.event, WebhookEvent::Offline { uids, .. } if uids.contains(&uid.as_str().into()))
            });
            assert!(is_reported, "{uid} of {member_count}, after {turns} turns");
        }
    }
}

#[test]
fn msg_offline_names_exactly_the_members_without_a_master_session() {
    let mut group = Group::new(300, |all| all.webhook_flags = webhook_flag::OFFLINE);
    group.nodes.restart_with(EDGE, |all| (all.jwt_on, all.token_auth) = (true, true));
    let login = |group: &mut Group, number| {
        let client =
            group.nodes.begin_connect_with_token(EDGE, (&member(number), "d"), "eyJh.eyJi.c");
        group.nodes.advance(100);
        client
    };
    let offline = |group: &mut Group| -> BTreeSet<String> {
        let uids = group.nodes.dispatched.drain(..).flat_map(|dispatch| match dispatch.event {
            WebhookEvent::Offline { uids, .. } => uids,
            _ => Vec::new(),
        });
        uids.map(|uid| uid.to_string()).collect()
    };
    let masters: Vec<Client> = (0..10).map(|number| login(&mut group, number)).collect();
    group.change(ListChange::Remove, "guest");
    group.send(1);
    group.nodes.advance(500);
    assert_eq!(offline(&mut group), (10..300).map(member).collect());

    assert_eq!(group.seqs(masters[0]), [1]);
    login(&mut group, 10);
    group.change(ListChange::Add, &member(300));
    group.nodes.set_congested(Some(EDGE));
    group.send(1);
    group.spin(200);
    assert_eq!(offline(&mut group), (11..=300).map(member).collect());

    // The message is still queued for this session.
    group.nodes.disconnect(masters[0]);
    group.spin(200);
    assert_eq!(offline(&mut group), [member(0)].into());
}

#[test]
fn g18_a_connection_beyond_its_share_is_paused_and_loses_nothing() {
    for closes in [false, true] {
        let mut group = Group::new(300, |all| all.connection_window_max = 10);
        group.nodes.hold_commits = true;
        group.send(50);
        group.nodes.run();
        let ShardMetrics { sends_waiting, flow, .. } = group.metrics(2);
        assert_eq!((sends_waiting, flow.read_pauses), (10, 1));
        if closes {
            group.nodes.disconnect(group.writer);
        }
        group.nodes.release_commits();
        group.nodes.advance(500);
        assert_eq!(group.flow(2).usage.get(Queue::Sends), 0);
        assert_eq!(group.stored(), (1..=50).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

#[test]
fn g18_unacknowledged_recvs_are_retransmitted_in_slices() {
    let mut group = Group::new(300, |_| {});
    group.send(300);
    group.nodes.advance(500);
    let first = group.nodes.client_bytes;
    group.nodes.tick(90_000);
    for reader in group.readers.clone() {
        group.nodes.write(reader, &serde_json::json!({"method": "ping", "id": "p"}));
    }
    group.nodes.run();
    group.nodes.tick(29_000);
    for reader in group.readers.clone() {
        group.nodes.write(reader, &serde_json::json!({"method": "ping", "id": "p"}));
    }
    group.nodes.run();
    group.nodes.tick(1_000);
    group.nodes.turn(usize::MAX);
    assert!(group.nodes.client_bytes - first < first / 5);
    group.nodes.run();
    for reader in group.readers.clone() {
        assert_eq!(group.seqs(reader), (1..=300).chain(1..=300).collect::<Vec<u64>>());
    }
}

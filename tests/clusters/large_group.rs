//! Traffic in a group that is too large for its member list to travel with each message. Members leave and rejoin,
//! and every delivery is checked (G8, G9).

use std::ops::RangeInclusive;

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, Login, RATE_LIMITED, SUCCESS, Transport},
    eventually,
    node::{Endpoint, Node},
};
use serde_json::json;

const MEMBERS: usize = 400;
const ONLINE: usize = 45;
/// The first online members take turns leaving and rejoining.
const CHURNING: usize = 4;
const SENDER: &str = "sender";

pub struct LargeGroup {
    channel: Channel,
    users: Vec<User>,
    rounds: usize,
    last_seq: u32,
    /// Connections that a node closed while it kept running.
    pub disconnects: usize,
}

struct User {
    uid: String,
    /// The connection and its node.
    session: Option<(Client, u16)>,
    is_member: bool,
    /// Seqs committed while it was not a member.
    forbidden: Vec<u32>,
}

impl LargeGroup {
    pub fn create(node: &Node) -> Self {
        let uids: Vec<String> = (0..MEMBERS).map(|n| format!("member{n}")).collect();
        let members: Vec<&str> = uids.iter().map(String::as_str).chain([SENDER]).collect();
        let channel = node.api().group("large", &members);
        let user = |uid| User { uid, session: None, is_member: true, forbidden: Vec::new() };
        let users = uids.into_iter().take(ONLINE).map(user).collect();
        Self { channel, users, rounds: 0, last_seq: 0, disconnects: 0 }
    }

    /// The users that connect.
    pub fn uids(&self) -> impl Iterator<Item = &str> {
        self.users.iter().map(|user| user.uid.as_str()).chain([SENDER])
    }

    pub fn count(&self) -> u32 {
        self.last_seq
    }

    /// Spreads the users evenly over these nodes, and runs until each churning member has left and rejoined.
    pub fn cycle(&mut self, nodes: &[Endpoint]) {
        for (user, node) in self.users.iter_mut().zip(nodes.iter().cycle()) {
            user.session.take_if(|(_, current)| *current != node.node);
        }
        (0..2 * CHURNING).for_each(|_| self.round(nodes));
    }

    /// One join or leave, then messages from a client and from the API. `nodes` keep running; others may stop.
    pub fn round(&mut self, nodes: &[Endpoint]) {
        for (user, node) in self.users.iter_mut().zip(nodes.iter().cycle()) {
            user.session.get_or_insert_with(|| (login(&user.uid, node), node.node));
        }
        self.rounds += 1;
        let node = &nodes[self.rounds % nodes.len()];
        let api = Api::new(node.http.clone());
        self.toggle_member(&api);
        let first = self.last_seq + 1;
        self.last_seq += 3;
        self.send_as_client(node, first);
        for text in (first + 1..=self.last_seq).map(content) {
            let body = Api::message(SENDER, &self.channel, &text, text.as_bytes());
            api.post_with_retries("/message/send", &body);
        }
        for user in &mut self.users {
            if !user.is_member {
                user.forbidden.extend(first..=self.last_seq);
            } else if !user.receive(first..=self.last_seq) {
                let (_, closed_by) = user.session.take().unwrap();
                self.disconnects += usize::from(nodes.iter().any(|node| node.node == closed_by));
            }
        }
    }

    fn toggle_member(&mut self, api: &Api) {
        let user = &mut self.users[self.rounds % CHURNING];
        user.is_member = !user.is_member;
        let action = if user.is_member { "add" } else { "remove" };
        let Channel { id, kind } = &self.channel;
        let body = json!({"channel_id": id, "channel_type": kind, "subscribers": [user.uid]});
        api.post_with_retries(&format!("/channel/subscriber_{action}"), &body);
    }

    fn send_as_client(&self, node: &Endpoint, seq: u32) {
        let text = content(seq);
        let ack = eventually(&format!("SENDACK of {text}"), || {
            let mut client = login(SENDER, node);
            client.send(&self.channel, &text, text.as_bytes()).ok()?;
            client.find("SENDACK", |event| match event {
                Event::Ack(ack) => Some((ack.reason != RATE_LIMITED).then_some(*ack)),
                Event::Closed => Some(None),
                _ => None,
            })
        });
        assert_eq!((ack.reason, ack.seq), (SUCCESS, seq));
    }

    /// Checks that a node has every message once and in order.
    pub fn check(&self, node: &Node) {
        let stored = node.api().history(SENDER, &self.channel);
        let stored: Vec<_> = stored.iter().map(|m| String::from_utf8_lossy(&m.payload)).collect();
        assert_eq!(stored, (1..=self.last_seq).map(content).collect::<Vec<_>>());
    }
}

impl User {
    /// Waits for these messages in order. Returns `false` if the connection closed, which prompts a
    /// client to sync.
    fn receive(&mut self, seqs: RangeInclusive<u32>) -> bool {
        let (uid, (client, node)) = (&self.uid, self.session.as_mut().unwrap());
        let mut next = *seqs.start();
        while seqs.contains(&next) {
            match client.next(TEST_TIMEOUT) {
                Some((_, Event::Recv(message))) => {
                    let seq = message.seq;
                    assert!(!self.forbidden.contains(&seq), "{uid} received {seq} after leaving");
                    assert!(seq <= next, "{uid} on node {node} received {seq} before {next}");
                    assert_eq!(message.payload, content(seq).as_bytes());
                    next += u32::from(seq == next);
                }
                Some((_, Event::Closed | Event::Disconnect { .. })) => return false,
                other => panic!("{uid} on node {node} expected message {next}, got {other:?}"),
            }
        }
        true
    }
}

fn content(seq: u32) -> String {
    format!("large-{seq}")
}

fn login(uid: &str, node: &Endpoint) -> Client {
    let login = Login::new(uid, Transport::Tcp);
    eventually(&format!("login of {uid}"), || Client::login_at(&node.tcp, &node.ws, &login).ok())
}

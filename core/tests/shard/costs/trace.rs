//! A deterministic, typical workload that exercises the shard logic and codecs.

use jindou_core::{
    protocol::{
        crypto::{Cipher, ClientKey},
        frame::{Connect, Flags, Frame, Recvack, Send, VERSION_LATEST, decode, encode},
    },
    request::Request,
    settings::Settings,
};
use serde_json::json;

use crate::world::{Client, World};

/// The measured phases, in order.
pub(super) const PARTS: [&str; 6] = [
    "logins with key agreement",
    "person sends one at a time",
    "person sends in batches",
    "group sends",
    "JSON-RPC logins",
    "JSON-RPC sends",
];

const PEOPLE: usize = 16;
const MEMBERS: usize = 200;
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Marks a measured phase. Callgrind finds this function by name.
#[inline(never)]
pub(super) fn counted(part: &mut dyn FnMut()) {
    part();
}

/// Runs all phases. Setup is not measured.
pub(super) fn run() {
    let names: Vec<String> = (0..MEMBERS).map(|n| format!("user-{n}")).collect();
    let mut world = unchecked_world(&names);
    let mut people: Vec<BinaryClient> = Vec::new();
    counted(&mut || {
        people.extend(names[..PEOPLE].iter().map(|uid| BinaryClient::connect(&mut world, uid)));
    });

    // Warm up: the first message creates the conversations.
    let all_users: Vec<usize> = (0..PEOPLE).collect();
    chat(&mut world, &people, &all_users, 0);
    counted(&mut || {
        for turn in 1..=8 {
            all_users.iter().for_each(|person| chat(&mut world, &people, &[*person], turn));
        }
    });
    counted(&mut || (9..=24).for_each(|turn| chat(&mut world, &people, &all_users, turn)));

    people.extend(names[PEOPLE..].iter().map(|uid| BinaryClient::connect(&mut world, uid)));
    world.create_group("group", &names.iter().map(String::as_str).collect::<Vec<_>>());
    let mut send_to_group = |turn| {
        people[0].send(&mut world, "group", 2, turn);
        world.run();
        let received = people.iter().map(|person| person.acknowledge(&mut world)).sum::<usize>();
        assert_eq!(received, MEMBERS - 1);
        world.run();
    };
    send_to_group(25);
    counted(&mut || (26..=30).for_each(&mut send_to_group));

    // On the same node, the earlier phases would decide whether a cache table doubles during these
    // logins, which costs 5% of them.
    let names: Vec<String> = (0..PEOPLE).map(|n| format!("guest-{n}")).collect();
    let mut world = unchecked_world(&names);
    let mut guests = Vec::new();
    counted(&mut || guests.extend(names.iter().map(|uid| world.try_connect(uid, "d", 0, TOKEN).0)));
    counted(&mut || {
        for turn in 0..50 {
            assert_eq!(world.send_wait(guests[0], "guest-1", 1, &turn.to_string()).0, 1);
            for recv in world.take_output(guests[1]) {
                let (id, seq) = (&recv["params"]["messageId"], &recv["params"]["messageSeq"]);
                let ack = json!({"messageId": id, "messageSeq": seq});
                world.write(guests[1], &json!({"method": "recvack", "params": ack}));
            }
            world.run();
        }
    });
}

/// A node with the default settings, where these users have a token.
fn unchecked_world(uids: &[String]) -> World {
    let mut world = World::with(Settings { raft_group_count: 8, ..Settings::default() });
    world.skips_invariants = true;
    for name in uids {
        let (uid, token) = (name.as_str().into(), TOKEN.into());
        world.request_wait(name, Request::SetToken { uid, device_flag: 0, device_level: 0, token });
    }
    world
}

/// Each sender messages its neighbour in one turn, and all recipients acknowledge in the next.
fn chat(world: &mut World, people: &[BinaryClient], senders: &[usize], turn: u32) {
    for sender in senders {
        people[*sender].send(world, &format!("user-{}", sender ^ 1), 1, turn);
    }
    world.run();
    let received =
        senders.iter().map(|sender| people[sender ^ 1].acknowledge(world)).sum::<usize>();
    assert_eq!(received, senders.len());
    world.run();
}

/// A client that uses the binary protocol over TCP.
struct BinaryClient {
    client: Client,
    cipher: Cipher,
}

impl BinaryClient {
    fn connect(world: &mut World, uid: &str) -> Self {
        let (client, key) = (world.open(), ClientKey::from_seed([7; 32]));
        let connect = Frame::Connect(Connect {
            version: VERSION_LATEST,
            device_flag: 0,
            device_id: "d",
            uid,
            token: TOKEN,
            client_timestamp: 0,
            client_key: key.public_base64(),
        });
        send_frames(world, client, &[connect]);
        world.run();
        let response = world.take_bytes(client);
        let Ok(Some((Frame::Connack(ack), _))) = decode(&response, VERSION_LATEST) else {
            panic!("no CONNACK")
        };
        Self { client, cipher: key.agree(ack.server_key, ack.salt).unwrap() }
    }

    fn send(&self, world: &mut World, channel_id: &str, channel_type: u8, client_seq: u32) {
        let mut sealed = Vec::new();
        // 128 bytes, as the SDKs encode a text.
        let payload = json!({"content": "x".repeat(105), "type": 1}).to_string();
        self.cipher.seal(payload.as_bytes(), &mut sealed);
        let number = format!("5d2c7f3e9b1a4c0d8e6f5d2c{client_seq:08}");
        let mut send = Send {
            flags: Flags { red_dot: true, ..Flags::default() },
            client_seq,
            client_msg_no: &number,
            channel_id,
            channel_type,
            payload: &sealed,
            ..Send::default()
        };
        let key = self.cipher.send_key(&send);
        send.msg_key = std::str::from_utf8(&key).unwrap();
        send_frames(world, self.client, &[Frame::Send(send)]);
    }

    /// Acknowledges all received RECVs and returns their number.
    fn acknowledge(&self, world: &mut World) -> usize {
        let (bytes, mut acks, mut at) = (world.take_bytes(self.client), Vec::new(), 0);
        while let Some((frame, size)) = decode(&bytes[at..], VERSION_LATEST).unwrap() {
            at += size;
            if let Frame::Recv(recv) = frame {
                let (flags, message_id, message_seq) =
                    (recv.flags, recv.message_id, recv.message_seq);
                acks.push(Frame::Recvack(Recvack { flags, message_id, message_seq }));
            }
        }
        send_frames(world, self.client, &acks);
        acks.len()
    }
}

fn send_frames(world: &mut World, client: Client, frames: &[Frame<'_>]) {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| encode(frame, VERSION_LATEST, &mut bytes).unwrap());
    world.write_bytes(client, &bytes);
}

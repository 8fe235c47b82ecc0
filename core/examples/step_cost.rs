//! Measures the core's CPU cost for encrypted one-to-one sends through `Shard::step`, with instant
//! commits and no I/O. Prints nanoseconds per send, including delivery and RECVACK.
//!
//! `cargo run --release -p jindou-core --example step_cost`
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmark"
)]

use std::{sync::Arc, time::Instant};

use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, Port},
    model::{
        id::{ConnId, LogId, RaftGroupId, ShardId},
        row::{ChannelRows, RaftGroupRows, Read, Rows, Summary, UserRows},
    },
    protocol::{
        crypto::{Cipher, ClientKey},
        frame::{self, Connect, Flags, Frame, Recvack, Send, encode},
    },
    settings::Settings,
    shard::Shard,
};

const PAIRS: usize = 50;
const ROUNDS: u32 = 2_000;

struct Bench {
    shard: Shard,
    inbox: Inbox,
    outbox: Outbox,
    index: Vec<u64>,
    outputs: Vec<Vec<u8>>,
    stepped_ns: u128,
    effects: usize,
}

impl Bench {
    fn run(&mut self) {
        while !self.inbox.is_empty() {
            let now = Now { unix_ms: 1_700_000_000_000, mono_ms: 1, ..Now::default() };
            let start = Instant::now();
            self.shard.step(now, &mut self.inbox, &mut self.outbox);
            self.stepped_ns += start.elapsed().as_nanos();
            self.inbox.clear();
            let outbox = std::mem::take(&mut self.outbox);
            self.effects += outbox.effects.len();
            for effect in outbox.effects {
                match effect {
                    Effect::Write { conn, range } => {
                        self.outputs[conn.index()].extend_from_slice(&outbox.bytes[range]);
                    }
                    Effect::Propose { raft_group, entry, .. } => {
                        let index = &mut self.index[usize::from(raft_group.0)];
                        *index += 1;
                        let log_id = LogId { term: 1, node: 1, index: *index };
                        let body = Committed::Entry(entry);
                        self.inbox.events.push(Event::Committed { raft_group, log_id, body });
                    }
                    Effect::Read { id, read, .. } => {
                        let rows = match read {
                            Read::Channel(_) => Rows::Channel(ChannelRows::default()),
                            Read::User(_) => Rows::User(UserRows::default()),
                            Read::Users(uids) => Rows::Users(vec![UserRows::default(); uids.len()]),
                            Read::Find { selectors, .. } => {
                                Rows::Found(selectors.iter().map(|_| None).collect())
                            }
                            Read::Stream(_) => Rows::Stream(Vec::new()),
                            Read::Streams(_) => Rows::Streams(Vec::new()),
                            Read::Messages { .. } => Rows::Messages(Vec::new()),
                            Read::Scan(_)
                            | Read::Plan(_)
                            | Read::Query(..)
                            | Read::Viewed { .. } => Rows::Failed("unsupported read".into()),
                            Read::Webhooks { .. } => Rows::Webhooks(Vec::new()),
                            Read::Summaries { items, .. } => {
                                Rows::Summaries(items.iter().map(|_| Summary::default()).collect())
                            }
                        };
                        self.inbox.events.push(Event::Read { id, rows });
                    }
                    Effect::Persist(persist) => {
                        let size = Outbox::persist_size(&persist);
                        self.inbox.events.push(Event::Persisted { size });
                    }
                    Effect::Close { .. }
                    | Effect::Reading { .. }
                    | Effect::ClientAddress { .. }
                    | Effect::Send { .. }
                    | Effect::Applied { .. }
                    | Effect::Reply { .. }
                    | Effect::Forward { .. }
                    | Effect::LeaderKnown { .. }
                    | Effect::ClusterKey { .. }
                    | Effect::Warn(_)
                    | Effect::Dispatch(_)
                    | Effect::FetchSystemAccounts
                    | Effect::CheckToken(_)
                    | Effect::Moderate(_)
                    | Effect::Trace(_) => {}
                }
            }
        }
    }
}

fn main() {
    let settings = Arc::new(Settings::default());
    let mut bench = Bench {
        shard: Shard::new(ShardId(0), settings.clone(), [1; 32]),
        inbox: Inbox::default(),
        outbox: Outbox::default(),
        index: vec![0; usize::from(settings.raft_group_count)],
        outputs: vec![Vec::new(); 2 * PAIRS],
        stepped_ns: 0,
        effects: 0,
    };
    bench.inbox.events.push(Event::IdRangeReserved { after_ms: 0, until_ms: i64::MAX });
    for raft_group in (0..settings.raft_group_count).map(RaftGroupId) {
        let rows = Box::new(RaftGroupRows::default());
        bench.inbox.events.push(Event::RaftGroupOpened { raft_group, rows });
        let leader = Some(settings.node);
        bench.inbox.events.push(Event::Leader { raft_group, leader, term: 1 });
        bench.inbox.events.push(Event::Leading { raft_group, leading: true });
        bench.inbox.events.push(Event::Leases(vec![(raft_group, u64::MAX)]));
    }
    let conn = |index: usize| ConnId::new(ShardId(0), index as u32, 0);
    let mut ciphers: Vec<Cipher> = Vec::new();
    for index in 0..2 * PAIRS {
        let peer = "127.0.0.1:1".parse().unwrap();
        bench.inbox.events.push(Event::Opened { conn: conn(index), port: Port::Tcp, peer });
        let key = ClientKey::from_seed([index as u8 + 1; 32]);
        let uid = format!("user-{index}");
        let mut bytes = Vec::new();
        let connect = Frame::Connect(Connect {
            version: 5,
            device_flag: 0,
            device_id: "d",
            uid: &uid,
            token: "",
            client_timestamp: 0,
            client_key: key.public_base64(),
        });
        encode(&connect, 5, &mut bytes).unwrap();
        bench.inbox.push_bytes(conn(index), &bytes);
        bench.run();
        let output = std::mem::take(&mut bench.outputs[index]);
        let Some((Frame::Connack(ack), _)) = frame::decode(&output, 5).unwrap() else {
            panic!("no CONNACK")
        };
        ciphers.push(key.agree(ack.server_key, ack.salt).unwrap());
    }
    let payload = [b'x'; 128];
    let (mut sends, mut warm) = (0u64, 0u128);
    for round in 0..ROUNDS {
        if round == ROUNDS / 10 {
            (sends, warm, bench.effects) = (0, bench.stepped_ns, 0);
        }
        for (index, cipher) in ciphers.iter().enumerate() {
            let mut sealed = Vec::new();
            cipher.seal(&payload, &mut sealed);
            let (peer, number) = (format!("user-{}", index ^ 1), format!("{index}-{round}-no"));
            let mut send = Send {
                flags: Flags { red_dot: true, ..Flags::default() },
                setting: 0,
                client_seq: round,
                client_msg_no: &number,
                stream_no: None,
                channel_id: &peer,
                channel_type: 1,
                expire: 0,
                msg_key: "",
                topic: "",
                payload: &sealed,
            };
            let key = cipher.send_key(&send);
            send.msg_key = std::str::from_utf8(&key).unwrap();
            let mut bytes = Vec::new();
            encode(&Frame::Send(send), 5, &mut bytes).unwrap();
            bench.inbox.push_bytes(conn(index), &bytes);
            sends += 1;
        }
        bench.run();
        for index in 0..2 * PAIRS {
            let output = std::mem::take(&mut bench.outputs[index]);
            let (mut at, mut acks) = (0, Vec::new());
            while let Some((frame, size)) = frame::decode(&output[at..], 5).unwrap() {
                at += size;
                if let Frame::Recv(recv) = frame {
                    let (message_id, message_seq) = (recv.message_id, recv.message_seq);
                    let flags = recv.flags;
                    let ack = Recvack { flags, message_id, message_seq };
                    encode(&Frame::Recvack(ack), 5, &mut acks).unwrap();
                }
            }
            bench.inbox.push_bytes(conn(index), &acks);
        }
        bench.run();
    }
    let ns = (bench.stepped_ns - warm) / u128::from(sends);
    println!("{ns} ns per send, {:.2} effects", bench.effects as f64 / sends as f64);
}

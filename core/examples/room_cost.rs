//! Measures one shard's CPU and memory for a room of encrypted viewers, through `Shard::step` with
//! instant commits and no I/O. Time is virtual: 20 messages of 100 bytes per second.
//!
//! `cargo run --release -p jindou-core --example room_cost -- 1000000`
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmark"
)]

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, Port},
    entry::FORMAT,
    model::{
        channel_info::kind,
        id::{ChannelId, ConnId, LogId, RaftGroupId, ShardId},
        room::{RoomChange, RoomCommand, RoomRequest, RoomUpdate},
        row::{ChannelRows, Read, Rows, UserRows},
    },
    protocol::{
        crypto::ClientKey,
        frame::{self, Connect, Frame, Sub, encode},
    },
    request::{ApiSend, Request, RequestToken, Target},
    settings::Settings,
    shard::Shard,
};

const ROOM: &str = "show";
const MESSAGE_COUNT: u32 = 21;
const MESSAGE_INTERVAL_MS: u64 = 50;
/// Connections whose input arrives in one turn.
const READ_COUNT: usize = 100;

struct Bench {
    shard: Shard,
    inbox: Inbox,
    outbox: Outbox,
    now_ms: u64,
    /// The last index of each Raft group.
    indexes: Vec<u64>,
    /// The last seq of each viewer.
    seqs: Vec<u32>,
    joined_count: usize,
    step_time: Duration,
    step_count: u32,
}

impl Bench {
    fn run(&mut self) {
        loop {
            let unix_ms = 1_700_000_000_000 + self.now_ms.cast_signed();
            let now = Now { unix_ms, mono_ms: self.now_ms, mono_us: 1_000 * self.now_ms };
            let start = Instant::now();
            let outcome = self.shard.step(now, &mut self.inbox, &mut self.outbox);
            (self.step_time, self.step_count) =
                (self.step_time + start.elapsed(), self.step_count + 1);
            self.inbox.clear();
            let mut outbox = std::mem::take(&mut self.outbox);
            outbox.effects.drain(..).for_each(|effect| self.perform(effect, &outbox.bytes));
            outbox.clear();
            self.outbox = outbox;
            if self.inbox.is_empty() && !outcome.more {
                return;
            }
        }
    }

    fn perform(&mut self, effect: Effect, bytes: &[u8]) {
        if let Effect::Write { conn, range } = effect {
            self.receive(conn, &bytes[range]);
        } else if let Effect::Propose { raft_group, entry, .. } = effect {
            let index = &mut self.indexes[usize::from(raft_group.0)];
            *index += 1;
            let (log_id, body) =
                (LogId { term: 1, node: 1, index: *index }, Committed::Entry(entry));
            self.inbox.events.push(Event::Committed { raft_group, log_id, body });
        } else if let Effect::Read { id, read, .. } = effect {
            let rows = if matches!(read, Read::Channel(_)) {
                Rows::Channel(ChannelRows::default())
            } else if matches!(read, Read::User(_)) {
                Rows::User(UserRows::default())
            } else {
                Rows::Messages(Vec::new())
            };
            self.inbox.events.push(Event::Read { id, rows });
        } else if let Effect::Persist(persist) = effect {
            self.inbox.events.push(Event::Persisted { size: Outbox::persist_size(&persist) });
        }
    }

    fn receive(&mut self, conn: ConnId, mut bytes: &[u8]) {
        while let Some((frame, size)) = frame::decode(bytes, 5).unwrap() {
            bytes = &bytes[size..];
            if let Frame::Recv(recv) = frame {
                self.seqs[conn.index()] += 1;
                assert_eq!(recv.message_seq, self.seqs[conn.index()], "gap or wrong order");
            } else if let Frame::Suback(ack) = frame {
                self.joined_count += usize::from(ack.reason == 1);
            }
        }
    }

    fn request(&mut self, request: Request) {
        let (token, to) = (RequestToken(self.now_ms), Target::Id(ROOM.into()));
        self.inbox.events.push(Event::Request { token, to, request });
        self.run();
    }

    /// Lets every connection write.
    fn for_all(&mut self, mut write: impl FnMut(&mut Inbox, ConnId)) {
        for index in 0..self.seqs.len() {
            write(&mut self.inbox, ConnId::new(ShardId(0), index as u32, 0));
            if index % READ_COUNT == 0 {
                self.run();
            }
        }
        self.run();
    }
}

fn encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(frame, 5, &mut bytes).unwrap();
    bytes
}

fn resident_bytes() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.split("VmRSS:").nth(1).and_then(|rest| rest.split_whitespace().next());
    1_024.0 * kib.unwrap().parse::<f64>().unwrap()
}

fn main() {
    let count = std::env::args().nth(1).map_or(100_000, |count| count.parse().unwrap());
    let settings = Arc::new(Settings::default());
    let mut bench = Bench {
        shard: Shard::new(ShardId(0), settings.clone(), [1; 32]),
        inbox: Inbox::default(),
        outbox: Outbox::default(),
        now_ms: 1,
        indexes: vec![0; usize::from(settings.raft_group_count)],
        seqs: vec![0; count],
        joined_count: 0,
        step_time: Duration::ZERO,
        step_count: 0,
    };
    let events = &mut bench.inbox.events;
    events.extend([
        Event::IdRangeReserved { after_ms: 0, until_ms: i64::MAX },
        Event::Format(FORMAT),
    ]);
    for raft_group in (0..settings.raft_group_count).map(RaftGroupId) {
        events.push(Event::RaftGroupOpened { raft_group, rows: Box::default() });
        events.push(Event::Leader { raft_group, leader: Some(settings.node), term: 1 });
        events.push(Event::Leading { raft_group, leading: true });
        events.push(Event::Leases(vec![(raft_group, u64::MAX)]));
    }
    let key = ClientKey::from_seed([1; 32]);
    bench.for_all(|inbox, conn| {
        let peer = ([127, 0, 0, 1], 1).into();
        inbox.events.push(Event::Opened { conn, port: Port::Tcp, peer });
        let (uid, client_key) = (&format!("viewer-{}", conn.index()), key.public_base64());
        let connect = Connect { version: 5, uid, client_key, ..Connect::default() };
        inbox.push_bytes(conn, &encoded(&Frame::Connect(connect)));
    });

    let channel = ChannelId::new(ROOM, kind::LIVE);
    let change = RoomChange::Update(RoomUpdate::default());
    let command = RoomCommand { channel: channel.clone(), change };
    bench.request(Request::Room(Box::new(RoomRequest::Change(command))));
    let sub =
        encoded(&Frame::Sub(Sub { channel_id: ROOM, channel_type: kind::LIVE, ..Sub::default() }));
    let resident = resident_bytes();
    bench.step_time = Duration::ZERO;
    bench.for_all(|inbox, conn| inbox.push_bytes(conn, &sub));
    assert_eq!(bench.joined_count, count);
    let viewers = count as f64;
    println!("{count} viewers");
    println!("{:.2} µs per join", bench.step_time.as_secs_f64() * 1e6 / viewers);
    println!("{:.0} bytes per viewer", (resident_bytes() - resident) / viewers);

    (bench.step_time, bench.step_count) = (Duration::ZERO, 0);
    for number in 0..MESSAGE_COUNT {
        bench.now_ms += MESSAGE_INTERVAL_MS;
        bench.request(Request::Send(Box::new(ApiSend {
            channel: channel.clone(),
            display_channel_id: None,
            from: "host".into(),
            client_msg_no: format!("{number:032x}").into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: None,
            payload: vec![b'x'; 100].into(),
        })));
    }
    bench.now_ms += 200;
    bench.run();
    assert!(bench.seqs.iter().all(|seq| *seq == MESSAGE_COUNT), "messages were skipped");
    let delivery_us = bench.step_time.as_secs_f64() * 1e6 / (viewers * f64::from(MESSAGE_COUNT));
    println!("{delivery_us:.2} µs per delivery");
    println!("{} µs per turn", (bench.step_time / bench.step_count).as_micros());
}

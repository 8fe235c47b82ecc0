//! Measures the write cost and lookup latency of the message index.
//!
//! ```text
//! cargo run --release -p jindou-storage --example find_bench -- [messages] [dir]
//! ```
//!
//! Stores messages in 64 channels across 64 Raft groups, five per entry, then looks up random ones.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "benchmark")]

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    effect::Outbox,
    model::{
        id::{ChannelId, LogId, RaftGroupId, ShardId},
        message::Message,
        row::{MessageSelector, Persist, Read, Row, Rows},
    },
};
use jindou_storage::{Completion, DiskState, Outcome, StateOptions, StateStorage, completions};

const RAFT_GROUP_COUNT: u64 = 64;
const PER_ENTRY: u64 = 5;
const QUEUE_SIZE_MAX: usize = 8 << 20;
const FIND_COUNT: usize = 2_000;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let count: u64 = args.get(1).map_or(1_000_000, |text| text.parse().unwrap());
    let dir = args.get(2).map_or_else(std::env::temp_dir, PathBuf::from);
    let path = dir.join(format!("find_bench-{}", std::process::id()));
    let options = StateOptions::new(path.join("state"), path.join("install"));
    let disk = DiskState::open(&options, Arc::new(|e| panic!("{e}")), Arc::new(|_| {})).unwrap();
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));

    let (start, cpu_start, mut queued) = (Instant::now(), cpu_time(), 0);
    for entry in 0..count / PER_ENTRY {
        let persist = persist(entry);
        queued += Outbox::persist_size(&persist);
        disk.persist(persist, &sender);
        while queued > QUEUE_SIZE_MAX {
            let Completion::Persisted { size } = receiver.recv().unwrap() else { panic!() };
            queued -= size;
        }
    }
    while queued > 0 {
        let Completion::Persisted { size } = receiver.recv().unwrap() else { panic!() };
        queued -= size;
    }
    let seconds = start.elapsed().as_secs_f64();
    println!(
        "{count} messages stored in {seconds:.1} s, {:.2} µs of CPU each",
        (cpu_time() - cpu_start).as_secs_f64() * 1e6 / count as f64
    );

    for (what, selectors) in [
        ("id", (|number| MessageSelector::Id(id_of(number))) as fn(u64) -> MessageSelector),
        ("client number", |number| MessageSelector::Newest(client_number(number).into())),
        ("client number that is not there", |n| MessageSelector::Newest(client_number(!n).into())),
    ] {
        let mut times = Vec::new();
        let mut number = 1;
        for _ in 0..FIND_COUNT {
            number = client_digest(number) % (count / PER_ENTRY * PER_ENTRY);
            let (raft_group, channel) = locate(number / PER_ENTRY);
            let read = Read::Find { channel, selectors: vec![selectors(number)] };
            let start = Instant::now();
            disk.read(raft_group, read, sender.done(0));
            let Completion::Response { result: Ok(Outcome::Rows(Rows::Found(found))), .. } =
                receiver.recv().unwrap()
            else {
                panic!("unexpected response")
            };
            times.push(start.elapsed());
            let found = found[0].as_ref().map(|message| message.id);
            assert_eq!(found, (!what.ends_with("there")).then(|| id_of(number)));
        }
        times.sort_unstable();
        let at = |share: usize| times[FIND_COUNT * share / 1000].as_micros();
        println!("by {what}: p50 {} µs, p99 {} µs, p99.9 {} µs", at(500), at(990), at(999));
    }
    drop(disk);
    std::fs::remove_dir_all(&path).unwrap();
}

fn locate(entry: u64) -> (RaftGroupId, ChannelId) {
    let raft_group = entry % RAFT_GROUP_COUNT;
    (
        RaftGroupId(u16::try_from(raft_group).unwrap()),
        ChannelId::new(format!("channel-{raft_group}"), 2),
    )
}

/// Increasing, like real message IDs.
fn id_of(number: u64) -> i64 {
    i64::try_from(1_700_000_000_000_000 + number).unwrap() << 10
}

fn client_digest(number: u64) -> u64 {
    let mixed = (number ^ number >> 31).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed ^ mixed >> 29
}

fn client_number(number: u64) -> String {
    format!("{:016x}{number:016x}", client_digest(number))
}

fn persist(entry: u64) -> Persist {
    let (raft_group, channel) = locate(entry);
    let index = entry / RAFT_GROUP_COUNT;
    let rows = (0..PER_ENTRY).map(|n| {
        let number = entry * PER_ENTRY + n;
        Row::Message(Arc::new(Message {
            id: id_of(number),
            seq: index * PER_ENTRY + n + 1,
            channel: channel.clone(),
            from: "sender-of-it".into(),
            client_msg_no: client_number(number).into(),
            flags: 2,
            setting: 0,
            expire: 0,
            timestamp: 1_700_000_000,
            topic: "".into(),
            stream_no: "".into(),
            display_channel_id: None,
            revision: None,
            payload: Bytes::from_static(&[7; 64]),
        }))
    });
    Persist {
        raft_group,
        applied: LogId { term: 1, node: 1, index },
        time_ms: 0,
        rows: rows.collect(),
    }
}

/// Process CPU time, with 10 ms resolution.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = text.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

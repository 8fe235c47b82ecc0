//! Measures storage startup time and memory, when empty and after a crash.
//!
//! ```text
//! cargo run --release -p jindou-storage --example restart_bench -- [messages] [dir]
//! ```
//!
//! One process stores 200-byte messages in 64 Raft groups as a node would (append, apply, purge),
//! then kills itself with SIGKILL. Another loads every group's log and state. Runs with 16 messages
//! per entry, then with one.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "benchmark"
)]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, LogId, NodeId, RaftGroupId, ShardId, SlotLayout},
    message::Message,
    row::{DedupeRecord, Persist, Row},
};
use jindou_storage::{Completion, Outcome, Storage, StorageOptions, completions};

const RAFT_GROUP_COUNT: u16 = 64;
const IN_FLIGHT: u64 = 256;
const QUEUE_SIZE_MAX: usize = 8 << 20;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    match args.get(1).map(String::as_str) {
        Some("fill") => {
            fill(Path::new(&args[2]), args[3].parse().unwrap(), args[4].parse().unwrap())
        }
        Some("open") => open(Path::new(&args[2])),
        count => run(
            count.map_or(1_000_000, |text| text.parse().unwrap()),
            args.get(2).map_or_else(std::env::temp_dir, PathBuf::from),
        ),
    }
}

fn run(count: u64, dir: PathBuf) {
    let path = dir.join(format!("restart_bench-{}", std::process::id()));
    let child = |args: &[&str]| {
        Command::new(std::env::current_exe().unwrap())
            .args(args)
            .stdout(Stdio::inherit())
            .status()
            .unwrap()
    };
    let name = path.to_str().unwrap();
    println!("new:");
    child(&["open", name]);
    println!("empty:");
    child(&["open", name]);
    fs::remove_dir_all(&path).unwrap();
    for per_entry in ["16", "1"] {
        println!("{count} messages, {per_entry} per entry:");
        child(&["fill", name, &count.to_string(), per_entry]);
        child(&["open", name]);
        println!("  second restart:");
        child(&["open", name]);
        fs::remove_dir_all(&path).unwrap();
    }
}

fn storage(path: &Path, synced: Arc<Mutex<BTreeMap<RaftGroupId, u64>>>) -> Storage {
    Storage::open(&StorageOptions {
        path: path.to_owned(),
        node: NodeId(1),
        layout: SlotLayout::one_to_one(RAFT_GROUP_COUNT),
        partitioning: jindou_storage::Partitioning::AtLeast(1),
        state_cache_size: 32 << 20,
        open_count_max: jindou_storage::OPEN_COUNT_MAX,
        wal_count: 0,
        state_sync_interval: Duration::from_secs(5),
        on_fatal: Arc::new(|e| panic!("{e}")),
        on_idle: jindou_storage::OnIdle::default(),
        on_synced: Arc::new(move |advanced| {
            let advanced =
                advanced.iter().map(|(raft_group, applied)| (*raft_group, applied.index));
            synced.lock().unwrap().extend(advanced);
        }),
    })
    .unwrap()
}

fn open(path: &Path) {
    let start = Instant::now();
    let storage = storage(path, Arc::default());
    let opened = start.elapsed();
    let (log, state) = (storage.log(), storage.state());
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    for raft_group in 0..RAFT_GROUP_COUNT {
        log.load(raft_group, 1 << 20, sender.done(0));
        state.open_raft_group(RaftGroupId(raft_group), sender.done(0));
    }
    let (mut entries, mut applied) = (0, 0);
    for _ in 0..2 * RAFT_GROUP_COUNT {
        match receiver.recv().unwrap() {
            Completion::Response { result: Ok(Outcome::Log(found)), .. } => {
                entries += found.tail.len();
            }
            Completion::Response { result: Ok(Outcome::RaftGroup(found)), .. } => {
                applied += found.rows.applied.map_or(0, |applied| applied.index);
            }
            other => panic!("{other:?}"),
        }
    }
    println!(
        "  databases open after {:.3} s, all Raft groups loaded after {:.3} s; {entries} entries in the \
         logs, {applied} applied; {} MB resident",
        opened.as_secs_f64(),
        start.elapsed().as_secs_f64(),
        resident_mb()
    );
    std::thread::sleep(Duration::from_secs(2));
    println!("  {} MB resident 2 s later", resident_mb());
    println!("  {} MB on disk", disk_size(path) >> 20);
}

fn fill(path: &Path, count: u64, per_entry: u64) {
    let synced: Arc<Mutex<BTreeMap<RaftGroupId, u64>>> = Arc::default();
    let storage = storage(path, synced.clone());
    let (log, state) = (storage.log(), storage.state());
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let entry_count = count / per_entry;
    let mut submitted = 0;
    let mut queued = 0;
    let (mut done_count, mut purges) = (0, 0);
    let start = Instant::now();
    while done_count < entry_count || queued > 0 {
        while submitted < entry_count
            && submitted < done_count + IN_FLIGHT
            && queued < QUEUE_SIZE_MAX
        {
            let (raft_group, index) = locate(submitted);
            let bytes = Bytes::from(vec![7; usize::try_from(per_entry * 280).unwrap()]);
            log.append(raft_group.0, vec![(index, bytes)], sender.done(submitted)).unwrap();
            submitted += 1;
        }
        match receiver.recv().unwrap() {
            Completion::Response { token, result } => {
                result.unwrap();
                if token < u64::MAX {
                    let (raft_group, index) = locate(token);
                    let persist = persist(raft_group, index, per_entry);
                    queued += jindou_core::effect::Outbox::persist_size(&persist);
                    state.persist(persist, &sender);
                    done_count += 1;
                }
            }
            Completion::Persisted { size } => queued -= size,
        }
        for (raft_group, index) in std::mem::take(&mut *synced.lock().unwrap()) {
            purges += 1;
            log.purge_to(raft_group.0, index, Bytes::new(), sender.done(u64::MAX));
        }
    }
    println!(
        "  stored in {:.2} s, {purges} purges, {} MB resident",
        start.elapsed().as_secs_f64(),
        resident_mb()
    );
    let _ = Command::new("kill").args(["-9", &std::process::id().to_string()]).status();
}

fn locate(number: u64) -> (RaftGroupId, u64) {
    let raft_group = number % u64::from(RAFT_GROUP_COUNT);
    (RaftGroupId(u16::try_from(raft_group).unwrap()), number / u64::from(RAFT_GROUP_COUNT) + 1)
}

/// An entry's rows: messages to ten channels, and the deduplication window.
fn persist(raft_group: RaftGroupId, index: u64, per_entry: u64) -> Persist {
    let mut rows = Vec::new();
    let mut records = Vec::new();
    for n in 0..per_entry {
        let number = (index - 1) * per_entry + n;
        let channel = ChannelId::new(format!("channel-{}-{}", raft_group.0, number % 10), 2);
        let seq = number / 10 + 1;
        let id = i64::try_from(number).unwrap();
        rows.push(Row::Message(Arc::new(Message {
            id,
            seq,
            channel: channel.clone(),
            from: "sender-of-it".into(),
            client_msg_no: "0191f2a4c6d84e0f9b1a2c3d4e5f6071".into(),
            flags: 2,
            setting: 0,
            expire: 0,
            timestamp: 1_700_000_000,
            topic: "".into(),
            stream_no: "".into(),
            display_channel_id: None,
            revision: None,
            payload: Bytes::from(vec![u8::try_from(number % 251).unwrap(); 200]),
        })));
        rows.push(Row::Sent { channel, uid: "sender-of-it".into(), seq });
        records.push(DedupeRecord {
            digest: u128::from(number) << 64,
            id,
            seq,
            time_ms: 1_700_000_000_000,
        });
    }
    let window = 10_000 / per_entry;
    rows.push(Row::Dedupe { index, records: Some(records) });
    if index > window {
        rows.push(Row::Dedupe { index: index - window, records: None });
    }
    Persist { raft_group, applied: LogId { term: 1, node: 1, index }, time_ms: 0, rows }
}

fn resident_mb() -> u64 {
    let text = fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

fn disk_size(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let entries = fs::read_dir(path).unwrap();
    entries
        .map(|entry| {
            let entry = entry.unwrap();
            let meta = entry.metadata().unwrap();
            if meta.is_dir() { disk_size(&entry.path()) } else { meta.blocks() * 512 }
        })
        .sum()
}

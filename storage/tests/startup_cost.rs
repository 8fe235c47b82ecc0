//! Crash recovery reads little besides the journals, so its cost is independent of the channel
//! count.
//!
//! To time it with 300,000 channels:
//! `JINDOU_CHANNELS=300000 cargo test --release -p jindou-storage --test storage startup_cost --
//! --nocapture`

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::Instant,
};

use bytes::Bytes;
use jindou_core::model::{
    channel_info::{ChannelInfo, List},
    id::{ChannelId, LogId, RaftGroupId, ShardId, SlotLayout},
    message::Message,
    row::{Persist, Row, Timestamps},
};
use jindou_storage::{Completion, Outcome, Storage, StorageOptions, completions};

const DIR: &str = "JINDOU_START_DIR";
const RAFT_GROUP_COUNT: u16 = 64;
/// Total payload bytes for any channel count. Written to both databases, it exceeds the journal
/// limit.
const STORED_SIZE: u64 = 400 << 20;
/// The limit on both databases' journals combined.
const JOURNALS_SIZE_MAX: u64 = 448 << 20;
/// The limit on other bytes read at startup.
const OTHER_READS_SIZE_MAX: u64 = 32 << 20;
const IN_FLIGHT: u64 = 256;

fn channel_count() -> u64 {
    std::env::var("JINDOU_CHANNELS").map_or(20_000, |text| text.parse().unwrap())
}

/// Opens a directory as a node does. `synced` collects purgeable positions.
fn open(path: &Path, synced: Arc<Mutex<Vec<(RaftGroupId, LogId)>>>) -> Storage {
    Storage::open(&StorageOptions {
        layout: SlotLayout::one_to_one(RAFT_GROUP_COUNT),
        wal_count: 0,
        on_synced: Arc::new(move |advanced| synced.lock().unwrap().extend_from_slice(advanced)),
        ..StorageOptions::for_tests(path)
    })
    .unwrap()
}

/// A new channel with two members and a message.
fn persist(number: u64, payload: &Bytes) -> Persist {
    let channel = ChannelId::new(format!("channel-{number}"), 2);
    let member = |uid: &str| Row::ListItem {
        channel: channel.clone(),
        list: List::Members,
        uid: uid.into(),
        added_ms: Some(1),
    };
    let message = Message {
        id: i64::try_from(number).unwrap(),
        seq: 1,
        flags: 2,
        timestamp: 1_700_000_000,
        payload: payload.clone(),
        ..Message::new(channel.clone(), "ann", format!("no-{number}"))
    };
    let (raft_group, index) = locate(number);
    let info = Row::Info {
        channel: channel.clone(),
        info: ChannelInfo::default(),
        times: Timestamps::default(),
    };
    let rows = vec![info, member("ann"), member("bob"), Row::Message(Arc::new(message))];
    Persist { raft_group, applied: LogId { term: 1, node: 1, index }, time_ms: 0, rows }
}

fn locate(number: u64) -> (RaftGroupId, u64) {
    let raft_groups = u64::from(RAFT_GROUP_COUNT);
    (RaftGroupId(u16::try_from(number % raft_groups).unwrap()), number / raft_groups + 1)
}

/// Child process: appends one entry per channel, and applies it once durable.
#[test]
fn child() {
    let Ok(dir) = std::env::var(DIR) else {
        return;
    };
    let synced = Arc::new(Mutex::new(Vec::new()));
    let storage = open(Path::new(&dir), synced.clone());
    let (log, state) = (storage.log(), storage.state());
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let count = channel_count();
    let payload = Bytes::from(vec![7; usize::try_from(STORED_SIZE / count).unwrap()]);
    let append = |number: u64| {
        let (raft_group, index) = locate(number);
        log.append(raft_group.0, vec![(index, payload.clone())], sender.done(number)).unwrap();
    };
    (0..IN_FLIGHT).for_each(&append);
    let mut done_count = 0;
    while done_count < count {
        let Completion::Response { token, result } = receiver.recv().unwrap() else { continue };
        result.unwrap();
        for (raft_group, applied) in synced.lock().unwrap().drain(..) {
            log.purge_to(raft_group.0, applied.index, Bytes::new(), sender.done(u64::MAX));
        }
        if token == u64::MAX {
            continue;
        }
        while state.queue_size() > 32 << 20 {
            std::thread::yield_now();
        }
        state.persist(persist(token, &payload), &sender);
        done_count += 1;
        if token + IN_FLIGHT < count {
            append(token + IN_FLIGHT);
        }
    }
    println!("stored");
    std::thread::park();
}

fn journals_size(path: &Path) -> u64 {
    let sizes = fs::read_dir(path).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        match path.extension() {
            _ if path.is_dir() => journals_size(&path),
            Some(kind) if kind == "jnl" => path.metadata().unwrap().len(),
            _ => 0,
        }
    });
    sizes.sum()
}

/// Bytes read by this process so far.
fn read_size() -> u64 {
    let text = fs::read_to_string("/proc/self/io").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap();
    line.parse().unwrap()
}

#[test]
fn recovery_reads_little_besides_journals() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "startup_cost::child", "--nocapture"])
        .env(DIR, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let is_stored = lines.map_while(Result::ok).any(|line| line.ends_with("stored"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(is_stored, "the process ended early");
    let journals = journals_size(dir.path());
    assert!(journals <= JOURNALS_SIZE_MAX, "{journals} bytes of journals");
    let (before, started) = (read_size(), Instant::now());
    let storage = open(dir.path(), Arc::default());
    let (log, state) = (storage.log(), storage.state());
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    for raft_group in 0..RAFT_GROUP_COUNT {
        log.load(raft_group, 0, sender.done(0));
        state.open_raft_group(RaftGroupId(raft_group), sender.done(0));
    }
    let mut applied = 0;
    for _ in 0..2 * RAFT_GROUP_COUNT {
        match receiver.recv().unwrap() {
            Completion::Response { result: Ok(Outcome::RaftGroup(raft_group)), .. } => {
                applied += raft_group.rows.applied.map_or(0, |applied| applied.index);
            }
            Completion::Response { result: Ok(Outcome::Log(_)), .. } => {}
            other => panic!("{other:?}"),
        }
    }
    let (time, read) = (started.elapsed(), read_size() - before);
    println!(
        "{applied} channels: all Raft groups open after {time:.2?}, {} MB read, {} MB of journals",
        read >> 20,
        journals >> 20
    );
    assert!(
        read <= 2 * journals + OTHER_READS_SIZE_MAX,
        "{read} bytes read, {journals} of journals"
    );
}

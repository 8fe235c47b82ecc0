//! Repeatedly kills a writing process with SIGKILL and reopens its data directory.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use crate::support::{Disk, StateDigest, TestNode, entry, in_real_time, pass_through, until};
use jindou_cluster::{NoPeers, Options};
use jindou_core::model::id::RaftGroupId;
use jindou_storage::{Outcome, Storage, StorageOptions, wait};

const RAFT_GROUPS: [RaftGroupId; 4] =
    [RaftGroupId(0), RaftGroupId(1), RaftGroupId(17), RaftGroupId(63)];
const DIR: &str = "JINDOU_CRASH_TEST_DIR";
const SIZE: usize = 300;
/// Progress lines to read before the kill. By then each group has committed 30 entries.
const PROGRESS_LINES_MIN: usize = 7 * RAFT_GROUPS.len();

async fn boot(storage: &Storage) -> TestNode {
    let node = TestNode::start(1, Disk::of(storage), NoPeers, Options::default(), pass_through());
    node.open_single_node(&RAFT_GROUPS).await;
    until("all lead", || node.leading_count() == RAFT_GROUPS.len()).await;
    node
}

/// The child process that is killed, not a test. It writes to all groups, prints each group's
/// committed count, and periodically purges the log.
#[test]
fn victim() {
    let Some(path) = std::env::var_os(DIR).map(PathBuf::from) else {
        return;
    };
    in_real_time(async move || {
        let storage = Storage::open(&StorageOptions::for_tests(&path)).unwrap();
        let node = boot(&storage).await;
        // The first line may start with the test's name.
        println!();
        for round in 0.. {
            let counts = RAFT_GROUPS.map(|raft_group| node.count(raft_group));
            for (raft_group, count) in RAFT_GROUPS.into_iter().zip(counts) {
                println!("{} {count}", raft_group.0);
                for proposal in count..count + 5 {
                    node.groups.propose(raft_group, proposal, entry(proposal, SIZE));
                }
            }
            let all = || {
                let now = RAFT_GROUPS.map(|raft_group| node.count(raft_group));
                now.iter().zip(counts).all(|(now, then)| *now == then + 5)
            };
            until("committed", all).await;
            if round % 16 == 15 {
                let Ok(Outcome::Synced(moved)) = wait(|done| node.state.sync(done)) else {
                    panic!("no sync");
                };
                node.groups.synced(&moved);
            }
        }
    });
}

#[test]
fn committed_entries_survive_sigkill() {
    let rounds = std::env::var("JINDOU_CRASH_TEST_ROUNDS").map_or(5, |n| n.parse().unwrap());
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = dir.path().join("data");
    let mut confirmed: BTreeMap<u16, u64> = BTreeMap::new();
    for round in 0..rounds {
        let mut victim = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crash::victim", "--nocapture"])
            .env(DIR, &path)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(victim.stdout.take().unwrap());
        let (progress_sender, reported) = mpsc::channel();
        let reader = std::thread::spawn(move || {
            let mut confirmed = BTreeMap::new();
            for line in lines.lines().map_while(Result::ok) {
                let mut fields = line.split(' ').map(str::parse::<u64>);
                if let (Some(Ok(raft_group)), Some(Ok(count))) = (fields.next(), fields.next()) {
                    confirmed.insert(u16::try_from(raft_group).unwrap(), count);
                    let _ = progress_sender.send(());
                }
            }
            confirmed
        });
        assert_eq!(
            reported.iter().take(PROGRESS_LINES_MIN).count(),
            PROGRESS_LINES_MIN,
            "the child process exited early"
        );
        std::thread::sleep(Duration::from_millis(700 + 237 * (round % 4)));
        victim.kill().unwrap();
        victim.wait().unwrap();
        confirmed.extend(reader.join().unwrap());
        let (path, confirmed) = (path.clone(), confirmed.clone());
        in_real_time(async move || {
            let storage = Storage::open(&StorageOptions::for_tests(&path)).unwrap();
            let node = boot(&storage).await;
            for raft_group in RAFT_GROUPS {
                let digest = node.digest(raft_group);
                let least = confirmed.get(&raft_group.0).copied().unwrap_or_default();
                assert!(digest.count >= least, "{raft_group}: {} of {least}", digest.count);
                assert!(digest.count <= least + 5, "{raft_group}: {} of {least}", digest.count);
                let mut expected = StateDigest::default();
                for proposal in 0..digest.count {
                    expected.step(&entry(proposal, SIZE));
                }
                assert_eq!(digest.hash, expected.hash, "{raft_group}");
            }
            node.groups.shutdown().await;
            storage.close();
        });
    }
    let total: u64 = confirmed.values().sum();
    assert!(total > 100, "{total} entries in {rounds} rounds");
    eprintln!("{total} confirmed entries survived {rounds} kills");
}

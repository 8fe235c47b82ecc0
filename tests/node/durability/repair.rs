//! `jindou data verify`, `jindou data repair` and the background scrub (docs/operate/disk-failures.md).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use jindou_testkit::{
    SeededRng, cached_client::CachedClient, client::Channel, cluster::Nodes, copy_dir, eventually,
    node::Node,
};
use serde_json::json;

use crate::{
    durability::disk_faults::{assert_exits, storage},
    shim,
};

const SMALL: &[(&str, &str)] =
    &[("WK_SHARDS", "1"), ("WK_CLUSTER_SLOTCOUNT", "2"), ("WK_DRIVER", "io_uring")];
const COUNT: u32 = 60;

/// Runs `jindou data` and returns its exit code and output.
fn data(node: &Node, args: &[&str]) -> (i32, String) {
    let mut command = node.command();
    command.arg("data").args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// The checksums of all files below a directory.
fn files(root: &Path) -> BTreeMap<PathBuf, u32> {
    let (mut found, mut open) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let checksum = crc32fast::hash(&fs::read(&path).unwrap());
            found.insert(path.strip_prefix(root).unwrap().to_owned(), checksum);
        }
    }
    found
}

/// The checksums of the database files in a data directory.
fn databases(root: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = files(root);
    found.retain(|path, _| {
        ["log", "state"].iter().any(|name| path.to_str().unwrap().starts_with(name))
    });
    found
}

/// Follows the documented repair procedure and returns the dry-run output.
pub(crate) fn repair(node: &Node) -> String {
    let original = databases(&storage(node));
    let (code, text) = data(node, &["verify"]);
    assert!(code == 1 && text.contains("corrupt: "), "{text}");
    let (code, text) = data(node, &["repair"]);
    assert_eq!(code, 1, "{text}");
    let (announced, _) = text.split_once("jindou: nothing was changed").expect(&text);
    let (code, done) = data(node, &["repair", "--yes"]);
    assert!(code == 0 && done.starts_with(announced), "{done}");
    assert_eq!(databases(&storage(node).join("before-repair-1")), original);
    let (code, text) = data(node, &["verify"]);
    assert_eq!(code, 0, "{text}");
    announced.to_owned()
}

fn payload(number: u32) -> Vec<u8> {
    SeededRng::seeded(number.into()).bytes(if number.is_multiple_of(2) { 40_000 } else { 40 })
}

fn send(node: &Node, number: u32) {
    node.api().send("ann", &Channel::person("bob"), &format!("no-{number}"), &payload(number));
}

/// The seqs in the history; each must hold the message that it was acknowledged for.
fn seqs(node: &Node) -> BTreeSet<u32> {
    let history = node.api().history("ann", &Channel::person("bob"));
    assert!(history.iter().all(|message| message.payload == payload(message.seq)));
    history.iter().map(|message| message.seq).collect()
}

/// A stopped node whose messages are only in tables and blob files.
fn with_cold_data() -> Node {
    let mut node = Node::start_with(SMALL);
    eventually("the cluster's metadata", || {
        let wal = fs::read(storage(&node).join("log.0.wal")).unwrap();
        wal[..100_000].windows(10).position(|at| at == b"cluster/id")
    });
    (1..=COUNT).for_each(|number| send(&node, number));
    assert!(node.terminate().0.success());
    node.restart();
    assert!(node.terminate().0.success());
    node
}

fn largest(dir: &Path) -> PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}

fn flip(path: &Path, offset: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let offset = offset(&bytes);
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The seqs that remain after the announced losses.
fn announced_seqs(report: &str, count: u32) -> BTreeSet<u32> {
    let mut left: BTreeSet<u32> = (1..=count).collect();
    for line in report.lines().filter_map(|line| line.strip_prefix("lost: messages ")) {
        let words: Vec<_> = line.split(' ').collect();
        let lost = words[0].parse::<u32>().unwrap()..=words[2].parse().unwrap();
        left.retain(|seq| !lost.contains(seq));
    }
    left
}

#[test]
fn scrub_finds_corruption_and_repair_loses_only_announced_data() {
    let mut node = with_cold_data();
    let blobs = largest(&storage(&node).join("state/keyspaces/1/blobs"));
    flip(&blobs, |bytes| bytes.len() / 2 + 10_000);
    fs::remove_file(storage(&node).join("scrub.progress")).unwrap();
    node.restart();
    let names_it = |line: &str| {
        line.contains("scrub found corruption") && line.contains(blobs.to_str().unwrap())
    };
    eventually("the scrub's report", || node.log().lines().any(names_it).then_some(()));
    assert!(node.is_healthy());
    assert!(data(&node, &["repair", "--yes"]).1.contains("in use by another process"));

    assert!(node.api().try_history("ann", &Channel::person("bob"), 1).is_err());
    assert_exits(&mut node, 0, &["corrupt or unreadable"]);
    let left = announced_seqs(&repair(&node), COUNT);
    assert_eq!(left.len() as u32, COUNT - 1);
    node.restart();
    assert_eq!(seqs(&node), left);
    // Only the retry of the lost message is stored.
    (1..=COUNT).for_each(|number| send(&node, number));
    assert_eq!(node.api().history("ann", &Channel::person("bob")).len() as u32, COUNT);
}

#[test]
fn repair_handles_any_corrupt_or_missing_file() {
    let mut node = with_cold_data();
    let (root, intact) = (storage(&node), node.dir().join("intact"));
    assert_eq!(data(&node, &["repair", "--yes"]).0, 0);
    copy_dir(&root, &intact);
    let remove: fn(&Path) =
        |path| fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)).unwrap();
    let first_block: fn(&Path) = |dir| flip(&largest(dir), |_| 50);
    let footer: fn(&Path) = |dir| flip(&largest(dir), |bytes| bytes.len() - 12);
    // Keyspace 0 holds the names of the others, 1 messages, 10 cluster metadata, and 11 applied positions.
    for (name, corrupt, retained) in [
        ("log", remove, COUNT),
        ("log.0.wal", remove, COUNT),
        ("state.synced", remove, COUNT),
        ("state/keyspaces/0", remove, COUNT),
        ("state/keyspaces/1/current", remove, COUNT),
        ("state/keyspaces/1/tables", footer, COUNT),
        ("state/keyspaces/1/tables", first_block, 0),
        ("state/keyspaces/10/tables", first_block, COUNT),
        ("state/keyspaces/11/tables", first_block, COUNT),
    ] {
        copy_dir(&intact, &root);
        corrupt(&root.join(name));
        let report = repair(&node);
        println!("{name}: {report}");
        assert_eq!(announced_seqs(&report, COUNT), (1..=retained).collect());
        node.restart();
        let epoch = node.api().content_epoch();
        assert_ne!(epoch, 0);
        assert_eq!(seqs(&node), (1..=retained).collect());
        send(&node, COUNT + 1);
        node.kill();
        node.restart();
        assert_eq!(node.api().content_epoch(), epoch);
        let mut history = node.api().history("ann", &Channel::person("bob"));
        let new = history.pop().unwrap();
        assert!(new.seq > COUNT && new.payload == payload(COUNT + 1), "seq {}", new.seq);
        assert!(history.iter().map(|message| message.seq).eq(1..=retained));
        node.kill();
    }
}

#[test]
fn repair_issues_no_position_again_and_reports_no_skipped_seq_as_lost() {
    let (mut node, mut client) = (Node::start_with(SMALL), CachedClient::default());
    let (wal, mut counts) = (storage(&node).join("log.0.wal"), Vec::new());
    for _ in 0..2 {
        client.write_and_sync(&node.api());
        assert!(node.terminate().0.success());
        fs::remove_file(&wal).unwrap();
        let report = repair(&node);
        assert!(!report.contains("lost: messages"), "{report}");
        fs::remove_dir_all(storage(&node).join("before-repair-1")).unwrap();
        node.restart();
        counts.push(node.api().conversation("bob", "cached0").unwrap()["unread"].clone());
    }
    assert_eq!(counts, [2, 4]);
    // The newest of these writes exist only in the log.
    client.write_and_sync(&node.api());
    node.kill();
    fs::remove_file(&wal).unwrap();
    repair(&node);
    node.restart();
    client.write_and_sync(&node.api());
}

#[test]
fn corrupt_state_journal_is_replayed_or_loses_one_commit() {
    let mut node = Node::start_with(SMALL);
    for number in 1..=6 {
        send(&node, number);
        // A read from the store commits the rows before it.
        node.api().get("/cluster/messages?limit=1");
    }
    assert!(node.terminate().0.success());
    let (root, corrupt) = (storage(&node), node.dir().join("corrupt"));
    let needle = payload(4).split_off(39_900);
    flip(&largest(&root.join("state")), |bytes| {
        bytes.windows(100).position(|at| at == needle).unwrap()
    });
    copy_dir(&root, &corrupt);
    node.launch();
    assert_exits(&mut node, 0, &["is corrupt", "jindou data repair"]);
    let wal = |root: &Path| files(&root.join("log.0.wal"));
    assert_eq!(wal(&root), wal(&corrupt), "the failed start has reset the write-ahead log");
    assert!(repair(&node).contains("Nothing is lost"));
    node.restart();
    assert_eq!(seqs(&node), (1..=6).collect());
    node.kill();

    copy_dir(&corrupt, &root);
    fs::remove_file(root.join("log.0.wal")).unwrap();
    let left = announced_seqs(&repair(&node), 6);
    assert_eq!(left, (1..=6).filter(|seq| *seq != 4).collect());
    node.restart();
    assert_eq!(seqs(&node), left);
    // The newest page fills a cache, which must not span the gap.
    let page = |start: u32, limit: u32| {
        let body = json!({"login_uid": "ann", "channel_id": "bob", "channel_type": 1,
            "start_message_seq": start, "limit": limit, "pull_mode": 1});
        node.api().post("/channel/messagesync", &body)["messages"][0]["message_seq"].clone()
    };
    assert_eq!([page(0, 10), page(5, 1)], [1, 5]);
}

#[test]
fn repair_can_be_interrupted_at_every_step() {
    let mut node = with_cold_data();
    let (root, corrupt) = (storage(&node), node.dir().join("corrupt"));
    fs::remove_file(root.join("log.0.wal")).unwrap();
    copy_dir(&root, &corrupt);
    let fault_file = node.dir().join("fault");
    node.set("LD_PRELOAD", shim::library("faulty").to_str().unwrap());
    node.set("JINDOU_SHIM_FAULT", fault_file.to_str().unwrap());
    let interrupted = |fault: &str| {
        shim::set_fault(&fault_file, Some(fault));
        data(&node, &["repair", "--yes"]).0
    };
    for (fault, code) in [("write 28 /blobs/", 1), ("kill 9 repair.swap 1", 9)] {
        assert_eq!(interrupted(fault), code);
        assert_eq!(databases(&root), databases(&corrupt));
    }
    // Each run completes one rename. A start completes the last ones.
    while !root.join("repair.swap/ready").exists() || databases(&root).is_empty() {
        assert_eq!(interrupted("kill 9 repair.swap 2"), 9);
    }
    shim::set_fault(&fault_file, None);
    node.restart();
    assert_eq!(seqs(&node), (1..=COUNT).collect());
    assert_eq!(databases(&root.join("before-repair-1")), databases(&corrupt));
}

#[test]
fn repaired_member_starts_empty_and_resyncs() {
    let nodes = Nodes::start(3, SMALL);
    let mut node = nodes.node_mut(0);
    (1..=5).for_each(|number| send(&node, number));
    node.kill();
    let (code, text) = data(&node, &["verify"]);
    assert_eq!(code, 0, "{text}");
    let wal = fs::File::options().write(true).open(storage(&node).join("log.0.wal")).unwrap();
    wal.set_len(8192).unwrap();
    // Cluster membership is detected from the data, even without the node's settings.
    let mut command = node.command();
    command.env_remove("WK_CLUSTER_INITNODES").args(["data", "repair", "--yes"]).status().unwrap();
    assert!(
        node.log().contains("is a cluster member") && node.log().contains("first name another")
    );
    assert!(repair(&node).contains("is a cluster member"));
    assert!(databases(&storage(&node)).is_empty());
    node.restart();
    eventually("a leader", || node.api().try_history("ann", &Channel::person("bob"), 1).ok());
    assert_eq!(seqs(&node), (1..=5).collect());
}

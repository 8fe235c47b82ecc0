//! G1 and G15 under disk failures. A node exits with a clear error on an I/O failure, refuses to
//! start on corrupt files and names them, and serves all acknowledged data once the disk recovers.
//! `docs/operate/disk-failures.md` describes these cases for operators.

use std::{fs, path::PathBuf, time::Duration};

use jindou_testkit::{SeededRng, api::Api, client::Channel, copy_dir, node::Node};

use crate::{durability::repair::repair, shim};

/// Sends sequentially and records the acknowledged payloads.
#[derive(Default)]
struct Sender {
    sent: u32,
    acked: Vec<Vec<u8>>,
    padding: Vec<u8>,
}

impl Sender {
    fn to() -> Channel {
        Channel::person("reader")
    }

    /// Returns whether the send was acknowledged.
    fn send(&mut self, node: &Node) -> bool {
        self.sent += 1;
        let payload = format!("payload number {} of the test of disks", self.sent).into_bytes();
        let payload = [payload, self.padding.clone()].concat();
        let message = Api::message("writer", &Self::to(), &format!("no-{}", self.sent), &payload);
        let api = node.api().with_timeout(Duration::from_secs(10));
        let reply = api.try_post("/message/send", &message);
        let is_acked = reply.is_ok_and(|reply| reply.status == 200);
        if is_acked {
            self.acked.push(payload);
        }
        is_acked
    }

    fn send_some(&mut self, node: &Node) {
        for _ in 0..30 {
            assert!(self.send(node));
        }
    }

    /// Asserts that all acknowledged messages are stored in order.
    fn check(&self, node: &Node) {
        let history = node.api().history("reader", &Channel::person("writer"));
        let stored: Vec<_> = history.into_iter().map(|message| message.payload).collect();
        let mut rest = stored.iter();
        for payload in &self.acked {
            assert!(
                rest.any(|found| found == payload),
                "lost {}",
                String::from_utf8_lossy(payload)
            );
        }
    }
}

/// Starts a node with disk fault injection. With epoll, it covers all writes.
fn start(driver: &str) -> Node {
    // Faults name the files and threads of a single state partition.
    let mut node = Node::prepare(&[("WK_DRIVER", driver), ("WK_STORAGE_PARTITIONCOUNT", "1")]);
    let fault_file = node.dir().join("fault");
    node.set("LD_PRELOAD", shim::library("faulty").to_str().unwrap());
    node.set("JINDOU_SHIM_FAULT", fault_file.to_str().unwrap());
    node.launch();
    node.wait_ready();
    node
}

fn set_fault(node: &Node, fault: Option<&str>) {
    shim::set_fault(&node.dir().join("fault"), fault);
}

/// Asserts that the node exits with a failure and logs every fragment after offset `log`.
pub(crate) fn assert_exits(node: &mut Node, log: usize, fragments: &[&str]) {
    let status = node.wait_exit();
    assert!(!status.success(), "{status}");
    let output = node.log().split_off(log);
    for expected in fragments {
        assert!(output.contains(expected), "`{expected}` is not in:\n{output}");
    }
}

/// The node's storage directory.
pub(crate) fn storage(node: &Node) -> PathBuf {
    node.data().join("data")
}

#[test]
fn io_error_stops_node_without_data_loss() {
    for (driver, fault, expected) in [
        ("epoll", "fsync 5 /data/log/", "Input/output error"),
        ("epoll", "write 28 /data/", "No space left on device"),
        ("io_uring", "write 28 /data/", "No space left on device"),
    ] {
        let mut node = start(driver);
        let mut sender = Sender::default();
        sender.send_some(&node);
        let log = node.log().len();
        set_fault(&node, Some(fault));
        // The write-ahead log is preallocated.
        let is_acked = sender.send(&node);
        assert!(!is_acked || driver == "io_uring", "{fault}: acknowledged");
        let path = storage(&node);
        assert_exits(&mut node, log, &["storage failed", path.to_str().unwrap(), expected]);
        set_fault(&node, None);
        node.restart();
        sender.check(&node);
        sender.send_some(&node);
        sender.check(&node);
    }
}

#[test]
fn full_disk_prevents_start_until_freed() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    let log = node.log().len();
    set_fault(&node, Some("write 28 /data/"));
    node.launch();
    assert_exits(&mut node, log, &["No space left on device"]);
    set_fault(&node, None);
    node.restart();
    sender.check(&node);
}

#[test]
fn read_error_prevents_start() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    for part in ["log", "state"] {
        let log = node.log().len();
        let path = storage(&node).join(part);
        set_fault(&node, Some(&format!("read 5 {}/", path.display())));
        node.launch();
        assert_exits(&mut node, log, &[path.to_str().unwrap(), "Input/output error"]);
        set_fault(&node, None);
    }
    node.restart();
    sender.check(&node);
}

/// Finds the log file that contains `payload`, and its offset.
fn find(node: &Node, payload: &[u8]) -> (PathBuf, usize) {
    let dirs = [storage(node), storage(node).join("log")];
    let files = dirs.iter().flat_map(|dir| fs::read_dir(dir).unwrap());
    let mut files = files.map(|file| file.unwrap().path()).filter(|path| path.is_file());
    let look = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        // Most of a log file is preallocated, and a debug build searches slowly.
        let is_used = |block: &[u8]| block[1..] != block[..block.len() - 1];
        let end = (bytes.chunks(4096).rposition(is_used)? + 2) * 4096;
        let used = bytes.get(..end).unwrap_or(&bytes);
        let offset = used.windows(payload.len()).rposition(|found| found == payload)?;
        Some((path, offset))
    };
    files.find_map(look).unwrap()
}

#[test]
fn corrupt_log_prevents_start_and_is_named() {
    for driver in ["io_uring", "epoll"] {
        let mut node = Node::prepare(&[("WK_DRIVER", driver)]);
        node.launch();
        node.wait_ready();
        let mut sender = Sender::default();
        sender.send_some(&node);
        node.kill();
        let (path, offset) = find(&node, &sender.acked[sender.acked.len() / 2]);
        assert_eq!(path.extension().unwrap() == "wal", driver == "io_uring", "{}", path.display());
        let intact = fs::read(&path).unwrap();
        let mut corrupted = intact.clone();
        corrupted[offset] ^= 1;
        fs::write(&path, &corrupted).unwrap();
        for _ in 0..2 {
            let log = node.log().len();
            node.launch();
            assert_exits(
                &mut node,
                log,
                &[path.to_str().unwrap(), "is corrupt", "docs/operate/disk-failures.md"],
            );
            assert!(fs::read(&path).unwrap() == corrupted, "{} was changed", path.display());
        }
        let corrupt = node.dir().join("corrupt");
        copy_dir(&node.data(), &corrupt);
        fs::write(&path, &intact).unwrap();
        node.restart();
        sender.check(&node);

        // Without a backup, a repair loses at most the corrupt record.
        node.kill();
        copy_dir(&corrupt, &node.data());
        repair(&node);
        node.restart();
        sender.acked.remove(sender.acked.len() / 2);
        sender.send_some(&node);
        sender.check(&node);
        node.kill();
        node.restart();
        sender.check(&node);
    }
}

/// After a failed fsync, the kernel marks the cached pages clean and never writes them. They must
/// not leave a gap before data that is acknowledged later.
#[test]
fn data_is_rewritten_after_failed_fsync() {
    let mut node = Node::prepare(&[("WK_DRIVER", "epoll")]);
    let (shadow, fault_file) = (node.dir().join("shadow"), node.dir().join("fail"));
    fs::create_dir(node.data()).unwrap();
    fs::create_dir(&shadow).unwrap();
    node.set("LD_PRELOAD", shim::library("lossy").to_str().unwrap());
    node.set("JINDOU_SHIM_ROOT", node.data().to_str().unwrap());
    node.set("JINDOU_SHIM_SHADOW", shadow.to_str().unwrap());
    node.set("JINDOU_SHIM_FAIL", fault_file.to_str().unwrap());
    node.launch();
    node.wait_ready();
    let mut sender = Sender::default();
    sender.send_some(&node);
    fs::write(&fault_file, "").unwrap();
    assert!(!sender.send(&node), "acknowledged");
    node.wait_exit();
    node.restart();
    sender.send_some(&node);
    node.kill();
    // Simulate a power failure.
    node.roll_back_to(&shadow);
    node.restart();
    sender.check(&node);
}

/// Linux reports the error to one thread; the next fsync succeeds although the bytes are gone.
#[test]
fn no_fsync_follows_a_failed_one_on_any_thread() {
    for fault in ["/data/state/ fjall:worker", "/data/log/ fjall:worker", "/data/state/ state-lane"]
    {
        let mut node = start("epoll");
        let mut sender =
            Sender { padding: SeededRng::seeded(1).bytes(400_000), ..Sender::default() };
        assert!(sender.send(&node));
        set_fault(&node, Some(&format!("late 5 {fault}")));
        // Workers sync the journal when a memtable is full.
        while sender.send(&node) {
            assert!(sender.sent < 500, "{fault}: the node keeps acknowledging");
        }
        assert_exits(
            &mut node,
            0,
            &["storage failed", "storage engine error", "Input/output error"],
        );
        assert!(!node.log().contains("fsync after a failed one"), "{fault}");
        set_fault(&node, None);
        node.restart();
        // Each sequence number is taken once, and only the last send may have been stored without a response.
        let last = sender.acked.len() as u32;
        let tail = node.api().history_from("reader", &Channel::person("writer"), last);
        assert!(tail.len() <= 2 && Some(&tail[0].payload) == sender.acked.last(), "{fault}");
    }
}

/// A stop flushes several keyspaces concurrently, so other workers are queued behind the one whose
/// fsync fails.
#[test]
fn no_table_is_written_after_failed_journal_fsync() {
    let mut node = start("io_uring");
    set_fault(&node, Some("late 5 /data/state/ fjall:worker"));
    let mut sender = Sender { padding: SeededRng::seeded(1).bytes(100_000), ..Sender::default() };
    sender.send_some(&node);
    assert!(!node.terminate().0.success());
    assert!(!node.log().contains("fsync after a failed one"));
    for keyspace in 1..=14 {
        let tables = storage(&node).join(format!("state/keyspaces/{keyspace}/tables"));
        assert_eq!(fs::read_dir(tables).unwrap().count(), 0, "keyspace {keyspace}");
    }
    set_fault(&node, None);
    node.restart();
    sender.check(&node);
}

#[test]
fn failed_flush_stops_node_with_cause() {
    let mut node = start("io_uring");
    let mut sender = Sender { padding: SeededRng::seeded(1).bytes(100_000), ..Sender::default() };
    sender.send_some(&node);
    set_fault(&node, Some("write 28 /data/state/keyspaces/"));
    // A stop flushes the memtables.
    assert!(!node.terminate().0.success());
    let log = node.log();
    let failure = log.lines().find(|line| line.contains("storage failed")).unwrap();
    assert!(failure.contains("No space left on device"), "{failure}");
    set_fault(&node, None);
    node.restart();
    sender.check(&node);
}

#[test]
fn bad_wal_block_matters_only_within_records() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    let (path, offset) = find(&node, sender.acked.last().unwrap());
    let name = path.file_name().unwrap().to_str().unwrap();
    set_fault(&node, Some(&format!("block 5 {name} {offset}")));
    node.launch();
    assert_exits(&mut node, 0, &[path.to_str().unwrap(), "is corrupt"]);
    set_fault(&node, Some(&format!("block 5 {name} {}", 10 << 20)));
    node.restart();
    sender.check(&node);
}

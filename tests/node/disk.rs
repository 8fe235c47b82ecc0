//! G1 and G15 under disk failures. A node exits with a clear error on an I/O failure, refuses to
//! start on corrupt files and names them, and serves all acknowledged data once the disk recovers.
//! `docs/disks.md` describes these cases for operators.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::repair::repair;
use crate::shim;
use crate::support::api::Api;
use crate::support::client::Channel;
use crate::support::node::Node;
use crate::support::{Dice, copy};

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
        let api = node.api().within(Duration::from_secs(10));
        let reply = api.try_post("/message/send", &message);
        let taken = reply.is_ok_and(|reply| reply.status == 200);
        if taken {
            self.acked.push(payload);
        }
        taken
    }

    fn send_some(&mut self, node: &Node) {
        for _ in 0..30 {
            assert!(self.send(node));
        }
    }

    /// Asserts that all acknowledged messages are stored in order.
    fn check(&self, node: &Node) {
        let history = node.api().history("reader", &Channel::person("writer"));
        let kept: Vec<_> = history.into_iter().map(|message| message.payload).collect();
        let mut rest = kept.iter();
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
    let mut node = Node::prepare(&[("WK_DRIVER", driver)]);
    let order = node.folder().join("fault");
    node.set("LD_PRELOAD", shim::library("faulty").to_str().unwrap());
    node.set("JINDOU_SHIM_FAULT", order.to_str().unwrap());
    node.launch();
    node.wait_ready();
    node
}

fn set_fault(node: &Node, fault: Option<&str>) {
    shim::set_fault(&node.folder().join("fault"), fault);
}

/// Asserts that the node exits with a failure and logs every fragment after offset `log`.
pub(super) fn ends(node: &mut Node, log: usize, words: &[&str]) {
    let status = node.ended();
    assert!(!status.success(), "{status}");
    let said = node.log().split_off(log);
    for word in words {
        assert!(said.contains(word), "`{word}` is not in:\n{said}");
    }
}

/// The node's storage directory.
pub(super) fn storage(node: &Node) -> PathBuf {
    node.data().join("data")
}

#[test]
fn a_node_ends_when_the_disk_reports_an_error_and_has_all_it_acknowledged() {
    for (driver, fault, word) in [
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
        let taken = sender.send(&node);
        assert!(!taken || driver == "io_uring", "{fault}: acknowledged");
        let path = storage(&node);
        ends(&mut node, log, &["the storage failed", path.to_str().unwrap(), word]);
        set_fault(&node, None);
        node.restart();
        sender.check(&node);
        sender.send_some(&node);
        sender.check(&node);
    }
}

#[test]
fn a_node_does_not_start_on_a_full_disk_and_does_when_there_is_room() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    let log = node.log().len();
    set_fault(&node, Some("write 28 /data/"));
    node.launch();
    ends(&mut node, log, &["No space left on device"]);
    set_fault(&node, None);
    node.restart();
    sender.check(&node);
}

#[test]
fn a_node_does_not_start_when_its_files_cannot_be_read() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    for part in ["log", "state"] {
        let log = node.log().len();
        let path = storage(&node).join(part);
        set_fault(&node, Some(&format!("read 5 {}/", path.display())));
        node.launch();
        ends(&mut node, log, &[path.to_str().unwrap(), "Input/output error"]);
        set_fault(&node, None);
    }
    node.restart();
    sender.check(&node);
}

/// Finds the log file that contains `payload`, and its offset.
fn find(node: &Node, payload: &[u8]) -> (PathBuf, usize) {
    let folders = [storage(node), storage(node).join("log")];
    let files = folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap());
    let mut files = files.map(|file| file.unwrap().path()).filter(|path| path.is_file());
    let look = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        let place = bytes.windows(payload.len()).rposition(|found| found == payload)?;
        Some((path, place))
    };
    files.find_map(look).unwrap()
}

#[test]
fn a_node_does_not_start_with_a_damaged_log_and_names_the_file() {
    for driver in ["io_uring", "epoll"] {
        let mut node = Node::prepare(&[("WK_DRIVER", driver)]);
        node.launch();
        node.wait_ready();
        let mut sender = Sender::default();
        sender.send_some(&node);
        node.kill();
        let (path, place) = find(&node, &sender.acked[sender.acked.len() / 2]);
        assert_eq!(path.extension().unwrap() == "wal", driver == "io_uring", "{}", path.display());
        let whole = fs::read(&path).unwrap();
        let mut damaged = whole.clone();
        damaged[place] ^= 1;
        fs::write(&path, &damaged).unwrap();
        for _ in 0..2 {
            let log = node.log().len();
            node.launch();
            ends(&mut node, log, &[path.to_str().unwrap(), "is damaged", "docs/disks.md"]);
            assert!(fs::read(&path).unwrap() == damaged, "{} was changed", path.display());
        }
        let corrupt = node.folder().join("corrupt");
        copy(&node.data(), &corrupt);
        fs::write(&path, &whole).unwrap();
        node.restart();
        sender.check(&node);

        // Without a backup, a repair loses at most the corrupt record.
        node.kill();
        copy(&corrupt, &node.data());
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
fn what_a_failed_fsync_left_in_memory_is_written_again() {
    let mut node = Node::prepare(&[("WK_DRIVER", "epoll")]);
    let (shadow, order) = (node.folder().join("shadow"), node.folder().join("fail"));
    fs::create_dir(node.data()).unwrap();
    fs::create_dir(&shadow).unwrap();
    node.set("LD_PRELOAD", shim::library("lossy").to_str().unwrap());
    node.set("JINDOU_SHIM_ROOT", node.data().to_str().unwrap());
    node.set("JINDOU_SHIM_SHADOW", shadow.to_str().unwrap());
    node.set("JINDOU_SHIM_FAIL", order.to_str().unwrap());
    node.launch();
    node.wait_ready();
    let mut sender = Sender::default();
    sender.send_some(&node);
    fs::write(&order, "").unwrap();
    assert!(!sender.send(&node), "acknowledged");
    node.ended();
    node.restart();
    sender.send_some(&node);
    node.kill();
    // Simulate a power failure.
    copy(&shadow, &node.data());
    node.restart();
    sender.check(&node);
}

/// Linux reports the error to one thread; the next fsync succeeds although the bytes are gone.
#[test]
fn no_fsync_follows_a_failed_one_on_any_thread() {
    for fault in ["/data/state/ fjall:worker", "/data/log/ fjall:worker", "/data/state/ state-lane"]
    {
        let mut node = start("epoll");
        let mut sender = Sender { padding: Dice::seeded(1).bytes(400_000), ..Sender::default() };
        assert!(sender.send(&node));
        set_fault(&node, Some(&format!("late 5 {fault}")));
        // Workers sync the journal when a memtable is full.
        while sender.send(&node) {
            assert!(sender.sent < 500, "{fault}: the node keeps acknowledging");
        }
        ends(&mut node, 0, &["the storage failed", "storage engine error", "Input/output error"]);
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
fn no_table_is_written_after_a_failed_fsync_of_the_journal() {
    let mut node = start("io_uring");
    set_fault(&node, Some("late 5 /data/state/ fjall:worker"));
    let mut sender = Sender { padding: Dice::seeded(1).bytes(100_000), ..Sender::default() };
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
fn a_failed_flush_stops_the_node_and_names_its_cause() {
    let mut node = start("io_uring");
    let mut sender = Sender { padding: Dice::seeded(1).bytes(100_000), ..Sender::default() };
    sender.send_some(&node);
    set_fault(&node, Some("write 28 /data/state/keyspaces/"));
    // A stop flushes the memtables.
    assert!(!node.terminate().0.success());
    let log = node.log();
    let failure = log.lines().find(|line| line.contains("the storage failed")).unwrap();
    assert!(failure.contains("No space left on device"), "{failure}");
    set_fault(&node, None);
    node.restart();
    sender.check(&node);
}

#[test]
fn a_bad_block_of_a_write_ahead_log_matters_only_where_records_are() {
    let mut node = start("io_uring");
    let mut sender = Sender::default();
    sender.send_some(&node);
    node.kill();
    let (path, place) = find(&node, sender.acked.last().unwrap());
    let name = path.file_name().unwrap().to_str().unwrap();
    set_fault(&node, Some(&format!("block 5 {name} {place}")));
    node.launch();
    ends(&mut node, 0, &[path.to_str().unwrap(), "is damaged"]);
    set_fault(&node, Some(&format!("block 5 {name} {}", 10 << 20)));
    node.restart();
    sender.check(&node);
}

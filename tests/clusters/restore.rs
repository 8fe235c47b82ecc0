//! Restored data directories: fork prevention, fork detection and message IDs.

use std::fs;

use crate::machines::{Machines, Written};
use crate::support::{client::Channel, copy, eventually, node::Node};

fn back_up(node: &Node) {
    copy(&node.data(), &node.folder().join("backup"));
}

fn restore_files(node: &Node) {
    copy(&node.folder().join("backup"), &node.data());
}

/// Like a block-level snapshot, this keeps the birth time of the log directory.
fn restore_snapshot(node: &Node) {
    let (log, original) = (node.data().join("data/log"), node.folder().join("original"));
    fs::rename(&log, &original).unwrap();
    restore_files(node);
    let discarded = tempfile::tempdir_in(node.folder()).unwrap();
    for (from, to) in [(&original, discarded.path()), (&log, original.as_path())] {
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            fs::rename(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
    fs::rename(&original, &log).unwrap();
}

/// Node 1 loses messages that node 2 never saw. Both are started; node 3, which has the messages, is stopped.
fn roll_back_node_1(restore: fn(&Node)) -> (Machines, Written) {
    let (mut machines, mut written) = (Machines::start(3), Written::default());
    written.write(&machines.0[0], 24);
    machines.0[1].terminate();
    machines.0[0].terminate();
    back_up(&machines.0[0]);
    machines.0[0].restart();
    written.write(&machines.0[0], 48);
    machines.0[0].terminate();
    machines.0[2].terminate();
    restore(&machines.0[0]);
    machines.0[..2].iter_mut().for_each(Node::launch);
    (machines, written)
}

fn await_fork(machines: &Machines, place: usize, diverged: &str) {
    let text = format!("history fork: nodes {diverged} have diverged");
    eventually(&text, || {
        let status = machines.operate(place, &["cluster", "status"]);
        let is_logged = machines.0[place].log().contains("history fork detected");
        (is_logged && String::from_utf8_lossy(&status.stderr).contains(&text)).then_some(())
    });
}

#[track_caller]
fn run(machines: &Machines, place: usize, args: &[&str]) {
    let output = machines.operate(place, &[&["cluster"], args].concat());
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn outdated_copy_waits_for_the_node_that_knows_better() {
    let (mut machines, written) = roll_back_node_1(restore_files);
    machines.await_word(0, "waiting for node 3 to confirm");
    machines.0[2].launch();
    machines.wait_all();
    machines.0.iter().for_each(|node| written.check(node));
    let output = machines.operate(0, &["cluster", "resolve-fork", "--keep", "1"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no history fork"), "{output:?}");
}

#[test]
fn fork_after_a_snapshot_restore_preserves_both_sides_and_the_minority_can_be_kept() {
    let (mut machines, original) = roll_back_node_1(restore_snapshot);
    // Node 1 overtakes the position that node 3 remembers.
    let mut forked = Written::of("forked");
    forked.write(&machines.0[0], 120);
    machines.0[2].launch();
    await_fork(&machines, 1, "[3]");
    await_fork(&machines, 2, "[1, 2]");
    forked.write(&machines.0[1], 24);
    forked.check(&machines.0[0]);
    machines.0[..2].iter_mut().for_each(Node::kill);
    run(&machines, 2, &["resolve-fork", "--keep", "3"]);
    for node in &mut machines.0[..2] {
        node.wipe();
        node.launch();
    }
    machines.wait_all();
    original.check(&machines.0[0]);
    assert!(machines.0.iter().all(|node| !node.log().contains("panicked")));
}

#[test]
fn fork_after_a_wrong_confirmation_is_resolved_for_the_majority() {
    let (mut machines, _) = roll_back_node_1(restore_files);
    machines.await_word(0, "waiting for node 3 to confirm");
    assert!(!machines.operate(0, &["cluster", "confirm", "2"]).status.success());
    run(&machines, 0, &["confirm", "1"]);
    let mut forked = Written::of("forked");
    forked.write(&machines.0[0], 120);
    machines.0[2].launch();
    await_fork(&machines, 0, "[3]");
    machines.0[2].kill();
    assert!(!machines.operate(0, &["cluster", "resolve-fork", "--keep", "3"]).status.success());
    run(&machines, 0, &["resolve-fork", "--keep", "1"]);
    machines.0[2].wipe();
    machines.0[2].restart();
    forked.check(&machines.0[2]);
    assert!(machines.info(0)["diverged"].is_null());
}

#[test]
fn restored_copy_does_not_reuse_message_ids() {
    let mut node = Node::start();
    node.terminate();
    back_up(&node);
    let times = [(); 2].map(|()| {
        restore_files(&node);
        node.restart();
        let id = node.api().send("ann", &Channel::person("bob"), "first", b"first");
        node.kill();
        // The lower bits depend on the shard.
        id >> 22
    });
    assert!(times[0] < times[1], "{times:?}");
}

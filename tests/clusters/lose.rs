//! Quorum loss, wiped disks and outdated disk copies.

use std::fs;

use nix::sys::signal::Signal;

use crate::machines::{Machines, Written};
use crate::support::copy;

#[test]
fn without_a_majority_the_node_and_its_operator_know_who_is_missing() {
    let mut machines = Machines::start(3);
    machines.0[1].kill();
    machines.0[2].kill();
    let text = machines.await_word(0, "nothing can be written until");
    assert!(text.contains("node 2 or 3 is back"), "{text}");
    crate::support::eventually("/health fails", || (!machines.0[0].serves()).then_some(()));
    let told = machines.operate(0, &["cluster", "status"]);
    assert!(!told.status.success());
    let text = String::from_utf8_lossy(&told.stderr).into_owned();
    assert!(text.contains("nothing can be written until node 2 or 3 is back"), "{text}");
    machines.0[1].launch();
    machines.0[0].wait_ready();
    crate::support::eventually("a leader for each slot", || {
        machines.operate(0, &["cluster", "status"]).status.success().then_some(())
    });
    machines.0[1].wait_ready();
    let told = machines.operate(0, &["cluster", "recover", "1"]);
    assert!(!told.status.success(), "the cluster has a quorum: {told:?}");
}

#[test]
fn two_machines_serve_on_when_one_comes_back_empty() {
    // With no writes, the wipe comes before the initial metadata is committed.
    for count in [0, 48] {
        let mut machines = Machines::start(2);
        let mut written = Written::default();
        written.write(&machines.0[0], count);
        machines.0[1].kill();
        machines.0[1].wipe();
        machines.0[1].launch();
        machines.wait_all();
        machines.await_copies(0, 2);
        written.write(&machines.0[0], 48);
        written.check(&machines.0[1]);
    }
}

#[test]
fn a_copy_of_when_a_node_was_alone_founds_no_second_world() {
    let mut machines = Machines::new(3);
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    // A restart ensures that the single-node marker is on disk.
    machines.0[0].terminate();
    machines.0[0].restart();
    machines.0[0].terminate();
    let backup = machines.0[0].folder().join("backup");
    copy(&machines.0[0].data(), &backup);
    machines.list(&[0, 1, 2]);
    machines.launch_all();
    machines.await_copies(0, 3);
    written.write(&machines.0[1], 48);
    machines.0[0].kill();
    machines.0[0].wipe();
    fs::rename(&backup, machines.0[0].data()).unwrap();
    machines.0[0].launch();
    assert!(!machines.0[0].ended().success());
    let log = machines.0[0].log();
    assert!(log.contains("it is an outdated copy"), "{log}");
    machines.0[0].wipe();
    machines.0[0].launch();
    machines.wait_all();
    written.check(&machines.0[0]);
}

#[test]
fn an_old_copy_of_a_disk_neither_votes_nor_loses_what_was_acknowledged() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    let backup = machines.0[2].folder().join("backup");
    machines.0[2].signal(Signal::SIGSTOP);
    copy(&machines.0[2].data(), &backup);
    machines.0[2].signal(Signal::SIGCONT);
    // Node 2 observes node 3's newer disk position.
    written.write(&machines.0[2], 48);
    // Node 2 misses the following writes.
    machines.0[1].signal(Signal::SIGSTOP);
    written.write(&machines.0[0], 96);
    machines.0[0].kill();
    machines.0[2].kill();
    machines.0[2].wipe();
    fs::rename(&backup, machines.0[2].data()).unwrap();
    machines.0[2].launch();
    machines.0[1].signal(Signal::SIGCONT);
    crate::support::eventually("the rollback warning", || {
        machines.0[2].log().contains("data directory rollback detected").then_some(())
    });
    // Node 1 has every acknowledged write, and node 2 catches up from it.
    machines.0[0].launch();
    machines.wait_all();
    written.check(&machines.0[1]);
    machines.await_copies(1, 3);
    written.write(&machines.0[2], 24);
    machines.0.iter().for_each(|node| written.check(node));
}

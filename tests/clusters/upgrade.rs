//! A rolling upgrade of three nodes to the current build, under writes to small group channels and
//! a large one.
//!
//! The nodes start on the current build by default. `JINDOU_FROM` selects an earlier commit or a
//! binary: `JINDOU_FROM=6365441`, `JINDOU_FROM=/usr/bin/jindou`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::large_group::LargeGroup;
use crate::machines::{Machines, Written};
use crate::support::program;

/// The channel prefix of each writer. Each uses a different node.
const WRITERS: [&str; 2] = ["a", "b"];

/// Builds the server at a commit, under cargo's target directory.
fn build(commit: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("source-{commit}"));
    std::fs::create_dir_all(&folder).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", commit]).current_dir(root).stdout(Stdio::piped());
    let mut archive = git.spawn().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-x").current_dir(&folder).stdin(archive.stdout.take().unwrap());
    assert!(tar.status().unwrap().success() && archive.wait().unwrap().success());
    let target = folder.join("target");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--bin", "jindou", "--target-dir"]).arg(&target);
    assert!(cargo.current_dir(&folder).status().unwrap().success());
    target.join("release/jindou")
}

#[test]
fn nodes_are_upgraded_one_by_one_and_nothing_is_lost() {
    let earlier = match std::env::var("JINDOU_FROM") {
        Ok(path) if path.starts_with('/') => PathBuf::from(path),
        Ok(commit) => build(&commit),
        Err(_) => program(),
    };
    let mut machines = Machines::new(3);
    machines.list(&[0, 1, 2]);
    machines.0.iter_mut().for_each(|node| node.set_program(&earlier));
    machines.launch_all();
    let mut written = WRITERS.map(Written::of);
    for writer in &mut written {
        writer.write_at_once(&machines.0[0], 24);
    }
    let addresses: Vec<_> = machines.0.iter().zip(1..).map(|(node, id)| node.door(id)).collect();
    let mut large = LargeGroup::create(&machines.0[0]);
    for place in 0..3 {
        machines.await_copies(place, 3);
        large.cycle(&addresses);
        let mut running = addresses.clone();
        running.remove(place);
        let is_over = AtomicBool::new(false);
        let (before, rest) = machines.0.split_at_mut(place);
        let (upgraded, after) = rest.split_first_mut().unwrap();
        let others = before.iter().chain(after.iter());
        thread::scope(|scope| {
            for (writer, node) in written.iter_mut().zip(others) {
                let is_over = &is_over;
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        writer.write_with_retries(node, 1);
                    }
                });
            }
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    large.round(&running);
                }
            });
            let (status, _) = upgraded.terminate();
            assert!(status.success(), "{status}");
            upgraded.set_program(&program());
            upgraded.restart();
            is_over.store(true, Ordering::Relaxed);
        });
    }
    machines.await_copies(0, 3);
    large.cycle(&addresses);
    println!("large group: {} messages, {} disconnects", large.count(), large.disconnects);
    let count: usize = written.iter().map(Written::count).sum();
    println!("{count} messages were acknowledged");
    for node in &machines.0 {
        written.iter().for_each(|writer| writer.check(node));
        large.check(node);
    }
}

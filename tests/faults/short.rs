//! The scenarios that run by default, one brief round each. The default run of the campaign adds
//! `kill_all`.

use std::time::Duration;

use jindou_testkit::seed;

use crate::{runner::run_scenario, scenarios::named};

fn short(name: &'static str) {
    if let Err(text) = run_scenario(named(name), seed(), Duration::ZERO) {
        panic!("{text}");
    }
}

#[test]
fn kill_each() {
    short("kill_each");
}

#[test]
fn pause() {
    short("pause");
}

#[test]
fn wipe() {
    short("wipe");
}

#[test]
fn disk_errors() {
    short("disk_errors");
}

#[test]
fn restart_and_join() {
    short("restart_and_join");
}

#[test]
fn disk_stalls_as_root() {
    short("disk_stalls");
}

#[test]
fn partitions_as_root() {
    short("partitions");
}

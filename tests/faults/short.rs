//! The scenarios that run by default, one round each.

use std::time::Duration;

use jindou_testkit::seed;

use crate::{runner::run_scenario, scenarios::named};

/// Runs one round.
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
fn kill_all() {
    short("kill_all");
}

#[test]
fn hung_disk() {
    short("hung_disk");
}

#[test]
fn slow_disk() {
    short("slow_disk");
}

#[test]
fn cut_minority() {
    short("cut_minority");
}

#[test]
fn cut_one_way() {
    short("cut_one_way");
}

#[test]
fn kill_one() {
    short("kill_one");
}

#[test]
fn join() {
    short("join");
}

#[test]
fn pause() {
    short("pause");
}

#[test]
fn cut_majority() {
    short("cut_majority");
}

#[test]
fn failed_fsync() {
    short("failed_fsync");
}

#[test]
fn corrupt_log() {
    short("damaged_log");
}

#[test]
fn wipe() {
    short("wipe");
}

#[test]
fn rolling_restart() {
    short("rolling_restart");
}

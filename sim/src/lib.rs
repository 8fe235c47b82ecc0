//! Deterministic simulation of a cluster in one thread, under virtual time.
//!
//! The core, the Raft groups, openraft and the HTTP API are production code. Their environment is
//! replaced at the real node's interfaces: sockets ([`link`], [`client`]), disks ([`node`]),
//! threads and clocks ([`runtime`]). One seed determines all delays, failures, task scheduling and
//! client behaviour, so every run can be replayed.
//!
//! ```text
//!   Case ─► run ─► cluster ─► node ─► shard: jindou_core::Shard, jindou_cluster::Groups
//!             │       └─ faults          │ links, disk, sockets
//!             └─► workload ─► history ─► violations of G1 to G16
//! ```
//!
//! [`history`] is the checker, which the tests of real nodes also use.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    clippy::large_futures,
    reason = "a panic ends the run and is reported as a violation"
)]

pub mod client;
pub mod cluster;
pub mod faults;
pub mod injected_bugs;
pub mod link;
pub mod node;
pub mod runner;
pub mod runtime;
pub mod webhook;
pub mod workload;

pub use jindou_history as history;
pub use runner::{
    case::Case,
    run::{Outcome, run_case, run_script},
    shrink::shrink,
    sweep::sweep,
    trace::TraceLevel,
};

//! A whole cluster in one thread, under virtual time.
//!
//! The rules, the Raft groups and openraft, and the HTTP API are the real ones. What is around
//! them is replaced at the seams that the real node has, too: sockets ([`link`], [`socket`]), disks
//! ([`disk`]), threads and clocks ([`runtime`]). One seed decides everything that could be otherwise:
//! delays, failures, the order of tasks, what clients do. So a run can be played again.
//!
//! ```text
//!   Case ─► run ─► cluster ─► node ─► shard: jindou_core::Shard, jindou_cluster::Groups
//!             │       └─ faults          │ links, disk, sockets
//!             └─► workload ─► history ─► violations of G1 to G16
//! ```
//!
//! [`history`] is the checker; the tests of real nodes use it, too.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    clippy::large_futures,
    reason = "a run stops at the first surprise, and says so"
)]

pub mod case;
pub mod client;
pub mod cluster;
pub mod control;
pub mod disk;
pub mod faults;
pub mod front;
pub mod limits;
pub mod link;
pub mod node;
pub mod planted;
pub mod run;
pub mod runtime;
pub mod shard;
pub mod shrink;
pub mod socket;
pub mod story;
pub mod sweep;
pub mod webhook;
pub mod wires;
pub mod workload;

pub use case::Case;
pub use jindou_history as history;
pub use run::{Outcome, play};
pub use shrink::shrink;
pub use story::Detail;
pub use sweep::{first_to_find, sweep};

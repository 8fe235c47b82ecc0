//! Replication: the Raft groups that hold the slots, and the metadata group.
//!
//! This is the only crate that depends on openraft. It turns a shard's proposals into committed
//! entries and returns them to the shard in order. It is independent of sockets (a [`Transport`]
//! carries frames), files (`jindou-storage` keeps the log and state), messaging rules (entries are
//! opaque bytes) and whether time is real or simulated.
//!
//! ```text
//!   shard ── Propose ──► Groups ──► openraft ──► log_store ──► log ──────┐ on disk
//!     ▲                     ▲           │  │                             │
//!     │                     │           │  └──► network ──► peers        │
//!     │                  Applied        │ commit                         │
//!     │                     │           ▼                                │
//!     └── Committed ◄───────┴──── state_machine     on_completion ◄──────┘
//! ```
//!
//! A group whose only member is this node writes its log without openraft (`group::single_node`).
//!
//! [`control`] manages cluster membership and replica placement.
//!
//! Groups have no timers of their own. Link pings establish which nodes are alive
//! (`multi_raft::liveness`). That drives elections (`group::election`), vote granting
//! (`group::inbound`) and read leases (`group::lease`). An idle group sends no messages.
//!
//! A group runs entirely on its shard's thread, and is not `Send`.

mod adapter;
mod codec;
pub mod control;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[cfg(test)]
mod golden_tests;
mod group;
mod multi_raft;
pub mod placement;
pub mod repair;
mod rng;
mod router;
mod types;

pub use adapter::{
    network::{NoPeers, Transport, TransportError},
    runtime::{Runtime, Simulation, install_task_queue, run_tasks_woken_by, simulate},
};
pub use group::{membership::MembershipError, shared::Sink, status::GroupStatus};
pub use multi_raft::{
    Groups, GroupsError, Options, Setup,
    log_page::{LogContent, LogItem, LogPageError},
};
pub use openraft::AsyncRuntime;
pub use router::{Route, Router};
pub use types::{GroupId, METADATA_GROUP, Node};

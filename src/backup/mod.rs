//! The program's side of backups: the commands, a node's threads, and the protocol between them.
//!
//! Backup code has three places:
//!
//! | Place | Job |
//! |---|---|
//! | `storage/backup/` | The engine: destinations, formats and the schedule. Records are opaque to it |
//! | `storage/src/backup/` | Turns a node's rows into records, and records into a data directory |
//! | `src/backup/` | Runs the engine against a cluster, from a command ([`cli`]) or a node (`node`) |
//!
//! The settings, the metrics and the HTTP routes (`api/src/manager/backups/`) are with their own kind.
//!
//! ```text
//! engine ─► ClusterSource ─► Transport ─► contact node ─► peer link ─► replica's storage
//!           source.rs        remote.rs    node/
//! ```
//!
//! The *coordinator* runs the engine: it is either the CLI or the metadata leader. It sends every
//! request to one *contact node*, which keeps no state for it and can be replaced at any time.

pub mod cli;
pub(crate) mod node;
pub(crate) mod protocol;
mod remote;
mod source;
#[cfg(test)]
mod tests;

pub use self::{
    remote::{HttpTransport, RemoteSource},
    source::{ClusterSource, Transport},
};

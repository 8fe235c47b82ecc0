//! Reads a running cluster for the backup engine (`jindou_backup`).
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

//! Online backups, continuous archiving and point-in-time restore
//! (docs/internals/backup-format.md).
//!
//! A coordinator reads a cluster through a [`Source`] and writes a [`repository::Repository`]. A
//! restore reads it back into a [`Sink`]. Records are opaque here, so this crate depends on no
//! other part of the server. Every operation blocks, and must stay off the shard threads.

mod archive;
mod catalog;
mod client;
mod create;
mod cut;
mod error;
mod follower;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod layer;
mod manifest;
mod observer;
mod pending;
mod plan;
mod prune;
mod record;
pub mod repository;
mod restore;
mod segment;
mod series;
mod source;
#[cfg(test)]
mod tests;
mod time;
mod verify;

pub use self::{
    archive::{ARCHIVE_INTERVAL, archive},
    catalog::{Listing, Window, list},
    create::{CreateOptions, DEFAULT_RATE_LIMIT, create},
    error::{Error, Problem},
    manifest::BackupInfo,
    observer::{Observer, Progress},
    plan::{Plan, Target, plan},
    prune::{PruneOptions, PruneReport, prune},
    record::{Dependency, Entry, MAX_PAGE_BYTES, Malformed, Record, entries, records},
    restore::{RestoreReport, restore},
    source::{ClusterInfo, Sink, SinkError, Snapshot, Source, SourceError},
    time::now_ms,
    verify::{VerifyReport, verify},
};

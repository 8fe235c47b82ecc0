//! The backup engine: online backups, continuous archiving, point-in-time restore, and the
//! [`schedule`] that decides when its jobs run (docs/internals/backup-format.md).
//!
//! A coordinator reads a cluster through a [`Source`] and writes a [`repository::Repository`]. A
//! restore reads it back into a [`Sink`]. Records are opaque here, so this crate knows nothing of
//! the server's rows. Its I/O blocks, and must stay off the shard threads.

mod archive;
mod catalog;
mod check;
mod client;
mod clock;
mod create;
mod cut;
mod error;
mod exact;
mod expiry;
mod follower;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod journal;
mod later;
mod layer;
mod loss;
mod manifest;
mod newest;
mod observer;
mod owner;
mod parse_time;
mod pending;
mod plan;
mod prune;
mod record;
pub mod repository;
mod restore;
mod run;
pub mod schedule;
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
    check::check,
    clock::{Clock, Time, Trust, agreed_time},
    create::{CreateOptions, DEFAULT_RATE_LIMIT, create},
    error::{Error, Problem},
    later::{LaterQuery, LaterRecord, LaterReport, later_records},
    manifest::BackupInfo,
    observer::{Observer, Progress},
    parse_time::{TimeError, parse_time},
    plan::{Plan, Target, plan},
    prune::{PruneOptions, PruneReport, prune},
    record::{Dependency, Entry, MAX_PAGE_BYTES, Malformed, Record, entries, records},
    restore::{RestoreReport, restore},
    source::{ClusterInfo, Sink, SinkError, Snapshot, Source, SourceError},
    time::now_ms,
    verify::{VerifyOptions, VerifyReport, verify},
};

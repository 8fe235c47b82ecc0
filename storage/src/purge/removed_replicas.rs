//! The replicas that were moved away from this node and still have data, which misses their Raft
//! groups' later removals.
//!
//! The modification time of the empty file `log/removed.GROUP` keeps the age across restarts. It is
//! in the log's directory so that it cannot outlast the replica.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jindou_core::model::id::RaftGroupId;

use super::removals::instant_of;
use crate::{DiskLog, fjall_internals::data_files::numbered, mutex::lock};

const PREFIX: &str = "removed.";

/// When each replica was removed. No method waits for the disk.
pub struct RemovedReplicas {
    log: Arc<DiskLog>,
    since: Mutex<BTreeMap<RaftGroupId, Instant>>,
}

impl RemovedReplicas {
    pub(crate) fn open(log: Arc<DiskLog>) -> io::Result<Self> {
        let mut since = BTreeMap::new();
        for (number, marker) in numbered(&log.path, PREFIX)? {
            let at = instant_of(marker.metadata()?.modified()?);
            since.extend(u16::try_from(number).map(|id| (RaftGroupId(id), at)));
        }
        Ok(Self { log, since: Mutex::new(since) })
    }

    /// Adds a replica unless it is listed, and returns its age.
    pub fn insert(&self, raft_group: RaftGroupId) -> Duration {
        let create = || {
            self.update_marker(raft_group, |path| fs::write(path, []));
            Instant::now()
        };
        lock(&self.since).entry(raft_group).or_insert_with(create).elapsed()
    }

    /// Forgets replicas that were deleted or are members again.
    pub fn remove_if(&self, matches: impl Fn(RaftGroupId) -> bool) {
        for (raft_group, _) in lock(&self.since).extract_if(.., |id, _| matches(*id)) {
            self.update_marker(raft_group, fs::remove_file);
        }
    }

    /// The age of the oldest.
    pub fn age(&self) -> Option<Duration> {
        lock(&self.since).values().min().map(Instant::elapsed)
    }

    fn update_marker(&self, RaftGroupId(id): RaftGroupId, update: fn(PathBuf) -> io::Result<()>) {
        let path = self.log.path.join(format!("{PREFIX}{id}"));
        self.log.spawn(move || {
            if let Err(error) = update(path) {
                tracing::warn!(raft_group = id, %error, "failed to update a removed replica's marker");
            }
        });
    }
}

//! Raft log retention: purges entries whose effects are durable in the state store.

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::{LogId, RaftGroupId};
use openraft::{AsyncRuntime, errors::Fatal};

use crate::{
    Options, Runtime,
    adapter::runtime::spawn,
    group::Group,
    multi_raft::Groups,
    types::{TypeConfig, to_raft},
};

/// A single-voter group whose log has grown by this many bytes since the last purge retains only
/// `KEEP_COUNT_BUSY` entries. Entries that stay in the write-ahead log for long are written a
/// second time, into the database.
const BUSY_SIZE: usize = 128 << 10;
const KEEP_COUNT_BUSY: u64 = 4;

/// How much of the log a purge leaves, in entries.
#[derive(Clone, Copy)]
struct Retention {
    keep_count: u64,
    purge_count_min: u64,
}

impl Retention {
    fn new(options: &Options, is_sole_voter: bool, grown_size: usize) -> Self {
        let (keep_count, purge_count_min) = if !is_sole_voter {
            (options.keep_count, options.purge_count_min)
        } else if grown_size < BUSY_SIZE {
            (options.keep_count_single_node, options.purge_count_min)
        } else {
            (KEEP_COUNT_BUSY, 0)
        };
        Self { keep_count, purge_count_min }
    }

    /// The index up to which to purge, if a purge is due. It never exceeds `durable`.
    fn purge_index(self, durable: u64, purged: Option<u64>) -> Option<u64> {
        let upto = durable.saturating_sub(self.keep_count);
        let next = purged.map_or(0, |index| index + 1);
        (upto >= next.saturating_add(self.purge_count_min)).then_some(upto)
    }
}

/// A failed purge. The next sync of the state store retries it.
#[derive(Debug, thiserror::Error)]
enum PurgeError {
    #[error(transparent)]
    Fatal(#[from] Fatal<TypeConfig>),
    #[error("{0}")]
    TimedOut(<Runtime as AsyncRuntime>::TimeoutError),
    #[error("the group has stopped")]
    Stopped,
}

impl Groups {
    /// Compacts the logs of groups whose state is durable up to the given entries
    /// ([`jindou_storage::OnSynced`]). Groups of other shards are ignored.
    pub fn synced(&self, moved: &[(RaftGroupId, LogId)]) {
        let options = &self.0.setup.options;
        for (raft_group, durable) in moved {
            if let Some(group) = self.group(*raft_group) {
                let grown_size = group.log.borrow().grown_size();
                group.compact(*durable, Retention::new(options, group.is_sole_voter(), grown_size));
            }
        }
    }
}

impl Group {
    /// Purges the log up to `durable`, whose effects are fsynced in the state store.
    fn compact(self: &Rc<Self>, durable: LogId, retention: Retention) {
        self.shared.durable.set(Some(durable));
        let purged = self.log.borrow().purged_index();
        let required = self.required_purge(durable, purged);
        let Some(upto) = retention.purge_index(durable.index, purged).max(required) else { return };
        if self.single_node.is_openraft_behind() {
            self.purge_single_node(upto);
            return;
        }
        let Some(running) = self.compaction.try_start() else { return };
        let group = self.clone();
        spawn(async move {
            if let Err(error) = group.purge(durable, upto).await {
                tracing::debug!(group = %group.shared.group, %error, "log purge failed");
            }
            drop(running);
        });
    }

    /// The index up to which entries must go because they may hold removed content.
    fn required_purge(&self, durable: LogId, purged: Option<u64>) -> Option<u64> {
        let target = self.storage.log.purge_target(self.shared.group.0)?.min(durable.index);
        // The single-node path can purge only up to an entry of its term.
        let upto = if self.single_node.is_openraft_behind() { durable.index } else { target };
        (purged < Some(target)).then_some(upto)
    }

    async fn purge(&self, durable: LogId, upto: u64) -> Result<(), PurgeError> {
        // openraft purges what a snapshot covers; ours is the durable position.
        self.raft().trigger().snapshot().await?;
        let covered = Some(to_raft(durable));
        let mut snapshots = self.raft().watch_snapshot_progress();
        let wait = snapshots.wait_until(|at| at.map(|id| id.index) >= covered.map(|id| id.index));
        Runtime::timeout(Duration::from_secs(5), wait)
            .await
            .map_err(PurgeError::TimedOut)?
            .map_err(|_| PurgeError::Stopped)?;
        self.raft().trigger().purge_log(upto).await.map_err(PurgeError::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_depends_on_followers_and_write_volume() {
        let purge = |is_sole_voter, grown_size, purged| {
            Retention::new(&Options::default(), is_sole_voter, grown_size)
                .purge_index(20_000, purged)
        };
        assert_eq!(purge(false, BUSY_SIZE, Some(9_935)), Some(10_000));
        assert_eq!(purge(false, BUSY_SIZE, Some(9_936)), None, "less than a batch");
        assert_eq!(purge(true, 0, None), Some(19_936));
        assert_eq!(purge(true, BUSY_SIZE, Some(19_995)), Some(19_996));
        assert_eq!(purge(true, BUSY_SIZE, Some(19_996)), None);
    }
}

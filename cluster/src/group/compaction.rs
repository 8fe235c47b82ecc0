//! Raft log retention: purges entries whose effects are durable in the state store.

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::{LogId, RaftGroupId};
use openraft::AsyncRuntime;

use crate::{Runtime, adapter::runtime::spawn, group::Group, multi_raft::Groups, types::to_raft};

/// A single-voter group whose log has grown by this many bytes since the last purge retains only
/// `KEEP_COUNT_BUSY` entries. Entries that stay in the write-ahead log for long are written a
/// second time, into the database.
const BUSY_SIZE: usize = 128 << 10;
const KEEP_COUNT_BUSY: u64 = 4;

impl Groups {
    /// Compacts the logs of groups whose state is durable up to the given entries
    /// ([`jindou_storage::OnSynced`]). Groups of other shards are ignored.
    pub fn synced(&self, moved: &[(RaftGroupId, LogId)]) {
        let options = &self.0.setup.options;
        for (raft_group, durable) in moved {
            if let Some(group) = self.group(*raft_group) {
                let (keep, batch) = if !group.is_sole_voter() {
                    (options.keep_count, options.purge_count_min)
                } else if group.log.borrow().grown_size() < BUSY_SIZE {
                    (options.keep_count_single_node, options.purge_count_min)
                } else {
                    (KEEP_COUNT_BUSY, 0)
                };
                group.compact(*durable, keep, batch);
            }
        }
    }
}

impl Group {
    /// Whether a log purge is in progress.
    pub(crate) fn is_compacting(&self) -> bool {
        self.compacting.get()
    }

    /// Purges the log up to `durable`, whose effects are fsynced in the state store, but retains
    /// the last `keep` entries.
    pub(crate) fn compact(self: &Rc<Self>, durable: LogId, keep: u64, batch: u64) {
        self.shared.durable.set(Some(durable));
        let upto = durable.index.saturating_sub(keep);
        let purged = self.log.borrow().purged_index();
        let next = purged.map_or(0, |index| index + 1);
        if upto < next.saturating_add(batch) {
            return;
        }
        if self.single_node.is_openraft_behind() {
            self.purge_single_node(upto);
            return;
        }
        if self.compacting.replace(true) {
            return;
        }
        let group = self.clone();
        spawn(async move {
            if let Err(error) = group.purge(durable, upto).await {
                tracing::debug!(group = %group.shared.group, %error, "log purge failed");
            }
            group.compacting.set(false);
        });
    }

    async fn purge(&self, durable: LogId, upto: u64) -> Result<(), String> {
        // openraft purges what a snapshot covers; ours is the durable position.
        self.raft().trigger().snapshot().await.map_err(|error| error.to_string())?;
        let covered = Some(to_raft(durable));
        let mut snapshots = self.raft().watch_snapshot_progress();
        let wait = snapshots.wait_until(|at| at.map(|id| id.index) >= covered.map(|id| id.index));
        Runtime::timeout(Duration::from_secs(5), wait)
            .await
            .map_err(|error| error.to_string())?
            .map_err(|_| "the group has stopped".to_owned())?;
        self.raft().trigger().purge_log(upto).await.map_err(|error| error.to_string())
    }
}

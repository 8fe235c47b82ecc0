//! Raft log compaction: purges entries whose effects are durable in the state store.

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::{LogId, RaftGroupId};
use openraft::{AsyncRuntime, errors::Fatal, storage::RaftLogStorage as _};

use crate::{
    Options, Runtime,
    adapter::runtime::spawn,
    group::Group,
    multi_raft::Groups,
    types::{TypeConfig, to_raft},
};

/// Entries that a purge leaves although no member needs them.
const KEEP_COUNT_QUIET: u64 = 64;
/// A group whose log has grown by this many bytes since the last purge leaves only
/// `KEEP_COUNT_BUSY` entries. Entries that stay in the write-ahead log for long are written a
/// second time, into the database.
const BUSY_SIZE: usize = 128 << 10;
const KEEP_COUNT_BUSY: u64 = 4;
/// A log with more applied entries than this is compacted after a restart even if it is idle.
const LONG_COUNT: u64 = 4 * KEEP_COUNT_QUIET;
/// How often groups are compacted without a sync of the state store.
const INTERVAL_MS: u64 = 1_000;

/// The positions that decide a purge.
#[derive(Clone, Copy)]
struct LogUsage {
    durable: u64,
    purged: Option<u64>,
    /// See [`Group::first_needed`].
    first_needed: Option<u64>,
    grown_size: usize,
}

impl LogUsage {
    /// The index up to which to purge, if a purge is due. It never exceeds `durable`.
    fn purge_index(self, options: &Options) -> Option<u64> {
        let (keep_count, purge_count_min) = if self.grown_size < BUSY_SIZE {
            (KEEP_COUNT_QUIET, options.purge_count_min)
        } else {
            (KEEP_COUNT_BUSY, 0)
        };
        let keeping = |count| (self.durable + 1).saturating_sub(count);
        let first = match self.first_needed {
            Some(needed) => needed.min(keeping(keep_count)).max(keeping(options.keep_count)),
            None => keeping(keep_count),
        };
        let upto = first.checked_sub(1)?;
        let next = self.purged.map_or(0, |index| index + 1);
        (upto >= next.saturating_add(purge_count_min)).then_some(upto)
    }
}

/// A failed purge. The next compaction retries it.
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
        for (raft_group, durable) in moved {
            if let Some(group) = self.group(*raft_group) {
                group.shared.durable.set(Some(*durable));
                if group.log.borrow().grown_size() >= BUSY_SIZE {
                    self.announce_replicated(&group);
                }
                group.compact(&self.0.setup.options);
            }
        }
    }

    /// Retention also changes while a group is idle: with time, its members and free disk space.
    pub(crate) fn compact_if_due(&self, groups: &[Rc<Group>], now_ms: u64) {
        let are_all_due = now_ms >= self.0.compact_at_ms.get();
        if are_all_due {
            self.0.compact_at_ms.set(now_ms + INTERVAL_MS);
        }
        for group in groups {
            let is_due = are_all_due || group.retention.borrow().has_new_announcement;
            if is_due && group.is_running() && !group.is_only_member() {
                group.compact(&self.0.setup.options);
            }
        }
    }
}

impl Group {
    /// Purges the entries that are fsynced in the state store and need not be retained.
    fn compact(self: &Rc<Self>, options: &Options) {
        let durable = self.shared.durable.get();
        let first_needed = self.first_needed(durable.map_or(0, |at| at.index), options);
        let Some(durable) = durable else { return self.sync_opened_state() };
        let usage = self.log_usage(durable, first_needed);
        let required = self.required_purge(durable, usage.purged);
        let Some(upto) = usage.purge_index(options).max(required) else { return };
        if self.single_node.is_openraft_behind() {
            self.purge_single_node(upto);
            return;
        }
        let Some(running) = self.compaction.try_start() else { return };
        let group = self.clone();
        spawn(async move {
            match group.purge(durable, upto).await {
                Ok(()) => group.log.borrow_mut().required_purge = required,
                Err(error) => {
                    tracing::debug!(group = %group.shared.group, %error, "log purge failed")
                }
            }
            drop(running);
        });
    }

    /// The state store reports only positions that have moved. So a group that is idle since it was
    /// opened requests a sync itself, if it has a long log.
    fn sync_opened_state(self: &Rc<Self>) {
        let Some(opened_at) = self.shared.opened_at else { return };
        let purged = self.log.borrow().purged_index();
        let is_long = opened_at.index.saturating_sub(purged.unwrap_or(0)) > LONG_COUNT;
        if !is_long && self.required_purge(opened_at, purged).is_none() {
            return;
        }
        let Some(running) = self.compaction.try_start() else { return };
        let group = self.clone();
        spawn(async move {
            if group.storage.request(|storage, done| storage.state.sync(done)).await.is_ok() {
                group.shared.durable.update(|durable| durable.or(Some(opened_at)));
            }
            drop(running);
        });
    }

    /// Drops what a closed replica has retained for others, because nothing would purge it later.
    pub(crate) async fn compact_closed(&self, options: &Options) {
        let Some(durable) = self.shared.durable.get() else { return };
        if self.log_usage(durable, None).purge_index(options).is_some() {
            // This only queues the request.
            let _ = self.store.clone().purge(to_raft(durable)).await;
        }
    }

    fn log_usage(&self, durable: LogId, first_needed: Option<u64>) -> LogUsage {
        let log = self.log.borrow();
        let (purged, grown_size) = (log.purged_index(), log.grown_size());
        LogUsage { durable: durable.index, purged, first_needed, grown_size }
    }

    /// The index up to which entries must go even if a member needs them: they may hold removed
    /// content, or exceed the node's size limit.
    fn required_purge(&self, durable: LogId, purged: Option<u64>) -> Option<u64> {
        let (log, id) = (&self.storage.log, self.shared.group.0);
        let target = log.purge_target(id).max(log.excess_index(id))?.min(durable.index);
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
    fn purge_depends_on_followers_and_write_volume() {
        let purge = |first_needed, grown_size, purged| {
            LogUsage { durable: 20_000, purged, first_needed, grown_size }
                .purge_index(&Options::default())
        };
        assert_eq!(purge(Some(10_001), 0, Some(9_935)), Some(10_000));
        assert_eq!(purge(Some(10_001), 0, Some(9_936)), None, "less than a batch");
        assert_eq!(purge(Some(0), BUSY_SIZE, None), None);
        assert_eq!(purge(Some(30_000), 0, None), Some(19_936));
        assert_eq!(purge(None, 0, None), Some(19_936));
        assert_eq!(purge(None, BUSY_SIZE, Some(19_995)), Some(19_996));
        assert_eq!(purge(None, BUSY_SIZE, Some(19_996)), None);
    }
}

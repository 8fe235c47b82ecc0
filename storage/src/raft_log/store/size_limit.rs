//! Limits the total size of the log by asking groups to purge the oldest generations.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use super::LogStore;
use crate::mutex::lock;

/// Each generation costs memory and startup time, so small ones lower the limit.
const GENERATION_COUNT_MAX: u64 = 1_024;

/// Shared by the log thread and its handles.
pub(in crate::raft_log) struct SizeLimit {
    size_max: AtomicU64,
    /// The size of all generations at the last update.
    size: AtomicU64,
    /// Each group's last entry in the generations that do not fit.
    excess: Mutex<BTreeMap<u16, u64>>,
}

impl SizeLimit {
    pub(super) fn unlimited() -> Self {
        Self { size_max: u64::MAX.into(), size: 0.into(), excess: Mutex::default() }
    }

    /// Returns whether [`LogStore::update_excess`] must run. Otherwise the next generation does it.
    pub(in crate::raft_log) fn set(&self, size_max: u64) -> bool {
        let before = self.size_max.swap(size_max, Ordering::SeqCst);
        before != size_max && self.size.load(Ordering::SeqCst) > before.min(size_max)
    }

    pub(in crate::raft_log) fn excess_index(&self, group: u16) -> Option<u64> {
        lock(&self.excess).get(&group).copied()
    }
}

impl LogStore {
    pub(in crate::raft_log) fn size_limit(&self) -> Arc<SizeLimit> {
        self.size_limit.clone()
    }

    /// Publishes the entries that exceed the limit. The newest generation always fits.
    pub(in crate::raft_log) fn update_excess(&self) {
        let limit = &self.size_limit;
        let total = self.generations.values().map(|generation| generation.size).sum();
        limit.size.store(total, Ordering::SeqCst);
        let size_max = self.generation_size_max.saturating_mul(GENERATION_COUNT_MAX);
        let size_max = size_max.min(limit.size_max.load(Ordering::SeqCst));
        let (mut size, mut oldest_kept) = (total, 0);
        for (order, generation) in &self.generations {
            oldest_kept = *order;
            if size <= size_max {
                break;
            }
            size -= generation.size;
        }
        let groups = self.groups.iter().filter(|_| total > size_max);
        let excess = groups.filter_map(|(group, index)| {
            let last = index.segments().iter().rfind(|segment| segment.generation < oldest_kept)?;
            Some((*group, last.last))
        });
        let excess = excess.collect();
        *lock(&limit.excess) = excess;
    }
}

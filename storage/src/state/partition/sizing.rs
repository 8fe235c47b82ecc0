//! How many partitions a node has, and their shares of its limits.

use std::path::PathBuf;

use jindou_core::model::id::RaftGroupId;

use crate::{
    PARTITION_FD_COUNT_MAX, keyspace::index::prefix_filter::WORD_COUNT, state::StateOptions,
};

/// The most partitions that a node can have.
pub(super) const PARTITION_COUNT_MAX: u16 = 32;
/// One state thread keeps up with fewer shards than this.
const SHARDS_PER_PARTITION_MAX: u16 = 4;
/// fjall's journal size is fixed, so only the partition count limits their share of a small disk.
const VOLUME_SIZE_PER_PARTITION: u64 = 4 << 30;
/// Partitions may use a quarter of the open file limit.
const FD_LIMIT_PER_PARTITION: u64 = 4 * PARTITION_FD_COUNT_MAX as u64;
/// Buffers and the Bloom filter are divided at most this far, because smaller memtables mean more
/// files and compaction. Part of the format, through [`Partition::filter_word_count`].
const BUFFER_DIVISOR_MAX: u16 = 4;
/// At this fraction of the sync size, a partition fsyncs anyway to pace its writes.
const SYNC_DIVISOR_MAX: u16 = 8;
/// A partition's buffers hold this many memtables of messages: two for its queue, and about six for the
/// active and flushing memtables of all keyspaces. A journal replay needs no more than those.
const MEMTABLES_PER_BUFFER: u64 = 8;
pub(super) const BUFFER_SIZE_MIN: u64 = 8 << 20;
/// The queued bytes above which applying pauses: replay is faster than any disk.
const QUEUE_SIZE_MAX: usize = 64 << 20;
/// A partition's share of the queue still holds several commits.
const QUEUE_DIVISOR_MAX: u16 = 16;

/// The requested number of partitions. The stored number never decreases.
#[derive(Clone, Copy, Debug)]
pub enum Partitioning {
    /// Derived from the machine. Existing data moves only if its partitions would limit throughput.
    Auto { shard_count: u16, group_count: u16 },
    /// Set by the operator.
    AtLeast(u16),
}

impl Partitioning {
    /// The count to run with. `stored` is 0 in a new directory.
    pub(super) fn count(self, stored: u16, volume_size: u64, fd_limit: u64) -> u16 {
        let wanted = match self {
            Self::AtLeast(count) => count,
            Self::Auto { shard_count, group_count } => {
                let busy_shards = shard_count.min(group_count);
                let fitting = u16::try_from(
                    (volume_size / VOLUME_SIZE_PER_PARTITION)
                        .min(fd_limit / FD_LIMIT_PER_PARTITION),
                );
                if busy_shards < SHARDS_PER_PARTITION_MAX * stored.max(1) {
                    stored
                } else {
                    // A power of two divides the usual group counts evenly.
                    1 << busy_shards.min(fitting.unwrap_or(u16::MAX)).max(1).ilog2()
                }
            }
        };
        wanted.clamp(1, PARTITION_COUNT_MAX).max(stored)
    }
}

/// One of a node's state databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    pub(crate) index: u16,
    pub(crate) count: u16,
}

impl Partition {
    /// The database of a node that has only one.
    pub(crate) const SOLE: Self = Self { index: 0, count: 1 };

    pub(crate) fn all(count: u16) -> impl Iterator<Item = Self> {
        (0..count).map(move |index| Self { index, count })
    }

    /// The partition that stores a Raft group. Part of the format.
    pub(crate) fn of(raft_group: RaftGroupId, count: u16) -> Self {
        Self { index: raft_group.0 % count, count }
    }

    pub(crate) fn holds(self, raft_group: RaftGroupId) -> bool {
        Self::of(raft_group, self.count) == self
    }

    pub(crate) fn thread_name(self, role: &str) -> String {
        if self == Self::SOLE { role.to_owned() } else { format!("{role}-{}", self.index) }
    }

    /// The size of this partition's prefix Bloom filter.
    pub(crate) fn filter_word_count(self) -> u32 {
        WORD_COUNT / u32::from(self.count.next_power_of_two().min(BUFFER_DIVISOR_MAX))
    }

    /// The queued bytes above which this partition's Raft groups pause, given its buffers.
    pub(crate) fn queue_size_max(self, buffer_size_max: u64) -> usize {
        let fitting = usize::try_from(buffer_size_max / MEMTABLES_PER_BUFFER * 2);
        let share = QUEUE_SIZE_MAX / usize::from(self.count.min(QUEUE_DIVISOR_MAX));
        share.min(fitting.unwrap_or(usize::MAX))
    }

    /// This partition's share of a node's options.
    pub(crate) fn options(self, path: PathBuf, node: &StateOptions) -> StateOptions {
        let (count, divisor) = (u64::from(self.count), self.count.min(BUFFER_DIVISOR_MAX));
        let buffer_size_max = (node.buffer_size_max / count).max(BUFFER_SIZE_MIN);
        StateOptions {
            path,
            partition: self,
            cache_size: node.cache_size / count,
            buffer_size_max,
            open_count_max: node.open_count_max.div_ceil(self.count.into()),
            memtable_size_max: (node.memtable_size_max / u64::from(divisor))
                .min(buffer_size_max / MEMTABLES_PER_BUFFER),
            index_buffer_max: node.index_buffer_max.div_ceil(divisor.into()),
            sync_size_max: node.sync_size_max / u64::from(self.count.min(SYNC_DIVISOR_MAX)),
            ..node.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_follows_only_large_increases() {
        let auto = |shard_count, group_count| Partitioning::Auto { shard_count, group_count };
        let counts = |stored| {
            [1, 3, 4, 15, 16, 63, 1024]
                .map(|shards| auto(shards, 64).count(stored, u64::MAX, u64::MAX))
        };
        assert_eq!(counts(0), [1, 1, 4, 8, 16, 32, 32]);
        assert_eq!(counts(1), counts(0));
        assert_eq!(counts(4), [4, 4, 4, 4, 16, 32, 32]);
        assert_eq!(auto(64, 16).count(0, u64::MAX, u64::MAX), 16);
        assert_eq!([1 << 30, 20 << 30].map(|size| auto(64, 64).count(0, size, u64::MAX)), [1, 4]);
        assert_eq!([0, 2, 4].map(|stored| Partitioning::AtLeast(3).count(stored, 0, 0)), [3, 3, 4]);
    }

    #[test]
    fn automatic_count_fits_the_open_file_limit() {
        let auto = Partitioning::Auto { shard_count: 64, group_count: 64 };
        let counts =
            |stored| [0, 5, 32].map(|n| auto.count(stored, u64::MAX, n * FD_LIMIT_PER_PARTITION));
        assert_eq!([0, 8].map(counts), [[1, 4, 32], [8, 8, 32]]);
    }

    #[test]
    fn queues_are_bounded_in_total() {
        let total = |count| {
            Partition::of(RaftGroupId(0), count).queue_size_max(u64::MAX) * usize::from(count)
        };
        assert_eq!([1, 4, 32].map(total), [64 << 20, 64 << 20, 128 << 20]);
    }

    #[test]
    fn memtables_and_queues_shrink_to_fit_the_buffers() {
        let sizes_mib = |count, buffer_mib: u64| {
            let defaults = StateOptions::new(PathBuf::new(), PathBuf::new());
            let node = StateOptions { buffer_size_max: buffer_mib << 20, ..defaults };
            let partition = Partition { index: 0, count };
            let own = partition.options(PathBuf::new(), &node);
            (own.memtable_size_max >> 20, partition.queue_size_max(own.buffer_size_max) >> 20)
        };
        assert_eq!([1_000, 256, 32].map(|mib| sizes_mib(1, mib)), [(32, 64), (32, 64), (4, 8)]);
        assert_eq!([1_000, 128, 1].map(|mib| sizes_mib(8, mib)), [(8, 8), (2, 4), (1, 2)]);
    }

    #[test]
    fn filter_sizes_are_stable() {
        let sizes = [1, 2, 3, 32].map(|count| Partition { index: 0, count }.filter_word_count());
        assert_eq!(sizes, [1 << 19, 1 << 18, 1 << 17, 1 << 17]);
    }
}

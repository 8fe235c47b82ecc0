//! Settings of the on-disk log.

use std::{path::PathBuf, time::Duration};

use crate::idle::OnIdle;

/// Log database options. The defaults suit a node with 2 cores and 4 GiB.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The database directory; created if missing.
    pub path: PathBuf,
    /// Queued entry bytes at which appends fail with [`LogFull`]. Default 64 MiB.
    pub queue_size_max: usize,
    /// The size at which a new generation starts. Default 16 MiB.
    pub generation_size_max: u64,
    /// Entry bytes in memory before old generations are flushed; also bounds replay on restart.
    /// Default 96 MiB, reached only when purging lags.
    pub memory_size_max: u64,
    /// Block cache size. Nearly all log reads hit memtables. Default 4 MiB.
    pub cache_size: u64,
    /// Maximum open table files. Default 64.
    pub open_count_max: usize,
    /// The number of [`Wal`]s: one per shard that can write one. Default 0.
    pub wal_count: u16,
    /// How long WAL-backed entries may wait in the log thread's queue. Default 250 ms.
    pub batch_delay: Duration,
    /// Memtables are flushed after this long without requests. Default 10 s.
    pub idle_timeout: Duration,
    /// Called on the log thread after one further idle timeout.
    pub on_idle: OnIdle,
}

impl LogOptions {
    /// The defaults.
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            queue_size_max: 64 << 20,
            generation_size_max: 16 << 20,
            memory_size_max: 96 << 20,
            cache_size: 4 << 20,
            open_count_max: 64,
            wal_count: 0,
            batch_delay: Duration::from_millis(250),
            idle_timeout: Duration::from_secs(10),
            on_idle: OnIdle::default(),
        }
    }

    /// Shrinks the queue, the memtables and the cache in proportion until they fit `size`.
    pub(crate) fn within(self, size: u64) -> Self {
        let total = self.queue_size_max as u64 + self.memory_size_max + self.cache_size;
        let shrink = |part: u64| part * size.min(total) / total;
        let memory_size_max = shrink(self.memory_size_max);
        Self {
            queue_size_max: usize::try_from(shrink(self.queue_size_max as u64)).unwrap_or(0),
            // Generations shrink last, because each is a keyspace.
            generation_size_max: self.generation_size_max.min(memory_size_max / 3),
            memory_size_max,
            cache_size: shrink(self.cache_size),
            ..self
        }
    }
}

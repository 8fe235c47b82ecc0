//! Seals memtables so that they are flushed and the journal stays short.
//!
//! By default, every commit that finds an oversized memtable sends fjall's workers a message. Under
//! load this floods a bounded channel that the workers both read and write, and they can deadlock
//! (observed with one worker; upstream does not rule it out with more). So `max_memtable_size` is
//! set to `u64::MAX` and sizes are monitored here. Sealing also deletes obsolete journals, which
//! must not block the state thread, hence the separate thread. It also polls the [`L0Compactor`].

use std::{
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    thread::{Builder, JoinHandle},
    time::Duration,
};

use fjall::{AbstractTree as _, Keyspace};

use crate::{
    fjall_internals::{journal::JournalReclaimer, l0_compaction::L0Compactor},
    mutex::lock,
};

/// A keyspace and the size at which its memtable is sealed.
#[derive(Clone)]
pub(crate) struct WatchedKeyspace {
    pub(crate) keyspace: Keyspace,
    pub(crate) memtable_size_max: u64,
}

/// A memtable is sealed, however small, once it pins this many journal bytes. Pinned journals cost
/// disk space and startup time.
const JOURNAL_SIZE_MAX: u64 = 48 << 20;
/// Bytes written between wake-ups. A wake-up per commit would slow small commits by 5%.
const WAKE_SIZE: u64 = 256 << 10;
/// An idle node seals memtables that pin at least this many journal bytes, to free memory and
/// journals.
const IDLE_SEAL_SIZE_MIN: u64 = 1 << 20;
/// Delay between idle maintenance steps.
const IDLE_STEP_INTERVAL: Duration = Duration::from_millis(200);
/// Bytes reclaimed from a deleted journal per byte written, and per [`IDLE_STEP_INTERVAL`] while
/// idle.
const RECLAIM_RATIO: u64 = 3;
const IDLE_RECLAIM_SIZE: u64 = 4 << 20;

/// Seals the memtables of a database, for one thread at a time.
#[derive(Clone, Default)]
pub(crate) struct Sealer(Arc<Mutex<()>>);

impl Sealer {
    /// No memtable is sealed until the guard is dropped.
    pub(crate) fn suspend(&self) -> MutexGuard<'_, ()> {
        lock(&self.0)
    }

    /// Returns `false` if the keyspace's previous memtable is not flushed yet.
    pub(crate) fn try_seal(&self, keyspace: &Keyspace) -> fjall::Result<bool> {
        let _exclusive = self.suspend();
        if keyspace.sealed_memtable_count() > 0 {
            return Ok(false);
        }
        keyspace.rotate_memtable().map(|_| true)
    }
}

/// A database's flush scheduling thread. Stops when dropped.
pub(crate) struct FlushScheduler {
    pub(crate) sealer: Sealer,
    pub(crate) reclaimer: JournalReclaimer,
    wakeups: Option<flume::Sender<u64>>,
    /// Bytes not yet reported to the thread.
    unreported: AtomicU64,
    wake_size: u64,
    thread: Option<JoinHandle<()>>,
}

struct Memtables {
    sealer: Sealer,
    keyspaces: Vec<WatchedKeyspace>,
    /// Per keyspace, the value of `written` when it was last sealed.
    sealed_at: Vec<u64>,
    written: u64,
    reclaimer: JournalReclaimer,
    failed: bool,
}

impl FlushScheduler {
    pub(crate) fn start(
        name: &str,
        database: &Path,
        keyspaces: Vec<WatchedKeyspace>,
        mut compactor: L0Compactor,
        idle_timeout: Duration,
    ) -> std::io::Result<Self> {
        let (wakeups, inbox) = flume::unbounded::<u64>();
        let (sealed_at, reclaimer) = (vec![0; keyspaces.len()], JournalReclaimer::new(database));
        let mut memtables = Memtables {
            sealer: Sealer::default(),
            keyspaces,
            sealed_at,
            written: 0,
            reclaimer,
            failed: false,
        };
        let (sealer, reclaimer) = (memtables.sealer.clone(), memtables.reclaimer.clone());
        let thread = Builder::new().name(format!("{name}-janitor")).spawn(move || {
            // There is nothing to flush right after startup.
            let mut timeout = None;
            loop {
                let next = match timeout {
                    None => inbox.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
                    Some(timeout) => inbox.recv_timeout(timeout),
                };
                match next {
                    Ok(size) => {
                        let size = size + inbox.drain().sum::<u64>();
                        memtables.written += size;
                        memtables.seal_oversized();
                        memtables.reclaimer.reclaim(size.saturating_mul(RECLAIM_RATIO));
                        timeout = Some(idle_timeout);
                    }
                    Err(flume::RecvTimeoutError::Timeout) => {
                        compactor.check_workers();
                        let has_more = memtables.seal_when_idle()
                            || memtables.reclaimer.reclaim(IDLE_RECLAIM_SIZE);
                        if !has_more {
                            memtables.reclaimer.close_all();
                        }
                        timeout = has_more.then_some(IDLE_STEP_INTERVAL);
                    }
                    Err(flume::RecvTimeoutError::Disconnected) => break,
                }
                compactor.poll(memtables.keyspaces.iter().map(|watched| &watched.keyspace));
            }
        })?;
        Ok(Self {
            sealer,
            reclaimer,
            wakeups: Some(wakeups),
            unreported: AtomicU64::new(0),
            wake_size: WAKE_SIZE,
            thread: Some(thread),
        })
    }

    /// For a database that gets one in `count` of the node's writes. It would otherwise seem idle
    /// under moderate load, and flush many tiny tables.
    pub(crate) fn for_share_of_writes(mut self, count: u16) -> Self {
        self.wake_size = WAKE_SIZE / u64::from(count);
        self
    }

    /// Records committed bytes.
    pub(crate) fn record_write(&self, size: u64) {
        let unreported = self.unreported.fetch_add(size, Ordering::Relaxed) + size;
        if unreported >= self.wake_size
            && let Some(wakeups) = &self.wakeups
        {
            self.unreported.store(0, Ordering::Relaxed);
            let _ = wakeups.send(unreported);
        }
    }
}

impl Memtables {
    /// Seals oversized memtables. Concurrent flushes would starve a shard on the same core, so the
    /// limits rise by 25% while a flush is running.
    fn seal_oversized(&mut self) {
        let mut is_flushing = self.is_flushing();
        for index in 0..self.keyspaces.len() {
            let is_over = |size, max: u64| size > if is_flushing { max + max / 4 } else { max };
            if let Some((size, pinned, watched)) = self.usage(index)
                && (is_over(size, watched.memtable_size_max) || is_over(pinned, JOURNAL_SIZE_MAX))
                // A flush writes all sealed memtables, but its fsync of the journal covers only the first. A second one
                // could reach a table before its commits are durable.
                && watched.keyspace.sealed_memtable_count() == 0
            {
                self.seal(index);
                is_flushing = true;
            }
        }
    }

    fn is_flushing(&self) -> bool {
        self.keyspaces.iter().any(|watched| watched.keyspace.sealed_memtable_count() > 0)
    }

    /// Seals the largest memtable that pins enough journal bytes; returns `false` if none does.
    /// Seals one at a time, because fjall frees a flushed memtable only after a later flush.
    fn seal_when_idle(&mut self) -> bool {
        if self.is_flushing() {
            return true;
        }
        let mut largest = None;
        for index in 0..self.keyspaces.len() {
            if let Some((size, pinned, _)) = self.usage(index)
                && pinned >= IDLE_SEAL_SIZE_MIN
            {
                largest = largest.max(Some((size, index)));
            }
        }
        largest.inspect(|(_, index)| self.seal(*index)).is_some()
    }

    /// Returns a memtable's size and the journal bytes it pins, or `None` if it is empty.
    fn usage(&mut self, index: usize) -> Option<(u64, u64, &WatchedKeyspace)> {
        let (watched, sealed_at) = self.keyspaces.get(index).zip(self.sealed_at.get_mut(index))?;
        let size = watched.keyspace.tree.active_memtable().size();
        if size == 0 {
            *sealed_at = self.written;
            return None;
        }
        Some((size, self.written - *sealed_at, watched))
    }

    fn seal(&mut self, index: usize) {
        let Some((watched, sealed_at)) =
            self.keyspaces.get(index).zip(self.sealed_at.get_mut(index))
        else {
            return;
        };
        // A journal is deleted when the last of its rows is flushed.
        self.reclaimer.track_journals();
        match self.sealer.try_seal(&watched.keyspace) {
            Ok(true) => *sealed_at = self.written,
            // The database is poisoned; the state thread's next commit reports it.
            Err(e) if !self.failed => {
                self.failed = true;
                tracing::error!(keyspace = %&**watched.keyspace.name(), error = %e, "failed to seal memtable");
            }
            Ok(false) | Err(_) => {}
        }
    }
}

impl Drop for FlushScheduler {
    fn drop(&mut self) {
        self.wakeups = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::time::Instant;

    use fjall::{Database, KeyspaceCreateOptions};

    use super::*;
    use crate::disk::fatal_error::FatalAlarm;

    #[test]
    fn seal_threshold_rises_during_flush() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let watched = [("a", 110_000), ("b", 110_000), ("c", 130_000)].map(|(name, size)| {
            let keyspace = database.keyspace(name, KeyspaceCreateOptions::default).unwrap();
            keyspace.insert([0], vec![0; size]).unwrap();
            WatchedKeyspace { keyspace, memtable_size_max: 100_000 }
        });
        let (keyspaces, reclaimer) = (watched.to_vec(), JournalReclaimer::new(dir.path()));
        let mut memtables = Memtables {
            sealer: Sealer::default(),
            keyspaces,
            sealed_at: vec![0; 3],
            written: 0,
            reclaimer,
            failed: false,
        };
        let sealed =
            || watched.each_ref().map(|one| one.keyspace.tree.active_memtable().size() == 0);
        memtables.seal_oversized();
        assert_eq!(sealed(), [true, false, true]);

        let end = Instant::now() + Duration::from_secs(20);
        while memtables.is_flushing() {
            assert!(Instant::now() < end, "flush timed out");
            std::thread::yield_now();
        }
        memtables.seal_oversized();
        assert_eq!(sealed(), [true; 3]);
    }

    #[test]
    fn no_second_memtable_is_sealed_while_a_flush_waits() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let keyspace = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
        let keyspaces = vec![WatchedKeyspace { keyspace: keyspace.clone(), memtable_size_max: 1 }];
        let reclaimer = JournalReclaimer::new(dir.path());
        let mut memtables = Memtables {
            sealer: Sealer::default(),
            keyspaces,
            sealed_at: vec![0],
            written: 0,
            reclaimer,
            failed: false,
        };
        let _merge = keyspace.tree.get_flush_lock();
        for key in 0..2 {
            keyspace.insert([key], [0; 100]).unwrap();
            memtables.seal_oversized();
            assert_eq!(keyspace.sealed_memtable_count(), 1);
        }
    }

    #[test]
    fn idle_seals_small_memtables_that_pin_journals() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let plain = || KeyspaceCreateOptions::default().max_memtable_size(u64::MAX);
        let large = database.keyspace("large", plain).unwrap();
        let small = ["a", "b"].map(|name| database.keyspace(name, plain).unwrap());
        let all = [&large, &small[0], &small[1]];
        let watched = all.map(|keyspace| WatchedKeyspace {
            keyspace: keyspace.clone(),
            memtable_size_max: 64 << 20,
        });
        let idle_timeout = Duration::from_millis(50);
        let compactor = L0Compactor::new(database.clone(), FatalAlarm::panicking());
        let scheduler =
            FlushScheduler::start("test", dir.path(), watched.to_vec(), compactor, idle_timeout)
                .unwrap();
        let end = Instant::now() + Duration::from_secs(20);
        // In the second round tables already exist, so nothing else makes fjall prune old versions.
        for _ in 0..2 {
            for number in 0u8..20 {
                large.insert([number], vec![number; 100_000]).unwrap();
            }
            small.iter().for_each(|keyspace| keyspace.insert([0], [0]).unwrap());
            scheduler.record_write(2 << 20);
            while all.iter().any(|keyspace| keyspace.tree.active_memtable().size() > 0) {
                assert!(Instant::now() < end, "a memtable was not sealed");
                std::thread::sleep(Duration::from_millis(10));
            }
            while large.tree.version_memtable_size_sum() > 0 {
                assert!(Instant::now() < end, "flushed memtable was not freed");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        assert_eq!(large.get([7]).unwrap().unwrap().len(), 100_000);
    }
}

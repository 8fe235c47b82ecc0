//! Seals memtables so that they are flushed and the journal stays short.
//!
//! By default, every commit that finds an oversized memtable sends fjall's workers a message. Under
//! load this floods a bounded channel that the workers both read and write, and they can deadlock
//! (observed with one worker; upstream does not rule it out with more). So `max_memtable_size` is
//! set to `u64::MAX` and sizes are monitored here. Sealing also deletes obsolete journals, which
//! must not block the state thread, hence the separate thread. It also polls the [`L0Compactor`].

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
    thread::{Builder, JoinHandle},
    time::Duration,
};

use fjall::{AbstractTree as _, Keyspace};

use crate::{journal::Trash, merger::Merger};

/// A keyspace and the size at which its memtable is sealed.
#[derive(Clone)]
pub(crate) struct Watched {
    pub(crate) keyspace: Keyspace,
    pub(crate) memtable_size_max: u64,
}

/// A memtable is sealed, however small, once it pins this many journal bytes. Pinned journals cost
/// disk space and startup time.
const JOURNAL_SIZE_MAX: u64 = 48 << 20;
/// Bytes written between wake-ups. A wake-up per commit would slow small commits by 5%.
const POKE_SIZE: u64 = 256 << 10;
/// An idle node seals memtables that pin at least this many journal bytes, to free memory and
/// journals.
const REST_SIZE_MIN: u64 = 1 << 20;
/// Delay between idle maintenance steps.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// Bytes reclaimed from a deleted journal per byte written, and per [`IDLE_STEP_INTERVAL`] while
/// idle.
const CUT_PER_WRITTEN: u64 = 3;
const CUT_SIZE_AT_REST: u64 = 4 << 20;

/// A database's flush scheduling thread. Stops when dropped.
pub(crate) struct Janitor {
    pokes: Option<flume::Sender<u64>>,
    /// Bytes not yet reported to the thread.
    unreported: AtomicU64,
    thread: Option<JoinHandle<()>>,
}

struct Room {
    keyspaces: Vec<Watched>,
    /// Per keyspace, the value of `written` when it was last sealed.
    sealed_at: Vec<u64>,
    written: u64,
    trash: Trash,
    failed: bool,
}

impl Janitor {
    pub(crate) fn start(
        name: &str,
        database: &Path,
        keyspaces: Vec<Watched>,
        mut merger: Merger,
        rest: Duration,
    ) -> std::io::Result<Self> {
        let (pokes, inbox) = flume::unbounded::<u64>();
        let (sealed_at, trash) = (vec![0; keyspaces.len()], Trash::new(database));
        let mut room = Room { keyspaces, sealed_at, written: 0, trash, failed: false };
        let thread = Builder::new().name(format!("{name}-janitor")).spawn(move || {
            // There is nothing to flush right after startup.
            let mut pause = None;
            loop {
                let next = match pause {
                    None => inbox.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
                    Some(pause) => inbox.recv_timeout(pause),
                };
                match next {
                    Ok(size) => {
                        let size = size + inbox.drain().sum::<u64>();
                        room.written += size;
                        room.clean();
                        room.trash.cut(size.saturating_mul(CUT_PER_WRITTEN));
                        pause = Some(rest);
                    }
                    Err(flume::RecvTimeoutError::Timeout) => {
                        merger.check_workers();
                        let goes_on = room.rest() || room.trash.cut(CUT_SIZE_AT_REST);
                        if !goes_on {
                            room.trash.let_go();
                        }
                        pause = goes_on.then_some(SETTLE_TIME);
                    }
                    Err(flume::RecvTimeoutError::Disconnected) => break,
                }
                merger.look(room.keyspaces.iter().map(|watched| &watched.keyspace));
            }
        })?;
        Ok(Self { pokes: Some(pokes), unreported: AtomicU64::new(0), thread: Some(thread) })
    }

    /// Records committed bytes.
    pub(crate) fn wrote(&self, size: u64) {
        let unreported = self.unreported.fetch_add(size, Ordering::Relaxed) + size;
        if unreported >= POKE_SIZE
            && let Some(pokes) = &self.pokes
        {
            self.unreported.store(0, Ordering::Relaxed);
            let _ = pokes.send(unreported);
        }
    }
}

impl Room {
    /// Seals oversized memtables. Concurrent flushes would starve a shard on the same core, so the
    /// limits rise by 25% while a flush is running.
    fn clean(&mut self) {
        let mut is_flushing = self.is_flushing();
        for place in 0..self.keyspaces.len() {
            let is_over = |size, max: u64| size > if is_flushing { max + max / 4 } else { max };
            if let Some((size, pinned, watched)) = self.look(place)
                && (is_over(size, watched.memtable_size_max) || is_over(pinned, JOURNAL_SIZE_MAX))
                // A flush writes all sealed memtables, but its fsync of the journal covers only the first. A second one
                // could reach a table before its commits are durable.
                && watched.keyspace.sealed_memtable_count() == 0
            {
                self.seal(place);
                is_flushing = true;
            }
        }
    }

    fn is_flushing(&self) -> bool {
        self.keyspaces.iter().any(|watched| watched.keyspace.sealed_memtable_count() > 0)
    }

    /// Seals the largest memtable that pins enough journal bytes; returns `false` if none does.
    /// Seals one at a time, because fjall frees a flushed memtable only after a later flush.
    fn rest(&mut self) -> bool {
        if self.is_flushing() {
            return true;
        }
        let mut largest = None;
        for place in 0..self.keyspaces.len() {
            if let Some((size, pinned, _)) = self.look(place)
                && pinned >= REST_SIZE_MIN
            {
                largest = largest.max(Some((size, place)));
            }
        }
        largest.inspect(|(_, place)| self.seal(*place)).is_some()
    }

    /// Returns a memtable's size and the journal bytes it pins, or `None` if it is empty.
    fn look(&mut self, place: usize) -> Option<(u64, u64, &Watched)> {
        let (watched, sealed_at) = self.keyspaces.get(place).zip(self.sealed_at.get_mut(place))?;
        let size = watched.keyspace.tree.active_memtable().size();
        if size == 0 {
            *sealed_at = self.written;
            return None;
        }
        Some((size, self.written - *sealed_at, watched))
    }

    fn seal(&mut self, place: usize) {
        let Some((watched, sealed_at)) =
            self.keyspaces.get(place).zip(self.sealed_at.get_mut(place))
        else {
            return;
        };
        // A journal is deleted when the last of its rows is flushed.
        self.trash.hold();
        match watched.keyspace.rotate_memtable() {
            Ok(_) => *sealed_at = self.written,
            // The database is poisoned; the state thread's next commit reports it.
            Err(e) if !self.failed => {
                self.failed = true;
                tracing::error!(keyspace = %&**watched.keyspace.name(), error = %e, "failed to seal memtable");
            }
            Err(_) => {}
        }
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        self.pokes = None;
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
    use crate::alarm::Alarm;

    #[test]
    fn beside_a_flush_only_what_is_much_too_large_is_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let watched = [("a", 110_000), ("b", 110_000), ("c", 130_000)].map(|(name, size)| {
            let keyspace = database.keyspace(name, KeyspaceCreateOptions::default).unwrap();
            keyspace.insert([0], vec![0; size]).unwrap();
            Watched { keyspace, memtable_size_max: 100_000 }
        });
        let (keyspaces, trash) = (watched.to_vec(), Trash::new(dir.path()));
        let mut room = Room { keyspaces, sealed_at: vec![0; 3], written: 0, trash, failed: false };
        let sealed =
            || watched.each_ref().map(|one| one.keyspace.tree.active_memtable().size() == 0);
        room.clean();
        assert_eq!(sealed(), [true, false, true]);

        let end = Instant::now() + Duration::from_secs(20);
        while room.is_flushing() {
            assert!(Instant::now() < end, "flush timed out");
            std::thread::yield_now();
        }
        room.clean();
        assert_eq!(sealed(), [true; 3]);
    }

    #[test]
    fn no_second_memtable_is_sealed_while_a_flush_waits() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let keyspace = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
        let keyspaces = vec![Watched { keyspace: keyspace.clone(), memtable_size_max: 1 }];
        let trash = Trash::new(dir.path());
        let mut room = Room { keyspaces, sealed_at: vec![0], written: 0, trash, failed: false };
        let _merge = keyspace.tree.get_flush_lock();
        for key in 0..2 {
            keyspace.insert([key], [0; 100]).unwrap();
            room.clean();
            assert_eq!(keyspace.sealed_memtable_count(), 1);
        }
    }

    #[test]
    fn what_pins_a_journal_is_sealed_at_rest_however_small() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let plain = || KeyspaceCreateOptions::default().max_memtable_size(u64::MAX);
        let large = database.keyspace("large", plain).unwrap();
        let small = ["a", "b"].map(|name| database.keyspace(name, plain).unwrap());
        let all = [&large, &small[0], &small[1]];
        let watched =
            all.map(|keyspace| Watched { keyspace: keyspace.clone(), memtable_size_max: 64 << 20 });
        let rest = Duration::from_millis(50);
        let merger = Merger::new(database.clone(), Alarm::panicking());
        let janitor = Janitor::start("test", dir.path(), watched.to_vec(), merger, rest).unwrap();
        let end = Instant::now() + Duration::from_secs(20);
        // In the second round tables already exist, so nothing else makes fjall prune old versions.
        for _ in 0..2 {
            for number in 0u8..20 {
                large.insert([number], vec![number; 100_000]).unwrap();
            }
            small.iter().for_each(|keyspace| keyspace.insert([0], [0]).unwrap());
            janitor.wrote(2 << 20);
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

//! A durable FIFO queue for one plugin. Records survive process and machine crashes until the
//! plugin acknowledges them.
//!
//! The queue is a log split into segments named by their start offset, plus a file with the
//! committed offset. One thread appends and another delivers.

use std::{
    collections::VecDeque,
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;

/// The record header, little-endian: size (4), checksum of the rest (4) and Unix ms (8).
const HEADER_SIZE: usize = 16;
/// The size at which a new segment starts.
const SEGMENT_SIZE_MAX: u64 = 16 << 20;
/// Consumed bytes that an empty queue may keep on disk.
const IDLE_SIZE_MAX: u64 = 1 << 20;
/// Maximum redeliveries of the same records after plugin crashes: about half an hour with restart
/// backoff.
const REWINDS_MAX: u32 = 60;
/// The times of appends are remembered to the second, for this many of them.
const APPEND_TIMES_MAX: usize = 120;
/// The file that stores the committed offset.
const CURSOR_FILE: &str = "taken";

/// A durable queue of records.
#[derive(Debug)]
pub(super) struct DiskQueue {
    dir: PathBuf,
    size_max: u64,
    cursor_file: File,
    /// The time, Unix ms and end offset when the queue was opened.
    opened: (Instant, i64, u64),
    state: Mutex<State>,
    changed: Condvar,
    /// Undelivered bytes across all queues.
    backlog_size: Arc<AtomicU64>,
}

#[derive(Debug)]
struct State {
    /// The start offsets of the segments, oldest first.
    segments: VecDeque<u64>,
    /// The active segment.
    file: Arc<File>,
    end: u64,
    /// The times and start offsets of recent appends, newest first.
    appends: VecDeque<(Instant, u64)>,
    /// The offset of the next record to deliver.
    read_offset: u64,
    /// Expiry times and end offsets of acknowledged records, retained in case the plugin crashes
    /// while processing them.
    lingering: VecDeque<(Instant, u64)>,
    /// Records before this offset are never redelivered.
    committed: u64,
    /// The offset of the last rewind and the number of consecutive rewinds to it.
    rewound: (u64, u32),
    /// Incremented by each append and notification.
    version: u64,
    is_closed: bool,
}

/// A queued message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub unix_ms: i64,
    pub body: Bytes,
}

/// Consecutive records and their end offset.
#[derive(Debug, Default)]
pub(super) struct RecordBatch {
    pub records: Vec<Record>,
    pub end: u64,
}

fn path_of(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}"))
}

fn create(dir: &Path, base: u64) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(path_of(dir, base))?;
    // Make the directory entry durable.
    File::open(dir)?.sync_all()?;
    Ok(file)
}

/// Decodes the first record; `None` if it is truncated or corrupt.
fn decode_record(bytes: &Bytes) -> Option<(Record, usize)> {
    let (size, rest) = bytes.split_first_chunk::<4>()?;
    let (checksum, rest) = rest.split_first_chunk::<4>()?;
    let end = usize::try_from(u32::from_le_bytes(*size)).ok()?.checked_add(HEADER_SIZE)?;
    let checked = rest.get(..end.checked_sub(8)?)?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (unix_ms, _) = checked.split_first_chunk::<8>()?;
    Some((
        Record { unix_ms: i64::from_le_bytes(*unix_ms), body: bytes.slice(HEADER_SIZE..end) },
        end,
    ))
}

fn encode_record(unix_ms: i64, body: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let size = u32::try_from(body.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let time = unix_ms.to_le_bytes();
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&time);
    checksum.update(body);
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(&checksum.finalize().to_le_bytes());
    out.extend_from_slice(&time);
    out.extend_from_slice(body);
    Ok(())
}

fn size_of(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

impl DiskQueue {
    /// Opens or creates the queue in `dir`, limited to `size_max` bytes.
    pub(super) fn open(
        dir: PathBuf,
        size_max: u64,
        backlog_size: Arc<AtomicU64>,
    ) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let mut segments = Vec::new();
        for entry in fs::read_dir(&dir)? {
            segments.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
        }
        segments.sort_unstable();
        let mut segments = VecDeque::from(segments);
        let (file, end) = match segments.back() {
            None => {
                segments.push_back(0);
                (create(&dir, 0)?, 0)
            }
            Some(base) => {
                let path = path_of(&dir, *base);
                let file = OpenOptions::new().read(true).write(true).open(&path)?;
                // Truncate a torn tail, which was never acknowledged.
                let bytes = Bytes::from(fs::read(path)?);
                let mut size = 0;
                while let Some((_, more)) = decode_record(&bytes.slice(size..)) {
                    size += more;
                }
                let size = u64::try_from(size).unwrap_or(0);
                file.set_len(size)?;
                (file, base + size)
            }
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let cursor_file = options.open(dir.join(CURSOR_FILE))?;
        let mut encoded = [0; 8];
        // A new cursor file is empty.
        let done =
            cursor_file.read_exact_at(&mut encoded, 0).map_or(0, |()| u64::from_le_bytes(encoded));
        let first = segments.front().copied().unwrap_or(end);
        let committed = done.clamp(first, end);
        cursor_file.write_all_at(&committed.to_le_bytes(), 0)?;
        backlog_size.fetch_add(end - committed, Ordering::Relaxed);
        let state = State {
            segments,
            file: Arc::new(file),
            end,
            appends: VecDeque::new(),
            read_offset: committed,
            lingering: VecDeque::new(),
            committed,
            rewound: (0, 0),
            version: 0,
            is_closed: false,
        };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        let opened = (Instant::now(), super::now_ms(), end);
        Ok(Self { dir, size_max, cursor_file, opened, state, changed, backlog_size })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends and syncs records. Returns the number of older records evicted.
    pub(super) fn append(&self, unix_ms: i64, bodies: &[Vec<u8>]) -> io::Result<u64> {
        let mut bytes = Vec::new();
        bodies.iter().try_for_each(|body| encode_record(unix_ms, body, &mut bytes))?;
        let mut state = self.state();
        let base = state.segments.back().copied().unwrap_or_default();
        if state.end - base >= SEGMENT_SIZE_MAX {
            self.roll_segment(&mut state)?;
        }
        let base = state.segments.back().copied().unwrap_or_default();
        state.file.write_all_at(&bytes, state.end - base)?;
        if state.appends.front().is_none_or(|(time, _)| time.elapsed().as_secs() > 0) {
            let start = state.end;
            state.appends.push_front((Instant::now(), start));
            state.appends.truncate(APPEND_TIMES_MAX);
        }
        state.end += size_of(&bytes);
        self.backlog_size.fetch_add(size_of(&bytes), Ordering::Relaxed);
        state.version += 1;
        self.changed.notify_all();
        let (missed, file) = (self.evict(&mut state), state.file.clone());
        drop(state);
        if let Err(error) = file.sync_data() {
            // The records are still delivered; a retry would duplicate them.
            let dir = self.dir.display();
            tracing::error!(path = %dir, %error, "plugin queue fsync failed; a machine crash may lose messages");
        }
        Ok(missed)
    }

    /// The age of the record that ends at `end`. The wall clock can jump, so it measures only the
    /// time before the queue was opened.
    pub(super) fn age(&self, record: &Record, end: u64) -> Duration {
        let (opened, opened_ms, opened_end) = self.opened;
        if end <= opened_end {
            let earlier_ms = opened_ms.saturating_sub(record.unix_ms).try_into().unwrap_or(0);
            return Duration::from_millis(earlier_ms) + opened.elapsed();
        }
        let append = self.state().appends.iter().find(|(_, start)| *start < end).copied();
        append.map_or(Duration::MAX, |(time, _)| time.elapsed())
    }

    fn roll_segment(&self, state: &mut State) -> io::Result<()> {
        state.file = Arc::new(create(&self.dir, state.end)?);
        state.segments.push_back(state.end);
        Ok(())
    }

    /// Evicts the oldest segments above the size limit. Returns the number of undelivered records
    /// lost.
    fn evict(&self, state: &mut State) -> u64 {
        let mut missed = 0;
        while let (Some(first), Some(next)) =
            (state.segments.front(), state.segments.get(1).copied())
            && state.end - first > self.size_max
        {
            while state.read_offset < next {
                let records = self.read_from(state, usize::MAX, u64::MAX);
                missed += u64::try_from(records.records.len()).unwrap_or(0);
                self.move_to(state, records.end);
            }
            state.committed = state.committed.max(next);
            self.purge(state);
        }
        missed
    }

    fn move_to(&self, state: &mut State, at: u64) {
        self.backlog_size.fetch_add(state.read_offset, Ordering::Relaxed);
        self.backlog_size.fetch_sub(at, Ordering::Relaxed);
        state.read_offset = at;
    }

    /// Reads up to `count_max` records or about `size_max` bytes, skipping corrupt data.
    pub(super) fn read(&self, count_max: usize, size_max: u64) -> RecordBatch {
        self.read_from(&self.state(), count_max, size_max)
    }

    fn read_from(&self, state: &State, count_max: usize, size_max: u64) -> RecordBatch {
        let index = state.segments.partition_point(|base| *base <= state.read_offset);
        let base = index.checked_sub(1).and_then(|index| state.segments.get(index).copied());
        let file_end = state.segments.get(index).copied().unwrap_or(state.end);
        let base = base.unwrap_or(state.read_offset);
        let mut found = RecordBatch { records: Vec::new(), end: state.read_offset };
        if found.end == state.end {
            return found;
        }
        let mut size = size_max.min(file_end - found.end);
        let path = path_of(&self.dir, base);
        loop {
            let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
            let read =
                File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, found.end - base));
            if let Err(error) = read {
                tracing::error!(path = %path.display(), %error, "failed to read plugin queue");
                bytes.clear();
            }
            let mut bytes = Bytes::from(bytes);
            while found.records.len() < count_max
                && let Some((record, more)) = decode_record(&bytes)
            {
                found.records.push(record);
                found.end += u64::try_from(more).unwrap_or(0);
                bytes = bytes.slice(more..);
            }
            if !found.records.is_empty() {
                return found;
            }
            if size == file_end - found.end {
                tracing::error!(path = %path.display(), "plugin queue is corrupt; skipping rest of segment");
                found.end = file_end;
                return found;
            }
            // The first record exceeds `size_max`.
            size = file_end - found.end;
        }
    }

    /// Acknowledges records up to `end`, retaining them for `linger`.
    pub(super) fn acknowledge(&self, end: u64, linger: Duration) {
        let mut state = self.state();
        // Eviction may have advanced the read offset.
        let end = end.max(state.read_offset);
        self.move_to(&mut state, end);
        if linger.is_zero() {
            state.lingering.clear();
            state.committed = end;
        } else {
            state.lingering.push_back((Instant::now() + linger, end));
        }
        drop(state);
        self.commit_expired();
    }

    /// Skips unreadable data up to `end`.
    pub(super) fn skip_to(&self, end: u64) {
        let mut state = self.state();
        let end = end.max(state.read_offset);
        self.move_to(&mut state, end);
        if state.lingering.is_empty() {
            state.committed = end;
        }
    }

    /// Commits the records whose linger time has expired. Returns the next expiry.
    pub(super) fn commit_expired(&self) -> Option<Instant> {
        let (mut state, now) = (self.state(), Instant::now());
        while let Some((_, end)) = state.lingering.pop_front_if(|(deadline, _)| *deadline <= now) {
            state.committed = state.committed.max(end);
        }
        self.purge(&mut state);
        state.lingering.front().map(|(deadline, _)| *deadline)
    }

    /// Stores the committed offset and deletes consumed segments.
    fn purge(&self, state: &mut State) {
        // A failure only causes duplicate deliveries.
        if let Err(error) = self.cursor_file.write_all_at(&state.committed.to_le_bytes(), 0) {
            tracing::warn!(path = %self.dir.display(), %error, "failed to store plugin queue offset");
        }
        let base = state.segments.back().copied().unwrap_or_default();
        if state.committed == state.end
            && state.end - base > IDLE_SIZE_MAX
            && let Err(error) = self.roll_segment(state)
        {
            tracing::warn!(path = %self.dir.display(), %error, "failed to create plugin queue segment");
        }
        while let (Some(first), Some(next)) = (state.segments.front(), state.segments.get(1))
            && *next <= state.committed
        {
            // A leftover segment is found again when the queue is reopened.
            let _ = fs::remove_file(path_of(&self.dir, *first));
            state.segments.pop_front();
        }
    }

    /// Redelivers lingering records after a plugin crash, unless the rewind limit is reached.
    /// Returns the number dropped.
    pub(super) fn rewind(&self) -> u64 {
        let mut state = self.state();
        let done = state.committed;
        if state.read_offset == done {
            return 0;
        }
        let (before, times) = state.rewound;
        state.rewound = (done, if before == done { times + 1 } else { 1 });
        if state.rewound.1 <= REWINDS_MAX {
            self.move_to(&mut state, done);
            state.lingering.clear();
            return 0;
        }
        let (end, mut missed) = (state.read_offset, 0);
        state.read_offset = done;
        while state.read_offset < end {
            let records = self.read_from(&state, 1, 1 << 10);
            missed += u64::try_from(records.records.len()).unwrap_or(0);
            state.read_offset = records.end;
        }
        state.read_offset = end;
        state.committed = end;
        state.lingering.clear();
        self.purge(&mut state);
        missed
    }

    /// The change counter for [`Self::wait`].
    pub(super) fn version(&self) -> u64 {
        self.state().version
    }

    /// Wakes the consumer.
    pub(super) fn notify(&self) {
        self.state().version += 1;
        self.changed.notify_all();
    }

    /// Closes the queue and deletes its files.
    pub(super) fn destroy(&self) {
        let mut state = self.state();
        let end = state.end;
        self.move_to(&mut state, end);
        state.is_closed = true;
        drop(state);
        self.changed.notify_all();
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(path = %self.dir.display(), %error, "failed to remove plugin queue");
        }
    }

    /// Waits until the version differs from `seen` or the deadline passes. Returns `false` if the
    /// queue is closed.
    pub(super) fn wait(&self, seen: u64, deadline: Option<Instant>) -> bool {
        let mut state = self.state();
        while state.version == seen && !state.is_closed {
            let Some(deadline) = deadline else {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let waited = self.changed.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        !state.is_closed
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn open(dir: &Path) -> DiskQueue {
        DiskQueue::open(dir.join("box"), 41 << 20, Arc::default()).unwrap()
    }

    fn add(queue: &DiskQueue, payloads: &[&str]) {
        let bodies: Vec<_> = payloads.iter().map(|payloads| payloads.as_bytes().to_vec()).collect();
        assert_eq!(queue.append(7, &bodies).unwrap(), 0);
    }

    /// The next payloads and their end offset.
    fn read(queue: &DiskQueue, count: usize) -> (Vec<String>, u64) {
        let RecordBatch { records, end } = queue.read(count, 64);
        assert!(records.iter().all(|record| record.unix_ms == 7));
        let text = |record: Record| String::from_utf8(record.body.to_vec()).unwrap();
        (records.into_iter().map(text).collect(), end)
    }

    #[test]
    fn wall_clock_ages_only_the_records_of_an_earlier_process() {
        let dir = tempfile::tempdir().unwrap();
        let is_old = |queue: DiskQueue| {
            add(&queue, &["dated 1970"]);
            let RecordBatch { records, end } = queue.read(1, 64);
            queue.age(records.first().unwrap(), end) > Duration::from_hours(1)
        };
        assert_eq!([is_old(open(dir.path())), is_old(open(dir.path()))], [false, true]);
    }

    #[test]
    fn unacknowledged_records_survive_restart() {
        let dir = tempfile::tempdir().unwrap();
        let queue = open(dir.path());
        add(&queue, &["a", "b", "c"]);
        let (payloads, end) = read(&queue, 1);
        assert_eq!(payloads, ["a"]);
        queue.acknowledge(end, Duration::ZERO);
        let (payloads, end) = read(&queue, 1);
        assert_eq!(payloads, ["b"]);
        // The record lingers in case the plugin crashes.
        queue.acknowledge(end, Duration::from_hours(1));
        assert_eq!(read(&queue, 9).0, ["c"]);
        for _ in 0..REWINDS_MAX {
            assert_eq!(queue.rewind(), 0);
            assert_eq!(read(&queue, 9).0, ["b", "c"]);
            queue.acknowledge(end, Duration::from_hours(1));
        }
        assert_eq!(queue.rewind(), 1, "b exceeded the rewind limit");
        assert_eq!(read(&queue, 9).0, ["c"]);
        drop(queue);
        let last = dir.path().join("box").join("00000000000000000000");
        let size = fs::metadata(&last).unwrap().len();
        // Simulate a torn write.
        let file = OpenOptions::new().write(true).open(last).unwrap();
        file.write_all_at(&[9, 0, 0, 0, 1], size).unwrap();
        let queue = open(dir.path());
        assert_eq!(queue.backlog_size.load(Ordering::Relaxed), 17);
        add(&queue, &["d"]);
        let (payloads, end) = read(&queue, 9);
        assert_eq!(payloads, ["c", "d"]);
        queue.acknowledge(end, Duration::ZERO);
        assert_eq!((read(&queue, 9).0.len(), queue.backlog_size.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn evicts_oldest_and_deletes_consumed_segments() {
        let dir = tempfile::tempdir().unwrap();
        let queue = open(dir.path());
        let large = vec![vec![1; 5 << 20], vec![2; 5 << 20]];
        let missed: u64 = (0..6).map(|_| queue.append(7, &large).unwrap()).sum();
        // Two of three files of 20 MiB are left.
        assert_eq!(missed, 4);
        let files = || fs::read_dir(dir.path().join("box")).unwrap().count() - 1;
        assert_eq!(files(), 2);
        let mut count = 0;
        loop {
            // Every record exceeds this size limit.
            let RecordBatch { records, end } = queue.read(3, 1 << 10);
            if records.is_empty() {
                break;
            }
            count += records.len();
            queue.acknowledge(end, Duration::ZERO);
        }
        assert_eq!((count, files()), (8, 1));
        assert_eq!(fs::metadata(path_of(&queue.dir, queue.state().end)).unwrap().len(), 0);
    }

    #[test]
    fn corrupt_records_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let queue = open(dir.path());
        add(&queue, &["a", "b"]);
        queue.state().file.write_all_at(b"x", 17 + 16).unwrap();
        let (payloads, end) = read(&queue, 9);
        assert_eq!(payloads, ["a"]);
        queue.acknowledge(end, Duration::ZERO);
        let (payloads, end) = read(&queue, 9);
        assert!(payloads.is_empty());
        queue.acknowledge(end, Duration::ZERO);
        add(&queue, &["c"]);
        assert_eq!(read(&queue, 9).0, ["c"]);
    }
}

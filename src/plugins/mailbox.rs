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
const HEAD: usize = 16;
/// The size at which a new segment starts.
const FILE_SIZE_MAX: u64 = 16 << 20;
/// Consumed bytes that an empty queue may keep on disk.
const REST_SIZE_MAX: u64 = 1 << 20;
/// Maximum redeliveries of the same records after plugin crashes: about half an hour with restart
/// backoff.
const REWINDS_MAX: u32 = 60;
/// The file that stores the committed offset.
const TAKEN: &str = "taken";

/// A durable queue of records.
#[derive(Debug)]
pub(super) struct Mailbox {
    folder: PathBuf,
    size_max: u64,
    taken: File,
    state: Mutex<State>,
    is_news: Condvar,
    /// Undelivered bytes across all queues.
    waiting: Arc<AtomicU64>,
}

#[derive(Debug)]
struct State {
    /// The start offsets of the segments, oldest first.
    begins: VecDeque<u64>,
    /// The active segment.
    file: Arc<File>,
    end: u64,
    /// The offset of the next record to deliver.
    at: u64,
    /// Expiry times and end offsets of acknowledged records, retained in case the plugin crashes
    /// while processing them.
    lingering: VecDeque<(Instant, u64)>,
    /// Records before this offset are never redelivered.
    done: u64,
    /// The offset of the last rewind and the number of consecutive rewinds to it.
    rewound: (u64, u32),
    /// Incremented by each append and notification.
    news: u64,
    is_over: bool,
}

/// A queued message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub unix_ms: i64,
    pub body: Bytes,
}

/// Consecutive records and their end offset.
#[derive(Debug, Default)]
pub(super) struct Letters {
    pub letters: Vec<Letter>,
    pub end: u64,
}

fn path_of(folder: &Path, begin: u64) -> PathBuf {
    folder.join(format!("{begin:020}"))
}

fn create(folder: &Path, begin: u64) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(path_of(folder, begin))?;
    // Make the directory entry durable.
    File::open(folder)?.sync_all()?;
    Ok(file)
}

/// Decodes the first record; `None` if it is truncated or corrupt.
fn read_letter(bytes: &Bytes) -> Option<(Letter, usize)> {
    let (size, rest) = bytes.split_first_chunk::<4>()?;
    let (checksum, rest) = rest.split_first_chunk::<4>()?;
    let end = usize::try_from(u32::from_le_bytes(*size)).ok()?.checked_add(HEAD)?;
    let checked = rest.get(..end.checked_sub(8)?)?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (unix_ms, _) = checked.split_first_chunk::<8>()?;
    Some((Letter { unix_ms: i64::from_le_bytes(*unix_ms), body: bytes.slice(HEAD..end) }, end))
}

fn write_letter(unix_ms: i64, body: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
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

impl Mailbox {
    /// Opens or creates the queue in `dir`, limited to `size_max` bytes.
    pub(super) fn open(
        folder: PathBuf,
        size_max: u64,
        waiting: Arc<AtomicU64>,
    ) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let mut begins = Vec::new();
        for entry in fs::read_dir(&folder)? {
            begins.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
        }
        begins.sort_unstable();
        let mut begins = VecDeque::from(begins);
        let (file, end) = match begins.back() {
            None => {
                begins.push_back(0);
                (create(&folder, 0)?, 0)
            }
            Some(begin) => {
                let path = path_of(&folder, *begin);
                let file = OpenOptions::new().read(true).write(true).open(&path)?;
                // Truncate a torn tail, which was never acknowledged.
                let bytes = Bytes::from(fs::read(path)?);
                let mut size = 0;
                while let Some((_, more)) = read_letter(&bytes.slice(size..)) {
                    size += more;
                }
                let size = u64::try_from(size).unwrap_or(0);
                file.set_len(size)?;
                (file, begin + size)
            }
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let taken = options.open(folder.join(TAKEN))?;
        let mut told = [0; 8];
        // A new cursor file is empty.
        let done = taken.read_exact_at(&mut told, 0).map_or(0, |()| u64::from_le_bytes(told));
        let first = begins.front().copied().unwrap_or(end);
        let done = done.clamp(first, end);
        taken.write_all_at(&done.to_le_bytes(), 0)?;
        waiting.fetch_add(end - done, Ordering::Relaxed);
        let state = State {
            begins,
            file: Arc::new(file),
            end,
            at: done,
            lingering: VecDeque::new(),
            done,
            rewound: (0, 0),
            news: 0,
            is_over: false,
        };
        let (state, is_news) = (Mutex::new(state), Condvar::new());
        Ok(Self { folder, size_max, taken, state, is_news, waiting })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends and syncs records. Returns the number of older records evicted.
    pub(super) fn add(&self, unix_ms: i64, bodies: &[Vec<u8>]) -> io::Result<u64> {
        let mut bytes = Vec::new();
        bodies.iter().try_for_each(|body| write_letter(unix_ms, body, &mut bytes))?;
        let mut state = self.state();
        let begin = state.begins.back().copied().unwrap_or_default();
        if state.end - begin >= FILE_SIZE_MAX {
            self.begin_file(&mut state)?;
        }
        let begin = state.begins.back().copied().unwrap_or_default();
        state.file.write_all_at(&bytes, state.end - begin)?;
        state.end += size_of(&bytes);
        self.waiting.fetch_add(size_of(&bytes), Ordering::Relaxed);
        state.news += 1;
        self.is_news.notify_all();
        let (missed, file) = (self.make_room(&mut state), state.file.clone());
        drop(state);
        if let Err(error) = file.sync_data() {
            // The records are still delivered; a retry would duplicate them.
            let folder = self.folder.display();
            tracing::error!(path = %folder, %error, "plugin queue fsync failed; a machine crash may lose messages");
        }
        Ok(missed)
    }

    fn begin_file(&self, state: &mut State) -> io::Result<()> {
        state.file = Arc::new(create(&self.folder, state.end)?);
        state.begins.push_back(state.end);
        Ok(())
    }

    /// Evicts the oldest segments above the size limit. Returns the number of undelivered records
    /// lost.
    fn make_room(&self, state: &mut State) -> u64 {
        let mut missed = 0;
        while let (Some(first), Some(next)) = (state.begins.front(), state.begins.get(1).copied())
            && state.end - first > self.size_max
        {
            while state.at < next {
                let letters = self.read_from(state, usize::MAX, u64::MAX);
                missed += u64::try_from(letters.letters.len()).unwrap_or(0);
                self.move_to(state, letters.end);
            }
            state.done = state.done.max(next);
            self.forget(state);
        }
        missed
    }

    fn move_to(&self, state: &mut State, at: u64) {
        self.waiting.fetch_add(state.at, Ordering::Relaxed);
        self.waiting.fetch_sub(at, Ordering::Relaxed);
        state.at = at;
    }

    /// Reads up to `count_max` records or about `size_max` bytes, skipping corrupt data.
    pub(super) fn read(&self, count_max: usize, size_max: u64) -> Letters {
        self.read_from(&self.state(), count_max, size_max)
    }

    fn read_from(&self, state: &State, count_max: usize, size_max: u64) -> Letters {
        let place = state.begins.partition_point(|begin| *begin <= state.at);
        let begin = place.checked_sub(1).and_then(|place| state.begins.get(place).copied());
        let file_end = state.begins.get(place).copied().unwrap_or(state.end);
        let begin = begin.unwrap_or(state.at);
        let mut found = Letters { letters: Vec::new(), end: state.at };
        if found.end == state.end {
            return found;
        }
        let mut size = size_max.min(file_end - found.end);
        let path = path_of(&self.folder, begin);
        loop {
            let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
            let read = File::open(&path)
                .and_then(|file| file.read_exact_at(&mut bytes, found.end - begin));
            if let Err(error) = read {
                tracing::error!(path = %path.display(), %error, "failed to read plugin queue");
                bytes.clear();
            }
            let mut bytes = Bytes::from(bytes);
            while found.letters.len() < count_max
                && let Some((letter, more)) = read_letter(&bytes)
            {
                found.letters.push(letter);
                found.end += u64::try_from(more).unwrap_or(0);
                bytes = bytes.slice(more..);
            }
            if !found.letters.is_empty() {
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
    pub(super) fn take(&self, end: u64, linger: Duration) {
        let mut state = self.state();
        // Eviction may have advanced the read offset.
        let end = end.max(state.at);
        self.move_to(&mut state, end);
        if linger.is_zero() {
            state.lingering.clear();
            state.done = end;
        } else {
            state.lingering.push_back((Instant::now() + linger, end));
        }
        drop(state);
        self.settle();
    }

    /// Skips unreadable data up to `end`.
    pub(super) fn pass(&self, end: u64) {
        let mut state = self.state();
        let end = end.max(state.at);
        self.move_to(&mut state, end);
        if state.lingering.is_empty() {
            state.done = end;
        }
    }

    /// Commits the records whose linger time has expired. Returns the next expiry.
    pub(super) fn settle(&self) -> Option<Instant> {
        let (mut state, now) = (self.state(), Instant::now());
        while let Some((_, end)) = state.lingering.pop_front_if(|(until, _)| *until <= now) {
            state.done = state.done.max(end);
        }
        self.forget(&mut state);
        state.lingering.front().map(|(until, _)| *until)
    }

    /// Stores the committed offset and deletes consumed segments.
    fn forget(&self, state: &mut State) {
        // A failure only causes duplicate deliveries.
        if let Err(error) = self.taken.write_all_at(&state.done.to_le_bytes(), 0) {
            tracing::warn!(path = %self.folder.display(), %error, "failed to store plugin queue offset");
        }
        let begin = state.begins.back().copied().unwrap_or_default();
        if state.done == state.end
            && state.end - begin > REST_SIZE_MAX
            && let Err(error) = self.begin_file(state)
        {
            tracing::warn!(path = %self.folder.display(), %error, "failed to create plugin queue segment");
        }
        while let (Some(first), Some(next)) = (state.begins.front(), state.begins.get(1))
            && *next <= state.done
        {
            // A leftover segment is found again when the queue is reopened.
            let _ = fs::remove_file(path_of(&self.folder, *first));
            state.begins.pop_front();
        }
    }

    /// Redelivers lingering records after a plugin crash, unless the rewind limit is reached.
    /// Returns the number dropped.
    pub(super) fn rewind(&self) -> u64 {
        let mut state = self.state();
        let done = state.done;
        if state.at == done {
            return 0;
        }
        let (before, times) = state.rewound;
        state.rewound = (done, if before == done { times + 1 } else { 1 });
        if state.rewound.1 <= REWINDS_MAX {
            self.move_to(&mut state, done);
            state.lingering.clear();
            return 0;
        }
        let (end, mut missed) = (state.at, 0);
        state.at = done;
        while state.at < end {
            let letters = self.read_from(&state, 1, 1 << 10);
            missed += u64::try_from(letters.letters.len()).unwrap_or(0);
            state.at = letters.end;
        }
        state.at = end;
        state.done = end;
        state.lingering.clear();
        self.forget(&mut state);
        missed
    }

    /// The change counter for [`Self::wait`].
    pub(super) fn news(&self) -> u64 {
        self.state().news
    }

    /// Wakes the consumer.
    pub(super) fn knock(&self) {
        self.state().news += 1;
        self.is_news.notify_all();
    }

    /// Closes the queue and deletes its files.
    pub(super) fn end(&self) {
        let mut state = self.state();
        let end = state.end;
        self.move_to(&mut state, end);
        state.is_over = true;
        drop(state);
        self.is_news.notify_all();
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            tracing::warn!(path = %self.folder.display(), %error, "failed to remove plugin queue");
        }
    }

    /// Waits until the version differs from `seen` or the deadline passes. Returns `false` if the
    /// queue is closed.
    pub(super) fn wait(&self, seen: u64, until: Option<Instant>) -> bool {
        let mut state = self.state();
        while state.news == seen && !state.is_over {
            let Some(until) = until else {
                state = self.is_news.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let waited = self.is_news.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        !state.is_over
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn open(folder: &Path) -> Mailbox {
        Mailbox::open(folder.join("box"), 41 << 20, Arc::default()).unwrap()
    }

    fn add(mailbox: &Mailbox, words: &[&str]) {
        let bodies: Vec<_> = words.iter().map(|words| words.as_bytes().to_vec()).collect();
        assert_eq!(mailbox.add(7, &bodies).unwrap(), 0);
    }

    /// The next payloads and their end offset.
    fn read(mailbox: &Mailbox, count: usize) -> (Vec<String>, u64) {
        let Letters { letters, end } = mailbox.read(count, 64);
        assert!(letters.iter().all(|letter| letter.unix_ms == 7));
        let text = |letter: Letter| String::from_utf8(letter.body.to_vec()).unwrap();
        (letters.into_iter().map(text).collect(), end)
    }

    #[test]
    fn what_was_not_taken_is_there_after_the_end_of_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let mailbox = open(folder.path());
        add(&mailbox, &["a", "b", "c"]);
        let (words, end) = read(&mailbox, 1);
        assert_eq!(words, ["a"]);
        mailbox.take(end, Duration::ZERO);
        let (words, end) = read(&mailbox, 1);
        assert_eq!(words, ["b"]);
        // The record lingers in case the plugin crashes.
        mailbox.take(end, Duration::from_hours(1));
        assert_eq!(read(&mailbox, 9).0, ["c"]);
        for _ in 0..REWINDS_MAX {
            assert_eq!(mailbox.rewind(), 0);
            assert_eq!(read(&mailbox, 9).0, ["b", "c"]);
            mailbox.take(end, Duration::from_hours(1));
        }
        assert_eq!(mailbox.rewind(), 1, "b exceeded the rewind limit");
        assert_eq!(read(&mailbox, 9).0, ["c"]);
        drop(mailbox);
        let last = folder.path().join("box").join("00000000000000000000");
        let size = fs::metadata(&last).unwrap().len();
        // Simulate a torn write.
        let file = OpenOptions::new().write(true).open(last).unwrap();
        file.write_all_at(&[9, 0, 0, 0, 1], size).unwrap();
        let mailbox = open(folder.path());
        assert_eq!(mailbox.waiting.load(Ordering::Relaxed), 17);
        add(&mailbox, &["d"]);
        let (words, end) = read(&mailbox, 9);
        assert_eq!(words, ["c", "d"]);
        mailbox.take(end, Duration::ZERO);
        assert_eq!((read(&mailbox, 9).0.len(), mailbox.waiting.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn the_oldest_go_when_it_is_full_and_taken_ones_leave_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let mailbox = open(folder.path());
        let large = vec![vec![1; 5 << 20], vec![2; 5 << 20]];
        let missed: u64 = (0..6).map(|_| mailbox.add(7, &large).unwrap()).sum();
        // Two of three files of 20 MiB are left.
        assert_eq!(missed, 4);
        let files = || fs::read_dir(folder.path().join("box")).unwrap().count() - 1;
        assert_eq!(files(), 2);
        let mut count = 0;
        loop {
            // Every record exceeds this size limit.
            let Letters { letters, end } = mailbox.read(3, 1 << 10);
            if letters.is_empty() {
                break;
            }
            count += letters.len();
            mailbox.take(end, Duration::ZERO);
        }
        assert_eq!((count, files()), (8, 1));
        assert_eq!(fs::metadata(path_of(&mailbox.folder, mailbox.state().end)).unwrap().len(), 0);
    }

    #[test]
    fn what_has_gone_bad_on_the_disk_holds_up_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let mailbox = open(folder.path());
        add(&mailbox, &["a", "b"]);
        mailbox.state().file.write_all_at(b"x", 17 + 16).unwrap();
        let (words, end) = read(&mailbox, 9);
        assert_eq!(words, ["a"]);
        mailbox.take(end, Duration::ZERO);
        let (words, end) = read(&mailbox, 9);
        assert!(words.is_empty());
        mailbox.take(end, Duration::ZERO);
        add(&mailbox, &["c"]);
        assert_eq!(read(&mailbox, 9).0, ["c"]);
    }
}

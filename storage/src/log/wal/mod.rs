//! Per-shard write-ahead logs (WALs). A shard makes the appends of all its Raft groups durable with
//! a single write.
//!
//! ```text
//!         ┌─► log thread: in memory ─ unless purged soon ─► log/
//! shard ──┤
//!         └─► log.0.wal: durable once written
//! ```
//!
//! Each file is a ring of pre-written blocks. On ext4 and XFS, overwriting them allocates nothing
//! and costs one flush (docs/disks.md#file-systems). When a file fills up, the log thread
//! checkpoints its older half into the database (`raft_log/wal_backlog.rs`). After a crash, startup
//! replays the remainder.
//!
//! Three invariants protect acknowledged entries:
//!
//! - Records are written one at a time, so only the last, unacknowledged one can be torn.
//! - A group's appends go to one file in order, and the database holds a prefix of them.
//! - All earlier appends are checkpointed before a truncation, so replay cannot undo it.
//!
//! This crate has no async runtime, so the owner of a [`Wal`] performs the writes, one at a time.

pub(crate) mod file;
mod record;
mod ring;
mod start;
mod zeros;

use std::{
    io, mem,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use jindou_core::durations::Durations;
use nix::errno::Errno;

#[cfg(any(test, fuzzing))]
pub(crate) use self::record::records;
pub(super) use self::start::{begin, recover};
use self::{
    file::FILE_SIZE,
    record::{BLOCK_SIZE, Head},
    ring::Ring,
    zeros::ZeroBlocks,
};
use super::request::{Inlet, Request, lock};
use crate::{alarm::Alarm, error::StorageError, keyspace::log_meta::WalRow};

/// The largest append that a WAL accepts, measured by [`entries_size`](super::entries_size). Use
/// [`LogStorage::append`](super::LogStorage::append) for larger ones.
pub const WAL_APPEND_SIZE_MAX: usize = 1 << 20;

/// Buffer capacity retained after a burst.
const KEEP_SIZE_MAX: usize = 64 << 10;

/// Retry limit for cancelled or short writes.
const RETRY_COUNT_MAX: u8 = 8;

/// WAL state shared between its shard and the log thread.
pub(super) struct Common {
    pub(super) number: u16,
    salt: u64,
    /// The lifetime record count at startup.
    records: u64,
    /// Appends up to this number may be overwritten.
    taken: AtomicU64,
    /// Write latencies.
    writes: Mutex<Durations>,
}

impl Common {
    fn new(number: u16, salt: u64, records: u64) -> Self {
        Self { number, salt, records, taken: AtomicU64::new(0), writes: Mutex::default() }
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Acquire)
    }

    pub(super) fn set_taken(&self, taken: u64) {
        self.taken.store(taken, Ordering::Release);
    }

    /// The metadata row that records a checkpoint.
    pub(super) fn row(&self, taken: u64) -> WalRow {
        WalRow { salt: self.salt, taken, records: self.records }
    }

    pub(super) fn writes(&self) -> Durations {
        *lock(&self.writes)
    }
}

/// A pending write: a buffer range aligned for direct I/O.
#[derive(Debug)]
pub struct WalWrite {
    pub buffer: Vec<u8>,
    pub range: Range<usize>,
    /// The file offset.
    pub place: u64,
    /// The number of its last append.
    last: u64,
    begin: Instant,
    retry_count: u8,
}

impl WalWrite {
    /// Whether to write the whole range again after this result. Before Linux 6.14 a signal can cancel an `io_uring`
    /// write. An error of the disk is never retried.
    pub fn should_retry(&mut self, result: &io::Result<usize>) -> bool {
        let is_incomplete = match result {
            Ok(size) => *size < self.range.len(),
            Err(e)
                if matches!(e.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) =>
            {
                return true;
            }
            Err(e) => e.raw_os_error() == Some(Errno::ECANCELED as i32),
        };
        let retries = is_incomplete && self.retry_count < RETRY_COUNT_MAX;
        self.retry_count += u8::from(retries);
        retries
    }
}

/// A shard's write-ahead log. See the module documentation.
pub struct Wal {
    common: Arc<Common>,
    ring: Ring,
    zeros: ZeroBlocks,
    lane: Inlet,
    alarm: Alarm,
    /// The numbers of the last record and the last append.
    record: u64,
    last: u64,
    /// The next record's body, and the number of its first append.
    gathered: Vec<u8>,
    first: u64,
    /// Reused between writes.
    buffer: Vec<u8>,
}

impl Wal {
    pub(super) fn new(common: Arc<Common>, lane: Inlet, alarm: Alarm) -> Self {
        Self {
            record: common.records,
            common,
            // The first block holds the initial empty record.
            ring: Ring::new(FILE_SIZE, BLOCK_SIZE as u64),
            zeros: ZeroBlocks::default(),
            lane,
            alarm,
            last: 0,
            gathered: Vec::new(),
            first: 1,
            buffer: Vec::new(),
        }
    }

    /// Whether appends should pause because this buffer or the log thread's queue is full.
    pub fn is_full(&self) -> bool {
        self.alarm.raised().is_none()
            && (self.gathered.len() >= WAL_APPEND_SIZE_MAX || self.lane.is_full())
    }

    /// Appends at most [`WAL_APPEND_SIZE_MAX`] bytes of entries in index order, and returns the
    /// append number. They are readable immediately, and durable once [`Self::complete_write`]
    /// returns at least that number.
    pub fn append(&mut self, group: u16, entries: Vec<(u64, Bytes)>) -> u64 {
        self.last += 1;
        self.gathered = record::push(mem::take(&mut self.gathered), group, &entries);
        self.lane.hold(group, entries, (self.common.number, self.last));
        self.last
    }

    /// Whether no appends are pending.
    pub fn is_empty(&self) -> bool {
        self.gathered.is_empty()
    }

    /// Prepares the next write. Returns `None` if nothing is pending, or if the ring is full until
    /// the requested checkpoint completes.
    ///
    /// # Errors
    /// A write or the log thread has failed; pending appends will never be durable.
    pub fn next_write(&mut self) -> Result<Option<WalWrite>, StorageError> {
        if let Some(failure) = self.alarm.raised() {
            self.gathered.clear();
            return Err(failure.clone());
        }
        if self.is_empty() {
            return Ok(None);
        }
        if self.lane.queue.is_disconnected() {
            self.gathered.clear();
            return Err(StorageError::Closed);
        }
        let size = record::size_in_file(self.gathered.len());
        let place = self.ring.place(size as u64, self.last, self.common.taken());
        if let Some(upto) = self.ring.wanted() {
            self.lane.send(Request::Free((self.common.number, upto)));
        }
        let Some(place) = place else { return Ok(None) };
        let mut buffer = mem::take(&mut self.buffer);
        buffer.clear();
        buffer.shrink_to(KEEP_SIZE_MAX);
        self.record += 1;
        let head = Head { salt: self.common.salt, number: self.record, first: self.first };
        let nonzero_count = self.zeros.nonzero_after(place, size as u64);
        let (buffer, range) = record::encode_aligned(head, &self.gathered, nonzero_count, buffer);
        self.zeros.note_write(place, buffer.get(range.clone()).unwrap_or_default());
        self.gathered.clear();
        self.gathered.shrink_to(KEEP_SIZE_MAX);
        self.first = self.last + 1;
        Ok(Some(WalWrite {
            buffer,
            range,
            place,
            last: self.last,
            begin: Instant::now(),
            retry_count: 0,
        }))
    }

    /// Handles a write's result and returns the last durable append number.
    ///
    /// # Errors
    /// The write or the log thread failed; no further append may be acknowledged.
    pub fn written(
        &mut self,
        write: WalWrite,
        result: io::Result<usize>,
    ) -> Result<u64, StorageError> {
        let WalWrite { buffer, range, last, begin, .. } = write;
        self.buffer = buffer;
        match result {
            Ok(size) if size == range.len() => {}
            Ok(size) => {
                let reason = format!("short WAL write: {size} of {} bytes", range.len());
                return Err(self.alarm.raise(&reason));
            }
            Err(e) => return Err(self.alarm.raise(&e.to_string())),
        }
        let took_us = u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX);
        lock(&self.common.writes).count(took_us);
        self.lane.shared.written.fetch_add(1, Ordering::AcqRel);
        self.alarm.raised().map_or(Ok(last), |failure| Err(failure.clone()))
    }
}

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
//! and costs one flush (docs/operate/disk-failures.md#file-systems). When a file fills up, the log thread
//! checkpoints its older half into the database (`raft_log/wal_backlog.rs`). After a crash, startup
//! replays the remainder.
//!
//! Three invariants protect acknowledged entries:
//!
//! - Records are written one at a time, so only the last, unacknowledged one can be torn.
//! - A group's appends go to one file in order, and the database holds a prefix of them. One that
//!   bypasses the file ([`Sharing`]) is committed with all earlier ones, and before a later one is written.
//! - All earlier appends are checkpointed before a truncation, so replay cannot undo it.
//!
//! This crate has no async runtime, so the owner of a [`Wal`] performs the writes, one at a time.

pub(crate) mod file;
mod record;
mod ring;
mod sharing;
mod startup;
mod wipe;
mod zeroed_tail;

use std::{
    io, mem,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::util::histogram::{AtomicHistogram, LatencyHistogram};
use nix::errno::Errno;

#[cfg(any(test, fuzzing))]
pub(crate) use self::record::records;
pub use self::sharing::Sharing;
pub(super) use self::startup::{initialize, recover};
use self::{
    file::FILE_SIZE,
    record::{BLOCK_SIZE, RecordHeader},
    ring::Ring,
    sharing::QueueDetector,
    wipe::Wipe,
    zeroed_tail::ZeroBlocks,
};
use super::request::{Request, RequestSender};
use crate::{
    disk::fatal_error::FatalAlarm, error::StorageError, keyspace::raft_log::log_meta::WalRow,
};

/// The largest append that a WAL accepts, measured by [`entries_size`](super::entries_size). Use
/// [`LogStorage::append`](super::LogStorage::append) for larger ones.
pub const WAL_APPEND_SIZE_MAX: usize = 1 << 20;

/// Buffer capacity retained after a burst.
const RETAINED_CAPACITY_MAX: usize = 64 << 10;

/// Retry limit for cancelled or short writes.
const RETRY_COUNT_MAX: u8 = 8;

/// WAL state shared between its shard and the log thread.
pub(super) struct WalShared {
    pub(super) number: u16,
    salt: u64,
    /// The lifetime record count at startup.
    records: u64,
    /// Appends up to this number may be overwritten.
    checkpoint: AtomicU64,
    /// Set by the purge, and cleared by the shard.
    needs_wipe: AtomicBool,
    /// Write latencies.
    writes: AtomicHistogram,
}

impl WalShared {
    fn new(number: u16, salt: u64, records: u64) -> Self {
        let (checkpoint, needs_wipe, writes) = Default::default();
        Self { number, salt, records, checkpoint, needs_wipe, writes }
    }

    pub(super) fn needs_wipe(&self) -> bool {
        self.needs_wipe.load(Ordering::Acquire)
    }

    pub(super) fn set_needs_wipe(&self, needs_wipe: bool) {
        self.needs_wipe.store(needs_wipe, Ordering::Release);
    }

    pub(super) fn checkpoint(&self) -> u64 {
        self.checkpoint.load(Ordering::Acquire)
    }

    pub(super) fn set_checkpoint(&self, checkpoint: u64) {
        self.checkpoint.store(checkpoint, Ordering::Release);
    }

    /// The metadata row that records a checkpoint.
    pub(super) fn row(&self, checkpoint: u64) -> WalRow {
        WalRow { salt: self.salt, checkpoint, records: self.records }
    }

    pub(super) fn writes(&self) -> LatencyHistogram {
        self.writes.snapshot()
    }
}

/// A pending write: a buffer range aligned for direct I/O.
#[derive(Debug)]
pub struct WalWrite {
    pub buffer: Vec<u8>,
    pub range: Range<usize>,
    /// The file offset.
    pub offset: u64,
    /// The number of its last append.
    last: u64,
    /// Otherwise it is filler.
    is_record: bool,
    started_at: Instant,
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
    shared: Arc<WalShared>,
    ring: Ring,
    zeros: ZeroBlocks,
    wipe: Option<Wipe>,
    sender: RequestSender,
    alarm: FatalAlarm,
    /// The numbers of the last record and the last append.
    record: u64,
    last: u64,
    /// The next record's body, and the number of its first append.
    pending: Vec<u8>,
    first: u64,
    /// Reused between writes.
    buffer: Vec<u8>,
    detector: QueueDetector,
    /// The node's write count and the thread's CPU time when the last record began.
    at_start: (u64, Duration),
}

impl Wal {
    pub(super) fn new(shared: Arc<WalShared>, sender: RequestSender, alarm: FatalAlarm) -> Self {
        Self {
            record: shared.records,
            shared,
            // The first block holds the initial empty record.
            ring: Ring::new(FILE_SIZE, BLOCK_SIZE as u64),
            zeros: ZeroBlocks::default(),
            wipe: None,
            sender,
            alarm,
            last: 0,
            pending: Vec::new(),
            first: 1,
            buffer: Vec::new(),
            detector: QueueDetector::default(),
            at_start: Default::default(),
        }
    }

    /// The node's choice between its WALs and the log thread.
    pub fn sharing(&self) -> &Sharing {
        &self.sender.shared.sharing
    }

    /// Whether appends should pause because this buffer or the log thread's queue is full.
    pub fn is_full(&self) -> bool {
        self.alarm.raised().is_none()
            && (self.pending.len() >= WAL_APPEND_SIZE_MAX || self.sender.is_full())
    }

    /// Appends at most [`WAL_APPEND_SIZE_MAX`] bytes of entries in index order, and returns the
    /// append number. They are readable immediately, and durable once [`Self::complete_write`]
    /// returns at least that number.
    pub fn append(&mut self, group: u16, entries: Vec<(u64, Bytes)>) -> u64 {
        self.last += 1;
        self.pending = record::push(mem::take(&mut self.pending), group, &entries);
        self.sender.send_wal_append(group, entries, (self.shared.number, self.last));
        self.last
    }

    /// Whether no appends are pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Prepares the next write. Returns `None` if nothing is pending, or if the ring is full until
    /// the requested checkpoint completes.
    ///
    /// # Errors
    /// A write or the log thread has failed; pending appends will never be durable.
    pub fn next_write(&mut self) -> Result<Option<WalWrite>, StorageError> {
        let is_wipe_step = self.take_wipe_step();
        if let Some(failure) = self.alarm.raised() {
            self.pending.clear();
            return Err(failure.clone());
        }
        if is_wipe_step && let Some(write) = self.filler_write() {
            return Ok(Some(write));
        }
        if self.is_empty() && !is_wipe_step {
            return Ok(None);
        }
        if self.sender.queue.is_disconnected() {
            self.pending.clear();
            return Err(StorageError::Closed);
        }
        let size = record::size_in_file(self.pending.len());
        let offset = self.ring.allocate(size as u64, self.last, self.shared.checkpoint());
        if let Some(upto) = self.ring.checkpoint_to_request() {
            self.sender.send(Request::Checkpoint((self.shared.number, upto)));
        }
        let Some(offset) = offset else { return Ok(None) };
        self.exempt_from_wipe(offset, size as u64);
        let mut buffer = mem::take(&mut self.buffer);
        buffer.clear();
        buffer.shrink_to(RETAINED_CAPACITY_MAX);
        self.record += 1;
        let head = RecordHeader { salt: self.shared.salt, number: self.record, first: self.first };
        let nonzero_count = self.zeros.nonzero_after(offset, size as u64);
        let (buffer, range) = record::encode_aligned(head, &self.pending, nonzero_count, buffer);
        self.zeros.note_write(offset, buffer.get(range.clone()).unwrap_or_default());
        self.pending.clear();
        self.pending.shrink_to(RETAINED_CAPACITY_MAX);
        self.first = self.last + 1;
        self.at_start =
            (self.sender.shared.write_count.load(Ordering::Relaxed), self.detector.cpu_time());
        Ok(Some(WalWrite {
            buffer,
            range,
            offset,
            last: self.last,
            is_record: true,
            started_at: Instant::now(),
            retry_count: 0,
        }))
    }

    /// Handles a write's result and returns the last durable append number.
    ///
    /// # Errors
    /// The write or the log thread failed; no further append may be acknowledged.
    pub fn complete_write(
        &mut self,
        write: WalWrite,
        result: io::Result<usize>,
    ) -> Result<u64, StorageError> {
        let WalWrite { buffer, range, last, is_record, started_at, .. } = write;
        self.buffer = buffer;
        match result {
            Ok(size) if size == range.len() => {}
            Ok(size) => {
                let reason = format!("short WAL write: {size} of {} bytes", range.len());
                return Err(self.alarm.raise(&reason));
            }
            Err(e) => return Err(self.alarm.raise(&e.to_string())),
        }
        self.finish_wipe_if_done();
        if is_record {
            let latency = started_at.elapsed();
            self.shared.writes.record(latency);
            let count = self.sender.shared.write_count.fetch_add(1, Ordering::AcqRel);
            let busy = self.detector.cpu_time().saturating_sub(self.at_start.1);
            if let Some(mean) = self.detector.record(latency, busy, count - self.at_start.0) {
                self.sharing().on_queueing(mean, Instant::now());
            }
        }
        self.alarm.raised().map_or(Ok(last), |failure| Err(failure.clone()))
    }
}

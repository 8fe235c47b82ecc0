//! Write-ahead logs: what the groups of a shard append becomes durable there, by one write of the shard's own.
//!
//! ```text
//!          ┌─ the entries ─► log lane: in memory ─ what is not purged soon ─► log/
//!  shard ──┤
//!          └─ the same ─► log.0.wal: durable once this is written
//! ```
//!
//! A file is a ring of blocks that were written before. On ext4 and XFS, overwriting them allocates nothing and costs one
//! flush (docs/disks.md#file-systems). When a file fills up, the lane brings into the database what is left of its
//! older half (`log/held.rs`). What the database lacks when a process dies, the next start brings in.
//!
//! Three rules keep what was answered:
//!
//! - One record is written at a time. So a file is whole but for the last one, which nobody was told of.
//! - All appends of a group go to one file, in their order. The database has a beginning of them, up to which it knows each
//!   group's entries, and the start brings in the rest.
//! - Before the lane truncates a group, the database has taken over all that was appended before: it does not come back.
//!
//! Whoever has a [`Wal`] does the writing, one write at a time: this crate knows no runtime.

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

/// The largest append that a write-ahead log takes, as [`entries_size`](super::entries_size) counts. Larger ones are for
/// [`LogStorage::append`](super::LogStorage::append).
pub const WAL_APPEND_SIZE_MAX: usize = 1 << 20;

/// How large a buffer may stay after a burst.
const KEEP_SIZE_MAX: usize = 64 << 10;

/// How often a cancelled or short write is repeated.
const RETRY_COUNT_MAX: u8 = 8;

/// What lane and shard know of a write-ahead log.
pub(super) struct Common {
    pub(super) number: u16,
    salt: u64,
    /// How many records there ever were when it began.
    records: u64,
    /// Up to this append nothing in the file is needed.
    taken: AtomicU64,
    /// How long writes took.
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

    /// What the database says when nothing up to this append is needed.
    pub(super) fn row(&self, taken: u64) -> WalRow {
        WalRow { salt: self.salt, taken, records: self.records }
    }

    pub(super) fn writes(&self) -> Durations {
        *lock(&self.writes)
    }
}

/// What is to be written: a range of a buffer, which begins where direct writes may.
#[derive(Debug)]
pub struct WalWrite {
    pub buffer: Vec<u8>,
    pub range: Range<usize>,
    /// Where in the file.
    pub place: u64,
    /// Its last append.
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

/// A write-ahead log: see the module.
pub struct Wal {
    common: Arc<Common>,
    ring: Ring,
    zeros: ZeroBlocks,
    lane: Inlet,
    alarm: Alarm,
    /// The numbers of the last record and the last append.
    record: u64,
    last: u64,
    /// What the next record holds, and the number of its first append.
    gathered: Vec<u8>,
    first: u64,
    /// Of the last write.
    buffer: Vec<u8>,
}

impl Wal {
    pub(super) fn new(common: Arc<Common>, lane: Inlet, alarm: Alarm) -> Self {
        Self {
            record: common.records,
            common,
            // The record with which it began stands in the first block.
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

    /// Whether so much waits, here or for the lane, that nothing should be appended now.
    pub fn is_full(&self) -> bool {
        self.alarm.raised().is_none()
            && (self.gathered.len() >= WAL_APPEND_SIZE_MAX || self.lane.is_full())
    }

    /// Appends entries of ascending index to a group, at most [`WAL_APPEND_SIZE_MAX`] bytes. They can be read at once, and
    /// are durable when [`Self::written`] gives the number that this returns, or a higher one.
    pub fn append(&mut self, group: u16, entries: Vec<(u64, Bytes)>) -> u64 {
        self.last += 1;
        self.gathered = record::push(mem::take(&mut self.gathered), group, &entries);
        self.lane.hold(group, entries, (self.common.number, self.last));
        self.last
    }

    /// Whether nothing waits to be written.
    pub fn is_empty(&self) -> bool {
        self.gathered.is_empty()
    }

    /// What is to be written now. `None`: nothing is, or there is no room before the lane has taken over more, which it does
    /// soon.
    ///
    /// # Errors
    /// A write or the lane has failed: nothing that waits becomes durable.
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

    /// Takes what came of a write: everything up to the append of this number is durable.
    ///
    /// # Errors
    /// It failed, or the lane has: nothing that was appended since may be acknowledged.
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
                let reason = format!("{size} of {} bytes were written", range.len());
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

//! Overwrites the old records of a WAL, which a quiet shard would keep indefinitely.
//!
//! First a new record is written, empty if need be, because a file without one is corrupt. Once the
//! appends before it are checkpointed, every block that no new record has taken gets the filler.
//! Recovery needs none of those blocks, so a torn write is harmless.

use std::{collections::BTreeSet, mem, time::Instant};

use super::{Wal, WalWrite, file::FILE_SIZE, record::BLOCK_SIZE, zeroed_tail::FILLER};
use crate::raft_log::request::Request;

/// Appends wait for a write of the filler, so it is short.
const STEP_BLOCK_COUNT: usize = 64;

/// A wipe in progress.
pub(super) struct Wipe {
    /// The last append in an old record.
    last_old: u64,
    has_new_record: bool,
    /// The offsets of the blocks that are yet to be overwritten.
    old_blocks: BTreeSet<u64>,
    /// The owner has allowed one write.
    is_step_due: bool,
}

impl Wal {
    /// Whether a purge waits for this file's old records to be overwritten.
    pub fn needs_wipe(&self) -> bool {
        self.shared.needs_wipe() && self.alarm.raised().is_none()
    }

    /// Lets [`Self::next_write`] return one write of a wipe. The owner paces these calls, and repeats
    /// them while [`Self::needs_wipe`].
    pub fn allow_wipe_step(&mut self) {
        if self.wipe.is_none() && self.needs_wipe() {
            self.wipe = Some(Wipe {
                last_old: self.last,
                has_new_record: false,
                old_blocks: (0..FILE_SIZE).step_by(BLOCK_SIZE).collect(),
                is_step_due: false,
            });
        }
        if let Some(wipe) = &mut self.wipe {
            wipe.is_step_due = !wipe.has_new_record || self.shared.checkpoint() >= wipe.last_old;
        }
    }

    /// Whether there is something to write even without appends.
    pub fn has_wipe_step(&self) -> bool {
        self.wipe.as_ref().is_some_and(|wipe| wipe.is_step_due)
    }

    /// Notes the record of the pending appends.
    pub(super) fn exempt_from_wipe(&mut self, offset: u64, size: u64) {
        let Some(wipe) = &mut self.wipe else { return };
        if self.first <= wipe.last_old {
            wipe.last_old = self.last;
            return;
        }
        for block in (offset..offset + size).step_by(BLOCK_SIZE) {
            wipe.old_blocks.remove(&block);
        }
        if !mem::replace(&mut wipe.has_new_record, true) {
            self.sender.send(Request::Checkpoint((self.shared.number, wipe.last_old)));
        }
    }

    /// The next write of the filler, if the wipe has come that far.
    pub(super) fn filler_write(&mut self) -> Option<WalWrite> {
        let wipe = self.wipe.as_mut().filter(|wipe| wipe.has_new_record)?;
        let offset = *wipe.old_blocks.first()?;
        let blocks = (offset..).step_by(BLOCK_SIZE).take(STEP_BLOCK_COUNT);
        let size = BLOCK_SIZE * blocks.take_while(|block| wipe.old_blocks.remove(block)).count();
        let buffer = vec![FILLER; size + BLOCK_SIZE];
        let begin = buffer.as_ptr().align_offset(BLOCK_SIZE);
        self.zeros.note_write(offset, buffer.split_at(size).0);
        Some(WalWrite {
            buffer,
            range: begin..begin + size,
            offset,
            last: self.first - 1,
            is_record: false,
            started_at: Instant::now(),
            retry_count: 0,
        })
    }

    /// Consumes the permission for a write.
    pub(super) fn take_wipe_step(&mut self) -> bool {
        self.wipe.as_mut().is_some_and(|wipe| mem::take(&mut wipe.is_step_due))
    }

    /// Called after a successful write.
    pub(super) fn finish_wipe_if_done(&mut self) {
        if self.wipe.take_if(|wipe| wipe.old_blocks.is_empty()).is_some() {
            self.shared.set_needs_wipe(false);
        }
    }
}

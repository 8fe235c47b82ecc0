//! Reads the intact batches of journals that may be corrupt.

use std::{io, path::Path};

use super::{
    batch::{self, Change},
    journals,
};
use crate::disk::bad_blocks;

/// How to handle missing commits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AtGap {
    Stop,
    Skip,
}

/// The changes of intact batches with their sequence numbers, in the order of writing.
#[derive(Default)]
pub(crate) struct Salvaged {
    pub(crate) changes: Vec<(u64, Change)>,
    pub(crate) last_seqno: u64,
    last_commit: Option<u64>,
}

pub(crate) fn read(database: &Path, at_gap: AtGap) -> io::Result<Salvaged> {
    let mut salvaged = Salvaged::default();
    for journal in journals(database)? {
        if !salvaged.add(&bad_blocks::read(&journal, 0, u64::MAX)?.bytes, at_gap)? {
            break;
        }
    }
    Ok(salvaged)
}

impl Salvaged {
    /// Adds one journal. Returns whether to continue with the next.
    pub(crate) fn add(&mut self, journal: &[u8], at_gap: AtGap) -> io::Result<bool> {
        static ZEROS: [u8; 4096] = [0; 4096];
        let (mut rest, mut is_searching) = (journal, false);
        while let Some(shorter) = rest.strip_suffix(&ZEROS) {
            rest = shorter;
        }
        while let Some((_, shifted)) = rest.split_first() {
            let mut changes = Vec::new();
            // The start of a batch of fewer than 2^24 items, followed by an uncompressed row.
            let is_plausible =
                matches!(rest, [1, _, _, _, 0, _, _, _, _, _, _, _, 0, 2, 0..=2, 0, ..]);
            let found =
                if is_plausible || !is_searching { batch::read(&mut &*rest)? } else { None };
            // A payload can look like a batch, so the search accepts only a later commit.
            let found = found.filter(|batch| {
                !is_searching || (batch.number > self.last_commit && batch.seqno > self.last_seqno)
            });
            let Some(batch) = found else {
                if at_gap == AtGap::Stop {
                    // The next commit number reveals a gap, unless there is none to compare it with.
                    return Ok(self.last_commit.is_some() || rest.iter().all(|byte| *byte == 0));
                }
                (rest, is_searching) = (shifted, true);
                continue;
            };
            let numbers = self.last_commit.zip(batch.number);
            if at_gap == AtGap::Stop && numbers.is_some_and(|(a, b)| a.checked_add(1) != Some(b)) {
                return Ok(false);
            }
            batch::read_changes(&mut rest, &mut changes)?;
            is_searching = false;
            self.last_commit = batch.number.or(self.last_commit);
            // No checksum covers the sequence number; the order in the file decides.
            self.last_seqno = self.last_seqno.max(batch.seqno);
            self.changes.extend(changes.into_iter().map(|change| (self.last_seqno, change)));
        }
        Ok(true)
    }
}

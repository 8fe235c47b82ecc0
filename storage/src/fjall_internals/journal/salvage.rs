//! Reads the intact batches of journals that may be corrupt.

use std::{io, path::Path};

use super::{
    batch::{self, Change},
    check::COMMIT_SIZE_MIN,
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
    /// The sequence number before `last_seqno`.
    previous_seqno: u64,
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
        // This journal's last commit, and the bytes that follow it.
        let mut previous: Option<(u64, usize)> = None;
        while let Some((_, shifted)) = rest.split_first() {
            let mut changes = Vec::new();
            // The start of a batch of fewer than 2^24 items, followed by an uncompressed row.
            let is_plausible =
                matches!(rest, [1, _, _, _, 0, _, _, _, _, _, _, _, 0, 2, 0..=2, 0, ..]);
            let found =
                if is_plausible || !is_searching { batch::read(&mut &*rest)? } else { None };
            // A payload can look like a batch, so the search accepts only a later commit whose
            // predecessors fit in the skipped bytes.
            let number_max = previous.map_or(u64::MAX, |(number, left)| {
                number.saturating_add(1 + (left - rest.len()) as u64 / COMMIT_SIZE_MIN)
            });
            let found = found.filter(|batch| {
                !is_searching
                    || (batch.number > self.last_commit && batch.number <= Some(number_max))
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
            previous = batch.number.map(|number| (number, rest.len())).or(previous);
            self.advance_seqno(batch.seqno);
            self.changes.extend(changes.into_iter().map(|change| (self.last_seqno, change)));
        }
        Ok(true)
    }

    /// No checksum covers sequence numbers, so one that is out of order yields to its neighbours.
    fn advance_seqno(&mut self, seqno: u64) {
        if seqno <= self.previous_seqno {
            return;
        }
        let corrected = self.last_seqno.min(seqno - 1);
        if seqno < self.last_seqno {
            let newest = self.changes.iter_mut().rev().take_while(|(at, _)| *at > seqno);
            newest.for_each(|(at, _)| *at = corrected);
        }
        (self.previous_seqno, self.last_seqno) = (corrected, seqno);
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::{
        super::check::tests::{intact, torn},
        *,
    };

    fn seqnos(batches: &[Vec<u8>]) -> Vec<u64> {
        let mut salvaged = Salvaged::default();
        salvaged.add(&batches.concat(), AtGap::Skip).unwrap();
        salvaged.changes.iter().map(|(seqno, _)| *seqno).collect()
    }

    #[test]
    fn payload_that_imitates_a_batch_is_skipped() {
        assert_eq!(seqnos(&[intact(41), torn(), intact(4_700), torn(), intact(43)]), [41, 43]);
    }

    #[test]
    fn corrupt_seqno_does_not_affect_other_batches() {
        let flipped = |offset: usize| {
            let mut batch = intact(42);
            *batch.get_mut(offset).unwrap() ^= 32;
            batch
        };
        assert_eq!(
            seqnos(&[intact(41), flipped(9), intact(43), torn(), intact(45)]),
            [41, 42, 43, 45]
        );
        assert_eq!(seqnos(&[intact(40), intact(41), flipped(5), intact(43)]), [40, 41, 41, 43]);
    }
}

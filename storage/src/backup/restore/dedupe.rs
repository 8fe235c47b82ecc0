//! Carries the deduplication windows over to the new Raft groups (G4).
//!
//! A record does not name its channel, so a group inherits the newest records of all old groups
//! that may have held one of its channels. Records of other channels match none of its sends.

use std::collections::{BTreeMap, VecDeque};

use jindou_core::{
    model::{
        id::RaftGroupId,
        row::{DedupeRecord, Row},
    },
    shard::METADATA_GROUP,
};

use super::{RestoreOptions, Result, StateWriter};

/// A [`DedupeRecord`] and its entry's index, without the padding of a tuple.
struct Indexed {
    digest: u128,
    id: i64,
    seq: u64,
    time_ms: i64,
    index: u64,
}

/// The window of each old group, oldest record first.
#[derive(Default)]
pub(super) struct DedupeWindows(BTreeMap<RaftGroupId, VecDeque<Indexed>>);

impl DedupeWindows {
    /// Rows are added and deleted in index order.
    pub(super) fn set(&mut self, source: RaftGroupId, index: u64, new: Option<&[DedupeRecord]>) {
        let window = self.0.entry(source).or_default();
        let Some(new) = new else {
            window.drain(..window.partition_point(|record| record.index <= index));
            return;
        };
        if window.len() + new.len() > window.capacity() {
            // A ring buffer touches all of its capacity, so it must not double.
            window.reserve_exact(new.len() + window.len() / 8);
        }
        for &DedupeRecord { digest, id, seq, time_ms } in new {
            window.push_back(Indexed { digest, id, seq, time_ms, index });
        }
    }

    /// Returns the highest index that it gave to a row.
    pub(super) fn write(self, options: &RestoreOptions, writer: &mut StateWriter) -> Result<u64> {
        let group_count = options.layout.group_count;
        let count_max = usize::try_from(options.dedupe_count_max).unwrap_or(usize::MAX);
        // Both groups of a channel are remainders of one hash, so they are congruent modulo this.
        let modulus = gcd(options.old_group_count, group_count);
        let mut last_index = 0;
        for class in 0..modulus {
            let shares_slots = |old: RaftGroupId| old != METADATA_GROUP && old.0 % modulus == class;
            let windows = self.0.iter().filter(|(old, _)| shares_slots(**old));
            let mut newest: Vec<&Indexed> = windows.flat_map(|(_, window)| window).collect();
            newest.sort_by_key(|record| record.time_ms);
            newest.drain(..newest.len().saturating_sub(count_max));
            for (index, entry) in (1..).zip(newest.chunk_by(|a, b| a.time_ms == b.time_ms)) {
                last_index = last_index.max(index);
                for new in (class..group_count).step_by(modulus.into()) {
                    let records =
                        entry.iter().map(|&&Indexed { digest, id, seq, time_ms, .. }| {
                            DedupeRecord { digest, id, seq, time_ms }
                        });
                    let records = Some(records.collect());
                    writer.push(RaftGroupId(new), Row::Dedupe { index, records })?;
                }
            }
        }
        Ok(last_index)
    }
}

fn gcd(a: u16, b: u16) -> u16 {
    if b == 0 { a } else { gcd(b, a % b) }
}

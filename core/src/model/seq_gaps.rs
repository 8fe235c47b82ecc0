//! The seqs that a channel has skipped after losses of history (G2).

use rkyv::{Archive, Deserialize, Serialize};

/// Ascending ranges `after < seq <= through` that never had a message. A message's *ordinal* is the
/// seq that it would have without them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SeqGaps(Vec<(u64, u64)>);

impl SeqGaps {
    pub const NONE: Self = Self(Vec::new());

    /// `None` unless the ranges are non-empty, ascending and disjoint.
    pub fn new(ranges: Vec<(u64, u64)>) -> Option<Self> {
        let is_valid = ranges.iter().all(|(after, through)| after < through)
            && ranges.is_sorted_by(|a, b| a.1 <= b.0);
        is_valid.then_some(Self(ranges))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &[(u64, u64)] {
        &self.0
    }

    /// Skips `size` seqs after a channel's last.
    pub(crate) fn push(&mut self, last_seq: u64, size: u64) {
        // After `jindou data repair`, the channel may end before its last gap does.
        self.0.retain_mut(|(after, through)| {
            *through = last_seq.min(*through);
            after < through
        });
        self.0.push((last_seq, last_seq + size));
    }

    /// The ordinal of the last message at or below `seq`.
    #[inline]
    pub fn ordinal(&self, seq: u64) -> u64 {
        let skipped = self.0.iter().map(|&(after, through)| through.min(seq).saturating_sub(after));
        skipped.fold(seq, u64::saturating_sub)
    }

    /// The seq of the message with this ordinal.
    #[inline]
    pub fn seq_at(&self, ordinal: u64) -> u64 {
        self.0.iter().fold(ordinal, |seq, &(after, through)| {
            if seq > after { seq.saturating_add(through.saturating_sub(after)) } else { seq }
        })
    }

    /// The number of messages with `after < seq <= through`.
    #[inline]
    pub fn count(&self, after: u64, through: u64) -> u64 {
        self.ordinal(through).saturating_sub(self.ordinal(after))
    }

    /// The non-empty parts of `after < seq <= through` that lie outside the gaps.
    pub fn runs(&self, after: u64, through: u64) -> impl Iterator<Item = (u64, u64)> {
        let starts = [0].into_iter().chain(self.0.iter().map(|gap| gap.1));
        let ends = self.0.iter().map(|gap| gap.0).chain([u64::MAX]);
        let runs = starts.zip(ends).map(move |(start, end)| (start.max(after), end.min(through)));
        runs.filter(|(start, end)| start < end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arithmetic_matches_a_list_of_seqs(
            skips in prop::collection::vec(prop_oneof![Just(0), 1..5u64], 0..12),
            (after, through) in (0..70u64, 0..70u64),
        ) {
            let (mut gaps, mut seqs, mut last) = (SeqGaps::NONE, Vec::new(), 0);
            for size in skips.into_iter().chain([0; 70]) {
                if size > 0 {
                    gaps.push(last, size);
                }
                last += size + 1;
                seqs.push(last);
            }
            for (ordinal, seq) in (1..).zip(&seqs) {
                prop_assert_eq!((gaps.ordinal(*seq), gaps.seq_at(ordinal)), (ordinal, *seq));
            }
            seqs.retain(|seq| after < *seq && *seq <= through);
            prop_assert_eq!(gaps.count(after, through), seqs.len() as u64);
            let runs = gaps.runs(after, through).flat_map(|(start, end)| start + 1..=end);
            prop_assert_eq!(runs.collect::<Vec<_>>(), seqs);
            prop_assert_eq!(SeqGaps::new(gaps.ranges().to_vec()), Some(gaps));
        }
    }
}

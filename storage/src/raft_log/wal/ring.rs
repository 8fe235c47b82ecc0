//! Allocates WAL space as a ring buffer, never overwriting records after the checkpoint.

use std::collections::VecDeque;

/// Offsets are logical: they keep growing when the file wraps.
pub(super) struct Ring {
    size: u64,
    /// Where the last record ends.
    end: u64,
    /// The last append number and start offset of each live record, oldest first.
    live: VecDeque<(u64, u64)>,
    /// The last allocation failed.
    is_full: bool,
    /// The last requested checkpoint.
    requested: u64,
}

impl Ring {
    /// Creates a ring whose first `end` bytes are already written.
    pub(super) fn new(size: u64, end: u64) -> Self {
        Self { size, end, live: VecDeque::new(), is_full: false, requested: 0 }
    }

    /// Returns the file offset for a record, or `None` if the checkpoint must advance first.
    pub(super) fn allocate(&mut self, size: u64, last: u64, checkpoint: u64) -> Option<u64> {
        while self.live.front().is_some_and(|(last, _)| *last <= checkpoint) {
            self.live.pop_front();
        }
        // Records do not wrap around the end of the file.
        let left = self.size - self.end % self.size;
        let begin = if size > left { self.end + left } else { self.end };
        let free_from = self.live.front().map_or(begin, |(_, begin)| *begin);
        self.is_full = begin + size - free_from > self.size;
        if self.is_full {
            return None;
        }
        self.end = begin + size;
        self.live.push_back((last, begin));
        Some(begin % self.size)
    }

    /// Once the ring is 75% full, returns the checkpoint that frees its older half. Only one
    /// request is outstanding at a time.
    pub(super) fn checkpoint_to_request(&mut self) -> Option<u64> {
        let (last, begin) = self.live.front()?;
        // The previous request is still pending.
        if *last <= self.requested {
            return None;
        }
        if !self.is_full && (self.end - begin) * 4 < self.size * 3 {
            return None;
        }
        let middle = (begin + self.end) / 2;
        let half = self.live.partition_point(|(_, begin)| *begin < middle);
        let (upto, _) = self.live.get(half.saturating_sub(1))?;
        self.requested = *upto;
        Some(*upto)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn live_records_are_never_overwritten(
            records in prop::collection::vec((1u64..40, 0u64..4), 1..200),
        ) {
            let mut ring = Ring::new(100, 0);
            let mut checkpoint = 0;
            // The append that owns each byte.
            let mut file = [0; 100];
            for (last, (size, more)) in (1..).zip(records) {
                checkpoint = (checkpoint + more).min(last - 1);
                let offset = match ring.allocate(size, last, checkpoint) {
                    Some(offset) => offset,
                    None => {
                        checkpoint = last - 1;
                        ring.allocate(size, last, checkpoint).unwrap()
                    }
                };
                let begin = usize::try_from(offset).unwrap();
                let end = begin + usize::try_from(size).unwrap();
                if let Some(upto) = ring.checkpoint_to_request() {
                    prop_assert!(checkpoint < upto && upto <= last);
                }
                for owner in &mut file[begin..end] {
                    prop_assert!(*owner <= checkpoint, "{last} overwrote {owner}");
                    *owner = last;
                }
            }
        }
    }
}

//! The cached newest messages of a channel.

use std::collections::{VecDeque, vec_deque};

use crate::model::{message::SharedMessage, seq_gaps::SeqGaps};

/// Limits per channel: the number of messages and their payload bytes.
const COUNT_MAX: usize = 64;
const SIZE_MAX: usize = 64 << 10;

/// Messages with consecutive ordinals, ending with the channel's latest.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    messages: VecDeque<SharedMessage>,
    size: usize,
}

/// A requested range of seqs, `first..=last`, limited to `count_max`: the lowest if `from_start`,
/// otherwise the highest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeqRange {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) count_max: usize,
    pub(crate) from_start: bool,
}

impl SeqRange {
    /// The lowest and highest seq of the result, given the channel's last seq; `None` if the result
    /// is empty.
    pub(crate) fn resolve(self, last_seq: u64) -> Option<(u64, u64)> {
        let high = self.last.min(last_seq);
        let more = u64::try_from(self.count_max).unwrap_or(u64::MAX).checked_sub(1)?;
        let first = self.first.max(1);
        if first > high {
            return None;
        }
        Some(if self.from_start {
            (first, high.min(first.saturating_add(more)))
        } else {
            (first.max(high.saturating_sub(more)), high)
        })
    }
}

impl Tail {
    /// Builds a tail from messages that end with the channel's latest.
    pub(crate) fn of<'a>(
        messages: impl ExactSizeIterator<Item = &'a SharedMessage>,
        gaps: &SeqGaps,
    ) -> Self {
        let mut tail = Self::default();
        let surplus = messages.len().saturating_sub(COUNT_MAX);
        for message in messages.skip(surplus) {
            tail.push(message.clone(), gaps);
        }
        tail
    }

    pub(crate) fn count(&self) -> usize {
        self.messages.len()
    }

    /// The seq of the oldest cached message.
    pub(crate) fn first_seq(&self) -> Option<u64> {
        Some(self.messages.front()?.seq)
    }

    /// The seq of the newest message of this sender.
    pub(crate) fn last_of(&self, sender: &str) -> Option<u64> {
        let mut newest_first = self.messages.iter().rev();
        newest_first.find(|message| &*message.from == sender).map(|message| message.seq)
    }

    /// Appends the channel's next message.
    pub(crate) fn push(&mut self, message: SharedMessage, gaps: &SeqGaps) {
        // `jindou data repair` can leave messages missing.
        if self.messages.back().is_some_and(|last| gaps.count(last.seq, message.seq) != 1) {
            *self = Self::default();
        }
        self.size += message.payload.len();
        self.messages.push_back(message);
        while self.messages.len() > COUNT_MAX || self.size > SIZE_MAX {
            let Some(oldest) = self.messages.pop_front() else { break };
            self.size -= oldest.payload.len();
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        64 + 256 * self.messages.len() + self.size
    }

    /// The messages with these ordinals, if all are cached.
    pub(crate) fn range(
        &self,
        low: u64,
        high: u64,
        gaps: &SeqGaps,
    ) -> Option<vec_deque::Iter<'_, SharedMessage>> {
        let first = gaps.ordinal(self.first_seq()?);
        let start = usize::try_from(low.checked_sub(first)?).ok()?;
        let end = usize::try_from(high.checked_sub(first)?).ok()?;
        (end < self.messages.len()).then(|| self.messages.range(start..=end))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::model::message::Message;

    fn message(seq: u64, size: usize) -> SharedMessage {
        Arc::new(Message { seq, payload: vec![0; size].into(), ..Message::example() })
    }

    fn seqs(tail: &Tail, (low, high): (u64, u64)) -> Option<Vec<u64>> {
        Some(tail.range(low, high, &SeqGaps::NONE)?.map(|message| message.seq).collect())
    }

    #[test]
    fn seq_range_resolves_to_result_bounds() {
        let ends = |first, last, count_max, from_start, last_seq| {
            SeqRange { first, last, count_max, from_start }.resolve(last_seq)
        };
        assert_eq!(ends(1, u64::MAX, 3, false, 9), Some((7, 9)));
        assert_eq!(ends(0, u64::MAX, 3, true, 9), Some((1, 3)));
        assert_eq!(ends(4, 6, 100, false, 9), Some((4, 6)));
        assert_eq!(ends(8, 20, usize::MAX, true, 9), Some((8, 9)));
        assert_eq!(ends(10, 20, 5, true, 9), None);
        assert_eq!(ends(1, 20, 0, true, 9), None);
        assert_eq!(ends(1, 20, 5, true, 0), None);
    }

    #[test]
    fn partially_cached_range_is_a_miss() {
        let all: Vec<SharedMessage> = (11..=20).map(|seq| message(seq, 10)).collect();
        let mut tail = Tail::of(all.iter(), &SeqGaps::NONE);
        assert_eq!(seqs(&tail, (18, 20)), Some(vec![18, 19, 20]));
        assert_eq!(seqs(&tail, (11, 12)), Some(vec![11, 12]));
        assert_eq!((seqs(&tail, (10, 12)), seqs(&tail, (20, 21))), (None, None));
        tail.push(message(21, 10), &SeqGaps::NONE);
        assert_eq!(seqs(&tail, (20, 21)), Some(vec![20, 21]));
        assert_eq!(seqs(&Tail::default(), (1, 1)), None);
    }

    #[test]
    fn tail_is_limited_by_count_and_size() {
        let all: Vec<SharedMessage> = (1..=200).map(|seq| message(seq, 10)).collect();
        let tail = Tail::of(all.iter(), &SeqGaps::NONE);
        assert_eq!((tail.messages.len(), tail.size), (COUNT_MAX, 10 * COUNT_MAX));
        let all: Vec<SharedMessage> = (1..=9).map(|seq| message(seq, 20_000)).collect();
        assert_eq!(Tail::of(all.iter(), &SeqGaps::NONE).messages.len(), 3);
        assert_eq!(Tail::of([message(1, 1 << 20)].iter(), &SeqGaps::NONE).messages.len(), 0);
    }
}

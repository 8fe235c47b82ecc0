//! Message IDs: 63-bit snowflakes (docs/reference/client-protocol.md#message-ids), unique in the cluster without
//! coordination.

use crate::model::id::{MESSAGE_EPOCH_MS, NodeId, ShardId, message_time_ms};

const NODE_BITS: u32 = 10;
const COUNTER_BITS: u32 = 12;
/// Headroom below the persisted limit, used when the counter overflows while the timestamp cannot
/// advance.
const HEADROOM_MS: i64 = 1_000;
/// An ID at most this far ahead of the local clock is attributed to clock skew between nodes.
const SKEW_MS_MAX: i64 = 100;

/// The time since an ID was generated, in milliseconds. `None` if the ID is ahead of the clock, as
/// it is for a minute after its node restarts.
pub(crate) fn age_ms(id: i64, unix_ms: i64) -> Option<u64> {
    let age_ms = unix_ms.saturating_sub(message_time_ms(id));
    (age_ms >= -SKEW_MS_MAX).then(|| u64::try_from(age_ms).unwrap_or(0))
}

/// The time between two IDs, in milliseconds.
pub(crate) fn ms_between(id: i64, other: i64) -> u64 {
    id.abs_diff(other) >> (NODE_BITS + COUNTER_BITS)
}

/// Generates IDs from a millisecond timestamp, the node ID and a counter. The shards of a node use
/// interleaved counter values. IDs keep increasing even if the clock stops, goes backwards or
/// precedes the ID epoch.
#[derive(Debug)]
pub(crate) struct MessageIds {
    node: i64,
    first: i64,
    stride: i64,
    last_ms: i64,
    counter: i64,
    /// The highest timestamp reserved on disk; later ones are not used. 0 until the first
    /// reservation is reported.
    until_ms: i64,
}

impl MessageIds {
    pub(crate) fn new(node: NodeId, shard: ShardId, shard_count: u16) -> Self {
        let node = i64::try_from(node.0).unwrap_or(0) & ((1 << NODE_BITS) - 1);
        let first = i64::from(shard.0);
        let stride = i64::from(shard_count.max(1));
        Self { node, first, stride, last_ms: MESSAGE_EPOCH_MS, counter: first, until_ms: 0 }
    }

    /// See [`crate::effect::Event::IdTimes`].
    pub(crate) fn set_times(&mut self, after_ms: i64, until_ms: i64) {
        if after_ms >= self.last_ms {
            (self.last_ms, self.counter) = (after_ms + 1, self.first);
        }
        // A new node has no persisted limit, and that report may arrive after its first limit was
        // written.
        if until_ms < i64::MAX || !self.is_ready() {
            self.until_ms = until_ms - HEADROOM_MS;
        }
    }

    /// Whether IDs can be generated, which requires knowing the range that earlier runs may have
    /// used.
    pub(crate) fn is_ready(&self) -> bool {
        self.until_ms != 0
    }

    pub(crate) fn next(&mut self, unix_ms: i64) -> i64 {
        let time_ms = unix_ms.min(self.until_ms);
        if time_ms > self.last_ms {
            self.last_ms = time_ms;
            self.counter = self.first;
        } else if self.counter + self.stride >= 1 << COUNTER_BITS {
            self.last_ms += 1;
            self.counter = self.first;
        } else {
            self.counter += self.stride;
        }
        (self.last_ms - MESSAGE_EPOCH_MS) << (NODE_BITS + COUNTER_BITS)
            | self.node << COUNTER_BITS
            | self.counter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_per_node_and_increase_per_shard() {
        let mut seen = std::collections::BTreeSet::new();
        for shard in 0..3 {
            let mut ids = MessageIds::new(NodeId(1001), ShardId(shard), 3);
            ids.set_times(0, i64::MAX);
            let mut last = 0;
            for n in 0..10_000 {
                // The clock stops, then goes backwards.
                let id = ids.next(1_700_000_000_000 - n / 100);
                assert!(id > last);
                last = id;
                assert!(seen.insert(id));
            }
        }
    }

    #[test]
    fn age_tolerates_skew_but_not_skipped_ids() {
        const NOW_MS: i64 = 1_700_000_000_000;
        let mut ids = MessageIds::new(NodeId(1023), ShardId(1), 2);
        ids.set_times(0, i64::MAX);
        let id = ids.next(NOW_MS);
        let ages = [7, 0, -5, -60_000].map(|offset| age_ms(id, NOW_MS + offset));
        assert_eq!(ages, [Some(7), Some(0), Some(0), None]);
    }

    /// Boards without a clock battery start in 1970 after every power loss.
    #[test]
    fn ids_increase_across_restarts_and_clock_jumps() {
        const HOUR_MS: i64 = 3_600_000;
        let (mut last, mut persisted_ms) = (0, 0);
        for begin_ms in [0, 5_000, 1_700_000_000_000, 0, 1_600_000_000_000, 1_700_000_000_001] {
            let mut ids = MessageIds::new(NodeId(7), ShardId(1), 2);
            let after_ms = persisted_ms;
            persisted_ms = begin_ms.max(after_ms).max(MESSAGE_EPOCH_MS) + 10_000;
            ids.set_times(after_ms, persisted_ms);
            for n in 0..10_000 {
                // NTP corrects the clock before the new time is reserved on disk.
                let unix_ms = if n < 5_000 { begin_ms } else { begin_ms + HOUR_MS };
                let id = ids.next(unix_ms);
                assert!(id > last, "{n} ids after {begin_ms}");
                last = id;
            }
        }
    }
    #[test]
    fn late_report_does_not_remove_limit() {
        let mut ids = MessageIds::new(NodeId(7), ShardId(1), 2);
        assert!(!ids.is_ready());
        ids.set_times(0, 1_700_000_060_000);
        ids.set_times(0, i64::MAX);
        let id = ids.next(1_800_000_000_000);
        assert!((id >> 22) + MESSAGE_EPOCH_MS <= 1_700_000_060_000);
    }
}

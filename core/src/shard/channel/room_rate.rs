//! A room's `rate`, shared fairly between uids (docs/develop/rooms.md#fair-sharing).
//!
//! Nothing is queued, so fairness has to come from admission. While the rate is contended, a sender
//! must leave a reserve in the bucket that grows with its recent usage. The level then settles where
//! the heaviest senders are held to equal shares, and lighter ones find their allowance above it.

use crate::util::map::{Map, shrink_if_sparse};

/// Rate is counted in thousandths of a message, so that `rate` units drain each millisecond.
const MESSAGE_UNITS: i64 = 1_000;
/// A shorter shortage is a burst, not contention.
const BURST_MS: u64 = 1_000;
/// The usage of one message. Usage halves at intervals, and is forgotten after 17 of them.
const MESSAGE_USAGE: u32 = 1 << 16;
const HALF_LIFE_MS: u64 = 2_000;
/// The least reserve that a sender leaves for a much lighter one that was rejected, and for how long.
/// If the bucket is smaller than that, it has to stay full for the corresponding time.
const YIELD_UNITS: i64 = 2 * MESSAGE_UNITS;
const YIELD_MS: u64 = 5_000;

/// The hash of a uid.
pub(super) type Sender = u64;

#[derive(Debug, Default)]
pub(super) struct SharedRate {
    rate: i64,
    /// A leaky bucket that holds one second's worth. Below zero, it measures idle time.
    used_units: i64,
    now_ms: u64,
    /// The first rejection since the bucket was last unused.
    exhausted_ms: Option<u64>,
    /// Only accepted messages add entries, so the rate limits this table whatever the audience.
    senders: Map<Sender, Usage>,
    /// A moving average of the usage that the senders of accepted messages had.
    typical_usage: u32,
    /// The lightest sender that was recently rejected, and until when others yield to it.
    rejected: Option<(Sender, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Usage {
    amount: u32,
    /// Whether it stems from several messages.
    is_repeated: bool,
}

impl SharedRate {
    pub(super) fn sender_count(&self) -> usize {
        self.senders.len()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.used_units <= 0 && self.senders.is_empty()
    }

    pub(super) fn advance(&mut self, now_ms: u64) {
        let elapsed_ms = i64::try_from(now_ms.saturating_sub(self.now_ms)).unwrap_or(i64::MAX);
        let drained = elapsed_ms.saturating_mul(self.rate);
        self.used_units = self.used_units.saturating_sub(drained).max(-YIELD_UNITS);
        if self.used_units <= 0 {
            self.exhausted_ms = None;
        }
        self.rejected.take_if(|(_, until_ms)| *until_ms <= now_ms);
        let halvings = (now_ms / HALF_LIFE_MS).saturating_sub(self.now_ms / HALF_LIFE_MS).min(31);
        if halvings > 0 {
            self.typical_usage >>= halvings;
            self.senders.retain(|_, usage| {
                usage.amount >>= halvings;
                usage.amount > 0
            });
            shrink_if_sparse(&mut self.senders);
        }
        self.now_ms = now_ms;
    }

    fn usage_of(&self, sender: Sender) -> u32 {
        self.senders.get(&sender).map_or(0, |usage| usage.amount)
    }

    /// What a sender must leave in the bucket for lighter ones.
    fn reserve_units(&self, sender: Sender) -> i64 {
        let Some(usage) = self.senders.get(&sender) else { return 0 };
        let is_lighter = |(other, _)| self.usage_of(other) < usage.amount.div_ceil(2);
        let yields = usage.is_repeated && self.rejected.is_some_and(is_lighter);
        if !yields && self.exhausted_ms.is_none_or(|since_ms| self.now_ms < since_ms + BURST_MS) {
            return 0;
        }
        // A typical sender leaves half of the bucket, and none more than three quarters.
        let units_max = (self.rate - 1) * MESSAGE_UNITS * 3 / 4;
        let (own, typical) = (i64::from(usage.amount), i64::from(self.typical_usage));
        (units_max * own / (own + typical / 2)).max(if yields { YIELD_UNITS } else { 0 })
    }

    /// Whether a message fits. A rejection uses no allowance.
    pub(super) fn admits(&mut self, rate: u16, sender: Sender, now_ms: u64) -> bool {
        self.advance(now_ms);
        self.rate = rate.into();
        let capacity = self.rate * MESSAGE_UNITS;
        self.used_units = self.used_units.min(capacity);
        if self.used_units + MESSAGE_UNITS + self.reserve_units(sender) <= capacity {
            return true;
        }
        self.exhausted_ms.get_or_insert(now_ms);
        if self.rejected.is_none_or(|(other, _)| self.usage_of(sender) <= self.usage_of(other)) {
            self.rejected = Some((sender, now_ms + YIELD_MS));
        }
        false
    }

    /// Counts an admitted message. A new sender is remembered only if `may_grow`.
    pub(super) fn spend(&mut self, sender: Sender, may_grow: bool) {
        self.used_units = self.used_units.max(0) + MESSAGE_UNITS;
        let before = self.usage_of(sender);
        self.typical_usage = self.typical_usage - self.typical_usage / 4 + before / 4;
        if before > 0 || may_grow {
            let amount = before.saturating_add(MESSAGE_USAGE);
            self.senders.insert(sender, Usage { amount, is_repeated: before > 0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const SECONDS: u64 = 60;

    fn send(shared: &mut SharedRate, rate: u16, sender: Sender, now_ms: u64) -> u64 {
        let is_admitted = shared.admits(rate, sender, now_ms);
        if is_admitted {
            shared.spend(sender, true);
        }
        is_admitted.into()
    }

    /// Senders with these intervals, and in the second half single comments at a quarter of the rate.
    /// Returns the accepted messages of each sender, and the percentage of accepted comments.
    fn contend(rate: u16, intervals_ms: &[u64], has_comments: bool) -> (Vec<u64>, u64) {
        let (mut shared, mut accepted) = (SharedRate::default(), vec![0; intervals_ms.len()]);
        let (comment_ms, mut comments) = (4_300 / u64::from(rate) + 3, Vec::new());
        for now_ms in 0..1_000 * SECONDS {
            for (sender, (count, interval_ms)) in (0..).zip(accepted.iter_mut().zip(intervals_ms)) {
                if (now_ms + 7 * sender).is_multiple_of(*interval_ms) {
                    *count += send(&mut shared, rate, sender, now_ms);
                }
            }
            if has_comments && now_ms >= 500 * SECONDS && now_ms.is_multiple_of(comment_ms) {
                comments.push(send(&mut shared, rate, 1_000_000 + now_ms, now_ms));
            }
        }
        (accepted, 100 * comments.iter().sum::<u64>() / comments.len().max(1) as u64)
    }

    #[test]
    fn lone_sender_gets_the_rate_and_repeated_bursts() {
        for (rate, interval_ms) in [(1, 5), (2, 5), (20, 5), (20, 40), (500, 1)] {
            let (accepted, _) = contend(rate, &[interval_ms], false);
            assert!(accepted.iter().sum::<u64>() >= SECONDS * u64::from(rate), "{accepted:?}");
            let mut shared = SharedRate::default();
            for now_ms in (0..10_000).step_by(1_000) {
                let burst: u64 = (0..1_000).map(|_| send(&mut shared, rate, 0, now_ms)).sum();
                assert_eq!(burst, u64::from(rate));
            }
        }
    }

    #[test]
    fn fast_senders_get_equal_shares_of_what_others_leave() {
        for (rate, intervals_ms, percent_min) in [
            (20, &[5][..], 100),
            (20, &[50, 1], 100),
            (20, &[50; 100], 100),
            (1_000, &[1, 1], 100),
            (3, &[5], 100),
            (2, &[5; 5], 60),
            (1, &[5; 5], 40),
        ] {
            let (accepted, percent) = contend(rate, intervals_ms, true);
            assert!(percent >= percent_min, "rate {rate}: {percent}% of the comments");
            let share = SECONDS * u64::from(rate) / intervals_ms.len() as u64;
            assert!(accepted.iter().all(|count| *count >= share * 2 / 3), "{rate}: {accepted:?}");
        }
    }

    #[test]
    fn steady_sender_below_its_share_loses_almost_nothing() {
        let (accepted, _) = contend(20, &[5, 125], false);
        assert!(accepted.iter().all(|count| *count >= 8 * SECONDS - 10), "{accepted:?}");
    }

    #[test]
    fn memory_follows_the_rate_and_not_the_audience() {
        let mut shared = SharedRate::default();
        for sender in 0..100_000 {
            send(&mut shared, 20, sender, sender);
            assert!(shared.sender_count() <= 20 * 35);
        }
        shared.advance(140_000);
        assert!(shared.is_unused());
    }

    proptest! {
        #[test]
        fn no_interval_exceeds_the_rate_and_one_burst(
            rate in 1..6_u16,
            sends in vec((0..4_u64, prop_oneof![4 => 0..100_u64, 1 => 0..4_000_u64]), 0..200),
        ) {
            let (mut shared, mut now_ms, mut accepted_ms) = (SharedRate::default(), 0, Vec::new());
            for (sender, delay_ms) in sends {
                now_ms += delay_ms;
                if send(&mut shared, rate, sender, now_ms) == 1 {
                    accepted_ms.push(now_ms);
                    for (count, start_ms) in (1..).zip(accepted_ms.iter().rev()) {
                        prop_assert!(1_000 * count <= u64::from(rate) * (now_ms - start_ms + 1_000));
                    }
                }
            }
        }
    }
}

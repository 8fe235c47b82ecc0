//! The content epoch, which rises whenever a cluster may have lost acknowledged history, and the
//! seq offset that follows from it (docs/concepts/messages.md#seq-gaps).
//!
//! ```text
//! epoch   Unix ms of the latest loss (43 bits) | margins so far (10 bits)
//! offset  margins * SEQ_MARGIN + 4 per second from 2026 to the latest loss
//! ```
//!
//! The time term separates two restores of one backup, which cannot know of each other. The time
//! comes first because clients reject an epoch below one that they have seen. The epochs of 0.3.0
//! are plain Unix ms, and have no offset.

/// The cluster key that holds the epoch, as eight little-endian bytes.
pub const CONTENT_EPOCH_KEY: &str = "cluster/content_epoch";
/// The seqs that each loss skips, besides those for the elapsed time.
pub const SEQ_MARGIN: u64 = 10_000_000;
/// Leaves every channel 147 million messages below [`SEQ_MAX`].
pub const SEQ_OFFSET_MAX: u64 = 2_000_000_000;
/// The highest seq after a loss. The Android SDK reads a seq as a signed 32-bit number.
pub const SEQ_MAX: u64 = (1 << 31) - 1;

/// 2026-01-01.
const ORIGIN_MS: u64 = 1_767_225_600_000;
const MS_PER_SEQ: u64 = 250;
/// Reached in 2037. A wrong clock still leaves room for 50 margins.
const TIME_TERM_MAX: u64 = 1_500_000_000;
const MARGIN_BITS: u32 = 10;
const MARGINS_MAX: u64 = (1 << MARGIN_BITS) - 1;
/// Keeps epochs exact in JavaScript.
const TIME_MAX_MS: u64 = (1 << 43) - 1;

/// An epoch's time and margins.
fn split(epoch: u64) -> (u64, u64) {
    let time_ms = epoch >> MARGIN_BITS;
    if time_ms < ORIGIN_MS { (epoch, 0) } else { (time_ms, epoch & MARGINS_MAX) }
}

fn join(time_ms: u64, margins: u64) -> u64 {
    (time_ms.clamp(ORIGIN_MS, TIME_MAX_MS) << MARGIN_BITS) | margins.min(MARGINS_MAX)
}

/// The epoch after a loss.
pub fn next_epoch(old: u64, unix_ms: i64) -> u64 {
    next_epoch_with_gap(old, unix_ms, SEQ_MARGIN)
}

/// The epoch after a loss of up to `gap` messages per channel.
pub fn next_epoch_with_gap(old: u64, unix_ms: i64, gap: u64) -> u64 {
    let (time_ms, margins) = split(old);
    let time_ms = time_ms.saturating_add(1).max(unix_ms.try_into().unwrap_or(0));
    join(time_ms, margins + gap.div_ceil(SEQ_MARGIN)).max(old.saturating_add(1))
}

/// The lowest epoch that is at least as high as both, and has at least their offsets. After a
/// fork, the later epoch may have fewer margins.
pub fn merge(a: u64, b: u64) -> u64 {
    let (low, high) = (a.min(b), a.max(b));
    high + split(low).1.saturating_sub(split(high).1)
}

/// How far a new message's seq is above its position in the channel. 0 if nothing was ever lost.
pub fn seq_offset(epoch: u64) -> u64 {
    let time_term = (epoch >> MARGIN_BITS).saturating_sub(ORIGIN_MS) / MS_PER_SEQ;
    (split(epoch).1 * SEQ_MARGIN + time_term.min(TIME_TERM_MAX)).min(SEQ_OFFSET_MAX)
}

/// Whether the offset has reached its limit, so that seqs may be reused.
pub fn is_exhausted(epoch: u64) -> bool {
    seq_offset(epoch) == SEQ_OFFSET_MAX
}

/// New change counters and message versions are above this. It is below 2^47.
pub fn counter_base(seq_offset: u64) -> u64 {
    seq_offset.min(SEQ_OFFSET_MAX) << 16
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn earlier_epochs_have_no_offset() {
        for old in [0, NOW_MS.cast_unsigned()] {
            assert_eq!(seq_offset(old), 0);
            assert_eq!(seq_offset(next_epoch(old, NOW_MS)), SEQ_MARGIN + 131_097_600);
        }
    }

    #[test]
    fn second_restore_of_a_backup_moves_on() {
        for backup in [0, next_epoch(0, NOW_MS - HOUR_MS)] {
            let [first, second] = [NOW_MS, NOW_MS + HOUR_MS].map(|ms| next_epoch(backup, ms));
            assert_eq!(seq_offset(second) - seq_offset(first), 4 * 3_600);
        }
    }

    #[test]
    fn wrong_clock_leaves_room_for_later_losses() {
        let epochs = std::iter::successors(Some(next_epoch(0, i64::MAX)), |epoch| {
            Some(next_epoch(*epoch, NOW_MS))
        });
        assert_eq!(epochs.take_while(|epoch| !is_exhausted(*epoch)).count(), 49);
        assert!(is_exhausted(next_epoch_with_gap(0, NOW_MS, u64::MAX)));
    }

    #[test]
    fn merge_keeps_the_margins_of_an_earlier_epoch() {
        let (twice, later) = (next_epoch(next_epoch(0, 0), NOW_MS), next_epoch(0, NOW_MS + 1));
        assert!(twice < later && seq_offset(twice) > seq_offset(later));
        assert_eq!(seq_offset(merge(later, twice)), seq_offset(twice));
        assert!(merge(twice, later) > later);
        assert_eq!((merge(7, 9), merge(7, later)), (9, later));
    }

    proptest! {
        #[test]
        fn each_loss_raises_epoch_and_offset_whatever_the_clock(
            losses in prop::collection::vec((-NOW_MS..8 * NOW_MS, 1..4 * SEQ_MARGIN), 1..10),
        ) {
            let mut old = 0;
            for (unix_ms, gap) in losses {
                let new = next_epoch_with_gap(old, unix_ms, gap);
                prop_assert!(old < new && new < 1 << 53);
                prop_assert!(seq_offset(new) >= seq_offset(old) + gap);
                old = new;
            }
        }
    }
}

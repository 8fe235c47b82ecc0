//! When a channel next needs maintenance, as numbers that storage can index.
//!
//! They depend on neither the time nor the cluster's policy, so they change only with the channel's
//! rows. They are stored: changing their meaning needs a new data format.

use super::{
    Store, StoreResult, orphan_streams::walk_interval, retention::stored_before, view::View,
};
use crate::model::{
    change::{ChangeTime, Policy},
    id::ChannelId,
    room::Room,
};

/// A channel's positions in four orders, or a pass's limits in them. A channel can have work only
/// if one of its positions is at or below the limit. Times are Unix seconds.
///
/// 1. The time of work that does not depend on the cluster's policy.
/// 2. The time of the oldest content.
/// 3. The time of the last stream walk.
/// 4. The number of messages, highest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Triggers(pub [Option<u32>; 4]);

impl Triggers {
    /// The positions of a channel that every pass examines.
    pub const ALWAYS: Self = Self([Some(0), None, None, None]);

    /// Saturation keeps the order, so it adds only false positives.
    fn new(times: [Option<u64>; 3], count: Option<u64>) -> Self {
        let narrow = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        let [work, oldest, walk] = times.map(|time| time.map(narrow));
        Self([work, oldest, walk, count.map(|count| u32::MAX - narrow(count))])
    }

    pub(super) fn limits(Policy { max_age, max_count }: Policy, time: ChangeTime) -> Self {
        let now = u64::try_from(time.quorum_ms / 1000).unwrap_or(0);
        let oldest = now.checked_sub(max_age).filter(|_| max_age > 0);
        let walk = (max_age > 0).then(|| now.saturating_sub(walk_interval(max_age)));
        Self::new([Some(now), oldest, walk], (max_count > 0).then(|| max_count.saturating_add(1)))
    }

    /// The positions of a channel whose last message has `last_seq`.
    ///
    /// # Errors
    /// A read failed, or a row is corrupt.
    pub fn of(store: &dyn Store, channel: &ChannelId, last_seq: u64) -> StoreResult<Self> {
        let view = View::open(store, channel, ChangeTime { now_ms: 0, quorum_ms: 0 })?;
        let state = view.state;
        let count = view.gaps.count(state.floor, last_seq);
        let first = view.messages(state.floor, u64::MAX).next().transpose()?;
        let (oldest_stream, walk) = view.stream_times()?;
        let oldest = earliest([first.map(|first| stored_before(first.timestamp)), oldest_stream]);
        let work = if state.swept < state.floor { Some(0) } else { view.next_timer()? };
        let work = earliest([work, view.next_trim_walk()?, Room::prune_time(store, channel)?]);
        let Some(Policy { max_age, max_count }) = state.policy else {
            // No limit trims a single message.
            return Ok(Self::new([work, oldest, walk], (count > 1).then_some(count)));
        };
        let by_count = (max_count > 0 && count > max_count).then_some(0);
        let next_walk =
            |time: u64| if time == 0 { 0 } else { time.saturating_add(walk_interval(max_age)) };
        let by_age =
            earliest([oldest.map(|time| time.saturating_add(max_age)), walk.map(next_walk)]);
        let work = earliest([work, by_count, by_age.filter(|_| max_age > 0)]);
        Ok(Self::new([work, None, None], None))
    }
}

fn earliest<const N: usize>(times: [Option<u64>; N]) -> Option<u64> {
    times.into_iter().flatten().min()
}

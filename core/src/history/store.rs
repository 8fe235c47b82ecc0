//! The storage snapshot that changes and queries are evaluated against.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::Triggers;
use crate::model::{
    change::HistoryState,
    channel_info::List,
    id::{ChannelId, Name},
    message::SharedMessage,
    stream::{StreamHead, StreamView},
};

/// A read failed, or a row is corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

pub type StoreResult<T> = Result<T, StoreError>;
pub type StoreIter<'a, T> = Box<dyn DoubleEndedIterator<Item = StoreResult<T>> + 'a>;

/// A point-in-time view of one Raft group. It ignores floors and expiry. Iterators are lazy.
pub trait Store {
    fn state(&self, channel: &ChannelId) -> StoreResult<HistoryState>;
    /// At least the floor.
    fn last_seq(&self, channel: &ChannelId) -> StoreResult<u64>;
    fn messages(
        &self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> StoreIter<'_, SharedMessage>;
    /// Messages by ID, in request order.
    fn find(&self, channel: &ChannelId, ids: &[i64]) -> StoreResult<Vec<Option<SharedMessage>>>;
    /// Up to `count_max` messages with this ID, in seq order. An import can store several. This
    /// costs as much as [`Self::find`] does for an unknown ID.
    fn copies(
        &self,
        channel: &ChannelId,
        id: i64,
        count_max: usize,
    ) -> StoreResult<Vec<SharedMessage>>;
    /// An extra row. Keys are not empty, and storage interprets neither keys nor values.
    fn extra(&self, channel: &ChannelId, key: &[u8]) -> StoreResult<Option<Bytes>>;
    /// The extra rows with `from <= key < to`.
    fn extras(&self, channel: &ChannelId, from: &[u8], to: &[u8]) -> StoreIter<'_, (Bytes, Bytes)>;
    /// The uids above `after`, ascending.
    fn list(&self, channel: &ChannelId, list: List, after: &str) -> StoreIter<'_, Name>;
    /// When the user was added, in Unix ms.
    fn listed_since(&self, channel: &ChannelId, list: List, uid: &str) -> StoreResult<Option<i64>>;
    fn is_listed(&self, channel: &ChannelId, list: List, uid: &str) -> StoreResult<bool> {
        Ok(self.listed_since(channel, list, uid)?.is_some())
    }
    /// The last seq that a user sent, or 0.
    fn last_sent(&self, channel: &ChannelId, uid: &str) -> StoreResult<u64>;
    fn stream_head(&self, channel: &ChannelId, number: &Name) -> StoreResult<Option<StreamHead>>;
    /// A stream with its text. A missing one has no substreams.
    fn stream_view(&self, channel: &ChannelId, number: &Name) -> StoreResult<StreamView>;
    fn is_stream_finished(&self, channel: &ChannelId, number: &Name) -> StoreResult<bool>;
    /// The `client_msg_no` and head of the channel's next stream in storage order.
    fn next_stream(
        &self,
        channel: &ChannelId,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>>;
    /// The next channels in storage order. Fewer than `count_max` means that none follow.
    fn channels(
        &self,
        set: ChannelSet,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Vec<ChannelId>>;
    /// Like [`Self::channels`], from an index. `None` if there is none, or it would not help.
    fn candidates(
        &self,
        _wanted: Candidates<'_>,
        _after: Option<&ChannelId>,
        _count_max: usize,
    ) -> StoreResult<Option<Vec<ChannelId>>> {
        Ok(None)
    }
    /// The entry time of the oldest queued webhook event, in Unix ms.
    fn oldest_webhook_ms(&self) -> StoreResult<Option<i64>>;
    /// Whether this read has taken so long that it should return what it has.
    fn is_overdue(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelSet {
    /// Channels with a [`HistoryState`] row or extra rows.
    Changed,
    /// Those, and channels with messages.
    WithHistory,
    /// Those, and channels with streams. Stream claims are in the empty channel.
    WithContent,
    /// Those, and channels with lists.
    All,
}

/// Channels that an index must list. It may list others too.
#[derive(Clone, Copy, Debug)]
pub enum Candidates<'a> {
    /// Those with a position at or below one of these limits.
    Due(Triggers),
    /// Those in which one of the users has sent a message, is on a list, has a stream, or has a row
    /// according to [`super::uid_of_extra`], and those that [name](ChannelId::names) one.
    TracesOf(&'a [Name]),
}

/// The next candidates, or else the next channels of a set that contains them. Both are in storage
/// order, so each continues the other's pages.
pub(super) fn next_channels(
    store: &dyn Store,
    wanted: Candidates<'_>,
    set: ChannelSet,
    after: Option<&ChannelId>,
    count_max: usize,
) -> StoreResult<Vec<ChannelId>> {
    let indexed = store.candidates(wanted, after, count_max)?;
    indexed.map_or_else(|| store.channels(set, after, count_max), Ok)
}

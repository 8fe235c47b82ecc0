//! History rows together with the floors and deletions that apply to their reader.

use rkyv::{Archive, Deserialize, Serialize};

use super::{Rows, SummaryQuery};
use crate::{
    entry::AsStr,
    model::{change::HistoryState, id::Name, message::SharedMessage, seq_gaps::SeqGaps},
};

/// The result of [`super::Read::Viewed`]. Floors are applied. Per-user deletion and expiry are not,
/// so that the messages can be cached for all readers.
#[derive(Clone, Debug)]
pub struct ViewedRows {
    pub rows: Rows,
    /// One for messages, one per summary, and none for streams.
    pub views: Vec<ChannelView>,
    /// For streams: the messages that they extend, if those can expire.
    pub anchors: Vec<SharedMessage>,
}

/// What one user has cleared or deleted of a channel's latest messages.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct UserView {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub floor: u64,
    /// The seqs above the floor that the user has deleted.
    pub hidden: Vec<u64>,
}

impl UserView {
    pub(crate) fn hides(&self, seq: u64) -> bool {
        seq <= self.floor || self.hidden.contains(&seq)
    }
}

/// How one reader sees a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelView {
    /// The higher of the channel's floor and the reader's.
    pub(crate) floor: u64,
    pub(crate) channel_floor: u64,
    /// Whether a stored message may have a revision.
    pub(crate) is_changed: bool,
    /// [`HistoryState::sync_stamp`].
    pub(crate) sync_stamp: u64,
    pub(crate) has_user_views: bool,
    /// The seqs of the result that the reader has deleted, ascending.
    pub(crate) hidden: Vec<u64>,
    pub(crate) gaps: SeqGaps,
    /// Determined for summaries only.
    pub(crate) is_unreadable: bool,
}

impl ChannelView {
    /// The view of a reader without a floor or deletions.
    pub(crate) fn new(state: &HistoryState, gaps: SeqGaps) -> Self {
        Self {
            floor: state.floor,
            channel_floor: state.floor,
            is_changed: state.counter > 0,
            sync_stamp: state.sync_stamp(),
            has_user_views: state.has_user_views,
            hidden: Vec::new(),
            gaps,
            is_unreadable: false,
        }
    }

    /// Removes what is specific to the reader.
    pub(crate) fn without_reader(&self) -> Self {
        let (floor, gaps) = (self.channel_floor, self.gaps.clone());
        Self { floor, hidden: Vec::new(), gaps, is_unreadable: false, ..*self }
    }

    /// Whether this reader may have a floor or deletions.
    pub(crate) fn depends_on(&self, reader: &str) -> bool {
        self.has_user_views && !reader.is_empty()
    }

    /// The seq above which a summary's messages are read. An up-to-date reader still needs the last
    /// message if it may have changed.
    pub(crate) fn summary_after(&self, query: &SummaryQuery, last_seq: u64) -> u64 {
        let needs_last = self.is_changed && query.count_max > 0 && query.after == last_seq;
        query.after.saturating_sub(needs_last.into()).max(self.floor)
    }
}

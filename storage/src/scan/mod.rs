//! Paginated scans of one Raft group's rows (see [`jindou_core::model::scan`]), over any ordered row
//! source.
//!
//! A page is limited in rows returned, bytes and rows examined. At any limit it ends with a cursor,
//! so large groups are read in small steps that interleave with other reads.

mod channels;
mod conversations;
mod enumerate;
mod list;
mod messages;
mod users;

use std::ops::Bound;

use bytes::Bytes;
use fjall::{UserKey, UserValue};
use jindou_core::{
    history::Candidates,
    model::{
        change::HistoryState,
        id::{ChannelId, RaftGroupId},
        row::Timestamps,
        scan::{Scan, ScanPage, ScanQuery, TimeRange},
    },
};

pub(crate) use self::{
    enumerate::{beyond, channel_ids},
    messages::highest_id,
};
use crate::{
    error::StorageError,
    keyspace::{
        Table, history,
        index::creation_time::{self, Kind},
        message,
    },
};

/// Rows examined per page: about 10 ms of work.
pub(crate) const EXAMINED_COUNT_MAX: usize = 20_000;
/// Maximum bytes per page. The first row always fits.
pub(crate) const PAGE_SIZE_MAX: usize = 2 << 20;

type Result<T> = std::result::Result<T, StorageError>;

/// Keys in order.
pub(crate) type Keys<'a> = Box<dyn DoubleEndedIterator<Item = Result<UserKey>> + 'a>;
/// Rows in key order.
pub(crate) type RowIter<'a> =
    Box<dyn DoubleEndedIterator<Item = Result<(UserKey, UserValue)>> + 'a>;

/// A key range whose start does not exceed its end.
#[derive(Clone, Debug)]
pub(crate) struct KeyRange(pub(crate) (Bound<Vec<u8>>, Bound<Vec<u8>>));

/// An ordered store of rows.
pub(crate) trait RowSource {
    /// The keys in a range, without reading blobs. A message run yields only its last key.
    fn keys(&self, table: Table, range: KeyRange) -> Keys<'_>;
    /// The rows of a range.
    fn rows(&self, table: Table, range: KeyRange) -> RowIter<'_>;
    /// One value.
    fn value(&self, table: Table, key: &[u8]) -> Result<Option<UserValue>>;
    /// Candidate seqs for a message ID, in any channel.
    fn candidate_seqs(&self, raft_group: RaftGroupId, id: i64) -> Result<Vec<u64>>;
    /// The next channels in storage order that may be in a selection. `None` if all must be
    /// visited.
    fn select(
        &self,
        _raft_group: RaftGroupId,
        _selection: Selection<'_>,
        _after: Option<&ChannelId>,
        _count_max: usize,
    ) -> Result<Option<Vec<ChannelId>>> {
        Ok(None)
    }
}

/// The channels that a query needs.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    History(Candidates<'a>),
    /// Those with the `count` highest IDs between the exclusive bounds, among the channels after the
    /// cursor. With equal bounds, all that have a higher ID.
    Newest {
        above: i64,
        below: i64,
        count: usize,
    },
}

pub(crate) fn history_state(
    source: &dyn RowSource,
    raft_group: RaftGroupId,
    channel: &ChannelId,
) -> Result<HistoryState> {
    let value = source.value(Table::History, &history::key(raft_group, channel, &[])?)?;
    value.map_or(Ok(HistoryState::default()), |value| history::decode_state(&value))
}

/// Reads one page of a scan.
pub(crate) fn page(source: &dyn RowSource, scan: &Scan) -> Result<ScanPage> {
    let request = PageRequest { source, raft_group: scan.raft_group, after: scan.after.as_deref() };
    let budget = PageBudget::new(scan.count_max.max(1));
    match &scan.query {
        ScanQuery::List { channel, list } => list::page(&request, channel, *list, budget),
        ScanQuery::Channels { created, filter } => {
            channels::page(&request, *created, filter, budget)
        }
        ScanQuery::ChannelsOf { id, filter } => channels::by_id(&request, id, filter),
        ScanQuery::Users { created } => users::page(&request, *created, budget),
        ScanQuery::User { uid } => users::one(&request, uid),
        ScanQuery::Devices { created, device_flag } => {
            users::devices(&request, *created, *device_flag, budget)
        }
        ScanQuery::DevicesOf { uid, device_flag } => users::devices_of(&request, uid, *device_flag),
        ScanQuery::PlainTokens => users::plain_tokens(&request, budget),
        ScanQuery::Conversations { skip } => conversations::page(&request, *skip, budget),
        ScanQuery::ChannelMessages { channel, first, last, newest_first, filter } => {
            let query = messages::MessageQuery { newest_first: *newest_first, filter };
            messages::channel_page(&request, channel, *first, *last, &query, budget)
        }
        ScanQuery::Messages { above, below, newest_first, filter } => {
            let query = messages::MessageQuery { newest_first: *newest_first, filter };
            messages::page(&request, *above, *below, &query, scan.count_max.max(1))
        }
    }
}

/// The inputs of one page.
struct PageRequest<'a> {
    source: &'a dyn RowSource,
    raft_group: RaftGroupId,
    after: Option<&'a [u8]>,
}

impl PageRequest<'_> {
    fn floor(&self, channel: &ChannelId) -> Result<u64> {
        Ok(history_state(self.source, self.raft_group, channel)?.floor)
    }

    fn messages_above(&self, channel: &ChannelId, floor: u64) -> Result<RowIter<'_>> {
        let key = |seq| message::key(self.raft_group, channel, seq).map(Bound::Included);
        let range = KeyRange((key(floor.saturating_add(1))?, key(u64::MAX)?));
        Ok(self.source.rows(Table::Message, range))
    }

    /// The resume key, validated to start with `prefix`.
    fn cursor(&self, prefix: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.after {
            Some(after) if after.starts_with(prefix) => Ok(Some(after.to_vec())),
            Some(_) => Err(StorageError::corrupt("search", "cursor")),
            None => Ok(None),
        }
    }

    /// Index keys in creation-time order.
    fn by_creation_time(
        &self,
        kind: Kind,
        created: TimeRange,
    ) -> Result<Box<dyn Iterator<Item = Result<UserKey>> + '_>> {
        let prefix = creation_time::prefix(self.raft_group, kind);
        let cursor = self.cursor(&prefix)?;
        // Both time bounds are exclusive.
        let low = Bound::Included(match created.after_ns {
            ..0 => prefix.clone(),
            after => creation_time::time_prefix(self.raft_group, kind, after.saturating_add(1)),
        });
        let high = if created.before_ns == i64::MAX {
            prefix_end(&prefix)
        } else {
            Bound::Excluded(creation_time::time_prefix(self.raft_group, kind, created.before_ns))
        };
        let (low, high) = match (cursor, created.newest_first) {
            (Some(cursor), true) => (low, Bound::Excluded(cursor)),
            (Some(cursor), false) => (Bound::Excluded(cursor), high),
            (None, _) => (low, high),
        };
        Ok(match (KeyRange::new(low, high), created.newest_first) {
            (None, _) => Box::new(std::iter::empty()),
            (Some(range), true) => Box::new(self.source.keys(Table::CreationTime, range).rev()),
            (Some(range), false) => Box::new(self.source.keys(Table::CreationTime, range)),
        })
    }
}

/// The remaining limits of a page.
struct PageBudget {
    rows: usize,
    size: usize,
    examinable: usize,
    is_empty: bool,
}

impl PageBudget {
    fn new(count_max: usize) -> Self {
        Self {
            rows: count_max,
            size: PAGE_SIZE_MAX,
            examinable: EXAMINED_COUNT_MAX,
            is_empty: true,
        }
    }

    /// Whether another row may be examined.
    fn can_examine(&self) -> bool {
        self.rows > 0 && self.examinable > 0
    }

    /// Charges for examined rows.
    fn examine(&mut self, count: usize) {
        self.examinable = self.examinable.saturating_sub(count);
    }

    /// Reserves space for a row, if it fits.
    fn take(&mut self, size: usize) -> bool {
        let fits = self.rows > 0 && (self.is_empty || size <= self.size);
        if fits {
            self.rows -= 1;
            self.size = self.size.saturating_sub(size);
            self.is_empty = false;
        }
        fits
    }
}

impl KeyRange {
    /// Returns `None` if the range is empty.
    pub(crate) fn new(from: Bound<Vec<u8>>, to: Bound<Vec<u8>>) -> Option<Self> {
        let holds = match (&from, &to) {
            (Bound::Unbounded, _) | (_, Bound::Unbounded) => true,
            (Bound::Included(a), Bound::Included(b)) => a <= b,
            (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => {
                a < b
            }
        };
        holds.then_some(Self((from, to)))
    }

    /// The keys that begin with `prefix`, after a key if there is one.
    fn after(prefix: &[u8], cursor: Option<Vec<u8>>) -> Option<Self> {
        let from = cursor.map_or_else(|| Bound::Included(prefix.to_vec()), Bound::Excluded);
        Self::new(from, prefix_end(prefix))
    }

    /// The keys that begin with `prefix`.
    pub(crate) fn with_prefix(prefix: &[u8]) -> Self {
        Self((Bound::Included(prefix.to_vec()), prefix_end(prefix)))
    }
}

/// The upper bound of keys with this prefix.
fn prefix_end(prefix: &[u8]) -> Bound<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Bound::Excluded(end);
        }
    }
    Bound::Unbounded
}

/// A cursor that resumes after this key.
fn cursor(key: &[u8]) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(key))
}

/// The earliest creation time and the latest update time.
fn merge_times(all: impl Iterator<Item = Timestamps>) -> Timestamps {
    all.reduce(|a, b| Timestamps {
        created_ns: a.created_ns.min(b.created_ns),
        updated_ms: a.updated_ms.max(b.updated_ms),
    })
    .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_next_prefix() {
        assert_eq!(prefix_end(&[1, 2]), Bound::Excluded(vec![1, 3]));
        assert_eq!(prefix_end(&[1, 255]), Bound::Excluded(vec![2]));
        assert_eq!(prefix_end(&[255, 255]), Bound::Unbounded);
        assert_eq!(prefix_end(&[]), Bound::Unbounded);
    }
}

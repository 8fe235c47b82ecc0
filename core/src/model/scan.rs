//! Paginated scans of one Raft group, for the manager's data pages (docs/reference/manager-api.md#data-search).
//! Each page is limited in rows returned, bytes and rows examined, so memory use and reader time do
//! not depend on the group's size.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{
    entry::{AsCount, AsStr, NamedTimes, Shared},
    model::{
        channel_info::{ChannelInfo, List},
        id::{ChannelId, Name, RaftGroupId},
        message::{Message, SharedMessage},
        row::{Conversation, Timestamps},
    },
};

/// One page of a search.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Scan {
    pub raft_group: RaftGroupId,
    pub query: ScanQuery,
    /// The previous page's cursor ([`ScanPage::next`]), or `None` for the first page.
    pub after: Option<Bytes>,
    /// The row limit. A short or empty page is not necessarily the last.
    #[rkyv(with = AsCount)]
    pub count_max: usize,
}

/// The rows to scan, and their order.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ScanQuery {
    /// The entries of a channel list, by uid → [`ScanRows::List`].
    List { channel: ChannelId, list: List },
    /// Channels that have flags, by [`Timestamps::created_ns`] → [`ScanRows::Channels`].
    Channels { created: TimeRange, filter: ChannelFilter },
    /// Channels with this ID that have flags or messages, by type → [`ScanRows::Channels`].
    ChannelsOf {
        /// The stored ID.
        #[rkyv(with = AsStr)]
        id: Name,
        filter: ChannelFilter,
    },
    /// Users with a device, by first registration → [`ScanRows::Users`].
    Users { created: TimeRange },
    /// One user → [`ScanRows::Users`].
    User {
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Devices, by [`Timestamps::created_ns`] → [`ScanRows::Devices`].
    Devices {
        /// When they were registered.
        created: TimeRange,
        /// An optional filter.
        device_flag: Option<u8>,
    },
    /// The devices of one user, by flag → [`ScanRows::Devices`].
    DevicesOf {
        #[rkyv(with = AsStr)]
        uid: Name,
        /// An optional filter.
        device_flag: Option<u8>,
    },
    /// Conversations, by user and channel → [`ScanRows::Conversations`].
    Conversations {
        /// The number of rows to skip.
        #[rkyv(with = AsCount)]
        skip: usize,
    },
    /// Messages of one channel, by seq → [`ScanRows::Messages`].
    ChannelMessages {
        channel: ChannelId,
        /// The lowest seq.
        first: u64,
        /// The highest seq.
        last: u64,
        /// The highest seq first.
        newest_first: bool,
        filter: MessageFilter,
    },
    /// Messages of all channels → [`ScanRows::Messages`]. Pages advance channel by channel, and
    /// each is sorted by ID. The caller keeps the top results and narrows the bounds to skip
    /// messages that cannot qualify.
    Messages {
        /// The exclusive lower bound on IDs.
        above: i64,
        /// The exclusive upper bound on IDs.
        below: i64,
        /// Selects the highest IDs if true, otherwise the lowest.
        newest_first: bool,
        filter: MessageFilter,
    },
    /// Devices whose token is not yet a digest, by uid → [`ScanRows::Devices`].
    PlainTokens,
}

/// A range of [`Timestamps::created_ns`] and a sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TimeRange {
    /// The exclusive lower bound.
    pub after_ns: i64,
    /// The exclusive upper bound.
    pub before_ns: i64,
    pub newest_first: bool,
}

/// An inclusive numeric range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Bounds {
    pub min: u64,
    pub max: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { min: 0, max: u64::MAX }
    }
}

impl Bounds {
    pub fn contains(&self, number: u64) -> bool {
        (self.min..=self.max).contains(&number)
    }
}

/// The default matches all channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChannelFilter {
    /// The channel type.
    pub kind: Option<u8>,
    pub ban: Option<bool>,
    pub disband: Option<bool>,
    pub members: Bounds,
    /// The length of the deny list.
    pub deny: Bounds,
    /// The length of the allow list.
    pub allow: Bounds,
}

/// The default matches all messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessageFilter {
    #[rkyv(with = with::Map<AsStr>)]
    pub from: Option<Name>,
    #[rkyv(with = with::Map<AsStr>)]
    pub client_msg_no: Option<Name>,
    pub id: Option<i64>,
    /// A substring of the payload.
    pub payload: Bytes,
}

impl MessageFilter {
    pub fn matches(&self, message: &Message) -> bool {
        let is_equal =
            |expected: &Option<Name>, actual: &Name| expected.as_ref().is_none_or(|w| w == actual);
        is_equal(&self.from, &message.from)
            && is_equal(&self.client_msg_no, &message.client_msg_no)
            && self.id.is_none_or(|id| id == message.id)
            && contains(&message.payload, &self.payload)
    }

    /// Whether it matches every message.
    pub fn matches_all(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether `part` is a substring of `bytes`.
fn contains(bytes: &[u8], part: &[u8]) -> bool {
    part.is_empty() || bytes.windows(part.len()).any(|window| window == part)
}

/// A channel in a scan result.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChannelSummary {
    pub channel: ChannelId,
    pub info: ChannelInfo,
    /// When they were set.
    pub times: Timestamps,
    pub members: u64,
    /// The length of the deny list.
    pub deny: u64,
    /// The length of the allow list.
    pub allow: u64,
    /// The last seq; 0 when it has no messages.
    pub last_seq: u64,
    /// Unix seconds of the last message; 0 when there is none.
    pub last_timestamp: i64,
}

/// A user in a scan result.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct UserSummary {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// When the first device was registered, and when one changed last.
    pub times: Timestamps,
    pub device_count: u64,
}

/// A device in a scan result. Never includes the token.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeviceSummary {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub device_flag: u8,
    /// 0 slave, 1 master.
    pub level: u8,
    /// Whether it has a token to log in with.
    pub has_token: bool,
    /// When it was registered.
    pub times: Timestamps,
}

/// A conversation in a scan result.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConversationSummary {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// The stored channel.
    pub channel: ChannelId,
    pub conversation: Conversation,
}

/// The rows of a page.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ScanRows {
    /// Uids with the Unix ms when each was added.
    List(#[rkyv(with = NamedTimes)] Vec<(Name, i64)>),
    Channels(Vec<ChannelSummary>),
    Users(Vec<UserSummary>),
    Devices(Vec<DeviceSummary>),
    Conversations {
        /// The number of rows skipped before `list`.
        #[rkyv(with = AsCount)]
        skipped: usize,
        list: Vec<ConversationSummary>,
    },
    Messages(#[rkyv(with = with::Map<Shared>)] Vec<SharedMessage>),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ScanPage {
    /// The rows, in the order of the search.
    pub rows: ScanRows,
    /// The cursor for the next page ([`Scan::after`]), if any.
    pub next: Option<Bytes>,
}

impl Scan {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let after = self.after.as_ref().map_or(0, Bytes::len);
        after
            + match &self.query {
                ScanQuery::List { channel, .. } => channel.id.len(),
                ScanQuery::ChannelsOf { id, .. } => id.len(),
                ScanQuery::User { uid } | ScanQuery::DevicesOf { uid, .. } => uid.len(),
                ScanQuery::ChannelMessages { channel, filter, .. } => {
                    channel.id.len() + filter.size()
                }
                ScanQuery::Messages { filter, .. } => filter.size(),
                ScanQuery::Channels { .. }
                | ScanQuery::Users { .. }
                | ScanQuery::Devices { .. }
                | ScanQuery::Conversations { .. }
                | ScanQuery::PlainTokens => 0,
            }
    }
}

impl MessageFilter {
    fn size(&self) -> usize {
        let text = |name: &Option<Name>| name.as_ref().map_or(0, |name| name.len());
        text(&self.from) + text(&self.client_msg_no) + self.payload.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn substring_matches_at_any_offset() {
        assert!(contains(b"abc", b""));
        assert!(contains(b"abc", b"abc"));
        assert!(contains(b"abc", b"bc"));
        assert!(!contains(b"abc", b"ac"));
        assert!(!contains(b"ab", b"abc"));
        assert!(!contains(b"", b"a"));
    }

    #[test]
    fn bounds_are_inclusive() {
        let bounds = Bounds { min: 2, max: 3 };
        assert_eq!([1, 2, 3, 4].map(|n| bounds.contains(n)), [false, true, true, false]);
        assert!(Bounds::default().contains(u64::MAX));
    }
}

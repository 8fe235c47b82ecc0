//! Reads of feeds, receipts and policies, and the scans of background jobs.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{
    ChangePush, ChatDelta, ChatExtras, ChatFlags, Details, DetailsQuery, HistoryState, MemberPage,
    MembersQuery, MutedQuery, Policy, ReaderChats, RecipientState, RecipientsQuery, RevisedMessage,
    SyncQuery,
};
use crate::{
    entry::{AsStr, AsStrList},
    model::{
        connection::{Connection, ConnectionsQuery, LastSeenQuery, Seen},
        id::{ChannelId, Name, RaftGroupId, names_size},
        search::{Search, Searched},
    },
    release::format,
};

/// Each variant yields the [`Page`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Query {
    State(ChannelId),
    Updates(Feed),
    Extras(Feed),
    Reactions(Feed),
    Pins(Feed),
    Receipt {
        channel: ChannelId,
        id: i64,
    },
    /// Channels with work for [`super::Operation::Maintain`] under this cluster policy.
    Due {
        scan: ChannelScan,
        cluster: Policy,
    },
    /// The floor that a policy would give a channel.
    Preview {
        channel: ChannelId,
        policy: Policy,
    },
    /// Channels that have data of these users.
    Traces {
        scan: ChannelScan,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Channels that have messages, changes, streams or lists.
    Channels(ChannelScan),
    /// The stream claims of these users. An empty page is not necessarily the last.
    Claims {
        raft_group: RaftGroupId,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
        /// The previous page's `next`.
        #[rkyv(with = rkyv::with::Map<AsStr>)]
        after: Option<Name>,
    },
    /// One step of a user's search.
    Search(Box<Search>),
    /// Yields [`Page::Chats`], or [`Page::Sync`] until an upgrade from 0.5.0 has finished.
    Sync(Box<SyncQuery>),
    Details(Box<DetailsQuery>),
    /// What has changed since this exclusive counter. Only the channel's leader reads it.
    Push {
        channel: ChannelId,
        after: u64,
    },
    Flags(Box<ReaderChats>),
    Muted(Box<MutedQuery>),
    Members(Box<MembersQuery>),
    /// Whether the reader's partners have written in these direct chats.
    Written(Box<ReaderChats>),
    /// Only the users' presence owner reads it, as it does the next two.
    LastSeen(Box<LastSeenQuery>),
    Connections(Box<ConnectionsQuery>),
    Intervals(Box<ConnectionsQuery>),
    Recipients(Box<RecipientsQuery>),
}

impl Query {
    /// The channel that it reads; `None` for a scan.
    pub fn channel(&self) -> Option<&ChannelId> {
        self.target().ok()
    }

    /// The Raft group that serves it.
    pub fn raft_group(&self, raft_group_count: u16) -> RaftGroupId {
        match self.target() {
            Ok(channel) => channel.raft_group(raft_group_count),
            Err(raft_group) => raft_group,
        }
    }

    /// The first entry format that has it.
    pub(crate) fn format(&self) -> u8 {
        match self {
            Self::State(_)
            | Self::Updates(_)
            | Self::Extras(_)
            | Self::Reactions(_)
            | Self::Pins(_)
            | Self::Receipt { .. }
            | Self::Due { .. }
            | Self::Preview { .. }
            | Self::Traces { .. }
            | Self::Channels(_)
            | Self::Claims { .. }
            | Self::Search(_)
            | Self::Sync(_)
            | Self::Details(_) => format::RELEASED,
            Self::Flags(_)
            | Self::Muted(_)
            | Self::Members(_)
            | Self::Written(_)
            | Self::Recipients(_) => format::RELEASE_0_6,
            Self::Push { .. } | Self::LastSeen(_) | Self::Connections(_) | Self::Intervals(_) => {
                format::NODE_LOCAL
            }
        }
    }

    /// The approximate size of its lists, in bytes.
    pub(crate) fn size(&self) -> usize {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no list")]
        match self {
            Self::Traces { uids, .. } | Self::Claims { uids, .. } => names_size(uids),
            Self::Search(search) => search.size(),
            Self::Recipients(query) => names_size(&query.uids),
            Self::Sync(sync) => sync.chats.iter().fold(0, |size, (channel, cursor)| {
                size + 96 + channel.id.len() + cursor.as_ref().map_or(0, |it| 16 * it.streams.len())
            }),
            Self::Details(details) => 8 * details.seqs.len(),
            Self::Flags(chats) | Self::Written(chats) => {
                chats.channels.iter().map(|channel| 12 + channel.id.len()).sum()
            }
            _ => 0,
        }
    }

    fn target(&self) -> Result<&ChannelId, RaftGroupId> {
        match self {
            Self::State(channel)
            | Self::Receipt { channel, .. }
            | Self::Push { channel, .. }
            | Self::Preview { channel, .. } => Ok(channel),
            Self::Updates(feed) | Self::Extras(feed) | Self::Reactions(feed) | Self::Pins(feed) => {
                Ok(&feed.channel)
            }
            Self::Due { scan, .. } | Self::Traces { scan, .. } | Self::Channels(scan) => {
                Err(scan.raft_group)
            }
            Self::Claims { raft_group, .. } => Err(*raft_group),
            Self::Search(search) => Err(search.raft_group),
            Self::Sync(sync) => Err(sync.raft_group),
            Self::Details(details) => Ok(&details.channel),
            Self::Flags(chats) | Self::Written(chats) => Err(chats.raft_group),
            Self::Muted(muted) => Ok(&muted.channel),
            Self::Members(members) => Ok(&members.channel),
            Self::LastSeen(query) => Err(query.users.raft_group),
            Self::Connections(query) | Self::Intervals(query) => Err(query.raft_group),
            Self::Recipients(query) => Ok(&query.channel),
        }
    }
}

/// A page of a feed, as one user sees it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Feed {
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub reader: Name,
    /// An exclusive change counter.
    pub after: u64,
    pub limit: u32,
}

/// A page of a Raft group's channels. An empty result is not necessarily the last.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChannelScan {
    pub raft_group: RaftGroupId,
    /// The previous page's `next`.
    pub after: Option<ChannelId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Page {
    State(HistoryState),
    Updates(FeedPage<RevisedMessage>),
    Extras(FeedPage<ExtraItem>),
    Reactions(FeedPage<ReactionItem>),
    Pins(FeedPage<PinItem>),
    Receipt {
        /// Sorted.
        #[rkyv(with = AsStrList)]
        readers: Vec<Name>,
        unread_count: u32,
    },
    Due {
        channels: Vec<Due>,
        next: Option<ChannelId>,
    },
    Preview(Due),
    Traces {
        traces: Vec<Trace>,
        next: Option<ChannelId>,
    },
    Channels {
        channels: Vec<ChannelId>,
        next: Option<ChannelId>,
    },
    Claims {
        claims: Vec<Claim>,
        #[rkyv(with = rkyv::with::Map<AsStr>)]
        next: Option<Name>,
    },
    /// The results of the first [`Search::ranges`].
    Search(Vec<Searched>),
    /// `None` for a chat that the reader may not read.
    Sync(Vec<Option<ChatDelta>>),
    Details(Vec<Details>),
    Push(Box<ChangePush>),
    /// Like [`Self::Sync`], with what its encoding has no room for.
    Chats(Vec<Option<(ChatDelta, ChatExtras)>>),
    /// In request order, as are `Written` and all that follow it.
    Flags(Vec<ChatFlags>),
    Muted {
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
        /// The next page's [`MutedQuery::first`].
        #[rkyv(with = rkyv::with::Map<AsStr>)]
        next: Option<Name>,
    },
    Members(Box<MemberPage>),
    Written(Vec<bool>),
    /// `None` for a user who has blocked the reader.
    LastSeen(Vec<Option<Seen>>),
    /// The new value of each user's row.
    Connections(Vec<Bytes>),
    /// Each user's connections, by their ends, newest first.
    Intervals(Vec<Vec<Connection>>),
    Recipients(Vec<RecipientState>),
}

impl Page {
    /// The reply to a [`Query::Sync`] in either form.
    pub fn into_chats(self) -> Option<Vec<Option<(ChatDelta, ChatExtras)>>> {
        if let Self::Sync(deltas) = self {
            let with_extras = |delta| (delta, ChatExtras::default());
            return Some(deltas.into_iter().map(|chat| chat.map(with_extras)).collect());
        }
        let Self::Chats(chats) = self else { return None };
        Some(chats)
    }

    /// The large groups whose members had to be counted. Their leader makes that unnecessary.
    pub(crate) fn groups_to_track(&self) -> Vec<ChannelId> {
        if let Self::Members(page) = self {
            return Vec::from_iter(page.to_track.clone());
        }
        let Self::Chats(chats) = self else { return Vec::new() };
        chats.iter().flatten().filter_map(|(_, extras)| extras.to_track.clone()).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FeedPage<T> {
    /// May be empty although `has_more` is set, because a page examines a limited number of rows.
    pub items: Vec<T>,
    /// The next page's [`Feed::after`].
    pub next: u64,
    pub has_more: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ExtraItem {
    pub message_id: i64,
    pub seq: u64,
    pub counter: u64,
    pub revision: super::Revision,
    pub is_pinned: bool,
    /// Absent if the reader sees the original or a tombstone.
    pub edited_payload: Option<Bytes>,
    pub is_read: bool,
    pub read_count: u32,
    pub unread_count: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReactionItem {
    pub message_id: i64,
    pub counter: u64,
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub emoji: String,
    pub is_deleted: bool,
    pub created_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PinItem {
    pub message_id: i64,
    pub seq: u64,
    pub counter: u64,
    pub created_ms: i64,
    pub updated_ms: i64,
    /// Absent once the pin is removed.
    pub message: Option<RevisedMessage>,
}

/// The effect of a policy on a channel.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Due {
    pub channel: ChannelId,
    /// The current floor plus the gaps up to `through`, so that the difference counts messages.
    pub floor: u64,
    /// The floor after trimming; at least `floor`.
    pub through: u64,
}

/// A channel that has data of a user.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Trace {
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// The lists that have the user, other than deny lists.
    pub lists: Vec<crate::model::channel_info::List>,
}

/// A sender's claim on a stream's `client_msg_no`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Claim {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
}

//! A user's settings for a chat, and a group's members (docs/develop/groups-and-presence.md).

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsStr, AsStrList},
    model::id::{ChannelId, Name, RaftGroupId},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChatFlags {
    pub is_muted: bool,
    pub is_pinned: bool,
}

/// They are stored in the channel, so that `msg.offline` finds the muted recipients in one read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChatSettings {
    pub flags: ChatFlags,
    /// Only the app interprets it.
    pub data: String,
}

impl ChatSettings {
    /// Shows whether a device has the current settings. 0 for the default.
    pub fn digest(&self) -> u64 {
        if *self == Self::default() {
            return 0;
        }
        let ChatFlags { is_muted, is_pinned } = self.flags;
        let keys = (is_muted.into(), is_pinned.into());
        siphasher::sip::SipHasher13::new_with_keys(keys.0, keys.1).hash(self.data.as_bytes())
    }
}

/// `None` keeps a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SettingsUpdate {
    pub is_muted: Option<bool>,
    pub is_pinned: Option<bool>,
    pub data: Option<String>,
}

/// The size of a group, which is stored so that a sync need not count the members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberSummary {
    /// Rises with every change of the members. It is 0 until [`crate::entry::Command::TrackMembers`],
    /// so for a group whose members were last changed by an import or by 0.5.0.
    pub version: u64,
    pub count: u64,
}

impl MemberSummary {
    pub(crate) fn is_tracked(self) -> bool {
        self.version > 0
    }
}

/// Some of one user's chats in one Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReaderChats {
    pub raft_group: RaftGroupId,
    #[rkyv(with = AsStr)]
    pub reader: Name,
    pub channels: Vec<ChannelId>,
}

/// The users who have muted a chat, within an inclusive range of uids.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MutedQuery {
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub first: Name,
    #[rkyv(with = AsStr)]
    pub last: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MembersQuery {
    pub channel: ChannelId,
    /// An exclusive uid, or empty.
    #[rkyv(with = AsStr)]
    pub after: Name,
    pub limit: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberPage {
    /// Sorted.
    #[rkyv(with = AsStrList)]
    pub uids: Vec<Name>,
    pub has_more: bool,
    pub total: u64,
    /// See [`super::Page::groups_to_track`].
    #[rkyv(with = rkyv::with::Skip)]
    pub to_track: Option<ChannelId>,
}

//! Channel flags, lists and types.

use rkyv::{Archive, Deserialize, Serialize};

/// The flags of a channel (docs/reference/http-api.md#channels).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChannelInfo {
    /// Stored and reported, but has no effect.
    pub large: bool,
    /// Sends are rejected (code 19). On a personal channel, the user cannot log in.
    pub ban: bool,
    /// Sends are rejected (code 24).
    pub disband: bool,
    /// On a personal channel, the user's client sends are rejected (code 25).
    pub send_ban: bool,
    /// Stored and reported, but has no effect.
    pub allow_stranger: bool,
}

/// One of a channel's flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Flag {
    Ban,
    Disband,
    SendBan,
    Large,
    AllowStranger,
}

impl ChannelInfo {
    /// Returns a copy with one flag changed.
    #[must_use]
    pub fn with(self, flag: Flag, value: bool) -> Self {
        match flag {
            Flag::Ban => Self { ban: value, ..self },
            Flag::Disband => Self { disband: value, ..self },
            Flag::SendBan => Self { send_ban: value, ..self },
            Flag::Large => Self { large: value, ..self },
            Flag::AllowStranger => Self { allow_stranger: value, ..self },
        }
    }
}

/// One of a channel's uid lists.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
pub enum List {
    /// Subscribers, who receive the channel's messages.
    Members,
    /// Users who may not send.
    Deny,
    /// If non-empty, the only users who may send.
    Allow,
    /// Non-member recipients of a temporary channel.
    Recipients,
}

/// An update to a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ListChange {
    /// The uids are added.
    Add,
    /// The uids are removed.
    Remove,
    /// The uids replace the list.
    Set,
    /// The list becomes empty.
    Clear,
}

/// Channel types with special rules (docs/reference/client-protocol.md#channel-types).
pub mod kind {
    /// A one-to-one chat, with the stored ID `a@b`.
    pub const PERSON: u8 = 1;
    /// A group of subscribers.
    pub const GROUP: u8 = 2;
    /// Subscribers and a visitor (the part of the ID before `|`).
    pub const CUSTOMER_SERVICE: u8 = 3;
    /// Anyone who is not on its deny list may send.
    pub const INFO: u8 = 6;
    /// Messages do not create conversations.
    pub const DATA: u8 = 7;
    /// Each send lists its recipients.
    pub const TEMP: u8 = 8;
    /// No conversations at all.
    pub const LIVE: u8 = 9;
    /// Subscribers and the visitor whose uid is the channel ID.
    pub const VISITORS: u8 = 10;
    /// A user and an agent, with the stored ID `user@agent`.
    pub const AGENT: u8 = 11;

    /// Whether recipients can fetch missed command messages in this channel type.
    pub(crate) fn keeps_cursors(kind: u8) -> bool {
        !matches!(kind, DATA | TEMP | LIVE)
    }

    /// Whether the channel ID names the recipients.
    pub fn is_pair(kind: u8) -> bool {
        matches!(kind, PERSON | AGENT)
    }

    /// Whether only a channel's first message creates the conversations of the users that its ID
    /// names.
    pub fn opens_once(kind: u8) -> bool {
        is_pair(kind) || kind == CUSTOMER_SERVICE
    }

    /// Whether this channel type delivers to members only.
    pub(crate) fn has_only_members(kind: u8) -> bool {
        !is_pair(kind) && !matches!(kind, CUSTOMER_SERVICE | VISITORS)
    }
}

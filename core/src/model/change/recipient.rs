//! What a channel stores about the recipients of a message, for the message trace.

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::AsStrList,
    model::id::{ChannelId, Name},
};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RecipientsQuery {
    pub channel: ChannelId,
    pub seq: u64,
    #[rkyv(with = AsStrList)]
    pub uids: Vec<Name>,
}

/// Whether a user receives the channel's messages now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Listing {
    /// The channel's ID names the user, as a party or its visitor.
    Named,
    /// Unix ms at which the user was added, or imported.
    Since(i64),
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RecipientState {
    pub listing: Listing,
    /// The user's own floor.
    pub floor: u64,
    /// Whether the user has deleted the message for themselves.
    pub is_hidden: bool,
    /// The highest seq for which the user has sent a receipt.
    pub receipt: u64,
    /// The seq of the user's last message.
    pub last_sent: u64,
    pub is_muted: bool,
}

//! The arguments of v2.2.5's slot commands. Its JSON omits zero values and writes `null` for an
//! empty list.

use std::collections::BTreeMap;

use jindou_core::model::id::Name;
use serde::Deserialize;

use crate::cli::import::model::Channel;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SetDevice {
    pub(super) uid: Name,
    pub(super) token: String,
    pub(super) device_flag: u8,
    pub(super) device_level: u8,
}

/// Arguments that start with a channel.
#[derive(Deserialize)]
pub(super) struct InChannel<T> {
    #[serde(flatten)]
    pub(super) channel: Channel,
    #[serde(flatten)]
    pub(super) args: T,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SetFlags {
    pub(super) ban: bool,
    pub(super) disband: bool,
    pub(super) send_ban: bool,
    pub(super) allow_stranger: bool,
    pub(super) large: bool,
}

#[derive(Deserialize)]
pub(super) struct Uids {
    pub(super) uids: Option<Vec<Name>>,
}

#[derive(Deserialize)]
pub(super) struct SetLeader {
    #[serde(default, rename = "learder_id")]
    pub(super) leader: u64,
}

#[derive(Deserialize)]
pub(super) struct AppendEvent {
    pub(super) client_msg_no: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ConversationArgs {
    pub(super) uid: Name,
    #[serde(rename = "readed_to_msg_seq", alias = "readToMsgSeq")]
    pub(super) read_to: u64,
    #[serde(rename = "deletedAtMsgSeq")]
    pub(super) deleted_to: u64,
    /// RFC 3339.
    pub(super) created_at: String,
    pub(super) updated_at: String,
}

pub(super) type Conversations = Option<Vec<InChannel<ConversationArgs>>>;

#[derive(Deserialize)]
pub(super) struct UserConversations {
    pub(super) conversations: Conversations,
}

#[derive(Deserialize)]
pub(super) struct DeleteConversations {
    pub(super) uid: Name,
    pub(super) channels: Option<Vec<Channel>>,
}

#[derive(Deserialize)]
pub(super) struct ReadPositions {
    pub(super) uids: Option<BTreeMap<Name, u64>>,
}

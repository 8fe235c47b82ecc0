//! v2.2.5's slot commands, and their JSON. It omits zero values and writes `null` for an
//! empty list.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jindou_core::model::id::Name;
use serde::{Deserialize, Deserializer, de::DeserializeOwned};

use crate::{
    client::{ImportError, Result, describe_json_error},
    model::{Channel, List},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    Add,
    Remove,
    Clear,
}

pub(crate) enum Command {
    SetDevice(SetDevice),
    SetFlags(InChannel<SetFlags>),
    DeleteChannel(Channel),
    ChangeList(Channel, List, Edit, Vec<Name>),
    ChangeSystemAccounts(Edit, Vec<Name>),
    PutConversations(Vec<InChannel<ConversationArgs>>),
    /// Keeps existing rows.
    AddConversations(Vec<InChannel<ConversationArgs>>),
    DeleteConversations(Name, Vec<Channel>),
    HideMessages(Name, Channel, u64),
    Acknowledge(Name, Channel, u64),
    SetLeader(InChannel<SetLeader>),
    /// With the stream's `client_msg_no`.
    AppendEvent(Channel, String),
    ChangeBinding,
    Ignored,
}

fn parse<T: DeserializeOwned>(data: &str) -> Result<T> {
    serde_json::from_str(data).map_err(|error| ImportError::Request(describe_json_error(&error)))
}

fn parse_list<T: DeserializeOwned>(data: &str) -> Result<Vec<T>> {
    parse(data).map(Option::unwrap_or_default)
}

impl Command {
    pub(super) fn from_json(name: &str, data: &str) -> Result<Self> {
        use Edit::{Add, Clear, Remove};
        use List::{Allowlist, Denylist, Subscribers};

        let change = |list, edit| {
            let InChannel { channel, args: Uids { uids } } = parse(data)?;
            Ok(Self::ChangeList(channel, list, edit, uids.unwrap_or_default()))
        };
        let row = || parse::<InChannel<ConversationArgs>>(data);
        match name.strip_prefix("CMD").unwrap_or_default() {
            "AddDevice" | "UpdateDevice" => parse(data).map(Self::SetDevice),
            "AddChannelInfo" | "UpdateChannelInfo" => parse(data).map(Self::SetFlags),
            "DeleteChannel" => parse(data).map(Self::DeleteChannel),
            "AddSubscribers" => change(Subscribers, Add),
            "RemoveSubscribers" => change(Subscribers, Remove),
            "RemoveAllSubscriber" => change(Subscribers, Clear),
            "AddDenylist" => change(Denylist, Add),
            "RemoveDenylist" => change(Denylist, Remove),
            "RemoveAllDenylist" => change(Denylist, Clear),
            "AddAllowlist" => change(Allowlist, Add),
            "RemoveAllowlist" => change(Allowlist, Remove),
            "RemoveAllAllowlist" => change(Allowlist, Clear),
            "SystemUIDsAdd" => Ok(Self::ChangeSystemAccounts(Add, parse_list(data)?)),
            "SystemUIDsRemove" => Ok(Self::ChangeSystemAccounts(Remove, parse_list(data)?)),
            "AddOrUpdateConversations" => parse_list(data).map(Self::PutConversations),
            "AddOrUpdateUserConversations" => {
                let UserConversations { conversations } = parse(data)?;
                Ok(Self::PutConversations(conversations.unwrap_or_default()))
            }
            "AddOrUpdateConversationsBatchIfNotExist" => {
                parse_list(data).map(Self::AddConversations)
            }
            "BatchUpdateConversation" => {
                let split =
                    |it: InChannel<ReadPositions>| (it.channel, it.args.uids.unwrap_or_default());
                Ok(Self::set_read_positions(parse_list(data)?.into_iter().map(split).collect()))
            }
            "DeleteConversation" => {
                row().map(|it| Self::DeleteConversations(it.args.uid, vec![it.channel]))
            }
            "DeleteConversations" => {
                let DeleteConversations { uid, channels } = parse(data)?;
                Ok(Self::DeleteConversations(uid, channels.unwrap_or_default()))
            }
            "UpdateConversationDeletedAtMsgSeq" => {
                row().map(|it| Self::HideMessages(it.args.uid, it.channel, it.args.deleted_to))
            }
            "UpdateConversationIfSeqGreater" => {
                row().map(|it| Self::Acknowledge(it.args.uid, it.channel, it.args.read_to))
            }
            "ChannelClusterConfigSave" => parse(data).map(Self::SetLeader),
            "AppendMessageEvent" => {
                let InChannel { channel, args: AppendEvent { client_msg_no } } = parse(data)?;
                Ok(Self::AppendEvent(channel, client_msg_no))
            }
            "UpdateUserPluginNo" | "RemovePluginUser" => Ok(Self::ChangeBinding),
            // A user has no data besides devices, and testers are load generators.
            "AddUser" | "UpdateUser" | "AddOrUpdateTester" | "RemoveTester" => Ok(Self::Ignored),
            // Commands of earlier releases, which v2.2.5 ignores too.
            "AppendMessagesOfNotifyQueue"
            | "RemoveMessagesOfNotifyQueue"
            | "DeleteChannelAndClearMessages"
            | "ChannelClusterConfigDelete"
            | "AddOrUpdatePlugin"
            | "UpdatePluginConfig" => Ok(Self::Ignored),
            retired if retired.starts_with("Unknown[") => Ok(Self::Ignored),
            _ => Err(ImportError::Request(format!("{name:?} is not a command of WuKongIM v2.2.5"))),
        }
    }

    pub(crate) fn set_read_positions(
        channels: Vec<(Channel, impl IntoIterator<Item = (Name, u64)>)>,
    ) -> Self {
        let mut rows = Vec::new();
        for (channel, positions) in channels {
            for (uid, read_to) in positions {
                let args = ConversationArgs { uid, read_to, ..ConversationArgs::default() };
                rows.push(InChannel { channel: channel.clone(), args });
            }
        }
        Self::PutConversations(rows)
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::DeleteChannel(_)
                | Self::DeleteConversations(..)
                | Self::ChangeList(_, _, Edit::Remove | Edit::Clear, _)
                | Self::ChangeSystemAccounts(Edit::Remove, _)
        )
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SetDevice {
    pub(crate) uid: Name,
    pub(crate) token: String,
    pub(crate) device_flag: u8,
    pub(crate) device_level: u8,
}

/// Arguments that start with a channel.
#[derive(Deserialize)]
pub(crate) struct InChannel<T> {
    #[serde(flatten)]
    pub(crate) channel: Channel,
    #[serde(flatten)]
    pub(crate) args: T,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SetFlags {
    pub(crate) ban: bool,
    pub(crate) disband: bool,
    pub(crate) send_ban: bool,
    pub(crate) allow_stranger: bool,
    pub(crate) large: bool,
}

#[derive(Deserialize)]
struct Uids {
    uids: Option<Vec<Name>>,
}

#[derive(Deserialize)]
pub(crate) struct SetLeader {
    #[serde(default, rename = "learder_id")]
    pub(crate) leader: u64,
    #[serde(skip)]
    pub(crate) replicas: Vec<u64>,
}

#[derive(Deserialize)]
struct AppendEvent {
    client_msg_no: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConversationArgs {
    pub(crate) uid: Name,
    #[serde(rename = "readed_to_msg_seq", alias = "readToMsgSeq")]
    pub(crate) read_to: u64,
    #[serde(rename = "deletedAtMsgSeq")]
    pub(crate) deleted_to: u64,
    #[serde(rename = "created_at", deserialize_with = "rfc_3339")]
    pub(crate) created_ms: Option<i64>,
    #[serde(rename = "updated_at", deserialize_with = "rfc_3339")]
    pub(crate) updated_ms: Option<i64>,
}

fn rfc_3339<'de, D: Deserializer<'de>>(text: D) -> std::result::Result<Option<i64>, D::Error> {
    Ok(String::deserialize(text)?.parse().ok().map(Timestamp::as_millisecond))
}

#[derive(Deserialize)]
struct UserConversations {
    conversations: Option<Vec<InChannel<ConversationArgs>>>,
}

#[derive(Deserialize)]
struct DeleteConversations {
    uid: Name,
    channels: Option<Vec<Channel>>,
}

#[derive(Deserialize)]
struct ReadPositions {
    uids: Option<BTreeMap<Name, u64>>,
}

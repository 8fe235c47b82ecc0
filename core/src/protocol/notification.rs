//! The JSON of change notifications and their opt-in
//! (docs/reference/client-protocol.md#change-notifications).

use bytes::Bytes;

use super::jsonrpc::encode::{number, put, string};
use crate::model::{change::MemberSummary, id::Name};

/// The EVENT type with which a client opts in or out.
const ENABLE: &str = "message_updates.enable";
/// The EVENT type of the response.
pub(crate) const READY: &str = "message_updates.ready";
/// The EVENT type of [`Notification::Updated`].
const UPDATED: &str = "message_updated";
/// The EVENT type of [`Notification::Changes`] and [`SyncFeed::Chat`].
const CHANGES: &str = "message_changes";
/// The EVENT type of [`Notification::Members`].
const MEMBERS: &str = "members_changed";
/// The EVENT type of [`Notification::Typing`].
const TYPING: &str = "typing";

/// The size limit in bytes for the data of an opt-in.
const OPT_IN_SIZE_MAX: usize = 1 << 10;

/// The notifications that a session gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Updates {
    /// Only commands.
    #[default]
    Off,
    /// Commands and `message_updated`.
    Versions,
    /// Only the events of [`is_change_event`].
    Changes,
}

/// Those without an [event type](Self::event_type) are command messages.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notification<'a> {
    Changes(ChangeData<'a>),
    Updated {
        message_id: i64,
        seq: u64,
        version: u64,
    },
    Revoke {
        message_id: i64,
    },
    Sync(SyncFeed),
    Erase {
        floor: u64,
    },
    Members(MemberSummary),
    /// The typing user does not get it.
    Typing(&'a Name),
}

/// Whether a notification with this EVENT type is for [`Updates::Changes`].
pub(crate) fn is_change_event(event_type: &str) -> bool {
    matches!(event_type, CHANGES | MEMBERS | TYPING)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SyncFeed {
    Extras,
    Reactions,
    Pins,
    Settings,
    /// The whole chat: a change event without messages.
    Chat,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeData<'a> {
    pub(crate) counter: u64,
    /// A JSON array.
    pub(crate) messages: &'a str,
    /// The recipients who must not get it. Sorted.
    pub(crate) excluded: &'a [Name],
}

impl Notification<'_> {
    pub(crate) fn event_type(self) -> Option<&'static str> {
        match self {
            Self::Changes(_) | Self::Sync(SyncFeed::Chat) => Some(CHANGES),
            Self::Updated { .. } => Some(UPDATED),
            Self::Members(_) => Some(MEMBERS),
            Self::Typing(_) => Some(TYPING),
            Self::Revoke { .. } | Self::Sync(_) | Self::Erase { .. } => None,
        }
    }

    pub(crate) fn is_change_event(self) -> bool {
        self.event_type().is_some_and(is_change_event)
    }

    fn excluded(&self) -> &[Name] {
        match self {
            Self::Changes(data) => data.excluded,
            Self::Typing(uid) => std::slice::from_ref(uid),
            Self::Updated { .. }
            | Self::Revoke { .. }
            | Self::Sync(_)
            | Self::Erase { .. }
            | Self::Members(_) => &[],
        }
    }

    /// Encodes the EVENT's data or the command's payload. Excluded users precede the data, one JSON
    /// string per line, for [`split_excluded`].
    pub(crate) fn encode(self, channel_id: &str, channel_type: u8) -> Vec<u8> {
        let (command, fields) = match self {
            Self::Changes(ChangeData { counter, messages, .. }) => {
                (None, format!(r#","change_counter":{counter},"messages":{messages}"#))
            }
            Self::Sync(SyncFeed::Chat) => (None, String::new()),
            Self::Updated { message_id, seq, version } => (
                None,
                format!(
                    r#","message_id":"{message_id}","message_seq":"{seq}","version":"{version}""#
                ),
            ),
            Self::Revoke { message_id } => {
                (Some("messageRevoke"), format!(r#","message_id":"{message_id}""#))
            }
            Self::Sync(SyncFeed::Extras) => (Some("syncMessageExtra"), String::new()),
            Self::Sync(SyncFeed::Reactions) => (Some("syncMessageReaction"), String::new()),
            Self::Sync(SyncFeed::Pins) => (Some("syncPinnedMessage"), String::new()),
            Self::Sync(SyncFeed::Settings) => (Some("syncConversationSettings"), String::new()),
            Self::Members(MemberSummary { version, count }) => {
                (None, format!(r#","member_count":{count},"members_version":{version}"#))
            }
            Self::Typing(uid) => (None, format!(r#","uid":{}"#, serde_json::Value::from(&**uid))),
            // The SDKs spell it this way.
            Self::Erase { .. } => (Some("messageEerase"), r#","erase_type":"all""#.to_owned()),
        };
        let mut out = Vec::with_capacity(96 + channel_id.len() + fields.len());
        for uid in self.excluded() {
            string(&mut out, uid);
            put(&mut out, "\n");
        }
        if let Some(command) = command {
            put(&mut out, r#"{"type":99,"cmd":"#);
            string(&mut out, command);
            put(&mut out, r#","param":"#);
        }
        put(&mut out, r#"{"channel_id":"#);
        string(&mut out, channel_id);
        put(&mut out, r#","channel_type":"#);
        number(&mut out, channel_type);
        put(&mut out, &fields);
        put(&mut out, if command.is_some() { "}}" } else { "}" });
        out
    }
}

/// Separates a change event's data from the sorted uids that must not get it. `None` if it is
/// malformed.
pub(crate) fn split_excluded(payload: &Bytes) -> Option<(Vec<String>, Bytes)> {
    let mut lines = payload.split(|byte| *byte == b'\n');
    let data = payload.slice_ref(lines.next_back()?);
    let uids = lines.map(|line| serde_json::from_slice(line).ok()).collect::<Option<_>>()?;
    Some((uids, data))
}

/// What a client's EVENT asks for; `None` for any other or invalid one.
pub(crate) fn decode_opt_in(kind: &str, data: &[u8]) -> Option<Updates> {
    if kind != ENABLE || data.len() > OPT_IN_SIZE_MAX {
        return None;
    }
    let data: serde_json::Value = serde_json::from_slice(data).ok()?;
    let wants_changes = data.get("changes").is_some_and(|changes| changes == true);
    Some(match data.get("enabled")?.as_bool()? {
        false => Updates::Off,
        true if wants_changes => Updates::Changes,
        true => Updates::Versions,
    })
}

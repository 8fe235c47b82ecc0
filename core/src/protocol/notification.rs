//! The JSON of change notifications and their opt-in
//! (docs/reference/client-protocol.md#change-notifications).

use super::jsonrpc::encode::{number, put, string};

/// The EVENT type with which a client opts in or out.
const ENABLE: &str = "message_updates.enable";
/// The EVENT type of the response.
pub(crate) const READY: &str = "message_updates.ready";
/// The EVENT type of [`Notification::Updated`].
pub(crate) const UPDATED: &str = "message_updated";

/// The size limit in bytes for the data of an opt-in.
const OPT_IN_SIZE_MAX: usize = 1 << 10;

/// `Updated` is an EVENT; the others are command messages.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notification {
    Updated { message_id: i64, seq: u64, version: u64 },
    Revoke { message_id: i64 },
    Sync(SyncFeed),
    Erase { floor: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SyncFeed {
    Extras,
    Reactions,
    Pins,
}

impl Notification {
    /// Encodes the EVENT's data or the command's payload.
    pub(crate) fn encode(self, channel_id: &str, channel_type: u8) -> Vec<u8> {
        let (command, fields) = match self {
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
            // The SDKs spell it this way.
            Self::Erase { .. } => (Some("messageEerase"), r#","erase_type":"all""#.to_owned()),
        };
        let mut out = Vec::with_capacity(96 + channel_id.len() + fields.len());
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

/// Whether a client's EVENT enables or disables [`UPDATED`]; `None` for any other or invalid one.
pub(crate) fn decode_opt_in(kind: &str, data: &[u8]) -> Option<bool> {
    if kind != ENABLE || data.len() > OPT_IN_SIZE_MAX {
        return None;
    }
    serde_json::from_slice::<serde_json::Value>(data).ok()?.get("enabled")?.as_bool()
}

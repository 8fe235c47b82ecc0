//! Reads rows, lists and messages from a server. Source and target use the same code, so any
//! difference is in the data.

use jindou_core::model::{channel_info::kind, id::person_channel};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;

use super::client::{ImportError, RetryingClient, encoded};

/// Rows per page of a manager listing.
const ROWS_PER_PAGE: usize = 200;
/// Large, because v2 scans from the start for every page.
const CONVERSATIONS_PER_PAGE: usize = 5000;
const MESSAGES_PER_PAGE: usize = 200;
/// The reserved uid used to read the history of non-person channels.
const READER: &str = "____import";

/// The source or target server.
pub(super) struct ServerReader {
    /// The public API.
    pub(super) api: RetryingClient,
    /// The manager API for listings; `None`: use the public API.
    pub(super) manager: Option<RetryingClient>,
}

/// A row paginated by creation time.
pub(super) trait CreatedAt {
    /// Unix ns.
    fn created_at(&self) -> i64;
}

#[derive(Deserialize)]
pub(super) struct UserRow {
    pub(super) uid: String,
    #[serde(default)]
    created_at: i64,
}

/// The placeholder for a redacted token.
pub(super) const HIDDEN_TOKEN: &str = "******";

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct DeviceRow {
    pub(super) uid: String,
    pub(super) device_flag: u64,
    #[serde(default)]
    pub(super) device_level: u8,
    #[serde(default)]
    pub(super) token: String,
    #[serde(default, skip_serializing)]
    created_at: i64,
}

#[derive(Deserialize)]
pub(super) struct ChannelRow {
    pub(super) channel_id: String,
    pub(super) channel_type: u8,
    #[serde(default)]
    pub(super) ban: u8,
    #[serde(default)]
    pub(super) disband: u8,
    #[serde(default)]
    pub(super) last_message_seq: u64,
    #[serde(default)]
    created_at: i64,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct ConversationRow {
    pub(super) uid: String,
    pub(super) channel_id: String,
    pub(super) channel_type: u8,
    pub(super) readed_to_msg_seq: u64,
    #[serde(default)]
    pub(super) created_at: i64,
    #[serde(default)]
    pub(super) updated_at: i64,
}

#[derive(Clone, Default, Deserialize, Serialize)]
struct Header {
    #[serde(default)]
    red_dot: u8,
    #[serde(default)]
    sync_once: u8,
}

/// The message fields that are copied and compared.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct MessageRow {
    #[serde(default)]
    header: Header,
    #[serde(default)]
    setting: u8,
    message_id: i64,
    #[serde(default)]
    client_msg_no: String,
    pub(super) message_seq: u64,
    #[serde(default)]
    from_uid: String,
    #[serde(default)]
    topic: String,
    #[serde(default)]
    expire: u32,
    timestamp: i64,
    #[serde(default)]
    pub(super) payload: Option<String>,
}

impl CreatedAt for UserRow {
    fn created_at(&self) -> i64 {
        self.created_at
    }
}

impl CreatedAt for DeviceRow {
    fn created_at(&self) -> i64 {
        self.created_at
    }
}

impl CreatedAt for ChannelRow {
    fn created_at(&self) -> i64 {
        self.created_at
    }
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(default)]
    more: u8,
    /// Go encodes a nil slice as `null`.
    data: Option<Vec<T>>,
    /// Read errors reported by a Jindou node.
    #[serde(default)]
    errors: Vec<String>,
}

/// The names of a channel's lists.
pub(super) const LISTS: [&str; 3] = ["subscribers", "denylist", "allowlist"];

/// The login uid and channel ID with which to read a channel's history. `None` if it cannot be
/// addressed, since v2 derives the stored ID of a person channel from both uids.
pub(super) fn reader_of(id: &str, channel_type: u8) -> Option<(&str, &str)> {
    if channel_type != kind::PERSON {
        return Some((READER, id));
    }
    let (reader, peer) = id.split_once('@')?;
    (person_channel(reader, peer) == id).then_some((reader, peer))
}

impl ServerReader {
    fn manager(&self) -> &RetryingClient {
        self.manager.as_ref().unwrap_or(&self.api)
    }

    /// Calls `f` for every row of a listing, newest first.
    fn each<T: CreatedAt + DeserializeOwned>(
        &self,
        path: &str,
        mut f: impl FnMut(T) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let mut offset = 0;
        loop {
            let mut target = format!("{path}?limit={ROWS_PER_PAGE}");
            if offset != 0 {
                target = format!("{target}&offset_created_at={offset}");
            }
            let page: Page<T> = self.manager().get(&target)?;
            if let Some(error) = page.errors.first() {
                return Err(ImportError::Request(format!("GET {target}: {error}")));
            }
            let rows = page.data.unwrap_or_default();
            let last = rows.last().map(CreatedAt::created_at);
            for row in rows {
                f(row)?;
            }
            match last {
                Some(_) if page.more == 0 => return Ok(()),
                None => return Ok(()),
                Some(last) if last > 0 && (offset == 0 || last < offset) => offset = last,
                Some(last) => {
                    let message = format!("GET {target}: pagination does not advance after {last}");
                    return Err(ImportError::Request(message));
                }
            }
        }
    }

    pub(super) fn users(
        &self,
        f: impl FnMut(UserRow) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        self.each("/cluster/users", f)
    }

    pub(super) fn devices(
        &self,
        f: impl FnMut(DeviceRow) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        self.each("/cluster/devices", f)
    }

    /// Channels with flags.
    pub(super) fn channels(
        &self,
        f: impl FnMut(ChannelRow) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        self.each("/cluster/channels", f)
    }

    /// Channels that messages were ever sent to or read from, node by node.
    pub(super) fn used_channels(
        &self,
        mut f: impl FnMut(ChannelRow) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        #[derive(Deserialize)]
        struct Node {
            id: u64,
        }

        let nodes: Page<Node> = self.manager().get("/cluster/nodes")?;
        for node in nodes.data.unwrap_or_default() {
            self.each(&format!("/cluster/nodes/{}/channels", node.id), &mut f)?;
        }
        Ok(())
    }

    /// Every conversation.
    pub(super) fn conversations(
        &self,
        mut f: impl FnMut(Vec<ConversationRow>) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        for page in 1_u64.. {
            let target = format!(
                "/cluster/conversations?limit={CONVERSATIONS_PER_PAGE}&current_page={page}"
            );
            let page: Page<ConversationRow> = self.manager().get(&target)?;
            let mut rows = page.data.unwrap_or_default();
            if rows.is_empty() {
                break;
            }
            for row in &mut rows {
                row.created_at = row.created_at.max(0);
                row.updated_at = row.updated_at.max(0);
            }
            // Skip conversations whose history is not copied: future command messages would count
            // as already read.
            rows.retain(|row| {
                !row.uid.trim().is_empty() && reader_of(&row.channel_id, row.channel_type).is_some()
            });
            f(rows)?;
        }
        Ok(())
    }

    /// The conversations of the given users (Jindou only).
    pub(super) fn conversations_of(
        &self,
        uids: &[String],
    ) -> Result<Vec<ConversationRow>, ImportError> {
        self.api.post("/migrate/conversations/read", &json!({ "uids": uids }))
    }

    pub(super) fn list(
        &self,
        id: &str,
        channel_type: u8,
        list: &str,
    ) -> Result<Vec<String>, ImportError> {
        let path = format!("/cluster/channels/{}/{channel_type}/{list}", encoded(id));
        let uids: Option<Vec<String>> = self.manager().get(&path)?;
        let mut uids = uids.unwrap_or_default();
        uids.retain(|uid| !uid.trim().is_empty());
        Ok(uids)
    }

    pub(super) fn system_accounts(&self) -> Result<Vec<String>, ImportError> {
        let uids: Option<Vec<String>> = self.api.get("/user/systemuids")?;
        Ok(uids.unwrap_or_default())
    }

    /// The last seq of a channel (Jindou only).
    pub(super) fn last_seq(&self, id: &str, channel_type: u8) -> Result<u64, ImportError> {
        #[derive(Deserialize)]
        struct Last {
            message_seq: u64,
        }

        let id = encoded(id);
        let path = format!("/channel/max_message_seq?channel_id={id}&channel_type={channel_type}");
        let last: Last = self.api.get(&path)?;
        Ok(last.message_seq)
    }

    /// Reads a channel's messages in pages, starting at `next`. An oversized or invalid page is
    /// retried with a smaller limit.
    pub(super) fn messages(
        &self,
        (id, channel_type): (&str, u8),
        mut next: u64,
        mut f: impl FnMut(Vec<MessageRow>) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        #[derive(Deserialize)]
        struct History {
            messages: Option<Vec<MessageRow>>,
        }

        let Some((reader, shown)) = reader_of(id, channel_type) else {
            return Ok(());
        };
        let mut limit = MESSAGES_PER_PAGE;
        loop {
            let body = json!({
                "login_uid": reader, "channel_id": shown, "channel_type": channel_type,
                "start_message_seq": next, "end_message_seq": 0, "limit": limit, "pull_mode": 1,
                "event_summary_mode": "basic",
            });
            let page: History = match self.api.post("/channel/messagesync", &body) {
                Ok(page) => page,
                Err(ImportError::Request(_)) if limit > 1 => {
                    limit /= 8;
                    limit = limit.max(1);
                    continue;
                }
                Err(error) => return Err(error),
            };
            let mut messages = page.messages.unwrap_or_default();
            if messages.is_empty() {
                return Ok(());
            }
            for message in &mut messages {
                if message.message_seq != next {
                    return Err(ImportError::Request(format!(
                        "channel {id:?} of type {channel_type}: message {next} is missing, the next seq is {}",
                        message.message_seq
                    )));
                }
                next += 1;
                // System messages appear with either this sender or an empty one.
                if message.from_uid == "____system" {
                    message.from_uid.clear();
                }
            }
            f(messages)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn person_channel_is_read_as_participant() {
        let stored = person_channel("ann", "bob");
        let (reader, peer) = reader_of(&stored, 1).unwrap_or_default();
        assert_eq!(person_channel(reader, peer), stored);
        assert_eq!(reader_of("g", 2), Some((READER, "g")));
        assert_eq!(reader_of("ann", 1), None, "a personal channel has no messages");
        let mut reversed: Vec<&str> = stored.split('@').collect();
        reversed.reverse();
        assert_eq!(reader_of(&reversed.join("@"), 1), None);
    }
}

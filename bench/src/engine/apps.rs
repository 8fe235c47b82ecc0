//! What the sync client would cache for each user of one thread, and the syncs that pushes cause
//! (api/web/src/client/sync.ts). The event loop applies pushes, and other threads send the requests.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use base64_simd::STANDARD;
use jindou_core::{model::channel_info::kind, protocol::jsonrpc::RpcRecv};
use serde::Deserialize;
use serde_json::{Value, json};

/// A client syncs a chat after this many messages, so that its cursor stays valid.
const PUSHES_PER_SYNC: usize = 100;
/// Messages of a chat that a client requests, and that one receipt names at most.
pub(crate) const PAGE: usize = 30;

/// A chat as its user names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct ChatId {
    pub(crate) channel_id: String,
    pub(crate) channel_type: u8,
}

/// A user's own message.
#[derive(Debug)]
pub(crate) struct OwnMessage {
    pub(crate) chat: ChatId,
    pub(crate) message_id: String,
    pub(crate) client_msg_no: String,
    /// Index into the run's payload sizes.
    pub(crate) payload: usize,
    /// In ns.
    pub(crate) sent_at: u64,
}

#[derive(Debug, Default)]
struct Chat {
    cursor: Option<String>,
    is_listed: bool,
    last_seq: u32,
    /// The IDs of the newest unread messages.
    unread: VecDeque<String>,
    /// The messages that have changed since the cursor.
    changed: BTreeSet<u32>,
}

/// One user's client.
#[derive(Debug, Default)]
pub(crate) struct App {
    chats: BTreeMap<ChatId, Chat>,
    /// The chats with unread messages, the longest waiting first.
    unread: VecDeque<ChatId>,
    /// The chats that the next sync names.
    stale: BTreeSet<ChatId>,
    /// The chat and ID of the last message from someone else.
    pub(crate) received: Option<(ChatId, String)>,
    pub(crate) sent: Option<OwnMessage>,
}

/// The fields of a response of `/sync` that decide about later requests.
#[derive(Debug, Deserialize)]
pub(crate) struct SyncResponse {
    chats: Vec<Update>,
    pub(crate) more: bool,
}

#[derive(Debug, Deserialize)]
struct Update {
    channel_id: String,
    channel_type: u8,
    state: String,
    cursor: Option<String>,
    #[serde(default)]
    last_msg_seq: u32,
}

/// The data of a change event or a stream event.
#[derive(Debug, Deserialize)]
struct EventData {
    channel_id: String,
    channel_type: u8,
    from_uid: Option<String>,
    messages: Option<Vec<Change>>,
}

#[derive(Debug, Deserialize)]
struct Change {
    message_seq: u32,
}

/// The parameters of a command from the server.
#[derive(Debug, Deserialize)]
struct Notification {
    #[serde(flatten)]
    chat: ChatId,
    readed_to_msg_seq: Option<u32>,
    #[serde(default)]
    unread: u32,
}

/// A connection that needs a sync, and since when in ns.
pub(crate) type DueSync = (usize, u64);

/// The clients of one thread, by connection.
#[derive(Debug)]
pub(crate) struct Apps {
    apps: Vec<Mutex<App>>,
    due: flume::Sender<DueSync>,
    /// Events that carried changes.
    pub(crate) change_count: AtomicU64,
}

impl App {
    /// Opens the chat that has waited longest, and returns the IDs of its unread messages.
    pub(crate) fn read_next(&mut self) -> Option<(ChatId, VecDeque<String>)> {
        let id = self.unread.pop_front()?;
        let message_ids = std::mem::take(&mut self.chats.get_mut(&id)?.unread);
        Some((id, message_ids))
    }

    pub(crate) fn take_stale(&mut self) -> BTreeSet<ChatId> {
        std::mem::take(&mut self.stale)
    }

    /// The body of a `/sync` of these chats, or of all.
    pub(crate) fn sync_request(&self, named: Option<&BTreeSet<ChatId>>) -> Value {
        let ids: Vec<&ChatId> = match named {
            Some(ids) => ids.iter().collect(),
            None => self.chats.keys().collect(),
        };
        let chats = ids.into_iter().map(|id| {
            let cursor = self.chats.get(id).and_then(|chat| chat.cursor.as_ref());
            json!({ "channel_id": id.channel_id, "channel_type": id.channel_type, "cursor": cursor })
        });
        json!({ "chats": Value::from_iter(chats), "msg_count": PAGE, "named_only": named.is_some() })
    }

    /// Stores the cursors. Fails if a chat was unavailable.
    pub(crate) fn apply(&mut self, response: SyncResponse) -> anyhow::Result<()> {
        for Update { channel_id, channel_type, state, cursor, last_msg_seq } in response.chats {
            anyhow::ensure!(state != "unavailable", "/sync: {channel_id} is unavailable");
            let chat = self.chats.entry(ChatId { channel_id, channel_type }).or_default();
            (chat.cursor, chat.is_listed) = (cursor, state == "listed");
            chat.last_seq = chat.last_seq.max(last_msg_seq);
            chat.changed.clear();
        }
        Ok(())
    }

    /// Adds a message to its chat, and returns whether that needs a sync.
    fn append(&mut self, id: &ChatId, seq: u32, phase: usize) -> bool {
        let chat = self.chats.entry(id.clone()).or_default();
        if seq <= chat.last_seq {
            return false;
        }
        let has_gap = seq - chat.last_seq > 1;
        chat.last_seq = seq;
        has_gap || !chat.is_listed || seq as usize % PUSHES_PER_SYNC == phase % PUSHES_PER_SYNC
    }

    /// Records a change event, and returns whether that needs a sync.
    fn change(&mut self, id: &ChatId, changes: &[Change], phase: usize) -> bool {
        let Some(chat) = self.chats.get_mut(id) else { return false };
        chat.changed.extend(changes.iter().map(|change| change.message_seq));
        chat.changed.len() > PUSHES_PER_SYNC.midpoint(phase % PUSHES_PER_SYNC)
    }

    fn add_unread(&mut self, id: &ChatId, message_id: &str) {
        let unread = &mut self.chats.entry(id.clone()).or_default().unread;
        if unread.is_empty() {
            self.unread.push_back(id.clone());
        } else if unread.len() == PAGE {
            unread.pop_front();
        }
        unread.push_back(message_id.to_owned());
    }
}

impl Apps {
    pub(crate) fn new(count: usize) -> (Self, flume::Receiver<DueSync>) {
        let (due, receiver) = flume::unbounded();
        let apps = (0..count).map(|_| Mutex::default()).collect();
        (Self { apps, due, change_count: AtomicU64::new(0) }, receiver)
    }

    pub(crate) fn get(&self, conn_id: usize) -> Option<MutexGuard<'_, App>> {
        Some(self.apps.get(conn_id)?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Applies a message or a command. `now` is in ns.
    pub(crate) fn on_recv(&self, conn_id: usize, recv: &RpcRecv, now: u64) {
        if recv.header.sync_once {
            let Some(Notification { chat, readed_to_msg_seq, unread }) = notification(recv) else {
                return;
            };
            let last_seq = self.get(conn_id).and_then(|app| Some(app.chats.get(&chat)?.last_seq));
            // A read position is applied if the client has the same last message.
            if readed_to_msg_seq.is_none_or(|position| position.checked_add(unread) != last_seq) {
                self.request_sync(conn_id, chat, now);
            }
            return;
        }
        let Some(mut app) = self.get(conn_id) else { return };
        let id = ChatId { channel_id: recv.channel_id.clone(), channel_type: recv.channel_type };
        let needs_sync = app.append(&id, recv.message_seq, conn_id);
        app.add_unread(&id, &recv.message_id);
        app.received = Some((id.clone(), recv.message_id.clone()));
        drop(app);
        if needs_sync {
            self.request_sync(conn_id, id, now);
        }
    }

    /// Applies the acknowledgement of the user's own message.
    pub(crate) fn on_sent(&self, conn_id: usize, message: OwnMessage, seq: u32) {
        let Some(mut app) = self.get(conn_id) else { return };
        let (id, now) = (message.chat.clone(), message.sent_at);
        let needs_sync = app.append(&id, seq, conn_id);
        app.sent = Some(message);
        drop(app);
        if needs_sync {
            self.request_sync(conn_id, id, now);
        }
    }

    /// Applies an event of this type. `data` is JSON, and `now` is in ns.
    pub(crate) fn on_event(&self, conn_id: usize, event_type: &str, data: &str, now: u64) {
        if event_type == "stream.delta" {
            return;
        }
        let Ok(EventData { channel_id, channel_type, from_uid, messages }) =
            serde_json::from_str(data)
        else {
            return;
        };
        // In a person channel, a stream event names the recipient.
        let channel_id = from_uid.filter(|_| channel_type == kind::PERSON).unwrap_or(channel_id);
        let id = ChatId { channel_id, channel_type };
        let needs_sync = messages.is_none_or(|changes| {
            self.change_count.fetch_add(1, Relaxed);
            self.get(conn_id).is_some_and(|mut app| app.change(&id, &changes, conn_id))
        });
        if needs_sync {
            self.request_sync(conn_id, id, now);
        }
    }

    /// Adds a chat to the user's next sync, and queues that unless it is already waiting.
    fn request_sync(&self, conn_id: usize, id: ChatId, now: u64) {
        let Some(mut app) = self.get(conn_id) else { return };
        if app.stale.is_empty() {
            // Nobody receives once the run has ended.
            let _ = self.due.send((conn_id, now));
        }
        app.stale.insert(id);
    }
}

fn notification(recv: &RpcRecv) -> Option<Notification> {
    #[derive(Deserialize)]
    struct Command {
        param: Notification,
    }

    let payload = STANDARD.decode_to_vec(recv.payload.as_deref()?).ok()?;
    serde_json::from_slice(&payload).ok().map(|command: Command| command.param)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const CONN_ID: usize = 7;

    fn message(seq: u32) -> RpcRecv {
        let message_id = seq.to_string();
        let channel_id = "g".to_owned();
        RpcRecv { channel_id, channel_type: 2, message_seq: seq, message_id, ..RpcRecv::default() }
    }

    /// Runs the due syncs against a server that lists every chat, and returns their requests.
    fn sync(apps: &Apps, due: &flume::Receiver<DueSync>) -> Vec<Value> {
        let run = |(conn_id, _)| {
            let mut app = apps.get(conn_id).unwrap();
            let named = app.take_stale();
            let request = app.sync_request(Some(&named));
            let update = |ChatId { channel_id, channel_type }| {
                let (state, cursor) = ("listed".to_owned(), Some("c".to_owned()));
                Update { channel_id, channel_type, state, cursor, last_msg_seq: 0 }
            };
            let chats = named.into_iter().map(update).collect();
            app.apply(SyncResponse { chats, more: false }).unwrap();
            request
        };
        due.try_iter().map(run).collect()
    }

    #[test]
    fn messages_cause_a_sync_only_if_new_late_or_the_hundredth() {
        let (apps, due) = Apps::new(CONN_ID + 1);
        let synced = (1..=150).chain([152, 151, 153]).filter(|seq| {
            apps.on_recv(CONN_ID, &message(*seq), 0);
            !sync(&apps, &due).is_empty()
        });
        assert_eq!(Vec::from_iter(synced), [1, 7, 107, 152]);
        let mut app = apps.get(CONN_ID).unwrap();
        assert_eq!(app.read_next().unwrap().1.len(), PAGE);
        assert!(app.read_next().is_none());
    }

    #[test]
    fn many_changed_messages_cause_a_sync() {
        let (apps, due) = Apps::new(1);
        apps.on_recv(0, &message(1), 0);
        sync(&apps, &due);
        let synced = (1..=120).filter(|seq| {
            let changes = [json!({ "message_seq": seq })];
            let event = json!({ "channel_id": "g", "channel_type": 2, "messages": changes });
            apps.on_event(0, "message_changes", &event.to_string(), 0);
            !sync(&apps, &due).is_empty()
        });
        assert_eq!(Vec::from_iter(synced), [51, 102]);
    }

    #[test]
    fn events_without_changes_share_one_sync() {
        let (apps, due) = Apps::new(1);
        let stream = r#"{"channel_id":"me","channel_type":1,"from_uid":"bot"}"#;
        apps.on_event(0, "stream.delta", stream, 0);
        apps.on_event(
            0,
            "message_changes",
            r#"{"channel_id":"h","channel_type":2,"messages":[]}"#,
            0,
        );
        assert_eq!((due.len(), apps.change_count.load(Relaxed)), (0, 1));
        apps.on_event(0, "stream.finish", stream, 0);
        apps.on_event(0, "message_changes", r#"{"channel_id":"g","channel_type":2}"#, 0);
        let chats = [("bot", 1), ("g", 2)]
            .map(|(id, kind)| json!({ "channel_id": id, "channel_type": kind, "cursor": null }));
        let expected = json!({ "chats": chats, "msg_count": PAGE, "named_only": true });
        assert_eq!(sync(&apps, &due), [expected]);
    }
}

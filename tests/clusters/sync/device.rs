//! The client's algorithm of docs/reference/sync.md, and its comparison with the older routes.

use std::collections::BTreeMap;

use jindou_testkit::{api::Api, eventually};
use serde_json::{Value, json};

pub type ChatId = (String, u64);

/// Adds the user and the chat to a body.
pub fn body(uid: &str, (id, kind): &ChatId, mut fields: Value) -> Value {
    let common = json!({"uid": uid, "login_uid": uid, "from_uid": uid, "channel_id": id, "channel_type": kind});
    fields.as_object_mut().unwrap().extend(common.as_object().unwrap().clone());
    fields
}

/// Retries during a failover.
pub fn post(api: &Api, path: &str, body: &Value) -> Value {
    eventually(&format!("{path} {body}"), || api.try_post_json(path, body).ok())
}

pub fn list(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}

fn id_of(chat: &Value) -> ChatId {
    (chat["channel_id"].as_str().unwrap().into(), chat["channel_type"].as_u64().unwrap())
}

fn by_seq(messages: &Value) -> BTreeMap<u64, Value> {
    list(messages).into_iter().map(|it| (it["message_seq"].as_u64().unwrap(), it)).collect()
}

/// The `conversation.userMaxCount` of these tests.
const CHATS_MAX: usize = 3;

#[derive(Default)]
pub struct Device {
    pub uid: &'static str,
    pub chats: BTreeMap<ChatId, (Value, BTreeMap<u64, Value>)>,
    /// The cached messages that a sync has replaced.
    pub update_count: usize,
}

fn floor_of(chat: &Value) -> u64 {
    chat["offset_msg_seq"].as_u64().unwrap()
}

impl Device {
    pub fn request(&self) -> Value {
        let chats = self.chats.iter().map(|((id, kind), (chat, _))| {
            json!({"channel_id": id, "channel_type": kind, "cursor": chat["cursor"]})
        });
        json!({"uid": self.uid, "msg_count": 3, "chats": Value::from_iter(chats)})
    }

    /// Returns whether the device is up to date.
    pub fn sync_once(&mut self, api: &Api) -> bool {
        let response = post(api, "/sync", &self.request());
        for chat in list(&response["chats"]) {
            if chat["state"] == "gone" {
                self.chats.remove(&id_of(&chat));
            } else if let Some(floor) = chat["offset_msg_seq"].as_u64() {
                let (fields, messages) = self.chats.entry(id_of(&chat)).or_default();
                messages.retain(|seq, _| chat["reset"] == false && *seq > floor);
                let oldest = messages.keys().next().copied().unwrap_or(0);
                for (seq, message) in by_seq(&chat["messages"]).split_off(&oldest) {
                    self.update_count += usize::from(messages.insert(seq, message).is_some());
                }
                *fields = chat;
            }
        }
        response["more"] == false
            && list(&response["chats"]).iter().all(|it| it["state"] != "unavailable")
    }

    pub fn sync(&mut self, api: &Api) {
        eventually("a complete sync", || self.sync_once(api).then_some(()));
    }

    /// Compares the cached list with `/conversation/sync`, which omits groups without a visible message.
    fn check_list(&self, api: &Api) {
        let uid = self.uid;
        let listed = list(&post(api, "/conversation/sync", &json!({"uid": uid, "msg_count": 1})));
        let cached = self.chats.values().map(|(chat, _)| chat).filter(|it| it["state"] == "listed");
        let (new_groups, others): (Vec<_>, Vec<_>) = cached.partition(|it| {
            it["channel_type"] == 2 && it["last_msg_seq"].as_u64() <= Some(floor_of(it))
        });
        let displaced =
            if new_groups.len() + others.len() == CHATS_MAX { new_groups.len() } else { 0 };
        let context = format!("{uid}: {listed:?} {:?}", self.chats);
        assert!((others.len()..=others.len() + displaced).contains(&listed.len()), "{context}");
        for chat in others {
            let expected = listed.iter().find(|it| id_of(it) == id_of(chat));
            let expected = expected.unwrap_or_else(|| panic!("{context}"));
            for name in ["last_msg_seq", "readed_to_msg_seq", "unread", "timestamp"] {
                assert_eq!(chat[name], expected[name], "{uid}, {name}: {expected}");
            }
            if floor_of(chat) != floor_of(expected) {
                assert!(floor_of(chat) > floor_of(expected), "{context}");
                self.check_deletion(api, chat);
            }
        }
    }

    /// Only `/sync` reports a deletion as a floor. `/conversation/sync` omits the same messages.
    fn check_deletion(&self, api: &Api, chat: &Value) {
        let (uid, id) = (self.uid, &id_of(chat));
        let all = list(&post(api, "/conversation/sync", &json!({"uid": uid, "msg_count": 1_000})));
        let recents = by_seq(&all.iter().find(|it| id_of(it) == *id).unwrap()["recents"]);
        let history = post(api, "/channel/messagesync", &body(uid, id, json!({"limit": 1_000})));
        let visible = by_seq(&history["messages"]).split_off(&(floor_of(chat) + 1));
        assert_eq!(visible.keys().next(), recents.keys().next(), "{uid}: {chat}");
    }

    /// Compares the cache with the list and the history, and pages back by one message.
    pub fn check(&mut self, api: &Api) {
        let uid = self.uid;
        self.check_list(api);
        for (id, (chat, messages)) in &mut self.chats {
            let fields = json!({"limit": messages.len() + 1, "details": 1});
            let history = post(api, "/channel/messagesync", &body(uid, id, fields));
            let mut history = by_seq(&history["messages"]).split_off(&(floor_of(chat) + 1));
            let has_older = history.len() > messages.len().max(3);
            let older = has_older.then(|| history.pop_first()).flatten();
            assert_eq!(*messages, history, "{uid} in {id:?}");
            messages.extend(older);
        }
        let again = list(&post(api, "/sync", &self.request())["chats"]);
        assert!(again.iter().all(|chat| chat["state"] == "unavailable"), "{uid}: {again:?}");
    }
}

//! The message object of history and conversations (docs/reference/http-api.md#message-object).

use std::borrow::Cow;

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, SYSTEM_UID},
    message::{Message, flag},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Serialize, Serializer};

use crate::{
    backend::{
        ids::display_id,
        stream::json::{EventMeta, SyncHint},
        sync::details::ReactionJson,
    },
    json::{Base64, Quoted, is_zero},
};

/// A stored message.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Message")]
pub(crate) struct MessageJson<'a> {
    #[serde(skip)]
    message: &'a Message,
    header: Header,
    setting: u8,
    /// JavaScript rounds this number; use `message_idstr`.
    #[schemars(with = "i64")]
    message_id: Integer<i64>,
    message_idstr: Quoted,
    client_msg_no: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) end: u8,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) end_reason: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) error: &'a str,
    /// 1 if the message's stream has not ended, and has had no event for ten minutes.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) stalled: u8,
    /// Base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) stream_data: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) event_meta: Option<EventMeta<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) event_sync_hint: Option<SyncHint<'a>>,
    #[schemars(with = "u64")]
    message_seq: Integer<u64>,
    from_uid: &'a str,
    channel_id: &'a str,
    channel_type: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    topic: &'a str,
    expire: u32,
    timestamp: i64,
    payload: Base64<'a>,
    // Not a flattened `RevisionJson`, which would make the serializer escape every key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Quoted")]
    version: Option<Integer<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at_ms: Option<i64>,
    #[serde(skip_serializing_if = "is_zero")]
    revoke: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoker: Option<&'a str>,
    #[serde(skip_serializing_if = "is_zero")]
    is_deleted: u8,
    /// Sorted by emoji. Only from `/sync`, or with `details`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) reactions: Vec<ReactionJson<'a>>,
    /// 1 if it is pinned. Only from `/sync`, or with `details`.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) is_pinned: u8,
    /// The users other than the sender who have read it. Only from `/sync`, or with `details`.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) readed_count: u64,
}

/// The schema of [`MessageJson::with_quoted_ids`].
pub(crate) enum QuotedMessage {}

impl JsonSchema for QuotedMessage {
    fn schema_name() -> Cow<'static, str> {
        "UpdatedMessage".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = MessageJson::json_schema(generator);
        for pointer in ["/properties/message_id", "/properties/message_seq"] {
            if let Some(field) = schema.pointer_mut(pointer) {
                *field = generator.subschema_for::<Quoted>().to_value();
            }
        }
        schema
    }
}

/// The fields that only changed messages have.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "MessageRevision")]
pub(crate) struct RevisionJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Quoted")]
    version: Option<Integer<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at_ms: Option<i64>,
    #[serde(skip_serializing_if = "is_zero")]
    revoke: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoker: Option<&'a str>,
    #[serde(skip_serializing_if = "is_zero")]
    is_deleted: u8,
}

impl<'a> RevisionJson<'a> {
    pub(crate) fn new(message: &'a Message) -> Self {
        let Some(revision) = &message.revision else { return Self::default() };
        // Expiry and per-user deletion create no version.
        let has_version = revision.version > 0;
        Self {
            version: has_version.then_some(Integer::Quoted(revision.version)),
            updated_at_ms: has_version.then_some(revision.updated_ms),
            revoke: revision.revoker.is_some().into(),
            revoker: revision.revoker.as_deref(),
            is_deleted: revision.is_deleted.into(),
        }
    }
}

/// An integer as a JSON number or string.
enum Integer<T> {
    Plain(T),
    Quoted(T),
}

impl<T: Serialize + itoa::Integer + Copy> Serialize for Integer<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Plain(value) => value.serialize(serializer),
            Self::Quoted(value) => serializer.serialize_str(itoa::Buffer::new().format(*value)),
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageHeader")]
struct Header {
    no_persist: u8,
    red_dot: u8,
    sync_once: u8,
}

impl<'a> MessageJson<'a> {
    /// The representation is the same for every reader.
    pub(crate) fn new(message: &'a Message) -> Self {
        let from_uid = if &*message.from == SYSTEM_UID { "" } else { &message.from };
        Self::with_ids(message, from_uid, channel_id(message, from_uid))
    }

    /// The message as it was sent: a command names its base channel, and the system account appears
    /// as the sender (docs/develop/webhooks.md#msgoffline).
    pub(crate) fn as_sent(message: &'a Message) -> Self {
        let stored = &*message.channel.id;
        let base = stored.strip_suffix(COMMAND_SUFFIX).unwrap_or(stored);
        let sent_to = match (&message.display_channel_id, message.channel.kind) {
            (Some(shown), _) => shown,
            (None, kind::PERSON) => receiver(base, &message.from),
            (None, kind::TEMP) => stored,
            (None, _) => base,
        };
        Self::with_ids(message, &message.from, sent_to)
    }

    /// Names a person channel by the reader's peer instead of the receiver.
    pub(crate) fn for_peer(self, reader: &str) -> Self {
        Self { channel_id: peer_id(self.message, reader).unwrap_or(self.channel_id), ..self }
    }

    /// Writes `message_id` and `message_seq` as strings.
    pub(crate) fn with_quoted_ids(self) -> Self {
        Self {
            message_id: Integer::Quoted(self.message.id),
            message_seq: Integer::Quoted(self.message.seq),
            ..self
        }
    }

    fn with_ids(message: &'a Message, from_uid: &'a str, channel_id: &'a str) -> Self {
        let has = |flag: u8| u8::from(message.flags & flag != 0);
        let RevisionJson { version, updated_at_ms, revoke, revoker, is_deleted } =
            RevisionJson::new(message);
        Self {
            message,
            header: Header {
                no_persist: has(flag::NO_PERSIST),
                red_dot: has(flag::RED_DOT),
                sync_once: has(flag::SYNC_ONCE),
            },
            setting: message.setting,
            message_id: Integer::Plain(message.id),
            message_idstr: Quoted(message.id),
            client_msg_no: &message.client_msg_no,
            end: 0,
            end_reason: 0,
            error: "",
            stalled: 0,
            stream_data: String::new(),
            event_meta: None,
            event_sync_hint: None,
            message_seq: Integer::Plain(message.seq),
            from_uid,
            channel_id,
            channel_type: message.channel.kind,
            topic: &message.topic,
            expire: message.expire,
            timestamp: message.timestamp,
            payload: Base64(&message.payload),
            version,
            updated_at_ms,
            revoke,
            revoker,
            is_deleted,
            reactions: Vec::new(),
            is_pinned: 0,
            readed_count: 0,
        }
    }
}

/// A low estimate of a message's JSON size.
pub(crate) fn size(message: &Message) -> usize {
    let names: [&str; _] =
        [&message.client_msg_no, &message.from, &message.channel.id, &message.topic];
    let names: usize = names.iter().map(|name| name.len()).sum();
    let revision = message.revision.as_ref();
    let revision = revision.map_or(0, |it| 64 + it.revoker.as_deref().map_or(0, str::len));
    320 + names + revision + message.payload.len().div_ceil(3) * 4
}

/// The reader's peer; `None` outside person channels and for an empty reader.
pub(crate) fn peer_id<'a>(message: &'a Message, reader: &str) -> Option<&'a str> {
    let has_peer = message.channel.kind == kind::PERSON && !reader.is_empty();
    has_peer.then(|| display_id(reader, &message.channel))
}

/// For a person channel, the recipient: the last part of the stored ID that is not the sender.
/// Otherwise the stored ID.
fn channel_id<'a>(message: &'a Message, from_uid: &str) -> &'a str {
    let stored = &*message.channel.id;
    if message.channel.kind != kind::PERSON {
        return stored;
    }
    receiver(stored, from_uid)
}

fn receiver<'a>(stored: &'a str, from_uid: &str) -> &'a str {
    match stored.rsplit('@').find(|part| *part != from_uid) {
        Some(other) => other,
        // A message to oneself.
        None => stored.split('@').next().unwrap_or(stored),
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::{change::Revision, id::ChannelId};

    use super::*;
    use crate::{json::to_json, testing::message};

    fn check(from: &str, stored: &str, kind: u8, shown: &str) {
        let mut message = message(1, stored, kind);
        message.from = from.into();
        let json = MessageJson::new(&message);
        assert_eq!(json.channel_id, shown, "{from} in {stored}");
    }

    #[test]
    fn person_channels_show_the_receiver() {
        check("u1", "u2@u1", 1, "u2");
        check("u2", "u2@u1", 1, "u1");
        check("u", "u@u", 1, "u");
        check("____system", "u1@____system", 1, "____system");
        check("u1", "u1@u2____cmd", 1, "u2____cmd");
        check("u2", "u1@u2____cmd", 1, "u2____cmd");
    }

    #[test]
    fn other_channels_show_their_stored_id() {
        check("u1", "g1____cmd", 2, "g1____cmd");
        check("u", "u@bot", 11, "u@bot");
    }

    #[test]
    fn json_matches_documented_example() {
        let message = Message {
            id: 1_895_423_981_234_176_000,
            seq: 12,
            flags: flag::RED_DOT,
            timestamp: 1_735_689_600,
            payload: (&br#"{"type":1,"content":"hello"}"#[..]).into(),
            ..Message::new(ChannelId::new("u2@u1", 1), "u1", "4d1c8c4bd9c1417f9ed5ddf6f2a7be0b0")
        };
        assert_eq!(
            to_json(&MessageJson::new(&message)),
            r#"{"header":{"no_persist":0,"red_dot":1,"sync_once":0},"setting":0,"message_id":1895423981234176000,"message_idstr":"1895423981234176000","client_msg_no":"4d1c8c4bd9c1417f9ed5ddf6f2a7be0b0","message_seq":12,"from_uid":"u1","channel_id":"u2","channel_type":1,"expire":0,"timestamp":1735689600,"payload":"eyJ0eXBlIjoxLCJjb250ZW50IjoiaGVsbG8ifQ=="}"#
        );
    }

    #[test]
    fn revision_fields_follow_the_payload() {
        let edited = Revision { version: 2, updated_ms: 9, ..Revision::default() };
        let revoked = Revision { revoker: Some("b".into()), ..edited.clone() };
        for (revision, end) in [
            (edited, r#"=","version":"2","updated_at_ms":9}"#),
            (revoked, r#"=","version":"2","updated_at_ms":9,"revoke":1,"revoker":"b"}"#),
            (Revision { is_deleted: true, ..Revision::default() }, r#"=","is_deleted":1}"#),
        ] {
            let message = Message { revision: Some(Box::new(revision)), ..message(1, "g", 2) };
            let json = to_json(&MessageJson::new(&message));
            assert!(json.ends_with(end.as_bytes()), "{json:?}");
        }
    }

    #[test]
    fn nonempty_topic_is_included() {
        let mut message = message(1, "g", 2);
        message.topic = "<news>".into();
        message.flags = flag::SYNC_ONCE | flag::NO_PERSIST;
        let json = String::from_utf8(to_json(&MessageJson::new(&message)).to_vec());
        let json = json.unwrap_or_default();
        assert!(json.contains(r#""topic":"\u003cnews\u003e","expire""#), "{json}");
        assert!(json.contains(r#"{"no_persist":1,"red_dot":0,"sync_once":1}"#), "{json}");
    }
}

//! The bodies of webhooks (docs/develop/webhooks.md).

use std::{collections::BTreeMap, io::Write as _, ops::Not};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use jindou_core::model::{
    id::{Name, NodeId},
    message::{Message, SharedMessage},
    webhook_event::ChangeRecord,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::message::object::MessageJson,
    json::{Base64, Quoted, is_zero, to_json},
};

/// msg.notify: messages as history shows them.
pub fn notify_body(messages: &[SharedMessage]) -> Bytes {
    let messages: Vec<_> = messages.iter().map(|message| MessageJson::new(message)).collect();
    to_json(&messages)
}

/// user.onlinestatus: items as the core writes them.
pub fn status_body(items: &[Name]) -> Bytes {
    let items: Vec<&str> = items.iter().map(|item| &**item).collect();
    to_json(&items)
}

/// An item of the `msg.changed` webhook.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageChange")]
pub(crate) struct ChangeJson<'a> {
    change: u64,
    channel_id: &'a str,
    channel_type: u8,
    kind: &'static str,
    login_uid: &'a str,
    message_idstr: Quoted,
    message_seq: u64,
}

/// msg.changed: the changes, without their content.
pub fn changed_body(records: &[&ChangeRecord]) -> Bytes {
    to_json(&Vec::from_iter(records.iter().map(|record| ChangeJson {
        change: record.event.counter,
        channel_id: &record.channel.id,
        channel_type: record.channel.kind,
        kind: record.kind().unwrap_or_default(),
        login_uid: &record.event.actor,
        message_idstr: Quoted(record.event.message_id),
        message_seq: record.event.seq,
    })))
}

/// The body of the `msg.offline` webhook.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OfflineMessage")]
pub(crate) struct OfflineJson<'a> {
    #[serde(flatten)]
    message: MessageJson<'a>,
    to_uids: &'a [&'a str],
    #[serde(skip_serializing_if = "str::is_empty")]
    compress: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    compress_to_uids: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    source_id: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unread: BTreeMap<&'a str, u64>,
    /// The recipients who have muted the chat.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    muted_uids: Vec<&'a str>,
    /// Whether `muted_uids` is missing because it could not be read.
    #[serde(skip_serializing_if = "Not::not")]
    muted_unknown: bool,
}

/// msg.offline.
#[derive(Clone, Copy, Debug)]
pub struct OfflineEvent<'a> {
    /// The message, which is shown as it was sent.
    pub message: &'a Message,
    /// The recipients without a master session.
    pub uids: &'a [Name],
    /// Whether each recipient has muted the chat; `None` if that is unknown.
    pub muted: Option<&'a [bool]>,
    /// Each recipient's total unread count; empty if not computed.
    pub unread: &'a [Option<u64>],
    /// The node that emits the event.
    pub source: NodeId,
}

impl OfflineEvent<'_> {
    /// The request body. More than `compress_above` uids are sent as one gzip member.
    pub fn body(self, compress_above: Option<usize>) -> Bytes {
        let Self { message, muted, unread, source, .. } = self;
        let uids: Vec<&str> = self.uids.iter().map(|uid| &**uid).collect();
        let compressed = match compress_above {
            Some(count) if uids.len() > count => gzip(&to_json(&uids)),
            Some(_) | None => None,
        };
        let counted = uids.iter().zip(unread).filter_map(|(uid, unread)| Some((*uid, (*unread)?)));
        let muted_uids = uids.iter().zip(muted.unwrap_or_default());
        let muted_uids = muted_uids.filter_map(|(uid, is_muted)| is_muted.then_some(*uid));
        to_json(&OfflineJson {
            message: MessageJson::as_sent(message),
            to_uids: if compressed.is_some() { &[] } else { &uids },
            compress: if compressed.is_some() { "gzip" } else { "" },
            compress_to_uids: compressed.as_deref().map(Base64),
            source_id: source.0,
            unread: counted.collect(),
            muted_uids: muted_uids.collect(),
            muted_unknown: muted.is_none(),
        })
    }
}

/// A complete gzip member; `None` if there is no memory for it.
fn gzip(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).ok()?;
    encoder.finish().ok()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use std::io::Read as _;

    use base64::{Engine as _, engine::general_purpose::STANDARD};
    use flate2::read::GzDecoder;
    use jindou_core::model::message::flag;
    use serde_json::Value;

    use super::*;
    use crate::testing::message;

    fn offline(message: &Message, uids: &[&str], source: u64) -> Bytes {
        let uids: Vec<Name> = uids.iter().map(|uid| (*uid).into()).collect();
        let unread = [Some(7), None];
        OfflineEvent {
            message,
            uids: &uids,
            muted: Some(&[false, true]),
            unread: &unread,
            source: NodeId(source),
        }
        .body(Some(1))
    }

    fn parsed(body: &Bytes) -> Value {
        serde_json::from_slice(body).unwrap()
    }

    #[test]
    fn offline_event_has_recipients_and_original_message() {
        let mut sent = message(5, "b@a____cmd", 1);
        (sent.from, sent.flags) = ("a".into(), flag::SYNC_ONCE);
        let body = parsed(&offline(&sent, &["b"], 1001));
        assert_eq!(body["channel_id"], "b");
        assert_eq!(body["to_uids"], serde_json::json!(["b"]));
        assert_eq!(body["source_id"], 1001);
        assert_eq!(body["unread"], serde_json::json!({"b": 7}));
        assert_eq!(body.get("compress"), None);
        sent.from = "____system".into();
        sent.display_channel_id = Some("b".into());
        let body = parsed(&offline(&sent, &["b"], 0));
        assert_eq!((&body["from_uid"], &body["channel_id"]), (&"____system".into(), &"b".into()));
        assert_eq!(body.get("source_id"), None);
    }

    #[test]
    fn long_uid_list_is_gzipped() {
        let body = offline(&message(5, "g", 2), &["x", "y"], 1);
        let body = parsed(&body);
        assert_eq!((&body["to_uids"], &body["compress"]), (&serde_json::json!([]), &"gzip".into()));
        assert_eq!(body["unread"], serde_json::json!({"x": 7}), "the count for y is unknown");
        assert_eq!(body["muted_uids"], serde_json::json!(["y"]));
        let compressed = STANDARD.decode(body["compress_to_uids"].as_str().unwrap()).unwrap();
        let mut text = String::new();
        GzDecoder::new(compressed.as_slice()).read_to_string(&mut text).unwrap();
        assert_eq!(text, r#"["x","y"]"#);
    }

    #[test]
    fn batches_are_arrays() {
        let body = parsed(&notify_body(&[message(1, "g", 2).into(), message(2, "g", 2).into()]));
        assert_eq!(body.as_array().unwrap().len(), 2);
        assert_eq!(&*status_body(&["u-0-1-3-1-1".into()]), br#"["u-0-1-3-1-1"]"#);
    }
}

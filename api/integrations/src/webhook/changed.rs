//! The body of msg.changed (docs/develop/webhooks.md#msgchanged).

use bytes::Bytes;
use jindou_core::model::webhook_event::ChangeRecord;
use serde_json::{Value, json};

pub(super) fn changed_body(records: &[&ChangeRecord]) -> Bytes {
    let items = records.iter().map(|record| {
        let ChangeRecord { channel, event } = record;
        json!({
            "kind": record.kind(),
            "channel_id": &*channel.id,
            "channel_type": channel.kind,
            "message_idstr": event.message_id.to_string(),
            "message_seq": event.seq,
            "login_uid": &*event.actor,
            "change": event.counter,
        })
    });
    items.collect::<Value>().to_string().into()
}

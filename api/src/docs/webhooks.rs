//! The requests that the server sends to a backend (docs/develop/webhooks.md).

use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::schemas::Schemas;
use crate::{
    backend::{
        message::object::MessageJson,
        webhook::{ChangeJson, OfflineJson},
    },
    route_spec::SchemaOf,
};

const EVENTS: [(&str, &str, SchemaOf); 4] = [
    ("msg.notify", "Messages were stored", SchemaGenerator::subschema_for::<Vec<MessageJson<'_>>>),
    ("msg.changed", "Messages changed", SchemaGenerator::subschema_for::<Vec<ChangeJson<'_>>>),
    ("msg.offline", "Recipients are offline", SchemaGenerator::subschema_for::<OfflineJson<'_>>),
    ("user.onlinestatus", STATUS, SchemaGenerator::subschema_for::<Vec<&str>>),
];
const STATUS: &str = "Connections changed: UID-FLAG-ONLINE-CONNECTION_ID-FLAG_COUNT-TOTAL_COUNT";

/// The `webhooks` object of OpenAPI 3.1.
pub(super) fn webhooks(schemas: &mut Schemas) -> Value {
    let header = |name: &str, value: &str| {
        let text = format!("With `webhook.secret`: {value}.");
        json!({"name": name, "in": "header", "description": text, "schema": {"type": "string"}})
    };
    Value::from_iter(EVENTS.map(|(event, summary, schema_of)| {
        let name = json!({"type": "string", "enum": [event]});
        let content = json!({"application/json": {"schema": schemas.add(schema_of)}});
        let operation = json!({
            "summary": summary,
            "parameters": [
                {"name": "event", "in": "query", "required": true, "schema": name},
                header("X-Jindou-Timestamp", "Unix seconds"),
                header("X-Jindou-Signature", "hex(HMAC-SHA256(secret, timestamp + '.' + body))"),
            ],
            "requestBody": {"required": true, "content": content},
            "responses": {"2XX": {"description": "Acknowledges the event"}},
        });
        (event, json!({"post": operation}))
    }))
}

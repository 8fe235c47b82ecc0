//! A value or option works on every route that it applies to, or is rejected.
#![expect(clippy::indexing_slicing, reason = "tests")]

use jindou_core::{
    protocol::reason_code::Code,
    request::{Reply, Request},
};
use serde_json::{Value, json};

use super::super::all_routes;
use crate::{
    route_spec::{Ports, Verb},
    testing::Fixture,
};

/// The schemas of all message ID fields below `schema`.
fn message_id_fields(schema: &Value) -> Vec<&Value> {
    let fields = schema["properties"].as_object().into_iter().flatten();
    let nested = fields.flat_map(|(name, field)| {
        let element = field.get("items").unwrap_or(field);
        if name.starts_with("message_id") { vec![element] } else { message_id_fields(element) }
    });
    nested.collect()
}

#[test]
fn every_message_id_may_be_a_string() {
    let mut count = 0;
    for route in all_routes() {
        let schema = route.body.as_ref().map(|body| (body.kind.schema)()).unwrap_or_default();
        for field in message_id_fields(&schema) {
            assert_eq!(field["oneOf"][0]["type"], "string", "{}", route.path);
            count += 1;
        }
    }
    assert!(count >= 12, "{count}");
}

#[test]
fn safeguard_that_a_route_lacks_reaches_no_shard() {
    let fixture = Fixture::configured(
        |_, request| panic!("unexpected {request:?}"),
        |_, settings| settings.stress_on = true,
    );
    let mut count = 0;
    for route in all_routes() {
        let Some(body) = &route.body else { continue };
        let Ok(Value::Object(example)) = serde_json::from_str(body.example) else { continue };
        // Plugins define their own options.
        let is_exempt = route.path.contains('{') || route.path.starts_with("/plugins/");
        if route.verb != Verb::Post || route.ports == Ports::Manager || is_exempt {
            continue;
        }
        for (name, value) in [("dry_run", json!(true)), ("moderate", json!(1))] {
            if body.kind.has_field(name) {
                continue;
            }
            let mut fields = example.clone();
            fields.insert(name.to_owned(), value);
            let (status, text) = fixture.post(route.path, &Value::Object(fields).to_string());
            // Administrative routes reject an anonymous caller first.
            let is_named = status == 400 && text.contains(&format!("does not support {name}"));
            assert!(is_named || status == 403, "{}: {status} {text}", route.path);
            count += usize::from(is_named);
        }
    }
    assert!(count > 100, "{count}");
    let clear = r#"{"login_uid":"a","channel_id":"g","channel_type":2,"message_seq":3"#;
    for (target, rest) in
        [("/message/offset", r#","for_all":1}"#), ("/message/offset?dry_run=1", "}")]
    {
        assert_eq!(fixture.post(target, &format!("{clear}{rest}")).0, 400, "{target}");
    }
}

#[test]
fn unset_or_nested_safeguard_is_ignored() {
    let fixture = Fixture::with_responder(|_, request| {
        assert!(matches!(request, Request::Send(_)));
        Reply::Sent { message_id: 1, seq: 1, code: Code::Success }
    });
    let body = r#"{"from_uid":"moderate","channel_id":"g","channel_type":2,"payload":"aGk=",
        "dry_run":false,"moderate":0,"for_all":null,"extra":{"dry_run":true}}"#;
    assert_eq!(fixture.post("/message/send?dry_run=0", body).0, 200);
    assert_eq!(fixture.requests().len(), 1);
}

//! Pins the JSON that the control plane stores and exchanges: field and variant names are a
//! released format. Add a line to `tests/golden/control.tsv` for a new variant or field, and never
//! change an existing one.

#![expect(clippy::unwrap_used, reason = "tests")]

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    message::{ControlRequest, ControlResponse},
    metadata::{Invitation, Member},
    node_record::NodeRecord,
};

fn round_trip<T: Serialize + DeserializeOwned>(json: &str) -> serde_json::Result<Value> {
    serde_json::to_value(serde_json::from_str::<T>(json)?)
}

/// Whether `actual` equals `released`, apart from additional fields.
fn extends(actual: &Value, released: &Value) -> bool {
    match (actual, released) {
        (Value::Object(actual), Value::Object(released)) => released
            .iter()
            .all(|(key, value)| actual.get(key).is_some_and(|actual| extends(actual, value))),
        (Value::Array(actual), Value::Array(released)) => {
            actual.len() == released.len()
                && actual.iter().zip(released).all(|(actual, value)| extends(actual, value))
        }
        _ => actual == released,
    }
}

#[test]
fn released_control_json_is_unchanged() {
    for line in include_str!("../../tests/golden/control.tsv").lines() {
        let (kind, json) = line.split_once('\t').unwrap();
        let result = match kind {
            "member" => round_trip::<Member>(json),
            "invitation" => round_trip::<Invitation>(json),
            "request" => round_trip::<ControlRequest>(json),
            "response" => round_trip::<ControlResponse>(json),
            "node-record" => round_trip::<NodeRecord>(json),
            _ => panic!("unknown type {kind}"),
        };
        let actual = result.unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(extends(&actual, &serde_json::from_str(json).unwrap()), "{line} became {actual}");
    }
}

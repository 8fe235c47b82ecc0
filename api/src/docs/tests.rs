//! The OpenAPI documents are valid, and their committed copies are current.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{collections::BTreeSet, env, fs};

use jindou_model::open_api::check_response;
use serde_json::{Value, json};

use super::{client_document, open_api::document};
use crate::{client::routes::specs, router::table::GROUPS};

const LINE_SIZE_MAX: usize = 180;

/// The keywords of an OpenAPI 3.0 schema that do not contain other schemas.
const KEYWORDS: &str = "$ref default description enum format maxItems maxLength maximum minItems \
    minLength minimum nullable pattern required type uniqueItems";

/// By file name. They name no release, so that a new version number changes nothing.
pub(super) fn documents() -> [(&'static str, Value); 2] {
    [
        ("openapi.json", document(GROUPS, "latest", false)),
        ("openapi-client.json", client_document(specs(), "latest")),
    ]
}

pub(super) fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|object| object.values())
}

pub(super) fn operations(document: &Value) -> impl Iterator<Item = &Value> {
    values(&document["paths"]).flat_map(values)
}

/// Breaks only long values into lines, which keeps the file short and its diffs readable.
fn render(value: &Value, indent: usize) -> String {
    let line = value.to_string();
    let (brackets, parts): (_, Vec<String>) = match value {
        _ if line.len() <= LINE_SIZE_MAX => return line,
        Value::Object(members) => {
            let member = |(name, it)| format!("{}:{}", json!(name), render(it, indent + 1));
            (['{', '}'], members.iter().map(member).collect())
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            (['[', ']'], items.iter().map(|it| render(it, indent + 1)).collect())
        }
        Value::Array(_) | Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            return line;
        }
    };
    let break_line = format!("\n {}", " ".repeat(indent));
    format!("{}{break_line}{}{}", brackets[0], parts.join(&format!(",{break_line}")), brackets[1])
}

#[test]
fn generated_documents_are_up_to_date() {
    for (name, document) in documents() {
        let path = format!("{}/../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
        let text = render(&document, 0) + "\n";
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), document);
        if env::var("JINDOU_GENERATE").is_ok_and(|value| value == "1") {
            fs::write(&path, &text).unwrap();
        }
        let is_current = fs::read_to_string(path).unwrap() == text;
        assert!(is_current, "docs/reference/{name} is stale; rerun with JINDOU_GENERATE=1");
    }
}

#[test]
fn operation_ids_are_unique_and_lower_camel_case() {
    for (_, document) in documents() {
        let mut known = BTreeSet::new();
        for operation in operations(&document) {
            let id = operation["operationId"].as_str().unwrap();
            let is_valid = id.starts_with(|first: char| first.is_ascii_lowercase())
                && id.chars().all(|it| it.is_ascii_alphanumeric());
            assert!(is_valid && known.insert(id), "{id:?}: {}", operation["summary"]);
        }
    }
}

/// schemars numbers the second type of a name, so the order of routes would decide public names.
#[test]
fn schema_names_do_not_clash() {
    for (_, document) in documents() {
        let schemas = document["components"]["schemas"].as_object().unwrap();
        let is_second =
            |name: &&String| name.strip_suffix('2').is_some_and(|it| schemas.contains_key(it));
        let clashes = Vec::from_iter(schemas.keys().filter(is_second));
        assert!(clashes.is_empty(), "use #[schemars(rename)] or #[schemars(inline)]: {clashes:?}");
    }
}

fn assert_version_3_0(schema: &Value) {
    assert!(schema["type"].is_null() || schema["type"].is_string(), "{schema}");
    assert_eq!(schema["type"] == "array", schema["items"].is_object(), "{schema}");
    for (key, value) in schema.as_object().unwrap() {
        match key.as_str() {
            "properties" => values(value).for_each(assert_version_3_0),
            "additionalProperties" if value.is_boolean() => {}
            "additionalProperties" | "items" => assert_version_3_0(value),
            "allOf" | "anyOf" | "oneOf" => {
                value.as_array().unwrap().iter().for_each(assert_version_3_0);
            }
            _ => assert!(KEYWORDS.split(' ').any(|known| known == key), "{key} in {schema}"),
        }
    }
}

#[test]
fn schemas_are_valid_in_version_3_0() {
    for (_, document) in documents() {
        let bodies = operations(&document).flat_map(|operation| {
            values(&operation["responses"]).chain([&operation["requestBody"]])
        });
        let inline = bodies.filter_map(|body| body["content"]["application/json"].get("schema"));
        inline.chain(values(&document["components"]["schemas"])).for_each(assert_version_3_0);
    }
}

#[test]
fn client_document_shares_schemas_and_has_no_user_fields() {
    let [(_, backend), (_, client)] = documents();
    for (name, schema) in client["components"]["schemas"].as_object().unwrap() {
        let differs = name == "ErrorBody" || name.ends_with("Request");
        assert!(differs || backend["components"]["schemas"][name] == *schema, "{name}");
    }
    assert_eq!(operations(&client).count(), specs().count() + 1, "the routes and /health");
    let history = &client["paths"]["/channel/messagesync"]["post"]["requestBody"];
    assert!(!history.to_string().contains("login_uid"), "{history}");
    let schema = &client["components"]["schemas"]["SyncHistoryRequest"];
    assert!(schema["properties"].get("login_uid").is_none(), "{schema}");
    assert_eq!(schema["required"], json!(["channel_id", "channel_type"]));
}

#[test]
fn validation_finds_undeclared_missing_and_mistyped_fields() {
    let [(_, backend), (_, client)] = documents();
    let check = |body: &str| {
        let result = check_response(&backend, ("POST", "/user/onlinestatus"), 200, body.as_bytes());
        result.err().unwrap_or_default()
    };
    assert_eq!(check(r#"[{"uid":"a","device_flag":0,"online":1}]"#), "");
    for (body, error) in [
        (r#"[{"uid":"a","device_flag":0,"online":1,"more":1}]"#, "$[0].more is not declared"),
        (r#"[{"uid":"a","online":1}]"#, "$[0].device_flag is missing"),
        (r#"[{"uid":null,"device_flag":0,"online":1}]"#, "$[0].uid is not of type string"),
        (r#"[{"uid":"a","device_flag":0,"online":0.5}]"#, "$[0].online is not of type integer"),
        (r#"[{"uid":"a","device_flag":0,"online":2147483648}]"#, "$[0].online does not fit"),
        ("ok", "expected value"),
    ] {
        assert!(check(body).contains(error), "{body}: {}", check(body));
    }
    let uncoded = br#"{"msg":"","status":403}"#;
    let error = check_response(&client, ("POST", "/messages"), 403, uncoded).unwrap_err();
    assert!(error.ends_with("$.code is missing"), "{error}");
}

//! Validates the OpenAPI document and the HTML reference.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use serde_json::{Value, json};

use super::super::all_routes;
use crate::{route_spec::Verb, testing::Fixture};

fn document() -> Value {
    let (status, body) = Fixture::no_requests().get("/docs/openapi.json");
    assert_eq!(status, 200);
    serde_json::from_str(&body).unwrap()
}

/// Calls `visit` on every nested object.
fn each_object(value: &Value, visit: &mut impl FnMut(&serde_json::Map<String, Value>)) {
    match value {
        Value::Object(members) => {
            visit(members);
            members.values().for_each(|value| each_object(value, visit));
        }
        Value::Array(items) => items.iter().for_each(|value| each_object(value, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[test]
fn every_served_route_is_described() {
    let document = document();
    let served: Vec<_> = all_routes().filter(|route| route.is_served()).collect();
    for route in &served {
        let method = if route.verb == Verb::Post { "post" } else { "get" };
        let operation = &document["paths"][route.path.replace("{*", "{")][method];
        assert_eq!(operation["summary"], route.summary, "{method} {}", route.path);
    }
    let operations = document["paths"].as_object().unwrap().values();
    let operations: usize = operations.map(|path| path.as_object().unwrap().len()).sum();
    let methods = |verb| if verb == Verb::Any { 5 } else { 1 };
    assert_eq!(operations, served.iter().map(|route| methods(route.verb)).sum::<usize>());
}

#[test]
fn references_resolve_and_path_parameters_are_declared() {
    let document = document();
    each_object(&document, &mut |members| {
        let Some(place) = members.get("$ref") else { return };
        let place = place.as_str().unwrap().strip_prefix('#').unwrap();
        assert!(document.pointer(place).is_some(), "{place}");
    });
    for (path, operations) in document["paths"].as_object().unwrap() {
        let parts = path.split('/');
        let names = parts.filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let mut names: Vec<&str> = names.collect();
        names.sort_unstable();
        for (method, operation) in operations.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().unwrap().iter();
            let declared = parameters.filter(|parameter| parameter["in"] == "path");
            let declared = declared.map(|parameter| parameter["name"].as_str().unwrap());
            let mut declared: Vec<&str> = declared.collect();
            declared.sort_unstable();
            assert_eq!(declared, names, "{method} {path}");
            for way in operation["security"].as_array().unwrap() {
                for scheme in way.as_object().unwrap().keys() {
                    assert!(!document["components"]["securitySchemes"][scheme].is_null());
                }
            }
            let responses = &operation["responses"];
            let has_content = responses["200"]["content"].is_object();
            assert!(has_content || responses["301"].is_object(), "{method} {path}");
            assert!(responses["400"].is_object(), "{method} {path}");
        }
    }
}

/// Whether an example has only members that its schema names.
fn is_known(example: &Value, schema: &Value) -> bool {
    match example {
        Value::Object(members) if schema["type"] == "object" => {
            let other = schema.get("additionalProperties");
            let field = |name: &str| schema["properties"].get(name).or(other);
            members.iter().all(|(name, value)| field(name).is_some_and(|it| is_known(value, it)))
        }
        Value::Array(items) => items.iter().all(|item| is_known(item, &schema["items"])),
        Value::Object(_) => *schema == json!({}),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

#[test]
fn example_bodies_match_schemas() {
    for (route, body) in all_routes().filter_map(|route| Some((route, route.body.as_ref()?))) {
        assert_eq!((body.kind.check)(body.example.as_bytes()), Ok(()), "{}", route.path);
        let example = serde_json::from_str(body.example).unwrap();
        assert!(is_known(&example, &(body.kind.schema)()), "{}: {example}", route.path);
        for name in route.required {
            assert!(example.get(name).is_some(), "{}: the example lacks {name}", route.path);
        }
    }
}

#[test]
fn html_reference_is_grouped_and_self_contained() {
    let (status, page) = Fixture::no_requests().get("/docs");
    assert_eq!(status, 200);
    assert!(page.contains("<h2>Users</h2>") && page.contains("<code>POST /user/token</code>"));
    assert!(page.contains("GET /tag?channel_id=g1&amp;channel_type=2&amp;tag_key=</pre>"));
    assert!(!page.contains("src=") && !page.contains("href=\"http"), "{page}");
    assert!(!page.contains("/debug/pprof"));
}

#[test]
fn manager_routes_require_authentication() {
    let paths = &document()["paths"];
    for operation in [&paths["/manager/user/ban"]["post"], &paths["/manager/overview"]["get"]] {
        assert_eq!(operation["security"], json!([{"managerToken": []}, {"login": []}]));
        assert!(operation["responses"]["401"].is_object());
    }
    assert_eq!(paths["/web/"]["get"]["security"], json!([]));
}

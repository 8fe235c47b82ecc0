//! What generated clients need from the documents. `tests/openapi/clients.py` runs such clients.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    descriptions::lines,
    tests::{documents, operations, values},
};

/// The tags of the routes in docs/reference/manager-api.md, and of pages, by prefix.
const OPERATOR_TAGS: &[&str] = &[
    "Admin",
    "Backups",
    "Cluster",
    "Documentation",
    "Import",
    "Load tests",
    "Manager",
    "Room admin",
    "Search",
];

/// Node IDs are below 1,024, and connection IDs have 52 bits.
const SMALL_IDS: &[&str] = &[
    "node_id",
    "leader_id",
    "learder_id",
    "replica_id",
    "slot_leader_id",
    "source_id",
    "ClusterInfoNode.id",
    "ClusterNode.id",
    "Connection.id",
];

/// A value, and everything in it.
fn descendants(value: &Value) -> Vec<&Value> {
    let children = values(value).chain(value.as_array().into_iter().flatten());
    children.flat_map(descendants).chain([value]).collect()
}

/// The components that `roots` refer to, also indirectly, by name.
fn reachable<'a>(document: &'a Value, mut roots: Vec<&'a Value>) -> BTreeMap<&'a str, &'a Value> {
    let mut found = BTreeMap::new();
    while let Some(root) = roots.pop() {
        for path in descendants(root).into_iter().filter_map(|it| it["$ref"].as_str()) {
            let target = document.pointer(path.strip_prefix('#').unwrap()).unwrap();
            if found.insert(path.rsplit('/').next().unwrap(), target).is_none() {
                roots.push(target);
            }
        }
    }
    found
}

fn fields(schema: &Value) -> impl Iterator<Item = (&str, &Value)> {
    schema["properties"].as_object().into_iter().flatten().map(|(name, it)| (name.as_str(), it))
}

fn parameters(operation: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    parameters.map(|it| (it["name"].as_str().unwrap(), it))
}

#[test]
fn schemas_map_to_static_types() {
    for (_, document) in documents() {
        for schema in descendants(&document) {
            let has_size = schema["format"] == "int32" || schema["format"] == "int64";
            assert!(schema["type"] != "integer" || has_size, "no format: {schema}");
            let has_null = schema["enum"].as_array().is_some_and(|it| it.contains(&Value::Null));
            assert!(!has_null, "null in an enum: {schema}");
        }
        for schema in descendants(&document["paths"]) {
            assert!(schema["properties"].is_null(), "no name: {schema}");
        }
        let responses = Vec::from_iter(operations(&document).map(|it| &it["responses"]));
        let named = reachable(&document, responses.clone()).into_values();
        for schema in named.chain(responses).flat_map(descendants) {
            assert!(schema["anyOf"].is_null() && schema["oneOf"].is_null(), "a union: {schema}");
        }
    }
}

#[test]
fn every_64_bit_id_in_a_response_is_also_a_string() {
    let mut missing = BTreeSet::new();
    for (_, document) in documents() {
        let roots = operations(&document).map(|it| &it["responses"]);
        for (owner, schema) in
            reachable(&document, roots.chain([&document["x-webhooks"]]).collect())
        {
            let is_required = |name: &str| descendants(&schema["required"]).contains(&&name.into());
            for (name, field) in fields(schema) {
                let (path, field) =
                    (format!("{owner}.{name}"), field.get("items").unwrap_or(field));
                let is_wide_id = matches!(name.rsplit('_').next(), Some("id" | "ids"))
                    && (field["format"] == "int64" || field["type"] == "number")
                    && !SMALL_IDS.iter().any(|small| *small == name || *small == path);
                let has_string = [format!("{name}str"), format!("{name}_str")].iter().any(|twin| {
                    schema["properties"][twin]["type"] == "string"
                        && is_required(twin) == is_required(name)
                });
                missing.extend((is_wide_id && !has_string).then_some(path));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn backend_and_client_fields_are_described() {
    let mut missing = BTreeSet::new();
    for (_, document) in documents() {
        let paths = document["paths"].as_object().unwrap().iter();
        let paths = paths.filter(|(path, _)| !path.starts_with("/manager/")).map(|(_, it)| it);
        let mut roots =
            Vec::from_iter(paths.chain(values(&document["x-webhooks"])).flat_map(values));
        roots.retain(|operation| {
            let tag = operation["tags"][0].as_str().unwrap_or_default();
            !OPERATOR_TAGS.iter().any(|prefix| tag.starts_with(prefix))
        });
        let named = roots.iter().filter_map(|it| Some((it["operationId"].as_str()?, *it)));
        for (owner, object) in named.chain(reachable(&document, roots.clone())) {
            let all = fields(object).chain(parameters(object));
            let bare = all.filter(|(_, field)| field["description"].is_null());
            missing.extend(bare.map(|(name, _)| format!("{name} {owner}")));
        }
    }
    assert!(missing.is_empty(), "add a doc comment, or a line in fields.txt: {missing:#?}");
}

#[test]
fn descriptions_name_existing_fields_once() {
    let [(_, document), _] = documents();
    let mut known = BTreeSet::new();
    for (owner, schema) in document["components"]["schemas"].as_object().unwrap() {
        known.extend(fields(schema).map(|(name, _)| (name, owner.clone())));
    }
    for route in crate::router::table::all_routes() {
        let owner = super::schemas::name_of(route, "Request");
        known.extend(route.parameters().map(|(name, ..)| (name, owner.clone())));
    }
    known.extend(known.clone().into_iter().map(|(name, _)| (name, String::new())));
    let mut unused = Vec::new();
    for (fields, owners, text) in lines() {
        let pairs = fields.iter().flat_map(|field| owners.iter().map(|owner| [*field, *owner]));
        let used = pairs.filter(|[field, owner]| known.remove(&(*field, (*owner).to_owned())));
        let used = Vec::from_iter(used.flatten());
        let names = fields.iter().chain(&owners).filter(|name| !used.contains(name));
        unused.extend(names.map(|name| format!("{name}: {text}")));
    }
    assert!(unused.is_empty(), "unknown or repeated in fields.txt: {unused:#?}");
}

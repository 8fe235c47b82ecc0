//! The routes as an OpenAPI document.

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    descriptions::describe,
    schemas::{Schemas, name_of},
    webhooks::webhooks,
};
use crate::{
    auth::Access,
    json::{Field, is_zero},
    protocol::response::ErrorBody,
    route_spec::{Ports, RouteGroup, RouteSpec, Success, Verb},
};

pub(super) const OPEN_API_VERSION: &str = "3.0.3";

/// One method on one path.
#[derive(Serialize)]
struct Operation {
    #[serde(rename = "operationId")]
    id: String,
    tags: [&'static str; 1],
    summary: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    servers: Vec<Value>,
    parameters: Vec<Value>,
    #[serde(rename = "requestBody", skip_serializing_if = "Option::is_none")]
    body: Option<Value>,
    security: Vec<Value>,
    #[serde(rename = "x-guest", skip_serializing_if = "is_zero")]
    is_for_guests: bool,
    responses: BTreeMap<&'static str, Value>,
}

/// Builds the document. `token_set` means that every request to the API port requires
/// `managerToken`.
pub(super) fn document(groups: &[RouteGroup], version: &str, token_set: bool) -> Value {
    let mut tags = Vec::new();
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<String, BTreeMap<String, Operation>> = BTreeMap::new();
    for (tag, rows) in groups {
        let served = rows.iter().filter(|row| row.is_served());
        if served.clone().next().is_some() {
            tags.push(json!({"name": tag}));
        }
        for row in served {
            let methods: &[&str] = match row.verb {
                Verb::Get => &["Get"],
                Verb::Post => &["Post"],
                Verb::Any => &["Get", "Post", "Put", "Patch", "Delete"],
            };
            let path = paths.entry(row.path.replace("{*", "{")).or_default();
            for method in methods {
                let mut operation = operation(row, tag, token_set, &mut schemas);
                if row.verb == Verb::Any {
                    operation.id += method;
                }
                path.insert(method.to_lowercase(), operation);
            }
        }
    }
    let responses = error_responses(&mut schemas);
    json!({
        "openapi": OPEN_API_VERSION,
        "info": {"title": "Jindou", "version": version},
        "tags": tags,
        "paths": paths,
        "x-webhooks": webhooks(&mut schemas),
        "components": {
            "securitySchemes": security_schemes(),
            "responses": responses,
            "schemas": schemas.into_components(),
        },
    })
}

fn security_schemes() -> Value {
    json!({
        "managerToken": {
            "type": "apiKey",
            "in": "header",
            "name": "token",
            "description": "managerToken, if it is set",
        },
        "login": {
            "type": "http",
            "scheme": "bearer",
            "description": "The token returned by /manager/login",
        },
    })
}

fn error_responses(schemas: &mut Schemas) -> Value {
    let refused = "The request was rejected or failed; the X-Cause header may give details";
    let coded = "The request was rejected, or its outcome is unknown (503); see `code`";
    json!({
        "Refused": error_response(refused, schemas),
        "Coded": error_response(coded, schemas),
        "Unknown": {"description": "Missing or invalid token"},
        "NoRight": {"description": "Permission denied"},
    })
}

pub(super) fn error_response(description: &str, schemas: &mut Schemas) -> Map<String, Value> {
    let schema = schemas.add(SchemaGenerator::subschema_for::<ErrorBody>);
    Map::from_iter([
        ("description".to_owned(), description.into()),
        ("content".to_owned(), json!({"application/json": {"schema": schema}})),
    ])
}

pub(super) fn response_reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/responses/{name}")})
}

/// The status and description of a successful response.
pub(super) fn success(row: &RouteSpec, schemas: &mut Schemas) -> (&'static str, Value) {
    let content = match row.success {
        Success::Json(schema_of) => {
            let mut schema = schemas.add(schema_of);
            schemas.name(&name_of(row, "Response"), &mut schema);
            json!({"application/json": {"schema": schema}})
        }
        Success::Media(media) => json!({media: {}}),
        Success::Redirect => return ("301", json!({"description": "Redirect"})),
    };
    if !row.has_content_epoch {
        return ("200", json!({"description": "Success", "content": content}));
    }
    let headers = json!({"X-WK-Content-Epoch": {
        "description": "Rises when a restore or forced recovery may have lost changes",
        "schema": {"type": "string"},
    }});
    ("200", json!({"description": "Success", "content": content, "headers": headers}))
}

fn operation(
    row: &RouteSpec,
    tag: &'static str,
    token_set: bool,
    schemas: &mut Schemas,
) -> Operation {
    let error = response_reference;
    let mut responses = BTreeMap::from([success(row, schemas), ("400", error("Refused"))]);
    if row.has_error_codes {
        responses.extend(["400", "4XX", "503"].map(|status| (status, error("Coded"))));
    }
    if row.is_health {
        let (_, response) = success(row, schemas);
        let content = response.get("content");
        responses.insert("5XX", json!({"description": "The check failed", "content": content}));
    }
    if !is_public(row) {
        responses.insert("401", error("Unknown"));
    }
    if !is_public(row) {
        responses.insert("403", error("NoRight"));
    }
    let manager_port = json!({
        "url": "http://{host}:{port}",
        "variables": {"host": {"default": "localhost"}, "port": {"default": "5300"}},
    });
    Operation {
        id: row.id.to_owned(),
        tags: [tag],
        summary: row.summary,
        description: match row.ports {
            Ports::Api => "",
            Ports::Both => "Also available on the manager port.",
            Ports::Manager => "Available only on the manager port.",
        },
        servers: if row.ports == Ports::Manager { vec![manager_port] } else { Vec::new() },
        parameters: parameters(row),
        body: body(row, schemas),
        security: security(row, token_set),
        is_for_guests: row.is_for_guests,
        responses,
    }
}

fn body(row: &RouteSpec, schemas: &mut Schemas) -> Option<Value> {
    if row.is_upload {
        let content = json!({"schema": {"type": "string", "format": "binary"}});
        return Some(json!({"required": true, "content": {"application/octet-stream": content}}));
    }
    json_body(row, &[], schemas)
}

/// The JSON request body, without the `omitted` fields.
pub(super) fn json_body(row: &RouteSpec, omitted: &[&str], schemas: &mut Schemas) -> Option<Value> {
    let body = row.body.as_ref()?;
    let mut example: Value = serde_json::from_str(body.example).unwrap_or_default();
    let mut schema = (body.kind.schema)();
    for fields in [Some(&mut example), schema.get_mut("properties")] {
        if let Some(Value::Object(fields)) = fields {
            fields.retain(|name, _| !omitted.contains(&name.as_str()));
        }
    }
    let required = Vec::from_iter(row.required.iter().filter(|name| !omitted.contains(name)));
    if let Some(schema) = schema.as_object_mut().filter(|_| !required.is_empty()) {
        schema.insert("required".to_owned(), json!(required));
    }
    schemas.name(&name_of(row, "Request"), &mut schema);
    let content = json!({"schema": schema, "example": example});
    Some(json!({"required": true, "content": {"application/json": content}}))
}

fn parameters(row: &RouteSpec) -> Vec<Value> {
    let parameter = |(name, example, form): (&str, &str, Option<String>)| {
        // The type is inferred from the example. JavaScript would round a message ID.
        let (schema, example) = match example.parse::<u64>() {
            Ok(number) if name == "channel_type" => (u8::schema(), json!(number)),
            Ok(number) if !name.ends_with("message_id") => (u64::schema(), json!(number)),
            Ok(_) | Err(_) => (String::schema(), json!(example)),
        };
        let mut parameter = json!({
            "name": name,
            "in": if form.is_some() { "path" } else { "query" },
            "required": form.is_some(),
            "schema": schema,
            "example": example,
        });
        describe(&name_of(row, "Request"), name, &mut parameter);
        parameter
    };
    row.parameters().map(parameter).collect()
}

/// Whether the route needs no token by default.
fn is_public(row: &RouteSpec) -> bool {
    row.is_health || matches!(row.path.split('/').nth(1), Some("web" | "metrics"))
}

/// The accepted security schemes. An empty object allows anonymous access.
fn security(row: &RouteSpec, token_set: bool) -> Vec<Value> {
    if is_public(row) {
        return Vec::new();
    }
    let mut schemes = vec![json!({"managerToken": []})];
    if row.ports != Ports::Api {
        schemes.push(json!({"login": []}));
    }
    if !token_set
        && row.ports != Ports::Manager
        && matches!(
            row.access,
            Access::Unrestricted | Access::Read(_) | Access::WriteOrAnonymous(_)
        )
    {
        schemes.push(json!({}));
    }
    schemes
}

//! The routes as an OpenAPI document.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    auth::Access,
    route_spec::{Ports, RouteGroup, RouteSpec, Verb},
};

/// One method on one path.
#[derive(Serialize)]
struct Operation {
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
    responses: BTreeMap<&'static str, Value>,
}

/// Builds the document. `token_set` means that every request to the API port requires
/// `managerToken`.
pub(super) fn document(groups: &[RouteGroup], version: &str, token_set: bool) -> Value {
    let mut tags = Vec::new();
    let mut paths: BTreeMap<String, BTreeMap<&str, Operation>> = BTreeMap::new();
    for (tag, rows) in groups {
        let served = rows.iter().filter(|row| row.is_served());
        if served.clone().next().is_some() {
            tags.push(json!({"name": tag}));
        }
        for row in served {
            let methods: &[&str] = match row.verb {
                Verb::Get => &["get"],
                Verb::Post => &["post"],
                Verb::Any => &["get", "post", "put", "patch", "delete"],
            };
            let path = paths.entry(row.path.replace("{*", "{")).or_default();
            path.extend(methods.iter().map(|method| (*method, operation(row, tag, token_set))));
        }
    }
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Jindou", "version": version},
        "tags": tags,
        "paths": paths,
        "components": {"securitySchemes": security_schemes(), "responses": error_responses()},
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

fn error_responses() -> Value {
    json!({
        "Refused": {
            "description": "The request was rejected or failed; the X-Cause header may give details",
            "content": {"application/json": {"schema": {
                "type": "object",
                "properties": {"msg": {"type": "string"}, "status": {"type": "integer"}},
            }}},
        },
        "Coded": {
            "description": "The request was rejected, or its outcome is unknown (503); see `code`",
            "content": {"application/json": {"schema": {
                "type": "object",
                "properties": {
                    "code": {"type": "string"},
                    "msg": {"type": "string"},
                    "reason": {"type": "integer", "description": "The SENDACK code of `send_rejected`"},
                    "status": {"type": "integer"},
                },
            }}},
        },
        "Unknown": {"description": "Missing or invalid token"},
        "NoRight": {"description": "Permission denied"},
    })
}

fn operation(row: &RouteSpec, tag: &'static str, token_set: bool) -> Operation {
    let error = |name: &str| json!({"$ref": format!("#/components/responses/{name}")});
    let mut responses =
        BTreeMap::from([("200", json!({"description": "Success"})), ("400", error("Refused"))]);
    if row.has_error_codes {
        responses.extend(["400", "4XX", "503"].map(|status| (status, error("Coded"))));
    }
    if row.has_content_epoch {
        let headers = json!({"X-WK-Content-Epoch": {
            "description": "Rises when a restore or forced recovery may have lost changes",
            "schema": {"type": "string"},
        }});
        responses.insert("200", json!({"description": "Success", "headers": headers}));
    }
    if !is_public(row) {
        responses.insert("401", error("Unknown"));
    }
    if row.access != Access::Unrestricted {
        responses.insert("403", error("NoRight"));
    }
    let manager_port = json!({
        "url": "http://{host}:{port}",
        "variables": {"host": {"default": "localhost"}, "port": {"default": "5300"}},
    });
    Operation {
        tags: [tag],
        summary: row.summary,
        description: match row.ports {
            Ports::Api => "",
            Ports::Both => "Also available on the manager port.",
            Ports::Manager => "Available only on the manager port.",
        },
        servers: if row.ports == Ports::Manager { vec![manager_port] } else { Vec::new() },
        parameters: parameters(row),
        body: body(row),
        security: security(row, token_set),
        responses,
    }
}

fn body(row: &RouteSpec) -> Option<Value> {
    if row.is_upload {
        let content = json!({"schema": {"type": "string", "format": "binary"}});
        return Some(json!({"required": true, "content": {"application/octet-stream": content}}));
    }
    let body = row.body.as_ref()?;
    let example: Value = serde_json::from_str(body.example).unwrap_or_default();
    let content = json!({"schema": (body.kind.schema)(), "example": example});
    Some(json!({"required": true, "content": {"application/json": content}}))
}

fn parameters(row: &RouteSpec) -> Vec<Value> {
    let parameter = |(name, example, form): (&str, &str, Option<String>)| {
        // The type is inferred from the example.
        let example: Value = example.parse::<u64>().map_or_else(|_| json!(example), Value::from);
        json!({
            "name": name,
            "in": if form.is_some() { "path" } else { "query" },
            "required": form.is_some(),
            "schema": {"type": if example.is_number() { "integer" } else { "string" }},
            "example": example,
        })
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

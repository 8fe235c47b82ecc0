//! The client API as an OpenAPI document (docs/reference/client-api.md#openapi).

use serde_json::{Map, Value, json};

use super::{
    open_api::{OPEN_API_VERSION, error_response, json_body, response_reference, success},
    schemas::Schemas,
};
use crate::{
    client::response::HEALTH_PATH,
    health::HealthJson,
    route_spec::{Ports, RouteSpec, get},
};

/// Fields of the backend's bodies that this port ignores.
const IGNORED_FIELDS: &[&str] = &["uid", "login_uid", "notify", "moderate"];

/// Builds the document. Each of `routes` is a POST.
pub(crate) fn client_document<'a>(
    routes: impl Iterator<Item = &'a RouteSpec>,
    version: &str,
) -> Value {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for route in routes {
        let (status, success) = success(route, &mut schemas);
        let mut responses = Map::from_iter([(status.to_owned(), success)]);
        responses.insert("4XX".to_owned(), response_reference("Rejected"));
        responses.extend(["429", "503"].map(|it| (it.to_owned(), response_reference("Retry"))));
        let operation = json!({
            "operationId": route.id,
            "summary": route.summary,
            "requestBody": json_body(route, IGNORED_FIELDS, &mut schemas),
            "responses": responses,
        });
        paths.insert(route.path.to_owned(), json!({"post": operation}));
    }
    let health = get(Ports::Api, HEALTH_PATH, "Whether this node should receive requests")
        .returns::<HealthJson>("checkHealth");
    let operation = json!({
        "operationId": health.id,
        "summary": health.summary,
        "security": [],
        "responses": {"200": success(&health, &mut schemas).1, "503": response_reference("Retry")},
    });
    paths.insert(health.path.to_owned(), json!({"get": operation}));
    let rejected = error_response("The request was rejected; see `code`", &mut schemas);
    let mut retry = error_response("Try again later. A change may have been applied", &mut schemas);
    let retry_after =
        json!({"description": "Seconds", "schema": {"type": "integer", "format": "int32"}});
    retry.insert("headers".to_owned(), json!({"Retry-After": retry_after}));
    let mut schemas = schemas.into_components();
    if let Some(Value::Object(error)) = schemas.get_mut("ErrorBody") {
        error.insert("required".to_owned(), json!(["code", "msg", "status"]));
    }
    json!({
        "openapi": OPEN_API_VERSION,
        "info": {"title": "Jindou client API", "version": version},
        "security": [{"token": [], "uid": [], "deviceFlag": []}],
        "paths": paths,
        "components": {
            "securitySchemes": security_schemes(),
            "responses": {"Rejected": rejected, "Retry": retry},
            "schemas": schemas,
        },
    })
}

fn security_schemes() -> Value {
    let header = |name: &str, description: &str| json!({"type": "apiKey", "in": "header", "name": name, "description": description});
    json!({
        "token": {"type": "http", "scheme": "bearer", "description": "The device's token or JWT"},
        "uid": header("X-WK-Uid", "The uid, in percent-encoded UTF-8"),
        "deviceFlag": header("X-WK-Device-Flag", "The device flag of the token"),
    })
}

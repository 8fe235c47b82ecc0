//! API documentation at /docs (docs/http-api.md#system), generated from the route table. Disabled
//! in release mode.

mod open_api;
mod page;

use http::{HeaderValue, StatusCode};
use serde_json::json;

use crate::{
    api::Api,
    http::HttpResponse,
    json::to_json,
    response::{ApiResult, value},
};

const SHUT: &str = "API documentation is disabled in release mode";

/// Returns the response, or 403 in release mode.
fn open(api: &Api, answer: impl FnOnce() -> HttpResponse) -> ApiResult {
    if !api.settings.release {
        return Ok(answer());
    }
    let shut = json!({
        "error": "Forbidden",
        "message": SHUT,
        "mode": "release",
        "suggestion": "set mode to debug on a non-production node",
    });
    Ok(HttpResponse::json(StatusCode::FORBIDDEN, to_json(&shut)))
}

/// GET /docs: the routes as a page.
pub(crate) fn index(api: &Api) -> ApiResult {
    const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

    open(api, || HttpResponse::text(StatusCode::OK, HTML, page::page()))
}

/// GET /docs/.
pub(crate) fn folder(api: &Api) -> ApiResult {
    open(api, || HttpResponse::redirect(StatusCode::MOVED_PERMANENTLY, "/docs"))
}

/// GET /docs/openapi.json.
pub(crate) fn open_api(api: &Api) -> ApiResult {
    let version = &api.settings.version.version;
    open(api, || value(&open_api::document(version, api.wants_manager_token())))
}

/// GET /docs/health.
pub(crate) fn health(api: &Api) -> ApiResult {
    Ok(value(&if api.settings.release {
        json!({"description": SHUT, "mode": "release", "service": "docs", "status": "disabled"})
    } else {
        json!({
            "description": "API documentation",
            "endpoints": {"docs": "/docs", "openapi": "/docs/openapi.json"},
            "service": "docs",
            "status": "ok",
        })
    }))
}

//! API documentation at /docs (docs/reference/http-api.md#system), generated from the route table. Disabled
//! in release mode.

mod open_api;
mod page;

use http::{HeaderValue, StatusCode};
use serde_json::json;

use crate::{
    json::to_json,
    protocol::{
        response::{ApiResult, json_response},
        types::HttpResponse,
    },
    route_spec::RouteGroup,
    state::ApiState,
};

const DISABLED: &str = "API documentation is disabled in release mode";

/// Returns the response, or 403 in release mode.
fn unless_release(api: &ApiState, response: impl FnOnce() -> HttpResponse) -> ApiResult {
    if !api.settings.release {
        return Ok(response());
    }
    let disabled = json!({
        "error": "Forbidden",
        "message": DISABLED,
        "mode": "release",
        "suggestion": "set mode to debug on a non-production node",
    });
    Ok(HttpResponse::json(StatusCode::FORBIDDEN, to_json(&disabled)))
}

/// GET /docs: the routes as a page.
pub(crate) fn index(api: &ApiState, groups: &[RouteGroup]) -> ApiResult {
    const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

    unless_release(api, || HttpResponse::text(StatusCode::OK, HTML, page::page(groups)))
}

/// GET /docs/.
pub(crate) fn redirect_to_index(api: &ApiState) -> ApiResult {
    unless_release(api, || HttpResponse::redirect(StatusCode::MOVED_PERMANENTLY, "/docs"))
}

/// GET /docs/openapi.json.
pub(crate) fn open_api(api: &ApiState, groups: &[RouteGroup]) -> ApiResult {
    let version = &api.settings.version.version;
    unless_release(api, || {
        json_response(&open_api::document(groups, version, api.requires_manager_token()))
    })
}

/// GET /docs/health.
pub(crate) fn health(api: &ApiState) -> ApiResult {
    Ok(json_response(&if api.settings.release {
        json!({"description": DISABLED, "mode": "release", "service": "docs", "status": "disabled"})
    } else {
        json!({
            "description": "API documentation",
            "endpoints": {"docs": "/docs", "openapi": "/docs/openapi.json"},
            "service": "docs",
            "status": "ok",
        })
    }))
}

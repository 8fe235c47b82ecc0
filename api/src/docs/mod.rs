//! API documentation at /docs (docs/reference/http-api.md#system), generated from the route table. Disabled
//! in release mode.

mod client;
mod descriptions;
#[cfg(test)]
mod generator_tests;
mod open_api;
mod page;
mod portable;
mod schemas;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod webhooks;

use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

pub(crate) use self::client::client_document;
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

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DocsHealth")]
pub(crate) struct DocsHealthJson {
    description: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoints: Option<DocsEndpointsJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<&'static str>,
    service: &'static str,
    /// `ok` or `disabled`.
    status: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct DocsEndpointsJson {
    docs: &'static str,
    openapi: &'static str,
}

/// GET /docs/health.
pub(crate) fn health(api: &ApiState) -> ApiResult {
    let is_off = api.settings.release;
    let endpoints = DocsEndpointsJson { docs: "/docs", openapi: "/docs/openapi.json" };
    Ok(json_response(&DocsHealthJson {
        description: if is_off { DISABLED } else { "API documentation" },
        endpoints: (!is_off).then_some(endpoints),
        mode: is_off.then_some("release"),
        service: "docs",
        status: if is_off { "disabled" } else { "ok" },
    }))
}

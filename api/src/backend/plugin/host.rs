//! Listing, logs, configuration and HTTP forwarding for a node's plugins (docs/develop/plugins.md). Any
//! node can relay these requests to another.

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use jindou_core::model::id::NodeId;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{ConfigBody, UninstallBody};
use crate::{
    backend::connection::{is_local_node, node_of},
    cluster::peer_query::PeerQuery,
    json::to_json,
    manager::dry_run::dry_run_action,
    node::plugin::{
        PluginField, PluginHttpError, PluginHttpRequest, PluginHttpResult, PluginInfo, PluginLine,
        PluginReply, PluginRequest,
    },
    protocol::{
        response::{ApiError, ApiResult, json_response, write_result},
        time::rfc3339,
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

/// The same timeout as in v2.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The default number of log lines.
const LINES_DEFAULT: usize = 100;

const NOT_FOUND: ApiError = ApiError::Static("plugin not found");

/// v2's plugin object, extended with restarts and the last error.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Plugin")]
pub(crate) struct PluginJson {
    node_id: u64,
    no: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    config_template: Option<PluginTemplate>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    config: Map<String, Value>,
    created_at: String,
    updated_at: String,
    status: u8,
    version: String,
    methods: Vec<String>,
    priority: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_ai: Option<u8>,
    restarts: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    last_error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct PluginTemplate {
    fields: Vec<PluginField>,
}

/// `status` of a plugin that is connected, and of one that is not.
const ONLINE: u8 = 1;
const OFFLINE: u8 = 3;

impl PluginJson {
    pub(super) fn new(
        api: &ApiState,
        req: &ApiRequest,
        node: NodeId,
        mut plugin: PluginInfo,
    ) -> Self {
        if !api.may_read_payloads(req) {
            plugin.remove_output();
        }
        let time = |ms| rfc3339(ms, api.settings.zone);
        let is_ai = is_ai(&plugin).then_some(1);
        let fields = plugin.fields;
        Self {
            node_id: node.0,
            no: plugin.no,
            name: plugin.name,
            config_template: (!fields.is_empty()).then_some(PluginTemplate { fields }),
            config: plugin.config,
            created_at: time(plugin.created_ms),
            updated_at: time(plugin.updated_ms),
            status: if plugin.is_there { ONLINE } else { OFFLINE },
            version: plugin.version,
            methods: plugin.methods,
            priority: plugin.priority,
            is_ai,
            restarts: plugin.restarts,
            last_error: plugin.last_error,
            started_at: (plugin.started_ms > 0).then(|| time(plugin.started_ms)),
        }
    }
}

/// Whether users can be bound to it.
pub(super) fn is_ai(plugin: &PluginInfo) -> bool {
    plugin.methods.iter().any(|method| method == "Receive")
}

/// Sends a request to a node's plugin host. 0 means this node.
async fn query_host(
    api: &ApiState,
    node_id: u64,
    request: PluginRequest,
) -> Result<PluginReply, ApiError> {
    if is_local_node(api, node_id) {
        return api.node.plugins(request).await.map_err(ApiError::Other);
    }
    let json = api.query_peer(NodeId(node_id), &PeerQuery::Plugins(request)).await?;
    serde_json::from_str(&json).map_err(|error| ApiError::Other(error.to_string()))
}

/// GET /plugins: of this node, or of `node_id`.
pub(crate) async fn list(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let node_id = req.query.unsigned("node_id");
    let PluginReply::List(mut plugins) = query_host(api, node_id, PluginRequest::List).await?
    else {
        return Err(ApiError::Internal);
    };
    if req.query.text("type") == "ai" {
        plugins.retain(is_ai);
    }
    let node = node_of(api, node_id);
    let shown = plugins.into_iter().map(|plugin| PluginJson::new(api, req, node, plugin));
    Ok(json_response(&shown.collect::<Vec<PluginJson>>()))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PluginLogLine")]
struct PluginLineJson {
    sequence: u64,
    stream: String,
    timestamp: i64,
    message: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PluginLog")]
pub(crate) struct PluginLogJson {
    plugin_no: String,
    node_id: u64,
    entries: Vec<PluginLineJson>,
}

/// GET /pluginlogs/:plugin. A plugin may print messages.
pub(crate) async fn lines(api: &ApiState, req: &ApiRequest) -> ApiResult {
    if !api.may_read_payloads(req) {
        return Err(ApiError::Forbidden);
    }
    let no = req.params.text("plugin").to_owned();
    let node_id = req.query.unsigned("node_id");
    let count = usize::try_from(req.query.unsigned("limit")).unwrap_or(usize::MAX);
    let count = if count == 0 { LINES_DEFAULT } else { count };
    let lines =
        match query_host(api, node_id, PluginRequest::Lines { no: no.clone(), count }).await? {
            PluginReply::Lines(lines) => lines,
            PluginReply::Unknown => return Err(NOT_FOUND),
            PluginReply::List(_)
            | PluginReply::Done
            | PluginReply::Away
            | PluginReply::Answer { .. } => return Err(ApiError::Internal),
        };
    let entry = |line: PluginLine| PluginLineJson {
        sequence: line.sequence,
        stream: line.stream,
        timestamp: line.unix_ms,
        message: line.text,
    };
    let node_id = node_of(api, node_id).0;
    let entries = lines.into_iter().map(entry).collect();
    Ok(json_response(&PluginLogJson { plugin_no: no, node_id, entries }))
}

/// POST /pluginconfig/:plugin.
pub(crate) async fn configure(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ConfigBody { node_id, config } = req.parse_body()?;
    let config =
        if config.0.is_empty() { Ok(Map::new()) } else { serde_json::from_slice(&config.0) };
    if node_id == 0 {
        return Err(ApiError::Static("node_id is required"));
    }
    let no = req.params.text("plugin").to_owned();
    if let Some(response) = dry_run_change(api, req, node_id, &no).await {
        return response;
    }
    let config = config.map_err(|_| ApiError::Static("config must be an object"))?;
    finish(query_host(api, node_id, PluginRequest::Configure { no, config }).await?)
}

/// POST /plugin/uninstall.
pub(crate) async fn uninstall(api: &ApiState, req: &ApiRequest) -> ApiResult {
    stop_plugin(api, req, |no| PluginRequest::Uninstall { no }).await
}

/// POST /plugin/restart.
pub(crate) async fn restart(api: &ApiState, req: &ApiRequest) -> ApiResult {
    stop_plugin(api, req, |no| PluginRequest::Restart { no }).await
}

async fn stop_plugin(
    api: &ApiState,
    req: &ApiRequest,
    how: fn(String) -> PluginRequest,
) -> ApiResult {
    let UninstallBody { plugin_no, node_id } = req.parse_body()?;
    if plugin_no.is_empty() {
        return Err(ApiError::Static("plugin_no is required"));
    }
    if let Some(response) = dry_run_change(api, req, node_id, &plugin_no).await {
        return response;
    }
    finish(query_host(api, node_id, how(plugin_no)).await?)
}

/// The response if the request is a dry run. Checks that the plugin exists.
async fn dry_run_change(
    api: &ApiState,
    req: &ApiRequest,
    node: u64,
    no: &str,
) -> Option<ApiResult> {
    let response = dry_run_action(req)?;
    Some(match query_host(api, node, PluginRequest::List).await {
        Ok(PluginReply::List(all)) if all.iter().any(|plugin| plugin.no == no) => response,
        Ok(PluginReply::List(_)) => Err(NOT_FOUND),
        Ok(_) => Err(ApiError::Internal),
        Err(error) => Err(error),
    })
}

fn finish(reply: PluginReply) -> ApiResult {
    match reply {
        PluginReply::Done => write_result(&jindou_core::request::Reply::Done, ""),
        PluginReply::Unknown => Err(NOT_FOUND),
        PluginReply::List(_)
        | PluginReply::Lines(_)
        | PluginReply::Away
        | PluginReply::Answer { .. } => Err(ApiError::Internal),
    }
}

/// Forwards any method on /plugins/:plugin/… to the plugin. The status in error bodies matches v2.
pub(crate) async fn forward(api: &ApiState, req: &ApiRequest) -> HttpResponse {
    let (plugin, path) = (req.params.text("plugin"), req.params.text("path"));
    match try_forward(api, req, plugin, path).await {
        Ok(response) => response.unwrap_or_else(|| reject("plugin not found", 404)),
        Err(error) => error.into_response(),
    }
}

fn reject(msg: &'static str, status: u16) -> HttpResponse {
    #[derive(Serialize)]
    struct Body {
        msg: &'static str,
        status: u16,
    }

    HttpResponse::json(StatusCode::BAD_REQUEST, to_json(&Body { msg, status }))
}

/// The response of a plugin; `None` if it is not installed.
pub(crate) async fn try_forward(
    api: &ApiState,
    req: &ApiRequest,
    plugin: &str,
    path: &str,
) -> Result<Option<HttpResponse>, ApiError> {
    // A plugin may respond with messages.
    if !api.may_read_payloads(req) {
        return Err(ApiError::Forbidden);
    }
    let request = PluginHttpRequest {
        method: req.method.clone(),
        path: format!("/{path}"),
        headers: req.headers.clone(),
        query: req.query.first_values(),
        body: req.body.clone(),
        timeout: REQUEST_TIMEOUT,
    };
    let response = match api.node.call_plugin(plugin.to_owned(), request).await {
        Ok((status, headers, body)) => {
            let named = headers.into_iter().filter_map(|(name, value)| {
                let name =
                    HeaderName::try_from(name).ok().filter(|name| !is_connection_header(name))?;
                Some((name, HeaderValue::try_from(value.into_bytes()).ok()?))
            });
            HttpResponse { status, headers: named.collect(), body }
        }
        Err(PluginHttpError::Unknown) => return Ok(None),
        Err(PluginHttpError::Offline) => reject("plugin offline", 503),
        Err(PluginHttpError::Failed(text)) => {
            let plain = HeaderValue::from_static("text/plain; charset=utf-8");
            HttpResponse::text(StatusCode::INTERNAL_SERVER_ERROR, plain, text)
        }
    };
    Ok(Some(response))
}

/// Handles a peer's request for this node's plugins.
pub(crate) async fn handle_peer_request(
    api: &ApiState,
    plugin_request: PluginRequest,
) -> Result<PluginReply, String> {
    let PluginRequest::Call { no, method, path, headers, query, body } = plugin_request else {
        return api.node.plugins(plugin_request).await;
    };
    let named = headers.into_iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value.into_bytes()).ok()?))
    });
    let req = PluginHttpRequest {
        method: Method::try_from(method.as_str()).map_err(|error| error.to_string())?,
        path,
        headers: named.collect(),
        query,
        body: BASE64_STANDARD.decode(body).map_err(|error| error.to_string())?.into(),
        timeout: REQUEST_TIMEOUT,
    };
    match api.node.call_plugin(no, req).await {
        Ok((status, headers, body)) => {
            let body = BASE64_STANDARD.encode(body);
            Ok(PluginReply::Answer { status: status.as_u16(), headers, body })
        }
        Err(PluginHttpError::Unknown) => Ok(PluginReply::Unknown),
        Err(PluginHttpError::Offline) => Ok(PluginReply::Away),
        Err(PluginHttpError::Failed(text)) => Err(text),
    }
}

impl ApiState {
    /// Implements [`crate::Api::call_plugin_on`].
    pub(crate) async fn call_plugin_on(
        &self,
        node: NodeId,
        no: String,
        req: PluginHttpRequest,
    ) -> PluginHttpResult {
        if is_local_node(self, node.0) {
            return self.node.call_plugin(no, req).await;
        }
        let texts = req.headers.iter().filter_map(|(name, value)| {
            Some((name.to_string(), str::from_utf8(value.as_bytes()).ok()?.to_owned()))
        });
        let request = PluginRequest::Call {
            no,
            method: req.method.to_string(),
            path: req.path,
            headers: texts.collect(),
            query: req.query,
            body: BASE64_STANDARD.encode(req.body),
        };
        let failed = |reason: &str| Err(PluginHttpError::Failed(reason.to_owned()));
        match query_host(self, node.0, request).await {
            Ok(PluginReply::Answer { status, headers, body }) => {
                match (StatusCode::from_u16(status), BASE64_STANDARD.decode(body)) {
                    (Ok(status), Ok(body)) => Ok((status, headers, body.into())),
                    _ => failed("invalid response from plugin"),
                }
            }
            Ok(PluginReply::Unknown) => Err(PluginHttpError::Unknown),
            Ok(PluginReply::Away) => Err(PluginHttpError::Offline),
            Ok(_) => failed("unexpected response from peer"),
            Err(error) => failed(&error.to_string()),
        }
    }
}

/// Headers about the connection, which the HTTP layer writes.
fn is_connection_header(name: &HeaderName) -> bool {
    use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE};
    [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE].contains(name)
}

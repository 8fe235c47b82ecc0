//! Plugin routes (docs/reference/http-api.md#plugins). User bindings are stored in the metadata group.
//! Plugins run per node ([`host`]) and are distributed by [`install`].

pub(crate) mod host;
pub(crate) mod install;
pub(crate) mod inventory;
pub(crate) mod routes;

use jindou_core::{
    model::id::NodeId,
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    cluster::metadata_keys::Keys,
    json::{Raw, body, to_json},
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The key prefix of bindings, followed by the uid and plugin as a JSON array.
const KEY_PREFIX: &str = "plugin_user/";
/// Limits on binding count and key size, so that all bindings fit in one reply.
const BINDINGS_MAX: usize = 10_000;
const KEY_SIZE_MAX: usize = 512;

body! {
    /// POST /plugin/bind, /plugin/unbind and /user/update_plugin_no.
    BindingBody { plugin_no: String, uid: String, }
}

body! {
    /// POST /plugin/uninstall and /plugin/restart.
    UninstallBody { plugin_no: String, node_id: u64, }
}

body! {
    /// POST /pluginconfig/:plugin.
    ConfigBody { node_id: u64, config: Raw, }
}

/// A user's binding to a plugin. Times are Unix ns.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PluginBinding")]
pub(crate) struct BindingJson {
    plugin_no: String,
    uid: String,
    created_at: i64,
    updated_at: i64,
}

/// The key of a binding.
fn key_of(uid: &str, plugin_no: &str) -> Option<String> {
    Some(format!("{KEY_PREFIX}{}", serde_json::to_string(&(uid, plugin_no)).ok()?))
}

/// The key prefix of a user's bindings. It is unambiguous because JSON strings are self-delimiting.
pub(crate) fn prefix_of(uid: &str) -> Option<String> {
    if uid.is_empty() {
        return Some(KEY_PREFIX.to_owned());
    }
    Some(format!("{KEY_PREFIX}[{},", serde_json::to_string(uid).ok()?))
}

fn binding(key: &str, value: &[u8]) -> Option<BindingJson> {
    let (uid, plugin_no) = serde_json::from_str(key.strip_prefix(KEY_PREFIX)?).ok()?;
    let (created_at, updated_at) = serde_json::from_slice(value).ok()?;
    Some(BindingJson { plugin_no, uid, created_at, updated_at })
}

/// The bindings of a user, or all.
async fn read_bindings(api: &ApiState, uid: &str) -> Result<Vec<BindingJson>, ApiError> {
    let prefix = prefix_of(uid).ok_or(ApiError::Internal)?;
    let request = Request::ReadClusterKeys { prefix };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(keys) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    Ok(keys.iter().filter_map(|(key, value)| binding(key, value)).collect())
}

impl ApiState {
    /// Implements [`crate::Api::plugin_users`].
    pub(crate) async fn plugin_users(&self) -> Result<Vec<(String, String)>, String> {
        let all = read_bindings(self, "").await.map_err(|error| error.to_string())?;
        Ok(all.into_iter().map(|binding| (binding.uid, binding.plugin_no)).collect())
    }
}

/// Reads a body that names a binding, and returns its key.
fn read_binding(req: &ApiRequest) -> Result<String, ApiError> {
    let body: BindingBody = req.parse_body()?;
    if body.plugin_no.is_empty() || body.uid.is_empty() {
        return Err(ApiError::Static("plugin_no and uid is required"));
    }
    let key = key_of(&body.uid, &body.plugin_no).ok_or(ApiError::Internal)?;
    if key.len() > KEY_SIZE_MAX {
        return Err(ApiError::TooLong { what: "plugin_no and uid", max: KEY_SIZE_MAX });
    }
    Ok(key)
}

/// POST /plugin/bind and /user/update_plugin_no.
pub(crate) async fn bind(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let key = read_binding(req)?;
    let plan = dry_run_action(req);
    let now_ns = api.node.now().unix_ms.saturating_mul(1_000_000);
    let modify = |known: &Keys| {
        let before = known.get(&key).and_then(|value| binding(&key, value));
        if before.is_none() && known.len() >= BINDINGS_MAX {
            return Err(ApiError::Static("too many plugin bindings"));
        }
        let times = (before.map_or(now_ns, |before| before.created_at), now_ns);
        Ok(Vec::from_iter(plan.is_none().then(|| (key.clone(), to_json(&times).to_vec()))))
    };
    api.update_cluster_keys(KEY_PREFIX, BINDINGS_MAX, modify).await?;
    plan.unwrap_or_else(|| Ok(ok()))
}

/// POST /plugin/unbind. A missing binding is not an error.
pub(crate) async fn unbind(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let key = read_binding(req)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    api.delete_cluster_key(&key).await?;
    Ok(ok())
}

/// GET /plugin/bind: of a user, of a plugin, or all; the newest first.
pub(crate) async fn bindings(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let plugin_no = req.query.text("plugin_no");
    let mut found = read_bindings(api, req.query.text("uid")).await?;
    found.retain(|binding| plugin_no.is_empty() || binding.plugin_no == plugin_no);
    found.sort_by_key(|binding| std::cmp::Reverse(binding.created_at));
    Ok(json_response(&found))
}

/// Rejects a node that is not a member. 0 means this node.
pub(crate) async fn check_node(api: &ApiState, node: u64) -> Result<(), ApiError> {
    if node == 0 || node == api.settings.node.0 {
        return Ok(());
    }
    let view = api.node.cluster().await.map_err(ApiError::Other)?;
    view.member(NodeId(node)).map(drop).ok_or(ApiError::Static("node not found"))
}

#[cfg(test)]
mod tests;

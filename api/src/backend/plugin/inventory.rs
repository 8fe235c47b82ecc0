//! GET /manager/plugins: the plugins of all nodes, and whether new ones may be uploaded.

use jindou_core::model::id::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    host::{PluginJson, is_ai},
    install::PLUGIN_SIZE_MAX,
};
use crate::{
    cluster::peer_query::{NodeError, PeerQuery},
    node::plugin::{PluginReply, PluginRequest},
    protocol::response::{ApiResult, json_response},
    request::ApiRequest,
    settings::PluginUploads,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PluginInventory")]
pub(crate) struct PluginInventoryJson {
    data: Vec<PluginJson>,
    errors: Vec<NodeError>,
    /// The upload size limit in bytes; 0 if uploads are disabled.
    upload_size_max: u64,
}

pub(crate) async fn all(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let only = Some(req.query.unsigned("node_id")).filter(|node| *node > 0).map(NodeId);
    let (report, own) =
        (PeerQuery::Plugins(PluginRequest::List), api.node.plugins(PluginRequest::List));
    let (responses, errors) = api.query_nodes(report, own, only).await;
    let is_wanted = |plugin: &_| req.query.text("type") != "ai" || is_ai(plugin);
    let mut data = Vec::new();
    for (node, reply) in responses {
        if let PluginReply::List(plugins) = reply {
            let selected = plugins.into_iter().filter(is_wanted);
            data.extend(selected.map(|plugin| PluginJson::new(api, req, node, plugin)));
        }
    }
    let is_off = api.settings.plugin_uploads == PluginUploads::Off;
    let upload_size_max = if is_off { 0 } else { PLUGIN_SIZE_MAX };
    Ok(json_response(&PluginInventoryJson { data, errors, upload_size_max }))
}

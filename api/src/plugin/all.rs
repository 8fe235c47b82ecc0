//! GET /manager/plugins: the plugins of all nodes, and whether new ones may be uploaded.

use jindou_core::id::NodeId;
use serde::Serialize;

use super::{
    host::{PluginAsk, PluginJson, PluginReply, is_ai},
    install::PLUGIN_SIZE_MAX,
};
use crate::{
    api::{Api, Call},
    reports::{NodeError, Report},
    response::{ApiResult, value},
    settings::PluginUploads,
};

#[derive(Serialize)]
struct AllJson {
    data: Vec<PluginJson>,
    errors: Vec<NodeError>,
    /// The upload size limit in bytes; 0 if uploads are disabled.
    upload_size_max: u64,
}

pub(crate) async fn all(api: &Api, call: &Call) -> ApiResult {
    let only = Some(call.query.unsigned("node_id")).filter(|node| *node > 0).map(NodeId);
    let (report, own) = (Report::Plugins(PluginAsk::List), api.node.plugins(PluginAsk::List));
    let (answers, errors) = api.reports(report, own, only).await;
    let is_wanted = |plugin: &_| call.query.text("type") != "ai" || is_ai(plugin);
    let mut data = Vec::new();
    for (node, reply) in answers {
        if let PluginReply::List(plugins) = reply {
            let wanted = plugins.into_iter().filter(is_wanted);
            data.extend(wanted.map(|plugin| PluginJson::new(api, node, plugin)));
        }
    }
    let is_off = api.settings.plugin_uploads == PluginUploads::Off;
    let upload_size_max = if is_off { 0 } else { PLUGIN_SIZE_MAX };
    Ok(value(&AllJson { data, errors, upload_size_max }))
}

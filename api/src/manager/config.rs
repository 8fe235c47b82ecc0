//! GET /manager/config, and advice on the configuration
//! (docs/reference/manager-api.md#effective-configuration).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::peer_query::{NodeError, PeerQuery},
    protocol::response::{ApiResult, json_response},
    state::ApiState,
};

/// What the manager shows of a node's configuration. It contains no secrets.
#[derive(Debug, Default)]
pub struct ConfigReport {
    pub settings: Vec<Setting>,
    pub advice: Vec<Advice>,
}

/// The effective value of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EffectiveSetting")]
pub struct Setting {
    pub key: String,
    pub value: String,
    pub source: SettingSource,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    Default,
    Profile,
    Derived,
    File,
    Environment,
    Flag,
}

/// A recommended change. Unlike an alarm, it does not indicate a fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Advice {
    pub kind: AdviceKind,
    /// The setting concerned, or the log message for the kind `other`.
    pub subject: String,
}

/// In display order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AdviceKind {
    Invalid,
    Unknown,
    Insecure,
    NoBackups,
    FewGroups,
    NoEffect,
    /// Also stands for the kinds of newer releases.
    #[serde(other)]
    Other,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterSettings")]
pub(crate) struct ConfigJson {
    nodes: Vec<NodeJson>,
    errors: Vec<NodeError>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "NodeSettings")]
struct NodeJson {
    id: String,
    settings: Vec<Setting>,
}

/// GET /manager/config.
pub(crate) async fn config(api: &ApiState) -> ApiResult {
    let own = async { Ok(api.settings.config.settings.clone()) };
    let (responses, errors) = api.query_nodes(PeerQuery::Config, own, None).await;
    let nodes =
        responses.into_iter().map(|(id, settings)| NodeJson { id: id.0.to_string(), settings });
    Ok(json_response(&ConfigJson { nodes: nodes.collect(), errors }))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use futures::executor::block_on;
    use jindou_core::model::id::NodeId;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{Fixture, succeed};

    #[test]
    fn settings_of_all_nodes_require_a_login() {
        let shards = |value: &str| json!([{"key": "shards", "value": value, "source": "file"}]);
        let node = |value, peers| {
            Fixture::configured(succeed, |node, api| {
                let settings = serde_json::from_value(shards(value)).unwrap();
                api.config = Arc::new(ConfigReport { settings, advice: Vec::new() });
                node.peer_responses = peers;
            })
        };
        let peer = block_on(node("8", Vec::new()).api.handle_peer_query(r#""config""#));
        let own = node("4", vec![(NodeId(1002), peer), (NodeId(1003), Err("down".to_owned()))]);
        assert_eq!(
            serde_json::from_str::<Value>(&own.get_manager("/manager/config").1).unwrap(),
            json!({
                "nodes": [
                    {"id": "1001", "settings": shards("4")},
                    {"id": "1002", "settings": shards("8")},
                ],
                "errors": [{"node_id": "1003", "msg": "down"}],
            })
        );
        assert_eq!(own.call_manager("GET", "/manager/config").status, 401);
        assert_eq!(own.get("/manager/config").0, 404);
    }
}

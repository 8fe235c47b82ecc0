//! How many failures the cluster tolerates, and what it does about those that have happened.
//! /cluster/info, the manager's overview and /metrics all render this one description.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::json::is_zero;

/// One node's current assessment of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resilience {
    pub cluster_id: u64,
    /// `None` while a Raft group has no quorum.
    pub tolerates: Option<Tolerance>,
    /// Whether rebalancing is paused because a node's zone has just changed.
    pub is_relabelling: bool,
    /// Whether this node was removed from the cluster, so that the other fields are outdated.
    pub is_removed: bool,
    /// All members.
    pub nodes: BTreeMap<NodeId, NodeResilience>,
}

/// The further failures that leave every Raft group a quorum, in the worst case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FailureTolerance")]
pub struct Tolerance {
    pub nodes: usize,
    /// `None` unless all voters have a zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<usize>,
}

/// The fields that this module adds to a node's JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeResilience {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Present if it is online and has `cluster.upgradeHold`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<UpgradeHold>,
    /// Whether it is offline, and the format upgrade waits for it.
    #[serde(skip_serializing_if = "is_zero")]
    pub awaited: bool,
    /// Which of `data` and `backups` it keeps in memory or on a container's writable layer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volatile: Vec<String>,
    /// The cluster-wide settings in which it differs from most nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<String>,
    /// The number of Raft groups that failed its last health probe.
    #[serde(skip_serializing_if = "is_zero")]
    pub unserved: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healing: Option<Healing>,
}

/// Whether the previous release can still read the cluster's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeHold {
    Active,
    TooLate,
}

/// What the cluster does about a node that is, or has just been, offline. The names are strings so
/// that the CLI can show those of a newer release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NodeHealing")]
pub struct Healing {
    /// `waiting`, `rebuilding`, `blocked`, `rebuilt` or `returned`.
    pub state: String,
    /// When the outage began, in Unix seconds. A brief return does not end it.
    pub since: i64,
    /// Whether it is offline, and has been for `cluster.healAfter`.
    pub dead: bool,
    /// While waiting, the seconds until it counts as dead.
    #[serde(skip_serializing_if = "is_zero")]
    pub seconds: u64,
    /// The number of Raft groups in which it is still a voter.
    pub replicas: u64,
    /// Why healing is blocked, or would be if the wait ended now.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The state in words.
    pub message: String,
}

impl Healing {
    /// The values of [`Self::reason`]. `upgrade` no longer occurs, but its series is released.
    pub const REASONS: [&str; 4] = ["no_spare_node", "disk_reserve", "no_quorum", "upgrade"];
}

impl Resilience {
    pub(crate) fn node(&self, id: NodeId) -> NodeResilience {
        self.nodes.get(&id).cloned().unwrap_or_default()
    }

    pub(crate) fn zone(&self, id: NodeId) -> &str {
        self.nodes.get(&id).and_then(|node| node.zone.as_deref()).unwrap_or_default()
    }

    pub(crate) fn zone_count(&self) -> usize {
        self.nodes.values().filter_map(|node| node.zone.as_ref()).collect::<BTreeSet<_>>().len()
    }

    pub(crate) fn dead(&self) -> impl Iterator<Item = &Healing> {
        self.nodes.values().filter_map(|node| node.healing.as_ref()).filter(|healing| healing.dead)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use jindou_core::request::Reply;
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        ClusterView,
        cluster::tests::three_nodes,
        testing::{Fixture, status_and_body},
    };

    /// Node 1001 serves the requests, 1002 has only just gone offline, and 1003 is dead.
    fn fixture(tolerates: Option<Tolerance>) -> Fixture {
        let blocked = |dead, reason| json!({"dead": dead, "replicas": 4, "reason": reason});
        let nodes = [
            json!({"zone": "a", "volatile": ["backups"], "hold": "active"}),
            json!({"zone": "b", "healing": blocked(false, "no_quorum")}),
            json!({"zone": "b", "healing": blocked(true, "disk_reserve")}),
        ];
        let nodes = nodes.into_iter().map(|node| serde_json::from_value(node).unwrap());
        let nodes = (1001..).map(NodeId).zip(nodes).collect();
        let resilience = Resilience { cluster_id: 0xab, tolerates, nodes, ..Resilience::default() };
        Fixture::configured(
            |_, _| Reply::Metrics(Box::default()),
            |node, _| node.cluster = Ok(ClusterView { resilience, ..three_nodes() }),
        )
    }

    #[test]
    fn info_and_overview_have_the_same_fields() {
        let fixture = fixture(Some(Tolerance { nodes: 1, zones: Some(0) }));
        for path in ["/cluster/info", "/manager/overview"] {
            let response: Value = serde_json::from_str(&fixture.get_manager(path).1).unwrap();
            assert_eq!(response["tolerates"], json!({"nodes": 1, "zones": 0}), "{path}");
            let node = &response["nodes"][0];
            assert_eq!(node["hold"], "active");
            assert_eq!((&node["zone"], &node["volatile"]), (&json!("a"), &json!(["backups"])));
        }
    }

    #[test]
    fn metrics_count_dead_nodes_and_tolerate_nothing_without_a_quorum() {
        let page = status_and_body(&fixture(None).call_manager("GET", "/metrics")).1;
        for line in [
            r#"jindou_cluster_info{cluster_id="00000000000000ab",cluster_zone="a"} 1"#,
            "jindou_zones 2",
            r#"jindou_upgrade_holds{state="active"} 1"#,
            r#"jindou_upgrade_holds{state="too_late"} 0"#,
            "jindou_tolerated_node_failures 0",
            "jindou_tolerated_zone_failures 0",
            "jindou_nodes_dead 1",
            "jindou_healing_replicas 4",
            r#"jindou_healing_blocked{reason="disk_reserve"} 1"#,
            r#"jindou_healing_blocked{reason="no_quorum"} 0"#,
            r#"jindou_storage_volatile{what="backups"} 1"#,
            r#"jindou_storage_volatile{what="data"} 0"#,
        ] {
            assert!(page.lines().any(|exported| exported == line), "{line}");
        }
    }
}

//! Shared helpers for control-plane tests.

use jindou_core::model::id::NodeId;

use super::Settings;

/// Settings for one of two initial nodes.
pub(super) fn settings(node: u64) -> Settings {
    Settings {
        node: NodeId(node),
        shard_count: 1,
        group_count: 4,
        addr: Some(format!("h:{node}")),
        api_url: format!("http://h{node}:5001"),
        members: vec![(NodeId(1), "h:1".into()), (NodeId(2), "h:2".into())],
        seed: None,
        has_peer_tls: false,
        cluster_wide: Vec::new(),
        fingerprint: 1,
        zone: None,
        replica_count: None,
        heal_after: None,
        format: 1,
        has_upgrade_hold: false,
        version: "0.0.0".into(),
        written_ms: None,
        directory_id: None,
        volatile: Vec::new(),
    }
}

//! Warns about clock skew between nodes.

use std::collections::BTreeSet;

use jindou_core::model::id::NodeId;

use crate::control::reconcile::cluster_view::ClusterView;

/// Greater clock skew is logged.
const CLOCK_SKEW_MAX_MS: i64 = 5_000;

/// Warns once per node about clock skew, which affects message timestamps and logins.
pub(super) fn warn_clock_skew(observed: &ClusterView, reported: &mut BTreeSet<NodeId>) {
    for (node, report) in &observed.nodes {
        let ahead_ms = report.clock_ahead_ms.unwrap_or(0);
        if ahead_ms.abs() <= CLOCK_SKEW_MAX_MS {
            reported.remove(node);
        } else if reported.insert(*node) {
            let (by, way) = (ahead_ms.abs() / 1_000, if ahead_ms > 0 { "ahead" } else { "behind" });
            tracing::warn!(
                node = node.0,
                skew_s = by,
                direction = way,
                "clock skew detected; synchronize both nodes with NTP"
            );
        }
    }
}

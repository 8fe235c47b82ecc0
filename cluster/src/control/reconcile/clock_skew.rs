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
        if ahead_ms.saturating_abs() <= CLOCK_SKEW_MAX_MS {
            reported.remove(node);
        } else if reported.insert(*node) {
            let (by, way) =
                (ahead_ms.saturating_abs() / 1_000, if ahead_ms > 0 { "ahead" } else { "behind" });
            tracing::warn!(
                node = node.0,
                skew_s = by,
                direction = way,
                "clock skew detected; synchronize both nodes with NTP"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::NodeReport;

    #[test]
    fn extreme_skew_is_reported_until_it_ends() {
        let (mut view, mut reported) = (ClusterView::default(), BTreeSet::new());
        for (ahead_ms, count) in [(i64::MIN, 1), (CLOCK_SKEW_MAX_MS, 0)] {
            view.add(
                NodeId(2),
                NodeReport { clock_ahead_ms: Some(ahead_ms), ..NodeReport::default() },
            );
            warn_clock_skew(&view, &mut reported);
            assert_eq!(reported.len(), count);
        }
    }
}

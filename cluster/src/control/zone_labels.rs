//! Copies the zones that the nodes report into the metadata, where they outlast a node's outage.

use jindou_core::model::id::NodeId;

use super::{
    Client, ClusterView,
    metadata::{Metadata, relabelled_entry, zone_entry},
};

/// How long rebalancing pauses after a label has changed, for the rest of a rolling restart.
const RELABEL_PAUSE_S: u64 = 600;

/// Runs on the metadata leader. Updates `metadata` even if the write fails, so that no step is
/// planned with an outdated zone.
pub(super) async fn store(client: &Client, metadata: &mut Metadata, observed: &ClusterView) {
    let entries = update(metadata, observed, client.host().now().unix_ms / 1_000);
    if entries.is_empty() {
        return;
    }
    match client.write(entries, false).await {
        Ok(()) => {
            let zones = metadata.zones.iter().map(|(node, zone)| format!("{}={zone}", node.0));
            let zones = zones.collect::<Vec<_>>().join(" ");
            let recently_changed = metadata.relabelled_at.is_some();
            tracing::info!(%zones, recently_changed, "stored the zones of the nodes");
        }
        Err(reason) => tracing::debug!(%reason, "failed to write zones; retrying"),
    }
}

/// Applies the reported zones, and returns the entries that store them.
fn update(metadata: &mut Metadata, observed: &ClusterView, now_s: i64) -> Vec<(String, Vec<u8>)> {
    let is_member = |node: &NodeId| metadata.nodes.contains_key(node);
    let former = metadata.zones.keys().filter(|node| !is_member(node));
    let mut entries: Vec<_> = former.map(|node| zone_entry(*node, "")).collect();
    let mut is_relabelled = false;
    for (node, report) in observed.nodes.iter().filter(|(node, _)| is_member(node)) {
        let stored = metadata.zones.get(node).map_or("", String::as_str);
        if report.zone != stored {
            is_relabelled |= !stored.is_empty();
            entries.push(zone_entry(*node, &report.zone));
        }
    }
    if is_relabelled {
        entries.push(relabelled_entry(Some(now_s)));
    } else if metadata.relabelled_at.is_some_and(|at| at.abs_diff(now_s) >= RELABEL_PAUSE_S) {
        entries.push(relabelled_entry(None));
    }
    for (key, value) in &entries {
        metadata.apply(key, &value.clone().into());
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{NodeReport, metadata::removal};

    const MEMBER: &[u8] = br#"{"addr":"h:1","api_url":"","status":"joined","created_at":0}"#;

    fn report(metadata: &mut Metadata, zone: &str, now_s: i64) -> usize {
        let mut observed = ClusterView::default();
        observed.add(NodeId(1), NodeReport { zone: zone.to_owned(), ..NodeReport::default() });
        update(metadata, &observed, now_s).len()
    }

    fn labelled() -> Metadata {
        let mut metadata = Metadata::default();
        metadata.apply("node/1", &MEMBER.into());
        assert_eq!(report(&mut metadata, "", 0), 0);
        assert_eq!(report(&mut metadata, "a", 0), 1);
        metadata
    }

    #[test]
    fn label_outlasts_outages_but_not_removal() {
        let mut metadata = labelled();
        metadata.apply("node/1", &MEMBER.into());
        assert_eq!(update(&mut metadata, &ClusterView::default(), 0), []);
        assert_eq!(report(&mut metadata, "a", 0), 0);
        assert_eq!(metadata.zones, [(NodeId(1), "a".to_owned())].into());
        let (key, value) = removal(NodeId(1));
        metadata.apply(&key, &value.into());
        report(&mut metadata, "a", 0);
        assert_eq!(metadata, Metadata::default());
    }

    #[test]
    fn only_a_changed_label_pauses_rebalancing() {
        let mut metadata = labelled();
        let reports = [("a", 5), ("b", 10), ("c", 500), ("c", 1_099), ("c", 1_100), ("", 9_000)];
        let paused = reports.map(|(zone, now_s)| {
            report(&mut metadata, zone, now_s);
            metadata.relabelled_at
        });
        assert_eq!(paused, [None, Some(10), Some(500), Some(500), None, Some(9_000)]);
        // The time came from a clock that was far ahead.
        report(&mut metadata, "", 2_000);
        assert_eq!((metadata.relabelled_at, metadata.zones.len()), (None, 0));
    }
}

//! Finds the nodes that disagree with the others on a cluster-wide setting.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::NodeId;
use sha2::{Digest as _, Sha256};

use super::{ClusterView, Settings, message::Vitals, metadata::Metadata};

/// The names of the differing settings, by node.
pub(super) type Drift = BTreeMap<NodeId, Vec<String>>;

/// Keyed with the cluster's secret, so that a digest cannot be used to guess a password.
pub(super) fn digests(own: &Settings, metadata: &Metadata) -> Option<BTreeMap<String, u32>> {
    let keyed = Sha256::new().chain_update(metadata.secret.as_ref()?);
    let digest = |(name, hash): &(&str, u64)| {
        let digest = keyed.clone().chain_update(name).chain_update(hash.to_le_bytes()).finalize();
        Some(((*name).to_owned(), u32::from_le_bytes(*digest.first_chunk()?)))
    };
    own.cluster_wide.iter().map(digest).collect()
}

impl ClusterView {
    /// The settings in which each responding node differs from most others.
    pub fn setting_drift(&self, own: &Settings, metadata: &Metadata) -> Drift {
        let mut drift = Drift::new();
        self.compare("cluster.slotReplicaCount", &mut drift, |vitals| {
            let settings = Settings { replica_count: vitals.replica_count, ..own.clone() };
            Some(settings.target_replicas(metadata))
        });
        let reported = self.nodes.values().filter_map(|report| report.vitals.settings.as_ref());
        for name in reported.flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
            self.compare(name, &mut drift, |of| Some(of.settings.as_ref()?.get(name).copied()));
        }
        drift
    }

    /// Skips nodes without a value. Of equally common values, that of the lowest node ID counts.
    fn compare<T: Eq>(&self, name: &str, drift: &mut Drift, value: impl Fn(&Vitals) -> Option<T>) {
        let nodes = self.nodes.iter();
        let all: Vec<_> = nodes.filter_map(|(id, of)| Some((*id, value(&of.vitals)?))).collect();
        let others = |common| all.iter().filter(move |(_, own)| own != common);
        let fewest = all.iter().map(|(_, own)| others(own)).min_by_key(|rest| rest.clone().count());
        for (node, _) in fewest.into_iter().flatten() {
            drift.entry(*node).or_default().push(name.to_owned());
        }
    }
}

/// Logs the differences that are not `reported` yet.
pub(super) fn warn_drift(drift: Drift, reported: &mut Drift) {
    for (node, names) in drift.iter().filter(|(node, names)| reported.get(node) != Some(names)) {
        let (node, settings) = (node.0, names.join(", "));
        tracing::warn!(node, settings, "cluster-wide settings differ between nodes");
    }
    *reported = drift;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{
        NodeReport,
        metadata::{Member, MemberStatus},
        tests::settings,
    };

    fn drift(nodes: impl IntoIterator<Item = Vitals>) -> Vec<String> {
        let (mut view, mut metadata) = (ClusterView::default(), Metadata::default());
        for (node, vitals) in (1..).map(NodeId).zip(nodes) {
            let (addr, api_url) = Default::default();
            let member = Member { addr, api_url, status: MemberStatus::Joined, created_at: 0 };
            metadata.nodes.insert(node, member);
            view.add(node, NodeReport { vitals, ..NodeReport::default() });
        }
        let drift = view.setting_drift(&settings(1), &metadata).into_iter();
        drift.map(|(node, names)| format!("{} {}", node.0, names.join(" "))).collect()
    }

    fn vitals(secret: &'static str, cluster_wide: &[(&'static str, u64)]) -> Vitals {
        let own = Settings { cluster_wide: cluster_wide.to_vec(), ..settings(1) };
        let metadata = Metadata { secret: Some(secret.into()), ..Metadata::default() };
        Vitals { settings: digests(&own, &metadata), ..Vitals::default() }
    }

    #[test]
    fn minority_is_named_and_older_nodes_are_skipped() {
        let (usual, odd) = (|| vitals("s", &[("a", 1), ("b", 1)]), || vitals("s", &[("a", 2)]));
        assert_eq!(drift([odd(), usual(), usual(), Vitals::default()]), ["1 a b"]);
        assert_eq!(drift([odd(), usual()]), ["2 a b"]);
        assert_ne!(odd(), vitals("another cluster", &[("a", 2)]));
    }

    #[test]
    fn default_replica_count_differs_from_three_at_five_nodes() {
        let nodes = [Some(3), Some(3), Some(3), None, None]
            .map(|replica_count| Vitals { replica_count, ..Vitals::default() });
        assert!(drift(nodes.iter().take(4).cloned()).is_empty());
        assert_eq!(drift(nodes), ["4 cluster.slotReplicaCount", "5 cluster.slotReplicaCount"]);
    }
}

//! Bootstrap negotiation: how the initial nodes agree to form a cluster, and on its identity.
//!
//! A node with an empty data directory generates a random 32-byte disk ID and shares it with the
//! listed nodes until a cluster exists. Once every listed node reports being empty, each derives
//! the same cluster ID and initial secret from the disk IDs, then persists and announces the
//! result. When all agree, each creates its groups. So a cluster is never bootstrapped next to
//! existing data, and a node that loses its disk midway changes the cluster ID instead of ending up
//! in a partial cluster.
//!
//! A node returns its disk ID only to a caller that has a credential, or whose own disk ID matches
//! the digest that the node has read at the caller's listed address.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::{model::id::NodeId, release::format::RELEASE_0_5};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::placement::Zones;

/// In place of a disk ID that is not sent.
pub(in crate::control) const NO_DISK: [u8; 32] = [0; 32];

/// Identifies a disk ID without revealing it.
pub(in crate::control) fn disk_digest(disk: &[u8; 32]) -> [u8; 32] {
    Sha256::new_with_prefix(b"jindou disk digest").chain_update(disk).finalize().into()
}

/// A node's self-description during bootstrap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Introduction {
    /// The random disk ID; sent only to listed nodes, and while the node belongs to no cluster.
    pub disk: [u8; 32],
    /// Its digest, which any caller gets during that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_digest: Option<[u8; 32]>,
    /// Its cluster ID; 0 if it has none.
    pub cluster_id: u64,
    /// The cluster ID that it has agreed to bootstrap; 0 until all listed nodes have responded.
    pub agreed: u64,
    /// The IDs in its `cluster.initNodes`, ascending.
    pub members: Vec<u64>,
    /// The number of entries in its data directory.
    pub entries: u64,
    /// It started on a copy of its data directory, which may lack acknowledged writes.
    pub is_copy: bool,
    /// The newest entry format that it can read and does not hold back; 0 means the first.
    pub format: u8,
    /// A hash of the settings that all nodes must share; 0 if not reported.
    pub fingerprint: u64,
    /// Its zone, if it has one.
    pub zone: Option<String>,
}

/// The result of requesting a listed node's introduction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::control) enum ProbeResult {
    /// The node responded.
    Introduced(Introduction),
    /// The node runs a release with a different bootstrap protocol.
    OlderRelease,
    /// The request failed; the message is operator-facing.
    Failed(String),
}

impl ProbeResult {
    /// The digest of an empty node's disk ID. 0.5.0 sends the ID instead.
    pub(super) fn disk_digest(&self) -> Option<[u8; 32]> {
        let Self::Introduced(other) = self else { return None };
        other.disk_digest.or_else(|| (other.disk != NO_DISK).then(|| disk_digest(&other.disk)))
    }
}

/// The identity of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::control) struct ClusterIdentity {
    pub(in crate::control) cluster_id: u64,
    pub(in crate::control) secret: Vec<u8>,
    /// The newest entry format that all initial nodes can read; 0 if one did not report it.
    #[serde(default)]
    pub(in crate::control) format: u8,
    /// The zones of the initial nodes; empty unless each has one.
    #[serde(default)]
    pub(in crate::control) zones: Vec<(u64, String)>,
}

impl ClusterIdentity {
    /// Derives the identity from the initial nodes' disk IDs.
    pub(in crate::control) fn derive(disks: &BTreeMap<NodeId, [u8; 32]>, format: u8) -> Self {
        let digest = |label: &[u8]| {
            let mut hash = Sha256::new_with_prefix(label);
            for (node, disk) in disks {
                hash.update(node.0.to_le_bytes());
                hash.update(disk);
            }
            hash.finalize()
        };
        let number = digest(b"jindou cluster number").first_chunk().copied().unwrap_or_default();
        // Nodes that would place the replicas differently must not agree on the cluster ID.
        let placement = u64::from(format >= RELEASE_0_5);
        Self {
            // 0 means "no cluster".
            cluster_id: (u64::from_le_bytes(number) ^ placement).max(1),
            secret: digest(b"jindou cluster secret").to_vec(),
            format,
            zones: Vec::new(),
        }
    }

    /// The zones decide the initial placement, so nodes that see different ones must not agree on
    /// the cluster ID.
    fn with_zones(self, zones: Vec<(u64, String)>) -> Self {
        let mut hash = Sha256::new_with_prefix(self.cluster_id.to_le_bytes());
        for (node, zone) in &zones {
            hash.update(node.to_le_bytes());
            hash.update(Sha256::digest(zone));
        }
        let number = hash.finalize().first_chunk().copied().unwrap_or_default();
        Self { cluster_id: u64::from_le_bytes(number).max(1), zones, ..self }
    }

    pub(in crate::control) fn zones(&self) -> Zones {
        self.zones.iter().map(|(node, zone)| (NodeId(*node), zone.clone())).collect()
    }
}

/// The error for a settings fingerprint mismatch. A joining node recognizes it, so it must not change.
pub(in crate::control) const SETTINGS_MISMATCH: &str = "cluster.slotCount, limits.uidMax or limits.channelIdMax differ: they must be the \
                                         same on every node";

/// A peer's Raft group count that differs from this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerGroupCount {
    /// The peer is empty too, and can still change its count.
    Negotiable(u16),
    /// The peer is empty too, and will not raise its count above this one.
    AtMost(u16),
    /// The peer belongs to a cluster.
    Fixed(u16),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configured peers belong to different clusters: their Raft group counts are {0:?}")]
pub(in crate::control) struct GroupCountConflict(BTreeSet<u16>);

/// Returns the Raft group count with which an empty node must restart, if any.
/// `has_matching_cluster`: it has found a cluster with its current count.
///
/// # Errors
/// The peers belong to clusters with different counts.
pub(in crate::control) fn group_count_to_adopt(
    own: u16,
    has_matching_cluster: bool,
    others: &BTreeSet<PeerGroupCount>,
) -> Result<Option<u16>, GroupCountConflict> {
    let mut fixed = BTreeSet::from_iter(has_matching_cluster.then_some(own));
    let (mut highest, mut limit) = (own, u16::MAX);
    for other in others {
        match *other {
            PeerGroupCount::Negotiable(count) => highest = highest.max(count),
            PeerGroupCount::AtMost(count) => limit = limit.min(count),
            PeerGroupCount::Fixed(count) => fixed.extend([count]),
        }
    }
    let mut wanted = fixed.iter().copied();
    match (wanted.next(), wanted.next()) {
        (Some(_), Some(_)) => Err(GroupCountConflict(fixed)),
        (Some(count), None) => Ok(Some(count).filter(|count| *count != own)),
        (None, _) => Ok(Some(highest.min(limit)).filter(|count| *count != own)),
    }
}

/// The next bootstrap step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::control) enum Decision {
    /// Every listed node is empty: persist and announce this identity.
    Agree(ClusterIdentity),
    /// All nodes have agreed, or some have already bootstrapped.
    Bootstrap(ClusterIdentity),
    /// A cluster exists: join through one of these nodes.
    Join(Vec<(NodeId, String)>),
    /// Retry later; the message gives the reason.
    Wait(String),
}

/// Decides the next step for an empty node. `own` is its introduction and `agreed` the identity
/// that it last agreed to. `listed` holds all initial nodes, including this one, and `probed` the
/// others' latest responses.
pub(in crate::control) fn decide(
    node: NodeId,
    own: &Introduction,
    agreed: Option<&ClusterIdentity>,
    listed: &[(NodeId, String)],
    probed: &BTreeMap<NodeId, ProbeResult>,
) -> Decision {
    let introduced = |node: &NodeId| match probed.get(node) {
        Some(ProbeResult::Introduced(introduction)) => Some(introduction),
        Some(ProbeResult::OlderRelease | ProbeResult::Failed(_)) | None => None,
    };
    let others = || listed.iter().filter(|(other, _)| *other != node);
    let mut disks: BTreeMap<NodeId, [u8; 32]> =
        others().filter_map(|(id, _)| Some((*id, introduced(id)?.disk))).collect();
    disks.insert(node, own.disk);

    let clusters: BTreeMap<NodeId, (u64, u64)> = others()
        .filter_map(|(id, _)| Some((*id, introduced(id)?)))
        .filter(|(_, other)| other.cluster_id != 0)
        .map(|(id, other)| (id, (other.cluster_id, other.entries)))
        .collect();
    let cluster_ids: BTreeSet<u64> = clusters.values().map(|(cluster_id, _)| *cluster_id).collect();
    if cluster_ids.len() > 1 {
        return Decision::Wait(multiple_clusters_message(&clusters));
    }
    if let Some(identity) = agreed.filter(|identity| cluster_ids.contains(&identity.cluster_id)) {
        // The others have bootstrapped with this node as a member.
        return Decision::Bootstrap(identity.clone());
    }
    let is_member = |id: &NodeId| {
        clusters.contains_key(id) || matches!(probed.get(id), Some(ProbeResult::OlderRelease))
    };
    let members: Vec<_> = others().filter(|(id, _)| is_member(id)).cloned().collect();
    if !members.is_empty() {
        return Decision::Join(members);
    }
    if let Some(text) = missing_nodes_message(others(), probed) {
        return Decision::Wait(text);
    }
    let differs = |(id, _): &&(NodeId, String)| {
        introduced(id).is_some_and(|other| other.members != own.members)
    };
    if let Some((other, _)) = others().find(differs) {
        let theirs = introduced(other).map(|other| other.members.as_slice()).unwrap_or_default();
        return Decision::Wait(format!(
            "waiting for the same cluster.initNodes everywhere: node {} lists {}, this node {}",
            other.0,
            format_ids(theirs),
            format_ids(&own.members)
        ));
    }
    let has_other_settings = |(id, _): &&(NodeId, String)| {
        let theirs = introduced(id).map_or(0, |other| other.fingerprint);
        theirs != 0 && theirs != own.fingerprint
    };
    if let Some((other, _)) = others().find(has_other_settings) {
        return Decision::Wait(format!("waiting for node {}: {SETTINGS_MISMATCH}", other.0));
    }
    if let Some((other, _)) = others().find(|(id, _)| disks.get(id) == Some(&NO_DISK)) {
        return Decision::Wait(format!(
            "waiting for node {} to reach this node at the address in its cluster.initNodes",
            other.0
        ));
    }
    let formats = others().map(|(id, _)| introduced(id).map_or(0, |other| other.format));
    let mut identity = ClusterIdentity::derive(&disks, formats.fold(own.format, u8::min));
    let zone_of = |id: &NodeId| Some((id.0, introduced(id).unwrap_or(own).zone.clone()?));
    if let Some(zones) = disks.keys().map(zone_of).collect() {
        identity = identity.with_zones(zones);
    }
    let has_agreed = |(id, _): &(NodeId, String)| {
        introduced(id).is_some_and(|other| other.agreed == identity.cluster_id)
    };
    if agreed == Some(&identity) && others().all(has_agreed) {
        return Decision::Bootstrap(identity);
    }
    Decision::Agree(identity)
}

fn format_ids(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

fn multiple_clusters_message(clusters: &BTreeMap<NodeId, (u64, u64)>) -> String {
    let of = |(node, (cluster_id, entries)): (&NodeId, &(u64, u64))| {
        format!("node {} to {cluster_id:016x} and holds {entries} entries", node.0)
    };
    format!(
        "the nodes of cluster.initNodes belong to different clusters: {}. Keep the one that you want, and start \
         the other nodes on empty directories",
        clusters.iter().map(of).collect::<Vec<_>>().join(", ")
    )
}

fn missing_nodes_message<'a>(
    others: impl Iterator<Item = &'a (NodeId, String)>,
    probed: &BTreeMap<NodeId, ProbeResult>,
) -> Option<String> {
    let unreachable = |(id, addr): &(NodeId, String)| {
        let reason = match probed.get(id) {
            Some(ProbeResult::Introduced(_) | ProbeResult::OlderRelease) => return None,
            Some(ProbeResult::Failed(reason)) => format!(" ({reason})"),
            None => String::new(),
        };
        Some(format!("node {} at {addr}{reason}", id.0))
    };
    let unreachable: Vec<String> = others.filter_map(unreachable).collect();
    (!unreachable.is_empty()).then(|| {
        format!(
            "waiting for {}: bootstrap requires every node in cluster.initNodes to report an empty data directory. To bootstrap without a node that has no data, take it out of the list on all other nodes",
            unreachable.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed() -> Vec<(NodeId, String)> {
        (1..=3).map(|n| (NodeId(n), format!("h:{n}"))).collect()
    }

    fn empty(disk: u8) -> Introduction {
        Introduction { disk: [disk; 32], members: vec![1, 2, 3], ..Introduction::default() }
    }

    fn probe_results(nodes: &[(u64, Introduction)]) -> BTreeMap<NodeId, ProbeResult> {
        nodes.iter().map(|(id, own)| (NodeId(*id), ProbeResult::Introduced(own.clone()))).collect()
    }

    /// The decision of node 1.
    fn decide_on_node_1(
        agreed: Option<&ClusterIdentity>,
        nodes: &[(u64, Introduction)],
    ) -> Decision {
        decide(NodeId(1), &empty(1), agreed, &listed(), &probe_results(nodes))
    }

    #[track_caller]
    fn assert_waits(decision: &Decision, fragments: &[&str]) {
        let Decision::Wait(text) = decision else { panic!("{decision:?}") };
        for fragment in fragments {
            assert!(text.contains(fragment), "{fragment:?} is not in {text:?}");
        }
    }

    #[test]
    fn bootstrap_waits_for_every_listed_node() {
        assert_waits(&decide_on_node_1(None, &[]), &["node 2 at h:2, node 3 at h:3"]);
        assert_waits(
            &decide_on_node_1(None, &[(2, empty(2))]),
            &["waiting for node 3 at h:3:", "take it out"],
        );
        let refused = BTreeMap::from([(NodeId(3), ProbeResult::Failed("refused".to_owned()))]);
        assert_waits(&decide(NodeId(1), &empty(1), None, &listed(), &refused), &["h:3 (refused)"]);
    }

    #[test]
    fn nodes_agree_on_cluster_id_before_bootstrap() {
        let Decision::Agree(identity) = decide_on_node_1(None, &[(2, empty(2)), (3, empty(3))])
        else {
            panic!("all are empty")
        };
        let agreed = |disk| Introduction { agreed: identity.cluster_id, ..empty(disk) };
        let others = [(2, agreed(2)), (3, empty(3))];
        assert_eq!(
            decide_on_node_1(Some(&identity), &others),
            Decision::Agree(identity.clone()),
            "3 has not"
        );
        let all = [(2, agreed(2)), (3, agreed(3))];
        assert_eq!(decide_on_node_1(Some(&identity), &all), Decision::Bootstrap(identity.clone()));
        // Another node derives the same ID, whatever the response order.
        let second = decide(
            NodeId(2),
            &empty(2),
            None,
            &listed(),
            &probe_results(&[(3, empty(3)), (1, empty(1))]),
        );
        assert_eq!(second, Decision::Agree(identity.clone()));
        // Node 3 has since lost its disk.
        let Decision::Agree(other) =
            decide_on_node_1(Some(&identity), &[(2, agreed(2)), (3, empty(9))])
        else {
            panic!("all are empty")
        };
        assert_ne!(other.cluster_id, identity.cluster_id);
        // Node 2 has bootstrapped and no longer sends its disk ID.
        let begun = Introduction { cluster_id: identity.cluster_id, disk: [0; 32], ..agreed(2) };
        assert_eq!(decide_on_node_1(Some(&identity), &[(2, begun)]), Decision::Bootstrap(identity));
    }

    #[test]
    fn withheld_disk_id_blocks_bootstrap() {
        let withheld = Introduction { disk: NO_DISK, ..empty(3) };
        let decision = decide_on_node_1(None, &[(2, empty(2)), (3, withheld)]);
        assert_waits(&decision, &["node 3 to reach this node"]);
    }

    /// Any caller could present the placeholder.
    #[test]
    fn member_has_no_disk_digest() {
        let member = Introduction { cluster_id: 9, ..Introduction::default() };
        assert_eq!(ProbeResult::Introduced(member).disk_digest(), None);
        assert_eq!(ProbeResult::Introduced(empty(2)).disk_digest(), Some(disk_digest(&[2; 32])));
    }

    #[test]
    fn nodes_agree_on_zones_only_if_all_have_one() {
        let identity = |node: u8, zones: [Option<&str>; 3]| {
            let all = (1..).zip(zones).map(|(id, zone)| {
                (u64::from(id), Introduction { zone: zone.map(str::to_owned), ..empty(id) })
            });
            let (mut others, node) = (probe_results(&all.collect::<Vec<_>>()), NodeId(node.into()));
            let Some(ProbeResult::Introduced(own)) = others.remove(&node) else { panic!("listed") };
            let Decision::Agree(identity) = decide(node, &own, None, &listed(), &others) else {
                panic!("all are empty")
            };
            identity
        };
        let labelled = identity(1, ["a", "b", "c"].map(Some));
        assert_eq!(labelled.zones().into_values().collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(identity(3, ["a", "b", "c"].map(Some)), labelled);
        assert_ne!(identity(1, ["a", "b", "b"].map(Some)).cluster_id, labelled.cluster_id);
        assert_eq!(identity(1, [Some("a"), Some("b"), None]), identity(3, [None; 3]));
    }

    #[test]
    fn settings_mismatch_blocks_bootstrap() {
        let of = |fingerprint| Introduction { fingerprint, ..empty(2) };
        let decide = |fingerprint| {
            let own = Introduction { fingerprint: 5, ..empty(1) };
            let others = probe_results(&[(2, of(fingerprint)), (3, empty(3))]);
            decide(NodeId(1), &own, None, &listed(), &others)
        };
        assert_waits(&decide(6), &["node 2", "cluster.slotCount"]);
        assert!(matches!(decide(5), Decision::Agree(_)));
        assert!(matches!(decide(0), Decision::Agree(_)), "an earlier release sends no fingerprint");
    }

    #[test]
    fn empty_node_adopts_cluster_group_count_or_the_highest() {
        use PeerGroupCount::{AtMost, Fixed, Negotiable};
        let take = |has_matching_cluster, others: &[PeerGroupCount]| {
            group_count_to_adopt(16, has_matching_cluster, &others.iter().copied().collect())
        };
        assert_eq!(take(false, &[]), Ok(None));
        assert_eq!(take(false, &[Negotiable(8)]), Ok(None), "the peer adopts our count");
        assert_eq!(take(false, &[Negotiable(32), Negotiable(64)]), Ok(Some(64)));
        assert_eq!(take(false, &[Negotiable(32), Fixed(8)]), Ok(Some(8)));
        assert_eq!(take(true, &[Negotiable(32)]), Ok(None), "the count must not oscillate");
        assert_eq!(take(false, &[AtMost(8), AtMost(4)]), Ok(Some(4)));
        assert_eq!(take(false, &[AtMost(8), Fixed(32)]), Ok(Some(32)));
        assert_eq!(take(true, &[AtMost(8)]), Ok(None));
        assert!(take(true, &[Fixed(8)]).is_err() && take(false, &[Fixed(8), Fixed(64)]).is_err());
    }

    #[test]
    fn cluster_id_covers_the_placement_rule() {
        let id =
            |format| ClusterIdentity::derive(&[(NodeId(1), [1; 32])].into(), format).cluster_id;
        assert_eq!(id(0), id(RELEASE_0_5 - 1));
        assert_ne!(id(0), id(RELEASE_0_5));
    }

    #[test]
    fn existing_cluster_is_joined() {
        let member = Introduction { cluster_id: 9, disk: [0; 32], ..empty(0) };
        let join = Decision::Join(vec![(NodeId(2), "h:2".to_owned())]);
        assert_eq!(decide_on_node_1(None, &[(2, member.clone())]), join);
        assert_eq!(decide_on_node_1(None, &[(2, member.clone()), (3, empty(3))]), join);
        let older = BTreeMap::from([(NodeId(2), ProbeResult::OlderRelease)]);
        assert_eq!(decide(NodeId(1), &empty(1), None, &listed(), &older), join);
        let other = Introduction { cluster_id: 8, entries: 70, ..member.clone() };
        assert_waits(
            &decide_on_node_1(None, &[(2, member), (3, other)]),
            &["different clusters", "holds 70"],
        );
    }

    #[test]
    fn node_list_mismatch_is_reported() {
        let short = Introduction { members: vec![1, 2], ..empty(2) };
        let decision = decide_on_node_1(None, &[(2, short), (3, empty(3))]);
        assert_waits(&decision, &["node 2 lists 1 2, this node 1 2 3"]);
    }

    #[test]
    fn new_cluster_uses_lowest_supported_format() {
        let reads = |disk, format| Introduction { format, ..empty(disk) };
        let format = |second, third| {
            let others = probe_results(&[(2, reads(2, second)), (3, reads(3, third))]);
            let decision = decide(NodeId(1), &reads(1, 3), None, &listed(), &others);
            let Decision::Agree(identity) = decision else { panic!("all are empty") };
            identity.format
        };
        assert_eq!((format(3, 3), format(3, 2), format(0, 3)), (3, 2, 0));
    }

    #[test]
    fn single_node_bootstraps_without_peers() {
        let single = Introduction { members: vec![1], ..empty(1) };
        let listed = [(NodeId(1), "h:1".to_owned())];
        let decide = |agreed| decide(NodeId(1), &single, agreed, &listed, &BTreeMap::new());
        let Decision::Agree(identity) = decide(None) else { panic!("expected agreement") };
        assert_eq!(decide(Some(&identity)), Decision::Bootstrap(identity));
    }
}

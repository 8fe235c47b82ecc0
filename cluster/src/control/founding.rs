//! Bootstrap negotiation: how the initial nodes agree to form a cluster, and on its identity.
//!
//! A node with an empty data directory generates a random 32-byte disk ID and shares it with the
//! listed nodes until a cluster exists. Once every listed node reports being empty, each derives
//! the same cluster ID and initial secret from the disk IDs, then persists and announces the
//! result. When all agree, each creates its groups. So a cluster is never bootstrapped next to
//! existing data, and a node that loses its disk midway changes the cluster ID instead of ending up
//! in a partial cluster.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::id::NodeId;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A node's self-description during bootstrap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Introduction {
    /// The random disk ID; sent only while the node belongs to no cluster.
    pub disk: [u8; 32],
    /// Its cluster ID; 0 if it has none.
    pub cluster_id: u64,
    /// The cluster ID that it has agreed to bootstrap; 0 until all listed nodes have responded.
    pub agreed: u64,
    /// The IDs in its `cluster.initNodes`, ascending.
    pub members: Vec<u64>,
    /// The number of entries in its data directory.
    pub entries: u64,
    /// The newest entry format that it can read; 0 means the first.
    pub format: u8,
    /// A hash of the settings that all nodes must share; 0 if not reported.
    pub fingerprint: u64,
}

/// The result of requesting a listed node's introduction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Heard {
    /// The node responded.
    Introduced(Introduction),
    /// The node runs a release with a different bootstrap protocol.
    Older,
    /// The request failed; the message is operator-facing.
    Nothing(String),
}

/// The identity of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Birth {
    pub(super) cluster_id: u64,
    pub(super) secret: Vec<u8>,
    /// The newest entry format that all initial nodes can read; 0 if one did not report it.
    #[serde(default)]
    pub(super) format: u8,
}

impl Birth {
    /// Derives the identity from the initial nodes' disk IDs.
    pub(super) fn of(disks: &BTreeMap<NodeId, [u8; 32]>, format: u8) -> Self {
        let digest = |label: &[u8]| {
            let mut hash = Sha256::new_with_prefix(label);
            for (node, disk) in disks {
                hash.update(node.0.to_le_bytes());
                hash.update(disk);
            }
            hash.finalize()
        };
        let number = digest(b"jindou cluster number").first_chunk().copied().unwrap_or_default();
        Self {
            // 0 means "no cluster".
            cluster_id: u64::from_le_bytes(number).max(1),
            secret: digest(b"jindou cluster secret").to_vec(),
            format,
        }
    }
}

/// The error for a settings fingerprint mismatch.
pub(super) const OTHER_SETTINGS: &str = "cluster.slotCount, limits.uidMax or limits.channelIdMax differ: they must be the \
                                         same on every node";

/// A peer's Raft group count that differs from this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OtherSlots {
    /// The peer is empty too, and can still change its count.
    Open(u16),
    /// The peer belongs to a cluster.
    Fixed(u16),
}

/// Returns the Raft group count with which an empty node must restart, if any.
/// `has_matching_cluster`: it has found a cluster with its current count.
///
/// # Errors
/// The peers belong to clusters with different counts.
pub(super) fn slots_to_take(
    own: u16,
    is_met: bool,
    others: &BTreeSet<OtherSlots>,
) -> Result<Option<u16>, String> {
    let fixed = others.iter().filter_map(|other| match other {
        OtherSlots::Fixed(count) => Some(*count),
        OtherSlots::Open(_) => None,
    });
    let fixed: BTreeSet<u16> = fixed.chain(is_met.then_some(own)).collect();
    let open = others.iter().filter_map(|other| match other {
        OtherSlots::Open(count) => Some(*count),
        OtherSlots::Fixed(_) => None,
    });
    let mut wanted = fixed.iter().copied();
    match (wanted.next(), wanted.next()) {
        (Some(_), Some(_)) => Err(format!(
            "the configured peers belong to different clusters: their Raft group counts are {fixed:?}"
        )),
        (Some(count), None) => Ok(Some(count).filter(|count| *count != own)),
        (None, _) => Ok(open.max().filter(|count| *count > own)),
    }
}

/// The next bootstrap step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Every listed node is empty: persist and announce this identity.
    Agree(Birth),
    /// All nodes have agreed, or some have already bootstrapped.
    Found(Birth),
    /// A cluster exists: join through one of these nodes.
    Join(Vec<(NodeId, String)>),
    /// Retry later; the message gives the reason.
    Wait(String),
}

/// Decides the next step for an empty node. `own` is its introduction and `agreed` the identity
/// that it last agreed to. `listed` holds all initial nodes, including this one, and `probed` the
/// others' latest responses.
pub(super) fn decide(
    node: NodeId,
    own: &Introduction,
    agreed: Option<&Birth>,
    listed: &[(NodeId, String)],
    heard: &BTreeMap<NodeId, Heard>,
) -> Decision {
    let introduced = |node: &NodeId| match heard.get(node) {
        Some(Heard::Introduced(introduction)) => Some(introduction),
        Some(Heard::Older | Heard::Nothing(_)) | None => None,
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
    let numbers: BTreeSet<u64> = clusters.values().map(|(cluster_id, _)| *cluster_id).collect();
    if numbers.len() > 1 {
        return Decision::Wait(two_clusters(&clusters));
    }
    if let Some(birth) = agreed.filter(|birth| numbers.contains(&birth.cluster_id)) {
        // The others have bootstrapped with this node as a member.
        return Decision::Found(birth.clone());
    }
    let is_within =
        |id: &NodeId| clusters.contains_key(id) || matches!(heard.get(id), Some(Heard::Older));
    let within: Vec<_> = others().filter(|(id, _)| is_within(id)).cloned().collect();
    if !within.is_empty() {
        return Decision::Join(within);
    }
    if let Some(text) = missing(others(), heard) {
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
            named(theirs),
            named(&own.members)
        ));
    }
    let is_set_otherwise = |(id, _): &&(NodeId, String)| {
        let theirs = introduced(id).map_or(0, |other| other.fingerprint);
        theirs != 0 && theirs != own.fingerprint
    };
    if let Some((other, _)) = others().find(is_set_otherwise) {
        return Decision::Wait(format!("waiting for node {}: {OTHER_SETTINGS}", other.0));
    }
    let formats = others().map(|(id, _)| introduced(id).map_or(0, |other| other.format));
    let birth = Birth::of(&disks, formats.fold(own.format, u8::min));
    let has_agreed = |(id, _): &(NodeId, String)| {
        introduced(id).is_some_and(|other| other.agreed == birth.cluster_id)
    };
    if agreed == Some(&birth) && others().all(has_agreed) {
        return Decision::Found(birth);
    }
    Decision::Agree(birth)
}

fn named(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

fn two_clusters(clusters: &BTreeMap<NodeId, (u64, u64)>) -> String {
    let of = |(node, (cluster_id, entries)): (&NodeId, &(u64, u64))| {
        format!("node {} to {cluster_id:016x} and holds {entries} entries", node.0)
    };
    format!(
        "the nodes of cluster.initNodes belong to different clusters: {}. Keep the one that you want, and start \
         the other nodes on empty directories",
        clusters.iter().map(of).collect::<Vec<_>>().join(", ")
    )
}

fn missing<'a>(
    others: impl Iterator<Item = &'a (NodeId, String)>,
    heard: &BTreeMap<NodeId, Heard>,
) -> Option<String> {
    let silent = |(id, addr): &(NodeId, String)| {
        let why = match heard.get(id) {
            Some(Heard::Introduced(_) | Heard::Older) => return None,
            Some(Heard::Nothing(why)) => format!(" ({why})"),
            None => String::new(),
        };
        Some(format!("node {} at {addr}{why}", id.0))
    };
    let silent: Vec<String> = others.filter_map(silent).collect();
    (!silent.is_empty()).then(|| {
        format!(
            "waiting for {}: bootstrap requires every node in cluster.initNodes to report an empty data directory. To bootstrap without a node that has no data, take it out of the list on all other nodes",
            silent.join(", ")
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

    fn heard(nodes: &[(u64, Introduction)]) -> BTreeMap<NodeId, Heard> {
        nodes.iter().map(|(id, own)| (NodeId(*id), Heard::Introduced(own.clone()))).collect()
    }

    /// The decision of node 1.
    fn at_first(agreed: Option<&Birth>, nodes: &[(u64, Introduction)]) -> Decision {
        decide(NodeId(1), &empty(1), agreed, &listed(), &heard(nodes))
    }

    #[track_caller]
    fn waits(decision: &Decision, words: &[&str]) {
        let Decision::Wait(text) = decision else { panic!("{decision:?}") };
        for word in words {
            assert!(text.contains(word), "{word:?} is not in {text:?}");
        }
    }

    #[test]
    fn nobody_founds_before_every_listed_node_has_said_that_it_is_empty() {
        waits(&at_first(None, &[]), &["node 2 at h:2, node 3 at h:3"]);
        waits(&at_first(None, &[(2, empty(2))]), &["waiting for node 3 at h:3:", "take it out"]);
        let refused = BTreeMap::from([(NodeId(3), Heard::Nothing("refused".to_owned()))]);
        waits(&decide(NodeId(1), &empty(1), None, &listed(), &refused), &["h:3 (refused)"]);
    }

    #[test]
    fn all_agree_on_one_number_and_then_begin() {
        let Decision::Agree(birth) = at_first(None, &[(2, empty(2)), (3, empty(3))]) else {
            panic!("all are empty")
        };
        let agreed = |disk| Introduction { agreed: birth.cluster_id, ..empty(disk) };
        let others = [(2, agreed(2)), (3, empty(3))];
        assert_eq!(at_first(Some(&birth), &others), Decision::Agree(birth.clone()), "3 has not");
        let all = [(2, agreed(2)), (3, agreed(3))];
        assert_eq!(at_first(Some(&birth), &all), Decision::Found(birth.clone()));
        // Another node derives the same ID, whatever the response order.
        let second =
            decide(NodeId(2), &empty(2), None, &listed(), &heard(&[(3, empty(3)), (1, empty(1))]));
        assert_eq!(second, Decision::Agree(birth.clone()));
        // Node 3 has since lost its disk.
        let Decision::Agree(other) = at_first(Some(&birth), &[(2, agreed(2)), (3, empty(9))])
        else {
            panic!("all are empty")
        };
        assert_ne!(other.cluster_id, birth.cluster_id);
        // Node 2 has bootstrapped and no longer sends its disk ID.
        let begun = Introduction { cluster_id: birth.cluster_id, disk: [0; 32], ..agreed(2) };
        assert_eq!(at_first(Some(&birth), &[(2, begun)]), Decision::Found(birth));
    }

    #[test]
    fn nodes_with_other_settings_found_nothing_together() {
        let of = |fingerprint| Introduction { fingerprint, ..empty(2) };
        let decide = |fingerprint| {
            let own = Introduction { fingerprint: 5, ..empty(1) };
            let others = heard(&[(2, of(fingerprint)), (3, empty(3))]);
            decide(NodeId(1), &own, None, &listed(), &others)
        };
        waits(&decide(6), &["node 2", "cluster.slotCount"]);
        assert!(matches!(decide(5), Decision::Agree(_)));
        assert!(matches!(decide(0), Decision::Agree(_)), "an earlier release sends no fingerprint");
    }

    #[test]
    fn empty_nodes_take_the_slots_of_a_cluster_and_else_the_most() {
        use OtherSlots::{Fixed, Open};
        let take = |is_met, others: &[OtherSlots]| {
            slots_to_take(16, is_met, &others.iter().copied().collect())
        };
        assert_eq!(take(false, &[]), Ok(None));
        assert_eq!(take(false, &[Open(8)]), Ok(None), "the peer adopts our count");
        assert_eq!(take(false, &[Open(32), Open(64)]), Ok(Some(64)));
        assert_eq!(take(false, &[Open(32), Fixed(8)]), Ok(Some(8)));
        assert_eq!(take(true, &[Open(32)]), Ok(None), "the count must not oscillate");
        assert!(take(true, &[Fixed(8)]).is_err() && take(false, &[Fixed(8), Fixed(64)]).is_err());
    }

    #[test]
    fn whoever_meets_a_cluster_founds_none() {
        let member = Introduction { cluster_id: 9, disk: [0; 32], ..empty(0) };
        let join = Decision::Join(vec![(NodeId(2), "h:2".to_owned())]);
        assert_eq!(at_first(None, &[(2, member.clone())]), join);
        assert_eq!(at_first(None, &[(2, member.clone()), (3, empty(3))]), join);
        let older = BTreeMap::from([(NodeId(2), Heard::Older)]);
        assert_eq!(decide(NodeId(1), &empty(1), None, &listed(), &older), join);
        let other = Introduction { cluster_id: 8, entries: 70, ..member.clone() };
        waits(&at_first(None, &[(2, member), (3, other)]), &["different clusters", "holds 70"]);
    }

    #[test]
    fn lists_that_differ_are_told() {
        let short = Introduction { members: vec![1, 2], ..empty(2) };
        let decision = at_first(None, &[(2, short), (3, empty(3))]);
        waits(&decision, &["node 2 lists 1 2, this node 1 2 3"]);
    }

    #[test]
    fn a_new_cluster_begins_with_the_format_that_all_read() {
        let reads = |disk, format| Introduction { format, ..empty(disk) };
        let format = |second, third| {
            let others = heard(&[(2, reads(2, second)), (3, reads(3, third))]);
            let decision = decide(NodeId(1), &reads(1, 3), None, &listed(), &others);
            let Decision::Agree(birth) = decision else { panic!("all are empty") };
            birth.format
        };
        assert_eq!((format(3, 3), format(3, 2), format(0, 3)), (3, 2, 0));
    }

    #[test]
    fn a_node_alone_founds_as_soon_as_it_has_agreed_with_itself() {
        let alone = Introduction { members: vec![1], ..empty(1) };
        let listed = [(NodeId(1), "h:1".to_owned())];
        let decide = |agreed| decide(NodeId(1), &alone, agreed, &listed, &BTreeMap::new());
        let Decision::Agree(birth) = decide(None) else { panic!("expected agreement") };
        assert_eq!(decide(Some(&birth)), Decision::Found(birth));
    }
}

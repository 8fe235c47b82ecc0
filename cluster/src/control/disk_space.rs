//! Decides what the cluster does about nodes that are low on disk space
//! (docs/operate/disk-space.md).
//!
//! One low node of three should not stop the cluster: it can stop replicating, and the other two
//! form the quorum. But if a quorum needs a low node, further writes would fill its disk, so every
//! node must reject them, wherever they arrive. Each node therefore publishes in the metadata group
//! whether it is low, and derives its own [`DiskStatus`] from all those reports and from which peers
//! it reaches.

use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};

use jindou_core::{disk_space::DiskStatus, model::id::NodeId};
use jindou_storage::disk::reserve::Space;
use openraft::AsyncRuntime as _;

use super::{Control, metadata::MemberStatus};
use crate::Runtime;

/// The metadata group has a key with this prefix and the node ID for each low node.
const LOW_PREFIX: &str = "disk_low/";
/// Long enough for a follower to apply its own write to the metadata group.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// How long after its start a node may not have reached its running peers yet.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// What a node knows about the cluster's disks.
#[derive(Clone, Debug, Default)]
pub struct Disks {
    /// The latest measurement of its own.
    pub space: Space,
    /// As published in the metadata group.
    pub low_nodes: BTreeSet<NodeId>,
    /// The decision in force.
    pub status: DiskStatus,
}

impl Disks {
    /// A key of the metadata group has a new value. Returns whether it is a node's report.
    pub fn on_cluster_key(&mut self, key: &str, value: &[u8]) -> bool {
        let Some(node) = key.strip_prefix(LOW_PREFIX).and_then(|id| id.parse().ok()) else {
            return false;
        };
        if value.is_empty() {
            self.low_nodes.remove(&NodeId(node));
        } else {
            self.low_nodes.insert(NodeId(node));
        }
        true
    }

    /// Whether no node is low and the status says so. Otherwise the decision must be repeated, which
    /// notices lost peers and retries publishing.
    pub fn is_settled(&self) -> bool {
        let normal = DiskStatus { reserve: self.space.reserve, ..DiskStatus::default() };
        !self.space.is_low && self.status == normal && self.low_nodes.is_empty()
    }

    /// Logs how `status` differs from the one in force.
    pub fn log_change(&self, status: DiskStatus) {
        let low_nodes: Vec<u64> = self.low_nodes.iter().map(|node| node.0).collect();
        match (self.status.rejects_writes, status.rejects_writes) {
            (false, true) => tracing::error!(
                this_node_low = status.is_low,
                ?low_nodes,
                "insufficient disk space; rejecting writes that add data"
            ),
            (true, false) => tracing::info!("enough nodes have disk space; accepting writes"),
            _ => {}
        }
        match (self.status.is_replication_paused, status.is_replication_paused) {
            (false, true) => tracing::error!("disk almost full; pausing replication to this node"),
            (true, false) => tracing::info!("resuming replication to this node"),
            _ => {}
        }
    }
}

/// Makes a node's decisions, on one of its shards.
pub struct DiskPolicy {
    control: Control,
    /// The cluster has accepted writes while this node was paused. Catching up could fill its disk.
    has_backlog: bool,
    is_publishing: Rc<Cell<bool>>,
}

impl DiskPolicy {
    pub fn new(control: Control) -> Self {
        Self { control, has_backlog: false, is_publishing: Rc::default() }
    }

    /// The status that this node should have now.
    pub fn decide(&mut self, disks: &Disks, uptime: Duration) -> DiskStatus {
        let Disks { space, low_nodes, status } = disks;
        let settings = self.control.settings();
        let peers = self.control.client.host().peers();
        let own = Member { is_low: space.is_low, is_reachable: true };
        let mut members = self.members(own, low_nodes, &peers);
        // A starting node knows neither its members nor its peers, and must pause before one sends
        // it a backlog. So only a node that knows itself as the sole member is alone.
        let is_alone = members.len() == 1 && peers.is_empty();
        if members.is_empty() {
            members.push(own);
        }
        let wanted = self.control.metadata().read(|metadata| settings.wanted_replicas(metadata));
        let replica_count = settings.replicas(members.len()).min(wanted);

        let rejects_writes = rejects_writes(&members, replica_count);
        let is_needed = rejects_writes && is_needed(&members, self.has_backlog, uptime);
        let is_replication_paused =
            !is_alone && space.pauses_replication(is_needed, status.is_replication_paused);
        // A node that has applied its own report knows all earlier ones, so this holds for a minority only.
        let falls_behind =
            is_replication_paused && !rejects_writes && low_nodes.contains(&settings.node);
        self.has_backlog = space.is_low && (self.has_backlog || falls_behind);
        DiskStatus {
            reserve: space.reserve,
            is_low: space.is_low,
            rejects_writes,
            is_replication_paused,
        }
    }

    /// The nodes that hold replicas. `peers` says of each link whether it is up.
    fn members(
        &self,
        own: Member,
        low_nodes: &BTreeSet<NodeId>,
        peers: &[(NodeId, bool)],
    ) -> Vec<Member> {
        self.control.metadata().read(|metadata| {
            let describe = |node: NodeId| {
                if node == self.control.settings().node {
                    return own;
                }
                let is_reachable = peers.contains(&(node, true));
                Member::peer(low_nodes.contains(&node), is_reachable, metadata.is_vacated(node))
            };
            let holders =
                metadata.nodes.iter().filter(|(_, member)| member.status != MemberStatus::Joining);
            holders.map(|(node, _)| describe(*node)).collect()
        })
    }

    /// Corrects this node's report in the metadata group, if it is wrong. That happens in the
    /// background, because decisions must not wait for a quorum.
    pub fn publish(&self, disks: &Disks) {
        let (node, is_low) = (self.control.settings().node, disks.space.is_low);
        if disks.low_nodes.contains(&node) == is_low
            || !self.control.metadata().read(|metadata| metadata.is_stored)
            || self.is_publishing.replace(true)
        {
            return;
        }
        let (control, is_publishing) = (self.control.clone(), self.is_publishing.clone());
        drop(Runtime::spawn(async move {
            let key = format!("{LOW_PREFIX}{}", node.0);
            let value = if is_low { vec![1] } else { Vec::new() };
            if let Err(error) = control.write(vec![(key, value)], false).await {
                tracing::debug!(%error, "failed to publish disk status; retrying");
            }
            Runtime::sleep(PUBLISH_INTERVAL).await;
            is_publishing.set(false);
        }));
    }
}

/// A node that holds replicas.
#[derive(Clone, Copy)]
struct Member {
    is_low: bool,
    is_reachable: bool,
}

impl Member {
    /// No quorum depends on a dead node that `is_vacated`: its replicas have been rebuilt.
    fn peer(is_low: bool, is_reachable: bool, is_vacated: bool) -> Self {
        Self { is_low: is_low && !is_vacated, is_reachable: is_reachable || is_vacated }
    }
}

/// Whether a Raft group may need a low node for its quorum.
fn rejects_writes(members: &[Member], replica_count: usize) -> bool {
    let unusable = members.iter().filter(|member| member.is_low || !member.is_reachable).count();
    members.iter().any(|member| member.is_low) && 2 * unusable >= replica_count
}

/// Whether a low node must keep replicating while writes are rejected. It does not spend its reserve on
/// a backlog unless a member is down, which it cannot know just after its start.
fn is_needed(members: &[Member], has_backlog: bool, uptime: Duration) -> bool {
    uptime >= CONNECT_TIME && (!has_backlog || members.iter().any(|member| !member.is_reachable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_node_does_not_take_its_peers_for_down() {
        let members = [true, false, false].map(|own| Member { is_low: own, is_reachable: own });
        assert!(!is_needed(&members, false, Duration::from_millis(200)));
        assert!(is_needed(&members, true, CONNECT_TIME));
    }

    #[test]
    fn writes_need_a_quorum_with_space() {
        // L: low; d: down; X: both; V: both, and its replicas were rebuilt.
        for (nodes, replica_count, expected) in [
            ("L", 1, true),
            ("L.", 2, true),
            ("L..", 3, false),
            ("X..", 3, false),
            ("LL.", 3, true),
            ("Ld.", 3, true),
            ("dd.", 3, false),
            ("LX..", 3, true),
            ("LV..", 3, false),
            ("Vd..", 3, false),
            ("LL...", 5, false),
            ("LL...", 3, true),
        ] {
            let member =
                |node| Member::peer("LXV".contains(node), "L.".contains(node), node == 'V');
            let members: Vec<Member> = nodes.chars().map(member).collect();
            assert_eq!(rejects_writes(&members, replica_count), expected, "{nodes}");
        }
    }
}

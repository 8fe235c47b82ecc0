//! The control plane: cluster membership, node bootstrap and replica placement.
//!
//! ```text
//!   bootstrap ──► negotiation ──► Bootstrap: every shard creates its groups
//!     │                      └──► Join: a member registers this node in the metadata group
//!     ▼
//!   metadata ◄── applied keys      reconcile ──► observe ──► plan ──► requests to leaders
//! ```
//!
//! Futures exposed to other crates are boxed; otherwise each crate would compile them again.
//!
//! Each shard has a [`Control`]; they share a [`ControlShared`]. Sockets, clocks and the core are
//! behind [`Host`], so the simulator bootstraps, grows and rebalances clusters with the same code.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any response variant but the expected one is an error, including future variants"
)]

mod address_discovery;
pub mod admission;
mod bootstrap;
mod client;
mod clock_sampler;
mod error;
#[cfg(test)]
mod golden_tests;
mod handlers;
mod host;
mod id_reservation;
mod join;
mod log_line;
pub mod message;
pub mod metadata;
mod node_record;
mod purge_switch;
mod quorum_status;
mod reconcile;
pub(crate) mod recovery;
#[cfg(test)]
mod tests;
pub mod verify;

use std::{rc::Rc, sync::Arc, time::Duration};

use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId, ShardId},
    util::timer_alignment::aligned_delay_ms,
};
use openraft::AsyncRuntime;

use self::{
    bootstrap::{negotiation::PeerGroupCount, state::BootstrapState},
    id_reservation::IdRenewal,
    message::{ControlRequest, GroupReport},
    metadata::SharedMetadata,
    node_record::state::RecordState,
};
use crate::{GroupStatus, METADATA_GROUP, Runtime, multi_raft::Groups};

pub use self::{
    bootstrap::negotiation::Introduction,
    error::{ControlError, HostError},
    host::{Host, Settings},
    log_line::LogLine,
    quorum_status::{Voters, describe_quorum_loss},
    reconcile::cluster_view::{ClusterView, NodeReport},
    recovery::{disk_rollback::DiskPositions, from_backup},
};

/// Control-plane state shared by all shards of a node.
#[derive(Debug)]
pub struct ControlShared {
    /// The configuration.
    pub settings: Settings,
    /// The cluster metadata.
    pub metadata: SharedMetadata,
    bootstrap: BootstrapState,
}

impl ControlShared {
    /// Creates the state of a starting node.
    pub fn new(settings: Settings) -> Self {
        Self { settings, metadata: SharedMetadata::default(), bootstrap: BootstrapState::default() }
    }

    /// Records that a cluster member dialled this empty node as a peer, which means that this node
    /// lost its disk.
    pub fn set_claimed_by(&self, node: NodeId, cluster_id: u64) {
        self.bootstrap.on_claimed(node, cluster_id);
    }

    /// Records that a dialled node has a different Raft group count. `is_fixed`: it cannot adopt
    /// ours.
    pub fn observe_group_count(&self, raft_group_count: u16, is_fixed: bool) {
        let seen = if is_fixed { PeerGroupCount::Fixed } else { PeerGroupCount::Negotiable };
        self.bootstrap.on_group_count(seen(raft_group_count));
    }
}

/// A shard's handle to the control plane. Clones share state.
#[derive(Clone)]
pub struct Control(Rc<ControlInner>);

struct ControlInner {
    host: Rc<dyn Host>,
    shared: Arc<ControlShared>,
    /// Maintained by the first shard.
    record: RecordState,
    id_renewal: IdRenewal,
    comparisons: verify::Comparisons,
}

impl Control {
    /// Creates the handle for one shard.
    pub fn new(host: Rc<dyn Host>, shared: Arc<ControlShared>) -> Self {
        Self(Rc::new(ControlInner {
            host,
            shared,
            record: RecordState::default(),
            id_renewal: IdRenewal::default(),
            comparisons: verify::Comparisons::default(),
        }))
    }

    /// The hosting shard.
    fn host(&self) -> &dyn Host {
        &*self.0.host
    }

    fn shared(&self) -> &ControlShared {
        &self.0.shared
    }

    /// The configuration.
    pub fn settings(&self) -> &Settings {
        &self.0.shared.settings
    }

    /// The cluster metadata.
    pub fn metadata(&self) -> &SharedMetadata {
        &self.0.shared.metadata
    }

    fn groups(&self) -> &Groups {
        self.0.host.groups()
    }

    /// Sleeps on this shard's runtime.
    pub async fn sleep(&self, time: Duration) {
        Runtime::sleep(time).await;
    }

    /// Sleeps for at most `period`, aligned to the wall clock. The polls of all nodes then reach a
    /// shard together, instead of each waking it.
    pub async fn sleep_aligned(&self, period: Duration) {
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        let delay_ms = aligned_delay_ms(period_ms, self.host().now().unix_ms);
        self.sleep(Duration::from_millis(delay_ms)).await;
    }

    /// Whether this node belongs to a cluster.
    pub fn is_member(&self) -> bool {
        self.metadata().read(|metadata| metadata.cluster_id != 0)
    }

    /// Whether this shard leads the metadata group.
    fn is_metadata_leader(&self) -> bool {
        self.groups().is_leading(METADATA_GROUP) && !self.groups().is_shutting_down()
    }

    /// Applies changed metadata to the peer links, the drained set and the handshake identity. A
    /// node without a cluster has no links, so that replicas of another cluster cannot reach it.
    pub fn on_metadata_changed(&self) {
        let metadata = self.metadata().read(Clone::clone);
        if metadata.cluster_id == 0 || !self.shared().bootstrap.is_loaded() {
            return;
        }
        let (host, own) = (self.host(), self.settings());
        host.set_format(metadata.format.max(1));
        host.set_identity(metadata.cluster_id, metadata.secret.as_ref());
        self.groups().set_drained(metadata.drained);
        for (node, member) in metadata.nodes.iter().filter(|(node, _)| **node != own.node) {
            let mut addresses: Vec<String> = Vec::new();
            let known = [
                metadata.announced.get(node),
                Some(&member.addr),
                self.dialable_configured_addr(*node),
                metadata.relayed.get(node),
            ];
            for addr in known.into_iter().flatten() {
                if !addr.is_empty() && !addresses.contains(addr) {
                    addresses.push(addr.clone());
                }
            }
            host.set_peer(*node, addresses);
        }
        for (node, _) in host.peers() {
            if !metadata.nodes.contains_key(&node) {
                host.set_peer(node, Vec::new());
            }
        }
    }

    /// Sends this node's address to a newly connected member, which may not know it yet.
    pub fn announce_address(&self, node: NodeId) {
        let Some(addr) = self.settings().addr.clone() else { return };
        let control = self.clone();
        drop(Runtime::spawn(async move {
            let place = RemoteTarget::Shard(ShardId(0));
            // An older release rejects this request and learns the address from the metadata group.
            let _ = control
                .request_node(node, place, ControlRequest::Here { addr }, STATUS_TIMEOUT)
                .await;
        }));
    }

    /// Status reports for this shard's replicas.
    pub fn reports(&self) -> Vec<GroupReport> {
        let (groups, now_ms) = (self.groups(), self.host().now().mono_ms);
        let report = |raft_group| {
            groups.status(raft_group).map(|status| report(raft_group, &status, now_ms))
        };
        groups.raft_groups().into_iter().filter_map(report).collect()
    }
}

/// Timeout for a status request to another node.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Converts a group's status to the form sent to other nodes.
fn report(raft_group: RaftGroupId, status: &GroupStatus, now_ms: u64) -> GroupReport {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    GroupReport {
        slot: raft_group.0,
        leader: status.leader.map(|leader| leader.0),
        leads: status.leading && now_ms < status.lease_ms,
        term: status.term,
        voters: ids(&status.voters),
        voter_sets: status.voter_sets.iter().map(|set| ids(set)).collect(),
        learners: ids(&status.learners),
        last: status.last_log.unwrap_or(0),
        applied: status.applied.unwrap_or(0),
        committed: status.committed.unwrap_or(0),
        changing: status.changing,
        non_voting: !status.may_vote,
        retiring: status.retiring,
        stalled: status.stalled,
        lagging: ids(&status.lagging),
    }
}

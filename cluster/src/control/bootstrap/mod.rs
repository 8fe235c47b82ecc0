//! Node startup, from process start until the node belongs to a cluster. The first shard decides
//! whether to resume, join or bootstrap, and all shards act on that decision.

pub(crate) mod negotiation;
pub(crate) mod state;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use jindou_core::{
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, RaftGroupId},
    },
    shard::METADATA_GROUP,
};
use openraft::AsyncRuntime as _;

use self::state::BootstrapState;
use super::{
    Client, ControlError, Settings,
    address_discovery::apply_metadata,
    bootstrap::negotiation::{
        ClusterIdentity, Decision, Introduction, ProbeResult, SETTINGS_MISMATCH, decide,
        disk_digest, group_count_to_adopt,
    },
    id_reservation::IdReservation,
    join::join_request,
    message::{ControlRequest, ControlResponse},
    metadata::{Member, MemberStatus, Metadata},
    node_record::{BootstrapPlan, JoinCredentials, NodeRecord, RecordStore},
    old_members,
    recovery::{
        Rollback,
        forced::ForcedRecovery,
        from_backup::{bootstrap_if_restored, skip_restored_ids},
        restore::CopyCheck,
    },
};
use crate::{Node, Runtime};

/// Polling interval while waiting, and the interval between join attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which members redial each other, plus time to connect.
const DIAL_MS: u64 = 1_200;
/// Timeout for an introduction request.
const INTRODUCE_TIMEOUT: Duration = Duration::from_secs(1);
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Shown by a node that stopped just after joining, if its initial node list names no member of
/// that cluster.
const FOREIGN_LIST: &str = "this node joined a cluster before it stopped, but no node in cluster.initNodes belongs to one: set cluster.seed (WK_CLUSTER_SEED) to a member, or start on an empty directory to bootstrap a new cluster";

/// The first shard's decision, which all shards act on.
#[derive(Clone, Debug)]
enum StartMode {
    /// The groups are on disk, or their leaders will replicate them.
    Follow,
    /// Create any missing groups of a new cluster.
    Bootstrap(BootstrapPlan),
}

/// Parameters that every shard needs before opening its groups.
#[derive(Clone, Copy, Debug)]
struct OpenParams {
    /// The timestamp range available for message IDs, in Unix ms.
    id_times: (i64, i64),
    /// The entry format that may be written.
    format: u8,
}

/// One shard's part in the startup.
pub(super) struct Bootstrap<'a> {
    client: &'a Client,
    /// Shared with the other shards.
    state: &'a BootstrapState,
    record: &'a RecordStore,
    ids: &'a IdReservation,
    rollback: Rollback<'a>,
    copy_check: CopyCheck<'a>,
}

impl<'a> Bootstrap<'a> {
    pub(super) fn new(client: &'a Client, record: &'a RecordStore, ids: &'a IdReservation) -> Self {
        let (rollback, copy_check) =
            (Rollback::new(client, record, ids), CopyCheck::new(client, record));
        Self { client, state: &client.shared().bootstrap, record, ids, rollback, copy_check }
    }

    pub(super) async fn run(self, raft_groups: &[RaftGroupId]) -> Result<(), ControlError> {
        let is_first = raft_groups.contains(&METADATA_GROUP);
        if is_first {
            self.load_record().await?;
        }
        let OpenParams { id_times, format } = wait_for(|| self.state.open_params()).await;
        self.client.host().set_id_times(id_times.0, id_times.1);
        // The local clock is not trusted until the first sample.
        self.client.host().set_cluster_time(ClusterTime::Unknown);
        // A group may write as soon as it opens.
        self.client.host().set_format(format.max(1));
        self.client.host().set_content_epoch(self.client.metadata().content_epoch());
        let stored = self.client.groups().open_stored(raft_groups).await?;
        self.state.on_shard_opened();
        if is_first {
            self.resume_from_record(!stored.is_empty()).await?;
        }
        wait_for(|| self.state.is_loaded().then_some(())).await;
        self.client.host().listen()?;
        apply_metadata(self.client);
        if is_first {
            let plan = self.record.read(|record| record.founding.clone());
            let start = match plan {
                _ if self.record.read(|record| record.recovering.is_some()) => StartMode::Follow,
                Some(plan) => StartMode::Bootstrap(plan),
                None if stored.contains(&METADATA_GROUP) => StartMode::Follow,
                None => self.join_or_bootstrap().await?,
            };
            self.state.start(start);
        }
        if let StartMode::Bootstrap(plan) = wait_for(|| self.state.start_mode()).await {
            let nodes =
                nodes_of(plan, self.client.settings().node, &self.client.settings().api_url);
            let voters = plan.initial_voters(self.client.settings().group_count);
            self.client.groups().bootstrap_placed(raft_groups, &nodes, voters).await?;
        }
        if is_first {
            self.client.host().set_waiting(None);
        }
        Ok(())
    }

    /// Loads the node record and checks that the groups may be opened. Runs on the first shard.
    async fn load_record(&self) -> Result<(), ControlError> {
        let record = self.client.groups().read_node_record().await?.unwrap_or_default();
        self.client.metadata().observe_content_epoch(record.content_epoch);
        let id_times = if record.is_placeholder() {
            let after_ms = self.ids.legacy_limit();
            self.record.restore(NodeRecord { ids_until_ms: after_ms, ..record });
            (after_ms, i64::MAX)
        } else {
            // Must precede the first handshake, whose disk position peers remember.
            self.restore_record(record.clone());
            self.reject_outdated_copy(&record).await?;
            self.copy_check.accept_single_node_copy().await;
            self.ids.skip_used().await?
        };
        let format = self.record.read(|record| record.format);
        self.state.allow_open(OpenParams { id_times, format });
        Ok(())
    }

    /// Resumes any operation that the last shutdown interrupted. Runs on the first shard once its
    /// groups are open.
    async fn resume_from_record(&self, has_groups: bool) -> Result<(), ControlError> {
        if self.record.read(|record| record.notes == 0) {
            self.create_record(has_groups).await?;
        }
        bootstrap_if_restored(self.client, self.record).await?;
        let record = self.record.read(Clone::clone);
        self.state.ignore(record.restored.unwrap_or_default().ignored_addrs);
        record.founding.iter().for_each(|plan| self.seed_metadata(plan));
        if let Some(joined) = record.joined {
            self.client.metadata().expect_cluster(joined.cluster_id, &joined.secret);
        }
        // The following steps affect all groups, so wait for all shards.
        while self.state.opened_count() < self.client.settings().shard_count {
            Runtime::sleep(POLL_INTERVAL).await;
        }
        ForcedRecovery::new(self.client, self.record).resume().await?;
        self.copy_check.isolate_if_copied();
        self.rollback.handle().await?;
        self.rollback.start_run(self.client.host().positions().own())?;
        old_members::check(self.client, self.record).await?;
        self.state.finish_loading(self.client.settings().shard_count);
        Ok(())
    }

    /// A node that last ran as a single-node cluster becomes leader immediately. If another listed
    /// node has the same cluster ID, the cluster has since grown and this disk is an outdated copy.
    async fn reject_outdated_copy(&self, record: &NodeRecord) -> Result<(), ControlError> {
        // A restored node may still list the nodes of the cluster that was backed up.
        let (Some(cluster_id), None) = (record.alone_in, &record.restored) else { return Ok(()) };
        let own = self.client.settings();
        let listed: Vec<_> = own.members.iter().chain(&own.seed).cloned().collect();
        let probed = self.probe_nodes(&listed, &Introduction::default()).await;
        let is_same = |probed: &ProbeResult| matches!(probed, ProbeResult::Introduced(other) if other.cluster_id == cluster_id);
        let gone = |node: &NodeId| record.removed.contains(&node.0);
        match probed.iter().find(|(node, probed)| is_same(probed) && !gone(node)) {
            Some((node, _)) => Err(ControlError::OutdatedCopy { node: node.0 }),
            None => Ok(()),
        }
    }

    /// Restores in-memory state from the node record.
    fn restore_record(&self, record: NodeRecord) {
        let positions = self.client.host().positions();
        positions.restore(record.notes, &record.seen);
        // A single node has no peer to compare with, and repairing its log resets its position.
        if record.alone_in.is_none() {
            positions.restore_spans(&record.spans);
        }
        positions.set_generation(record.lives);
        positions.resume_rollback(record.gone_back);
        self.record.restore(record);
    }

    /// Creates the record of a new node, or of one upgraded from a release without records.
    async fn create_record(&self, has_groups: bool) -> Result<(), ControlError> {
        let disk = self.client.host().random_bytes()?;
        let plan = if has_groups { self.unfinished_bootstrap(&disk) } else { None };
        self.record.persist(|record| (record.disk, record.founding) = (disk, plan)).await?;
        self.ids.renew().await
    }

    /// Reconstructs a bootstrap that an earlier release may not have finished. A single node
    /// creates the missing groups; several nodes continue under a cluster ID that each derives
    /// independently.
    fn unfinished_bootstrap(&self, disk: &[u8; 32]) -> Option<BootstrapPlan> {
        let voters = self.client.groups().status(METADATA_GROUP)?.voters;
        let metadata = self.client.metadata().read(Clone::clone);
        let is_single_node = voters == [self.client.settings().node];
        if !is_single_node && metadata.cluster_id != 0 {
            return None;
        }
        let identity = match &metadata.secret {
            Some(secret) if metadata.cluster_id != 0 => ClusterIdentity {
                cluster_id: metadata.cluster_id,
                secret: secret.to_vec(),
                format: metadata.format,
                zones: Vec::new(),
            },
            Some(_) | None if is_single_node => {
                ClusterIdentity::derive(&[(self.client.settings().node, *disk)].into(), 0)
            }
            Some(_) | None => {
                ClusterIdentity::derive(&voters.iter().map(|voter| (*voter, [0; 32])).collect(), 0)
            }
        };
        let addr_of = |node: &NodeId| match self.client.settings().configured_addr(*node) {
            Some(addr) => addr.clone(),
            None => self.client.settings().addr.clone().unwrap_or_default(),
        };
        let nodes: Vec<_> = voters.iter().map(|node| (node.0, addr_of(node))).collect();
        let replica_count = self.client.settings().replicas(nodes.len());
        Some(BootstrapPlan { birth: identity, nodes, replica_count })
    }

    /// Seeds the metadata so that handshakes carry the new cluster's identity.
    fn seed_metadata(&self, plan: &BootstrapPlan) {
        let created_at = self.client.host().now().unix_ms / 1_000;
        let own = self.client.settings();
        let member = |(id, addr): &(u64, String)| {
            let node = NodeId(*id);
            let api_url = if node == own.node { own.api_url.clone() } else { String::new() };
            (node, Member { addr: addr.clone(), api_url, status: MemberStatus::Joined, created_at })
        };
        self.client.metadata().seed(Metadata {
            cluster_id: plan.birth.cluster_id,
            secret: Some(plan.birth.secret.clone().into()),
            nodes: plan.nodes.iter().map(member).collect(),
            format: plan.birth.format,
            ..Metadata::default()
        });
    }

    /// Joins or bootstraps a cluster from an empty data directory.
    async fn join_or_bootstrap(&self) -> Result<StartMode, ControlError> {
        // A reachable node with no configured peers may still have had some, so give them time to
        // dial.
        let waits = self.client.settings().addr.is_some()
            && initial_nodes(self.client.settings()).len() == 1;
        let mut first_claimant = None;
        loop {
            self.rollback.handle().await?;
            if let Some((seed, addr)) = self.client.settings().seed.clone() {
                match self.join_through(seed, addr).await {
                    Ok(()) => return Ok(StartMode::Follow),
                    Err(reason) => self.client.host().set_waiting(Some(reason.to_string())),
                }
                if let Some(text) = self.adopt_group_count(false).await {
                    self.client.host().set_waiting(Some(text));
                }
                Runtime::sleep(JOIN_RETRY_INTERVAL).await;
                continue;
            }
            let (listed, own) = (
                initial_nodes(self.client.settings()),
                introduction(self.client, self.record).await,
            );
            let probed = self.probe_nodes(&listed, &own).await;
            self.state.set_listed_disks(&probed);
            let is_member = |probed: &ProbeResult| match probed {
                ProbeResult::Introduced(other) => other.cluster_id != 0,
                ProbeResult::OlderRelease => true,
                ProbeResult::Failed(_) => false,
            };
            if let Some(text) = self.adopt_group_count(probed.values().any(is_member)).await {
                self.client.host().set_waiting(Some(text));
                Runtime::sleep(JOIN_RETRY_INTERVAL).await;
                continue;
            }
            let agreed = self.record.read(|record| record.agreed.clone());
            match decide(self.client.settings().node, &own, agreed.as_ref(), &listed, &probed) {
                Decision::Agree(_) | Decision::Bootstrap(_)
                    if self.record.read(|record| record.joined.is_some()) =>
                {
                    self.client.host().set_waiting(Some(FOREIGN_LIST.to_owned()));
                    Runtime::sleep(JOIN_RETRY_INTERVAL).await;
                }
                Decision::Agree(identity) if agreed.as_ref() == Some(&identity) => {
                    // The other nodes have not agreed yet.
                    Runtime::sleep(POLL_INTERVAL).await;
                }
                Decision::Agree(identity) => {
                    self.record.persist(|record| record.agreed = Some(identity)).await?;
                }
                Decision::Bootstrap(identity) => {
                    match self
                        .wait_for_claim(identity.cluster_id, waits || first_claimant.is_some())
                        .await
                    {
                        None => return self.create_cluster(identity, listed).await,
                        Some(node) => {
                            let first = *first_claimant.get_or_insert(node);
                            self.client.host().set_waiting(Some(lost_disk_message(
                                self.client.settings().node,
                                first,
                            )));
                            Runtime::sleep(JOIN_RETRY_INTERVAL).await;
                        }
                    }
                }
                Decision::Join(through) => {
                    let mut reasons = Vec::new();
                    for (node, addr) in through {
                        match self.join_through(node, addr).await {
                            Ok(()) => return Ok(StartMode::Follow),
                            Err(reason) => reasons.push(reason.to_string()),
                        }
                    }
                    // Report one combined message, because each change of the message is logged.
                    self.client.host().set_waiting(Some(reasons.join("; ")));
                    Runtime::sleep(JOIN_RETRY_INTERVAL).await;
                }
                Decision::Wait(text) => {
                    self.client.host().set_waiting(Some(text));
                    Runtime::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Joins through a member. The error is operator-facing.
    async fn join_through(&self, node: NodeId, addr: String) -> Result<(), ControlError> {
        let disk = self.record.read(|record| record.disk);
        let request = join_request(self.client.settings(), Some(disk), 0);
        let failed =
            |cause| ControlError::Join { node: node.0, addr: addr.clone(), cause: Box::new(cause) };
        let response = self.client.request_address(addr.clone(), &request, JOIN_TIMEOUT).await;
        let (_, response) = response.map_err(failed)?;
        match response {
            ControlResponse::Joined {
                cluster_id,
                secret,
                nodes,
                ids_after_ms,
                paused,
                format,
                content_epoch,
            } => {
                self.client.host().adopt_pauses(&paused)?;
                self.client.metadata().observe_content_epoch(content_epoch);
                if let Some(ids_after_ms) = ids_after_ms {
                    skip_restored_ids(self.record, self.ids, ids_after_ms).await?;
                }
                let nodes = nodes.into_iter().map(|(id, member)| (NodeId(id), member)).collect();
                let joined = Some(JoinCredentials { cluster_id, secret: secret.clone() });
                self.record
                    .persist(|record| {
                        (record.agreed, record.joined) = (None, joined);
                        record.format = record.format.max(format);
                    })
                    .await?;
                let secret = bytes::Bytes::from(secret);
                self.client.metadata().seed(Metadata {
                    cluster_id,
                    expected_id: cluster_id,
                    secret: Some(secret).filter(|secret| !secret.is_empty()),
                    nodes,
                    format,
                    ..Metadata::default()
                });
                // Start a new disk generation if needed, so that positions of a previous disk no
                // longer count as a rollback.
                self.rollback.handle().await?;
                // Must precede the next handshake.
                apply_metadata(self.client);
                tracing::info!(through = node.0, "joined the cluster");
                Ok(())
            }
            ControlResponse::Failed { reason, .. } => {
                if reason == SETTINGS_MISMATCH {
                    self.adopt_slot_count(addr.clone()).await;
                }
                Err(failed(ControlError::Rejected(reason)))
            }
            _ => Err(failed(ControlError::UnexpectedResponse)),
        }
    }

    /// Returns a member of this node's former cluster, if one dials it. Ignores the cluster being
    /// bootstrapped.
    async fn wait_for_claim(&self, new_id: u64, waits: bool) -> Option<NodeId> {
        let end_ms = self.client.host().now().mono_ms + if waits { DIAL_MS } else { 0 };
        loop {
            let other = self.state.take_claim().filter(|(_, id)| *id != new_id);
            if other.is_some() || self.client.host().now().mono_ms >= end_ms {
                return other.map(|(node, _)| node);
            }
            Runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Restarts this node with its peers' Raft group count if that differs, or returns the reason
    /// that it cannot join them. `has_matching_cluster`: one of them is in a cluster with this
    /// node's count.
    async fn adopt_group_count(&self, has_matching_cluster: bool) -> Option<String> {
        let others = self.state.take_group_counts();
        // An admitted node already has its cluster's count.
        if self.record.read(|record| record.joined.is_some() || record.recovering.is_some()) {
            return None;
        }
        match group_count_to_adopt(
            self.client.settings().group_count,
            has_matching_cluster,
            &others,
        ) {
            Ok(None) => None,
            Ok(Some(raft_group_count)) => loop {
                self.client.host().restart_with_group_count(raft_group_count);
                Runtime::sleep(POLL_INTERVAL).await;
            },
            Err(conflict) => Some(conflict.to_string()),
        }
    }

    /// Restarts this node with a member's slot count, if nothing else differs. Handshakes reveal
    /// only the Raft group count.
    async fn adopt_slot_count(&self, addr: String) {
        let request = ControlRequest::Introduce { own: Introduction::default() };
        let response = self.client.request_address(addr, &request, INTRODUCE_TIMEOUT).await;
        if let Ok((_, ControlResponse::Introduced { own: member })) = response
            && self.record.read(|record| record.joined.is_none())
        {
            self.client.host().restart_with_fingerprint(member.fingerprint);
        }
    }

    /// Requests an introduction from every other listed node.
    async fn probe_nodes(
        &self,
        listed: &[(NodeId, String)],
        own: &Introduction,
    ) -> BTreeMap<NodeId, ProbeResult> {
        let others = listed.iter().filter(|(node, _)| *node != self.client.settings().node);
        let pending = others.map(|(node, addr)| async move {
            let request = ControlRequest::Introduce { own: own.clone() };
            let probed = match self.client.request_address(addr.clone(), &request, INTRODUCE_TIMEOUT).await {
                Ok((other, _)) if other != *node => ProbeResult::Failed(format!(
                    "the address belongs to node {}: check the IDs and addresses in cluster.initNodes",
                    other.0
                )),
                Ok((_, ControlResponse::Introduced { own })) => ProbeResult::Introduced(own),
                Ok((_, _)) => ProbeResult::OlderRelease,
                Err(reason) => ProbeResult::Failed(reason.to_string()),
            };
            (*node, probed)
        });
        join_all(pending).await.into_iter().collect()
    }

    async fn create_cluster(
        &self,
        identity: ClusterIdentity,
        nodes: Vec<(NodeId, String)>,
    ) -> Result<StartMode, ControlError> {
        let replica_count = self.client.settings().replicas(nodes.len());
        let nodes: Vec<_> = nodes.into_iter().map(|(node, addr)| (node.0, addr)).collect();
        tracing::info!(cluster_id = %format!("{:016x}", identity.cluster_id), nodes = nodes.len(), "bootstrapping a new cluster");
        let plan = BootstrapPlan { birth: identity, nodes, replica_count };
        let recorded = plan.clone();
        let alone_in = (recorded.nodes.len() == 1).then_some(recorded.birth.cluster_id);
        self.record
            .persist(|record| {
                record.format = recorded.birth.format;
                (record.agreed, record.founding, record.alone_in) =
                    (None, Some(recorded), alone_in);
            })
            .await?;
        self.seed_metadata(&plan);
        apply_metadata(self.client);
        Ok(StartMode::Bootstrap(plan))
    }
}

/// Waits until the first shard has published the value.
async fn wait_for<T>(read: impl Fn() -> Option<T>) -> T {
    loop {
        match read() {
            Some(value) => return value,
            None => Runtime::sleep(POLL_INTERVAL).await,
        }
    }
}

/// The nodes in `cluster.initNodes`, or only this node if the list is empty.
fn initial_nodes(settings: &Settings) -> Vec<(NodeId, String)> {
    if settings.members.is_empty() {
        return vec![(settings.node, settings.addr.clone().unwrap_or_default())];
    }
    settings.members.clone()
}

/// Describes this node for bootstrap negotiation.
pub(super) async fn introduction(client: &Client, record: &RecordStore) -> Introduction {
    let cluster_id = client.metadata().read(|metadata| metadata.cluster_id);
    let members = initial_nodes(client.settings()).iter().map(|(node, _)| node.0).collect();
    let Settings { format, fingerprint, .. } = *client.settings();
    let format = client.settings().held_format().unwrap_or(format);
    if cluster_id != 0 {
        let entries = client.entry_count().await;
        return Introduction {
            cluster_id,
            members,
            entries,
            is_copy: client.shared().bootstrap.is_copy(),
            format,
            fingerprint,
            ..Introduction::default()
        };
    }
    record.read(|record| Introduction {
        disk: record.disk,
        disk_digest: Some(disk_digest(&record.disk)),
        agreed: record.agreed.as_ref().map_or(0, |identity| identity.cluster_id),
        members,
        format,
        fingerprint,
        zone: client.settings().zone.clone(),
        ..Introduction::default()
    })
}

/// The message for a node that lost its disk and has no configured peers.
fn lost_disk_message(own: NodeId, member: NodeId) -> String {
    let (own, member) = (own.0, member.0);
    format!(
        "node {member} lists this node as a member of its cluster, but the data directory is empty. To rejoin and replicate the data, set cluster.seed (WK_CLUSTER_SEED) to {member}@HOST:PORT. To bootstrap a new cluster, first run `jindou cluster remove {own}` on the old one"
    )
}

/// The nodes of a new cluster, as Raft members.
fn nodes_of(plan: &BootstrapPlan, own: NodeId, own_api_url: &str) -> BTreeMap<NodeId, Node> {
    let node = |(id, addr): &(u64, String)| {
        let api_url = if *id == own.0 { own_api_url } else { "" };
        (NodeId(*id), Node::new(addr, api_url))
    };
    plan.nodes.iter().map(node).collect()
}

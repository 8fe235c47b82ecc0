//! The first shard's reconciliation loop. It keeps this node's metadata entry current and, on the
//! metadata leader, moves replicas and leadership towards the desired placement.

mod clock_skew;
pub(crate) mod cluster_view;
mod copy_budget;
mod exchange_backoff;
mod format_upgrade;
mod group_limit;
pub(super) mod healing;
#[cfg(test)]
mod healing_tests;
mod outage;
mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    entry::{FORMAT_KEY, LOGINS_UNPAUSED_KEY},
    model::id::{NodeId, RaftGroupId},
    release::PREVIOUS,
};
use openraft::AsyncRuntime;

use super::{
    Client, STATUS_TIMEOUT, Settings,
    address_discovery::announce_address,
    join::join_request,
    message::{ControlRequest, ControlResponse},
    metadata::{
        ID_KEY, Member, MemberStatus, Metadata, PURGE_KEY, SECRET_KEY, former_addrs_entry,
        node_entry, outage_entry, removal, removed_entry,
    },
    reconcile::{
        clock_skew::warn_clock_skew,
        cluster_view::ClusterView,
        exchange_backoff::ExchangeBackoff,
        format_upgrade::{format_upgrade, warn_writes_suspended},
        group_limit::warn_group_limit,
        healing::{Healing, healing, log_changes},
        outage::OutageTracker,
        plan::{plan, plan_shards},
    },
    recovery::{content_epoch, forced::others_in_metadata},
    setting_drift::{Drift, warn_drift},
};
use crate::{METADATA_GROUP, Node, Runtime, placement::Step};

/// Reconciliation intervals while changes are in progress, and while idle.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a membership change: a new replica may have to copy all data.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a round waits for its steps before the next round starts.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// Uptime after which `cluster.initNodes` is compared with the actual members.
const INIT_NODES_CHECK_DELAY_MS: u64 = 60_000;

/// The conditions that the loop has already reported.
#[derive(Default)]
struct Warnings {
    /// Nodes with clock skew.
    skewed: BTreeSet<NodeId>,
    /// Members for which writes are suspended.
    unconfirmed: Vec<u64>,
    /// The cluster rejected this node's addresses.
    is_address_rejected: bool,
    /// This node's settings contain an address that an operator has replaced.
    is_address_outdated: bool,
    healing: BTreeMap<NodeId, Healing>,
    drift: Drift,
    /// The largest total of shards that exceeded the group count.
    shard_count: usize,
}

/// The reconciliation loop and what it remembers between rounds.
pub(super) struct Reconciler<'a> {
    client: &'a Client,
    warnings: Warnings,
    backoff: ExchangeBackoff,
    outages: OutageTracker,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        let (warnings, backoff, outages) = Default::default();
        Self { client, warnings, backoff, outages }
    }

    /// Runs on the first shard for the lifetime of the node.
    pub(super) async fn run(mut self) {
        let mut has_compared = false;
        loop {
            // The list and the membership differ while listed nodes are still joining.
            let is_settled = self.client.host().now().mono_ms > INIT_NODES_CHECK_DELAY_MS;
            has_compared = has_compared || is_settled && self.check_init_nodes();
            content_epoch::publish(self.client).await;
            let is_busy = if self.client.is_metadata_leader() {
                self.reconcile_cluster().await
            } else {
                self.reconcile_own_entry().await
            };
            if is_busy {
                Runtime::sleep(BUSY_INTERVAL).await;
            } else {
                self.client.sleep_aligned(IDLE_INTERVAL).await;
            }
        }
    }

    /// Warns if `cluster.initNodes` differs from the membership. Returns whether the membership was
    /// known.
    fn check_init_nodes(&self) -> bool {
        let listed: BTreeSet<NodeId> =
            self.client.settings().members.iter().map(|(node, _)| *node).collect();
        let Some(nodes) = self.client.metadata().read(|metadata| {
            metadata.is_stored.then(|| metadata.nodes.keys().copied().collect::<BTreeSet<_>>())
        }) else {
            return false;
        };
        let names = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(" ")
        };
        if !listed.is_empty() && listed != nodes {
            tracing::warn!(listed = %names(&listed), members = %names(&nodes), "cluster.initNodes differs from the cluster membership; list all members so that wiped or moved nodes can find them. To change membership, run `jindou cluster add` or `jindou cluster remove`");
        }
        true
    }

    /// Updates this node's addresses in the metadata if they changed. Returns whether an update is
    /// pending.
    async fn reconcile_own_entry(&mut self) -> bool {
        let (is_busy, rejection) = self.publish_addresses().await;
        let was_rejected =
            std::mem::replace(&mut self.warnings.is_address_rejected, rejection.is_some());
        if was_rejected || rejection.is_some() {
            self.client.host().set_waiting(rejection);
        }
        is_busy
    }

    /// Returns whether an update is pending, and the reason if the cluster rejected it.
    async fn publish_addresses(&mut self) -> (bool, Option<String>) {
        let settings = self.client.settings();
        let Some(configured) = &settings.addr else { return (false, None) };
        let addr = self.own_address(configured).await;
        let is_known = self.client.metadata().read(|metadata| {
            !metadata.is_stored
                || metadata
                    .nodes
                    .get(&settings.node)
                    .is_none_or(|own| own.addr == addr && own.api_url == settings.api_url)
        });
        if is_known {
            return (false, None);
        }
        // A peer forgets a reported address when it applies an older entry of this node.
        for (node, _) in self.client.host().peers().into_iter().filter(|(_, is_up)| *is_up) {
            announce_address(self.client, node);
        }
        let entries = self.client.entry_count().await;
        let request =
            join_request(&Settings { addr: Some(addr), ..settings.clone() }, None, entries);
        match self.client.request_own_shard(request).await {
            ControlResponse::Failed { reason, retry: false } => (false, Some(reason)),
            ControlResponse::Failed { reason, .. } => {
                tracing::debug!(%reason, "failed to publish node addresses; retrying");
                (true, None)
            }
            _ => (true, None),
        }
    }

    /// The configured address, unless an operator has replaced it. Forgets the replaced addresses
    /// once the settings agree with the metadata, so that the node can move back to one.
    async fn own_address(&mut self, configured: &str) -> String {
        let own = self.client.settings().node;
        let (addr, is_settled) = self.client.metadata().read(|metadata| {
            let is_registered = metadata.nodes.get(&own).is_some_and(|own| own.addr == configured);
            let former = metadata.former_addrs.get(&own);
            let is_unused = former.is_some_and(|all| all.iter().all(|addr| addr != configured));
            (metadata.current_addr(own, configured.to_owned()), is_registered && is_unused)
        });
        if addr != configured && !std::mem::replace(&mut self.warnings.is_address_outdated, true) {
            tracing::warn!(
                configured,
                registered = addr,
                "using the address from `jindou cluster replace`; put it in cluster.initNodes, and in cluster.serverAddr if that is set"
            );
        }
        if is_settled
            && let Err(reason) = self.client.write(vec![former_addrs_entry(own, &[])], false).await
        {
            tracing::debug!(%reason, "failed to delete former addresses; retrying");
        }
        addr
    }

    /// Counts the time that members are offline, and logs what is done about them.
    async fn track_outages(&mut self, metadata: &Metadata, observed: &ClusterView) {
        if metadata.format < PREVIOUS.entry_format {
            // Writes are suspended.
            return;
        }
        let settings = self.client.settings();
        log_changes(healing(settings, metadata, observed), &mut self.warnings.healing);
        let changes = self.outages.update(settings, metadata, observed, self.client.host().now());
        let mut entries: Vec<_> =
            changes.into_iter().map(|(node, outage)| outage_entry(node, outage)).collect();
        // A node deletes the replicas that it has lost only while purging is enabled.
        let has_spare = metadata.nodes.len() > settings.replicas(metadata.nodes.len());
        if has_spare && !metadata.has_removals && metadata.outages.values().any(|all| all.is_dead) {
            entries.push((PURGE_KEY.to_owned(), vec![1]));
        }
        if !entries.is_empty()
            && let Err(reason) = self.client.write(entries, false).await
        {
            tracing::debug!(%reason, "failed to write outage records; retrying");
        }
    }

    /// Observes the cluster and runs the next placement steps. Returns whether there was work to
    /// do.
    async fn reconcile_cluster(&mut self) -> bool {
        let mut metadata = self.client.metadata().read(Clone::clone);
        if !metadata.is_stored {
            return self.store_metadata(&metadata).await;
        }
        self.reconcile_own_entry().await;
        let observed = self.client.observe_cluster().await;
        super::zone_labels::store(self.client, &mut metadata, &observed).await;
        let drift = observed.setting_drift(self.client.settings(), &metadata);
        warn_drift(drift, &mut self.warnings.drift);
        warn_clock_skew(&observed, &mut self.warnings.skewed);
        warn_group_limit(
            &observed,
            self.client.settings().group_count,
            &mut self.warnings.shard_count,
        );
        warn_writes_suspended(&metadata, &observed, &mut self.warnings.unconfirmed);
        if let Some((key, format)) = format_upgrade(&metadata, &observed) {
            let entries = vec![(key.to_owned(), vec![format])];
            if let Err(reason) = self.client.write(entries, false).await {
                tracing::debug!(%reason, "failed to write the entry format; retrying");
            }
            return true;
        }
        self.track_outages(&metadata, &observed).await;
        let steps = plan(&metadata, &observed, self.client.settings().target_replicas(&metadata));
        // A node that returns must not wait for the rebalancing, which can take hours.
        self.close_removed_replicas(&observed).await;
        if steps.iter().all(|step| step.raft_group() != METADATA_GROUP) {
            self.reconcile_metadata_learners(&metadata, &observed, false).await;
        }
        if steps.is_empty() {
            return self.finish_transitions(&metadata, &observed).await
                || self.balance_shards(&metadata, &observed).await;
        }
        // Slow steps continue in the background, so that a large or stuck replica does not block
        // the others.
        let taken = steps.into_iter().filter_map(|step| self.execute_step(step, &observed));
        let taken: Vec<_> = taken.map(Runtime::spawn).collect();
        match Runtime::timeout(ROUND_TIMEOUT, join_all(taken)).await {
            Ok(taken) => taken.into_iter().any(|done| matches!(done, Ok(true))),
            Err(_) => true,
        }
    }

    /// Exchanges leaders to spread them over each node's shards. Returns whether there was work to do.
    async fn balance_shards(&mut self, metadata: &Metadata, observed: &ClusterView) -> bool {
        if self.client.host().now().mono_ms < self.backoff.until_ms {
            return false;
        }
        let steps = plan_shards(metadata, observed, self.client.settings().group_count);
        if steps.is_empty() {
            return false;
        }
        let taken = steps.into_iter().filter_map(|step| self.execute_step(step, observed));
        let taken = Runtime::timeout(ROUND_TIMEOUT, join_all(taken.map(Runtime::spawn))).await;
        let is_done = taken.is_ok_and(|taken| taken.iter().all(|done| matches!(done, Ok(true))));
        self.backoff.record_round(
            self.client.host().now().mono_ms,
            is_done,
            self.client.settings().group_count,
        );
        true
    }

    /// Writes the initial metadata on the first metadata leader. After a forced recovery, also
    /// removes the lost members and pauses logins.
    async fn store_metadata(&self, metadata: &Metadata) -> bool {
        if metadata.expected_id != 0 {
            // It is already written and will be applied shortly.
            return true;
        }
        let mut entries = Vec::new();
        if metadata.pinned_id != 0 {
            entries.push((LOGINS_UNPAUSED_KEY.to_owned(), vec![0]));
            match others_in_metadata(self.client).await {
                Ok(others) => entries.extend(others.into_iter().map(removal)),
                Err(reason) => {
                    tracing::debug!(%reason, "failed to read cluster metadata; retrying");
                    return true;
                }
            }
        }
        entries.extend(metadata.nodes.iter().map(|(node, member)| node_entry(*node, member)));
        let secret = metadata.secret.as_deref().unwrap_or_default();
        entries.push((SECRET_KEY.to_owned(), secret.to_vec()));
        if metadata.format > 0 {
            entries.push((FORMAT_KEY.to_owned(), vec![metadata.format]));
        }
        // Written last, so that its presence implies the other keys.
        entries.push((ID_KEY.to_owned(), metadata.cluster_id.to_le_bytes().to_vec()));
        if let Err(reason) = self.client.write(entries, false).await {
            tracing::debug!(%reason, "failed to write cluster metadata; retrying");
        }
        true
    }

    /// Sends a step to its group's leader; `None` if there is none. The future yields whether the
    /// step succeeded.
    fn execute_step(
        &self,
        step: Step,
        observed: &ClusterView,
    ) -> Option<impl Future<Output = bool> + use<>> {
        let (raft_group, request) = match step {
            Step::SetVoters { raft_group, voters } => {
                let voters = voters.into_iter().map(|node| node.0).collect();
                (raft_group, ControlRequest::SetVoters { slot: raft_group.0, voters })
            }
            Step::Transfer { raft_group, to } => {
                (raft_group, ControlRequest::Transfer { slot: raft_group.0, to: to.0 })
            }
        };
        let leader = observed.leader_reports.get(&raft_group)?.leader?;
        let client = self.client.clone();
        Some(async move {
            tracing::debug!(?request, "executing placement step");
            match client
                .request_node(
                    NodeId(leader),
                    RemoteTarget::RaftGroup(raft_group),
                    request,
                    CHANGE_TIMEOUT,
                )
                .await
            {
                ControlResponse::Failed { reason, .. } => {
                    tracing::debug!(raft_group = raft_group.0, %reason, "placement step failed; retrying");
                    false
                }
                _ => true,
            }
        })
    }

    /// Once placement has converged, completes joins and removals.
    async fn finish_transitions(&self, metadata: &Metadata, observed: &ClusterView) -> bool {
        if observed.leader_reports.len() <= usize::from(self.client.settings().group_count) {
            // Some groups did not report, so their membership is unknown.
            return false;
        }
        let assigned: BTreeSet<NodeId> = observed
            .leader_reports
            .values()
            .flat_map(|group| group.voters.iter().chain(&group.learners))
            .map(|id| NodeId(*id))
            .collect();
        if metadata.nodes.values().any(|member| member.status == MemberStatus::Leaving) {
            self.reconcile_metadata_learners(metadata, observed, true).await;
        }
        let mut entries = Vec::new();
        for (node, member) in &metadata.nodes {
            match member.status {
                MemberStatus::Joining if observed.nodes.contains_key(node) => {
                    tracing::info!(node = node.0, "node joined");
                    entries.push(node_entry(
                        *node,
                        &Member { status: MemberStatus::Joined, ..member.clone() },
                    ));
                }
                MemberStatus::Leaving if !assigned.contains(node) => {
                    tracing::info!(node = node.0, "node left");
                    entries.extend([removal(*node), removed_entry(*node, true)]);
                }
                MemberStatus::Joining | MemberStatus::Joined | MemberStatus::Leaving => {}
            }
        }
        if entries.is_empty() {
            return false;
        }
        if let Err(reason) = self.client.write(entries, false).await {
            tracing::debug!(%reason, "failed to write node status; retrying");
        }
        true
    }

    /// Closes replicas that were removed while unreachable, which would otherwise campaign forever.
    async fn close_removed_replicas(&self, observed: &ClusterView) {
        let mut requests = Vec::new();
        for (node, report) in &observed.nodes {
            for group in &report.groups {
                let Some(led) = observed.leader_reports.get(&RaftGroupId(group.slot)) else {
                    continue;
                };
                let mut members = led.voters.iter().chain(&led.learners);
                if !led.changing && members.all(|member| *member != node.0) {
                    let (place, request) = (
                        RemoteTarget::RaftGroup(RaftGroupId(group.slot)),
                        ControlRequest::Close { slot: group.slot },
                    );
                    requests.push(self.client.request_node(*node, place, request, STATUS_TIMEOUT));
                }
            }
        }
        join_all(requests).await;
    }

    /// Every node reads the metadata, so makes all non-voters learners of the metadata group. A
    /// leaving node stays one until placement `has_converged`.
    async fn reconcile_metadata_learners(
        &self,
        metadata: &Metadata,
        observed: &ClusterView,
        has_converged: bool,
    ) {
        let Some(group) = observed.leader_reports.get(&METADATA_GROUP) else { return };
        let wanted: Vec<(NodeId, Node)> = metadata
            .nodes
            .iter()
            .filter(|(id, member)| {
                let stays = member.status != MemberStatus::Leaving
                    || !has_converged && group.learners.contains(&id.0);
                stays && !group.voters.contains(&id.0)
            })
            .map(|(id, member)| (*id, Node::new(&member.addr, &member.api_url)))
            .collect();
        if group.learners.iter().copied().eq(wanted.iter().map(|(id, _)| id.0)) {
            return;
        }
        if let Err(error) = self.client.groups().set_learners(METADATA_GROUP, &wanted).await {
            tracing::info!(%error, "failed to update metadata group learners; retrying");
        }
    }
}

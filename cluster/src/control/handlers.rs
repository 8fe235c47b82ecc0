//! Handlers for control requests from peers and operators: node changes, leadership transfers and
//! status.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use jindou_core::{
    effect::RemoteTarget,
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, RaftGroupId, ShardId},
    },
};
use openraft::AsyncRuntime;

use super::{
    Client, Introduction, STATUS_TIMEOUT,
    address_check::AddressCheck,
    address_discovery::{known_addresses, note_address},
    bootstrap::{
        introduction,
        negotiation::{NO_DISK, SETTINGS_MISMATCH},
    },
    health::current_offer,
    join::{JoinHandler, replacement_entries},
    message::{ControlRequest, ControlResponse, NodeChange, Vitals, read_request, to_bytes},
    metadata::{Member, MemberStatus, drained_entry, node_entry},
    node_record::RecordStore,
    quorum_status::{quorum_loss, quorum_loss_after_stop},
    recovery::forced::ForcedRecovery,
    setting_drift::digests,
    verify::Verifier,
};
use crate::{METADATA_GROUP, Node, Runtime};

/// How often a stopping node checks for leadership that it has regained.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(50);
/// How many times a request may be forwarded towards the metadata leader.
const HOPS_MAX: u8 = 3;

/// Handles the requests to one shard.
pub(super) struct Handler {
    client: Client,
    record: Rc<RecordStore>,
    verifier: Rc<Verifier>,
    address_check: AddressCheck,
}

impl Handler {
    pub(super) fn new(client: Client, record: Rc<RecordStore>) -> Self {
        let verifier = Rc::new(Verifier::new(client.clone()));
        Self { address_check: AddressCheck::new(client.clone()), verifier, client, record }
    }

    /// Handles an encoded request from another node. `is_authenticated`: it knows the cluster
    /// secret.
    pub(super) fn handle_peer_request(
        &self,
        from: NodeId,
        is_authenticated: bool,
        request: &[u8],
    ) -> LocalBoxFuture<'_, Bytes> {
        let request = read_request(request);
        Box::pin(async move {
            let response = match request {
                Ok(request) => self.authorize_and_handle(from, is_authenticated, request).await,
                Err(error) => ControlResponse::reject(error),
            };
            to_bytes(&response)
        })
    }

    /// A caller without the cluster secret can claim any node ID, so it may only introduce itself or
    /// request its own admission. With `cluster.secret`, the handshake has already rejected it.
    async fn authorize_and_handle(
        &self,
        from: NodeId,
        is_authenticated: bool,
        request: ControlRequest,
    ) -> ControlResponse {
        let is_member = self.client.metadata().read(|metadata| metadata.nodes.contains_key(&from));
        let has_credential = is_authenticated || self.client.settings().has_peer_tls;
        match request {
            ControlRequest::Introduce { own: caller } => {
                self.introduce(from, has_credential, &caller).await
            }
            ControlRequest::Join { node, ref addr, ref disk, .. } if node == from.0 => {
                if !has_credential
                    && let Err(error) = self.address_check.verify(from, addr, disk.as_ref()).await
                {
                    return ControlResponse::retryable(error);
                }
                self.handle(request).await
            }
            _ if !is_member => ControlResponse::reject(format!("node {} is not a member", from.0)),
            _ if !is_authenticated => {
                ControlResponse::reject(format!("node {} is not authenticated", from.0))
            }
            ControlRequest::HandOver
            | ControlRequest::Distrust
            | ControlRequest::IdTimes { .. }
            | ControlRequest::ClusterTime { .. }
            | ControlRequest::Recover(_)
            | ControlRequest::RecoverShard { .. } => {
                ControlResponse::reject("this request is only accepted from the local node")
            }
            ControlRequest::Here { addr } => {
                note_address(&self.client, from, addr);
                ControlResponse::Done
            }
            ControlRequest::Addresses { addr } => {
                note_address(&self.client, from, addr);
                known_addresses(&self.client)
            }
            request => self.handle(request).await,
        }
    }

    /// The cluster secret is derived from the disk IDs, so a caller without a credential gets this
    /// node's only if it is the process at a listed address.
    async fn introduce(
        &self,
        from: NodeId,
        has_credential: bool,
        caller: &Introduction,
    ) -> ControlResponse {
        let mut own = introduction(&self.client, &self.record).await;
        if !has_credential && !self.client.shared().bootstrap.is_listed_disk(from, &caller.disk) {
            own.disk = NO_DISK;
        }
        ControlResponse::Introduced { own }
    }

    /// Handles a request on this shard.
    pub(super) fn handle(&self, request: ControlRequest) -> LocalBoxFuture<'_, ControlResponse> {
        Box::pin(self.dispatch(request))
    }

    async fn dispatch(&self, request: ControlRequest) -> ControlResponse {
        match request {
            ControlRequest::Introduce { .. }
            | ControlRequest::Addresses { .. }
            | ControlRequest::Here { .. } => {
                ControlResponse::reject("this request is only accepted from another node")
            }
            ControlRequest::Verify { slot: raft_group } => {
                self.verifier.on_verify(RaftGroupId(raft_group)).await
            }
            ControlRequest::PauseApply { slot: raft_group } => {
                self.verifier.on_pause_apply(RaftGroupId(raft_group))
            }
            ControlRequest::Hash { slot: raft_group, index } => {
                self.verifier.on_hash(RaftGroupId(raft_group), index).await
            }
            ControlRequest::Groups => self.status(),
            ControlRequest::HandOver => {
                self.prepare_shutdown().await;
                ControlResponse::Done
            }
            ControlRequest::Distrust => match self.client.groups().revoke_votes().await {
                Ok(()) => ControlResponse::Done,
                Err(error) => ControlResponse::retryable(error),
            },
            ControlRequest::ClusterTime { medians } => {
                self.set_cluster_time(medians);
                ControlResponse::Done
            }
            ControlRequest::IdTimes { after_ms, until_ms } => {
                self.client.host().set_id_times(after_ms, until_ms);
                ControlResponse::Done
            }
            ControlRequest::Recover(request) => {
                let recovery = ForcedRecovery::new(&self.client, &self.record);
                let plan = Box::pin(recovery.recover(request)).await;
                plan.map_or_else(ControlResponse::retryable, ControlResponse::Recovered)
            }
            ControlRequest::Recovery { step } => {
                Box::pin(ForcedRecovery::new(&self.client, &self.record).on_node_step(step)).await
            }
            ControlRequest::RecoverShard { step } => {
                Box::pin(ForcedRecovery::new(&self.client, &self.record).on_shard_step(step)).await
            }
            ControlRequest::Close { slot: raft_group } => {
                // If the replica is re-added meanwhile, the leader's next frame reopens it.
                if !self.client.groups().is_leading(RaftGroupId(raft_group)) {
                    self.client.groups().close(RaftGroupId(raft_group)).await;
                }
                ControlResponse::Done
            }
            ControlRequest::SetVoters { slot: raft_group, voters } => {
                self.set_voters(RaftGroupId(raft_group), voters).await
            }
            ControlRequest::Transfer { slot: raft_group, to } => {
                match self.client.groups().transfer(RaftGroupId(raft_group), NodeId(to)).await {
                    Ok(()) => ControlResponse::Done,
                    Err(error) => ControlResponse::retryable(error),
                }
            }
            ControlRequest::Join { .. } | ControlRequest::Node { .. }
                if !self.client.is_metadata_leader() =>
            {
                self.forward_to_leader(request).await
            }
            ControlRequest::Join { fingerprint, .. }
                if fingerprint != self.client.settings().fingerprint =>
            {
                ControlResponse::reject(SETTINGS_MISMATCH)
            }
            ControlRequest::Join { format, .. }
                if format < self.client.metadata().read(|m| m.committed_format()) =>
            {
                ControlResponse::reject(
                    "the cluster uses an entry format that this release cannot read: upgrade to the cluster's release or a later one",
                )
            }
            ControlRequest::Join { node, addr, api_url, blank, entries, .. } => {
                let handler = JoinHandler::new(&self.client, &self.record);
                handler.on_join(NodeId(node), addr, api_url, blank, entries).await
            }
            ControlRequest::Node { node, change, .. } => {
                self.change_node(NodeId(node), change).await
            }
            ControlRequest::Report { asked: query } => match self.client.host().report(query).await
            {
                Ok(told) => ControlResponse::Report { told },
                Err(reason) => ControlResponse::retryable(reason),
            },
            ControlRequest::Logs { slot: raft_group, after, before, limit } => {
                self.read_logs(RaftGroupId(raft_group), after, before, limit).await
            }
        }
    }

    /// The status of this shard's replicas, and of its node.
    fn status(&self) -> ControlResponse {
        let (host, settings) = (self.client.host(), self.client.settings());
        let now = host.now();
        ControlResponse::Groups {
            groups: self.client.reports(),
            shard_count: settings.shard_count,
            uptime_s: now.mono_ms / 1_000,
            version: settings.version.clone(),
            format: host.positions().formats.prepared(),
            zone: settings.zone.clone().unwrap_or_default(),
            unix_ms: now.unix_ms,
            vitals: self.vitals(),
            served: current_offer(&self.client),
        }
    }

    fn set_cluster_time(&self, medians: Option<(i64, i64, i64)>) {
        let has_age_limit = self.client.metadata().read(|metadata| metadata.has_age_limit);
        let time = match medians {
            Some((lower_ms, upper_ms, limit_ms)) => {
                ClusterTime::Medians { lower_ms, upper_ms, limit_ms, has_age_limit }
            }
            None => ClusterTime::Local,
        };
        self.client.host().set_cluster_time(time);
    }

    fn vitals(&self) -> Option<Vitals> {
        let host = self.client.host();
        (host.shard() == ShardId(0)).then(|| {
            let linked = host.peers().into_iter().filter(|(_, is_up)| *is_up);
            let linked = linked.map(|(node, _)| node.0).collect();
            let settings = self.client.settings();
            let (volatile, replica_count) = (settings.volatile.clone(), settings.replica_count);
            Vitals {
                linked,
                disk: host.disk(),
                settings: self.client.metadata().read(|all| digests(settings, all)),
                readable_format: settings.format,
                directory_format: host.directory_format(),
                held_format: settings.held_format(),
                volatile,
                replica_count,
            }
        })
    }

    /// Transfers all leadership for a shutdown, including any that this node wins afterwards.
    async fn prepare_shutdown(&self) {
        if self.client.host().shard() == ShardId(0) {
            if !self.client.host().peers().is_empty()
                && let (None, Some(missing)) =
                    (quorum_loss(&self.client).await, quorum_loss_after_stop(&self.client).await)
            {
                tracing::warn!(reason = %missing, "stopping this node loses quorum");
            }
            self.record.persist_positions().await;
        }
        let begin = Instant::now();
        let count = self.client.groups().transfer_all_leadership().await;
        let (shard, elapsed) = (self.client.host().shard().0, begin.elapsed());
        tracing::info!(shard, groups = count, elapsed = ?elapsed, "transferred leadership");
        let client = self.client.clone();
        drop(Runtime::spawn(async move {
            loop {
                Runtime::sleep(TRANSFER_INTERVAL).await;
                client.groups().transfer_all_leadership().await;
            }
        }));
    }

    /// Forwards a request to the metadata leader.
    async fn forward_to_leader(&self, mut request: ControlRequest) -> ControlResponse {
        if let ControlRequest::Join { hops, .. } | ControlRequest::Node { hops, .. } = &mut request
        {
            *hops = hops.saturating_add(1);
            if *hops > HOPS_MAX {
                return ControlResponse::retryable("the metadata group's leader is changing");
            }
        }
        match self.client.host().router().leader(METADATA_GROUP) {
            Some(leader) => {
                Box::pin(self.client.request_node(
                    leader,
                    RemoteTarget::RaftGroup(METADATA_GROUP),
                    request,
                    STATUS_TIMEOUT * 5,
                ))
                .await
            }
            None => ControlResponse::retryable(match quorum_loss(&self.client).await {
                Some(missing) => format!("the cluster cannot accept changes: {missing}"),
                None => "the metadata group has no known leader".to_owned(),
            }),
        }
    }

    async fn set_voters(&self, raft_group: RaftGroupId, voters: Vec<u64>) -> ControlResponse {
        let current = self.client.groups().status(raft_group).unwrap_or_default().members;
        let members: Result<Vec<(NodeId, Node)>, u64> = self.client.metadata().read(|metadata| {
            voters
                .iter()
                .map(|id| {
                    let Some(member) = metadata.nodes.get(&NodeId(*id)) else {
                        // Nodes lost in a forced recovery are replaced one at a time.
                        return Ok((NodeId(*id), current.get(&NodeId(*id)).ok_or(*id)?.clone()));
                    };
                    Ok((NodeId(*id), Node::new(&member.addr, &member.api_url)))
                })
                .collect()
        });
        match members {
            Err(id) => ControlResponse::retryable(format!("unknown node {id}")),
            Ok(members) => match self.client.groups().change_voters(raft_group, &members).await {
                Ok(()) => ControlResponse::Done,
                Err(error) => ControlResponse::retryable(error),
            },
        }
    }

    async fn change_node(&self, node: NodeId, change: NodeChange) -> ControlResponse {
        // The first write of the metadata would overwrite the change.
        if !self.client.metadata().read(|metadata| metadata.is_stored) {
            return ControlResponse::retryable("the cluster is bootstrapping; try again");
        }
        let (known, others) = self.client.metadata().read(|metadata| {
            let others = metadata.data_nodes().into_iter().filter(|id| *id != node).count();
            (metadata.nodes.get(&node).cloned(), others)
        });
        let Some(known) = known else {
            return ControlResponse::reject(format!("there is no node {}", node.0));
        };
        let member = |member| vec![node_entry(node, &member)];
        let entries = match change {
            NodeChange::Leave if others == 0 => {
                return ControlResponse::reject("cannot remove the last node of the cluster");
            }
            NodeChange::Leave => member(Member { status: MemberStatus::Leaving, ..known }),
            NodeChange::Stay if known.status == MemberStatus::Leaving => {
                member(Member { status: MemberStatus::Joining, ..known })
            }
            NodeChange::Stay => return ControlResponse::Done,
            NodeChange::Replace { addr } => {
                self.client.metadata().read(|all| replacement_entries(all, node, known, addr))
            }
            NodeChange::Drain => vec![drained_entry(node, true)],
            NodeChange::Resume => vec![drained_entry(node, false)],
        };
        match self.client.write(entries, false).await {
            Ok(()) => ControlResponse::Done,
            Err(reason) => ControlResponse::retryable(reason),
        }
    }

    /// Reads the local log: the entries following `after`, or else the newest ones preceding
    /// `before`.
    async fn read_logs(
        &self,
        raft_group: RaftGroupId,
        after: Option<u64>,
        before: Option<u64>,
        limit: u64,
    ) -> ControlResponse {
        let reports = self.client.reports();
        let Some(group) = reports.iter().find(|group| group.slot == raft_group.0) else {
            return ControlResponse::reject("the node has no replica of the Raft group");
        };
        let range = match (after, before) {
            (Some(after), _) => {
                let start = after.saturating_add(1);
                start..start.saturating_add(limit)
            }
            (None, before) => {
                let end = before.unwrap_or(u64::MAX).min(group.last.saturating_add(1));
                end.saturating_sub(limit)..end
            }
        };
        let (mut start, mut lines) = (range.start, Vec::new());
        // Read page by page to bound the memory used by large entries.
        while start < range.end {
            let items = match self.client.groups().log_page(raft_group, start..range.end).await {
                Ok(items) => items,
                Err(reason) => return ControlResponse::retryable(reason),
            };
            let Some(last) = items.last() else { break };
            start = last.index.saturating_add(1);
            lines.extend(items.into_iter().map(Into::into));
        }
        ControlResponse::Logs { lines, applied: group.applied, last: group.last }
    }
}

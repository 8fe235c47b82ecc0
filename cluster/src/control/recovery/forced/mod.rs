//! Forced recovery after permanent quorum loss (docs/internals/replication-safety.md#forced-recovery).
//!
//! The survivors become a new cluster through a two-phase commit. Each keeps its progress in its
//! node record, so any of them may crash at any point.
//!
//! ```text
//!   survey ──► plan ──► prepare: suspend the groups ──► commit: new cluster ID ──► finish: restart the groups
//!                          └──► abort: resume the groups
//! ```
//!
//! This module has the steps that every survivor takes.

mod coordinator;
mod plan;

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{LogId, NodeId, RaftGroupId, ShardId},
    request::{Reply, Request, Target},
};
use serde::{Deserialize, Serialize};

use self::coordinator::RecoveryError;
pub use self::{
    coordinator::RecoveryRequest,
    plan::{RecoveryPlan, ReplicaSurvey, Survey},
};
use crate::{
    METADATA_GROUP, Node,
    control::{
        Client, ControlError, STATUS_TIMEOUT,
        address_discovery::apply_metadata,
        message::{ControlRequest, ControlResponse},
        metadata::{Member, node_keys},
        node_record::RecordStore,
        recovery::content_epoch,
    },
};

const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
/// Connections closed per turn of a shard.
const CLOSE_BATCH_SIZE: usize = 256;

/// A forced recovery, as every survivor records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryState {
    /// The new cluster's ID, which also identifies the attempt.
    pub(in crate::control) cluster_id: u64,
    former_id: u64,
    coordinator: u64,
    #[serde(rename = "found")]
    plan: RecoveryPlan,
    /// The survivors' metadata entries.
    members: Vec<(u64, Member)>,
    /// Recovered groups continue after this term, or nodes would ignore their new leaders.
    term: u64,
    /// They also continue after this log index, or other groups would take their outbox rows for
    /// duplicates.
    index: u64,
    content_epoch: u64,
    /// The newest entry format that all survivors have prepared.
    format: u8,
    /// This node has restarted its groups.
    pub(in crate::control) is_done: bool,
}

/// A request to the first shard of a survivor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeStep {
    Survey,
    /// Record the recovery, suspend its groups, and survey.
    Prepare(Box<RecoveryState>),
    /// Respond with [`ControlResponse::RecoveryStatus`].
    Status,
    /// Find out the outcome of the recorded recovery, and act on it.
    Settle,
}

/// A request to a local shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardStep {
    #[default]
    Survey,
    /// Suspend these groups, and resume all others.
    Suspend(Vec<u16>),
    Finish(Box<RecoveryState>),
}

/// One node's part in a forced recovery.
pub(in crate::control) struct ForcedRecovery<'a> {
    client: &'a Client,
    record: &'a RecordStore,
}

impl<'a> ForcedRecovery<'a> {
    pub(in crate::control) fn new(client: &'a Client, record: &'a RecordStore) -> Self {
        Self { client, record }
    }

    /// Continues an interrupted recovery at startup, before there are links.
    pub(in crate::control) async fn resume(&self) -> Result<(), ControlError> {
        if let Some(mut state) = self.record.read(|record| record.recovering.clone()) {
            if state.plan.survivors.is_empty() {
                state = self.convert_single_node(state).await?;
                if !state.is_done {
                    self.commit(state.clone()).await?;
                }
            }
            self.pin(&state);
            self.finish().await?;
        }
        match self.record.read(|record| record.prepared.clone()) {
            Some(state) => self.suspend(&state).await,
            None => Ok(()),
        }
    }

    /// 0.3.0 recovered every group on one node.
    async fn convert_single_node(&self, old: RecoveryState) -> Result<RecoveryState, ControlError> {
        let own = self.client.settings();
        let groups = (0..own.group_count).chain([METADATA_GROUP.0]);
        let sources = groups.map(|group| (group, own.node.0)).collect();
        let plan = RecoveryPlan { survivors: vec![own.node.0], sources, ..old.plan };
        let state = self.describe(plan, &[(own.node.0, self.survey().await?)].into());
        Ok(RecoveryState { cluster_id: old.cluster_id, is_done: old.is_done, ..state })
    }

    /// Runs on the first shard for the lifetime of the node, in case the coordinator's request to
    /// settle never arrives.
    pub(in crate::control) async fn run(self) {
        loop {
            if let Err(reason) = self.settle().await {
                tracing::warn!(%reason, "forced recovery is unfinished; retrying");
            }
            self.client.sleep_aligned(SETTLE_INTERVAL).await;
        }
    }

    pub(in crate::control) async fn on_node_step(&self, step: NodeStep) -> ControlResponse {
        if self.client.host().shard() != ShardId(0) {
            return ControlResponse::reject("this request is only accepted on the first shard");
        }
        let response = match step {
            NodeStep::Survey => self.survey().await.map(ControlResponse::Surveyed),
            NodeStep::Prepare(state) => {
                let Some(_preparing) = self.record.recovery_lock.try_lock() else {
                    return ControlResponse::retryable(RecoveryError::InProgress);
                };
                let survey = self.prepare(*state).await;
                return survey.map_or_else(ControlResponse::retryable, ControlResponse::Surveyed);
            }
            NodeStep::Status => Ok(ControlResponse::RecoveryStatus {
                cluster_id: self.cluster_id(),
                prepared: self.record.read(|record| Some(record.prepared.as_ref()?.cluster_id)),
            }),
            NodeStep::Settle => self.settle().await.map(|()| ControlResponse::Done),
        };
        response.unwrap_or_else(ControlResponse::retryable)
    }

    /// The record has a new ID slightly earlier than the metadata.
    fn cluster_id(&self) -> u64 {
        let recorded = self.record.read(|record| Some(record.recovering.as_ref()?.cluster_id));
        recorded.unwrap_or_else(|| self.client.metadata().read(|metadata| metadata.cluster_id))
    }

    async fn survey(&self) -> Result<Survey, ControlError> {
        let replicas = self.request_shards(ShardStep::Survey).await?;
        let peers = self.client.host().peers().into_iter();
        Ok(Survey {
            members: self.client.metadata().read(|all| all.nodes.keys().map(|id| id.0).collect()),
            outages: self.client.metadata().read(|all| all.outages.keys().map(|id| id.0).collect()),
            linked: peers.filter(|(_, is_up)| *is_up).map(|(node, _)| node.0).collect(),
            content_epoch: self.client.metadata().content_epoch(),
            format: self.client.host().positions().formats.prepared(),
            replicas,
        })
    }

    /// The caller holds the recovery lock. An attempt whose coordinator is lost can be superseded.
    async fn prepare(&self, state: RecoveryState) -> Result<Survey, RecoveryError> {
        let is_live = |other: &RecoveryState| state.plan.survivors.contains(&other.coordinator);
        let is_busy = self.record.read(|record| {
            record.prepared.as_ref().is_some_and(is_live)
                || record.recovering.as_ref().is_some_and(|other| !other.is_done)
        });
        if is_busy || self.cluster_id() != state.former_id {
            return Err(RecoveryError::InProgress);
        }
        self.record.persist(|record| record.prepared = Some(state.clone())).await?;
        tracing::warn!(
            coordinator = state.coordinator,
            plan = state.plan.id,
            "preparing forced recovery"
        );
        self.suspend(&state).await?;
        Ok(self.survey().await?)
    }

    async fn suspend(&self, state: &RecoveryState) -> Result<(), ControlError> {
        let groups = state.plan.sources.iter().map(|(group, _)| *group).collect();
        self.request_shards(ShardStep::Suspend(groups)).await.map(drop)
    }

    /// Commits or aborts a prepared recovery, and finishes a committed one.
    async fn settle(&self) -> Result<(), ControlError> {
        if let Some(state) = self.record.read(|record| record.prepared.clone()) {
            let is_committed = self.is_committed(&state).await;
            let _settling = self.record.recovery_lock.lock().await;
            if self.record.read(|record| record.prepared.as_ref() == Some(&state)) {
                match is_committed {
                    Some(true) => self.commit(state).await?,
                    Some(false) => self.abort().await?,
                    None => return Err(ControlError::RecoveryUndecided(state.coordinator)),
                }
            }
        }
        self.finish().await
    }

    /// `None` while the coordinator is deciding or unreachable.
    async fn is_committed(&self, state: &RecoveryState) -> Option<bool> {
        let own = self.client.settings().node.0;
        // The coordinator decides under the lock, so a recovery that is still prepared afterwards
        // has failed or was interrupted.
        if state.coordinator == own {
            return Some(false);
        }
        if self.cluster_id() == state.cluster_id {
            return Some(true);
        }
        let asked =
            self.request_nodes(&[state.coordinator], &NodeStep::Status, STATUS_TIMEOUT).await;
        if let [(_, ControlResponse::RecoveryStatus { cluster_id, prepared })] = asked.as_slice() {
            return (*prepared != Some(state.cluster_id))
                .then_some(*cluster_id == state.cluster_id);
        }
        // A survivor that has committed accepts connections only under the new cluster ID.
        let secret = self.client.metadata().read(|metadata| metadata.secret.clone());
        self.client.host().set_identity(state.cluster_id, secret.as_ref());
        let mut others = state.plan.survivors.clone();
        others.retain(|node| *node != own);
        let request = ControlRequest::Recovery { step: NodeStep::Status };
        let responses = self.client.request_addresses(&others, &request).await;
        apply_metadata(self.client);
        let has_committed = |(_, response): &(u64, ControlResponse)| matches!(response, ControlResponse::RecoveryStatus { cluster_id, .. } if *cluster_id == state.cluster_id);
        responses.iter().any(has_committed).then_some(true)
    }

    /// The groups stay suspended until the record is written, so that no entry can be committed
    /// while the coordinator's disk may still say otherwise.
    async fn abort(&self) -> Result<(), ControlError> {
        self.record.persist(|record| record.prepared = None).await?;
        tracing::warn!("forced recovery aborted; nothing was changed");
        self.request_shards(ShardStep::Suspend(Vec::new())).await.map(drop)
    }

    /// Enters the new cluster, and closes the links to the lost nodes.
    async fn commit(&self, state: RecoveryState) -> Result<(), ControlError> {
        content_epoch::adopt(self.client, state.content_epoch, "forced recovery");
        self.record
            .persist(|record| {
                (record.prepared, record.recovering) = (None, Some(state.clone()));
                record.format = record.format.max(state.format);
                if let Some(joined) = &mut record.joined {
                    joined.cluster_id = state.cluster_id;
                }
            })
            .await?;
        self.pin(&state);
        self.client.host().positions().set_unconfirmed([].into());
        Ok(())
    }

    fn pin(&self, state: &RecoveryState) {
        let members = state.members.iter().map(|(node, member)| (NodeId(*node), member.clone()));
        self.client.metadata().pin(state.cluster_id, members.collect());
        if self.client.metadata().read(|all| all.pinned_id != 0) {
            self.client.host().pause_logins();
        }
        apply_metadata(self.client);
    }

    /// Restarts the groups of a committed recovery, unless that is done.
    async fn finish(&self) -> Result<(), ControlError> {
        let unfinished =
            || self.record.read(|record| record.recovering.clone().filter(|state| !state.is_done));
        if unfinished().is_none() {
            return Ok(());
        }
        let _finishing = self.record.recovery_lock.lock().await;
        let Some(state) = unfinished() else { return Ok(()) };
        self.request_shards(ShardStep::Finish(Box::new(state.clone()))).await?;
        let plan = state.plan.clone();
        let done = RecoveryState { is_done: true, ..state };
        self.record.persist(|record| record.recovering = Some(done)).await?;
        tracing::warn!(
            survivors = ?plan.survivors,
            lost_nodes = ?plan.lost_nodes,
            recovered_groups = plan.sources.len(),
            possibly_incomplete = %format_groups(&plan.possibly_incomplete()),
            outdated = %format_groups(&plan.doubtful),
            lost = %format_groups(&plan.lost),
            "forced recovery completed; lost Raft groups restart empty"
        );
        Ok(())
    }

    pub(in crate::control) async fn on_shard_step(&self, step: ShardStep) -> ControlResponse {
        let replicas = match step {
            ShardStep::Survey => self.survey_shard().await,
            ShardStep::Suspend(groups) => self.suspend_shard(&groups).await.map(|()| Vec::new()),
            ShardStep::Finish(state) => self.finish_shard(&state).await.map(|()| Vec::new()),
        };
        replicas.map_or_else(ControlResponse::retryable, |replicas| {
            ControlResponse::Surveyed(Survey { replicas, ..Survey::default() })
        })
    }

    fn groups_of_shard(&self) -> impl Iterator<Item = RaftGroupId> {
        let all = (0..self.client.settings().group_count).map(RaftGroupId).chain([METADATA_GROUP]);
        all.filter(|raft_group| self.client.shard_of(*raft_group) == self.client.host().shard())
    }

    async fn survey_shard(&self) -> Result<Vec<ReplicaSurvey>, ControlError> {
        let (reports, mut replicas) = (self.client.reports(), Vec::new());
        for raft_group in self.groups_of_shard() {
            let (last, term) = self.client.groups().log_position(raft_group).await?;
            let open = reports.iter().find(|report| report.slot == raft_group.0);
            replicas.push(ReplicaSurvey {
                group: raft_group.0,
                last: last.map(|last| (last.term, last.node, last.index)),
                term,
                leads: open.is_some_and(|report| report.leads),
                may_vote: open.is_some_and(|report| !report.non_voting),
                voter_sets: open.map(|report| report.voter_sets.clone()).unwrap_or_default(),
            });
        }
        Ok(replicas)
    }

    async fn suspend_shard(&self, suspended: &[u16]) -> Result<(), ControlError> {
        for raft_group in self.groups_of_shard() {
            if suspended.contains(&raft_group.0) {
                self.client.groups().suspend(raft_group).await;
            } else {
                self.client.groups().resume(raft_group).await?;
            }
        }
        if suspended.is_empty() { Ok(()) } else { self.close_sessions().await }
    }

    /// The last messages of a recovered log are never pushed, and the seq gap would hide that. So
    /// clients must reconnect and sync, before any survivor can push a later message (G8).
    async fn close_sessions(&self) -> Result<(), ControlError> {
        let shard = || Target::Shard(self.client.host().shard());
        let Reply::Connections(all) = self.client.request(shard(), Request::Connections).await
        else {
            return Err(ControlError::UnexpectedReply);
        };
        for batch in all.chunks(CLOSE_BATCH_SIZE) {
            let requests = batch.iter().map(|connection| {
                let (uid, conn) = (connection.uid.clone(), connection.conn);
                self.client.request(shard(), Request::CloseConnection { uid, conn, kick: false })
            });
            join_all(requests).await;
        }
        Ok(())
    }

    async fn finish_shard(&self, state: &RecoveryState) -> Result<(), ControlError> {
        let (host, own) = (self.client.host(), self.client.settings().node);
        // The shard needs both before it leads, to skip seqs.
        host.set_format(state.format);
        host.set_content_epoch(self.client.metadata().content_epoch());
        for raft_group in self.groups_of_shard() {
            let source = state.plan.sources.iter().find(|(group, _)| *group == raft_group.0);
            let Some(&(_, node)) = source else { continue };
            let start = LogId { term: state.term, node, index: state.index };
            // Every node reads the metadata group.
            let members =
                state.members.iter().filter(|(id, _)| *id == node || raft_group == METADATA_GROUP);
            let members: BTreeMap<NodeId, Node> = members
                .map(|(id, Member { addr, api_url, .. })| (NodeId(*id), Node::new(addr, api_url)))
                .collect();
            if node == own.0 {
                host.groups().force_sole_voter(raft_group, start, &members).await?;
            } else {
                host.groups().supersede(raft_group, start).await?;
            }
        }
        Ok(())
    }

    async fn request_shards(&self, step: ShardStep) -> Result<Vec<ReplicaSurvey>, ControlError> {
        let mut replicas = Vec::new();
        for response in self.client.request_all_shards(ControlRequest::RecoverShard { step }).await
        {
            match response {
                ControlResponse::Surveyed(survey) => replicas.extend(survey.replicas),
                ControlResponse::Failed { reason, .. } => {
                    return Err(ControlError::Rejected(reason));
                }
                _ => return Err(ControlError::UnexpectedResponse),
            }
        }
        Ok(replicas)
    }

    async fn request_nodes(
        &self,
        nodes: &[u64],
        step: &NodeStep,
        timeout: Duration,
    ) -> Vec<(u64, ControlResponse)> {
        let requests = nodes.iter().map(|node| async move {
            let (first, step) = (RemoteTarget::Shard(ShardId(0)), step.clone());
            let request = ControlRequest::Recovery { step };
            (*node, self.client.request_node(NodeId(*node), first, request, timeout).await)
        });
        join_all(requests).await
    }
}

/// The lost nodes that the metadata group still lists.
pub(in crate::control) async fn others_in_metadata(
    client: &Client,
) -> Result<Vec<NodeId>, ControlError> {
    let request = Request::ReadClusterKeys { prefix: String::new() };
    match client.request(Target::RaftGroup(METADATA_GROUP), request).await {
        Reply::ClusterKeys(keys) => {
            let nodes = node_keys(keys.iter().map(|(key, _)| key.as_str()));
            Ok(client.metadata().read(|all| {
                let is_lost = |node: &NodeId| {
                    *node != client.settings().node && !all.nodes.contains_key(node)
                };
                nodes.filter(is_lost).collect()
            }))
        }
        Reply::Failed(failure) => Err(failure.into()),
        _ => Err(ControlError::UnexpectedReply),
    }
}

/// Formats Raft group IDs for a log line.
fn format_groups(raft_groups: &[u16]) -> String {
    let name = |raft_group: &u16| match RaftGroupId(*raft_group) {
        METADATA_GROUP => "metadata".to_owned(),
        RaftGroupId(raft_group) => raft_group.to_string(),
    };
    let names: Vec<_> = raft_groups.iter().map(name).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

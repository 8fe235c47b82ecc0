//! The node that receives an operator's request: plans a forced recovery and decides its outcome.

use std::time::Duration;

use futures::future::join_all;
use jindou_core::{
    effect::TERMS_SKIPPED,
    model::{
        content_epoch::{counter_base, merge, next_epoch_with_gap, seq_offset},
        id::NodeId,
    },
};
use openraft::AsyncRuntime as _;
use serde::{Deserialize, Serialize};

use super::{
    ForcedRecovery, NodeStep, RecoveryState,
    plan::{RecoveryPlan, Surveys},
};
use crate::{
    Runtime,
    control::{
        ControlError, HostError, Introduction,
        message::{ControlRequest, ControlResponse},
        quorum_status::check_membership,
        recovery::content_epoch::{FORK_SEQ_GAP, UNKNOWN_SEQ_GAP},
    },
};

/// How many surveys may be needed to get the same plan twice, and the time between them.
const SURVEYS_MAX: usize = 5;
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// A survey reads closed replicas from disk.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a step that closes or opens groups.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// An operator's request. By default, a plan is executed unless it [loses data](RecoveryPlan::loses_data).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryRequest {
    /// Only return the plan.
    pub dry_run: bool,
    /// Execute only the plan with this ID.
    pub plan: Option<String>,
    /// Execute that plan even if it loses data.
    pub accept_data_loss: bool,
}

/// Why a forced recovery was not executed, or has not completed.
#[derive(Debug, thiserror::Error)]
pub(in crate::control) enum RecoveryError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(
        "recovery is not needed: every Raft group has a quorum. Use `jindou cluster remove` for a node that will not return"
    )]
    NotNeeded,
    #[error("another recovery is in progress")]
    InProgress,
    #[error(
        "the plan has changed, and nothing was done: review it with `jindou cluster recover --dry-run`"
    )]
    PlanChanged,
    #[error(
        "some slots have no complete replica on a running node, and nothing was done: start their nodes, or confirm plan {0} with `--plan {0} --accept-data-loss`"
    )]
    LosesData(String),
    #[error(
        "node {0} rejects the recovery: run the command on another node. Stopping it gives up its replicas"
    )]
    Unsupported(u64),
    #[error(
        "node {0} is running, but this node cannot get its status: restore their link, or run the command on another node. Stopping node {0} gives up its replicas"
    )]
    Unlinked(u64),
    #[error("node {0} is running, but rejects this node: {1}")]
    Excluded(u64, String),
    #[error("node {0} failed to prepare, and nothing was done: {1}")]
    NotPrepared(u64, String),
    #[error(
        "the recovery is committed, but node {0} has not completed it ({1}). Keep its data directory: it continues once it is running and reachable"
    )]
    Unfinished(u64, String),
}

impl ForcedRecovery<'_> {
    /// Plans a recovery and executes it. Runs on the first shard.
    pub(in crate::control) async fn recover(
        &self,
        request: RecoveryRequest,
    ) -> Result<RecoveryPlan, RecoveryError> {
        let former_id = self.client.metadata().read(|metadata| metadata.cluster_id);
        if former_id == 0 {
            return Err(ControlError::NoCluster.into());
        }
        check_membership(self.client, &self.client.observe_cluster().await)?;
        let (plan, surveys) = self.stable_plan(former_id, request.plan.clone()).await?;
        if request.dry_run {
            return Ok(plan);
        }
        if plan.sources.is_empty() {
            return Err(RecoveryError::NotNeeded);
        }
        if request.plan.as_ref().is_some_and(|id| *id != plan.id) {
            return Err(RecoveryError::PlanChanged);
        }
        if plan.loses_data() && !(request.accept_data_loss && request.plan.is_some()) {
            return Err(RecoveryError::LosesData(plan.id));
        }
        let random = self.client.host().random_bytes().map_err(ControlError::from)?;
        let cluster_id = random.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes).max(1));
        let state = RecoveryState { cluster_id, former_id, ..self.describe(plan, &surveys) };
        self.execute(&state).await?;
        Ok(state.plan)
    }

    /// Surveys until a plan repeats, because a node that has just stopped or started is not settled.
    async fn stable_plan(
        &self,
        cluster_id: u64,
        mut previous: Option<String>,
    ) -> Result<(RecoveryPlan, Surveys), RecoveryError> {
        let (own, mut error) = (self.client.settings(), RecoveryError::PlanChanged);
        for _ in 0..SURVEYS_MAX {
            match self.survey_members(cluster_id).await {
                Ok(surveys) => {
                    let plan = RecoveryPlan::new(cluster_id, own.group_count, own.node.0, &surveys);
                    if plan.sources.is_empty() || previous.as_ref() == Some(&plan.id) {
                        return Ok((plan, surveys));
                    }
                    previous = Some(plan.id);
                }
                Err(unsupported @ RecoveryError::Unsupported(_)) => return Err(unsupported),
                Err(other) => error = other,
            }
            Runtime::sleep(SURVEY_INTERVAL).await;
        }
        Err(error)
    }

    /// Fails if a member that does not respond shows any other sign of life.
    async fn survey_members(&self, cluster_id: u64) -> Result<Surveys, RecoveryError> {
        let own = self.client.settings().node.0;
        let mut others: Vec<u64> =
            self.client.metadata().read(|all| all.nodes.keys().map(|node| node.0).collect());
        others.retain(|node| *node != own);
        let mut surveys = Surveys::from([(own, self.survey().await?)]);
        for (node, response) in self.request_nodes(&others, &NodeStep::Survey, SURVEY_TIMEOUT).await
        {
            match response {
                ControlResponse::Surveyed(survey) => drop(surveys.insert(node, survey)),
                ControlResponse::Failed { reason, retry: false } => {
                    tracing::warn!(node, reason, "node rejected a recovery request");
                    return Err(RecoveryError::Unsupported(node));
                }
                _ => {}
            }
        }
        check_links(&surveys)?;
        // A copied data directory that awaits confirmation has no links, nor has a diverged node.
        others.retain(|node| !surveys.contains_key(node));
        let request = ControlRequest::Introduce { own: Introduction::default() };
        let probes =
            others.iter().map(|node| self.client.request_unlinked(NodeId(*node), &request));
        for (node, response) in others.iter().zip(join_all(probes).await) {
            match response {
                Some(Ok(ControlResponse::Introduced { own })) if own.cluster_id == cluster_id => {
                    return Err(RecoveryError::Unlinked(*node));
                }
                Some(Err(ControlError::Host(HostError::Rejected(reason)))) => {
                    return Err(RecoveryError::Excluded(*node, reason));
                }
                _ => {}
            }
        }
        Ok(surveys)
    }

    /// Chooses what all survivors must agree on, except for the cluster IDs.
    pub(super) fn describe(&self, plan: RecoveryPlan, surveys: &Surveys) -> RecoveryState {
        let seq_gap = if plan.loses_data() { UNKNOWN_SEQ_GAP } else { FORK_SEQ_GAP };
        let epoch = surveys.values().map(|survey| survey.content_epoch).fold(0, merge);
        let content_epoch = next_epoch_with_gap(epoch, self.client.host().now().unix_ms, seq_gap);
        // This rises by far more with each loss than a log index or a term can between two losses.
        let index = counter_base(seq_offset(content_epoch));
        let members = self.client.metadata().read(|all| {
            let entry = |node: &u64| Some((*node, all.nodes.get(&NodeId(*node))?.clone()));
            plan.survivors.iter().filter_map(entry).collect()
        });
        RecoveryState {
            coordinator: self.client.settings().node.0,
            members,
            plan,
            term: highest_term(surveys).saturating_add(TERMS_SKIPPED).max(index),
            index,
            content_epoch,
            format: surveys.values().map(|survey| survey.format).min().unwrap_or(1),
            ..RecoveryState::default()
        }
    }

    async fn execute(&self, state: &RecoveryState) -> Result<(), RecoveryError> {
        let mut others = state.plan.survivors.clone();
        others.retain(|node| *node != state.coordinator);
        let decided = {
            let _deciding =
                self.record.recovery_lock.try_lock().ok_or(RecoveryError::InProgress)?;
            match self.prepare_all(state, &others).await {
                Ok(()) => self.commit(state.clone()).await.map_err(RecoveryError::from),
                Err(error) => Err(error),
            }
        };
        // This node goes first, because the others ask it for the outcome.
        let own = self.request_nodes(&[state.coordinator], &NodeStep::Settle, STEP_TIMEOUT).await;
        let settled = self.request_nodes(&others, &NodeStep::Settle, STEP_TIMEOUT).await;
        decided?;
        own.into_iter().chain(settled).try_for_each(|(node, response)| match response {
            ControlResponse::Failed { reason, .. } => Err(RecoveryError::Unfinished(node, reason)),
            _ => Ok(()),
        })
    }

    /// Suspends the groups on every survivor, and checks the plan against their final logs.
    async fn prepare_all(
        &self,
        state: &RecoveryState,
        others: &[u64],
    ) -> Result<(), RecoveryError> {
        let mut surveys = Surveys::from([(state.coordinator, self.prepare(state.clone()).await?)]);
        let step = NodeStep::Prepare(Box::new(state.clone()));
        for (node, response) in self.request_nodes(others, &step, STEP_TIMEOUT).await {
            match response {
                ControlResponse::Surveyed(survey) => drop(surveys.insert(node, survey)),
                ControlResponse::Failed { reason, .. } => {
                    return Err(RecoveryError::NotPrepared(node, reason));
                }
                _ => return Err(ControlError::UnexpectedResponse.into()),
            }
        }
        let is_unchanged = check_links(&surveys).is_ok()
            && state.plan.has_best_sources(&surveys)
            && highest_term(&surveys) < state.term;
        if is_unchanged { Ok(()) } else { Err(RecoveryError::PlanChanged) }
    }
}

/// Fails if a survivor has a link to a node that would count as lost.
fn check_links(surveys: &Surveys) -> Result<(), RecoveryError> {
    let mut linked = surveys.values().flat_map(|survey| &survey.linked);
    let missing = linked.find(|node| !surveys.contains_key(node));
    missing.map_or(Ok(()), |node| Err(RecoveryError::Unlinked(*node)))
}

fn highest_term(surveys: &Surveys) -> u64 {
    let replicas = surveys.values().flat_map(|survey| &survey.replicas);
    replicas.map(|replica| replica.term).max().unwrap_or(0)
}

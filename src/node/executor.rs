//! Executes the shard effects that the network driver does not handle: proposals go to the Raft
//! groups, and writes and reads to the state storage thread.

use std::sync::Arc;

use bytes::Bytes;
use jindou_cluster::{Groups, Router, control::ControlShared, run_tasks_woken_by};
use jindou_core::{
    effect::{Effect, Event, Executor, ReadId, RemoteTarget},
    model::{
        id::{NodeId, RaftGroupId, ShardId},
        row::Rows,
        trace::TraceRecord,
    },
    peer::{
        envelope::{Envelope, ShardResponse},
        link,
    },
    request::{Failure, Reply},
};
use jindou_integrations::{
    datasource::Datasource, hooks::Hooks, jwt::JwtService, webhook::Webhooks,
};
use jindou_net::{
    Handle,
    link::{LinkError, Links},
};
use jindou_storage::{Completion, CompletionSender, Outcome, StateStorage, StorageError};

use super::{cluster::Mailboxes, health::NodeHealth, pauses::PauseStore};
use crate::{backup::node::BackupService, logging::TRACE};

/// Completions handled per turn; the rest wait for the next turn.
const COMPLETIONS_PER_TURN_MAX: usize = 256;
/// The largest reply sent on a congested link. Only reads have larger ones.
const CONGESTED_REPLY_SIZE_MAX: usize = 64 << 10;

pub(super) struct NodeExecutor {
    pub(super) groups: Groups,
    pub(super) state: Arc<dyn StateStorage>,
    pub(super) completions: CompletionSender,
    pub(super) links: Links,
    pub(super) router: Router,
    pub(super) health: Arc<NodeHealth>,
    pub(super) cluster: Arc<ControlShared>,
    pub(super) mailboxes: Mailboxes,
    pub(super) backups: BackupService,
    pub(super) retention: Arc<jindou_api::RetentionTriggers>,
    pub(super) pauses: PauseStore,
    pub(super) webhooks: Webhooks,
    pub(super) hooks: Hooks,
    pub(super) shard: ShardId,
    pub(super) datasource: Datasource,
    pub(super) jwt_verifier: Option<JwtService>,
    /// The entries of the current step, each with its group and proposal number.
    pub(super) proposals: Vec<(RaftGroupId, u64, Bytes)>,
}

impl Executor for NodeExecutor {
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Propose { raft_group, proposal, entry } => {
                self.proposals.push((raft_group, proposal, entry));
            }
            Effect::Applied { raft_group, log_id } => self.groups.applied(raft_group, log_id),
            Effect::CanRedeliver { raft_group, can_redeliver } => {
                self.groups.set_can_redeliver(raft_group, can_redeliver);
            }
            Effect::Persist(persist) => self.state.persist(persist, &self.completions),
            Effect::Read { id, raft_group, read } => {
                self.state.read(raft_group, read, self.completions.done(id.0));
            }
            Effect::Forward { to, target, envelope } => self.forward(to, target, &envelope),
            Effect::LeaderKnown { raft_group, leader } => self.on_leader_known(raft_group, leader),
            Effect::ClusterKey { key, value } => {
                self.cluster.metadata.apply(&key, &value);
                self.health.disk_space.on_cluster_key(&key, &value);
                self.backups.on_cluster_key(&key, &value);
                self.retention.on_cluster_key(&key, &value);
                self.pauses.on_cluster_key(&key, &value, &self.cluster);
                self.mailboxes.wake_all();
            }
            Effect::Warn(warning) => tracing::warn!(
                raft_group = warning.raft_group,
                index = warning.index,
                count = warning.count,
                channel = warning.channel,
                channel_type = warning.channel_type,
                operation = warning.operation,
                client = warning.client,
                reason = warning.reason,
                "{}",
                warning.message
            ),
            Effect::Dispatch(dispatch) => self.webhooks.dispatch(dispatch),
            Effect::FetchSystemAccounts => self.datasource.request_fetch(),
            Effect::CheckToken(check) => {
                // Shards emit this effect only if keys are configured.
                if let Some(jwts) = &self.jwt_verifier {
                    jwts.check(*check);
                }
            }
            Effect::Moderate(candidate) => self.hooks.moderate(self.shard, *candidate),
            Effect::Trace(step) => trace(&step),
            // Handled by the driver.
            Effect::Write { .. }
            | Effect::Close { .. }
            | Effect::Reading { .. }
            | Effect::ClientAddress { .. }
            | Effect::Send { .. }
            | Effect::Reply { .. } => {}
        }
    }

    /// Submits the step's entries together, so that they share a log write, and lets Raft queue
    /// their appends, so that these leave in the same socket writes as the step's envelopes.
    fn finish_step(&mut self) {
        run_tasks_woken_by(|| {
            for (raft_group, proposal, entry) in self.proposals.drain(..) {
                self.groups.propose(raft_group, proposal, entry);
            }
        });
    }
}

impl NodeExecutor {
    fn forward(&mut self, to: NodeId, place: RemoteTarget, envelope: &Envelope) {
        let mut encoded = Ok(());
        let sheddable = reply_id(envelope).filter(|_| self.links.is_congested(to, place));
        let write = |out: &mut Vec<u8>| encoded = encode(out, envelope, sheddable);
        let sent = if matches!(envelope, Envelope::Missed { .. }) {
            // It must not arrive after the log entry that reports the missed message as delivered (G8).
            // Any shard can handle it, and more than once.
            self.links.send_fenced(to, write)
        } else {
            self.links.send(to, place, write)
        };
        // Without a link the envelope is dropped; the shard is notified of every link failure.
        if let Err(error) = encoded {
            tracing::error!(node = to.0, %error, "failed to encode envelope; dropping it");
        } else if let Err(error @ LinkError::TooLarge { .. }) = sent {
            tracing::error!(node = to.0, %error, "envelope too large; dropping it");
        }
    }

    fn on_leader_known(&mut self, raft_group: RaftGroupId, leader: Option<NodeId>) {
        self.router.learn(raft_group, leader);
        if let Some(leader) = leader {
            self.health.count_leader_change(raft_group, leader);
        }
    }
}

/// The ID of the API request that an envelope replies to.
fn reply_id(envelope: &Envelope) -> Option<u64> {
    let Envelope::Response { id, response } = envelope else { return None };
    matches!(**response, ShardResponse::Reply(_)).then_some(*id)
}

/// Encodes an envelope. No window limits replies, so a large one to the request `sheddable` becomes a retryable rejection.
fn encode(
    out: &mut Vec<u8>,
    envelope: &Envelope,
    sheddable: Option<u64>,
) -> Result<(), link::LinkError> {
    let start = out.len();
    link::push(out, envelope)?;
    if let Some(id) = sheddable.filter(|_| out.len() - start > CONGESTED_REPLY_SIZE_MAX) {
        out.truncate(start);
        out.shrink_to(start + CONGESTED_REPLY_SIZE_MAX);
        let response = Box::new(ShardResponse::Reply(Reply::Failed(Failure::Busy)));
        link::push(out, &Envelope::Response { id, response })?;
    }
    Ok(())
}

fn trace(step: &TraceRecord) {
    let TraceRecord { action, client_msg_no, message_id, message_seq, channel, uid, conn } = step;
    tracing::info!(
        target: TRACE,
        trace = 1,
        action = action.name(),
        no = &**client_msg_no,
        messageId = message_id,
        messageSeq = message_seq,
        channelId = &*channel.id,
        channelType = channel.kind,
        uid = &**uid,
        connId = conn.map(|conn| conn.0),
        "message"
    );
}

/// Handles storage completions. Returns whether more may be pending.
pub(super) fn drain_completions(
    receiver: &flume::Receiver<Completion>,
    groups: &Groups,
    handle: &Handle,
) -> bool {
    for _ in 0..COMPLETIONS_PER_TURN_MAX {
        let Ok(completion) = receiver.try_recv() else { return false };
        match completion {
            Completion::Response { token, result } if Groups::owns(token) => {
                groups.on_completion(token, result);
            }
            Completion::Response { token, result } => {
                handle.push(Event::Read { id: ReadId(token), rows: rows_of(result) });
            }
            Completion::Persisted { size } => handle.push(Event::Persisted { size }),
        }
    }
    true
}

/// Converts a read result for the core. A failure must never look like an empty result.
fn rows_of(result: Result<Outcome, StorageError>) -> Rows {
    match result {
        Ok(Outcome::Rows(rows)) => rows,
        Ok(_) => Rows::Failed("unexpected response from state storage".to_owned()),
        Err(error) => Rows::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_rejects_only_large_replies() -> Result<(), link::LinkError> {
        let reply =
            |reply| Envelope::Response { id: 7, response: Box::new(ShardResponse::Reply(reply)) };
        let (small, large) =
            (reply(Reply::Done), reply(Reply::List(vec![("uid".into(), 0); 10_000])));
        let mut out = Vec::new();
        encode(&mut out, &small, reply_id(&small))?;
        encode(&mut out, &large, reply_id(&large))?;
        encode(&mut out, &large, None)?;
        assert!(link::decode(&out.into())? == [small, reply(Reply::Failed(Failure::Busy)), large]);
        Ok(())
    }

    #[test]
    fn failed_read_is_not_empty() {
        assert!(matches!(rows_of(Ok(Outcome::Done)), Rows::Failed(_)));
        let closed = rows_of(Err(StorageError::Closed));
        assert!(matches!(closed, Rows::Failed(text) if text == StorageError::Closed.to_string()));
        let failed = Rows::Failed("x".to_owned());
        assert!(matches!(rows_of(Ok(Outcome::Rows(failed))), Rows::Failed(text) if text == "x"));
    }
}

//! Recovery from a disk rollback and from permanent quorum loss.

pub(crate) mod disk_rollback;
mod fork_guard;
pub(crate) mod history;
mod restore;

use std::collections::BTreeSet;

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId, ShardId},
    request::{Reply, Request, Target},
};

use super::{
    Control, STATUS_TIMEOUT,
    bootstrap::outdated_copy_message,
    message::{ControlRequest, ControlResponse, RecoveryReport},
    metadata::node_keys,
    node_record::RecoveryState,
    recovery::disk_rollback::generation_start,
};
use crate::{METADATA_GROUP, placement};

impl Control {
    /// Sends a request to every local shard.
    pub(super) async fn request_all_shards(&self, request: ControlRequest) -> Vec<ControlResponse> {
        let own = self.settings().node;
        let shards =
            (0..self.settings().shard_count).map(|shard| RemoteTarget::Shard(ShardId(shard)));
        join_all(shards.map(|shard| self.request_node(own, shard, request.clone(), STATUS_TIMEOUT)))
            .await
    }

    /// Updates the node record. Runs periodically on the first shard.
    ///
    /// # Errors
    /// The node must exit and must not restart on this data directory.
    pub(super) async fn maintain_record(&self) -> Result<(), String> {
        let own = self.settings().node;
        let (was_alone_in, was_format) = self.record(|record| (record.alone_in, record.format));
        let (alone_in, removed, knows_others, format) = self.metadata().read(|metadata| {
            let knows_others = metadata.nodes.keys().any(|node| *node != own);
            let alone_in = if metadata.is_stored {
                Some(metadata.cluster_id).filter(|_| !knows_others && !self.is_admitting())
            } else {
                was_alone_in
            };
            let removed: Vec<u64> = metadata.removed.iter().map(|node| node.0).collect();
            (alone_in, removed, knows_others, metadata.format.max(was_format))
        });
        if knows_others {
            // If they leave, this becomes a single-node cluster again.
            self.0.is_admitting.set(false);
        }
        if self.host().positions().lost_position() != 0 && alone_in.is_some() {
            let ahead = self.host().positions().rollback_witness();
            return Err(outdated_copy_message(ahead));
        }
        if let Err(reason) = self.handle_rollback().await {
            tracing::warn!(%reason, "failed to handle data directory rollback");
        }
        let is_changed = self.record(|record| {
            record.alone_in != alone_in || record.removed != removed || record.format != format
        });
        if is_changed {
            self.persist_record_or_warn(|record| {
                // Another node may have been admitted since the metadata was read.
                record.alone_in = alone_in.filter(|_| !self.is_admitting());
                (record.removed, record.format) = (removed, format);
            })
            .await;
        }
        self.track_confirmation().await;
        self.clear_completed_transitions().await;
        self.persist_positions().await;
        if let Err(reason) = self.renew_id_times().await {
            tracing::warn!(%reason, "failed to renew message ID reservation; IDs will lag the clock");
        }
        Ok(())
    }

    /// Clears bootstrap, join and recovery state from the record once the metadata group has it.
    /// The metadata must be fsynced first: peers would reject a node that lost the cluster secret
    /// in a crash.
    async fn clear_completed_transitions(&self) {
        let has_bootstrapped =
            self.record(|record| record.founding.is_some()) && self.has_all_groups().await;
        let is_single_node = self.metadata().read(|m| m.is_stored && m.pinned_id == 0);
        let is_done = |recovering: &RecoveryState| recovering.is_done;
        let has_recovered =
            is_single_node && self.record(|record| record.recovering.as_ref().is_some_and(is_done));
        let is_in = self.metadata().read(|m| m.is_stored && m.expected_id == 0);
        let has_joined = is_in && self.record(|record| record.joined.is_some());
        if (has_bootstrapped || has_recovered || has_joined)
            && self.groups().sync_state().await.is_ok()
        {
            self.persist_record_or_warn(|record| {
                record.founding.take_if(|_| has_bootstrapped);
                record.recovering.take_if(|_| has_recovered);
                record.joined.take_if(|_| has_joined);
            })
            .await;
        }
    }

    /// Persists the peers' disk positions.
    pub(super) async fn persist_positions(&self) {
        let positions = self.host().positions();
        let (observed, spans) = (
            self.record(|record| positions.changed_peer_positions(&record.seen)),
            positions.spans(),
        );
        if observed.is_some() || self.record(|record| record.spans != spans) {
            self.persist_record_or_warn(|record| {
                record.seen.extend(observed.unwrap_or_default());
                record.spans = spans;
            })
            .await;
        }
    }

    /// Whether all local groups of a new cluster are on disk and have an entry from a leader.
    async fn has_all_groups(&self) -> bool {
        let Some(plan) = self.record(|record| record.founding.clone()) else { return true };
        let own = self.settings();
        let ids: Vec<NodeId> = plan.nodes.iter().map(|(node, _)| NodeId(*node)).collect();
        let is_ours = |raft_group: &RaftGroupId| {
            placement::replicas(*raft_group, &ids, plan.replica_count).contains(&own.node)
        };
        let has_entries = |reports: &[super::message::GroupReport], raft_group: RaftGroupId| {
            reports.iter().any(|group| group.slot == raft_group.0 && group.last > 0)
        };
        let Some((_, observed)) = self.observe_node(own.node).await else { return false };
        (0..own.group_count)
            .map(RaftGroupId)
            .filter(is_ours)
            .all(|raft_group| has_entries(&observed.groups, raft_group))
            && has_entries(&observed.groups, METADATA_GROUP)
            && self.metadata().read(|metadata| metadata.is_stored)
    }

    /// Handles a pending rollback, in which peers have seen this disk at a later position. The
    /// replicas have lost votes and entries, so they must not vote until they are re-added.
    pub(super) async fn handle_rollback(&self) -> Result<(), String> {
        let positions = self.host().positions().clone();
        let (own, ahead) = (positions.own(), positions.lost_position());
        if ahead == 0 {
            return Ok(());
        }
        let generation = positions.next_generation();
        let own_groups = self.observe_node(self.settings().node).await;
        if own_groups.is_none_or(|(_, observed)| !observed.groups.is_empty()) {
            tracing::warn!(
                position = own,
                seen_by_peers = ahead,
                "data directory rollback detected: an old copy was restored or fsynced writes were lost; replicas will not vote until a quorum re-adds them automatically"
            );
            // Persisted first, so that a restart resumes the handling.
            self.persist_record(|record| (record.gone_back, record.founding) = (ahead, None))
                .await?;
            for response in self.request_all_shards(ControlRequest::Distrust).await {
                if let ControlResponse::Failed { reason, .. } = response {
                    return Err(format!("failed to revoke a replica's vote: {reason}"));
                }
            }
        }
        let (after_ms, until_ms) = self.skip_used_id_times().await?;
        self.request_all_shards(ControlRequest::IdTimes { after_ms, until_ms }).await;
        let lineage = self.random_u32()?;
        self.persist_record(|record| {
            (record.lives, record.gone_back, record.founding) = (generation, 0, None);
            record.lineage = Some(lineage);
        })
        .await?;
        self.start_run(generation_start(generation))?;
        positions.set_generation(generation);
        // Replicas without a vote are safe, however old the copy is.
        positions.set_unconfirmed(BTreeSet::new());
        Ok(())
    }

    /// Forced recovery after permanent quorum loss, at an operator's request: turns this node into
    /// a single-node cluster with its local data. Runs on the first shard.
    pub(super) async fn recover(&self) -> ControlResponse {
        if self.record(|record| record.recovering.is_none()) {
            // Check several times: a slow node is not lost, and recovery is irreversible.
            let mut missing = None;
            for _ in 0..3 {
                missing = self.quorum_loss().await;
                if missing.is_none() {
                    break;
                }
                // Requests on recently closed links fail immediately.
                self.sleep(STATUS_TIMEOUT).await;
            }
            let Some(missing) = missing else {
                return ControlResponse::reject(
                    "recovery is not needed: every Raft group on this node has a quorum. Use `jindou cluster remove` for a node that will not return",
                );
            };
            tracing::warn!(reason = %missing, "forcing recovery as a single-node cluster");
            if let Err(reason) = self.begin_recovery().await {
                return ControlResponse::retryable(reason);
            }
        }
        match self.finish_recovery().await {
            Ok(Some(found)) => ControlResponse::Recovered(found),
            Ok(None) => ControlResponse::retryable(
                "this node has already been recovered as a single-node cluster",
            ),
            Err(reason) => ControlResponse::retryable(reason),
        }
    }

    /// Records which replicas exist, and closes the links to the old cluster.
    async fn begin_recovery(&self) -> Result<(), String> {
        let own = self.settings();
        let (_, observed) =
            self.observe_node(own.node).await.ok_or("failed to read the local node's status")?;
        let mut found = RecoveryReport::default();
        for raft_group in (0..own.group_count).chain([METADATA_GROUP.0]) {
            let group = observed.groups.iter().find(|group| group.slot == raft_group);
            match group.filter(|group| group.last.max(group.applied) > 0) {
                Some(group) => {
                    found.kept.push(raft_group);
                    found.doubtful.extend(group.non_voting.then_some(raft_group));
                }
                None => found.lost.push(raft_group),
            }
        }
        let random = self.host().random_bytes()?;
        let cluster_id = random.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes).max(1));
        let recovering = RecoveryState { cluster_id, found, is_done: false };
        self.persist_record(|record| (record.recovering, record.joined) = (Some(recovering), None))
            .await?;
        self.metadata().pin(cluster_id, own.node);
        self.on_metadata_changed();
        self.host().positions().set_unconfirmed(BTreeSet::new());
        Ok(())
    }

    /// Makes this node the only member of every group. Returns the report, or `None` if no recovery
    /// is pending.
    pub(super) async fn finish_recovery(&self) -> Result<Option<RecoveryReport>, String> {
        let recovering = self.record(|record| record.recovering.clone());
        let Some(recovering) = recovering.filter(|recovering| !recovering.is_done) else {
            return Ok(None);
        };
        for response in self.request_all_shards(ControlRequest::RecoverShard).await {
            if let ControlResponse::Failed { reason, .. } = response {
                return Err(reason);
            }
        }
        let found = recovering.found.clone();
        let done = RecoveryState { is_done: true, ..recovering };
        self.persist_record(|record| record.recovering = Some(done)).await?;
        tracing::warn!(recovered_groups = found.kept.len(), possibly_incomplete = %format_groups(&found.doubtful), lost = %format_groups(&found.lost), "recovered as a single-node cluster; lost Raft groups restart empty");
        Ok(Some(found))
    }

    /// Recovers this shard's groups.
    pub(super) async fn recover_shard(&self) -> ControlResponse {
        let own = self.settings();
        let is_own = |raft_group: &RaftGroupId| self.shard_of(*raft_group) == self.host().shard();
        let raft_groups =
            (0..own.group_count).map(RaftGroupId).chain([METADATA_GROUP]).filter(is_own);
        for raft_group in raft_groups {
            let forced =
                self.groups().force_single_node(raft_group, own.addr.clone().unwrap_or_default());
            if let Err(error) = forced.await {
                return ControlResponse::retryable(error.to_string());
            }
        }
        ControlResponse::Done
    }

    /// The other nodes that the metadata group still lists.
    pub(super) async fn others_in_metadata(&self) -> Result<Vec<NodeId>, String> {
        let request = Request::ReadClusterKeys { prefix: String::new() };
        match self.request(Target::RaftGroup(METADATA_GROUP), request).await {
            Reply::ClusterKeys(keys) => {
                let nodes = node_keys(keys.iter().map(|(key, _)| key.as_str()));
                Ok(nodes.filter(|node| *node != self.settings().node).collect())
            }
            Reply::Failed(failure) => Err(failure.to_string()),
            _ => Err("unexpected reply from the shard".to_owned()),
        }
    }

    pub(super) async fn persist_record_or_warn(
        &self,
        change: impl FnOnce(&mut super::node_record::NodeRecord),
    ) {
        if let Err(reason) = self.persist_record(change).await {
            tracing::warn!(%reason, "failed to write the node record");
        }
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

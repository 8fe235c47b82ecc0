//! Forced recovery after permanent quorum loss.

use std::collections::BTreeSet;

use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    request::{Reply, Request, Target},
};
use openraft::AsyncRuntime as _;

use crate::{
    METADATA_GROUP, Runtime,
    control::{
        Client, ControlError, STATUS_TIMEOUT,
        address_discovery::apply_metadata,
        message::{ControlRequest, ControlResponse, RecoveryReport},
        metadata::node_keys,
        node_record::{RecordStore, RecoveryState},
        quorum_status::quorum_loss,
        recovery::content_epoch::{self, FORK_SEQ_GAP, UNKNOWN_SEQ_GAP},
    },
};

/// The steps of a forced recovery. The node record holds its progress, so a restart resumes it.
pub(in crate::control) struct ForcedRecovery<'a> {
    client: &'a Client,
    record: &'a RecordStore,
}

impl<'a> ForcedRecovery<'a> {
    pub(in crate::control) fn new(client: &'a Client, record: &'a RecordStore) -> Self {
        Self { client, record }
    }

    /// Forced recovery after permanent quorum loss, at an operator's request: turns this node into
    /// a single-node cluster with its local data. Runs on the first shard.
    pub(in crate::control) async fn recover(&self) -> ControlResponse {
        if self.record.read(|record| record.recovering.is_none()) {
            // Check several times: a slow node is not lost, and recovery is irreversible.
            let mut missing = None;
            for _ in 0..3 {
                missing = quorum_loss(self.client).await;
                if missing.is_none() {
                    break;
                }
                // Requests on recently closed links fail immediately.
                Runtime::sleep(STATUS_TIMEOUT).await;
            }
            let Some(missing) = missing else {
                return ControlResponse::reject(
                    "recovery is not needed: every Raft group on this node has a quorum. Use `jindou cluster remove` for a node that will not return",
                );
            };
            tracing::warn!(reason = %missing, "forcing recovery as a single-node cluster");
            if let Err(reason) = self.begin().await {
                return ControlResponse::retryable(reason);
            }
        }
        match self.finish().await {
            Ok(Some(found)) => ControlResponse::Recovered(found),
            Ok(None) => ControlResponse::retryable(
                "this node has already been recovered as a single-node cluster",
            ),
            Err(reason) => ControlResponse::retryable(reason),
        }
    }

    /// Records which replicas exist, and closes the links to the old cluster.
    async fn begin(&self) -> Result<(), ControlError> {
        let own = self.client.settings();
        let (_, observed) =
            self.client.observe_node(own.node).await.ok_or(ControlError::NoLocalStatus)?;
        let mut found = RecoveryReport::default();
        for raft_group in (0..own.group_count).chain([METADATA_GROUP.0]) {
            let group = observed.groups.iter().find(|group| group.slot == raft_group);
            match group.filter(|group| group.last.max(group.applied) > 0) {
                Some(group) => {
                    found.kept.push(raft_group);
                    found.doubtful.extend(group.non_voting.then_some(raft_group));
                }
                // A replica that was moved away is closed, but is recovered as the last copy.
                None if group.is_none()
                    && self.client.groups().has_data(RaftGroupId(raft_group)).await? =>
                {
                    found.kept.push(raft_group);
                    found.doubtful.push(raft_group);
                }
                None => found.lost.push(raft_group),
            }
        }
        let random = self.client.host().random_bytes()?;
        let cluster_id = random.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes).max(1));
        let is_complete = found.lost.is_empty() && found.doubtful.is_empty();
        let seq_gap = if is_complete { FORK_SEQ_GAP } else { UNKNOWN_SEQ_GAP };
        content_epoch::raise(self.client, seq_gap, "forced recovery");
        let recovering = RecoveryState { cluster_id, found, is_done: false };
        self.record
            .persist(|record| {
                (record.recovering, record.joined) = (Some(recovering), None);
                record.format = own.format;
            })
            .await?;
        self.client.metadata().pin(cluster_id, own.node);
        apply_metadata(self.client);
        self.client.host().positions().set_unconfirmed(BTreeSet::new());
        Ok(())
    }

    /// Makes this node the only member of every group. Returns the report, or `None` if no recovery
    /// is pending.
    pub(in crate::control) async fn finish(&self) -> Result<Option<RecoveryReport>, ControlError> {
        let recovering = self.record.read(|record| record.recovering.clone());
        let Some(recovering) = recovering.filter(|recovering| !recovering.is_done) else {
            return Ok(None);
        };
        for response in self.client.request_all_shards(ControlRequest::RecoverShard).await {
            if let ControlResponse::Failed { reason, .. } = response {
                return Err(ControlError::Rejected(reason));
            }
        }
        let found = recovering.found.clone();
        let done = RecoveryState { is_done: true, ..recovering };
        self.record.persist(|record| record.recovering = Some(done)).await?;
        tracing::warn!(recovered_groups = found.kept.len(), possibly_incomplete = %format_groups(&found.doubtful), lost = %format_groups(&found.lost), "recovered as a single-node cluster; lost Raft groups restart empty");
        Ok(Some(found))
    }

    /// Recovers this shard's groups.
    pub(in crate::control) async fn recover_shard(&self) -> ControlResponse {
        let own = self.client.settings();
        // Skipping seqs needs this release's format, and no older member remains.
        self.client.host().set_format(own.format);
        self.client.host().set_content_epoch(self.client.metadata().content_epoch());
        let is_own = |raft_group: &RaftGroupId| {
            self.client.shard_of(*raft_group) == self.client.host().shard()
        };
        let raft_groups =
            (0..own.group_count).map(RaftGroupId).chain([METADATA_GROUP]).filter(is_own);
        for raft_group in raft_groups {
            let forced = self
                .client
                .groups()
                .force_single_node(raft_group, own.addr.clone().unwrap_or_default());
            if let Err(error) = forced.await {
                return ControlResponse::retryable(error);
            }
        }
        ControlResponse::Done
    }
}

/// The other nodes that the metadata group still lists.
pub(in crate::control) async fn others_in_metadata(
    client: &Client,
) -> Result<Vec<NodeId>, ControlError> {
    let request = Request::ReadClusterKeys { prefix: String::new() };
    match client.request(Target::RaftGroup(METADATA_GROUP), request).await {
        Reply::ClusterKeys(keys) => {
            let nodes = node_keys(keys.iter().map(|(key, _)| key.as_str()));
            Ok(nodes.filter(|node| *node != client.settings().node).collect())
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

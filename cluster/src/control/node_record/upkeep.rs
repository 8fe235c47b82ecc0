//! Keeps the node record in step with the cluster metadata and the disk positions.

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::NodeRecord;
use crate::{
    METADATA_GROUP,
    control::{Control, ControlError, message::GroupReport, node_record::RecoveryState},
    placement,
};

impl Control {
    /// Updates the node record. Runs periodically on the first shard.
    ///
    /// # Errors
    /// The node must exit and must not restart on this data directory.
    pub(in crate::control) async fn maintain_record(&self) -> Result<(), ControlError> {
        let own = self.settings().node;
        let (was_alone_in, was_format) = self.record(|record| (record.alone_in, record.format));
        let (alone_in, removed, knows_others, format) = self.metadata().read(|metadata| {
            let knows_others = metadata.nodes.keys().any(|node| *node != own);
            let alone_in = if metadata.is_stored {
                Some(metadata.cluster_id).filter(|_| !knows_others && !self.0.record.is_admitting())
            } else {
                was_alone_in
            };
            let removed: Vec<u64> = metadata.removed.iter().map(|node| node.0).collect();
            (alone_in, removed, knows_others, metadata.format.max(was_format))
        });
        if knows_others {
            // If they leave, this becomes a single-node cluster again.
            self.0.record.finish_admission();
        }
        if self.host().positions().lost_position() != 0 && alone_in.is_some() {
            let ahead = self.host().positions().rollback_witness();
            return Err(ControlError::OutdatedCopy { node: ahead.0 });
        }
        let generation = self.record(|record| record.lives);
        if let Err(reason) = self.handle_rollback().await {
            tracing::warn!(%reason, "failed to handle data directory rollback");
        }
        let is_changed = self.record(|record| {
            record.alone_in != alone_in
                || record.removed != removed
                || record.format != format
                || record.content_epoch != self.metadata().content_epoch()
        });
        if is_changed {
            self.persist_record_or_warn(|record| {
                // Another node may have been admitted since the metadata was read.
                record.alone_in = alone_in.filter(|_| !self.0.record.is_admitting());
                (record.removed, record.format) = (removed, format);
            })
            .await;
        }
        let was_stale = self.record(|record| record.lives != generation);
        self.track_confirmation(was_stale).await;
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
    pub(in crate::control) async fn persist_positions(&self) {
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
        let has_entries = |reports: &[GroupReport], raft_group: RaftGroupId| {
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

    pub(in crate::control) async fn persist_record_or_warn(
        &self,
        change: impl FnOnce(&mut NodeRecord),
    ) {
        if let Err(reason) = self.persist_record(change).await {
            tracing::warn!(%reason, "failed to write the node record");
        }
    }
}

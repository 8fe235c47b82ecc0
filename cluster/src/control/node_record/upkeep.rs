//! Keeps the node record in step with the cluster metadata and the disk positions, and reports
//! quorum loss.

use std::time::Duration;

use jindou_core::{model::id::RaftGroupId, release::PREVIOUS};

use super::RecordStore;
use crate::{
    METADATA_GROUP,
    control::{
        Client, ControlError,
        id_reservation::IdReservation,
        message::{GroupReport, RecoveryState},
        quorum_status::quorum_loss,
        recovery::{Rollback, restore::CopyCheck},
    },
};

const INTERVAL: Duration = Duration::from_secs(1);

/// The first shard's periodic checks of its own node.
pub(in crate::control) struct NodeMonitor<'a> {
    client: &'a Client,
    record: &'a RecordStore,
    ids: &'a IdReservation,
}

impl<'a> NodeMonitor<'a> {
    pub(in crate::control) fn new(
        client: &'a Client,
        record: &'a RecordStore,
        ids: &'a IdReservation,
    ) -> Self {
        Self { client, record, ids }
    }

    /// Maintains the node record and reports quorum loss while it lasts.
    ///
    /// # Errors
    /// The node must exit and must not restart on this data directory.
    pub(in crate::control) async fn run(self) -> Result<(), ControlError> {
        let mut was_missing = false;
        let mut was_late = None;
        loop {
            self.prepare_format().await;
            self.log_upgrade_hold(&mut was_late);
            self.maintain_record().await?;
            let own = self.client.observe_node(self.client.settings().node).await;
            let is_led = |group: &GroupReport| group.leader.is_some() && !group.non_voting;
            let is_healthy = self.client.host().peers().iter().all(|(_, is_up)| *is_up)
                && own.is_some_and(|(_, report)| report.groups.iter().all(is_led));
            let is_recovering = self.record.read(|record| record.recovering.is_some());
            let mut missing = None;
            if self.client.host().has_removal_marker() || !(is_healthy || is_recovering) {
                missing = quorum_loss(self.client).await;
            }
            // Report only after two consecutive checks: nodes are slow to respond just after a
            // start.
            let lasts = std::mem::replace(&mut was_missing, missing.is_some());
            self.client.host().set_quorum_loss(missing.filter(|_| lasts));
            self.client.sleep_aligned(INTERVAL).await;
        }
    }

    /// Prepares the data directory for a format that the cluster has committed.
    async fn prepare_format(&self) {
        let formats = &self.client.host().positions().formats;
        let committed = self.client.metadata().read(|metadata| metadata.committed_format());
        let format = committed.max(formats.required()).min(self.client.settings().format);
        if format > formats.prepared() {
            self.record.persist_or_warn(|record| record.next_format = format).await;
        }
    }

    fn log_upgrade_hold(&self, was_late: &mut Option<bool>) {
        let is_late = self.client.host().directory_format() > PREVIOUS.entry_format;
        if !self.client.settings().has_upgrade_hold || was_late.replace(is_late) == Some(is_late) {
            return;
        }
        let previous = PREVIOUS.name;
        if is_late {
            tracing::warn!(
                previous,
                "cluster.upgradeHold was set too late; the previous release cannot read the data"
            );
        } else {
            tracing::info!(previous, "upgrade is held; keeping the previous release's formats");
        }
    }

    async fn maintain_record(&self) -> Result<(), ControlError> {
        let own = self.client.settings().node;
        let (was_alone_in, was_format) =
            self.record.read(|record| (record.alone_in, record.format));
        let (alone_in, removed, knows_others, format) = self.client.metadata().read(|metadata| {
            let knows_others = metadata.nodes.keys().any(|node| *node != own);
            let alone_in = if metadata.is_stored {
                (!knows_others && !self.record.state.is_admitting()).then_some(metadata.cluster_id)
            } else {
                was_alone_in
            };
            let removed: Vec<u64> = metadata.removed.iter().map(|node| node.0).collect();
            (alone_in, removed, knows_others, metadata.format.max(was_format))
        });
        if knows_others {
            // If they leave, this becomes a single-node cluster again.
            self.record.state.finish_admission();
        }
        if self.client.host().positions().lost_position() != 0 && alone_in.is_some() {
            let ahead = self.client.host().positions().rollback_witness();
            return Err(ControlError::OutdatedCopy { node: ahead.0 });
        }
        let generation = self.record.read(|record| record.lives);
        if let Err(reason) = Rollback::new(self.client, self.record, self.ids).handle().await {
            tracing::warn!(%reason, "failed to handle data directory rollback");
        }
        let is_changed = self.record.read(|record| {
            record.alone_in != alone_in
                || record.removed != removed
                || record.format != format
                || record.content_epoch != self.client.metadata().content_epoch()
        });
        if is_changed {
            self.record
                .persist_or_warn(|record| {
                    // Another node may have been admitted since the metadata was read.
                    record.alone_in = alone_in.filter(|_| !self.record.state.is_admitting());
                    (record.removed, record.format) = (removed, format);
                })
                .await;
        }
        let was_stale = self.record.read(|record| record.lives != generation);
        CopyCheck::new(self.client, self.record).track_confirmation(was_stale).await;
        self.clear_completed_transitions().await;
        self.record.persist_positions().await;
        if let Err(reason) = self.ids.renew().await {
            tracing::warn!(%reason, "failed to renew message ID reservation; IDs will lag the clock");
        }
        Ok(())
    }

    /// Clears bootstrap, join and recovery state from the record once the metadata group has it.
    /// The metadata must be fsynced first: peers would reject a node that lost the cluster secret
    /// in a crash.
    async fn clear_completed_transitions(&self) {
        let has_bootstrapped =
            self.record.read(|record| record.founding.is_some()) && self.has_all_groups().await;
        let stored_id = self.client.metadata().read(|m| m.is_stored.then_some(m.cluster_id));
        let is_stored =
            |state: &RecoveryState| state.is_done && Some(state.cluster_id) == stored_id;
        let has_recovered =
            self.record.read(|record| record.recovering.as_ref().is_some_and(is_stored));
        let is_in = self.client.metadata().read(|m| m.is_stored && m.expected_id == 0);
        let has_joined = is_in && self.record.read(|record| record.joined.is_some());
        if (has_bootstrapped || has_recovered || has_joined)
            && self.client.groups().sync_state().await.is_ok()
        {
            self.record
                .persist_or_warn(|record| {
                    record.founding.take_if(|_| has_bootstrapped || has_recovered);
                    record.recovering.take_if(|state| has_recovered && is_stored(state));
                    record.joined.take_if(|_| has_joined);
                })
                .await;
            tracing::debug!(
                has_bootstrapped,
                has_recovered,
                has_joined,
                "cluster metadata is durable"
            );
        }
    }

    /// Whether all local groups of a new cluster are on disk and have an entry from a leader.
    async fn has_all_groups(&self) -> bool {
        let Some(plan) = self.record.read(|record| record.founding.clone()) else { return true };
        let own = self.client.settings();
        let initial = plan.initial_voters(own.group_count);
        let cluster = self.client.observe_cluster().await;
        // Rebalancing may already have moved a replica away.
        let is_ours = |raft_group: &RaftGroupId| {
            let led = cluster.leader_reports.get(raft_group);
            initial.get(raft_group).is_some_and(|voters| voters.contains(&own.node))
                && led.is_none_or(|led| led.voters.contains(&own.node.0))
        };
        let has_entries = |reports: &[GroupReport], raft_group: RaftGroupId| {
            reports.iter().any(|group| group.slot == raft_group.0 && group.last > 0)
        };
        let Some(observed) = cluster.nodes.get(&own.node) else { return false };
        (0..own.group_count)
            .map(RaftGroupId)
            .filter(is_ours)
            .all(|raft_group| has_entries(&observed.groups, raft_group))
            && has_entries(&observed.groups, METADATA_GROUP)
            && self.client.metadata().read(|metadata| metadata.is_stored)
    }
}

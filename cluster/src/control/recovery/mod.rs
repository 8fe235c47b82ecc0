//! Recovery from a disk rollback, from permanent quorum loss and from a backup.

pub(crate) mod content_epoch;
pub(crate) mod disk_rollback;
pub(super) mod forced;
mod fork_guard;
pub mod from_backup;
pub(crate) mod history;
pub(super) mod restore;

use std::collections::BTreeSet;

use super::{
    Client, ControlError,
    id_reservation::IdReservation,
    message::{ControlRequest, ControlResponse},
    node_record::RecordStore,
    recovery::{disk_rollback::generation_start, history::Run},
};

/// Starts the runs of this disk, and a new generation after a rollback.
pub(super) struct Rollback<'a> {
    client: &'a Client,
    record: &'a RecordStore,
    ids: &'a IdReservation,
}

impl<'a> Rollback<'a> {
    pub(super) fn new(client: &'a Client, record: &'a RecordStore, ids: &'a IdReservation) -> Self {
        Self { client, record, ids }
    }

    /// Handles a pending rollback, in which peers have seen this disk at a later position. The
    /// replicas have lost votes and entries, so they must not vote until they are re-added.
    pub(super) async fn handle(&self) -> Result<(), ControlError> {
        let positions = self.client.host().positions().clone();
        let (own, ahead) = (positions.own(), positions.lost_position());
        if ahead == 0 {
            return Ok(());
        }
        let generation = positions.next_generation();
        let own_groups = self.client.observe_node(self.client.settings().node).await;
        if own_groups.is_none_or(|(_, observed)| !observed.groups.is_empty()) {
            tracing::warn!(
                position = own,
                seen_by_peers = ahead,
                "data directory rollback detected: an old copy was restored or fsynced writes were lost; replicas will not vote until a quorum re-adds them automatically"
            );
            // Persisted first, so that a restart resumes the handling.
            self.record
                .persist(|record| (record.gone_back, record.founding) = (ahead, None))
                .await?;
            for response in self.client.request_all_shards(ControlRequest::Distrust).await {
                if let ControlResponse::Failed { reason, .. } = response {
                    return Err(ControlError::RevokeVotes(reason));
                }
            }
        }
        self.ids.skip_used_on_all_shards().await?;
        let lineage = self.client.random_u32()?;
        self.record
            .persist(|record| {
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

    /// Starts a run of the recorded lineage at this position.
    pub(super) fn start_run(&self, start: u64) -> Result<(), ControlError> {
        let lineage = self.record.read(|record| {
            let [a, b, c, d, ..] = record.disk;
            record.lineage.unwrap_or(u32::from_le_bytes([a, b, c, d]))
        });
        let run = Run { lineage, id: self.client.random_u32()?, start };
        self.client.host().positions().start_run(self.client.settings().node, run);
        Ok(())
    }
}

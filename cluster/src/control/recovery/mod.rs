//! Recovery from a disk rollback, from permanent quorum loss and from a backup.

pub(crate) mod content_epoch;
pub(crate) mod disk_rollback;
mod forced;
mod fork_guard;
pub mod from_backup;
pub(crate) mod history;
mod restore;

use std::collections::BTreeSet;

use super::{
    Control, ControlError,
    message::{ControlRequest, ControlResponse},
    recovery::disk_rollback::generation_start,
};

impl Control {
    /// Handles a pending rollback, in which peers have seen this disk at a later position. The
    /// replicas have lost votes and entries, so they must not vote until they are re-added.
    pub(super) async fn handle_rollback(&self) -> Result<(), ControlError> {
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
                    return Err(ControlError::RevokeVotes(reason));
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
}

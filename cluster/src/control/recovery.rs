//! Recovery from a disk rollback and from permanent quorum loss.

use std::collections::BTreeSet;

use futures::future::join_all;
use jindou_core::{
    effect::Place,
    id::{NodeId, ShardId, SlotId},
    request::{Reply, Request, Target},
};

use super::bootstrap::old_copy;
use super::{
    Control, LOOK_MAX,
    message::{ControlRequest, ControlResponse, Recovered},
    metadata::node_keys,
    node_record::Recovering,
    positions::start_of,
};
use crate::{CLUSTER_SLOT, placement};

impl Control {
    /// Sends a request to every local shard.
    pub(super) async fn ask_shards(&self, request: ControlRequest) -> Vec<ControlResponse> {
        let own = self.settings().node;
        let shards = (0..self.settings().shard_count).map(|shard| Place::Shard(ShardId(shard)));
        join_all(shards.map(|shard| self.ask(own, shard, request.clone(), LOOK_MAX))).await
    }

    /// Updates the node record. Runs periodically on the first shard.
    ///
    /// # Errors
    /// The node must exit and must not restart on this data directory.
    pub(super) async fn tend_record(&self) -> Result<(), String> {
        let own = self.settings().node;
        let (was_alone_in, was_format) = self.record(|record| (record.alone_in, record.format));
        let (alone_in, removed, knows_others, format) = self.metadata().read(|metadata| {
            let knows_others = metadata.nodes.keys().any(|node| *node != own);
            let alone_in = if metadata.is_stored {
                Some(metadata.cluster_id).filter(|_| !knows_others && !self.admits())
            } else {
                was_alone_in
            };
            let removed: Vec<u64> = metadata.removed.iter().map(|node| node.0).collect();
            (alone_in, removed, knows_others, metadata.format.max(was_format))
        });
        if knows_others {
            // If they leave, this becomes a single-node cluster again.
            self.0.admits.set(false);
        }
        if self.host().positions().ahead() != 0 && alone_in.is_some() {
            let ahead = self.host().positions().ahead_by();
            return Err(old_copy(ahead));
        }
        if let Err(reason) = self.begin_anew_if_gone_back().await {
            tracing::warn!(%reason, "failed to handle data directory rollback");
        }
        let is_news = self.record(|record| {
            record.alone_in != alone_in || record.removed != removed || record.format != format
        });
        if is_news {
            self.keep(|record| {
                // Another node may have been admitted since the metadata was read.
                record.alone_in = alone_in.filter(|_| !self.admits());
                (record.removed, record.format) = (removed, format);
            })
            .await;
        }
        self.track_confirmation().await;
        self.forget_beginnings().await;
        self.note_positions().await;
        if let Err(reason) = self.renew_id_times().await {
            tracing::warn!(%reason, "failed to renew message ID reservation; IDs will lag the clock");
        }
        Ok(())
    }

    /// Clears bootstrap, join and recovery state from the record once the metadata group has it.
    /// The metadata must be fsynced first: peers would reject a node that lost the cluster secret
    /// in a crash.
    async fn forget_beginnings(&self) {
        let has_founded =
            self.record(|record| record.founding.is_some()) && self.has_all_groups().await;
        let is_alone = self.metadata().read(|m| m.is_stored && m.pinned_id == 0);
        let is_done = |recovering: &Recovering| recovering.is_done;
        let has_recovered =
            is_alone && self.record(|record| record.recovering.as_ref().is_some_and(is_done));
        let is_in = self.metadata().read(|m| m.is_stored && m.expected_id == 0);
        let has_joined = is_in && self.record(|record| record.joined.is_some());
        if (has_founded || has_recovered || has_joined) && self.groups().sync_state().await.is_ok()
        {
            self.keep(|record| {
                record.founding.take_if(|_| has_founded);
                record.recovering.take_if(|_| has_recovered);
                record.joined.take_if(|_| has_joined);
            })
            .await;
        }
    }

    /// Persists the peers' disk positions.
    pub(super) async fn note_positions(&self) {
        let positions = self.host().positions();
        let (seen, spans) = (self.record(|record| positions.news(&record.seen)), positions.spans());
        if seen.is_some() || self.record(|record| record.spans != spans) {
            self.keep(|record| {
                record.seen.extend(seen.unwrap_or_default());
                record.spans = spans;
            })
            .await;
        }
    }

    /// Whether all local groups of a new cluster are on disk and have an entry from a leader.
    async fn has_all_groups(&self) -> bool {
        let Some(founding) = self.record(|record| record.founding.clone()) else { return true };
        let own = self.settings();
        let ids: Vec<NodeId> = founding.nodes.iter().map(|(node, _)| NodeId(*node)).collect();
        let is_ours = |slot: &SlotId| {
            placement::replicas(*slot, &ids, founding.replica_count).contains(&own.node)
        };
        let has_begun = |reports: &[super::message::GroupReport], slot: SlotId| {
            reports.iter().any(|group| group.slot == slot.0 && group.last > 0)
        };
        let Some((_, seen)) = self.look_at(own.node).await else { return false };
        (0..own.slot_count).map(SlotId).filter(is_ours).all(|slot| has_begun(&seen.groups, slot))
            && has_begun(&seen.groups, CLUSTER_SLOT)
            && self.metadata().read(|metadata| metadata.is_stored)
    }

    /// Handles a pending rollback, in which peers have seen this disk at a later position. The
    /// replicas have lost votes and entries, so they must not vote until they are re-added.
    pub(super) async fn begin_anew_if_gone_back(&self) -> Result<(), String> {
        let positions = self.host().positions().clone();
        let (own, ahead) = (positions.own(), positions.ahead());
        if ahead == 0 {
            return Ok(());
        }
        let lives = positions.begin_anew();
        let own_groups = self.look_at(self.settings().node).await;
        if own_groups.is_none_or(|(_, seen)| !seen.groups.is_empty()) {
            tracing::warn!(position = own, seen_by_peers = ahead, "data directory rollback detected: an old copy was restored or fsynced writes were lost; replicas will not vote until a quorum re-adds them automatically");
            // Persisted first, so that a restart resumes the handling.
            self.keep_record(|record| (record.gone_back, record.founding) = (ahead, None)).await?;
            for response in self.ask_shards(ControlRequest::Distrust).await {
                if let ControlResponse::Failed { reason, .. } = response {
                    return Err(format!("failed to revoke a replica's vote: {reason}"));
                }
            }
        }
        let (after_ms, until_ms) = self.skip_used_id_times().await?;
        self.ask_shards(ControlRequest::IdTimes { after_ms, until_ms }).await;
        let lineage = self.random_u32()?;
        self.keep_record(|record| {
            (record.lives, record.gone_back, record.founding) = (lives, 0, None);
            record.lineage = Some(lineage);
        })
        .await?;
        self.start_run(start_of(lives))?;
        positions.set_lives(lives);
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
                missing = self.outlook().await;
                if missing.is_none() {
                    break;
                }
                // Requests on recently closed links fail immediately.
                self.pause(LOOK_MAX).await;
            }
            let Some(missing) = missing else {
                return ControlResponse::refuse(
                    "recovery is not needed: every Raft group on this node has a quorum. Use `jindou cluster remove` for a node that will not return",
                );
            };
            tracing::warn!(reason = %missing, "forcing recovery as a single-node cluster");
            if let Err(reason) = self.begin_recovery().await {
                return ControlResponse::later(reason);
            }
        }
        match self.finish_recovery().await {
            Ok(Some(found)) => ControlResponse::Recovered(found),
            Ok(None) => ControlResponse::later("this node has already been recovered as a single-node cluster"),
            Err(reason) => ControlResponse::later(reason),
        }
    }

    /// Records which replicas exist, and closes the links to the old cluster.
    async fn begin_recovery(&self) -> Result<(), String> {
        let own = self.settings();
        let (_, seen) = self.look_at(own.node).await.ok_or("failed to read the local node's status")?;
        let mut found = Recovered::default();
        for slot in (0..own.slot_count).chain([CLUSTER_SLOT.0]) {
            let group = seen.groups.iter().find(|group| group.slot == slot);
            match group.filter(|group| group.last.max(group.applied) > 0) {
                Some(group) => {
                    found.kept.push(slot);
                    found.doubtful.extend(group.non_voting.then_some(slot));
                }
                None => found.lost.push(slot),
            }
        }
        let drawn = self.host().draw()?;
        let cluster_id = drawn.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes).max(1));
        let recovering = Recovering { cluster_id, found, is_done: false };
        self.keep_record(|record| (record.recovering, record.joined) = (Some(recovering), None))
            .await?;
        self.metadata().pin(cluster_id, own.node);
        self.follow_metadata();
        self.host().positions().set_unconfirmed(BTreeSet::new());
        Ok(())
    }

    /// Makes this node the only member of every group. Returns the report, or `None` if no recovery
    /// is pending.
    pub(super) async fn finish_recovery(&self) -> Result<Option<Recovered>, String> {
        let recovering = self.record(|record| record.recovering.clone());
        let Some(recovering) = recovering.filter(|recovering| !recovering.is_done) else {
            return Ok(None);
        };
        for response in self.ask_shards(ControlRequest::RecoverShard).await {
            if let ControlResponse::Failed { reason, .. } = response {
                return Err(reason);
            }
        }
        let found = recovering.found.clone();
        let done = Recovering { is_done: true, ..recovering };
        self.keep_record(|record| record.recovering = Some(done)).await?;
        tracing::warn!(recovered_groups = found.kept.len(), possibly_incomplete = %named(&found.doubtful), lost = %named(&found.lost), "recovered as a single-node cluster; lost Raft groups restart empty");
        Ok(Some(found))
    }

    /// Recovers this shard's groups.
    pub(super) async fn recover_shard(&self) -> ControlResponse {
        let own = self.settings();
        let is_own = |slot: &SlotId| self.shard_of(*slot) == self.host().shard();
        let slots = (0..own.slot_count).map(SlotId).chain([CLUSTER_SLOT]).filter(is_own);
        for slot in slots {
            let alone = self.groups().stand_alone(slot, own.addr.clone().unwrap_or_default());
            if let Err(error) = alone.await {
                return ControlResponse::later(error.to_string());
            }
        }
        ControlResponse::Done
    }

    /// The other nodes that the metadata group still lists.
    pub(super) async fn others_in_metadata(&self) -> Result<Vec<NodeId>, String> {
        let request = Request::ReadClusterKeys { prefix: String::new() };
        match self.request(Target::Slot(CLUSTER_SLOT), request).await {
            Reply::ClusterKeys(keys) => {
                let nodes = node_keys(keys.iter().map(|(key, _)| key.as_str()));
                Ok(nodes.filter(|node| *node != self.settings().node).collect())
            }
            Reply::Failed(failure) => Err(failure.to_string()),
            _ => Err("unexpected reply from the shard".to_owned()),
        }
    }

    pub(super) async fn keep(&self, change: impl FnOnce(&mut super::node_record::NodeRecord)) {
        if let Err(reason) = self.keep_record(change).await {
            tracing::warn!(%reason, "failed to write the node record");
        }
    }
}

/// Formats Raft group IDs for a log line.
fn named(slots: &[u16]) -> String {
    let name = |slot: &u16| match SlotId(*slot) {
        CLUSTER_SLOT => "metadata".to_owned(),
        SlotId(slot) => slot.to_string(),
    };
    let names: Vec<_> = slots.iter().map(name).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

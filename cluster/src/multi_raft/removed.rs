//! Deletes the data of replicas that were removed from this node. They receive no more entries, so
//! they would keep content that their group removes later.
//!
//! The vote stays, and the replica may not vote until it is added again, like one that started
//! empty. That makes the deletion safe even if the replica was closed on outdated information.

use std::{io, sync::Arc, time::Duration};

use jindou_core::model::id::RaftGroupId;
use jindou_storage::{Outcome, Storage, empty_snapshot};
use openraft::AsyncRuntime as _;

use crate::{
    METADATA_GROUP, Runtime,
    adapter::{log_store::LogCore, storage_client::unexpected},
    group::{run_now, voting::VotingState},
    multi_raft::Groups,
    types::{GroupId, RaftLogId, no_vote, to_raft},
};

/// The delay is this many times shorter while a purge waits for the replica's log.
const PURGE_DIVISOR: u32 = 32;
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Groups {
    /// Starts deleting a replica that was removed `delay` ago, if its group and the metadata
    /// group are available; otherwise a forced recovery may need the data. Call it periodically. Does
    /// nothing in a cluster that has never removed content.
    pub fn delete_removed_replicas(
        &self,
        storage: &Arc<Storage>,
        delay: Duration,
        is_available: impl Fn(RaftGroupId) -> bool,
    ) {
        let removed = storage.removed_replicas();
        // Being open is not enough: a restart opens every stored replica.
        removed.remove_if(|id| self.group(id).is_some_and(|group| group.has_met_leader()));
        if !storage.is_purge_enabled() {
            return;
        }
        let mut due = self.0.registry.closed();
        due.retain(|id| {
            let is_awaited = self.0.storage.log.purge_target(id.0).is_some();
            let delay = if is_awaited { delay / PURGE_DIVISOR } else { delay };
            id.raft_group() != METADATA_GROUP
                && removed.insert(id.raft_group()) >= delay
                && is_available(id.raft_group())
                && is_available(METADATA_GROUP)
        });
        let Some(&id) = due.first() else { return };
        let (groups, storage) = (self.clone(), storage.clone());
        run_now(async move {
            let Some(_busy) = groups.0.registry.begin_open(id) else { return };
            match groups.delete_replica(id, &storage).await {
                Ok(()) => storage.removed_replicas().remove_if(|it| it == id.raft_group()),
                Err(error) => {
                    tracing::warn!(group = %id, %error, "failed to delete removed replica; retrying");
                    groups.0.registry.note_closed(id);
                    Runtime::sleep(RETRY_DELAY).await;
                }
            }
        });
    }

    /// A closed replica's log, and its last entry in the log or the state.
    pub(super) async fn load_closed(
        &self,
        id: GroupId,
    ) -> io::Result<(LogCore, Option<RaftLogId>)> {
        let (client, raft_group) = (&self.0.storage, id.raft_group());
        let log = client.request(|to, done| to.log.load(id.0, 0, done));
        let state = client.request(|to, done| to.state.open_raft_group(raft_group, done));
        let (log, state) =
            (log.await.map_err(io::Error::other)?, state.await.map_err(io::Error::other)?);
        let (Outcome::Log(stored), Outcome::RaftGroup(state)) = (&log, &state) else {
            return Err(unexpected(&log));
        };
        let log = LogCore::restore(stored)?;
        let last = log.last().max(state.rows.applied.map(to_raft));
        Ok((log, last))
    }

    /// Each step leaves a replica that can be opened.
    async fn delete_replica(&self, id: GroupId, storage: &Storage) -> io::Result<()> {
        let (client, raft_group) = (&self.0.storage, id.raft_group());
        let (log, Some(_)) = self.load_closed(id).await? else { return Ok(()) };
        let vote = log.vote().unwrap_or_else(no_vote);
        self.save_vote(id, &vote, VotingState::BLANK).await.map_err(io::Error::other)?;
        let steps = async {
            client.request(|_, done| storage.reset_log(id.0, done)).await?;
            client.request(|to, done| to.state.install_begin(raft_group, done)).await?;
            let chunk = empty_snapshot(raft_group);
            client.request(|to, done| to.state.install_chunk(raft_group, chunk, done)).await?;
            client.request(|to, done| to.state.install_end(raft_group, done)).await
        };
        steps.await.map_err(io::Error::other)?;
        tracing::info!(raft_group = raft_group.0, "deleted the data of a removed replica");
        Ok(())
    }
}

//! Pauses replication to a node that is running out of disk space (docs/operate/disk-space.md). Its replicas keep voting and
//! following their leaders, but store no entries or snapshots: to Raft these are lost messages. The metadata group is exempt.

use std::{rc::Rc, time::Duration};

use openraft::{AsyncRuntime as _, raft::AppendEntriesRequest};

use crate::{
    METADATA_GROUP, Runtime,
    codec::frame::RaftResponse,
    group::{Group, inbound::error::FrameError},
    multi_raft::Groups,
    types::TypeConfig,
};

/// Leaders resend what was rejected, so the rejection is delayed. Less than their response timeout.
const REJECTION_DELAY: Duration = Duration::from_secs(1);

impl Groups {
    /// Pauses or resumes replication to this shard.
    pub fn set_replication_paused(&self, is_paused: bool) {
        self.0.eligibility.set_replication_paused(is_paused);
    }

    /// Transfers the leadership of paused groups. Call it periodically: a paused replica can still win an election.
    pub async fn transfer_paused_leadership(&self) {
        let mut led: Vec<Rc<Group>> = self.0.registry.all();
        led.retain(|group| group.is_paused() && group.is_leader() && !group.is_sole_voter());
        self.transfer_leadership_of(&led).await;
    }
}

impl Group {
    pub(crate) fn is_paused(&self) -> bool {
        self.eligibility.is_replication_paused() && self.shared.raft_group != METADATA_GROUP
    }

    /// Treats an append as a heartbeat, and never acknowledges its entries.
    pub(crate) async fn append_while_paused(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<RaftResponse, FrameError> {
        request.entries.clear();
        request.leader_commit = request.leader_commit.min(request.prev_log_id);
        let response = self.raft().append_entries(request).await;
        let response: RaftResponse = response?.into();
        if matches!(response, RaftResponse::HigherVote(_)) {
            return Ok(response);
        }
        reject().await
    }
}

pub(crate) async fn reject() -> Result<RaftResponse, FrameError> {
    Runtime::sleep(REJECTION_DELAY).await;
    Err(FrameError::ReplicationPaused)
}

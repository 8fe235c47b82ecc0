//! Replica verification and fork handling for the HTTP API.

use jindou_api::Verification;
use jindou_cluster::control::{message::ControlResponse, verify::failure};
use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{ClusterAdmin, error::AdminError};

impl ClusterAdmin {
    /// Compares the replicas of a Raft group; `None`: still in progress.
    pub(in crate::node) async fn verify(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<Option<Verification>, AdminError> {
        match self.control.verify(raft_group).await {
            ControlResponse::Pending => Ok(None),
            ControlResponse::Verified { index, hashes } => {
                let hashes = hashes.into_iter().map(|(node, hash)| (NodeId(node), hash)).collect();
                Ok(Some(Verification { index, hashes }))
            }
            other => Err(AdminError::Rejected(failure(other))),
        }
    }

    pub(in crate::node) fn diverged_members(&self) -> Vec<NodeId> {
        self.control.diverged_members()
    }

    pub(in crate::node) fn content_epoch(&self) -> u64 {
        self.control.metadata().content_epoch()
    }
}

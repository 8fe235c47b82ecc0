//! Receives and installs a snapshot from the leader.

use bytes::Bytes;
use jindou_storage::Outcome;
use openraft::async_runtime::watch::WatchReceiver;

use crate::{
    adapter::state_machine::SnapshotData,
    codec::frame::{RaftResponse, check_membership, is_plausible},
    group::{
        Group,
        inbound::error::FrameError,
        shared::{IncomingSnapshot, SnapshotId},
    },
    types::{RaftLogId, Snapshot, SnapshotMeta, StoredMembership, Vote},
};

impl Group {
    /// Two different committed entries cannot share an index; openraft would panic.
    fn ensure_snapshot_consistent(&self, meta: &SnapshotMeta) -> Result<(), FrameError> {
        let committed = self.raft().data_metrics().borrow_watched().local_committed;
        let index = |log_id: Option<RaftLogId>| log_id.map(|log_id| log_id.index);
        let last = meta.last_log_id;
        if last > committed && index(last) <= index(committed) {
            return Err(FrameError::SnapshotDiverged(Box::new(meta.clone())));
        }
        Ok(())
    }

    pub(super) async fn begin_snapshot(
        &self,
        vote: Vote,
        transfer: SnapshotId,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, FrameError> {
        self.storage.snapshot_gate.acquire(self.shared.group).await?;
        let begun = self.begin_snapshot_with_permit(vote, transfer, meta).await;
        if !matches!(begun, Ok(RaftResponse::Accepted)) {
            self.clear_incoming_snapshot(transfer);
        }
        begun
    }

    async fn begin_snapshot_with_permit(
        &self,
        vote: Vote,
        transfer: SnapshotId,
        meta: SnapshotMeta,
    ) -> Result<RaftResponse, FrameError> {
        let own: Vote = self.raft().server_metrics().borrow_watched().vote;
        if own > vote {
            return Ok(RaftResponse::Installed(own.into()));
        }
        self.ensure_snapshot_consistent(&meta)?;
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            if incoming.as_ref().is_some_and(|i| i.installing) {
                return Err(FrameError::SnapshotInstalling);
            }
            *incoming = Some(IncomingSnapshot { transfer, vote, meta, next: 0, installing: false });
        }
        let raft_group = self.shared.raft_group;
        self.storage.request(|storage, done| storage.state.install_begin(raft_group, done)).await?;
        Ok(RaftResponse::Accepted)
    }

    pub(super) async fn receive_chunk(
        &self,
        transfer: SnapshotId,
        number: u64,
        chunk: Bytes,
    ) -> Result<RaftResponse, FrameError> {
        {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == number && !i.installing)
                .ok_or(FrameError::UnexpectedChunk)?;
            self.storage.snapshot_gate.renew(self.shared.group)?;
            incoming.next += 1;
        }
        let raft_group = self.shared.raft_group;
        let taken = self
            .storage
            .request(|storage, done| storage.state.install_chunk(raft_group, chunk, done))
            .await;
        match taken {
            Ok(Outcome::Done) => Ok(RaftResponse::Accepted),
            Ok(other) => Err(FrameError::UnexpectedOutcome(Box::new(other))),
            Err(error) => {
                self.clear_incoming_snapshot(transfer);
                Err(error.into())
            }
        }
    }

    pub(super) async fn end_snapshot(
        &self,
        transfer: SnapshotId,
        count: u64,
    ) -> Result<RaftResponse, FrameError> {
        let incoming = self.shared.incoming.borrow().as_ref().map(|i| i.meta.clone());
        if let Some(meta) = incoming {
            self.ensure_snapshot_consistent(&meta)?;
        }
        let (vote, meta) = {
            let mut incoming = self.shared.incoming.borrow_mut();
            let incoming = incoming
                .as_mut()
                .filter(|i| i.transfer == transfer && i.next == count && !i.installing)
                .ok_or(FrameError::UnexpectedSnapshotEnd)?;
            self.storage.snapshot_gate.install(self.shared.group)?;
            incoming.installing = true;
            (incoming.vote, incoming.meta.clone())
        };
        let membership = meta.last_membership.clone();
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Staged(transfer) };
        let response = self.raft().install_full_snapshot(vote, snapshot).await;
        self.clear_incoming_snapshot(transfer);
        if response.is_ok() {
            let index = membership.log_id().map_or(0, |set_at| set_at.index);
            let voting = self.log.borrow().voting();
            self.set_voting(voting.on_membership(self.shared.node, index, membership.membership()));
        }
        Ok(RaftResponse::Installed(response?.vote.into()))
    }

    fn clear_incoming_snapshot(&self, transfer: SnapshotId) {
        self.shared.incoming.borrow_mut().take_if(|incoming| incoming.transfer == transfer);
        if self.shared.incoming.borrow().is_none() {
            self.storage.snapshot_gate.release(self.shared.group);
        }
    }
}

/// Rejects impossible snapshot metadata as a peer error. openraft would treat it as an invariant
/// violation and panic.
pub(super) fn check_meta(vote: &Vote, meta: &SnapshotMeta) -> Result<(), FrameError> {
    let last: RaftLogId = meta.last_log_id.ok_or(FrameError::SnapshotEmpty)?;
    let membership: &StoredMembership = &meta.last_membership;
    let membership_fits = membership.log_id().is_none_or(|set_at| set_at <= last);
    if !is_plausible(&last, vote) || !membership_fits {
        return Err(FrameError::SnapshotInvalid(*vote, Box::new(meta.clone())));
    }
    check_membership(membership.membership()).map_err(FrameError::from)
}

//! Stops a replica from applying entries for a moment, so that its state can be hashed at a chosen log index.
//!
//! The barrier is lifted as soon as the storage thread has the request, since the hash reads a snapshot. It also expires,
//! so a coordinator that dies cannot stall the replica.

use std::{io, time::Duration};

use jindou_core::model::id::RaftGroupId;
use jindou_storage::{Outcome, StorageError};
use openraft::{AsyncRuntime as _, Instant as _};

use crate::{
    Runtime,
    adapter::{runtime::Instant, storage_client::unexpected},
    group::shared::GroupShared,
    multi_raft::Groups,
};

/// How long a paused replica waits for the index.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it may then take to reach that index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// No entry after `index` is applied before `expires`.
#[derive(Clone, Copy)]
pub(crate) struct Barrier {
    index: u64,
    expires: Instant,
}

impl GroupShared {
    /// Waits until the entry at `index` may be applied.
    pub(crate) async fn pass_barrier(&self, index: u64) {
        while let Some(barrier) = self.barrier.get().filter(|barrier| index > barrier.index) {
            if self.is_closed() || Instant::now() >= barrier.expires {
                return self.barrier.set(None);
            }
            Runtime::sleep(POLL_INTERVAL).await;
        }
    }
}

/// A replica's state could not be hashed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HashError {
    #[error("the node has no replica of the Raft group")]
    NoReplica,
    #[error("the replica is being replaced")]
    Replaced,
    #[error("the replica is at index {actual}, not {expected}")]
    WrongIndex { actual: u64, expected: u64 },
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    UnexpectedOutcome(#[from] io::Error),
}

impl Groups {
    /// Pauses applying. Returns the lowest index at which the replica can still be hashed.
    pub(crate) fn pause_apply(&self, raft_group: RaftGroupId) -> Result<u64, HashError> {
        let shared = &self.group(raft_group).ok_or(HashError::NoReplica)?.shared;
        let index = shared.last_dispatched();
        shared.barrier.set(Some(Barrier { index, expires: Instant::now() + PAUSE_TIMEOUT }));
        Ok(index)
    }

    /// Applies up to `index`, hashes that state and resumes applying.
    pub(crate) async fn hash_at(
        &self,
        raft_group: RaftGroupId,
        index: u64,
    ) -> Result<u128, HashError> {
        let shared = self.group(raft_group).ok_or(HashError::NoReplica)?.shared.clone();
        let expires = Instant::now() + CATCH_UP_TIMEOUT;
        shared.barrier.set(Some(Barrier { index, expires }));
        let applied = || shared.applied().map(|applied| applied.index);
        while applied() < Some(index) && Instant::now() < expires {
            Runtime::sleep(POLL_INTERVAL).await;
        }
        // Nothing is awaited between here and the request.
        shared.barrier.set(None);
        let is_replaced = shared.incoming.borrow().as_ref().is_some_and(|it| it.installing);
        if is_replaced || shared.is_closed() {
            return Err(HashError::Replaced);
        }
        if applied() != Some(index) || shared.last_dispatched() != index {
            return Err(HashError::WrongIndex {
                actual: shared.last_dispatched(),
                expected: index,
            });
        }
        self.hash_now(raft_group).await
    }

    /// Hashes the currently applied state.
    pub(crate) async fn hash_now(&self, raft_group: RaftGroupId) -> Result<u128, HashError> {
        match self.0.storage.request(|storage, done| storage.state.hash(raft_group, done)).await {
            Ok(Outcome::Hash(hash)) => Ok(hash),
            Ok(other) => Err(unexpected(&other).into()),
            Err(error) => Err(error.into()),
        }
    }
}

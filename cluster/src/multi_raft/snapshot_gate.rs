//! Limits a shard to one incoming snapshot at a time.
//!
//! openraft neither votes nor appends while installing a snapshot, and the state store installs one
//! at a time. With concurrent snapshots, all of their groups would lack this node's vote until the
//! last one finished.

use std::{cell::RefCell, time::Duration};

use futures::channel::oneshot;
use openraft::{AsyncRuntime, Instant as _};

use crate::{
    Runtime, adapter::runtime::Instant, group::inbound::error::FrameError, types::GroupId,
};

/// A sender that is idle for this long loses its permit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a sender waits for the permit; less than its response timeout. It then retries with a
/// newer snapshot.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// A group's permission to receive a snapshot.
struct Permit {
    group: GroupId,
    /// When it expires unless more data arrives; `None` during installation.
    until: Option<Instant>,
}

/// Grants the permit to one of a shard's groups at a time.
pub(crate) struct SnapshotGate {
    current: RefCell<Option<Permit>>,
    /// Tasks waiting for the permit.
    waiting: RefCell<Vec<oneshot::Sender<()>>>,
}

impl Default for SnapshotGate {
    fn default() -> Self {
        Self { current: RefCell::new(None), waiting: RefCell::default() }
    }
}

impl SnapshotGate {
    /// Waits for the permit and assigns it to a group.
    pub(crate) async fn acquire(&self, group: GroupId) -> Result<(), FrameError> {
        let deadline = Instant::now() + ACQUIRE_TIMEOUT;
        loop {
            let now = Instant::now();
            let busy_until = match &*self.current.borrow() {
                Some(Permit { until: None, .. }) => Some(deadline),
                Some(permit) if permit.group != group => permit.until.filter(|until| *until > now),
                Some(_) | None => None,
            };
            let Some(busy_until) = busy_until else {
                self.current.replace(Some(Permit { group, until: Some(now + IDLE_TIMEOUT) }));
                return Ok(());
            };
            if now >= deadline {
                return Err(FrameError::SnapshotGateBusy);
            }
            Runtime::select2(self.released(), Runtime::sleep_until(busy_until.min(deadline))).await;
        }
    }

    fn released(&self) -> oneshot::Receiver<()> {
        let (sender, ended) = oneshot::channel();
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|sender| !sender.is_canceled());
        waiting.push(sender);
        ended
    }

    /// Extends the permit when a chunk arrives.
    pub(crate) fn renew(&self, group: GroupId) -> Result<(), FrameError> {
        self.set(group, Some(Instant::now() + IDLE_TIMEOUT))
    }

    /// Holds the permit for the duration of the installation.
    pub(crate) fn install(&self, group: GroupId) -> Result<(), FrameError> {
        self.set(group, None)
    }

    fn set(&self, group: GroupId, until: Option<Instant>) -> Result<(), FrameError> {
        match &mut *self.current.borrow_mut() {
            Some(permit) if permit.group == group => {
                permit.until = until;
                Ok(())
            }
            Some(_) | None => Err(FrameError::SnapshotPermitLost),
        }
    }

    /// Releases the permit if this group holds it.
    pub(crate) fn release(&self, group: GroupId) {
        let left = self.current.borrow_mut().take_if(|permit| permit.group == group);
        if left.is_some() {
            for sender in self.waiting.take() {
                let _ = sender.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::future::Future;

    use futures::{FutureExt as _, future::join};
    use jindou_core::model::id::RaftGroupId;

    use super::*;

    fn run(test: impl AsyncFnOnce(&SnapshotGate, GroupId, GroupId)) {
        let gate = SnapshotGate::default();
        let [a, b] = [1, 2].map(|raft_group| GroupId::of(RaftGroupId(raft_group)));
        Runtime::new(1).block_on(test(&gate, a, b));
    }

    fn is_pending(taking: &mut (impl Future + Unpin)) -> bool {
        taking.now_or_never().is_none()
    }

    #[test]
    fn permit_passes_to_next_group_after_install() {
        run(async |gate, a, b| {
            gate.acquire(a).await.unwrap();
            // The sender restarts the transfer.
            gate.acquire(a).await.unwrap();
            let mut next = Box::pin(gate.acquire(b));
            assert!(is_pending(&mut next));
            gate.renew(a).unwrap();
            gate.install(a).unwrap();
            gate.release(b);
            assert!(is_pending(&mut next));
            let (taken, ()) = join(next, async { gate.release(a) }).await;
            taken.unwrap();
            assert!(gate.renew(a).is_err() && gate.renew(b).is_ok());
        });
    }

    #[test]
    fn idle_sender_loses_its_permit() {
        run(async |gate, a, b| {
            gate.acquire(a).await.unwrap();
            gate.set(a, Some(<Runtime as AsyncRuntime>::Instant::now())).unwrap();
            gate.acquire(b).await.unwrap();
            assert!(gate.install(a).is_err() && gate.install(b).is_ok());
        });
    }
}

//! Limits a shard to one incoming snapshot at a time.
//!
//! openraft neither votes nor appends while installing a snapshot, and the state store installs one
//! at a time. With concurrent snapshots, all of their groups would lack this node's vote until the
//! last one finished.

use std::{cell::RefCell, time::Duration};

use futures::channel::oneshot;
use openraft::{AsyncRuntime, Instant as _};

use crate::{Runtime, runtime::Instant, types::GroupId};

/// A sender that is idle for this long loses its permit.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a sender waits for the permit; less than its response timeout. It then retries with a
/// newer snapshot.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A group's permission to receive a snapshot.
struct Turn {
    group: GroupId,
    /// When it expires unless more data arrives; `None` during installation.
    until: Option<Instant>,
}

/// Grants the permit to one of a shard's groups at a time.
pub(crate) struct Turns {
    current: RefCell<Option<Turn>>,
    /// Tasks waiting for the permit.
    waiting: RefCell<Vec<oneshot::Sender<()>>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { current: RefCell::new(None), waiting: RefCell::default() }
    }
}

impl Turns {
    /// Waits for the permit and assigns it to a group.
    pub(crate) async fn take(&self, group: GroupId) -> Result<(), String> {
        let give_up_at = Instant::now() + WAIT_MAX;
        loop {
            let now = Instant::now();
            let busy_until = match &*self.current.borrow() {
                Some(Turn { until: None, .. }) => Some(give_up_at),
                Some(turn) if turn.group != group => turn.until.filter(|until| *until > now),
                Some(_) | None => None,
            };
            let Some(busy_until) = busy_until else {
                self.current.replace(Some(Turn { group, until: Some(now + SILENCE_MAX) }));
                return Ok(());
            };
            if now >= give_up_at {
                return Err("this shard is busy with another snapshot".into());
            }
            Runtime::select2(self.end_of_turn(), Runtime::sleep_until(busy_until.min(give_up_at)))
                .await;
        }
    }

    fn end_of_turn(&self) -> oneshot::Receiver<()> {
        let (sender, ended) = oneshot::channel();
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|sender| !sender.is_canceled());
        waiting.push(sender);
        ended
    }

    /// Extends the permit when a chunk arrives.
    pub(crate) fn go_on(&self, group: GroupId) -> Result<(), String> {
        self.set(group, Some(Instant::now() + SILENCE_MAX))
    }

    /// Holds the permit for the duration of the installation.
    pub(crate) fn install(&self, group: GroupId) -> Result<(), String> {
        self.set(group, None)
    }

    fn set(&self, group: GroupId, until: Option<Instant>) -> Result<(), String> {
        match &mut *self.current.borrow_mut() {
            Some(turn) if turn.group == group => {
                turn.until = until;
                Ok(())
            }
            Some(_) | None => Err("snapshot transfer timed out and another Raft group took its place".into()),
        }
    }

    /// Releases the permit if this group holds it.
    pub(crate) fn leave(&self, group: GroupId) {
        let left = self.current.borrow_mut().take_if(|turn| turn.group == group);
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
    use jindou_core::id::SlotId;

    use super::*;

    fn run(test: impl AsyncFnOnce(&Turns, GroupId, GroupId)) {
        let turns = Turns::default();
        let [a, b] = [1, 2].map(|slot| GroupId::of(SlotId(slot)));
        Runtime::new(1).block_on(test(&turns, a, b));
    }

    fn waits(taking: &mut (impl Future + Unpin)) -> bool {
        taking.now_or_never().is_none()
    }

    #[test]
    fn the_next_group_gets_its_turn_as_soon_as_the_one_before_has_its_rows() {
        run(async |turns, a, b| {
            turns.take(a).await.unwrap();
            // The sender restarts the transfer.
            turns.take(a).await.unwrap();
            let mut next = Box::pin(turns.take(b));
            assert!(waits(&mut next));
            turns.go_on(a).unwrap();
            turns.install(a).unwrap();
            turns.leave(b);
            assert!(waits(&mut next));
            let (taken, ()) = join(next, async { turns.leave(a) }).await;
            taken.unwrap();
            assert!(turns.go_on(a).is_err() && turns.go_on(b).is_ok());
        });
    }

    #[test]
    fn a_sender_that_is_silent_loses_its_turn() {
        run(async |turns, a, b| {
            turns.take(a).await.unwrap();
            turns.set(a, Some(<Runtime as AsyncRuntime>::Instant::now())).unwrap();
            turns.take(b).await.unwrap();
            assert!(turns.install(a).is_err() && turns.install(b).is_ok());
        });
    }
}

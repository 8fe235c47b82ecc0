//! The event loop's timer.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    task::Poll,
};

use monoio::time::Sleep;

use crate::runtime::{handle::Handle, notify::Notify};

/// A single timer for the earliest deadline. It is never postponed: firing early is cheaper than
/// rearming every turn.
#[derive(Default)]
pub(super) struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
    armed_ms: Option<u64>,
}

impl Timer {
    pub(super) fn arm(&mut self, deadline_ms: Option<u64>, handle: &Handle) {
        let Some(deadline_ms) = deadline_ms else {
            return;
        };
        if self.armed_ms.is_some_and(|armed| armed <= deadline_ms) {
            return;
        }
        self.armed_ms = Some(deadline_ms);
        let instant = handle.instant(deadline_ms).into();
        match &mut self.sleep {
            Some(sleep) => sleep.as_mut().reset(instant),
            None => self.sleep = Some(Box::pin(monoio::time::sleep_until(instant))),
        }
    }

    /// Waits for a notification or the timer. Returns whether it had to suspend.
    pub(super) async fn wait(&mut self, notify: &Notify) -> bool {
        let mut has_waited = false;
        poll_fn(|context| {
            let mut poll = notify.poll(context);
            if self.armed_ms.is_some()
                && let Some(sleep) = &mut self.sleep
                && sleep.as_mut().poll(context).is_ready()
            {
                self.armed_ms = None;
                poll = Poll::Ready(());
            }
            has_waited |= poll.is_pending();
            poll
        })
        .await;
        has_waited
    }
}

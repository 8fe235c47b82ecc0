//! Accounts for volatile events, which have no stored row and cannot be resent by the next leader.
//! Their memory is limited, and shutdown waits briefly for them.

use std::{
    sync::{Condvar, Mutex},
    time::Duration,
};

use jindou_core::notice::{Dispatch, WebhookEvent};

/// Maximum bytes of queued volatile events.
const SIZE_MAX: usize = 64 << 20;
/// Approximate overhead per event.
const OVERHEAD: usize = 256;
/// Approximate size per recipient.
const UID_SIZE: usize = 48;

/// The memory budget of queued volatile events.
#[derive(Default)]
pub(crate) struct Unkept {
    size: Mutex<usize>,
    is_less: Condvar,
}

fn size_of(dispatch: &Dispatch) -> usize {
    let size = match &dispatch.what {
        WebhookEvent::Offline { message, uids } => message.payload.len() + UID_SIZE * uids.len(),
        WebhookEvent::Stored(message) => message.payload.len(),
        WebhookEvent::Status(item) => item.len(),
    };
    OVERHEAD + size
}

impl Unkept {
    /// Reserves space for an event; `false` if the budget is exhausted.
    pub(crate) fn add(&self, dispatch: &Dispatch) -> bool {
        let Ok(mut size) = self.size.lock() else { return false };
        let more = *size + size_of(dispatch);
        // A single event may exceed the budget.
        let has_room = *size == 0 || more <= SIZE_MAX;
        if has_room {
            *size = more;
        }
        has_room
    }

    /// Releases the space of a delivered or rejected event.
    pub(crate) fn remove(&self, dispatch: &Dispatch) {
        if let Ok(mut size) = self.size.lock() {
            *size = size.saturating_sub(size_of(dispatch));
        }
        self.is_less.notify_all();
    }

    /// Waits until no event is queued or the timeout expires.
    pub(super) fn wait(&self, time_max: Duration) {
        if let Ok(size) = self.size.lock() {
            let _ = self.is_less.wait_timeout_while(size, time_max, |size| *size > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::Ordering};

    use super::super::{
        Queues, Wanted, Webhooks,
        testing::{desk, event, message_of},
    };
    use super::*;
    use jindou_core::notice::tell;

    /// Webhooks whose msg.offline queue has no worker.
    fn stuck() -> (Webhooks, flume::Receiver<Dispatch>) {
        let (offline, queue) = flume::unbounded();
        let (notify, _) = flume::unbounded();
        let (status, _) = flume::unbounded();
        let queues = Some(Arc::new(Queues { notify, agents: None, offline, status }));
        (
            Webhooks {
                queues,
                wanted: Wanted { tells: tell::ALL, status: true },
                feed: Arc::default(),
                desk: desk(1),
                taken: Arc::default(),
                unread: None,
            },
            queue,
        )
    }

    #[test]
    fn what_no_row_remembers_waits_within_a_bound() {
        let (webhooks, queue) = stuck();
        let message = Arc::new(message_of(1, (1 << 20) - OVERHEAD - UID_SIZE));
        let event = |number| {
            let (message, uids) = (message.clone(), vec!["u".into()]);
            event(number, WebhookEvent::Offline { message, uids })
        };
        let given_up = || webhooks.desk.health.webhooks.given_up.load(Ordering::Relaxed);
        for _ in 0..100 {
            webhooks.dispatch(event(u64::MAX));
        }
        assert_eq!((queue.len(), given_up()), (64, 36));
        webhooks.dispatch(event(1));
        assert_eq!((queue.len(), given_up()), (65, 36), "stored events are exempt");
        webhooks.desk.unkept.remove(&event(u64::MAX));
        webhooks.dispatch(event(u64::MAX));
        assert_eq!((queue.len(), given_up()), (66, 36));
    }
}

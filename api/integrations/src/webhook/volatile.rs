//! Accounts for volatile events, which have no stored row and cannot be resent by the next leader.
//! Their memory is limited, and shutdown waits briefly for them.

use std::{
    sync::{Condvar, Mutex},
    time::Duration,
};

use jindou_core::model::webhook_event::{Dispatch, WebhookEvent};

/// Maximum bytes of queued volatile events.
const SIZE_MAX: usize = 64 << 20;
/// Approximate overhead per event.
const OVERHEAD: usize = 256;
/// Approximate size per recipient.
const UID_SIZE: usize = 48;

/// The memory budget of queued volatile events.
#[derive(Default)]
pub struct VolatileBudget {
    size: Mutex<usize>,
    released: Condvar,
}

fn size_of(dispatch: &Dispatch) -> usize {
    let size = match &dispatch.event {
        WebhookEvent::Offline { message, uids } => message.payload.len() + UID_SIZE * uids.len(),
        WebhookEvent::Stored(message) => message.payload.len(),
        WebhookEvent::Status(item) => item.len(),
        WebhookEvent::Changed(record) => record.channel.id.len() + record.event.actor.len(),
    };
    OVERHEAD + size
}

impl VolatileBudget {
    /// Reserves space for an event; `false` if the budget is exhausted.
    pub fn add(&self, dispatch: &Dispatch) -> bool {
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
    pub fn remove(&self, dispatch: &Dispatch) {
        if let Ok(mut size) = self.size.lock() {
            *size = size.saturating_sub(size_of(dispatch));
        }
        self.released.notify_all();
    }

    /// Waits until no event is queued or the timeout expires.
    pub(super) fn wait(&self, timeout: Duration) {
        if let Ok(size) = self.size.lock() {
            let _ = self.released.wait_timeout_while(size, timeout, |size| *size > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::Ordering};

    use jindou_core::model::webhook_event::webhook_flag;

    use super::{
        super::{
            Queues, Subscriptions, Webhooks,
            testing::{event, message_of, tracker},
        },
        *,
    };

    /// Webhooks whose msg.offline queue has no worker.
    fn stuck() -> (Webhooks, flume::Receiver<Dispatch>) {
        let (offline, queue) = flume::unbounded();
        let (notify, _) = flume::unbounded();
        let (status, _) = flume::unbounded();
        let pools = Arc::new([Queues { notify, agents: None, offline, status, changed: None }]);
        (
            Webhooks {
                pools,
                subscriptions: Subscriptions {
                    kinds: webhook_flag::ALL,
                    status: true,
                    changes: false,
                },
                feed: Arc::default(),
                tracker: tracker(1),
                recipients: crate::webhook::Recipients::without_shards(),
            },
            queue,
        )
    }

    #[test]
    fn volatile_events_are_limited() {
        let (webhooks, queue) = stuck();
        let message = Arc::new(message_of(1, (1 << 20) - OVERHEAD - UID_SIZE));
        let event = |number| {
            let (message, uids) = (message.clone(), vec!["u".into()]);
            event(number, WebhookEvent::Offline { message, uids })
        };
        let dropped = || webhooks.tracker.counters.dropped.load(Ordering::Relaxed);
        for _ in 0..100 {
            webhooks.dispatch(event(u64::MAX));
        }
        assert_eq!((queue.len(), dropped()), (64, 36));
        webhooks.dispatch(event(1));
        assert_eq!((queue.len(), dropped()), (65, 36), "stored events are exempt");
        webhooks.tracker.volatile.remove(&event(u64::MAX));
        webhooks.dispatch(event(u64::MAX));
        assert_eq!((queue.len(), dropped()), (66, 36));
    }
}

//! Delivers msg.offline with one request per message, concurrently and unordered
//! (docs/develop/webhooks.md#msgoffline).
//!
//! Most receivers send a push notification even if they then return an error. A rejected event is
//! therefore acknowledged at once, so that it blocks nothing, and retried from memory.

use std::{sync::atomic::Ordering, thread, time::Instant};

use bytes::Bytes;
use jindou_api::OfflineEvent;
use jindou_core::model::{
    id::NodeId,
    webhook_event::{Dispatch, WebhookEvent},
};

use super::{
    DeliveryTracker, EventId, OFFLINE,
    retry::RejectedEvent,
    transport::{DeliveryError, WebhookTransport},
    unread::UnreadCounter,
};
use crate::backoff::Backoff;

/// One msg.offline worker.
pub(super) struct OfflineSender {
    pub(super) queue: flume::Receiver<Dispatch>,
    pub(super) transport: Box<dyn WebhookTransport>,
    pub(super) tracker: DeliveryTracker,
    pub(super) compress_above: Option<usize>,
    pub(super) node: NodeId,
    pub(super) unread: Option<UnreadCounter>,
    pub(super) rejected: Vec<RejectedEvent>,
}

impl OfflineSender {
    /// Delivers events until the process exits.
    pub(super) fn run(mut self) {
        loop {
            let next = match self.rejected.iter().map(|rejected| rejected.due).min() {
                Some(due) => self.queue.recv_deadline(due),
                None => self.queue.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
            };
            match next {
                Ok(dispatch) => {
                    self.deliver(&dispatch);
                    if !dispatch.is_durable() {
                        self.tracker.volatile.remove(&dispatch);
                    }
                }
                Err(flume::RecvTimeoutError::Timeout) => {}
                Err(flume::RecvTimeoutError::Disconnected) => return,
            }
            self.retry_due();
        }
    }

    fn deliver(&mut self, dispatch: &Dispatch) {
        let acks = std::iter::once(EventId::from(dispatch));
        let WebhookEvent::Offline { message, uids } = &dispatch.event else {
            return self.tracker.acknowledge(acks);
        };
        // Draining shards no longer serve unread counts.
        let unread =
            self.unread.as_ref().filter(|_| !self.tracker.is_draining.load(Ordering::Acquire));
        let unread = unread.map(|unread| unread.totals(dispatch.raft_group, message, uids));
        let unread = unread.unwrap_or_default();
        let offline = OfflineEvent { message, uids, unread: &unread, source: self.node };
        let body = offline.body(self.compress_above);
        let started = Instant::now();
        let mut backoff = Backoff::default();
        loop {
            let Err(error) = self.post(&body) else {
                return self.tracker.on_delivered(acks);
            };
            if !matches!(error, DeliveryError::Unavailable(_) | DeliveryError::ConnectionReset(_)) {
                self.tracker.acknowledge(acks);
                let rejected = RejectedEvent { body, attempts: 0, backoff, started, due: started };
                return self.schedule_retry(rejected, &error);
            }
            if started.elapsed() >= self.tracker.retry_timeout {
                return self.tracker.drop_expired(OFFLINE, acks);
            }
            thread::sleep(backoff.next_delay());
        }
    }

    pub(super) fn post(&mut self, body: &Bytes) -> Result<(), DeliveryError> {
        self.tracker.send(&mut *self.transport, OFFLINE, body)
    }
}

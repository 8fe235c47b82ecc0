//! Delivers msg.offline with one request per message, concurrently and unordered
//! (docs/develop/webhooks.md#msgoffline).
//!
//! A rejected event is retried from memory, and acknowledged at once so that it blocks nothing. In an
//! outage some stay unacknowledged, which keeps all later ones in the stored queue too.

use std::{sync::atomic::Ordering, thread, time::Instant};

use bytes::Bytes;
use jindou_api::OfflineEvent;
use jindou_core::model::{
    id::NodeId,
    webhook_event::{Dispatch, WebhookEvent},
};

use super::{
    DeliveryTracker, EventId, OFFLINE,
    recipients::Recipients,
    retry::RejectedEvent,
    transport::{DeliveryError, WebhookTransport},
};
use crate::backoff::Backoff;

/// One msg.offline worker.
pub(super) struct OfflineSender {
    pub(super) queue: flume::Receiver<Dispatch>,
    pub(super) transport: Box<dyn WebhookTransport>,
    pub(super) tracker: DeliveryTracker,
    pub(super) compress_above: Option<usize>,
    pub(super) node: NodeId,
    pub(super) recipients: Recipients,
    pub(super) includes_unread: bool,
    pub(super) rejected: Vec<RejectedEvent>,
}

impl OfflineSender {
    /// Delivers events until the process exits.
    pub(super) fn run(mut self) {
        loop {
            let next = match self.next_check() {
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
        let raft_group = dispatch.raft_group;
        let muted = self.recipients.muted(raft_group, message, uids);
        // Counting would delay a shutdown.
        let counts = self.includes_unread && !self.tracker.is_draining.load(Ordering::Acquire);
        let unread = muted.as_ref().filter(|_| counts);
        let unread = unread.map(|muted| self.recipients.totals(raft_group, message, uids, muted));
        let (muted, unread) = (muted.as_deref(), &unread.unwrap_or_default());
        let offline = OfflineEvent { message, uids, muted, unread, source: self.node };
        let body = offline.body(self.compress_above);
        let started = Instant::now();
        let mut backoff = Backoff::default();
        loop {
            let Err(error) = self.post(&body) else {
                return self.tracker.on_delivered(acks);
            };
            if !matches!(error, DeliveryError::Unavailable(_) | DeliveryError::ConnectionReset(_)) {
                let (id, due) = (EventId::from(dispatch), started);
                self.forget_superseded(id);
                let unacked = (dispatch.is_durable() && self.must_keep(id, &body)).then_some(id);
                if unacked.is_none() {
                    self.tracker.acknowledge(acks);
                }
                let rejected = RejectedEvent { body, unacked, attempts: 0, backoff, started, due };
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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use jindou_core::model::id::ShardId;

    use super::{
        super::testing::{MockTransport, event, message_of, tracker},
        *,
    };

    /// Each body has about an eighth of the memory for rejected events.
    const PAYLOAD_SIZE: usize = 90 << 10;

    /// A receiver that answers 500 to large events, and accepts the others.
    fn sender() -> OfflineSender {
        let respond = |body: &Bytes| match body.len() < PAYLOAD_SIZE {
            true => Ok(()),
            false => Err(DeliveryError::ServerError("500".to_owned())),
        };
        OfflineSender {
            queue: flume::unbounded().1,
            transport: Box::new(MockTransport(respond)),
            tracker: tracker(5),
            compress_above: None,
            node: NodeId(1),
            recipients: Recipients::without_shards(),
            includes_unread: false,
            rejected: Vec::new(),
        }
    }

    fn deliver(sender: &mut OfflineSender, number: u64, size: usize) {
        let (message, uids) = (Arc::new(message_of(1, size)), vec!["u".into()]);
        sender.deliver(&event(number, WebhookEvent::Offline { message, uids }));
    }

    #[test]
    fn outage_loses_no_event_and_a_success_ends_the_blocking() {
        let mut sender = sender();
        let acks = sender.tracker.acks.receiver(ShardId(0)).unwrap();
        let acked = || Vec::from_iter(acks.try_iter().map(|id| id.number));
        (1..=12).for_each(|number| deliver(&mut sender, number, PAYLOAD_SIZE));
        assert_eq!(acked(), Vec::from_iter(2..=9));
        assert_eq!((sender.rejected.len(), sender.tracker.counters.read().dropped), (12, 0));

        let full_at = Instant::now();
        deliver(&mut sender, u64::MAX, PAYLOAD_SIZE);
        assert_eq!(acked(), [u64::MAX]);
        let stored = sender.rejected.iter().filter(|rejected| rejected.started < full_at);
        assert_eq!(stored.count(), 12, "a volatile event displaces none");

        deliver(&mut sender, 13, 1);
        assert!(sender.next_check().is_some_and(|due| due <= Instant::now()));
        (1..=12).for_each(|_| sender.retry_due());
        assert_eq!(acked(), [13, 1, 10, 11, 12]);
    }

    #[test]
    fn new_leadership_replaces_the_kept_events() {
        let mut sender = sender();
        let (message, uids) = (Arc::new(message_of(1, PAYLOAD_SIZE)), vec!["u".into()]);
        let first = event(1, WebhookEvent::Offline { message, uids });
        (1..=3).for_each(|incarnation| sender.deliver(&Dispatch { incarnation, ..first.clone() }));
        assert_eq!(sender.rejected.len(), 1);
    }
}

//! Delivers msg.notify, msg.changed and user.onlinestatus in ordered batches, one request at a time
//! (docs/develop/webhooks.md#delivery-and-retries).

use std::{
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::model::webhook_event::{Dispatch, WebhookEvent};

use super::{
    DeliveryTracker, EventId, STATUS,
    retry::DeferredEvent,
    transport::{DeliveryError, WebhookTransport},
};
use crate::backoff::Backoff;

/// Approximate payload bytes per request, so that the JSON fits gRPC's default 4 MiB limit.
const BODY_SIZE_MAX: usize = 2 << 20;
/// After this many consecutive rejections, the receiver is assumed to reject the event type. This
/// many events of each later batch are still probed individually.
const PROBE_COUNT: usize = 8;

/// The worker for one event queue.
pub(super) struct BatchSender {
    pub(super) event: &'static str,
    pub(super) queue: flume::Receiver<Dispatch>,
    pub(super) transport: Box<dyn WebhookTransport>,
    pub(super) tracker: DeliveryTracker,
    /// Maximum events per request.
    pub(super) count_max: usize,
    /// The batching interval.
    pub(super) interval: Duration,
    pub(super) acceptance: Acceptance,
}

/// Infers from responses whether the receiver accepts this event type.
#[derive(Debug, Default)]
pub(super) struct Acceptance {
    /// The latest request number, of any event type, at the first rejection.
    rejected_at: Option<u64>,
    /// A request started after the first rejection succeeded before a later one.
    accepts_others: bool,
    /// Events dropped as unsupported since the last success.
    dropped: usize,
}

impl Acceptance {
    /// Whether the event type appears unsupported, so that events get only one attempt.
    fn rejects_all(&self) -> bool {
        self.dropped >= PROBE_COUNT
    }
}

impl BatchSender {
    /// Delivers events until the process exits.
    pub(super) fn run(mut self) {
        let mut deferred = Vec::new();
        loop {
            let first = match deferred.iter().map(|deferred: &DeferredEvent| deferred.due).min() {
                Some(due) => self.queue.recv_deadline(due),
                None => self.queue.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
            };
            match first {
                Ok(first) => {
                    let batch = self.collect_batch(first);
                    self.deliver(batch, &mut deferred);
                }
                Err(flume::RecvTimeoutError::Timeout) => {}
                Err(flume::RecvTimeoutError::Disconnected) => return,
            }
            self.retry_deferred(&mut deferred);
        }
    }

    fn collect_batch(&self, first: Dispatch) -> Vec<Dispatch> {
        let until = Instant::now() + self.interval;
        let mut size = size_of(&first);
        let mut batch = vec![first];
        while batch.len() < self.count_max && size < BODY_SIZE_MAX {
            let Ok(next) = self.queue.recv_deadline(until) else { break };
            size += size_of(&next);
            batch.push(next);
        }
        batch
    }

    /// Retries a batch until every event is delivered, deferred or dropped.
    fn deliver(&mut self, batch: Vec<Dispatch>, deferred: &mut Vec<DeferredEvent>) {
        if self.acceptance.dropped == 0 {
            // Earlier successes say nothing about an outage that starts now.
            self.acceptance = Acceptance::default();
        }
        self.deliver_part(batch, Instant::now(), deferred);
    }

    fn deliver_part(
        &mut self,
        mut batch: Vec<Dispatch>,
        started: Instant,
        deferred: &mut Vec<DeferredEvent>,
    ) {
        let (mut backoff, mut rejections) = (Backoff::default(), 0);
        loop {
            let Err(error) = self.send(&batch) else {
                return self.tracker.on_delivered(batch.iter().map(EventId::from));
            };
            if started.elapsed() >= self.tracker.retry_timeout {
                return self.tracker.drop_expired(self.event, batch.iter().map(EventId::from));
            }
            rejections = match &error {
                DeliveryError::Unavailable(_) => 0,
                DeliveryError::Timeout(_)
                | DeliveryError::TooLarge(_)
                | DeliveryError::ConnectionReset(_)
                    if batch.len() > 1 =>
                {
                    let later = batch.split_off(batch.len() / 2);
                    self.deliver_part(batch, started, deferred);
                    return self.deliver_part(later, started, deferred);
                }
                // A single event cannot be split.
                DeliveryError::TooLarge(_) => self.tracker.attempts_max,
                DeliveryError::Timeout(_)
                | DeliveryError::ConnectionReset(_)
                | DeliveryError::Rejected(_)
                | DeliveryError::ServerError(_)
                | DeliveryError::ClientError(_) => rejections + 1,
            };
            let is_unwanted = self.is_unsupported(&error);
            if is_unwanted && (batch.len() == 1 || self.event == STATUS) {
                return self.tracker.drop_rejected(self.event, batch.iter().map(EventId::from));
            }
            if is_unwanted || rejections >= self.tracker.attempts_max {
                batch = self.deliver_individually(batch, started, deferred);
                if batch.is_empty() {
                    return;
                }
                rejections = 0;
            }
            thread::sleep(backoff.next_delay());
        }
    }

    /// Sends the events, or the first few, individually, and defers or drops rejected ones. Returns
    /// those to retry once the receiver is available.
    fn deliver_individually(
        &mut self,
        batch: Vec<Dispatch>,
        started: Instant,
        deferred: &mut Vec<DeferredEvent>,
    ) -> Vec<Dispatch> {
        let (mut rejected, mut left) = (Vec::new(), Vec::new());
        let (mut is_any_delivered, mut is_unwanted) = (false, true);
        let mut batch = batch.into_iter();
        while let Some(dispatch) = batch.next() {
            match self.send(std::slice::from_ref(&dispatch)) {
                Ok(()) => {
                    is_any_delivered = true;
                    self.tracker.on_delivered(std::iter::once(EventId::from(&dispatch)));
                }
                Err(DeliveryError::Unavailable(_)) => {
                    left.push(dispatch);
                    left.extend(batch.by_ref());
                }
                Err(error) => {
                    is_unwanted &= matches!(error, DeliveryError::ClientError(_));
                    rejected.push(dispatch);
                    if is_unwanted && self.acceptance.rejects_all() && rejected.len() >= PROBE_COUNT
                    {
                        rejected.extend(batch.by_ref());
                    }
                }
            }
        }
        if !left.is_empty() && !is_any_delivered {
            // The receiver was shutting down, so its rejections are inconclusive.
            rejected.append(&mut left);
            return rejected;
        }
        if rejected.is_empty() {
            return left;
        }
        // Status events are never deferred: stale ones would arrive after newer ones.
        if self.event == STATUS
            || (!is_any_delivered && is_unwanted && self.acceptance.accepts_others)
        {
            if !is_any_delivered {
                self.acceptance.dropped += rejected.len();
            }
            self.tracker.drop_rejected(self.event, rejected.iter().map(EventId::from));
        } else {
            self.defer(rejected, started, deferred);
        }
        left
    }

    /// Whether the error confirms that the receiver rejects this event type.
    pub(super) fn is_unsupported(&self, error: &DeliveryError) -> bool {
        let is_sure = match error {
            DeliveryError::Unavailable(_) | DeliveryError::ConnectionReset(_) => false,
            DeliveryError::ClientError(_) => true,
            DeliveryError::Timeout(_)
            | DeliveryError::TooLarge(_)
            | DeliveryError::Rejected(_)
            | DeliveryError::ServerError(_) => self.event == STATUS,
        };
        is_sure && self.acceptance.rejects_all()
    }

    pub(super) fn send(&mut self, batch: &[Dispatch]) -> Result<(), DeliveryError> {
        let last_success = self.tracker.receiver.last_other_success(self.event);
        let result = self.tracker.send(&mut *self.transport, self.event, &body_of(batch));
        match &result {
            Ok(()) => self.acceptance = Acceptance::default(),
            Err(DeliveryError::Unavailable(_) | DeliveryError::ConnectionReset(_)) => {}
            Err(_) => {
                let last_request = self.tracker.receiver.last_request();
                let rejected_at = *self.acceptance.rejected_at.get_or_insert(last_request);
                self.acceptance.accepts_others |= last_success > rejected_at;
                if self.tracker.receiver.last_success_of(self.event) > rejected_at {
                    // Another pool has delivered such events since, so the event type is supported.
                    self.acceptance.accepts_others = false;
                    self.acceptance.dropped = 0;
                }
            }
        }
        result
    }
}

fn size_of(dispatch: &Dispatch) -> usize {
    match &dispatch.event {
        WebhookEvent::Stored(message) | WebhookEvent::Offline { message, .. } => {
            256 + message.payload.len()
        }
        WebhookEvent::Status(item) => item.len(),
        WebhookEvent::Changed(record) => 256 + record.channel.id.len() + record.event.actor.len(),
    }
}

/// Encodes a batch. All its events have the same type, because each type has its own queue.
fn body_of(batch: &[Dispatch]) -> Bytes {
    let mut messages = Vec::new();
    let mut items = Vec::new();
    let mut changes = Vec::new();
    for dispatch in batch {
        match &dispatch.event {
            WebhookEvent::Stored(message) | WebhookEvent::Offline { message, .. } => {
                messages.push(message.clone())
            }
            WebhookEvent::Status(item) => items.push(item.clone()),
            WebhookEvent::Changed(record) => changes.push(&**record),
        }
    }
    if !changes.is_empty() {
        jindou_api::changed_body(&changes)
    } else if items.is_empty() {
        jindou_api::notify_body(&messages)
    } else {
        jindou_api::status_body(&items)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        ops::RangeInclusive,
        rc::Rc,
        sync::atomic::Ordering,
    };

    use super::{
        super::{
            CHANGED, NOTIFY, OFFLINE,
            testing::{MockTransport, event, message_of, tracker},
        },
        *,
    };

    fn batches(
        event: &'static str,
        result: impl FnMut(&Bytes) -> Result<(), DeliveryError> + 'static,
    ) -> BatchSender {
        let (_, queue) = flume::unbounded();
        BatchSender {
            event,
            queue,
            transport: Box::new(MockTransport(result)),
            tracker: tracker(1),
            count_max: 100,
            interval: Duration::ZERO,
            acceptance: Acceptance::default(),
        }
    }

    fn stored(seq: u64, size: usize) -> Dispatch {
        event(seq, WebhookEvent::Stored(message_of(seq, size).into()))
    }

    /// The seqs of a body.
    fn seqs(body: &Bytes) -> Vec<u64> {
        let text = String::from_utf8_lossy(body);
        let parts = text.split(r#""message_seq":"#).skip(1);
        parts.filter_map(|part| part.split(',').next()?.parse().ok()).collect()
    }

    fn dropped(batches: &BatchSender) -> u64 {
        batches.tracker.counters.dropped.load(Ordering::Relaxed)
    }

    #[test]
    fn splits_oversized_batch_and_defers_oversized_message() {
        for result in [DeliveryError::TooLarge, DeliveryError::ConnectionReset] {
            let delivered = Rc::new(RefCell::new(Vec::new()));
            let log = delivered.clone();
            let mut batches = batches(NOTIFY, move |body| {
                if body.len() > 10_000 {
                    return Err(result("too large".to_owned()));
                }
                log.borrow_mut().extend(seqs(body));
                Ok(())
            });
            let size = |seq| if seq == 5 { 20_000 } else { 2_000 };
            let mut deferred = Vec::new();
            batches.deliver((1..=8).map(|seq| stored(seq, size(seq))).collect(), &mut deferred);
            assert_eq!(*delivered.borrow(), [1, 2, 3, 4, 6, 7, 8]);
            assert_eq!(
                deferred.iter().map(|deferred| deferred.dispatch.number).collect::<Vec<_>>(),
                [5]
            );
            assert_eq!(dropped(&batches), 0);
        }
    }

    /// Simulates a successful delivery of another event type.
    fn push(tracker: &DeliveryTracker) {
        let _ = tracker.send(&mut MockTransport(|_: &Bytes| Ok(())), OFFLINE, &Bytes::new());
    }

    /// Rejects all messages while running `during` in each request. Returns the deferred events and
    /// the drop count.
    fn rejected_while(during: impl Fn(&DeliveryTracker) + 'static) -> (Vec<u64>, u64) {
        let desk = tracker(1);
        let shared = desk.clone();
        let mut batches = batches(NOTIFY, move |_| {
            during(&shared);
            Err(DeliveryError::ClientError("404".to_owned()))
        });
        batches.tracker = desk;
        let mut deferred = Vec::new();
        batches.deliver((1..=3).map(|seq| stored(seq, 9)).collect(), &mut deferred);
        (deferred.iter().map(|deferred| deferred.dispatch.number).collect(), dropped(&batches))
    }

    #[test]
    fn only_later_success_marks_type_unsupported() {
        assert_eq!(rejected_while(push), (vec![], 3));
        // A request that started before the first rejection and succeeded after it.
        let late = |tracker: &DeliveryTracker| {
            tracker.receiver.last_success.fetch_max(1, Ordering::Relaxed);
        };
        assert_eq!(rejected_while(late), (vec![1, 2, 3], 0));
    }

    #[test]
    fn messages_delivered_by_another_pool_prevent_drops() {
        let other_pool = |tracker: &DeliveryTracker| {
            let _ = tracker.send(&mut MockTransport(|_: &Bytes| Ok(())), NOTIFY, &Bytes::new());
            push(tracker);
        };
        assert_eq!(rejected_while(other_pool), (vec![1, 2, 3], 0));
    }

    #[test]
    fn changes_are_dropped_only_if_receiver_accepts_none() {
        for (accepted, expected) in [(NOTIFY, (0, 2)), (CHANGED, (2, 0))] {
            let own = tracker(1);
            let shared = own.clone();
            let mut batches = batches(CHANGED, move |_| {
                let _ =
                    shared.send(&mut MockTransport(|_: &Bytes| Ok(())), accepted, &Bytes::new());
                Err(DeliveryError::ClientError("404".to_owned()))
            });
            batches.tracker = own;
            let mut deferred = Vec::new();
            batches.deliver(vec![stored(1, 9), stored(2, 9)], &mut deferred);
            assert_eq!((deferred.len(), dropped(&batches)), expected, "{accepted}");
        }
    }

    #[test]
    fn success_before_outage_does_not_cause_drops() {
        let mut batches = batches(NOTIFY, |_| Err(DeliveryError::ClientError("404".to_owned())));
        let mut deferred = Vec::new();
        batches.deliver(vec![stored(1, 9)], &mut deferred);
        push(&batches.tracker);
        batches.deliver(vec![stored(2, 9), stored(3, 9)], &mut deferred);
        assert_eq!((deferred.len(), dropped(&batches)), (3, 0));
    }

    #[test]
    fn valid_messages_survive_malformed_batch() {
        let (calls, delivered) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
        let (count, log, desk) = (calls.clone(), delivered.clone(), tracker(1));
        let shared = desk.clone();
        let mut batches = batches(NOTIFY, move |body| {
            count.set(count.get() + 1);
            push(&shared);
            // All others are malformed.
            if seqs(body).iter().any(|seq| ![109, 111].contains(seq)) {
                return Err(DeliveryError::ClientError("400".to_owned()));
            }
            log.borrow_mut().extend(seqs(body));
            Ok(())
        });
        batches.tracker = desk;
        let mut deferred = Vec::new();
        let mut send = |seqs: RangeInclusive<u64>| {
            calls.set(0);
            batches.deliver(seqs.map(|seq| stored(seq, 9)).collect(), &mut deferred);
            (calls.get(), dropped(&batches))
        };
        assert_eq!(send(1..=8), (1 + 8, 8));
        assert_eq!(send(9..=108), (1 + PROBE_COUNT, 108), "the event type appears unsupported");
        assert_eq!(send(109..=111), (1 + 3, 108));
        assert_eq!(*delivered.borrow(), [109, 111]);
        assert_eq!(
            deferred.iter().map(|deferred| deferred.dispatch.number).collect::<Vec<_>>(),
            [110]
        );
    }

    #[test]
    fn status_events_survive_receiver_restart() {
        let responses = ["500", "500", "down", "ok"];
        let (mut calls, delivered) = (responses.into_iter(), Rc::new(RefCell::new(Vec::new())));
        let log = delivered.clone();
        let mut batches = batches(STATUS, move |body| match calls.next() {
            Some("500") => Err(DeliveryError::Rejected("500".to_owned())),
            Some("down") => Err(DeliveryError::Unavailable("connection refused".to_owned())),
            _ => {
                log.borrow_mut().push(String::from_utf8_lossy(body).into_owned());
                Ok(())
            }
        });
        let items = ["a-0-1", "b-0-1", "c-0-1"].into_iter().zip(1..);
        let items = items.map(|(item, n)| event(n, WebhookEvent::Status(item.into())));
        batches.deliver(items.collect(), &mut Vec::new());
        assert_eq!(*delivered.borrow(), [r#"["a-0-1","b-0-1","c-0-1"]"#]);
        assert_eq!(dropped(&batches), 0);
    }
}

//! Webhook retries: the handling of rejected events (docs/develop/webhooks.md#delivery-and-retries).

use std::time::{Duration, Instant};

use bytes::Bytes;
use jindou_core::model::webhook_event::Dispatch;

use super::{
    EventId, OUTAGE_MIN, batch_sender::BatchSender, offline_sender::OfflineSender,
    transport::DeliveryError,
};
use crate::backoff::Backoff;

/// Retry interval for an individually rejected event.
const DEFERRED_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes of acknowledged events that a worker retains for retry; beyond it the oldest are dropped.
const REJECTED_SIZE_MAX: usize = 1 << 20;

/// A rejected event that is retried separately, so that it does not block others.
pub(super) struct DeferredEvent {
    pub(super) dispatch: Dispatch,
    pub(super) started: Instant,
    pub(super) due: Instant,
}

impl BatchSender {
    pub(super) fn defer(
        &self,
        rejected: Vec<Dispatch>,
        started: Instant,
        deferred: &mut Vec<DeferredEvent>,
    ) {
        let due = Instant::now() + DEFERRED_RETRY_INTERVAL;
        tracing::warn!(
            event = self.event,
            count = rejected.len(),
            retry_interval_s = DEFERRED_RETRY_INTERVAL.as_secs(),
            "webhook events rejected; retrying later"
        );
        deferred.extend(rejected.into_iter().map(|dispatch| DeferredEvent {
            dispatch,
            started,
            due,
        }));
    }

    /// Retries the deferred events that are due.
    pub(super) fn retry_deferred(&mut self, deferred: &mut Vec<DeferredEvent>) {
        let now = Instant::now();
        let due: Vec<DeferredEvent> =
            deferred.extract_if(.., |deferred| deferred.due <= now).collect();
        for mut one in due {
            let acks = std::iter::once(EventId::from(&one.dispatch));
            let Err(error) = self.send(std::slice::from_ref(&one.dispatch)) else {
                self.tracker.on_delivered(acks);
                continue;
            };
            if self.is_unsupported(&error) {
                self.tracker.drop_rejected(self.event, acks);
            } else if one.started.elapsed() >= self.tracker.retry_timeout {
                self.tracker.drop_expired(self.event, acks);
            } else {
                one.due = Instant::now() + DEFERRED_RETRY_INTERVAL;
                deferred.push(one);
            }
        }
    }
}

/// A rejected offline event awaiting retry.
pub(super) struct RejectedEvent {
    pub(super) body: Bytes,
    /// Set while it is in its Raft group's window, which limits the memory of such events.
    pub(super) unacked: Option<EventId>,
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) started: Instant,
    pub(super) due: Instant,
}

impl OfflineSender {
    /// Whether an outage must keep this event unacknowledged. The stored queue loses only a prefix, so
    /// a Raft group's first event keeps its later ones. Once the memory is full, all are kept, and
    /// further events wait on disk.
    pub(super) fn must_keep(&self, id: EventId, body: &Bytes) -> bool {
        let precedes = |kept: EventId| {
            (kept.raft_group, kept.incarnation) == (id.raft_group, id.incarnation)
                && kept.number < id.number
        };
        !self.rejected.iter().any(|other| other.unacked.is_some_and(precedes))
            || self.acked_size() + body.len() > REJECTED_SIZE_MAX
    }

    /// Forgets the unacknowledged events of a Raft group's earlier leaderships, which are dispatched again.
    pub(super) fn forget_superseded(&mut self, id: EventId) {
        let is_older =
            |kept: EventId| kept.raft_group == id.raft_group && kept.incarnation < id.incarnation;
        let older = self.rejected.extract_if(.., |other| other.unacked.is_some_and(is_older));
        self.tracker.acknowledge(older.filter_map(|rejected| rejected.unacked));
    }

    /// Schedules a retry after this error, or drops the event. One that the receiver has refused gets
    /// few attempts, and one that met an outage gets the whole retry timeout.
    pub(super) fn schedule_retry(&mut self, mut rejected: RejectedEvent, error: &DeliveryError) {
        rejected.attempts += 1;
        let may_be_outage =
            matches!(error, DeliveryError::ServerError(_) | DeliveryError::Unavailable(_))
                && rejected.started.elapsed() < self.tracker.retry_timeout;
        let is_outage = may_be_outage && self.tracker.is_outage_since(rejected.started);
        if !is_outage {
            self.tracker.acknowledge(rejected.unacked.take().into_iter());
        }
        if rejected.attempts < self.tracker.attempts_max {
            rejected.due = Instant::now() + rejected.backoff.next_delay();
        } else if may_be_outage {
            // Less often as it ages, because the receiver may fail on it for ever.
            let delay = (rejected.started.elapsed() / 2).min(DEFERRED_RETRY_INTERVAL);
            rejected.due = Instant::now() + delay.max(rejected.backoff.next_delay());
        } else {
            return self.tracker.count_dropped(1);
        }
        while rejected.unacked.is_none()
            && self.acked_size() + rejected.body.len() > REJECTED_SIZE_MAX
            && let Some(oldest) = self.rejected.iter().position(|other| other.unacked.is_none())
        {
            self.tracker.drop_overflow();
            if is_outage {
                // This event is volatile, and must not displace a stored one.
                return;
            }
            self.rejected.remove(oldest);
        }
        self.rejected.push(rejected);
    }

    fn acked_size(&self) -> usize {
        let acked = self.rejected.iter().filter(|rejected| rejected.unacked.is_none());
        acked.map(|rejected| rejected.body.len()).sum()
    }

    /// An unacknowledged event is due as soon as the outage ends, because a restart would repeat all
    /// events after it.
    fn is_due(&self, rejected: &RejectedEvent, now: Instant) -> bool {
        rejected.due <= now
            || (rejected.unacked.is_some() && !self.tracker.is_outage_since(rejected.started))
    }

    /// When an event may next be due.
    pub(super) fn next_check(&self) -> Option<Instant> {
        let now = Instant::now();
        let check = |rejected: &RejectedEvent| match rejected.unacked {
            _ if self.is_due(rejected, now) => now,
            Some(_) => rejected.due.min(now + OUTAGE_MIN),
            None => rejected.due,
        };
        self.rejected.iter().map(check).min()
    }

    /// Retries one event that is due.
    pub(super) fn retry_due(&mut self) {
        let now = Instant::now();
        let Some(index) = self.rejected.iter().position(|rejected| self.is_due(rejected, now))
        else {
            return;
        };
        let rejected = self.rejected.remove(index);
        match self.post(&rejected.body) {
            Ok(()) => {
                self.tracker.count_delivered(1);
                self.tracker.acknowledge(rejected.unacked.into_iter());
            }
            Err(error) => self.schedule_retry(rejected, &error),
        }
    }
}

//! Webhook retries: the handling of rejected events (docs/develop/webhooks.md#delivery-and-retries).

use std::time::{Duration, Instant};

use bytes::Bytes;
use jindou_core::model::webhook_event::Dispatch;

use super::{
    EventId, batch_sender::BatchSender, offline_sender::OfflineSender, transport::DeliveryError,
};
use crate::backoff::Backoff;

/// Retry interval for an individually rejected event.
const DEFERRED_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes of rejected events that a worker retains for retry; beyond it the oldest are dropped.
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
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) started: Instant,
    pub(super) due: Instant,
}

impl OfflineSender {
    /// Schedules a retry after this error, or drops the event. One that the receiver has refused gets
    /// few attempts, and one that met an outage gets the whole retry timeout.
    pub(super) fn schedule_retry(&mut self, mut rejected: RejectedEvent, error: &DeliveryError) {
        rejected.attempts += 1;
        let may_be_outage =
            matches!(error, DeliveryError::ServerError(_) | DeliveryError::Unavailable(_));
        if rejected.attempts < self.tracker.attempts_max {
            rejected.due = Instant::now() + rejected.backoff.next_delay();
        } else if may_be_outage && rejected.started.elapsed() < self.tracker.retry_timeout {
            // Less often as it ages, because the receiver may fail on it for ever.
            let delay = (rejected.started.elapsed() / 2).min(DEFERRED_RETRY_INTERVAL);
            rejected.due = Instant::now() + delay.max(rejected.backoff.next_delay());
        } else {
            return self.tracker.count_dropped(1);
        }
        self.rejected.push(rejected);
        while self.rejected.len() > 1 && self.rejected_size() > REJECTED_SIZE_MAX {
            self.rejected.remove(0);
            self.tracker.count_dropped(1);
        }
    }

    fn rejected_size(&self) -> usize {
        self.rejected.iter().map(|rejected| rejected.body.len()).sum()
    }

    /// Retries one event that is due.
    pub(super) fn retry_due(&mut self) {
        let now = Instant::now();
        let Some(index) = self.rejected.iter().position(|rejected| rejected.due <= now) else {
            return;
        };
        let rejected = self.rejected.remove(index);
        match self.post(&rejected.body) {
            Ok(()) => self.tracker.count_delivered(1),
            Err(error) => self.schedule_retry(rejected, &error),
        }
    }
}

//! Webhook retries: backoff, and the handling of rejected events (docs/http-api.md#delivery).

use std::time::{Duration, Instant};

use bytes::Bytes;
use jindou_core::notice::Dispatch;

use super::{Taken, batches::Batches, singles::Singles};

/// Retry interval for an individually rejected event.
const ASIDE: Duration = Duration::from_secs(60);
/// Bytes of rejected events that a worker retains for retry; beyond it the oldest are dropped.
const REFUSED_SIZE_MAX: usize = 1 << 20;

const FIRST: Duration = Duration::from_secs(1);
const MAX: Duration = Duration::from_secs(15);

/// Exponential backoff from 1 s to 15 s.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    last: Option<Duration>,
}

impl Backoff {
    /// Returns the delay after another failure.
    pub(crate) fn next(&mut self) -> Duration {
        let next = self.last.map_or(FIRST, |last| (last * 2).min(MAX));
        self.last = Some(next);
        next
    }
}

/// A rejected event that is retried separately, so that it does not block others.
pub(super) struct Aside {
    pub(super) dispatch: Dispatch,
    pub(super) begun: Instant,
    pub(super) due: Instant,
}

impl Batches {
    pub(super) fn tell_later(
        &self,
        refused: Vec<Dispatch>,
        begun: Instant,
        aside: &mut Vec<Aside>,
    ) {
        let due = Instant::now() + ASIDE;
        tracing::warn!(event = self.event, count = refused.len(), retry_interval_s = ASIDE.as_secs(), "webhook events rejected; retrying later");
        aside.extend(refused.into_iter().map(|dispatch| Aside { dispatch, begun, due }));
    }

    /// Retries the deferred events that are due.
    pub(super) fn try_aside(&mut self, aside: &mut Vec<Aside>) {
        let now = Instant::now();
        let due: Vec<Aside> = aside.extract_if(.., |aside| aside.due <= now).collect();
        for mut one in due {
            let taken = std::iter::once(Taken::from(&one.dispatch));
            let Err(error) = self.call(std::slice::from_ref(&one.dispatch)) else {
                self.desk.took(taken);
                continue;
            };
            if self.is_unwanted(&error) {
                self.desk.give_up_refused(self.event, taken);
            } else if one.begun.elapsed() >= self.desk.patience {
                self.desk.give_up(self.event, taken);
            } else {
                one.due = Instant::now() + ASIDE;
                aside.push(one);
            }
        }
    }
}

/// A rejected offline event awaiting retry.
pub(super) struct Refused {
    pub(super) body: Bytes,
    pub(super) tries: u32,
    pub(super) backoff: Backoff,
    pub(super) due: Instant,
}

impl Singles {
    /// Schedules a retry, or drops the event after its last attempt.
    pub(super) fn keep(&mut self, refused: Refused) {
        if refused.tries >= self.desk.tries_max {
            return self.desk.count_given_up(1);
        }
        self.refused.push(refused);
        while self.refused.len() > 1 && self.refused_size() > REFUSED_SIZE_MAX {
            self.refused.remove(0);
            self.desk.count_given_up(1);
        }
    }

    fn refused_size(&self) -> usize {
        self.refused.iter().map(|refused| refused.body.len()).sum()
    }

    /// Retries one event that is due.
    pub(super) fn try_again(&mut self) {
        let now = Instant::now();
        let Some(place) = self.refused.iter().position(|refused| refused.due <= now) else {
            return;
        };
        let mut refused = self.refused.remove(place);
        if self.post(&refused.body).is_ok() {
            return self.desk.count_taken(1);
        }
        refused.tries += 1;
        refused.due = Instant::now() + refused.backoff.next();
        self.keep(refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_bound() {
        let mut backoff = Backoff::default();
        let pauses: Vec<u64> = (0..6).map(|_| backoff.next().as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 8, 15, 15]);
    }
}

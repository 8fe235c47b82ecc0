//! Looks for missing objects at an interval, and after every event that changes the destination.

use std::{mem, time::Duration};

use super::{
    Now, Settings, Task,
    integrity::{Claim, Tracker},
    worker::{BACKOFF_MAX, BACKOFF_MIN},
};
use crate::Listing;

#[derive(Default)]
pub(super) struct CheckJob {
    /// What the latest check has to confirm.
    claim: Claim,
    /// The reading of [`Now::mono`] at the end of the last check.
    ended: Option<Duration>,
    /// An unconfirmed archive is checked again after this delay, which grows while it stays so.
    confirmation_delay: Duration,
}

impl CheckJob {
    pub(super) fn next_task(
        &mut self,
        settings: &Settings,
        tracker: &mut Tracker,
        now: Now,
    ) -> Option<Task> {
        let has_waited = |delay| self.ended.is_none_or(|ended| now.mono >= ended + delay);
        let is_due = mem::take(&mut tracker.wants_check)
            || (tracker.awaits_confirmation() && has_waited(self.confirmation_delay))
            || has_waited(settings.check_interval());
        if !is_due {
            return None;
        }
        self.claim = tracker.claim();
        Some(Task::Check)
    }

    pub(super) fn on_checked(
        &mut self,
        settings: &Settings,
        tracker: &mut Tracker,
        listing: &Listing,
        now: Now,
    ) {
        tracker.on_listing(self.claim, listing, now.ms);
        if listing.problems.is_empty() {
            tracker.expire_loss(settings.retention, now.ms);
        }
        tracker.status.check_error.clear();
        self.ended = Some(now.mono);
        let has_failed_to_confirm = self.claim.checkpoint_ms.is_some() && !tracker.is_confirmed();
        self.confirmation_delay = match has_failed_to_confirm {
            true => (self.confirmation_delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
            false => Duration::ZERO,
        };
    }
}

//! Prunes at an interval, and whenever another job asks for it.
//!
//! A prune cannot be undone, so it must neither touch another cluster's backups nor trust a wrong
//! clock. Each one therefore reads the destination's owner first, and then gives the clocks time to
//! agree.

use std::time::Duration;

use super::{Now, Task};

/// Backups expire and abandoned uploads age, even if no backup completes.
const INTERVAL: Duration = Duration::from_hours(1);
/// A node that has just started needs this long to compare its clock with the others.
const AGREEMENT_WAIT: Duration = Duration::from_secs(15);

/// The `Duration`s are readings of [`Now::mono`].
#[derive(Default)]
pub(super) struct PruneJob {
    phase: Phase,
    next: Next,
    /// When the latest prune began to read the owner.
    started: Duration,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    ReadingOwner,
    AwaitingClocks {
        deadline: Duration,
    },
    Pruning,
}

/// When the next prune starts. A request during a prune causes another one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Next {
    #[default]
    Requested,
    At(Duration),
}

impl PruneJob {
    pub(super) fn request(&mut self) {
        self.next = Next::Requested;
    }

    /// Whether a prune that began after the last request has ended.
    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Idle && self.next != Next::Requested
    }

    pub(super) fn next_task(&mut self, now: Now) -> Option<Task> {
        if let Phase::AwaitingClocks { deadline } = self.phase {
            if now.is_disputed && now.mono < deadline {
                return None;
            }
            // If the clocks still disagree, the task fails and the status shows why.
            self.phase = Phase::Pruning;
            return Some(Task::Prune);
        }
        if matches!(self.next, Next::At(time) if now.mono < time) {
            return None;
        }
        self.phase = Phase::ReadingOwner;
        self.next = Next::At(now.mono + INTERVAL);
        self.started = now.mono;
        Some(Task::List)
    }

    /// The listing shows that this cluster may prune the destination.
    pub(super) fn on_allowed(&mut self, now: Now) {
        self.phase = Phase::AwaitingClocks { deadline: now.mono + AGREEMENT_WAIT };
    }

    /// Ends a prune that has succeeded or was skipped. Returns how long it took.
    pub(super) fn finish(&mut self, now: Now) -> Duration {
        self.phase = Phase::Idle;
        now.mono.saturating_sub(self.started)
    }
}

//! Instants on the real or simulated clock.

use std::{
    ops::{Add, AddAssign, Sub, SubAssign},
    sync::OnceLock,
    time::{self, Duration},
};

use super::SIMULATION;

/// An instant on this thread's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(time::Instant);

/// The origin of simulated clocks.
fn origin() -> time::Instant {
    static ORIGIN: OnceLock<time::Instant> = OnceLock::new();
    *ORIGIN.get_or_init(time::Instant::now)
}

impl Instant {
    /// Converts to simulated time.
    pub(super) fn to_ns(self) -> u64 {
        u64::try_from(self.0.saturating_duration_since(origin()).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Converts to real time.
    pub(super) fn to_real(self) -> time::Instant {
        self.0
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Self(SIMULATION.get().map_or_else(time::Instant::now, |simulation| {
            origin() + Duration::from_nanos(simulation.now_ns())
        }))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

//! Detects durable writes that do not return. Neither fsync nor io_uring has a timeout, so a watchdog samples what each
//! thread is waiting for. Counting samples instead of time keeps a suspended process from blaming its disk.

use std::sync::{
    Arc, Mutex, PoisonError, Weak,
    atomic::{AtomicU32, Ordering},
};

/// The disk is stalled once a write has been in flight for this many samples.
const STALLED_AGE: u32 = 10;
/// A stalled disk has recovered after [`RECOVERY_SAMPLES`] samples without a write this old.
const SLOW_AGE: u32 = STALLED_AGE / 2;
const RECOVERY_SAMPLES: u32 = 6;

static THREADS: Mutex<Vec<Weak<AtomicU32>>> = Mutex::new(Vec::new());

thread_local! {
    /// 0 while the thread has no write in flight; otherwise one more than the samples that have seen it.
    static AGE: Arc<AtomicU32> = {
        let age = Arc::default();
        THREADS.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&age));
        age
    };
}

/// A write in flight, until dropped. A thread has one at a time.
#[must_use]
pub struct InFlight(Arc<AtomicU32>);

impl InFlight {
    /// Call before a write of bounded size that waits for the device.
    pub fn begin() -> Self {
        let age = AGE.with(Arc::clone);
        age.store(1, Ordering::Relaxed);
        Self(age)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// Takes a sample. Returns how many consecutive samples have seen the oldest write of this process.
pub fn sample() -> u32 {
    let mut threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    threads.retain(|age| age.strong_count() > 0);
    let older = |age: u32| (age > 0).then(|| age.saturating_add(1));
    let ages = threads.iter().filter_map(Weak::upgrade);
    ages.filter_map(|age| age.try_update(Ordering::Relaxed, Ordering::Relaxed, older).ok())
        .max()
        .unwrap_or(0)
}

/// Decides from the samples whether the disk is stalled. Each change takes the node out of service
/// or back into it, so a disk must become clearly faster to count as recovered.
#[derive(Clone, Copy, Default)]
pub enum Detector {
    #[default]
    Working,
    Stalled {
        /// Consecutive samples without a slow write.
        good_samples: u32,
    },
}

impl Detector {
    /// Takes the result of each [`sample`].
    pub fn is_stalled(&mut self, write_age: u32) -> bool {
        *self = match *self {
            Self::Working if write_age >= STALLED_AGE => Self::Stalled { good_samples: 0 },
            Self::Working => Self::Working,
            Self::Stalled { .. } if write_age >= SLOW_AGE => Self::Stalled { good_samples: 0 },
            Self::Stalled { good_samples } if good_samples + 1 == RECOVERY_SAMPLES => Self::Working,
            Self::Stalled { good_samples } => Self::Stalled { good_samples: good_samples + 1 },
        };
        matches!(self, Self::Stalled { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often the state changes over consecutive writes of these lengths.
    fn transitions(writes: &[u32]) -> usize {
        let mut detector = Detector::default();
        let ages = writes.iter().flat_map(|length| 1..=*length);
        let mut states: Vec<bool> = ages.map(|age| detector.is_stalled(age)).collect();
        states.dedup();
        states.len() - 1
    }

    #[test]
    fn a_slow_disk_does_not_flap() {
        assert_eq!(transitions(&[9; 20]), 0);
        assert_eq!(transitions(&[11, 9, 8, 11, 1, 9, 12]), 1);
        assert_eq!(transitions(&[50, 2, 2, 2, 9]), 2);
    }
}

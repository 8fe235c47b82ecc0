//! Detects durable writes that do not return. Neither fsync nor io_uring has a timeout, so a watchdog samples what each
//! thread is waiting for. Counting samples instead of time keeps a suspended process from blaming its disk.

use std::sync::{
    Arc, Mutex, PoisonError, Weak,
    atomic::{AtomicU32, Ordering},
};

/// The disk is stalled once a write has been in flight for this many samples.
const STALLED_SAMPLES: u32 = 10;
/// It has recovered after this many samples without a write half that old.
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

#[derive(Default)]
pub struct Detector {
    /// Good samples still needed for recovery.
    remaining: u32,
}

impl Detector {
    pub fn is_stalled(&mut self, write_age: u32) -> bool {
        let limit = if self.remaining > 0 { STALLED_SAMPLES / 2 } else { STALLED_SAMPLES };
        self.remaining =
            if write_age >= limit { RECOVERY_SAMPLES } else { self.remaining.saturating_sub(1) };
        self.remaining > 0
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

//! Detects durable writes that do not return. Neither fsync nor io_uring has a timeout, so a watchdog samples what each
//! thread is waiting for. Counting samples instead of time keeps a suspended process from blaming its disk.

use std::sync::{
    Arc, Mutex, PoisonError, Weak,
    atomic::{AtomicU32, Ordering},
};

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

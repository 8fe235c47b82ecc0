//! Wakes a parked shard from another thread.
//!
//! ```text
//!   producer                               consumer (the shard's driver)
//!   publish into a queue                   parked = true
//!   work = true                            fence
//!   fence                                  work? ── yes ──► parked = false, poll every queue
//!   parked? ── no ──► done                     │ no
//!      │ yes                                   │
//!   swap(false) was true? write eventfd        await the eventfd
//! ```
//!
//! The fences guarantee that the producer sees `parked` or the consumer sees `work` (tested with
//! loom below). While the shard is awake, a wake-up costs two swaps and a load, and a turn without
//! `work` polls no queue. Waking a parked core costs 7–9 µs with any mechanism.

use std::{
    fmt,
    fs::File,
    io::{self, Read, Write},
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering, fence},
    },
};

use crate::{counters::Counters, sys};

/// An atomic flag, abstracted so that loom can substitute its own.
pub(crate) trait Flag {
    fn load(&self) -> bool;
    fn store(&self, value: bool);
    fn swap(&self, value: bool) -> bool;
    fn fence();
}

impl Flag for AtomicBool {
    fn load(&self) -> bool {
        self.load(Ordering::Relaxed)
    }

    fn store(&self, value: bool) {
        self.store(value, Ordering::Relaxed);
    }

    fn swap(&self, value: bool) -> bool {
        self.swap(value, Ordering::AcqRel)
    }

    fn fence() {
        fence(Ordering::SeqCst);
    }
}

/// Whether the consumer is parked or about to park, and whether work was published since its last
/// poll.
#[derive(Debug, Default)]
pub(crate) struct Parking<F> {
    is_parked: F,
    has_work: F,
}

impl<F: Flag> Parking<F> {
    /// Consumer: makes producers write the eventfd. Check for work once more before waiting.
    pub(crate) fn prepare_park(&self) {
        self.is_parked.store(true);
        F::fence();
    }

    /// Consumer: producers no longer need to write the eventfd.
    pub(crate) fn unpark(&self) {
        self.is_parked.store(false);
    }

    /// Signals that a queue has new or remaining items.
    pub(crate) fn signal_work(&self) {
        self.has_work.swap(true);
    }

    /// Consumer: clears the signal and returns whether to poll the queues.
    pub(crate) fn take_work(&self) -> bool {
        self.has_work.load() && self.has_work.swap(false)
    }

    /// Producer, after publishing: whether to write the eventfd. True for only one of several
    /// producers.
    pub(crate) fn must_wake(&self) -> bool {
        self.signal_work();
        F::fence();
        self.is_parked.load() && self.is_parked.swap(false)
    }
}

/// An eventfd.
#[derive(Debug)]
pub(crate) struct EventFd(File);

impl EventFd {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(File::from(sys::event_fd()?)))
    }

    /// Makes it readable.
    pub(crate) fn write(&self) {
        // Fails only if the counter is saturated, in which case it is already readable.
        let _ = (&self.0).write(&1_u64.to_ne_bytes());
    }

    /// Makes it not readable.
    pub(crate) fn clear(&self) {
        let _ = (&self.0).read(&mut [0; 8]);
    }

    /// A second descriptor of the same eventfd.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        Ok(self.0.try_clone()?.into())
    }
}

pub(crate) struct WakerInner {
    pub(crate) parking: Parking<AtomicBool>,
    pub(crate) event: EventFd,
    counters: Arc<Counters>,
}

/// Wakes a shard from any thread, after something was put into a queue that one of its sources
/// drains ([`crate::Handle::add_source`]). Cheap to clone.
#[derive(Clone)]
pub struct ShardWaker(pub(crate) Arc<WakerInner>);

impl ShardWaker {
    pub(crate) fn new(counters: Arc<Counters>) -> io::Result<Self> {
        Ok(Self(Arc::new(WakerInner {
            parking: Parking::default(),
            event: EventFd::new()?,
            counters,
        })))
    }

    /// Wakes the shard if it is parked. Call once per batch, after publishing all of it.
    pub fn wake(&self) {
        if self.0.parking.must_wake() {
            self.0.counters.wakeups.add_shared(1);
            self.0.event.write();
        }
    }
}

impl fmt::Debug for ShardWaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardWaker").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use loom::sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering, fence},
    };

    use super::{Flag, Parking};

    impl Flag for AtomicBool {
        fn load(&self) -> bool {
            self.load(Ordering::Relaxed)
        }

        fn store(&self, value: bool) {
            self.store(value, Ordering::Relaxed);
        }

        fn swap(&self, value: bool) -> bool {
            self.swap(value, Ordering::AcqRel)
        }

        fn fence() {
            fence(Ordering::SeqCst);
        }
    }

    struct World {
        parking: Parking<AtomicBool>,
        published: AtomicUsize,
        event: AtomicBool,
    }

    fn check_no_lost_wakeup(producers: usize) {
        loom::model(move || {
            let world = Arc::new(World {
                parking: Parking {
                    is_parked: AtomicBool::new(false),
                    has_work: AtomicBool::new(false),
                },
                published: AtomicUsize::new(0),
                event: AtomicBool::new(false),
            });
            let threads: Vec<_> = (0..producers)
                .map(|_| {
                    let world = Arc::clone(&world);
                    loom::thread::spawn(move || {
                        world.published.fetch_add(1, Ordering::Relaxed);
                        if world.parking.must_wake() {
                            world.event.store(true, Ordering::Release);
                        }
                    })
                })
                .collect();
            world.parking.prepare_park();
            let has_work = world.parking.take_work();
            let seen = if has_work { world.published.load(Ordering::Relaxed) } else { 0 };
            assert!(!has_work || seen > 0);
            for thread in threads {
                assert!(thread.join().is_ok());
            }
            // Any item that the consumer missed before parking must have signalled the eventfd.
            assert!(seen == producers || world.event.load(Ordering::Acquire));
        });
    }

    #[test]
    fn one_producer_never_loses_a_wake_up() {
        check_no_lost_wakeup(1);
    }

    #[test]
    fn two_producers_never_lose_a_wake_up() {
        check_no_lost_wakeup(2);
    }
}

//! A deterministic executor whose clock jumps to the next timer when no task can run.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use futures::{
    FutureExt as _,
    channel::oneshot,
    executor::{LocalPool, LocalSpawner},
    future::LocalBoxFuture,
    task::LocalSpawnExt as _,
};
use jindou_cluster::Simulation;

thread_local! {
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
    static TIMERS: RefCell<BTreeMap<u64, Vec<oneshot::Sender<()>>>> = RefCell::default();
    static SPAWNER: RefCell<Option<LocalSpawner>> = RefCell::default();
}

pub(super) struct VirtualTime;

struct IsWoken(AtomicBool);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Simulation for VirtualTime {
    /// Each reading is later than the previous one, as on a real clock.
    fn now_ns(&self) -> u64 {
        NOW_NS.replace(NOW_NS.get() + 1)
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        // This fails only while the tasks are dropped at the end of the test.
        let _ = SPAWNER.with_borrow(Clone::clone).unwrap().spawn_local(task);
    }

    fn sleep_until(&self, at_ns: u64) -> LocalBoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        TIMERS.with_borrow_mut(|timers| timers.entry(at_ns).or_default().push(sender));
        receiver.map(drop).boxed_local()
    }

    /// openraft only generates timeouts for its disabled timers.
    fn random_u64(&self) -> u64 {
        0
    }

    fn block_on(&self, mut test: LocalBoxFuture<'_, ()>) {
        let mut pool = LocalPool::new();
        SPAWNER.set(Some(pool.spawner()));
        let is_woken = Arc::new(IsWoken(AtomicBool::new(true)));
        let waker = Waker::from(is_woken.clone());
        loop {
            if !is_woken.0.swap(false, Ordering::Relaxed) {
                let next = TIMERS.with_borrow_mut(BTreeMap::pop_first);
                let (at_ns, timers) = next.unwrap_or_else(|| panic!("the test is deadlocked"));
                NOW_NS.set(NOW_NS.get().max(at_ns));
                // Dropping the sender completes the sleep.
                drop(timers);
            } else if test.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            pool.run_until_stalled();
        }
    }
}

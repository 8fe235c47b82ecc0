//! Schedules tasks from plugin threads on the shards. Plugin requests are throttled to protect
//! client latency.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_api::Api;
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::id::ShardId;
use jindou_net::{Handle, LocalBoxFuture};

use crate::node::Running;

/// Concurrent plugin requests per shard.
const AT_ONCE: usize = 4;
/// Plugins get at most 1/N of a shard's time; a shard that never sleeps would make clients wait for
/// the CPU.
const PARTS: u32 = 4;
/// The burst allowance.
const PIECE: Duration = Duration::from_micros(500);

/// A task to run on a shard.
type Errand = Box<dyn FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send>;

enum Given {
    /// Submitted by the node; not throttled.
    Own(Errand),
    /// Submitted by a plugin.
    Asked(Errand),
}

/// One shard's throttled queue of plugin requests.
struct Asked {
    waiting: RefCell<VecDeque<Errand>>,
    /// The number of running tasks.
    busy: Cell<usize>,
    /// When the time used so far is back within the plugins' share.
    even_at: Cell<Instant>,
}

impl Asked {
    /// Enqueues a task in FIFO order.
    fn take(self: &Rc<Self>, errand: Errand, api: Rc<Api>) {
        self.waiting.borrow_mut().push_back(errand);
        if self.busy.get() == AT_ONCE {
            return;
        }
        self.busy.update(|count| count + 1);
        let this = self.clone();
        drop(Runtime::spawn(async move {
            while let Some(errand) = this.next() {
                this.spend(errand(api.clone())).await;
                // Yield one turn per running task, so that clients get a turn after each request.
                for _ in 0..this.busy.get() {
                    api.node().pause().await;
                }
            }
            this.busy.update(|count| count - 1);
        }));
    }

    fn next(&self) -> Option<Errand> {
        self.waiting.borrow_mut().pop_front()
    }

    /// Runs a task once the time share allows it, and charges its run time.
    async fn spend(&self, errand: impl Future<Output = ()>) {
        while let Some(early) = self.even_at.get().checked_duration_since(Instant::now() + PIECE) {
            Runtime::sleep(early).await;
        }
        let mut errand = pin!(errand);
        poll_fn(|context| {
            let begin = Instant::now();
            let polled = errand.as_mut().poll(context);
            self.even_at.set(self.even_at.get().max(begin) + PARTS * begin.elapsed());
            polled
        })
        .await;
    }
}

/// Submits tasks to the shards round-robin. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Errands {
    shards: Arc<[(flume::Sender<Given>, flume::Receiver<Given>)]>,
    next: Arc<AtomicUsize>,
    running: Arc<OnceLock<Running>>,
}

impl Errands {
    pub(in crate::node) fn new(shard_count: u16, running: &Arc<OnceLock<Running>>) -> Self {
        let shards = (0..shard_count).map(|_| flume::unbounded()).collect();
        Self { shards, next: Arc::default(), running: running.clone() }
    }

    /// Makes a shard run its tasks.
    pub(in crate::node) fn listen(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        let Some((_, given)) = self.shards.get(usize::from(shard.0)).cloned() else {
            return;
        };
        let (waiting, busy, even_at) = (RefCell::default(), Cell::new(0), Instant::now().into());
        let (api, asked) = (Rc::downgrade(api), Rc::new(Asked { waiting, busy, even_at }));
        handle.add_source(move |_| {
            for given in given.try_iter() {
                match (given, api.upgrade()) {
                    (Given::Own(errand), Some(api)) => drop(Runtime::spawn(errand(api))),
                    (Given::Asked(errand), Some(api)) => asked.take(errand, api),
                    (_, None) => {}
                }
            }
            false
        });
    }

    /// Submits an internal task. A stopping shard may drop it.
    pub(super) fn send(&self, errand: impl FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send + 'static) {
        self.give(Given::Own(Box::new(errand)));
    }

    /// Submits a plugin request, subject to throttling.
    pub(super) fn serve(
        &self,
        errand: impl FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send + 'static,
    ) {
        self.give(Given::Asked(Box::new(errand)));
    }

    fn give(&self, errand: Given) {
        let place = self.next.fetch_add(1, Ordering::Relaxed) % self.shards.len().max(1);
        if let Some((shard, _)) = self.shards.get(place) {
            let _ = shard.send(errand);
        }
        if let Some(waker) = self.running.get().and_then(|running| running.wakers.get(place)) {
            waker.wake();
        }
    }
}

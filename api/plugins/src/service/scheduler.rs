//! Schedules tasks from plugin threads on the shards. Plugin requests are throttled to protect
//! client latency.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_api::Api;
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::model::id::ShardId;
use jindou_integrations::shards::{ShardQueues, Shards};
use jindou_net::{Handle, LocalBoxFuture};

/// Concurrent plugin requests per shard.
const CONCURRENCY: usize = 4;
/// Plugins get at most 1/N of a shard's time; a shard that never sleeps would make clients wait for
/// the CPU.
const TIME_SHARE_DIVISOR: u32 = 4;
/// The burst allowance.
const BURST: Duration = Duration::from_micros(500);

/// A task to run on a shard.
type ShardTask = Box<dyn FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send>;

enum QueuedTask {
    /// Submitted by the node; not throttled.
    Internal(ShardTask),
    /// Submitted by a plugin.
    Plugin(ShardTask),
}

/// One shard's throttled queue of plugin requests.
struct ThrottledQueue {
    waiting: RefCell<VecDeque<ShardTask>>,
    /// The number of running tasks.
    busy: Cell<usize>,
    /// When the time used so far is back within the plugins' share.
    next_run_at: Cell<Instant>,
}

impl ThrottledQueue {
    /// Enqueues a task in FIFO order.
    fn push(self: &Rc<Self>, task: ShardTask, api: Rc<Api>) {
        self.waiting.borrow_mut().push_back(task);
        if self.busy.get() == CONCURRENCY {
            return;
        }
        self.busy.update(|count| count + 1);
        let this = self.clone();
        drop(Runtime::spawn(async move {
            while let Some(task) = this.next() {
                this.run_throttled(task(api.clone())).await;
                // Yield one turn per running task, so that clients get a turn after each request.
                for _ in 0..this.busy.get() {
                    api.node().yield_now().await;
                }
            }
            this.busy.update(|count| count - 1);
        }));
    }

    fn next(&self) -> Option<ShardTask> {
        self.waiting.borrow_mut().pop_front()
    }

    /// Runs a task once the time share allows it, and charges its run time.
    async fn run_throttled(&self, task: impl Future<Output = ()>) {
        while let Some(early) =
            self.next_run_at.get().checked_duration_since(Instant::now() + BURST)
        {
            Runtime::sleep(early).await;
        }
        let mut task = pin!(task);
        poll_fn(|context| {
            let begin = Instant::now();
            let polled = task.as_mut().poll(context);
            self.next_run_at
                .set(self.next_run_at.get().max(begin) + TIME_SHARE_DIVISOR * begin.elapsed());
            polled
        })
        .await;
    }
}

/// Submits tasks to the shards round-robin. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Scheduler {
    shards: ShardQueues<QueuedTask>,
    next: Arc<AtomicU16>,
}

impl Scheduler {
    pub(super) fn new(shards: &Shards) -> Self {
        Self { shards: shards.queues(), next: Arc::default() }
    }

    /// Makes a shard run its tasks.
    pub(super) fn attach(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        let Some(queued) = self.shards.receiver(shard) else {
            return;
        };
        let (waiting, busy, next_run_at) =
            (RefCell::default(), Cell::new(0), Instant::now().into());
        let (api, queue) =
            (Rc::downgrade(api), Rc::new(ThrottledQueue { waiting, busy, next_run_at }));
        handle.add_source(move |_| {
            for queued in queued.try_iter() {
                match (queued, api.upgrade()) {
                    (QueuedTask::Internal(task), Some(api)) => drop(Runtime::spawn(task(api))),
                    (QueuedTask::Plugin(task), Some(api)) => queue.push(task, api),
                    (_, None) => {}
                }
            }
            false
        });
    }

    /// Submits an internal task. A stopping shard may drop it.
    pub(super) fn spawn(&self, task: impl FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send + 'static) {
        self.enqueue(QueuedTask::Internal(Box::new(task)));
    }

    /// Submits a plugin request, subject to throttling.
    pub(super) fn spawn_throttled(
        &self,
        task: impl FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send + 'static,
    ) {
        self.enqueue(QueuedTask::Plugin(Box::new(task)));
    }

    fn enqueue(&self, task: QueuedTask) {
        let shard = self.next.fetch_add(1, Ordering::Relaxed) % self.shards.shard_count().max(1);
        self.shards.send(ShardId(shard), task);
    }
}

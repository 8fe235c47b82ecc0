//! A shard's run queue for the tasks of this crate and of openraft. One monoio task runs them all.
//!
//! An entry passes through a chain of tasks that wake each other. monoio makes a system call after
//! every third task of such a chain, and cannot run it within a turn of the shard.

#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    ptr,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures::{StreamExt as _, channel::mpsc, future::LocalBoxFuture};

/// Polls in a row, after which sockets and the shard's driver get to run.
const POLL_COUNT_MAX: usize = 128;

thread_local! {
    /// Never dropped: the destructors of tasks need the runtime, which ends before the thread.
    static QUEUE: Cell<Option<&'static TaskQueue>> = const { Cell::new(None) };
}

/// Runs all further tasks of this thread in one queue. Call it once, inside a monoio runtime.
pub fn install_task_queue() {
    let (remote, mut woken) = mpsc::unbounded();
    let queue: &TaskQueue = Box::leak(Box::new(TaskQueue {
        slots: RefCell::default(),
        free: RefCell::default(),
        ready: RefCell::default(),
        host: OnceCell::new(),
        is_host_woken: Cell::new(true),
        is_running: Cell::new(false),
        remote,
    }));
    QUEUE.set(Some(queue));
    drop(monoio::spawn(poll_fn(|context| queue.poll_host(context))));
    drop(monoio::spawn(async move {
        while let Some(index) = woken.next().await {
            queue.schedule(index);
        }
    }));
}

/// Calls `work`, then runs the tasks that it has woken, and those that they wake. Tasks that were
/// ready before stay queued, so the caller does not wait for unrelated work.
pub fn run_tasks_woken_by<T>(work: impl FnOnce() -> T) -> T {
    let Some(queue) = TaskQueue::current().filter(|queue| !queue.is_running.replace(true)) else {
        return work();
    };
    let earlier_count = queue.ready.borrow().len();
    let result = work();
    queue.run(earlier_count);
    if !queue.ready.borrow().is_empty() {
        queue.wake_host();
    }
    result
}

pub(super) struct TaskQueue {
    slots: RefCell<Vec<Slot>>,
    free: RefCell<Vec<usize>>,
    ready: RefCell<VecDeque<usize>>,
    /// The monoio task that runs the queue.
    host: OnceCell<Waker>,
    is_host_woken: Cell<bool>,
    is_running: Cell<bool>,
    /// Carries wake-ups from other threads.
    remote: mpsc::UnboundedSender<usize>,
}

/// The place of one task at a time.
struct Slot {
    /// `None` while the slot is free or its task is being polled.
    task: Option<LocalBoxFuture<'static, ()>>,
    /// Outlives the task, so a late wake-up may cause a needless poll of the next one.
    waker: Waker,
    is_ready: bool,
}

impl TaskQueue {
    pub(super) fn current() -> Option<&'static Self> {
        QUEUE.get()
    }

    pub(super) fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        self.schedule(self.insert(task));
    }

    /// Like [`Self::spawn`], but polls the task once before returning.
    pub(super) fn start(&self, task: LocalBoxFuture<'static, ()>) {
        self.poll(self.insert(task));
    }

    fn insert(&self, task: LocalBoxFuture<'static, ()>) -> usize {
        let mut slots = self.slots.borrow_mut();
        let index = self.free.borrow_mut().pop().unwrap_or(slots.len());
        if let Some(slot) = slots.get_mut(index) {
            slot.task = Some(task);
        } else {
            let waker = SlotWaker { queue: self.address(), index, remote: self.remote.clone() };
            slots.push(Slot { task: Some(task), waker: Arc::new(waker).into(), is_ready: false });
        }
        index
    }

    fn address(&self) -> usize {
        ptr::from_ref(self).addr()
    }

    fn schedule(&self, index: usize) {
        if let Some(slot) = self.slots.borrow_mut().get_mut(index).filter(|slot| !slot.is_ready) {
            slot.is_ready = true;
            self.ready.borrow_mut().push_back(index);
        }
        if !self.is_running.get() {
            self.wake_host();
        }
    }

    fn wake_host(&self) {
        if !self.is_host_woken.replace(true)
            && let Some(host) = self.host.get()
        {
            host.wake_by_ref();
        }
    }

    fn poll_host(&'static self, context: &Context<'_>) -> Poll<()> {
        self.host.get_or_init(|| context.waker().clone());
        self.is_host_woken.set(false);
        self.is_running.set(true);
        self.run(0);
        if !self.ready.borrow().is_empty() {
            // A monoio task that wakes itself runs again before all others.
            drop(monoio::spawn(async move { self.wake_host() }));
        }
        Poll::Pending
    }

    /// Polls the ready tasks behind the first `skipped_count`, then clears `is_running`.
    fn run(&self, skipped_count: usize) {
        for _ in 0..POLL_COUNT_MAX {
            let Some(index) = self.ready.borrow_mut().remove(skipped_count) else { break };
            if let Some(slot) = self.slots.borrow_mut().get_mut(index) {
                slot.is_ready = false;
            }
            self.poll(index);
        }
        self.is_running.set(false);
    }

    fn poll(&self, index: usize) {
        let take = |slot: &mut Slot| Some((slot.task.take()?, slot.waker.clone()));
        let taken = self.slots.borrow_mut().get_mut(index).and_then(take);
        let Some((mut task, waker)) = taken else { return };
        if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.free.borrow_mut().push(index);
        } else if let Some(slot) = self.slots.borrow_mut().get_mut(index) {
            slot.task = Some(task);
        }
    }
}

struct SlotWaker {
    /// The address of the queue, which identifies its thread.
    queue: usize,
    index: usize,
    remote: mpsc::UnboundedSender<usize>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match TaskQueue::current().filter(|queue| queue.address() == self.queue) {
            Some(queue) => queue.schedule(self.index),
            // Fails only if the runtime has ended.
            None => drop(self.remote.unbounded_send(self.index)),
        }
    }
}

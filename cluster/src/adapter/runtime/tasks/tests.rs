#![expect(clippy::unwrap_used, reason = "tests")]

use std::{rc::Rc, thread, time::Duration};

use futures::channel::oneshot;
use openraft::AsyncRuntime as _;

use super::*;
use crate::{
    Runtime,
    adapter::runtime::{run_now, spawn},
};

/// Uses a new thread, because a queue cannot be uninstalled.
fn with_queue(test: impl AsyncFnOnce() + Send + 'static) {
    let run = move || {
        Runtime::new(1).block_on(async {
            install_task_queue();
            Runtime::timeout(Duration::from_secs(30), test()).await.unwrap();
        });
    };
    thread::spawn(run).join().unwrap();
}

#[test]
fn only_the_woken_chain_runs_inline() {
    with_queue(async || {
        let order = Rc::new(RefCell::new(Vec::new()));
        let record = |name| {
            let order = order.clone();
            async move { order.borrow_mut().push(name) }
        };
        let (sender, woken) = oneshot::channel();
        let (first, second) = (record("first"), record("second"));
        run_now(async move {
            woken.await.unwrap();
            spawn(second);
            first.await;
        });
        let unrelated = Runtime::spawn(record("unrelated"));
        run_tasks_woken_by(|| sender.send(())).unwrap();
        assert_eq!(*order.borrow(), ["first", "second"]);
        unrelated.await.unwrap();
    });
}

#[test]
fn task_that_is_always_ready_lets_others_run() {
    with_queue(async || {
        let poll_count = Rc::new(Cell::new(0));
        let count = poll_count.clone();
        let spinning = poll_fn(move |context| {
            count.update(|count| count + 1);
            context.waker().wake_by_ref();
            if count.get() < 10 * POLL_COUNT_MAX { Poll::Pending } else { Poll::Ready(()) }
        });
        let spinning = run_tasks_woken_by(|| Runtime::spawn(spinning));
        assert_eq!(poll_count.get(), POLL_COUNT_MAX);
        let seen = monoio::spawn(async move { poll_count.get() }).await;
        assert_eq!(seen, 2 * POLL_COUNT_MAX);
        spinning.await.unwrap();
    });
}

#[test]
fn timers_and_other_threads_wake_tasks() {
    with_queue(async || {
        let (sender, woken) = oneshot::channel();
        let task = run_tasks_woken_by(|| {
            Runtime::spawn(async move {
                woken.await.unwrap();
                Runtime::sleep(Duration::from_millis(1)).await;
            })
        });
        thread::spawn(|| sender.send(())).join().unwrap().unwrap();
        task.await.unwrap();
    });
}

#[test]
fn finished_tasks_free_their_slots() {
    with_queue(async || {
        for _ in 0..10 {
            run_now(async {});
            Runtime::spawn(async {}).await.unwrap();
        }
        assert_eq!(TaskQueue::current().unwrap().slots.borrow().len(), 1);
    });
}

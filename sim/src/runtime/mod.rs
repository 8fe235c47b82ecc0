//! The deterministic runtime: openraft's, and that of everything else in a simulation.

mod clock;
mod executor;
mod notify;

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use jindou_cluster::Simulation;
pub use jindou_workload::SimRng;

pub use self::{
    clock::Clock,
    executor::{Executor, ProcessId, WORLD},
    notify::Notify,
};

/// The current process's monotonic time, in nanoseconds.
pub fn now_ns() -> u64 {
    Executor::current().local_ns()
}

/// Waits until a deadline on the process's clock.
#[derive(Debug)]
pub struct Sleep {
    deadline_ns: u64,
    timer: Option<(executor::TimerId, Waker)>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let executor = Executor::current();
        let is_over = executor.local_ns() >= self.deadline_ns;
        if let Some((timer, waker)) = self.timer.take() {
            if !is_over && waker.will_wake(context.waker()) {
                self.timer = Some((timer, waker));
                return Poll::Pending;
            }
            executor.cancel(timer);
        }
        if is_over {
            return Poll::Ready(());
        }
        let (at_ns, waker) = (executor.global_ns(self.deadline_ns), context.waker());
        self.timer = Some((executor.wake_at(at_ns, waker.clone()), waker.clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some((timer, _)), Some(executor)) = (&self.timer, Executor::try_current()) {
            executor.cancel(*timer);
        }
    }
}

/// The error of an expired timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timed out")
    }
}

/// A future with a timeout.
pub struct Timeout<F> {
    work: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(done) = self.work.as_mut().poll(context) {
            return Poll::Ready(Ok(done));
        }
        Pin::new(&mut self.sleep).poll(context).map(|()| Err(Elapsed))
    }
}

/// Sleeps on the current process's clock.
pub fn sleep(duration: Duration) -> Sleep {
    let duration_ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Sleep { deadline_ns: now_ns().saturating_add(duration_ns), timer: None }
}

/// Runs `work` with a timeout.
pub async fn timeout<F: Future>(duration: Duration, work: F) -> Result<F::Output, Elapsed> {
    Timeout { work: Box::pin(work), sleep: sleep(duration) }.await
}

/// Yields to other ready tasks.
pub async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Spawns a task in the current process.
pub fn spawn(work: impl Future<Output = ()> + 'static) {
    Executor::current().spawn(work);
}

/// Exposes this thread's simulation to the Raft layer.
pub(super) struct Thread;

impl Simulation for Thread {
    fn now_ns(&self) -> u64 {
        now_ns()
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        spawn(task);
    }

    fn sleep_until(&self, at_ns: u64) -> LocalBoxFuture<'static, ()> {
        Box::pin(Sleep { deadline_ns: at_ns, timer: None })
    }

    fn random_u64(&self) -> u64 {
        Executor::current().random()
    }

    fn block_on(&self, task: LocalBoxFuture<'_, ()>) {
        Executor::new(SimRng::new(0, "runtime")).block_on(task);
    }
}

#[cfg(test)]
mod tests {
    use jindou_cluster::{Runtime, simulate};

    use super::*;

    #[test]
    fn passes_openraft_runtime_suite() {
        simulate(&Thread);
        openraft_rt::testing::Suite::<Runtime>::test_all();
    }
}

//! Timers backed by monoio or a simulation.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use futures::future::LocalBoxFuture;
use pin_project_lite::pin_project;

use super::{Instant, SIMULATION};

/// Completes at a deadline and wakes the task that polled it last.
pub struct Sleep {
    deadline: Instant,
    /// Boxed, because a monoio timer takes 640 bytes and openraft copies its whole future for each
    /// command.
    timer: LocalBoxFuture<'static, ()>,
    /// Identifies the task that the timer will wake.
    task: Option<*const ()>,
}

impl Sleep {
    pub(super) fn until(deadline: Instant) -> Self {
        let timer = match SIMULATION.get() {
            None => Box::pin(monoio::time::sleep_until(deadline.to_real().into())),
            Some(simulation) => simulation.sleep_until(deadline.to_ns()),
        };
        Self { deadline, timer, task: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // A monoio timer keeps its first waker, so a future polled before it was spawned would
        // sleep forever.
        let task = context.waker().data();
        if self.task.is_some_and(|known| known != task) {
            *self = Self::until(self.deadline);
        }
        self.task = Some(task);
        self.timer.as_mut().poll(context)
    }
}

/// The timeout expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

pin_project! {
    /// A future with a timeout.
    pub struct Timeout<F> {
        #[pin]
        work: F,
        #[pin]
        sleep: Sleep,
    }
}

impl<F> Timeout<F> {
    pub(super) fn new(work: F, sleep: Sleep) -> Self {
        Self { work, sleep }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(done) = this.work.poll(context) {
            return Poll::Ready(Ok(done));
        }
        this.sleep.poll(context).map(|()| Err(Elapsed))
    }
}

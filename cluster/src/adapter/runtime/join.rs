//! Join handles for spawned tasks.

use std::{
    cell::RefCell,
    convert::Infallible,
    future::Future,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

/// Resolves to a task's result. Dropping it detaches the task.
pub struct JoinHandle<T>(Rc<RefCell<JoinState<T>>>);

struct JoinState<T> {
    done: Option<T>,
    waiting: Option<Waker>,
}

/// Wraps a future in a task that passes its result to a handle.
pub(super) fn task<F>(work: F) -> (impl Future<Output = ()> + 'static, JoinHandle<F::Output>)
where
    F: Future + 'static,
    F::Output: 'static,
{
    let joined = Rc::new(RefCell::new(JoinState { done: None, waiting: None }));
    let handle = JoinHandle(joined.clone());
    let task = async move {
        let done = work.await;
        let mut joined = joined.borrow_mut();
        joined.done = Some(done);
        if let Some(waiting) = joined.waiting.take() {
            waiting.wake();
        }
    };
    (task, handle)
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut joined = self.0.borrow_mut();
        match joined.done.take() {
            Some(done) => Poll::Ready(Ok(done)),
            None => {
                joined.waiting = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

//! A single-waiter notification. One sent before the wait is retained.

use std::{
    future::poll_fn,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
};

/// Thread-safe, so that `Send` callbacks can use it.
#[derive(Debug, Default)]
pub struct Notify {
    is_set: AtomicBool,
    waiting: Mutex<Option<Waker>>,
}

impl Notify {
    /// Wakes the current or next waiter.
    pub fn notify(&self) {
        self.is_set.store(true, Ordering::Relaxed);
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waiting) = waiting {
            waiting.wake();
        }
    }

    /// Waits for a notification.
    pub async fn wait(&self) {
        poll_fn(|context| {
            if self.is_set.swap(false, Ordering::Relaxed) {
                return Poll::Ready(());
            }
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            *waiting = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

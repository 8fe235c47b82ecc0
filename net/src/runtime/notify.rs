//! Waking tasks of the same thread: the driver, and readers that wait for its next turn.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    task::{Context, Poll, Waker},
};

/// A single-waiter, single-thread notification. A notification sent before the wait is retained.
#[derive(Debug, Default)]
pub(crate) struct Notify {
    set: Cell<bool>,
    waiting: RefCell<Option<Waker>>,
}

impl Notify {
    /// Wakes the waiting task, now or when it waits next.
    pub(crate) fn notify(&self) {
        if !self.set.replace(true) {
            let waker = self.waiting.borrow_mut().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    /// Ready once for any number of notifications.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.set.replace(false) {
            return Poll::Ready(());
        }
        let mut waiting = self.waiting.borrow_mut();
        match waiting.as_ref() {
            Some(waker) if waker.will_wake(context.waker()) => {}
            _ => *waiting = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// Waits for a notification.
    pub(crate) async fn wait(&self) {
        poll_fn(|context| self.poll(context)).await;
    }

    /// Whether a notification is pending.
    pub(crate) fn is_set(&self) -> bool {
        self.set.get()
    }

    /// Discards a pending notification.
    pub(crate) fn clear(&self) {
        self.set.set(false);
    }
}

/// Holds tasks back until the driver has had a turn, or while the shard must not take new work.
#[derive(Debug, Default)]
pub(crate) struct TurnGate {
    turn: Cell<u64>,
    closed: Cell<bool>,
    waiting: RefCell<Vec<Waker>>,
    /// Tasks that resume even while the gate is closed.
    yielding: RefCell<Vec<Waker>>,
}

impl TurnGate {
    /// The turn that is currently collecting events.
    pub(crate) fn turn(&self) -> u64 {
        self.turn.get()
    }

    /// Starts the next turn. Unless `closed`, wakes waiting tasks ahead of those that yielded.
    pub(crate) fn next(&self, closed: bool) {
        self.turn.set(self.turn.get() + 1);
        self.closed.set(closed);
        if !closed {
            let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
            for waker in waiting {
                waker.wake();
            }
        }
        for waker in std::mem::take(&mut *self.yielding.borrow_mut()) {
            waker.wake();
        }
    }

    /// Whether new work is blocked.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Waits until the turn after `turn` has begun and the gate is open.
    pub(crate) async fn wait_open(&self, turn: u64) {
        poll_fn(|context| {
            if self.turn.get() != turn && !self.closed.get() {
                return Poll::Ready(());
            }
            self.waiting.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Waits until the turn after `turn` has begun, whether the gate is open or not.
    pub(crate) async fn wait_next_turn(&self, turn: u64) {
        poll_fn(|context| {
            if self.turn.get() != turn {
                return Poll::Ready(());
            }
            self.yielding.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

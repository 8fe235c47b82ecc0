//! Delivers responses to futures on the same thread.

use std::{
    cell::RefCell,
    collections::HashMap,
    future::Future,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

enum Waiter<T> {
    Waiting(Option<Waker>),
    Completed(T),
}

struct Table<T> {
    ticket_next: u64,
    waiting: HashMap<u64, Waiter<T>>,
}

/// Pending futures by ticket.
pub(crate) struct Waiters<T>(Rc<RefCell<Table<T>>>);

impl<T> Clone for Waiters<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self(Rc::new(RefCell::new(Table { ticket_next: 0, waiting: HashMap::new() })))
    }
}

impl<T> Waiters<T> {
    /// Returns a ticket and the future for its response. Dropping the future discards the response.
    pub(crate) fn wait(&self) -> (u64, Waiting<T>) {
        let mut table = self.0.borrow_mut();
        table.ticket_next += 1;
        let ticket = table.ticket_next;
        table.waiting.insert(ticket, Waiter::Waiting(None));
        (ticket, Waiting { waiters: self.clone(), ticket })
    }

    /// Completes a waiter, unless it was dropped or is already complete.
    pub(crate) fn complete(&self, ticket: u64, complete: T) {
        let mut table = self.0.borrow_mut();
        let Some(waiter) = table.waiting.get_mut(&ticket) else {
            return;
        };
        if matches!(waiter, Waiter::Completed(_)) {
            return;
        }
        let before = std::mem::replace(waiter, Waiter::Completed(complete));
        drop(table);
        if let Waiter::Waiting(Some(waker)) = before {
            waker.wake();
        }
    }

    /// Completes all waiters with the same response.
    pub(crate) fn complete_all(&self, response: impl Fn() -> T) {
        let tickets: Vec<u64> = self.0.borrow().waiting.keys().copied().collect();
        for ticket in tickets {
            self.complete(ticket, response());
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.borrow().waiting.len()
    }
}

/// See [`Waiters::wait`].
pub(crate) struct Waiting<T> {
    waiters: Waiters<T>,
    ticket: u64,
}

impl<T> Future for Waiting<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut table = self.waiters.0.borrow_mut();
        match table.waiting.remove(&self.ticket) {
            Some(Waiter::Completed(response)) => Poll::Ready(response),
            Some(Waiter::Waiting(_)) | None => {
                let waker = Some(context.waker().clone());
                table.waiting.insert(self.ticket, Waiter::Waiting(waker));
                Poll::Pending
            }
        }
    }
}

impl<T> Drop for Waiting<T> {
    fn drop(&mut self) {
        self.waiters.0.borrow_mut().waiting.remove(&self.ticket);
    }
}

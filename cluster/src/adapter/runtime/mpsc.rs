//! A bounded single-threaded channel. Blocked senders proceed in FIFO order.

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    mem,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
};

use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};

/// The capacity that an empty queue retains: a group may never see another burst.
const KEEP_COUNT_MAX: usize = 64;

/// [`Mpsc`] within a thread.
#[derive(Debug)]
pub struct LocalMpsc;

struct Queue<T> {
    items: VecDeque<T>,
    count_max: usize,
    sender_count: usize,
    /// The receiver is gone.
    is_closed: bool,
    receiver: Option<Waker>,
    /// Blocked senders, by ticket.
    waiting: VecDeque<(u64, Waker)>,
    ticket_next: u64,
}

impl<T> Queue<T> {
    /// Whether a sender with this ticket, or without one, may enqueue.
    fn can_send(&self, ticket: Option<u64>) -> bool {
        let first = self.waiting.front().map(|(first, _)| *first);
        self.items.len() < self.count_max && (first.is_none() || first == ticket)
    }

    /// The sender to wake, if there is capacity.
    fn next_sender(&self) -> Option<Waker> {
        let (_, waker) = self.waiting.front()?;
        (self.items.len() < self.count_max).then(|| waker.clone())
    }
}

type Shared<T> = Rc<RefCell<Queue<T>>>;

/// A sender waiting for capacity.
struct SendWaiter<'a, T> {
    queue: &'a Shared<T>,
    ticket: Option<u64>,
}

impl<T> SendWaiter<'_, T> {
    /// Ready when there is capacity or the receiver is gone.
    fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let queue = &mut *self.queue.borrow_mut();
        if queue.is_closed || queue.can_send(self.ticket) {
            return Poll::Ready(());
        }
        let waker = context.waker();
        let ticket = *self.ticket.get_or_insert_with(|| {
            queue.ticket_next += 1;
            queue.waiting.push_back((queue.ticket_next, waker.clone()));
            queue.ticket_next
        });
        if let Some((_, known)) = queue.waiting.iter_mut().find(|(of, _)| *of == ticket) {
            known.clone_from(waker);
        }
        Poll::Pending
    }
}

impl<T> Drop for SendWaiter<'_, T> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let next = {
            let mut queue = self.queue.borrow_mut();
            queue.waiting.retain(|(of, _)| *of != ticket);
            queue.next_sender()
        };
        if let Some(next) = next {
            next.wake();
        }
    }
}

/// See [`Mpsc::Sender`].
pub struct Sender<T>(Shared<T>);

/// See [`Mpsc::WeakSender`].
pub struct WeakSender<T>(Shared<T>);

/// See [`Mpsc::Receiver`].
pub struct Receiver<T>(Shared<T>);

impl Mpsc for LocalMpsc {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type WeakSender<T> = WeakSender<T>;

    fn channel<T>(buffer: usize) -> (Sender<T>, Receiver<T>) {
        let queue = Rc::new(RefCell::new(Queue {
            items: VecDeque::new(),
            count_max: buffer,
            sender_count: 1,
            is_closed: false,
            receiver: None,
            waiting: VecDeque::new(),
            ticket_next: 0,
        }));
        (Sender(queue.clone()), Receiver(queue))
    }
}

impl<T> MpscSender<LocalMpsc, T> for Sender<T> {
    /// Not an `async fn`, whose future would reserve space for the item twice.
    fn send(&self, msg: T) -> impl Future<Output = Result<(), SendError<T>>> {
        let mut waiting = Some((SendWaiter { queue: &self.0, ticket: None }, msg));
        poll_fn(move |context| {
            if let Some((waiter, _)) = &mut waiting {
                ready!(waiter.poll(context));
            }
            // Drop the waiter only after enqueueing, so that the next sender is woken only if
            // capacity remains.
            let Some((_waiter, msg)) = waiting.take() else { return Poll::Ready(Ok(())) };
            let receiver = {
                let mut queue = self.0.borrow_mut();
                if queue.is_closed {
                    return Poll::Ready(Err(SendError(msg)));
                }
                queue.items.push_back(msg);
                queue.receiver.take()
            };
            if let Some(receiver) = receiver {
                receiver.wake();
            }
            Poll::Ready(Ok(()))
        })
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> MpscWeakSender<LocalMpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut queue = self.0.borrow_mut();
        if queue.sender_count == 0 {
            return None;
        }
        queue.sender_count += 1;
        Some(Sender(self.0.clone()))
    }
}

impl<T> MpscReceiver<T> for Receiver<T> {
    async fn recv(&mut self) -> Option<T> {
        poll_fn(|context| match self.try_recv() {
            Ok(item) => Poll::Ready(Some(item)),
            Err(TryRecvError::Disconnected) => Poll::Ready(None),
            Err(TryRecvError::Empty) => {
                let mut queue = self.0.borrow_mut();
                if !queue.receiver.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                    let old = queue.receiver.replace(context.waker().clone());
                    // Dropping a waker may re-enter this channel.
                    drop((queue, old));
                }
                Poll::Pending
            }
        })
        .await
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let (item, sender) = {
            let mut queue = self.0.borrow_mut();
            let Some(item) = queue.items.pop_front() else {
                let is_disconnected = queue.sender_count == 0;
                return Err(if is_disconnected {
                    TryRecvError::Disconnected
                } else {
                    TryRecvError::Empty
                });
            };
            if queue.items.is_empty() {
                queue.items.shrink_to(KEEP_COUNT_MAX);
            }
            (item, queue.next_sender())
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        Ok(item)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.borrow_mut().sender_count += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let receiver = {
            let mut queue = self.0.borrow_mut();
            queue.sender_count -= 1;
            if queue.sender_count == 0 { queue.receiver.take() } else { None }
        };
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let (items, senders, receiver) = {
            let mut queue = self.0.borrow_mut();
            queue.is_closed = true;
            (mem::take(&mut queue.items), mem::take(&mut queue.waiting), queue.receiver.take())
        };
        // Dropping an item may send a response that uses this queue.
        drop((items, receiver));
        for (_, sender) in senders {
            sender.wake();
        }
    }
}

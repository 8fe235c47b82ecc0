//! A single-threaded watch channel: holds the latest value and wakes receivers when it changes.

use std::{
    cell::{Cell, Ref, RefCell},
    future::poll_fn,
    mem,
    rc::Rc,
    task::{Poll, Waker},
};

use openraft_rt::{RecvError, Watch, WatchReceiver, WatchSender, watch::SendError};

/// [`Watch`] within a thread.
#[derive(Debug)]
pub struct LocalWatch;

struct Shared<T> {
    value: RefCell<T>,
    /// Incremented on each change.
    version: Cell<u64>,
    sender_count: Cell<usize>,
    receiver_count: Cell<usize>,
    receiver_next: Cell<u64>,
    /// At most one for each receiver.
    waiting: RefCell<Vec<(u64, Waker)>>,
}

impl<T> Shared<T> {
    /// Wakes all waiters. Running or dropping a waker may re-enter this channel.
    fn wake(&self) {
        if self.waiting.borrow().is_empty() {
            return;
        }
        let mut woken = self.waiting.take();
        for (_, waker) in woken.drain(..) {
            waker.wake();
        }
        // Keeps the capacity, or every wait would allocate.
        let mut waiting = self.waiting.borrow_mut();
        woken.append(&mut waiting);
        *waiting = woken;
    }

    fn changed(&self) {
        self.version.set(self.version.get() + 1);
        self.wake();
    }
}

/// See [`Watch::Sender`].
pub struct Sender<T>(Rc<Shared<T>>);

/// See [`Watch::Receiver`].
pub struct Receiver<T> {
    shared: Rc<Shared<T>>,
    id: u64,
    /// The last version seen.
    seen: u64,
}

impl<T> Receiver<T> {
    fn new(shared: &Rc<Shared<T>>, seen: u64) -> Self {
        let id = shared.receiver_next.get();
        shared.receiver_next.set(id + 1);
        shared.receiver_count.set(shared.receiver_count.get() + 1);
        Self { shared: shared.clone(), id, seen }
    }
}

impl Watch for LocalWatch {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(init: T) -> (Sender<T>, Receiver<T>) {
        let shared = Rc::new(Shared {
            value: RefCell::new(init),
            version: Cell::new(0),
            sender_count: Cell::new(1),
            receiver_count: Cell::new(0),
            receiver_next: Cell::new(0),
            waiting: RefCell::default(),
        });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

impl<T> WatchSender<LocalWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receiver_count.get() == 0 {
            return Err(SendError(value));
        }
        let old = mem::replace(&mut *self.0.value.borrow_mut(), value);
        drop(old);
        self.0.changed();
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let is_modified = modify(&mut self.0.value.borrow_mut());
        if is_modified {
            self.0.changed();
        }
        is_modified
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.0.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.get())
    }
}

impl<T> WatchReceiver<LocalWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let Self { shared, id, seen } = self;
        poll_fn(|context| {
            let version = shared.version.get();
            if mem::replace(seen, version) != version {
                return Poll::Ready(Ok(()));
            }
            if shared.sender_count.get() == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            let mut waiting = shared.waiting.borrow_mut();
            match waiting.iter_mut().find(|(of, _)| *of == *id) {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => waiting.push((*id, context.waker().clone())),
            }
            Poll::Pending
        })
        .await
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.shared.version.get();
        self.shared.value.borrow()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.sender_count.set(self.0.sender_count.get() + 1);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let left = self.0.sender_count.get() - 1;
        self.0.sender_count.set(left);
        if left == 0 {
            self.0.wake();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receiver_count.set(self.shared.receiver_count.get() - 1);
        let waker = {
            let mut waiting = self.shared.waiting.borrow_mut();
            let index = waiting.iter().position(|(of, _)| *of == self.id);
            index.map(|index| waiting.swap_remove(index))
        };
        drop(waker);
    }
}

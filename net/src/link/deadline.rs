//! Socket deadlines. Connects and reads are never cancelled; they fail when the socket is shut
//! down.

use std::{
    cell::{Cell, RefCell},
    net::Shutdown,
    rc::{Rc, Weak},
};

use socket2::Socket;

/// Shuts a socket down at a deadline unless it is cleared first, which fails pending reads and
/// connects.
pub(crate) struct SocketDeadline {
    pub(super) socket: Socket,
    deadline_ms: Cell<Option<u64>>,
}

impl SocketDeadline {
    /// Takes a duplicate of the socket's descriptor.
    pub(crate) fn new(socket: Socket) -> Rc<Self> {
        Rc::new(Self { socket, deadline_ms: Cell::new(None) })
    }

    pub(crate) fn set(&self, deadline_ms: Option<u64>) {
        self.deadline_ms.set(deadline_ms);
    }

    pub(crate) fn shut_down(&self) {
        // The peer may already have closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    fn sweep(&self, now_ms: u64) {
        if self.deadline_ms.get().is_some_and(|at| at <= now_ms) {
            self.shut_down();
        }
    }
}

/// All socket deadlines of a shard.
#[derive(Default)]
pub(crate) struct SocketDeadlines(RefCell<Vec<Weak<SocketDeadline>>>);

impl SocketDeadlines {
    pub(crate) fn add(&self, deadline: &Rc<SocketDeadline>) {
        self.0.borrow_mut().push(Rc::downgrade(deadline));
    }

    /// Shuts down sockets whose deadline has passed.
    pub(crate) fn sweep(&self, now_ms: u64) {
        self.0.borrow_mut().retain(|deadline| match deadline.upgrade() {
            Some(deadline) => {
                deadline.sweep(now_ms);
                true
            }
            None => false,
        });
    }
}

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
pub(crate) struct Fuse {
    pub(super) socket: Socket,
    deadline_ms: Cell<Option<u64>>,
}

impl Fuse {
    /// Takes a duplicate of the socket's descriptor.
    pub(crate) fn new(socket: Socket) -> Rc<Self> {
        Rc::new(Self { socket, deadline_ms: Cell::new(None) })
    }

    pub(crate) fn set(&self, deadline_ms: Option<u64>) {
        self.deadline_ms.set(deadline_ms);
    }

    pub(crate) fn blow(&self) {
        // The peer may already have closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    fn sweep(&self, now_ms: u64) {
        if self.deadline_ms.get().is_some_and(|at| at <= now_ms) {
            self.blow();
        }
    }
}

/// All socket deadlines of a shard.
#[derive(Default)]
pub(crate) struct Fuses(RefCell<Vec<Weak<Fuse>>>);

impl Fuses {
    pub(crate) fn add(&self, fuse: &Rc<Fuse>) {
        self.0.borrow_mut().push(Rc::downgrade(fuse));
    }

    /// Shuts down sockets whose deadline has passed.
    pub(crate) fn sweep(&self, now_ms: u64) {
        self.0.borrow_mut().retain(|fuse| match fuse.upgrade() {
            Some(fuse) => {
                fuse.sweep(now_ms);
                true
            }
            None => false,
        });
    }
}

//! Offers a public connection for eviction while it has neither a request nor unsent output.

use std::{cell::Cell, os::fd::AsRawFd as _};

use crate::{
    admission::{Admission, Permit},
    runtime::rt::SocketGuard,
};

pub(super) struct KeepAlive {
    admission: Admission,
    /// Another shard may shut the descriptor down, so it must not be reused.
    socket: SocketGuard,
    /// `None` while the connection is idle, and after its eviction.
    permit: Cell<Option<Permit>>,
    idle_key: Cell<Option<u64>>,
    has_request: Cell<bool>,
}

impl KeepAlive {
    pub(super) fn new(admission: Admission, socket: SocketGuard, permit: Permit) -> Self {
        let permit = Cell::new(Some(permit));
        Self { admission, socket, permit, idle_key: Cell::new(None), has_request: Cell::new(false) }
    }

    /// Returns `false` after an eviction. The request must not run then: its client will repeat it.
    pub(super) fn on_request(&self) -> bool {
        let permit = self.take_permit();
        self.has_request.set(permit.is_some());
        self.permit.set(permit);
        self.has_request.get()
    }

    pub(super) fn on_response(&self) {
        self.has_request.set(false);
    }

    /// The kernel has all output.
    pub(super) fn on_flush(&self) {
        if !self.has_request.get()
            && let Some(permit) = self.permit.take()
        {
            self.idle_key.set(Some(self.admission.idle().push(self.socket.as_raw_fd(), permit)));
        }
    }

    fn take_permit(&self) -> Option<Permit> {
        self.permit.take().or_else(|| Some(self.admission.idle().remove(self.idle_key.take()?)?.1))
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.take_permit();
    }
}

//! Backpressure for TLS listeners. While a shard can start no further handshake, each accept task
//! holds one unread connection, and the others stay in the listen backlog.

use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Duration};

use crate::runtime::{handle::Handle, notify::Notify};

/// How often the first task checks for room. A full table is more work than that.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The waiting accept tasks of a shard in arrival order, so that no listener starves another.
#[derive(Default)]
pub(crate) struct HandshakeQueue(RefCell<VecDeque<Rc<Notify>>>);

impl Handle {
    /// Waits until a handshake can start, which it must before the caller's next await. Returns
    /// `false` if the drain begins first. Must not be cancelled.
    pub(super) async fn wait_for_handshake_room(&self) -> bool {
        let (queue, is_first) = (&self.0.handshake_queue.0, Rc::new(Notify::default()));
        queue.borrow_mut().push_back(Rc::clone(&is_first));
        if queue.borrow().len() > 1 {
            is_first.wait().await;
        }
        while !self.is_draining() && !self.make_room_for_handshake() {
            monoio::time::sleep(RETRY_INTERVAL).await;
        }
        let mut queue = queue.borrow_mut();
        queue.pop_front();
        if let Some(next) = queue.front() {
            next.notify();
        }
        !self.is_draining()
    }

    fn make_room_for_handshake(&self) -> bool {
        // An aborted handshake keeps its memory until its reader has left the quota's queue.
        self.0.handshake_quota.waiter_count() <= self.0.settings.handshake_count_max
            && self.0.conns.borrow_mut().make_room_for_handshake(self.now().mono_ms)
    }
}

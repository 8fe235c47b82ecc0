//! How a shard's rooms divide their memory budget (docs/develop/rooms.md#memory). Viewers and senders
//! come first, up to their limits. Backlogs and queued output each get half of what those leave.

use crate::shard::memory::{Charge, Memory};

/// The approximate bytes of a viewer's entries in its feed and in the index by connection.
pub(super) const VIEWER_SIZE: usize = 128;

/// The bytes of viewers and subscriptions. Additions count at once, and each tick recomputes the total.
#[derive(Debug, Default)]
pub(super) struct ViewerMemory(Option<Charge>);

impl ViewerMemory {
    pub(super) fn size(&self) -> usize {
        self.0.as_ref().map_or(0, Charge::size)
    }

    pub(super) fn set(&mut self, memory: &Memory, size: usize) {
        self.0 = (size > 0).then(|| memory.room_viewers.charge(size));
    }

    pub(super) fn add(&mut self, memory: &Memory, size: usize) {
        self.set(memory, self.size() + size);
    }

    pub(super) fn subtract(&mut self, memory: &Memory, size: usize) {
        self.set(memory, self.size().saturating_sub(size));
    }
}

/// Whether another viewer or subscription may be added.
pub(super) fn admits_viewers(memory: &Memory) -> bool {
    memory.room_viewers.used() < memory.room_viewers.limit() / 4 * 3
}

/// The current limit on all backlogs, and equally on all queued output.
pub(super) fn message_limit(memory: &Memory) -> usize {
    let taken = memory.room_viewers.used() + memory.room_senders.used();
    memory.room_output.limit().saturating_sub(taken.div_ceil(2))
}

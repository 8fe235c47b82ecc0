//! Trims a Raft group's webhook queue: the next entry deletes the events that the receiver has
//! acknowledged.

use super::{Slots, Waiter};
use crate::{entry::Command, id::SlotId, shard::context::Context};

impl Slots {
    /// Records that the receiver has acknowledged all events up to this one.
    pub(crate) fn note_notices_done(&mut self, slot: SlotId, done: Option<(u64, u64)>) {
        if let Some(state) = self.by_id.get_mut(&slot).filter(|_| done.is_some()) {
            state.notices_done = done;
        }
    }

    /// Proposes the deletion of acknowledged events, if no other entry has carried it.
    pub(crate) fn let_notices_go(&mut self, ctx: &mut Context, slot: SlotId) {
        let done = self.by_id.get_mut(&slot).and_then(|state| state.notices_done.take());
        let Some((up_to, total)) = done else {
            return;
        };
        let command = Command::NoticesDone { up_to, total };
        if !self.offer(ctx, slot, [(command, Waiter::Nobody)]) {
            self.note_notices_done(slot, done);
        }
    }
}

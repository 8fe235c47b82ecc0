//! Tracks events consumed by both the webhook receiver and plugins, which complete only after both
//! acknowledge them.

use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::EventId;

/// For each shared event, the number of acknowledgements to absorb before completion.
#[derive(Default)]
pub(super) struct SharedAcks {
    pending: Mutex<HashMap<EventId, u32>>,
    /// The map's length, to skip the lock when it is empty.
    count: AtomicUsize,
}

impl SharedAcks {
    /// Registers an event with two consumers.
    pub(super) fn add(&self, event: EventId) {
        let mut left = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        *left.entry(event).or_default() += 1;
        self.count.store(left.len(), Ordering::Release);
    }

    /// Records an acknowledgement and returns whether it was the last.
    pub(super) fn acknowledge(&self, event: &EventId) -> bool {
        if self.count.load(Ordering::Acquire) == 0 {
            return true;
        }
        let mut left = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(more) = left.get_mut(event) else {
            return true;
        };
        *more -= 1;
        if *more == 0 {
            left.remove(event);
        }
        self.count.store(left.len(), Ordering::Release);
        false
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::RaftGroupId;

    use super::*;

    #[test]
    fn shared_event_completes_on_second_ack() {
        let (acks, event) = (SharedAcks::default(), |number| EventId {
            raft_group: RaftGroupId(1),
            incarnation: 1,
            number,
            is_offline: false,
        });
        acks.add(event(1));
        // An event that is dispatched twice has the same ID.
        acks.add(event(1));
        let ends: Vec<bool> = (0..4).map(|_| acks.acknowledge(&event(1))).collect();
        assert_eq!((ends, acks.acknowledge(&event(2))), (vec![false, false, true, true], true));
    }
}

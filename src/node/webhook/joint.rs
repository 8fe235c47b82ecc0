//! Tracks events consumed by both the webhook receiver and plugins, which complete only after both
//! acknowledge them.

use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::Taken;

/// For each shared event, the number of acknowledgements to absorb before completion.
#[derive(Default)]
pub(super) struct Joint {
    left: Mutex<HashMap<Taken, u32>>,
    /// The map's length, to skip the lock when it is empty.
    count: AtomicUsize,
}

impl Joint {
    /// Registers an event with two consumers.
    pub(super) fn add(&self, event: Taken) {
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        *left.entry(event).or_default() += 1;
        self.count.store(left.len(), Ordering::Release);
    }

    /// Records an acknowledgement and returns whether it was the last.
    pub(super) fn ends(&self, event: &Taken) -> bool {
        if self.count.load(Ordering::Acquire) == 0 {
            return true;
        }
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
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
    use jindou_core::id::SlotId;

    use super::*;

    #[test]
    fn what_two_are_to_take_ends_with_the_second() {
        let (joint, event) =
            (Joint::default(), |number| Taken { slot: SlotId(1), incarnation: 1, number });
        joint.add(event(1));
        // Both events of a message that is dispatched twice have the same number.
        joint.add(event(1));
        let ends: Vec<bool> = (0..4).map(|_| joint.ends(&event(1))).collect();
        assert_eq!((ends, joint.ends(&event(2))), (vec![false, false, true, true], true));
    }
}

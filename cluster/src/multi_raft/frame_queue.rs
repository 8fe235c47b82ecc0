//! Holds Raft frames, in arrival order, while the group that they address is being opened.

use std::{cell::RefCell, collections::BTreeMap};

use bytes::Bytes;

use crate::types::GroupId;

/// The maximum number of frames queued while a group opens. Senders retry the rest.
const QUEUED_FRAMES_MAX: usize = 64;

/// A frame and its response callback.
pub(super) type QueuedFrame = (Bytes, Box<dyn FnOnce(Bytes)>);

#[derive(Default)]
pub(super) struct FrameQueue(RefCell<BTreeMap<GroupId, Vec<QueuedFrame>>>);

impl FrameQueue {
    pub(super) fn has_frames(&self, id: GroupId) -> bool {
        self.0.borrow().contains_key(&id)
    }

    /// Queues a frame, or returns it if the group's queue is full.
    pub(super) fn push(&self, id: GroupId, frame: QueuedFrame) -> Result<(), QueuedFrame> {
        let mut queues = self.0.borrow_mut();
        let frames = queues.entry(id).or_default();
        if frames.len() >= QUEUED_FRAMES_MAX {
            return Err(frame);
        }
        frames.push(frame);
        Ok(())
    }

    pub(super) fn take(&self, id: GroupId) -> Vec<QueuedFrame> {
        self.0.borrow_mut().remove(&id).unwrap_or_default()
    }

    pub(super) fn clear(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_per_group() {
        let queue = FrameQueue::default();
        let push = |id| queue.push(GroupId(id), (Bytes::new(), Box::new(drop))).is_ok();
        assert!((0..QUEUED_FRAMES_MAX).all(|_| push(1)));
        assert!(!push(1) && push(2));
        assert_eq!(queue.take(GroupId(1)).len(), QUEUED_FRAMES_MAX);
        assert!(!queue.has_frames(GroupId(1)));
    }
}

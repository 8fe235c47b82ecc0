//! Read backpressure. Only open connections can be paused: closing one resumes its reader, which has to see the end of
//! the stream before the connection is released.

use std::task::{Context, Poll};

use jindou_core::model::id::ConnId;

use super::{ConnTable, Phase};

impl ConnTable {
    pub(crate) fn pause(&mut self, id: ConnId) {
        if self.phase(id) == Phase::Open {
            self.paused.entry(id).or_default();
        }
    }

    pub(crate) fn resume(&mut self, id: ConnId) {
        if let Some(Some(reader)) = self.paused.swap_remove(&id) {
            reader.wake();
        }
    }

    pub(crate) fn is_paused(&self, id: ConnId) -> bool {
        self.paused.contains_key(&id)
    }

    /// Ready unless the connection is paused.
    pub(crate) fn poll_resumed(&mut self, id: ConnId, context: &Context<'_>) -> Poll<()> {
        let Some(reader) = self.paused.get_mut(&id) else { return Poll::Ready(()) };
        *reader = Some(context.waker().clone());
        Poll::Pending
    }
}

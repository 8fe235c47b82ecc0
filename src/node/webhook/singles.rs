//! Delivers msg.offline with one request per message, concurrently and unordered
//! (docs/http-api.md#msgoffline).
//!
//! Most receivers send a push notification even if they then return an error. A rejected event is
//! therefore acknowledged at once, so that it blocks nothing, and retried only a few times from
//! memory.

use std::{thread, time::Instant};

use bytes::Bytes;
use jindou_api::Offline;
use jindou_core::{
    id::NodeId,
    notice::{Dispatch, WebhookEvent},
};

use super::{
    Desk, OFFLINE, Taken,
    call::{CallError, Post},
    retry::{Backoff, Refused},
    unread::Counter,
};

/// One msg.offline worker.
pub(super) struct Singles {
    pub(super) queue: flume::Receiver<Dispatch>,
    pub(super) post: Box<dyn Post>,
    pub(super) desk: Desk,
    pub(super) compress_above: Option<usize>,
    pub(super) node: NodeId,
    pub(super) unread: Option<Counter>,
    pub(super) refused: Vec<Refused>,
}

impl Singles {
    /// Delivers events until the process exits.
    pub(super) fn run(mut self) {
        loop {
            let next = match self.refused.iter().map(|refused| refused.due).min() {
                Some(due) => self.queue.recv_deadline(due),
                None => self.queue.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
            };
            match next {
                Ok(dispatch) => {
                    self.tell(&dispatch);
                    if !dispatch.has_row() {
                        self.desk.unkept.remove(&dispatch);
                    }
                }
                Err(flume::RecvTimeoutError::Timeout) => {}
                Err(flume::RecvTimeoutError::Disconnected) => return,
            }
            self.try_again();
        }
    }

    fn tell(&mut self, dispatch: &Dispatch) {
        let taken = std::iter::once(Taken::from(dispatch));
        let WebhookEvent::Offline { message, uids } = &dispatch.what else {
            return self.desk.end(taken);
        };
        // Draining shards no longer serve unread counts.
        let unread = self.unread.as_ref().filter(|_| !self.desk.health.is_draining());
        let unread = unread.map(|unread| unread.ask(dispatch.slot, message, uids));
        let unread = unread.unwrap_or_default();
        let offline = Offline { message, uids, unread: &unread, source: self.node };
        let body = offline.body(self.compress_above);
        let begun = Instant::now();
        let mut backoff = Backoff::default();
        loop {
            let Err(error) = self.post(&body) else {
                return self.desk.took(taken);
            };
            if !matches!(error, CallError::Away(_) | CallError::Cut(_)) {
                self.desk.end(taken);
                let refused =
                    Refused { body, tries: 1, due: Instant::now() + backoff.next(), backoff };
                return self.keep(refused);
            }
            if begun.elapsed() >= self.desk.patience {
                return self.desk.give_up(OFFLINE, taken);
            }
            thread::sleep(backoff.next());
        }
    }

    pub(super) fn post(&mut self, body: &Bytes) -> Result<(), CallError> {
        self.desk.call(&mut *self.post, OFFLINE, body)
    }
}

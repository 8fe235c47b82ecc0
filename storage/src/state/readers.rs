//! The reader thread pool. Each read uses the snapshot taken when it was dispatched.

use std::{
    io,
    sync::Arc,
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use jindou_core::{id::SlotId, row::Read};

use super::{read::Reader, writer::stand_back};
use crate::{
    completion::{Done, Outcome, Responses},
    error::StorageError,
};

/// How long responses are batched before shards are woken.
const BATCH_TIME: Duration = Duration::from_micros(500);
/// More than one, because startup opens all Raft groups at once and a long read must not block
/// short ones.
const READER_COUNT: usize = 2;

/// A read request. Without `read`, it opens the Raft group.
pub(super) struct Order {
    pub(super) view: Arc<Reader>,
    pub(super) slot: SlotId,
    pub(super) read: Option<Read>,
    pub(super) done: Done,
}

/// On drop, the threads finish the queued reads and exit.
pub(super) struct Readers {
    orders: Option<flume::Sender<Order>>,
    threads: Vec<JoinHandle<()>>,
}

impl Readers {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, orders) = flume::unbounded();
        let threads = (0..READER_COUNT).map(|_| {
            let orders = orders.clone();
            Builder::new().name("state-reader".into()).spawn(move || {
                stand_back();
                serve(&orders);
            })
        });
        Ok(Self { orders: Some(sender), threads: threads.collect::<io::Result<_>>()? })
    }

    pub(super) fn read(&self, order: Order) {
        let rest = match &self.orders {
            Some(orders) => orders.send(order).err().map(|flume::SendError(order)| order),
            None => Some(order),
        };
        if let Some(order) = rest {
            order.done.answer(Err(StorageError::Closed));
        }
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.orders = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(orders: &flume::Receiver<Order>) {
    let mut responses = Responses::default();
    while let Ok(first) = orders.recv() {
        let begin = Instant::now();
        let more = || (begin.elapsed() < BATCH_TIME).then(|| orders.try_recv().ok()).flatten();
        for order in std::iter::once(first).chain(std::iter::from_fn(more)) {
            if matches!(order.read, None | Some(Read::Users(_))) {
                // This read may be slow, so publish finished responses first.
                responses.publish();
            }
            let result = match &order.read {
                Some(read) => Ok(Outcome::Rows(order.view.answer(order.slot, read))),
                None => {
                    let opened = order.view.alarm().heed(order.view.open_slot(order.slot));
                    opened.map(|opened| Outcome::Slot(Box::new(opened)))
                }
            };
            responses.push(order.done, result);
        }
        responses.publish();
    }
}

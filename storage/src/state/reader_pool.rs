//! The reader thread pool. Each read uses the snapshot taken when it was dispatched.

use std::{
    cell::Cell,
    io,
    sync::Arc,
    thread::{self, Builder, JoinHandle},
    time::{Duration, Instant},
};

use jindou_core::model::{
    change::{Operation, Query},
    id::RaftGroupId,
    row::Read,
};

use super::{Partition, read::Reader, writer::lower_priority};
use crate::{
    completion::{Done, Outcome, Responses},
    error::StorageError,
};

/// How long responses are batched before shards are woken.
const BATCH_TIME: Duration = Duration::from_micros(500);
/// More than one, because startup opens all Raft groups at once and a long read must not block
/// short ones.
const READER_COUNT: usize = 2;
/// How long a background read runs before it yields the CPU.
const YIELD_INTERVAL: Duration = Duration::from_micros(200);

thread_local! {
    /// When the current background read started or last yielded. `None` during other reads.
    static RUNNING_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets other threads run during a background read. Despite its priority, a shard on the same CPU
/// may otherwise wait for the next scheduler tick at each step of a send.
pub(super) fn yield_if_due() {
    if RUNNING_SINCE.get().is_some_and(|since| since.elapsed() >= YIELD_INTERVAL) {
        thread::yield_now();
        RUNNING_SINCE.set(Some(Instant::now()));
    }
}

/// A read request. Without `read`, it opens the Raft group.
pub(super) struct ReadJob {
    pub(super) view: Arc<Reader>,
    pub(super) raft_group: RaftGroupId,
    pub(super) read: Option<Read>,
    pub(super) done: Done,
}

impl ReadJob {
    fn is_background(&self) -> bool {
        match &self.read {
            Some(Read::Plan(batch)) => batch.changes.iter().all(|change| {
                matches!(change.operation, Operation::Maintain { .. } | Operation::Erase { .. })
            }),
            Some(Read::Query(query, _)) => {
                matches!(**query, Query::Due { .. } | Query::Traces { .. })
            }
            _ => false,
        }
    }
}

/// On drop, the threads finish the queued reads and exit.
pub(super) struct ReaderPool {
    requests: Option<flume::Sender<ReadJob>>,
    /// Reads of retention and erasure, which have a thread of their own.
    background: Option<flume::Sender<ReadJob>>,
    threads: Vec<JoinHandle<()>>,
}

impl ReaderPool {
    pub(super) fn start(partition: Partition) -> io::Result<Self> {
        let (sender, requests) = flume::unbounded();
        let (background, scans) = flume::unbounded();
        let readers = std::iter::repeat_n(("state-reader", requests), READER_COUNT);
        let threads = readers.chain([("state-scan", scans)]).map(|(name, requests)| {
            Builder::new().name(partition.thread_name(name)).spawn(move || {
                lower_priority();
                serve(&requests);
            })
        });
        Ok(Self {
            requests: Some(sender),
            background: Some(background),
            threads: threads.collect::<io::Result<_>>()?,
        })
    }

    pub(super) fn read(&self, request: ReadJob) {
        let queue = if request.is_background() { &self.background } else { &self.requests };
        let unsent = match queue {
            Some(requests) => requests.send(request).err().map(|flume::SendError(request)| request),
            None => Some(request),
        };
        if let Some(request) = unsent {
            request.done.respond(Err(StorageError::Closed));
        }
    }
}

impl Drop for ReaderPool {
    fn drop(&mut self) {
        (self.requests, self.background) = (None, None);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(requests: &flume::Receiver<ReadJob>) {
    let mut responses = Responses::default();
    while let Ok(first) = requests.recv() {
        let begin = Instant::now();
        let more = || (begin.elapsed() < BATCH_TIME).then(|| requests.try_recv().ok()).flatten();
        for request in std::iter::once(first).chain(std::iter::from_fn(more)) {
            if matches!(request.read, None | Some(Read::Users(_))) || request.is_background() {
                // This read may be slow, so publish finished responses first.
                responses.publish();
            }
            RUNNING_SINCE.set(request.is_background().then(Instant::now));
            let result = match &request.read {
                Some(read) => Ok(Outcome::Rows(request.view.execute(request.raft_group, read))),
                None => {
                    let opened = request
                        .view
                        .alarm()
                        .check_read(request.view.open_raft_group(request.raft_group));
                    opened.map(|opened| Outcome::RaftGroup(Box::new(opened)))
                }
            };
            responses.push(request.done, result);
        }
        responses.publish();
    }
}

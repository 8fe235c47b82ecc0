//! The reader thread pool. Each read uses the snapshot taken when it was dispatched.
//!
//! The queue needs no limit: shards pass on only a window of API reads, and everything else that
//! waits for a read is bounded by its own queue.

use std::{
    cell::Cell,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::{self, Builder, JoinHandle},
    time::{Duration, Instant},
};

use jindou_core::model::{
    change::{Operation, Query},
    id::RaftGroupId,
    row::{Read, Rows},
};

use super::{
    Partition,
    read::Reader,
    read_priority::{Priority, PriorityQueue, READER_COUNT},
    writer::lower_priority,
};
use crate::{
    completion::{Done, Outcome, Responses},
    error::StorageError,
};

/// How long responses are batched before shards are woken.
const BATCH_TIME: Duration = Duration::from_micros(500);
/// How long a background read runs before it yields the CPU.
const YIELD_INTERVAL: Duration = Duration::from_micros(200);
/// An API read that has waited this long is dropped: no request timeout is longer.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The age, including its wait, at which a read that can end early does so. On a busy machine every
/// yield costs a scheduling round, so a limit on work alone would let it outlast its caller.
const OVERDUE_TIME: Duration = Duration::from_secs(1);

thread_local! {
    /// When the current read was requested.
    static REQUESTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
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

/// Whether the current read has reached [`OVERDUE_TIME`].
pub(super) fn is_overdue() -> bool {
    REQUESTED_AT.get().is_some_and(|since| since.elapsed() >= OVERDUE_TIME)
}

/// A read request. Without `read`, it opens the Raft group.
pub(super) struct ReadJob {
    pub(super) view: Arc<Reader>,
    pub(super) raft_group: RaftGroupId,
    pub(super) read: Option<Read>,
    pub(super) done: Done,
}

impl ReadJob {
    /// Whether an API caller waits for it, with a timeout.
    fn has_caller(read: Option<&Read>) -> bool {
        matches!(read, Some(Read::Viewed { .. } | Read::Scan(_) | Read::Query(..)))
    }

    fn priority(read: Option<&Read>) -> Priority {
        let is_background = match read {
            Some(Read::Plan(batch)) => batch.changes.iter().all(|change| {
                matches!(change.operation, Operation::Maintain { .. } | Operation::Erase { .. })
            }),
            Some(Read::Query(query, _)) => {
                matches!(
                    **query,
                    Query::Due { .. }
                        | Query::Traces { .. }
                        | Query::Channels(_)
                        | Query::Claims { .. }
                        | Query::Search(_)
                )
            }
            _ => false,
        };
        let reads_whole_index = matches!(read, Some(Read::Plan(batch))
            if batch.changes.iter().any(|change| change.operation.reaches_copies()));
        if is_background {
            Priority::Background
        } else if reads_whole_index || Self::has_caller(read) {
            Priority::Api
        } else {
            Priority::Load
        }
    }

    fn execute(&self, waited: Duration) -> Result<Outcome, StorageError> {
        match &self.read {
            Some(read) if Self::has_caller(Some(read)) && waited >= WAIT_MAX => {
                Ok(Outcome::Rows(Rows::Expired))
            }
            Some(read) => Ok(Outcome::Rows(self.view.execute(self.raft_group, read))),
            None => {
                let opened = self.view.open_raft_group(self.raft_group);
                let opened = self.view.alarm().check_read(opened)?;
                Ok(Outcome::RaftGroup(Box::new(opened)))
            }
        }
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_work: Condvar,
}

#[derive(Default)]
struct State {
    queue: PriorityQueue<ReadJob>,
    is_closed: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a read that may start. Returns `None` once the pool is closed.
    fn wait(&self) -> Option<(Priority, Instant, ReadJob)> {
        let mut state = self.lock();
        loop {
            let next = state.queue.start();
            if next.is_some() || state.is_closed {
                return next;
            }
            state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// On drop, the threads finish the queued reads and exit.
pub(super) struct ReaderPool {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl ReaderPool {
    pub(super) fn start(partition: Partition) -> io::Result<Self> {
        let mut pool = Self { shared: Arc::default(), threads: Vec::new() };
        for _ in 0..READER_COUNT {
            let shared = pool.shared.clone();
            let builder = Builder::new().name(partition.thread_name("state-reader"));
            pool.threads.push(builder.spawn(move || {
                lower_priority();
                serve(&shared);
            })?);
        }
        Ok(pool)
    }

    /// Queues a read that has been waiting since `since`.
    pub(super) fn read(&self, since: Instant, job: ReadJob) {
        let priority = ReadJob::priority(job.read.as_ref());
        let may_start = self.shared.lock().queue.push(priority, since, job);
        if may_start {
            self.shared.has_work.notify_one();
        }
    }
}

impl Drop for ReaderPool {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.has_work.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(shared: &Shared) {
    let mut responses = Responses::default();
    while let Some(first) = shared.wait() {
        let (begin, batch_priority) = (Instant::now(), first.0);
        let mut next = Some(first);
        while let Some((priority, since, job)) = next {
            let may_be_slow = matches!(
                job.read,
                None | Some(Read::Users(_) | Read::UserViews { .. } | Read::Scan(_))
            );
            if may_be_slow || priority != batch_priority || priority == Priority::Background {
                responses.publish();
            }
            RUNNING_SINCE.set((priority == Priority::Background).then(Instant::now));
            REQUESTED_AT.set(Some(since));
            let result = job.execute(since.elapsed());
            responses.push(job.done, result);
            let mut state = shared.lock();
            state.queue.finish(priority);
            next = if begin.elapsed() < BATCH_TIME { state.queue.start() } else { None };
        }
        responses.publish();
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::{
        change::{Change, ChangeBatch, ChangeTime},
        id::ChannelId,
    };

    use super::*;

    #[test]
    fn search_of_the_whole_index_leaves_a_reader_for_loads() {
        let priority = |operation| {
            let channel = ChannelId::new("g", 2);
            let batch = ChangeBatch {
                channel: channel.clone(),
                changes: vec![Change { channel, actor: "ann".into(), notify: false, operation }],
                client_rules: Vec::new(),
                time: ChangeTime { now_ms: 1, quorum_ms: 1 },
                retry_window_ms: 1,
                counter_base: 0,
                allows_receipts: false,
                creates_reaction_counts: true,
            };
            ReadJob::priority(Some(&Read::Plan(batch.into())))
        };
        assert_eq!(priority(Operation::Revoke { ids: vec![1] }), Priority::Api);
        assert_eq!(priority(Operation::MarkRead { ids: vec![1] }), Priority::Load);
    }
}

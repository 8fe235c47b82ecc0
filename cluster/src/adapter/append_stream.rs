//! Pipelines one group's appends to one follower, and merges those that no commit waits for.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::{
    EntryPayload, Instant as _, RPCTypes,
    raft::{AppendEntriesRequest, AppendResult},
};

use crate::{
    adapter::{
        network::{ReplicaClient, ResponseTimer, RpcError, SentAppend},
        pacer::{Hold, InSync, TICK, Timing},
        runtime::Instant,
    },
    types::{GroupId, RaftEntry, RaftLogId, TypeConfig},
};

/// The maximum number of in-flight AppendEntries per group and target.
const PIPELINE_COUNT_MAX: usize = 16;
/// No further one is read from the log while this many bytes of entries are unacknowledged.
const PIPELINE_SIZE_MAX: usize = 1 << 20;
/// A stream whose first request is larger may wait for bandwidth, so a heartbeat precedes it.
const ANNOUNCED_SIZE: usize = 16 << 10;
/// Neither entries nor their commit index wait for the tick beyond this many bytes. They must
/// still be in the follower's cached log tail when it applies them.
const BATCH_SIZE_MAX: usize = 32 << 10;

type Request = AppendEntriesRequest<TypeConfig>;

/// Consecutive requests that have not been sent.
struct Batch {
    request: Request,
    size: usize,
    hold: Option<Hold>,
}

struct InFlight {
    append: SentAppend,
    size: usize,
    /// The leader had no further entries, for this request and all later ones.
    reaches_log_end: bool,
    timing: Option<Timing>,
}

/// The commit index that the follower was last sent.
struct SentCommit {
    log_id: Option<RaftLogId>,
    sent_at: Instant,
    /// The bytes of entries sent since then.
    later_size: usize,
}

/// Yields the responses in order. The first request that does not fully succeed ends the stream.
pub(super) struct AppendStream<'c, S> {
    client: &'c ReplicaClient,
    /// `None` once it has ended.
    requests: Option<S>,
    batch: Option<Batch>,
    in_flight: VecDeque<InFlight>,
    in_flight_size: usize,
    /// `None` before the first request.
    commit: Option<SentCommit>,
    in_sync: Option<InSync>,
    timer: ResponseTimer,
}

impl<'c, S: Stream<Item = Request> + Unpin> AppendStream<'c, S> {
    pub(super) fn new(client: &'c ReplicaClient, requests: S, timeout: Duration) -> Self {
        Self {
            client,
            requests: Some(requests),
            batch: None,
            in_flight: VecDeque::new(),
            in_flight_size: 0,
            commit: None,
            in_sync: None,
            timer: ResponseTimer::new(timeout),
        }
    }

    /// Takes requests while the pipeline has room, and sends those that cannot wait.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        while self.in_flight.len() < PIPELINE_COUNT_MAX
            && self.in_flight_size < PIPELINE_SIZE_MAX
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(request) = requests.poll_next_unpin(context)
        {
            match request {
                Some(request) => self.accept(request),
                None => self.stop_sending(),
            }
        }
        let Some(batch) = &mut self.batch else { return };
        let ReplicaClient { target, group, ballot, storage, .. } = self.client;
        let is_spare = self.in_sync.is_some()
            && ballot.stable_voters().is_some_and(|voters| {
                voters.contains(target) && storage.pacer.is_spare(*target, *group, &voters)
            });
        if !is_spare || !storage.pacer.hold(&mut batch.hold, context.waker()) {
            self.send_batch(false);
        }
    }

    /// Adds a request to the batch.
    fn accept(&mut self, mut request: Request) {
        let client = self.client;
        // openraft postpones a purge for as long as a stream is behind it, which a slow one may
        // always be. After an error, it purges and sends a snapshot.
        let first = request.entries.first().map(|first| first.log_id.index);
        if first.is_some() && first <= client.log.borrow().required_purge {
            self.send_batch(true);
            let append = SentAppend::failed(&request, "entries are being purged");
            self.in_flight.push_back(InFlight {
                append,
                size: 0,
                reaches_log_end: false,
                timing: None,
            });
            return self.stop_sending();
        }
        // A request that was cut off at the read limit is a full batch.
        let log_end = client.log.borrow().last();
        let is_full = request.entries.last().is_some_and(|last| Some(last.log_id) < log_end);
        // A stream's first request always needs a response; for a heartbeat it is the only one.
        // Nodes act on the metadata group's commits, and a sole voter sends no heartbeats.
        let is_urgent = is_full
            || self.commit.is_none()
            || client.group == GroupId::METADATA
            || client.ballot.has_single_voter()
            || request.entries.iter().any(|entry| payload_size(entry).is_none());
        let size = request.entries.iter().filter_map(payload_size).sum();
        match &mut self.batch {
            Some(batch) => {
                batch.request.entries.append(&mut request.entries);
                batch.request.leader_commit = request.leader_commit;
                batch.size += size;
            }
            // It only carries the commit index, as later entries or a heartbeat will.
            None if request.entries.is_empty() && !is_urgent => return,
            None => self.batch = Some(Batch { request, size, hold: None }),
        }
        if is_urgent || self.batch.as_ref().is_some_and(|batch| batch.size >= BATCH_SIZE_MAX) {
            self.send_batch(true);
        }
    }

    fn send_batch(&mut self, is_urgent: bool) {
        let Some(Batch { mut request, size, hold }) = self.batch.take() else { return };
        let (client, now) = (self.client, Instant::now());
        if self.commit.is_none() && size > ANNOUNCED_SIZE {
            client.announce(request.vote);
        }
        // A follower applies several entries at a time for much less than each alone.
        let may_repeat = |commit: &SentCommit| {
            now < commit.sent_at + TICK && commit.later_size + size < BATCH_SIZE_MAX
        };
        match &mut self.commit {
            Some(commit) if !is_urgent && hold.is_none() && may_repeat(commit) => {
                request.leader_commit = commit.log_id;
                commit.later_size += size;
            }
            commit => {
                let log_id = request.leader_commit;
                *commit = Some(SentCommit { log_id, sent_at: now, later_size: 0 });
            }
        }
        // A heartbeat does not wait for the disk, and a full disk still takes metadata.
        let is_timed = !request.entries.is_empty() && client.group != GroupId::METADATA;
        let timing = is_timed.then(|| client.storage.pacer.time(client.target, now));
        let append = client.send_append(request, now);
        let reaches_log_end = append.last >= client.log.borrow().last();
        if !reaches_log_end {
            self.in_sync = None;
            self.in_flight.iter_mut().for_each(|earlier| earlier.reaches_log_end = false);
        }
        self.in_flight_size += size;
        self.in_flight.push_back(InFlight { append, size, reaches_log_end, timing });
    }

    /// openraft resumes after the last acknowledged entry, so the batch can be dropped.
    fn stop_sending(&mut self) {
        (self.requests, self.batch, self.in_sync) = (None, None, None);
    }

    fn on_acknowledged(&mut self, acknowledged: InFlight) {
        let client = self.client;
        self.in_flight_size -= acknowledged.size;
        let Some(timing) = acknowledged.timing else { return };
        timing.finish();
        if acknowledged.reaches_log_end && self.requests.is_some() && self.in_sync.is_none() {
            self.in_sync = Some(client.storage.pacer.mark_in_sync(client.target, client.group));
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for AppendStream<'_, S> {
    type Item = Result<AppendResult<TypeConfig>, RpcError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let client = this.client;
        this.poll_requests(context);
        let Some(InFlight { append, .. }) = this.in_flight.front_mut() else {
            return if this.requests.is_some() { Poll::Pending } else { Poll::Ready(None) };
        };
        let result = match append.call.poll_unpin(context) {
            Poll::Ready(response) => client.append_result(append, response),
            Poll::Pending => {
                let is_backlogged = || client.is_backlogged();
                let timeout = ready!(this.timer.poll(context, append.sent_at, is_backlogged));
                Err(client.timeout_error(RPCTypes::AppendEntries, timeout))
            }
        };
        let is_whole = matches!(&result, Ok(Ok(matched)) if *matched == append.last);
        if is_whole && let Some(acknowledged) = this.in_flight.pop_front() {
            this.on_acknowledged(acknowledged);
        } else {
            this.stop_sending();
            this.in_flight.clear();
        }
        Poll::Ready(Some(result))
    }
}

/// `None` for a membership and for a leader's first entry.
fn payload_size(entry: &RaftEntry) -> Option<usize> {
    if let EntryPayload::Normal(bytes) = &entry.payload { Some(bytes.len()) } else { None }
}

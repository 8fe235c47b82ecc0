//! Implements openraft's network over a [`Transport`]. Unused while a group has one member.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any response that does not match the request is a peer error"
)]

use std::{
    cell::{Cell, RefCell},
    future::{Future, ready},
    mem,
    rc::Rc,
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, Stream, StreamExt,
    future::LocalBoxFuture,
    stream::{self, FuturesOrdered},
};
use jindou_core::model::id::NodeId;
use jindou_storage::Outcome;
use openraft::{
    AsyncRuntime, EntryPayload, Instant as _, OptionalSend, RPCTypes, RaftNetworkFactory,
    RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};

use crate::{
    Runtime,
    adapter::{
        log_store::LogCore, runtime::Instant, state_machine::SnapshotData,
        storage_client::StorageClient,
    },
    codec::{
        frame::{
            NUMBER_MAX, RaftRequest, RaftResponse, append_to_wire, transfer_to_wire, vote_to_wire,
        },
        wire::{WireError, WireVote},
    },
    group::{ballot::Ballot, lease::Acks, shared::SnapshotId},
    types::{GroupId, NO_NODE, Node, RaftEntry, Snapshot, TypeConfig, Vote},
};

/// The maximum number of in-flight AppendEntries per group and target.
const PIPELINE_COUNT_MAX: usize = 16;
/// No further one is read from the log while this many bytes of entries are unacknowledged.
const PIPELINE_SIZE_MAX: usize = 1 << 20;
/// A stream whose first request is larger may wait for bandwidth, so a heartbeat precedes it.
const ANNOUNCED_SIZE: usize = 16 << 10;
/// How often during its timeout a request checks for a backlog.
const BACKLOG_CHECK_COUNT: u32 = 4;
/// The most bytes per second in a snapshot for a new replica. A voter's snapshot has no limit,
/// because the quorum may need it.
const COPY_RATE_MAX: u32 = 50 << 20;
/// The timeout for one snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for installing a snapshot. A large group takes many minutes, and a timeout resends
/// everything. If the peer dies, its link closes and ends the wait immediately.
const INSTALL_TIMEOUT: Duration = Duration::from_hours(24);

/// A request that got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// There is no link to the node; the group backs off.
    #[error("node {0:?} is unreachable")]
    Unreachable(NodeId),
    /// The link failed; the request may be retried immediately.
    #[error("the link failed: {0}")]
    Broken(String),
}

/// Carries Raft frames to other nodes. Called on the shard's thread.
///
/// Frames for one group and node arrive in call order, so `call` must queue the frame immediately,
/// not when its future is first polled. Dropping the future discards the response.
pub trait Transport: 'static {
    /// Sends a frame to a group's replica on another node, where [`crate::Groups::receive`]
    /// responds. The caller is responsible for timeouts.
    fn call(
        &self,
        to: NodeId,
        node: &Node,
        group: GroupId,
        frame: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, TransportError>>;

    /// Whether frames of the group are waiting for bandwidth on a working link.
    fn is_backlogged(&self, _to: NodeId, _group: GroupId) -> bool {
        false
    }
}

/// The transport of a node without peers: every node is unreachable.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Transport for NoPeers {
    fn call(
        &self,
        to: NodeId,
        _: &Node,
        _: GroupId,
        _: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, TransportError>> {
        ready(Err(TransportError::Unreachable(to))).boxed_local()
    }
}

/// Creates the replica clients of one group.
pub(crate) struct NetworkFactory {
    pub(crate) node: u64,
    pub(crate) group: GroupId,
    pub(crate) transport: Rc<dyn Transport>,
    pub(crate) storage: Rc<StorageClient>,
    pub(crate) transfers: Rc<Cell<u64>>,
    pub(crate) log: Rc<RefCell<LogCore>>,
    pub(crate) ballot: Rc<Ballot>,
    pub(crate) acks: Rc<Acks>,
}

/// A client for one remote replica.
pub(crate) struct ReplicaClient {
    node: u64,
    group: GroupId,
    target: u64,
    target_node: Node,
    transport: Rc<dyn Transport>,
    storage: Rc<StorageClient>,
    transfers: Rc<Cell<u64>>,
    log: Rc<RefCell<LogCore>>,
    ballot: Rc<Ballot>,
    acks: Rc<Acks>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, node: &Node) -> ReplicaClient {
        ReplicaClient {
            node: self.node,
            group: self.group,
            target,
            target_node: node.clone(),
            transport: self.transport.clone(),
            storage: self.storage.clone(),
            transfers: self.transfers.clone(),
            log: self.log.clone(),
            ballot: self.ballot.clone(),
            acks: self.acks.clone(),
        }
    }
}

type RpcError = RPCError<TypeConfig>;

fn network_error(error: impl ToString) -> RpcError {
    RPCError::Network(NetworkError::from_string(error))
}

/// Waits for a response. A backlog restarts the timeout: a retry would only queue behind the first copy.
async fn await_response<T>(
    mut call: impl Future<Output = T> + Unpin,
    timeout: Duration,
    is_backlogged: impl Fn() -> bool,
) -> Option<T> {
    let mut check_count = 0;
    while check_count < BACKLOG_CHECK_COUNT {
        if let Ok(response) = Runtime::timeout(timeout / BACKLOG_CHECK_COUNT, &mut call).await {
            return Some(response);
        }
        check_count = if is_backlogged() { 0 } else { check_count + 1 };
    }
    None
}

/// Runs calls concurrently within the pipeline's limits, and yields their results in order. Each comes with its size.
fn pipeline<F: Future>(
    mut calls: impl Stream<Item = (usize, F)> + Unpin,
) -> impl Stream<Item = F::Output> {
    let mut in_flight = FuturesOrdered::new();
    let (mut in_flight_size, mut has_ended) = (0, false);
    stream::poll_fn(move |context| {
        while !has_ended
            && in_flight.len() < PIPELINE_COUNT_MAX
            && in_flight_size < PIPELINE_SIZE_MAX
        {
            match calls.poll_next_unpin(context) {
                Poll::Ready(Some((size, call))) => {
                    in_flight_size += size;
                    in_flight.push_back(call.map(move |result| (size, result)));
                }
                Poll::Ready(None) => has_ended = true,
                Poll::Pending => break,
            }
        }
        match in_flight.poll_next_unpin(context) {
            Poll::Ready(Some((size, result))) => {
                in_flight_size -= size;
                Poll::Ready(Some(result))
            }
            Poll::Ready(None) if has_ended => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    })
}

fn payload_size(entry: &RaftEntry) -> usize {
    if let EntryPayload::Normal(bytes) = &entry.payload { bytes.0.len() } else { 0 }
}

impl ReplicaClient {
    /// Sends a request immediately and returns a future for the response.
    fn send(
        &self,
        action: RPCTypes,
        request: Result<RaftRequest, WireError>,
        timeout: Duration,
    ) -> impl Future<Output = Result<RaftResponse, RpcError>> + use<> {
        let (id, target) = (self.node, self.target);
        let call = request
            .map_err(|error| error.to_string())
            .and_then(|request| request.encode().map_err(|error| error.to_string()))
            .map(|frame| self.transport.call(NodeId(target), &self.target_node, self.group, frame));
        let (transport, group) = (self.transport.clone(), self.group);
        let is_backlogged = move || transport.is_backlogged(NodeId(target), group);
        async move {
            match await_response(call.map_err(network_error)?, timeout, is_backlogged).await {
                Some(Ok(frame)) => match RaftResponse::decode(&frame).map_err(network_error)? {
                    RaftResponse::Failed(reason) => Err(network_error(reason)),
                    response => Ok(response),
                },
                Some(Err(error @ TransportError::Unreachable(_))) => {
                    Err(RPCError::Unreachable(Unreachable::new(&error)))
                }
                Some(Err(error)) => Err(network_error(error)),
                None => Err(RPCError::Timeout(Timeout { action, id, target, timeout })),
            }
        }
    }

    /// The last index of this node's log.
    fn log_end(&self) -> u64 {
        self.log.borrow().last().map_or(0, |last| last.index)
    }

    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> impl Future<Output = Result<AppendResult<TypeConfig>, RpcError>> + use<> {
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let own = request.vote;
        let request = append_to_wire(request, self.log_end());
        let (acks, target, sent) = (self.acks.clone(), self.target, Instant::now());
        let response = self.send(RPCTypes::AppendEntries, request, timeout);
        async move {
            match (response.await?, prev) {
                (RaftResponse::Appended, _) => {
                    acks.record(target, &own, sent);
                    Ok(Ok(last))
                }
                // The match must lie between the previous entry and the last one sent.
                (RaftResponse::AppendedTo(to), _)
                    if (prev..=last).contains(&to.map(Into::into)) =>
                {
                    acks.record(target, &own, sent);
                    Ok(Ok(to.map(Into::into)))
                }
                // Nothing can conflict with the beginning of the log.
                (RaftResponse::Conflict, Some(log_id)) => {
                    Ok(Err(AppendError::Conflict { log_id, hint: None }))
                }
                (RaftResponse::HigherVote(vote), _) if is_higher(&vote, &own) => {
                    Ok(Err(AppendError::HigherVote(vote.into())))
                }
                (other, _) => Err(network_error(format!("unexpected response: {other:?}"))),
            }
        }
    }

    /// Sends a heartbeat and ignores the response. A restarted follower starts elections until it knows its leader.
    fn announce(&self, vote: Vote, timeout: Duration) {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        drop(self.append(heartbeat, timeout));
    }

    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre: bool,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let (own, log_end) = (request.vote, request.last_log_id);
        let (round, request) = ((own, pre), Ok(vote_to_wire(&request, pre)));
        self.ballot.start_round(round, self.node);
        match self.send(RPCTypes::Vote, request, timeout).await? {
            RaftResponse::Voted { vote, granted, last } if vote.term < NUMBER_MAX => {
                if granted {
                    self.ballot.record_grant(round, self.target);
                }
                let last_log_id = last.map(Into::into);
                if !granted && vote.node == NO_NODE && Vote::from(vote) < own {
                    if last_log_id <= log_end {
                        self.ballot.record_abstention(round, self.target);
                    }
                    // openraft never cancels a request, and each retry repeats the round.
                    let half = Runtime::timeout(timeout, self.ballot.wait_for_half(round));
                    if half.await == Ok(true) {
                        let (vote, vote_granted) = (own, true);
                        return Ok(VoteResponse { vote, vote_granted, last_log_id: None });
                    }
                }
                Ok(VoteResponse { vote: vote.into(), vote_granted: granted, last_log_id })
            }
            other => Err(network_error(format!("unexpected response: {other:?}"))),
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, RpcError> {
        let SnapshotData::Reader(mut reader) = snapshot.snapshot else {
            return Err(network_error("snapshot has no rows"));
        };
        if reader.is_refused {
            // The receiver stays free for other senders until the retry.
            return Err(network_error("too many snapshots are being sent"));
        }
        self.transfers.set(self.transfers.get() + 1);
        let transfer =
            SnapshotId { node: self.node, term: vote.leader_id.term, count: self.transfers.get() };
        let part = |request, timeout| async move {
            let request = Ok(request);
            self.send(RPCTypes::InstallSnapshot, request, timeout).await
        };
        let begin = RaftRequest::SnapshotBegin {
            vote: vote.into(),
            transfer: transfer.into(),
            last: snapshot.meta.last_log_id.map(Into::into),
            membership: (&snapshot.meta.last_membership).into(),
            log_end: self.log_end(),
        };
        match part(begin, CHUNK_TIMEOUT).await? {
            RaftResponse::Accepted => {}
            RaftResponse::Installed(seen) if seen == vote.into() || is_higher(&seen, &vote) => {
                return Ok(SnapshotResponse::new(seen.into()));
            }
            other => return Err(network_error(format!("unexpected response: {other:?}"))),
        }
        let mut voters = snapshot.meta.last_membership.membership().voter_ids();
        let mut pacer = voters.all(|voter| voter != self.target).then(CopyPacer::new);
        let mut number = 0;
        loop {
            let outcome = self.storage.request(|_, done| reader.next(done)).await;
            match outcome.map_err(network_error)? {
                Outcome::Chunk(Some(chunk)) => {
                    if let Some(pacer) = &mut pacer {
                        pacer.admit(chunk.len()).await;
                    }
                    let chunk = RaftRequest::SnapshotChunk {
                        transfer: transfer.into(),
                        number,
                        chunk: chunk.to_vec(),
                    };
                    number += 1;
                    match part(chunk, CHUNK_TIMEOUT).await? {
                        RaftResponse::Accepted => {}
                        other => {
                            return Err(network_error(format!("unexpected response: {other:?}")));
                        }
                    }
                }
                Outcome::Chunk(None) => break,
                other => {
                    return Err(network_error(format!("unexpected storage response: {other:?}")));
                }
            }
        }
        let end = RaftRequest::SnapshotEnd { transfer: transfer.into(), count: number };
        match part(end, INSTALL_TIMEOUT).await? {
            RaftResponse::Installed(seen) if seen == vote.into() || is_higher(&seen, &vote) => {
                Ok(SnapshotResponse::new(seen.into()))
            }
            other => Err(network_error(format!("unexpected response: {other:?}"))),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        self.append(request, option.hard_ttl()).await
    }

    /// Pipelines the requests. The first one that does not fully succeed ends the stream.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let timeout = option.hard_ttl();
        let (is_metadata, ballot) = (self.group == GroupId::METADATA, self.ballot.clone());
        // A stream's first request always needs a response. For a heartbeat it is the only request.
        let mut is_first = true;
        let calls = input
            .filter(move |request| {
                // Later empty requests only carry the commit index, as the next entries or a
                // heartbeat will (`election`). They are still sent for the metadata group, whose
                // commits nodes act on, and by a sole voter, which sends no heartbeats.
                let is_needed =
                    !request.entries.is_empty() || is_metadata || ballot.has_single_voter();
                ready(mem::take(&mut is_first) || is_needed)
            })
            .enumerate()
            .map(move |(number, request)| {
                let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
                let size = request.entries.iter().map(payload_size).sum();
                if number == 0 && size > ANNOUNCED_SIZE {
                    self.announce(request.vote, timeout);
                }
                // openraft postpones a purge for as long as a stream is behind it, which a slow one
                // may always be. After an error, it purges and sends a snapshot.
                let required_purge = self.log.borrow().required_purge;
                let is_purging = request
                    .entries
                    .first()
                    .is_some_and(|first| Some(first.log_id.index) <= required_purge);
                let appended = (!is_purging).then(|| self.append(request, timeout));
                (size, async move {
                    let appended =
                        appended.ok_or_else(|| network_error("entries are being purged"))?;
                    let result = appended.await?;
                    let whole = result == Ok(last);
                    Ok((result, whole))
                })
            });
        let responses = pipeline(calls);
        let until_failure = stream::unfold(Some(Box::pin(responses)), |responses| async move {
            let mut responses = responses?;
            match responses.next().await? {
                Ok((result, true)) => Some((Ok(result), Some(responses))),
                Ok((result, false)) => Some((Ok(result), None)),
                Err(error) => Some((Err(error), None)),
            }
        });
        let stream: BoxStream<'s, _> = Box::pin(until_failure);
        Box::pin(ready(Ok(stream)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(request, false, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(request, true, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = self.send_snapshot(vote, snapshot);
        match Runtime::select2(cancel, sent).await {
            openraft_rt::Select2::First(closed) => Err(closed.into()),
            openraft_rt::Select2::Second(sent) => sent.map_err(Into::into),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let request = Ok(transfer_to_wire(&request));
        match self.send(RPCTypes::TransferLeader, request, option.hard_ttl()).await? {
            RaftResponse::Accepted => Ok(Ok(())),
            other => Err(network_error(format!("unexpected response: {other:?}"))),
        }
    }
}

/// Spaces a snapshot's chunks to keep it within [`COPY_RATE_MAX`].
struct CopyPacer {
    next_at: Instant,
}

impl CopyPacer {
    fn new() -> Self {
        Self { next_at: Instant::now() }
    }

    /// Waits until a chunk may be sent.
    async fn admit(&mut self, size: usize) {
        let now = Instant::now();
        if self.next_at > now {
            Runtime::sleep_until(self.next_at).await;
        }
        self.next_at = self.next_at.max(now) + Duration::from_secs(size as u64) / COPY_RATE_MAX;
    }
}

/// Whether a vote requires stepping down: it is higher and names another node.
fn is_higher(vote: &WireVote, own: &Vote) -> bool {
    vote.term < NUMBER_MAX && vote.node != own.leader_id.node_id && Vote::from(*vote) > *own
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn backlogged_request_does_not_time_out() {
        let checks = Cell::new(0);
        let is_backlogged = || checks.replace(checks.get() + 1) < 10;
        let response = await_response(pending::<()>(), Duration::from_millis(4), is_backlogged);
        assert_eq!(Runtime::new(1).block_on(response), None);
        assert_eq!(checks.get(), 10 + BACKLOG_CHECK_COUNT);
    }

    #[test]
    fn copy_is_paced() {
        Runtime::new(1).block_on(async {
            let (started, mut pacer) = (Instant::now(), CopyPacer::new());
            for _ in 0..3 {
                pacer.admit(1 << 20).await;
            }
            assert!(started.elapsed() >= Duration::from_millis(40));
        });
    }

    #[test]
    fn pipeline_is_limited_in_bytes_and_in_requests() {
        for (size, window) in [(1, PIPELINE_COUNT_MAX), (PIPELINE_SIZE_MAX / 2, 2), (4 << 20, 1)] {
            let started = Cell::new(0);
            let calls = stream::repeat_with(|| (size, ready(started.replace(started.get() + 1))));
            let mut results = pipeline(calls);
            for number in 0..3 {
                assert_eq!(results.next().now_or_never(), Some(Some(number)));
                assert_eq!(started.get(), number + window);
            }
        }
    }
}

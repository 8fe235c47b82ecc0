//! Implements openraft's network over a [`Transport`]. Unused while a group has one member.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any response that does not match the request is a peer error"
)]

use std::{
    cell::{Cell, RefCell},
    future::{Future, poll_fn, ready},
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, future::LocalBoxFuture, stream};
use jindou_core::model::id::NodeId;
use jindou_storage::Outcome;
use openraft::{
    AsyncRuntime, Instant as _, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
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
        append_stream::AppendStream, log_store::LogCore, runtime::Instant,
        state_machine::SnapshotData, storage_client::StorageClient,
    },
    codec::{
        frame::{
            NUMBER_MAX, RaftRequest, RaftResponse, append_to_wire, transfer_to_wire, vote_to_wire,
        },
        wire::{WireError, WireVote},
    },
    group::{ballot::Ballot, lease::Acks, shared::SnapshotId},
    types::{GroupId, NO_NODE, Node, RaftLogId, Snapshot, TypeConfig, Vote},
};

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
    pub(super) group: GroupId,
    pub(super) target: u64,
    target_node: Node,
    transport: Rc<dyn Transport>,
    pub(super) storage: Rc<StorageClient>,
    transfers: Rc<Cell<u64>>,
    pub(super) log: Rc<RefCell<LogCore>>,
    pub(super) ballot: Rc<Ballot>,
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

pub(super) type RpcError = RPCError<TypeConfig>;

/// The response to a frame that has been queued.
type Call = LocalBoxFuture<'static, Result<Bytes, TransportError>>;

fn network_error(error: impl ToString) -> RpcError {
    RPCError::Network(NetworkError::from_string(error))
}

fn failed_call(reason: impl ToString) -> Call {
    ready(Err(TransportError::Broken(reason.to_string()))).boxed_local()
}

fn decode_response(response: Result<Bytes, TransportError>) -> Result<RaftResponse, RpcError> {
    match response {
        Ok(frame) => match RaftResponse::decode(&frame).map_err(network_error)? {
            RaftResponse::Failed(reason) => Err(network_error(reason)),
            response => Ok(response),
        },
        Err(error @ TransportError::Unreachable(_)) => {
            Err(RPCError::Unreachable(Unreachable::new(&error)))
        }
        Err(error) => Err(network_error(error)),
    }
}

/// Times out consecutive requests with one timer, which is armed again only after it has expired.
/// A backlog restarts the timeout: a retry would only queue behind the first copy.
pub(super) struct ResponseTimer {
    timeout: Duration,
    next_check: Option<(Instant, <Runtime as AsyncRuntime>::Sleep)>,
    backlogged_at: Option<Instant>,
}

impl ResponseTimer {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, next_check: None, backlogged_at: None }
    }

    /// Returns the timeout once it has expired for the oldest unanswered request.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        sent_at: Instant,
        is_backlogged: impl Fn() -> bool,
    ) -> Poll<Duration> {
        let timeout = self.timeout;
        let deadline = |backlogged_at: Option<Instant>| {
            backlogged_at.unwrap_or(sent_at).max(sent_at) + timeout
        };
        loop {
            let (at, sleep) = self.next_check.get_or_insert_with(|| {
                let at = Instant::now() + timeout / BACKLOG_CHECK_COUNT;
                let at = at.min(deadline(self.backlogged_at));
                (at, Runtime::sleep_until(at))
            });
            std::task::ready!(sleep.poll_unpin(context));
            let now = Instant::now().max(*at);
            self.next_check = None;
            if is_backlogged() {
                self.backlogged_at = Some(now);
            } else if now >= deadline(self.backlogged_at) {
                return Poll::Ready(timeout);
            }
        }
    }
}

/// An AppendEntries request that awaits its response.
pub(super) struct SentAppend {
    pub(super) call: Call,
    pub(super) sent_at: Instant,
    /// The follower's match after a full success.
    pub(super) last: Option<RaftLogId>,
    prev: Option<RaftLogId>,
    vote: Vote,
}

impl SentAppend {
    /// A request that fails without being sent.
    pub(super) fn failed(request: &AppendEntriesRequest<TypeConfig>, reason: &str) -> Self {
        let (prev, vote) = (request.prev_log_id, request.vote);
        Self { call: failed_call(reason), sent_at: Instant::now(), last: prev, prev, vote }
    }
}

impl ReplicaClient {
    /// Queues a request immediately.
    fn call(&self, request: Result<RaftRequest, WireError>) -> Call {
        match request.and_then(|request| request.encode()) {
            Ok(frame) => {
                self.transport.call(NodeId(self.target), &self.target_node, self.group, frame)
            }
            Err(error) => failed_call(error),
        }
    }

    /// Sends a request and waits for the response.
    async fn send(
        &self,
        action: RPCTypes,
        request: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, RpcError> {
        let (mut call, sent_at) = (self.call(Ok(request)), Instant::now());
        let mut timer = ResponseTimer::new(timeout);
        poll_fn(|context| match call.poll_unpin(context) {
            Poll::Ready(response) => Poll::Ready(decode_response(response)),
            Poll::Pending => timer
                .poll(context, sent_at, || self.is_backlogged())
                .map(|timeout| Err(self.timeout_error(action, timeout))),
        })
        .await
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.transport.is_backlogged(NodeId(self.target), self.group)
    }

    pub(super) fn timeout_error(&self, action: RPCTypes, timeout: Duration) -> RpcError {
        RPCError::Timeout(Timeout { action, id: self.node, target: self.target, timeout })
    }

    /// The last index of this node's log.
    fn log_end(&self) -> u64 {
        self.log.borrow().last().map_or(0, |last| last.index)
    }

    pub(super) fn send_append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        now: Instant,
    ) -> SentAppend {
        let (prev, vote) = (request.prev_log_id, request.vote);
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        // A leader can be deposed, and truncate its log, while it holds a request.
        let log_end = self.log_end().max(last.map_or(0, |last| last.index));
        let call = self.call(append_to_wire(request, log_end));
        SentAppend { call, sent_at: now, last, prev, vote }
    }

    pub(super) fn append_result(
        &self,
        append: &SentAppend,
        response: Result<Bytes, TransportError>,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let &SentAppend { sent_at, last, prev, vote: own, .. } = append;
        let matched = match (decode_response(response)?, prev) {
            (RaftResponse::Appended, _) => last,
            // The match must lie between the previous entry and the last one sent.
            (RaftResponse::AppendedTo(to), _) if (prev..=last).contains(&to.map(Into::into)) => {
                to.map(Into::into)
            }
            // Nothing can conflict with the beginning of the log.
            (RaftResponse::Conflict, Some(log_id)) => {
                return Ok(Err(AppendError::Conflict { log_id, hint: None }));
            }
            (RaftResponse::HigherVote(vote), _) if is_higher(&vote, &own) => {
                return Ok(Err(AppendError::HigherVote(vote.into())));
            }
            (other, _) => return Err(network_error(format!("unexpected response: {other:?}"))),
        };
        self.acks.record(self.target, &own, sent_at);
        Ok(Ok(matched))
    }

    /// Sends a heartbeat and ignores the response. A restarted follower starts elections until it knows its leader.
    pub(super) fn announce(&self, vote: Vote) {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        drop(self.send_append(heartbeat, Instant::now()));
    }

    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre: bool,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let (own, log_end) = (request.vote, request.last_log_id);
        let (round, request) = ((own, pre), vote_to_wire(&request, pre));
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
        let part = |request, timeout| self.send(RPCTypes::InstallSnapshot, request, timeout);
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
        let mut responses = AppendStream::new(self, stream::iter([request]), option.hard_ttl());
        responses.next().await.unwrap_or_else(|| Err(network_error("no response")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let stream: BoxStream<'s, _> = Box::pin(AppendStream::new(self, input, option.hard_ttl()));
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
        let request = transfer_to_wire(&request);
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
    use super::*;

    #[test]
    fn backlogged_request_does_not_time_out() {
        Runtime::new(1).block_on(async {
            let (timeout, checks) = (Duration::from_millis(4), Cell::new(0));
            let is_backlogged = || checks.replace(checks.get() + 1) < 10;
            let (mut timer, sent_at) = (ResponseTimer::new(timeout), Instant::now());
            poll_fn(|context| timer.poll(context, sent_at, is_backlogged)).await;
            assert!(checks.get() > 10);
            assert!(sent_at.elapsed() >= timeout / BACKLOG_CHECK_COUNT * 10 + timeout);
        });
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
}

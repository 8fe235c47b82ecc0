//! Outgoing shard requests, retried until they get a response: API requests, logins and remote
//! lookups.

use std::{collections::VecDeque, sync::Arc};

use super::{Context, ON_ROUTE_CHANGE, RETRY_MS, Routing};
use crate::{
    model::{
        id::{ChannelId, ConnId, Name, NodeId, RaftGroupId, ShardAddr},
        jwt::TokenError,
        message::SharedMessage,
    },
    peer::envelope::{BatchContent, Envelope, Epoch, ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    request::{Failure, Reply, Request, RequestToken},
    shard::{
        memory::{Account, Charge, Memory},
        schedule::Status,
        task::Task,
    },
    util::map::{Map, Set},
};

/// The maximum number of pending requests per shard. Further ones are rejected.
const COUNT_MAX: usize = 65_536;

/// The sends of one shard and epoch that a channel has rejected.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Rejections {
    pub(crate) channel: ChannelId,
    pub(crate) from: ShardAddr,
    pub(crate) epoch: Epoch,
    /// `None` if the channel's window rejected them, in which case the whole channel waits.
    pub(crate) conn: Option<ConnId>,
}

/// The destination of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The current leader of a Raft group.
    RaftGroup(RaftGroupId),
    /// One specific shard.
    Shard(ShardAddr),
}

/// The origin of a request: the shard that sent it and its ID there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    pub(crate) from: ShardAddr,
    pub(crate) id: u64,
}

impl Caller {
    /// A task that replays the request once the rows it needs are loaded.
    pub(crate) fn replay(self, request: &Arc<ShardRequest>) -> Task {
        let (from, id, request) = (self.from, self.id, request.clone());
        Task::Envelope(Envelope::Request { from, id, request })
    }
}

/// A request that this shard is serving.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incoming<'a> {
    pub(crate) caller: Caller,
    /// The request as it arrived, for replay after a storage read.
    pub(crate) request: &'a Arc<ShardRequest>,
}

/// The local component waiting for a response.
#[derive(Debug)]
pub(crate) enum Requester {
    /// A caller of the API.
    Api(RequestToken),
    /// A caller of the API whose token did not pass as a JWT, but may be a registered one.
    InvalidJwt {
        caller: RequestToken,
        uid: Name,
        error: TokenError,
    },
    /// An authorized change that requires permission to send.
    SendRule {
        caller: Caller,
        request: Arc<ShardRequest>,
    },
    /// A closed session, until its presence owner has removed it.
    Departure(ConnId),
    /// A connection that is logging in.
    Session(ConnId),
    /// The gate of a channel.
    Gate(ChannelId),
    Rejections(Rejections),
    Detached,
    /// A session whose device has acknowledged a command message.
    Device {
        conn: ConnId,
        /// The term of its user's leader.
        term: u64,
    },
    /// Messages that a user's device has not acknowledged.
    Unacked {
        uid: Name,
        messages: Vec<SharedMessage>,
    },
    /// Copies of a Raft group's messages that wait for their current content.
    Revalidation(RaftGroupId),
    /// A webhook event of a Raft group, within one period of leadership.
    Webhook {
        raft_group: RaftGroupId,
        /// Identifies the period of leadership.
        incarnation: u64,
        number: u64,
    },
    /// New command cursors for a base channel, which must start after its existing command
    /// messages.
    Cursors {
        base: ChannelId,
        /// The users that need a cursor.
        uids: Vec<Name>,
    },
}

#[derive(Debug)]
struct PendingRequest {
    request: Arc<ShardRequest>,
    to: Destination,
    requester: Requester,
    /// The next retry time; `None` while the request is in flight.
    due_ms: Option<u64>,
    /// When it times out (`Now::mono_ms`).
    timeout_ms: u64,
    /// Whether the last response was "not leader".
    rejected: bool,
    transmissions: u32,
    _charge: Charge,
}

/// All requests that await a response.
#[derive(Debug)]
pub(crate) struct PendingRequests {
    open: Map<u64, PendingRequest>,
    deadlines: VecDeque<(u64, u64)>,
    account: Account,
}

impl PendingRequests {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { open: Map::default(), deadlines: VecDeque::new(), account: memory.requests.clone() }
    }

    #[inline]
    pub(super) fn report(&self, ctx: &Context, status: &mut Status) {
        status.wake_at(self.deadlines.front().map(|(due_ms, _)| *due_ms));
        status.needs_housekeeping_if(|| ctx.routing.is_cut_off() && !self.open.is_empty());
        // The offline events of a connection that closed with unacknowledged messages.
        let is_offline_check = |open: &PendingRequest| {
            matches!(open.requester, Requester::Unacked { .. } | Requester::Revalidation(_))
        };
        status.delays_shutdown_if(|| {
            !ctx.is_draining_in_minority() && self.open.values().any(is_offline_check)
        });
    }

    pub(super) fn check_invariants(&self, retry_ms: u64) {
        let size: usize = self.open.values().map(|open| open.request.size()).sum();
        assert_eq!(self.account.used(), size, "bytes of pending requests");
        assert!(self.deadlines.len() >= self.open.len(), "a request has no deadline");
        let mut due = self.open.values().filter_map(|open| open.due_ms);
        assert!(due.all(|due_ms| retry_ms <= due_ms), "a request's retry is not scheduled");
    }
}

/// A request with its response.
#[derive(Debug)]
pub(crate) struct FinishedRequest {
    pub(crate) id: u64,
    pub(crate) requester: Requester,
    pub(crate) request: Arc<ShardRequest>,
    pub(crate) response: ShardResponse,
}

impl Routing {
    /// Whether the pending-request limit is reached, so that new requests must be rejected.
    pub(crate) fn is_request_queue_full(&self) -> bool {
        self.requests.open.len() >= COUNT_MAX || self.requests.account.is_full()
    }

    /// Requests without a response.
    pub(super) fn request_count(&self) -> usize {
        self.requests.open.len()
    }

    /// Cancels a request whose response is no longer needed.
    pub(crate) fn cancel_request(&mut self, id: u64) {
        self.requests.open.swap_remove(&id);
    }

    /// The requests addressed directly to a shard of `node`.
    pub(super) fn requests_to(&self, node: NodeId) -> Vec<u64> {
        let open = self.requests.open.iter();
        let sent =
            open.filter(|(_, o)| matches!(o.to, Destination::Shard(shard) if shard.node == node));
        sent.map(|(id, _)| *id).collect()
    }
}

/// Whether the response tells the caller that its write has changed nothing.
fn promises_no_change(request: &ShardRequest, response: &ShardResponse) -> bool {
    if matches!(response, ShardResponse::Reply(Reply::Rejected(_))) {
        return matches!(
            request,
            ShardRequest::Api(Request::StreamEvent(_) | Request::SplitDelta(_))
        );
    }
    if matches!(response, ShardResponse::Reply(Reply::Failed(Failure::Conflict))) {
        return matches!(request, ShardRequest::Api(Request::WriteOpenChannel { .. }));
    }
    matches!(response, ShardResponse::Reply(Reply::Failed(Failure::Busy)))
        && !matches!(request, ShardRequest::Api(request) if request.is_queued_read())
}

impl Context {
    /// Sends a request, retrying until it gets a response or `request_ms` has elapsed. Returns its
    /// ID.
    pub(crate) fn request(
        &mut self,
        request: ShardRequest,
        to: Destination,
        requester: Requester,
    ) -> u64 {
        let open = PendingRequest {
            _charge: self.routing.requests.account.charge(request.size()),
            request: Arc::new(request),
            to,
            requester,
            due_ms: None,
            timeout_ms: self.now.mono_ms + self.settings.request_ms,
            rejected: false,
            transmissions: 0,
        };
        self.start_request(open)
    }

    fn start_request(&mut self, open: PendingRequest) -> u64 {
        let id = self.next_number();
        self.routing.requests.open.insert(id, open);
        self.routing
            .requests
            .deadlines
            .push_back((self.now.mono_ms + self.settings.request_ms, id));
        self.send_request(id);
        id
    }

    fn send_request(&mut self, id: u64) {
        let from = self.me();
        let Some(open) = self.routing.requests.open.get(&id) else {
            return;
        };
        let (to, timeout_ms, mut request) = (open.to, open.timeout_ms, open.request.clone());
        let due_ms = match to {
            Destination::RaftGroup(raft_group) if !self.routing.can_reach(raft_group) => {
                Some(ON_ROUTE_CHANGE)
            }
            Destination::RaftGroup(_) | Destination::Shard(_) => None,
        };
        self.routing.schedule_retry(due_ms.unwrap_or(ON_ROUTE_CHANGE));
        if let Some(open) = self.routing.requests.open.get_mut(&id) {
            open.due_ms = due_ms;
            open.transmissions += u32::from(due_ms.is_none());
        }
        match to {
            Destination::RaftGroup(raft_group) if due_ms.is_none() => {
                if let ShardRequest::Online { channel, part } = &*request
                    && let Some(to) =
                        self.routing.shard_of(raft_group).filter(|to| to.node != from.node)
                {
                    let content = BatchContent::FindOnline {
                        id,
                        channel: channel.clone(),
                        part: part.clone(),
                    };
                    return self.tasks.push_back(Task::SendBatch { to, content });
                }
                if let Some(leader) = self.routing.leader_of(raft_group) {
                    request = self.with_deadline(request, leader, timeout_ms);
                }
                self.send_to_leader(raft_group, Envelope::Request { from, id, request });
            }
            Destination::RaftGroup(_) => {}
            Destination::Shard(shard) => {
                self.send_to(shard, Envelope::Request { from, id, request })
            }
        }
    }

    /// Sends a response to the requesting shard.
    pub(crate) fn respond(&mut self, caller: Caller, response: ShardResponse) {
        let (id, response) = (caller.id, Box::new(response));
        self.send_to(caller.from, Envelope::Response { id, response });
    }

    /// Replies to an API caller on any shard.
    pub(crate) fn reply(&mut self, caller: Caller, reply: Reply) {
        self.respond(caller, ShardResponse::Reply(reply));
    }

    /// Rejects a request because this shard is not the leader. The caller gets a leader hint and
    /// retries.
    pub(crate) fn reject_not_leader(&mut self, caller: Caller, raft_group: RaftGroupId) {
        self.send_leader_hint(raft_group, caller.from);
        self.reply(caller, Reply::Failed(Failure::NoLeader));
    }

    /// Matches a response to its request. `Err`: no such request is pending. `Ok(None)`: the
    /// request will be retried.
    pub(crate) fn take_response(
        &mut self,
        id: u64,
        mut response: ShardResponse,
    ) -> Result<Option<FinishedRequest>, ShardResponse> {
        let Some(open) = self.routing.requests.open.get_mut(&id) else {
            return Err(response);
        };
        if let ShardResponse::Expired { node, mono_ms } = response {
            // That transmission had no effect.
            open.transmissions = open.transmissions.saturating_sub(1);
            let timeout_ms = open.timeout_ms;
            self.on_clock_read(node, mono_ms);
            if self.now.mono_ms < self.accept_until_ms(timeout_ms) {
                self.send_request(id);
            }
            return Ok(None);
        }
        let rejected = matches!(
            (&response, open.to),
            (
                ShardResponse::NotLeader | ShardResponse::Reply(Reply::Failed(Failure::NoLeader)),
                Destination::RaftGroup(_)
            )
        );
        if rejected {
            // Do not postpone a retry that is already scheduled.
            if open.due_ms.is_none() {
                let due_ms = self.now.mono_ms + RETRY_MS;
                (open.due_ms, open.rejected) = (Some(due_ms), true);
                self.routing.schedule_retry(due_ms);
            }
            return Ok(None);
        }
        // An earlier transmission may have taken effect.
        if open.transmissions > 1 && promises_no_change(&open.request, &response) {
            response = ShardResponse::Reply(Reply::Failed(Failure::Timeout));
        }
        let open = self.routing.requests.open.swap_remove(&id);
        Ok(open.map(|PendingRequest { requester, request, .. }| FinishedRequest {
            id,
            requester,
            request,
            response,
        }))
    }

    /// Makes the API requests time out now whose Raft group this node is cut off from.
    pub(crate) fn expire_cut_off_requests(&mut self) {
        if !self.routing.is_cut_off() {
            return;
        }
        let fails = |open: &PendingRequest| {
            matches!(open.requester, Requester::Api(_) | Requester::InvalidJwt { .. })
                && matches!(open.to, Destination::RaftGroup(to) if self.routing.fails_fast(to))
                // The leader may accept that until its deadline.
                && !(open.transmissions > 0
                    && matches!(&*open.request, ShardRequest::Api(it) if it.is_harmful_if_late()))
        };
        let failing = self.routing.requests.open.iter().filter(|(_, open)| fails(open));
        for id in failing.map(|(id, _)| *id).collect::<Vec<u64>>() {
            self.routing.requests.deadlines.push_front((self.now.mono_ms, id));
        }
    }

    /// Removes one timed-out request, and returns it with a failure response.
    #[inline]
    pub(crate) fn take_overdue_request(&mut self) -> Option<FinishedRequest> {
        if self.routing.requests.deadlines.is_empty() { None } else { self.expire_next_request() }
    }

    fn expire_next_request(&mut self) -> Option<FinishedRequest> {
        let now = self.overdue_ms();
        while let Some((due, id)) = self.routing.requests.deadlines.front().copied() {
            if self.routing.requests.open.contains_key(&id) && due > now {
                break;
            }
            self.routing.requests.deadlines.pop_front();
            let Some(PendingRequest { request, requester, due_ms, rejected, .. }) =
                self.routing.requests.open.swap_remove(&id)
            else {
                continue;
            };
            let has_no_leader = rejected || due_ms == Some(ON_ROUTE_CHANGE);
            let failure = if has_no_leader { Failure::NoLeader } else { Failure::Timeout };
            let response = match requester {
                Requester::Api(_) | Requester::InvalidJwt { .. } => {
                    ShardResponse::Reply(Reply::Failed(failure))
                }
                Requester::Session(_)
                | Requester::SendRule { .. }
                | Requester::Gate(_)
                | Requester::Rejections(_)
                | Requester::Detached
                | Requester::Device { .. }
                | Requester::Unacked { .. }
                | Requester::Departure(_)
                | Requester::Revalidation(_)
                | Requester::Webhook { .. }
                | Requester::Cursors { .. } => ShardResponse::Code(Code::SystemError),
            };
            return Some(FinishedRequest { id, requester, request, response });
        }
        None
    }

    /// Retransmits the requests to Raft groups whose leader changed or reconnected.
    ///
    /// The preceding announcement erases logins that are in flight, so a response to an earlier
    /// transmission must not complete one (G8). They get new IDs, which are returned.
    pub(crate) fn retry_requests(&mut self, raft_groups: &Set<RaftGroupId>) -> Vec<(ConnId, u64)> {
        let mut logins = Vec::new();
        let open = self.routing.requests.open.iter();
        let affected = open
            .filter(|(_, o)| matches!(o.to, Destination::RaftGroup(s) if raft_groups.contains(&s)));
        for id in affected.map(|(id, _)| *id).collect::<Vec<u64>>() {
            if let Some(open) = self.routing.requests.open.get(&id)
                && let Requester::Session(conn) = open.requester
                && let Some(login) = self.routing.requests.open.swap_remove(&id)
            {
                logins.push((conn, self.start_request(login)));
            } else {
                self.send_request(id);
            }
        }
        logins
    }

    pub(crate) fn retry_due_requests(&mut self) {
        let now = self.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), ON_ROUTE_CHANGE);
        for (id, open) in &self.routing.requests.open {
            match open.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*id),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        self.routing.schedule_retry(next_ms);
        for id in due {
            self.send_request(id);
        }
    }
}

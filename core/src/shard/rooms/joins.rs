//! Joins and leaves. The leader authorizes joins in batches, one at a time for each shard and room.
//! A connection's later requests wait behind its join, so that they take effect in order.

use super::{
    budget::{VIEWER_SIZE, ViewerMemory, admits_viewers},
    fan_out::Output,
    feed::Feed,
    join_rate::JoinRate,
    viewers::Watched,
};
use crate::{
    model::{
        channel_info::kind,
        id::{ChannelId, ConnId},
        row::UserView,
    },
    peer::envelope::{JoinBatch, JoinVerdict, Joiner},
    protocol::{jsonrpc::RpcId, reason_code::Code, room::Intent},
    shard::{
        context::Context,
        invariants::Audit,
        memory::{BudgetQueue, Budgeted, Memory},
        session::Sessions,
        task::{IntentReply, ViewerRequest},
    },
    util::map::{Map, shrink_if_sparse},
};

/// Limits on one batch. Its replies are written in one turn.
const BATCH_COUNT_MAX: usize = 128;
const BATCH_SIZE_MAX: usize = 64 << 10;
/// A batch gets at least this long for its response. Otherwise a long queue would send only requests
/// that time out in flight, and never recover.
const BATCH_TIMEOUT_MS_MIN: u64 = 1_000;
/// Waiting joins and leaves per connection. Further ones get code 15.
const CONNECTION_COUNT_MAX: u32 = 256;
/// The bytes charged per waiting request in addition to its strings.
const REQUEST_OVERHEAD: usize = 384;

/// Per-connection state that spans rooms.
#[derive(Debug, Default)]
pub(super) struct Connections {
    pub(super) watched: Watched,
    /// The number of waiting requests.
    waiting: Map<ConnId, u32>,
    join_rate: JoinRate,
    pub(super) memory: ViewerMemory,
}

impl Connections {
    /// Frees what is no longer needed, and recomputes the charge, given the bytes of all subscriptions.
    pub(super) fn tick(&mut self, ctx: &Context, subscriptions_size: usize) {
        self.join_rate.expire(ctx.now.mono_ms);
        self.watched.shrink();
        shrink_if_sparse(&mut self.waiting);
        self.memory.set(&ctx.memory, subscriptions_size + self.join_rate.size());
    }

    /// Whether a tick would have nothing to free.
    pub(super) fn is_empty(&self) -> bool {
        self.memory.size() == 0 && self.join_rate.size() == 0
    }

    /// Whether a join or leave, or a SEND behind one, is waiting.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn check_waiting<'a>(&self, queues: impl Iterator<Item = &'a JoinQueue>) {
        let mut counts: Map<ConnId, u32> = Map::default();
        for waiting in queues.flat_map(|queue| queue.waiting.iter()) {
            *counts.entry(waiting.request.conn()).or_default() += 1;
        }
        assert_eq!(self.waiting, counts, "waiting joins by connection");
    }
}

#[derive(Debug)]
struct Waiting {
    request: ViewerRequest,
    size: usize,
    deadline_ms: u64,
    /// The rejection of a join above its connection's rate, which applies only if this is a room.
    verdict: Option<JoinVerdict>,
}

impl Budgeted for Waiting {
    fn size(&self) -> usize {
        self.size
    }
}

#[derive(Debug)]
pub(super) struct JoinQueue {
    waiting: BudgetQueue<Waiting>,
    in_flight: Option<InFlight>,
}

/// The requests at the front of the queue, whose joins the leader is authorizing.
#[derive(Debug)]
struct InFlight {
    batch: JoinBatch,
    request_count: usize,
    deadline_ms: u64,
    /// The term of the leader that it was last sent to.
    term: Option<u64>,
    views: Vec<UserView>,
}

impl ViewerRequest {
    pub(super) fn conn(&self) -> ConnId {
        let (Self::Intent { conn, .. } | Self::Send(conn, _)) = self;
        *conn
    }

    fn is_join(&self) -> bool {
        matches!(self, Self::Intent { intent: Intent::Join { .. }, .. })
    }

    fn size(&self) -> usize {
        REQUEST_OVERHEAD
            + match self {
                Self::Intent { intent, reply: IntentReply::Sub { sub_no, rpc_id, .. }, .. } => {
                    let ticket =
                        if let Intent::Join { ticket, .. } = intent { &*ticket.0 } else { "" };
                    let id = rpc_id.as_ref().map_or("", |(RpcId::Text(id) | RpcId::Number(id))| id);
                    ticket.len() + sub_no.len() + id.len()
                }
                Self::Intent { reply: IntentReply::Send(send), .. } | Self::Send(_, send) => {
                    send.message.size()
                }
            }
    }
}

impl JoinQueue {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { waiting: BudgetQueue::new(&memory.joins), in_flight: None }
    }

    /// Records its SENDs, and returns the bytes that it should have charged to the budget.
    pub(super) fn audit(&self, audit: &mut Audit) -> usize {
        let requests = self.waiting.iter().map(|waiting| &waiting.request);
        let sends = requests.filter(|request| {
            !matches!(request, ViewerRequest::Intent { reply: IntentReply::Sub { .. }, .. })
        });
        audit.sends.extend(sends.map(ViewerRequest::conn));
        self.waiting.audit()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The batch to send to the leader of this term. An earlier leader's response no longer counts,
    /// because this one would not know that it has to catch the new viewers up.
    pub(super) fn batch_for(&mut self, ctx: &mut Context, term: u64) -> Option<JoinBatch> {
        let in_flight = self.in_flight.as_mut()?;
        if in_flight.term.replace(term) != Some(term) {
            in_flight.batch.number = ctx.next_number();
        }
        Some(in_flight.batch.clone())
    }

    pub(super) fn set_views(&mut self, views: Vec<UserView>) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.views = views;
        }
    }

    fn pop(&mut self, connections: &mut Connections) -> Option<Waiting> {
        let waiting = self.waiting.pop_front()?;
        let conn = waiting.request.conn();
        if let Some(count) = connections.waiting.get_mut(&conn) {
            *count -= 1;
            if *count == 0 {
                connections.waiting.swap_remove(&conn);
            }
        }
        self.waiting.shrink_if_empty();
        Some(waiting)
    }
}

/// Whether a channel is certainly not a room.
pub(super) fn is_never_room(ctx: &Context, channel: &ChannelId) -> bool {
    channel.kind != kind::LIVE || channel.id.len() > ctx.settings.channel_id_size_max
}

/// Completes a request to a channel that is not a room.
pub(super) fn pass_through(out: &mut Output<'_>, channel: &ChannelId, request: ViewerRequest) {
    match request {
        ViewerRequest::Send(_, send) => Sessions::route_live_send(out.ctx, send, false),
        ViewerRequest::Intent { conn, reply, .. } => {
            out.sessions.reply_to_intent(out.ctx, conn, channel, reply, None);
        }
    }
}

/// Asks a connection to retry a join or leave.
pub(super) fn reject_busy(
    out: &mut Output<'_>,
    conn: ConnId,
    channel: &ChannelId,
    reply: IntentReply,
) {
    out.sessions.reply_to_intent(out.ctx, conn, channel, reply, Some(Code::SystemError));
}

impl Feed {
    pub(super) fn on_request(
        &mut self,
        out: &mut Output<'_>,
        connections: &mut Connections,
        request: ViewerRequest,
    ) {
        let conn = request.conn();
        let waiting_count = connections.waiting.get(&conn).copied().unwrap_or(0);
        if waiting_count == 0 && self.can_decide(out.sessions, &request) {
            return self.complete(out, connections, request, None);
        }
        let is_full = waiting_count >= CONNECTION_COUNT_MAX || out.ctx.memory.joins.is_full();
        // The connection's send window limits its SENDs.
        if is_full && let ViewerRequest::Intent { reply, .. } = request {
            return reject_busy(out, conn, &self.channel, reply);
        }
        let now_ms = out.ctx.now.mono_ms;
        let is_limited = request.is_join() && !connections.join_rate.try_spend(conn, now_ms);
        let verdict = is_limited.then_some(JoinVerdict::Rejected(Code::RateLimit));
        if is_limited && self.is_room && waiting_count == 0 {
            return self.complete(out, connections, request, verdict);
        }
        let size = request.size() + self.channel.id.len();
        connections.waiting.insert(conn, waiting_count + 1);
        let deadline_ms = now_ms + out.ctx.settings.request_ms;
        self.joins.waiting.push_back(Waiting { request, size, deadline_ms, verdict });
    }

    fn has_viewer(&self, conn: ConnId) -> bool {
        self.fan_out.viewers.contains_key(&conn)
    }

    /// Whether a request needs no response from the leader.
    fn can_decide(&self, sessions: &Sessions, request: &ViewerRequest) -> bool {
        match request {
            ViewerRequest::Send(..) => true,
            ViewerRequest::Intent { conn, intent: Intent::Join { .. }, .. } => {
                (self.is_room && sessions.uid_of(*conn).is_none())
                    || (self.has_viewer(*conn) && !self.fan_out.is_closing())
            }
            ViewerRequest::Intent { intent: Intent::Leave | Intent::Malformed, .. } => self.is_room,
        }
    }

    /// Carries a request out and answers it. A new viewer without a verdict has timed out.
    fn complete(
        &mut self,
        out: &mut Output<'_>,
        connections: &mut Connections,
        request: ViewerRequest,
        verdict: Option<JoinVerdict>,
    ) {
        let (conn, intent, reply) = match request {
            ViewerRequest::Send(conn, send) => {
                return Sessions::route_live_send(out.ctx, send, self.has_viewer(conn));
            }
            ViewerRequest::Intent { conn, intent, reply } => (conn, intent, reply),
        };
        let code = match intent {
            _ if !self.is_room => Code::SystemError,
            Intent::Malformed => Code::PayloadDecodeError,
            Intent::Leave => {
                self.remove(connections, conn);
                Code::Success
            }
            Intent::Join { wants_count, .. } => {
                let code = self.join(out, connections, conn, verdict);
                self.fan_out.set_wants_count(conn, wants_count);
                code
            }
        };
        out.sessions.reply_to_intent(out.ctx, conn, &self.channel, reply, Some(code));
    }

    fn join(
        &mut self,
        out: &Output<'_>,
        connections: &mut Connections,
        conn: ConnId,
        verdict: Option<JoinVerdict>,
    ) -> Code {
        match (verdict, out.sessions.uid_of(conn)) {
            _ if self.has_viewer(conn) && !self.fan_out.is_closing() => Code::Success,
            (Some(JoinVerdict::Rejected(code)), _) => code,
            // The room was reopened, but its earlier viewers are still being removed.
            _ if self.fan_out.is_closing() => Code::SystemError,
            (None, _) | (_, None) => Code::SystemError,
            _ if !admits_viewers(&out.ctx.memory) => Code::SystemError,
            _ if !connections.watched.try_add(conn, &self.channel.id) => Code::RateLimit,
            (Some(verdict), Some(uid)) => {
                self.fan_out.add(conn, uid, verdict == JoinVerdict::Member);
                connections.memory.add(&out.ctx.memory, VIEWER_SIZE);
                Code::Success
            }
        }
    }

    /// Completes the requests that need no response or have timed out, then sends the next batch.
    pub(super) fn advance_joins(&mut self, out: &mut Output<'_>, connections: &mut Connections) {
        let now_ms = out.ctx.now.mono_ms;
        self.joins.in_flight.take_if(|sent| sent.deadline_ms <= now_ms);
        while self.joins.in_flight.is_none()
            && let Some(first) = self.joins.waiting.front()
            && (first.deadline_ms <= now_ms
                || (self.is_room && first.verdict.is_some())
                || self.can_decide(out.sessions, &first.request))
            && let Some(Waiting { request, verdict, .. }) = self.joins.pop(connections)
        {
            self.complete(out, connections, request, verdict);
        }
        if is_never_room(out.ctx, &self.channel) {
            self.joins.in_flight = None;
            while let Some(Waiting { request, .. }) = self.joins.pop(connections) {
                pass_through(out, &self.channel, request);
            }
        }
        if self.joins.in_flight.is_some() || self.joins.is_empty() || self.fan_out.is_replaying() {
            return;
        }
        let (mut joiners, mut request_count, mut size) = (Vec::new(), 0, 0);
        for waiting in self.joins.waiting.iter().take(out.ctx.settings.capped(BATCH_COUNT_MAX)) {
            if let ViewerRequest::Intent { conn, intent: Intent::Join { ticket, .. }, .. } =
                &waiting.request
            {
                let uid =
                    out.sessions.uid_of(*conn).cloned().unwrap_or_else(|| out.ctx.empty_name());
                size += uid.len() + ticket.0.len();
                joiners.push(Joiner { uid, ticket: ticket.clone() });
            }
            request_count += 1;
            if size >= BATCH_SIZE_MAX {
                break;
            }
        }
        let batch = JoinBatch { number: 0, joiners };
        let oldest_ms = self.joins.waiting.front().map_or(0, |first| first.deadline_ms);
        let deadline_ms = oldest_ms.max(now_ms + BATCH_TIMEOUT_MS_MIN);
        self.joins.in_flight =
            Some(InFlight { batch, request_count, deadline_ms, term: None, views: Vec::new() });
        self.watch(out.ctx);
    }

    /// Handles the leader's response. `verdicts` is `None` if the channel is not a room.
    pub(super) fn on_joined(
        &mut self,
        out: &mut Output<'_>,
        connections: &mut Connections,
        number: u64,
        verdicts: Option<&[JoinVerdict]>,
        backlog: u8,
    ) {
        let Some(in_flight) = self.joins.in_flight.take_if(|sent| sent.batch.number == number)
        else {
            return;
        };
        let quorum_ms = out.ctx.change_time().quorum_ms;
        let recent =
            self.backlog.as_ref().map(|known| known.after(0, quorum_ms)).unwrap_or_default();
        let older = recent.len().saturating_sub(backlog.into());
        self.fan_out.set_replay(&out.ctx.memory, recent.into_iter().skip(older));
        let mut verdicts = verdicts.map(<[JoinVerdict]>::iter);
        for _ in 0..in_flight.request_count {
            let Some(Waiting { request, verdict, .. }) = self.joins.pop(connections) else { break };
            let Some(verdicts) = &mut verdicts else {
                pass_through(out, &self.channel, request);
                continue;
            };
            let of_leader = if request.is_join() { verdicts.next().copied() } else { None };
            self.complete(out, connections, request, verdict.or(of_leader));
        }
        self.fan_out.apply_views(out.sessions, &in_flight.views);
        self.fan_out.drop_unused_replay();
    }
}

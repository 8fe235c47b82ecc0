//! Requests of this shard to others, repeated until they have their response: those of the API, logins,
//! questions about rules.

use std::{collections::VecDeque, sync::Arc};

use super::{Context, RETRY_MS, Routing, WHEN_TOLD};
use crate::{
    budget::Queue,
    code::Code,
    envelope::{Content, Envelope, Epoch, ShardRequest, ShardResponse},
    id::{ChannelId, ConnId, Name, NodeId, ShardAddr, SlotId},
    link,
    map::{Map, Set},
    message::SharedMessage,
    request::{Failure, Reply, RequestToken},
    shard::task::Task,
};

/// Requests without a response that a shard keeps; more are refused.
const COUNT_MAX: usize = 65_536;

/// Whom a request goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    /// Whoever leads the slot.
    Slot(SlotId),
    /// This shard and no other.
    Shard(ShardAddr),
}

/// Who has made a request, and its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    pub(crate) from: ShardAddr,
    pub(crate) id: u64,
}

impl Caller {
    /// The request, to be handled again when what it needs is loaded.
    pub(crate) fn again(self, request: &Arc<ShardRequest>) -> Task {
        let (from, id, request) = (self.from, self.id, request.clone());
        Task::Envelope(Envelope::Request { from, id, request })
    }
}

/// Who waits here for the response.
#[derive(Debug)]
pub(crate) enum Requester {
    /// A caller of the API.
    Api(RequestToken),
    /// A connection that wants in.
    Session(ConnId),
    /// The gate of a channel.
    Gate(ChannelId),
    /// A channel that has rejected sends of this shard and epoch.
    Rejections {
        channel: ChannelId,
        from: ShardAddr,
        epoch: Epoch,
    },
    Nobody,
    /// A session whose device has acknowledged a command.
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
    /// A notice of a slot, in one time of leading it.
    Notice {
        slot: SlotId,
        /// Which time.
        incarnation: u64,
        number: u64,
    },
    /// Rows for the commands of a base channel, which are to begin where the commands end.
    Cursors {
        base: ChannelId,
        /// Whose rows.
        uids: Vec<Name>,
    },
}

#[derive(Debug)]
struct PendingRequest {
    request: Arc<ShardRequest>,
    to: To,
    requester: Requester,
    /// When it goes out again; `None`: it is under way.
    due_ms: Option<u64>,
    /// The last response was that nobody leads there.
    refused: bool,
    transmissions: u32,
}

/// Everything that waits.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    open: Map<u64, PendingRequest>,
    deadlines: VecDeque<(u64, u64)>,
    size: usize,
}

impl PendingRequests {
    fn remove(&mut self, id: u64) -> Option<PendingRequest> {
        let gone = self.open.swap_remove(&id);
        self.size -= gone.as_ref().map_or(0, |gone| gone.request.size());
        gone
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
    /// Whether so many requests are pending that more must be refused.
    pub(crate) fn is_full_of_requests(&self) -> bool {
        self.requests.open.len() >= COUNT_MAX
            || self.requests.size >= self.budget.limit(Queue::Requests)
    }

    pub(crate) fn requests_size(&self) -> usize {
        self.requests.size
    }

    /// Requests without a response.
    #[cfg(test)]
    pub(super) fn request_count(&self) -> usize {
        self.requests.open.len()
    }

    /// Whether it is being asked if somebody is away whose connection was lost.
    pub(crate) fn asks_for_unacked(&self) -> bool {
        let mut open = self.requests.open.values();
        open.any(|open| matches!(open.requester, Requester::Unacked { .. }))
    }

    /// When the first request is given up.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.requests.deadlines.front().map(|(due, _)| *due)
    }

    /// Nobody waits for the response any more.
    pub(crate) fn forget_request(&mut self, id: u64) {
        self.requests.remove(id);
    }

    /// Those to a certain shard of a node.
    pub(super) fn requests_to(&self, node: NodeId) -> Vec<u64> {
        let open = self.requests.open.iter();
        let sent = open.filter(|(_, o)| matches!(o.to, To::Shard(shard) if shard.node == node));
        sent.map(|(id, _)| *id).collect()
    }
}

impl Context {
    /// Makes a request, again and again until there is a response or `request_ms` are over. Gives its
    /// number.
    pub(crate) fn ask(&mut self, request: ShardRequest, to: To, requester: Requester) -> u64 {
        let open = PendingRequest {
            request: Arc::new(request),
            to,
            requester,
            due_ms: None,
            refused: false,
            transmissions: 0,
        };
        self.start_request(open)
    }

    fn start_request(&mut self, open: PendingRequest) -> u64 {
        let id = self.next_number();
        self.routing.requests.size += open.request.size();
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
        let (to, request) = (open.to, open.request.clone());
        let needed = link::needed_by(&request);
        let due_ms = match to {
            To::Slot(slot) if !self.routing.can_reach(slot) => Some(WHEN_TOLD),
            // It may not have said yet what it reads.
            To::Slot(slot)
                if needed > link::implied_by(self.format)
                    && !self.routing.is_read_by_leader(slot, needed) =>
            {
                Some(self.now.mono_ms + RETRY_MS)
            }
            To::Slot(_) | To::Shard(_) => None,
        };
        self.routing.due_at(due_ms.unwrap_or(WHEN_TOLD));
        if let Some(open) = self.routing.requests.open.get_mut(&id) {
            open.due_ms = due_ms;
            open.transmissions += u32::from(due_ms.is_none());
        }
        match to {
            To::Slot(slot) if due_ms.is_none() => {
                if let ShardRequest::Online { channel, part } = &*request
                    && let Some(to) = self.routing.shard_of(slot).filter(|to| to.node != from.node)
                {
                    let content =
                        Content::FindOnline { id, channel: channel.clone(), part: part.clone() };
                    return self.local.push_back(Task::Parcel { to, content });
                }
                self.send_to_slot(slot, Envelope::Request { from, id, request });
            }
            To::Slot(_) => {}
            To::Shard(shard) => self.send_to(shard, Envelope::Request { from, id, request }),
        }
    }

    /// Answers whoever has asked this shard.
    pub(crate) fn respond(&mut self, caller: Caller, response: ShardResponse) {
        let (id, response) = (caller.id, Box::new(response));
        self.send_to(caller.from, Envelope::Response { id, response });
    }

    /// Answers a caller of the API, wherever it waits.
    pub(crate) fn reply(&mut self, caller: Caller, reply: Reply) {
        self.respond(caller, ShardResponse::Reply(reply));
    }

    /// Another leads the slot: the caller is told, and asks again.
    pub(crate) fn refuse_as_follower(&mut self, caller: Caller, slot: SlotId) {
        self.tell_leader(slot, caller.from);
        self.reply(caller, Reply::Failed(Failure::NoLeader));
    }

    /// A response has come. `Err`: nobody waits for it. `Ok(None)`: the request is made again.
    pub(crate) fn take_response(
        &mut self,
        id: u64,
        mut response: ShardResponse,
    ) -> Result<Option<FinishedRequest>, ShardResponse> {
        let Some(open) = self.routing.requests.open.get_mut(&id) else {
            return Err(response);
        };
        let refused = matches!(
            (&response, open.to),
            (
                ShardResponse::NotLeader | ShardResponse::Reply(Reply::Failed(Failure::NoLeader)),
                To::Slot(_)
            )
        );
        if refused {
            // One that is repeated already has its response on the way.
            if open.due_ms.is_none() {
                let due_ms = self.now.mono_ms + RETRY_MS;
                (open.due_ms, open.refused) = (Some(due_ms), true);
                self.routing.due_at(due_ms);
            }
            return Ok(None);
        }
        // "Busy" promises that nothing changed, but an earlier transmission may have taken effect.
        if open.transmissions > 1
            && matches!(response, ShardResponse::Reply(Reply::Failed(Failure::Busy)))
        {
            response = ShardResponse::Reply(Reply::Failed(Failure::Timeout));
        }
        let open = self.routing.requests.remove(id);
        Ok(open.map(|PendingRequest { requester, request, .. }| FinishedRequest {
            id,
            requester,
            request,
            response,
        }))
    }

    /// A request that has waited too long, with what its requester is told.
    pub(crate) fn take_overdue_request(&mut self) -> Option<FinishedRequest> {
        let now = self.overdue_ms();
        while let Some((due, id)) = self.routing.requests.deadlines.front().copied() {
            if self.routing.requests.open.contains_key(&id) && due > now {
                break;
            }
            self.routing.requests.deadlines.pop_front();
            let Some(PendingRequest { request, requester, due_ms, refused, .. }) =
                self.routing.requests.remove(id)
            else {
                continue;
            };
            let nobody = refused || due_ms == Some(WHEN_TOLD);
            let failure = if nobody { Failure::NoLeader } else { Failure::Timeout };
            let response = match requester {
                Requester::Api(_) => ShardResponse::Reply(Reply::Failed(failure)),
                Requester::Session(_)
                | Requester::Gate(_)
                | Requester::Rejections { .. }
                | Requester::Nobody
                | Requester::Device { .. }
                | Requester::Unacked { .. }
                | Requester::Notice { .. }
                | Requester::Cursors { .. } => ShardResponse::Code(Code::SystemError),
            };
            return Some(FinishedRequest { id, requester, request, response });
        }
        None
    }

    /// These slots have a new leader, or its links came up.
    ///
    /// The preceding announcement erases logins that are in flight, so a response to an earlier transmission must not
    /// complete one (G8). They get new IDs, which are returned.
    pub(crate) fn repeat_requests(&mut self, slots: &Set<SlotId>) -> Vec<(ConnId, u64)> {
        let mut logins = Vec::new();
        let open = self.routing.requests.open.iter();
        let concerned = open.filter(|(_, o)| matches!(o.to, To::Slot(s) if slots.contains(&s)));
        for id in concerned.map(|(id, _)| *id).collect::<Vec<u64>>() {
            if let Some(open) = self.routing.requests.open.get(&id)
                && let Requester::Session(conn) = open.requester
                && let Some(login) = self.routing.requests.remove(id)
            {
                logins.push((conn, self.start_request(login)));
            } else {
                self.send_request(id);
            }
        }
        logins
    }

    pub(crate) fn repeat_due_requests(&mut self) {
        let now = self.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), WHEN_TOLD);
        for (id, open) in &self.routing.requests.open {
            match open.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*id),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        self.routing.due_at(next_ms);
        for id in due {
            self.send_request(id);
        }
    }
}

//! State shared by all components of a shard: its identity, the time, settings, routing and
//! outgoing effects.

use std::{collections::VecDeque, hash::Hash, sync::Arc};

use rand_chacha::ChaCha12Rng;
use rand_core::{RngCore as _, SeedableRng as _};

use super::{
    busiest::Busiest, flow::Flow, hooks::Hooks, ids::MessageIds, limits::SendLimits,
    routing::Routing, task::Task,
};
use crate::{
    channel_info::kind,
    code::Code,
    disk_space::DiskStatus,
    effect::{Effect, Now, Outbox},
    envelope::{Envelope, Origin},
    id::{ConnId, Name, SessionAddr, ShardAddr, ShardId, SlotId},
    map::Set,
    notice::tell,
    refusals::{Refusals, cause},
    request::{Reply, RequestToken, Vars},
    settings::Settings,
};

pub(crate) struct Context {
    id: ShardId,
    pub(crate) settings: Arc<Settings>,
    pub(crate) now: Now,
    pub(crate) rng: ChaCha12Rng,
    pub(crate) ids: MessageIds,
    /// Tags this shard's requests and sends with the current incarnation of the process.
    pub(crate) incarnation: u64,
    /// Starts at a random value, so that a response meant for an earlier incarnation matches
    /// nothing.
    number: u64,
    /// The message events that consumers other than the webhook receiver subscribe to.
    pub(crate) tells: u8,
    /// The entry format that this shard may write; 0 until it is known.
    pub(crate) format: u8,
    pub(crate) draining: bool,
    pub(crate) disk: DiskStatus,
    /// Whether the delivery backlog is large enough to apply backpressure to senders.
    pub(crate) is_overloaded: bool,
    /// Callers of this shard's API that wait for a reply.
    callers: Set<RequestToken>,
    refusals: Refusals,
    empty: Name,
    /// Leaders, peers, and the sends and requests that await a response.
    pub(crate) routing: Routing,
    pub(crate) vars: Vars,
    pub(crate) busiest: Busiest,
    pub(crate) flow: Flow,
    /// Bytes that all sessions retain for retransmission.
    pub(crate) unacked_size: usize,
    pub(crate) limits: SendLimits,
    /// Sends that wait for a verdict.
    pub(crate) hooks: Hooks,
    /// SENDACKs for this shard's sessions, written once the current frame has been processed.
    pub(crate) acks: VecDeque<(Origin, (i64, u64, Reason))>,
    /// Local tasks, which run before the next event.
    pub(crate) local: VecDeque<Task>,
    pub(crate) out: Outbox,
}

/// The kind of operation that was rejected, for logging.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refused {
    /// A connection that has not sent a valid CONNECT.
    Connection,
    Connect,
    Send,
}

/// The reason reported in a SENDACK.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason {
    /// A built-in reason code.
    Code(Code),
    /// Rejected by a hook, with a code of its choice.
    Hook(u8),
    /// No hook returned a verdict.
    Unjudged,
}

impl Reason {
    /// Converts a hook's rejection code, which must never be reported as success.
    pub(crate) fn of_hook(reason: u8) -> Self {
        if reason <= Code::Success.into() { Self::Unjudged } else { Self::Hook(reason) }
    }

    pub(crate) fn is_success(self) -> bool {
        matches!(self, Self::Code(Code::Success))
    }

    /// A description for logging.
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::Code(code) => cause(code),
            Self::Hook(_) => "rejected by hook",
            Self::Unjudged => "no hook verdict before the timeout; the client may retry",
        }
    }
}

impl From<Reason> for u8 {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Code(code) => code.into(),
            Reason::Hook(reason) => reason,
            Reason::Unjudged => Code::SystemError.into(),
        }
    }
}

impl Refused {
    const fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Connect => "CONNECT",
            Self::Send => "SEND",
        }
    }
}

impl Context {
    pub(crate) fn new(id: ShardId, settings: Arc<Settings>, seed: [u8; 32]) -> Self {
        let mut rng = ChaCha12Rng::from_seed(seed);
        Self {
            id,
            now: Now::default(),
            incarnation: rng.next_u64(),
            number: rng.next_u64(),
            rng,
            ids: MessageIds::new(settings.node, id, settings.shard_count),
            tells: 0,
            format: 0,
            draining: false,
            disk: DiskStatus::default(),
            is_overloaded: false,
            callers: Set::default(),
            refusals: Refusals::default(),
            empty: "".into(),
            routing: Routing::new(&settings),
            vars: Vars::default(),
            busiest: Busiest::default(),
            flow: Flow::new(&settings),
            unacked_size: 0,
            limits: SendLimits::new(&settings),
            hooks: Hooks::new(settings.has_hook),
            acks: VecDeque::new(),
            local: VecDeque::new(),
            out: Outbox::default(),
            settings,
        }
    }

    /// This shard's address.
    pub(crate) fn me(&self) -> ShardAddr {
        ShardAddr { node: self.settings.node, shard: self.id }
    }

    /// The address of a session of this shard.
    pub(crate) fn session(&self, conn: ConnId) -> SessionAddr {
        SessionAddr { node: self.settings.node, conn }
    }

    pub(crate) fn slot_of(&self, id: &str) -> SlotId {
        SlotId::of(id, self.settings.slot_count)
    }

    /// Whether this shard leads the Raft group, according to its replica.
    pub(crate) fn leads(&self, slot: SlotId) -> bool {
        self.routing.leads(slot)
    }

    /// Whether this shard leads with a valid lease, so that local reads are up to date (G7).
    pub(crate) fn leads_now(&self, slot: SlotId) -> bool {
        self.routing.leads_until(slot) > self.now.mono_ms
    }

    /// Whether this shard leads the Raft group and knows of no leader with a higher term.
    pub(crate) fn is_home(&self, slot: SlotId) -> bool {
        self.leads(slot) && self.routing.is_leader_here(slot)
    }

    /// The events that a stored message of this channel type raises, for the webhook receiver or a
    /// plugin.
    pub(crate) fn tells_of(&self, channel_kind: u8) -> u8 {
        let others =
            if channel_kind == kind::AGENT { self.tells & !tell::OFFLINE } else { self.tells };
        self.settings.tells_of(channel_kind) | others
    }

    /// A number that this shard has not used yet.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.number = self.number.wrapping_add(1);
        self.number
    }

    /// Sends an envelope to a shard of this node; one for this shard is handled before the next event.
    pub(crate) fn send(&mut self, to: ShardId, envelope: Envelope) {
        if to == self.id {
            self.local.push_back(Task::Envelope(envelope));
        } else {
            self.out.effects.push(Effect::Send { to, envelope });
        }
    }

    /// Registers an API caller that is waiting for a reply.
    pub(crate) fn await_reply(&mut self, token: RequestToken) {
        self.callers.insert(token);
    }

    /// Replies to an API caller on this shard. A late reply is dropped.
    pub(crate) fn give_reply(&mut self, token: RequestToken, reply: Reply) {
        if self.callers.swap_remove(&token) {
            self.out.effects.push(Effect::Reply { token, reply });
        }
    }

    /// Reports the result of a send to the session or API caller that submitted it.
    pub(crate) fn answer_sender(&mut self, origin: Origin, message_id: i64, seq: u64, code: Code) {
        match origin {
            Origin::Session { .. } => {
                self.acks.push_back((origin, (message_id, seq, Reason::Code(code))));
            }
            Origin::Api { token } => self.give_reply(token, Reply::Sent { message_id, seq, code }),
        }
    }

    /// Reports to a session that its message was rejected.
    pub(crate) fn refuse_sender(&mut self, origin: Origin, message_id: i64, reason: Reason) {
        self.acks.push_back((origin, (message_id, 0, reason)));
    }

    pub(crate) fn caller_count(&self) -> usize {
        self.callers.len()
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.out.effects.push(Effect::Warn(text));
    }

    /// Logs a rejection, suppressing repeats.
    pub(crate) fn log_refusal(&mut self, what: Refused, who: &str, why: &str) {
        if let Some(line) = self.refusals.tell(what.name(), who, why, self.now.mono_ms) {
            self.warn(line);
        }
    }

    /// Logs a warning, rate-limited per `about` key.
    pub(crate) fn hint(&mut self, about: impl Hash, text: impl FnOnce() -> String) {
        if self.refusals.reminds(about, self.now.mono_ms) {
            self.warn(text());
        }
    }

    /// An empty name that shares one allocation with all others.
    pub(crate) fn empty_name(&self) -> Name {
        self.empty.clone()
    }
}

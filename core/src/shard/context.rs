//! State shared by all components of a shard: its identity, the time, settings, routing and
//! outgoing effects.

use std::{collections::VecDeque, hash::Hash, sync::Arc};

use rand_chacha::ChaCha12Rng;
use rand_core::{Rng as _, SeedableRng as _};

use super::{
    flow::Flow, hooks::Hooks, memory::Memory, message_id::MessageIds, rate_limit::SendLimits,
    recent_rejections::RecentRejections, revalidation::Revalidation, routing::Routing,
    schedule::Status, task::Task, top_channels::TopChannels,
};
use crate::{
    disk_space::DiskStatus,
    effect::{Effect, Now, Outbox},
    model::{
        change::ChangeTime,
        channel_info::kind,
        cluster_time::ClusterClock,
        content_epoch, demo,
        id::{ChannelId, ConnId, Name, RaftGroupId, SessionAddr, ShardAddr, ShardId},
        message::Message,
        rejection::RejectedSend,
        webhook_event::webhook_flag,
    },
    peer::envelope::{Envelope, Origin},
    protocol::reason_code::Code,
    release::{self, format},
    request::{Reply, Request, RequestToken, ShardMetrics},
    settings::Settings,
    util::{
        map::Set,
        rejection_log::{RejectionLog, cause},
        warning::Warning,
    },
};

pub(crate) struct Context {
    id: ShardId,
    pub(crate) settings: Arc<Settings>,
    pub(crate) now: Now,
    pub(crate) clock: ClusterClock,
    pub(crate) rng: ChaCha12Rng,
    pub(crate) ids: MessageIds,
    /// Tags this shard's requests and sends with the current incarnation of the process.
    pub(crate) incarnation: u64,
    /// Starts at a random value, so that a response meant for an earlier incarnation matches
    /// nothing.
    number: u64,
    /// The message events that consumers other than the webhook receiver subscribe to.
    pub(crate) event_mask: u8,
    /// The entry format that all members are known to read.
    pub(crate) format: u8,
    /// The seq offset of the content epoch. Leaders raise their Raft groups to it.
    pub(crate) seq_offset: u64,
    pub(crate) draining: bool,
    pub(crate) disk: DiskStatus,
    pub(crate) are_writes_paused: bool,
    /// See [`crate::effect::Event::LoginsPaused`].
    pub(crate) are_logins_paused: bool,
    /// Whether the delivery backlog is large enough to apply backpressure to senders.
    pub(crate) is_overloaded: bool,
    /// Callers of this shard's API that wait for a reply.
    callers: Set<RequestToken>,
    rejection_log: RejectionLog,
    pub(crate) recent_rejections: RecentRejections,
    empty: Name,
    /// Leaders, peers, and the sends and requests that await a response.
    pub(crate) routing: Routing,
    pub(crate) metrics: ShardMetrics,
    pub(crate) top_channels: TopChannels,
    pub(crate) flow: Flow,
    pub(crate) memory: Memory,
    pub(crate) limits: SendLimits,
    /// Sends that wait for a verdict.
    pub(crate) hooks: Hooks,
    pub(crate) revalidation: Revalidation,
    /// SENDACKs for this shard's sessions, written once the current frame has been processed.
    pub(crate) acks: VecDeque<(Origin, Ack)>,
    /// Local tasks, which run before the next event.
    pub(crate) tasks: VecDeque<Task>,
    pub(crate) out: Outbox,
}

/// The kind of operation that was rejected, for logging.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rejected {
    /// A connection that has not sent a valid CONNECT.
    Connection,
    Connect,
    Send,
    RoomJoin,
    ClientApi,
}

/// The result of a send, as its SENDACK reports it.
#[derive(Debug)]
pub(crate) struct Ack {
    pub(crate) message_id: i64,
    /// 0 unless the message was stored.
    pub(crate) seq: u64,
    pub(crate) reason: Reason,
}

/// The reason reported in a SENDACK.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason {
    /// A built-in reason code.
    Code(Code),
    /// Rejected by a hook, with a code of its choice.
    Hook(u8),
    /// No hook returned a verdict.
    Unmoderated,
    /// A visitor sent to a channel that is not its own.
    VisitorRestricted,
}

impl Reason {
    /// Converts a hook's rejection code, which must never be reported as success.
    pub(crate) fn from_hook(reason: u8) -> Self {
        if reason <= Code::Success.into() { Self::Unmoderated } else { Self::Hook(reason) }
    }

    pub(crate) fn is_success(self) -> bool {
        matches!(self, Self::Code(Code::Success))
    }

    /// A description for logging.
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::Code(code) => cause(code),
            Self::Hook(_) => "rejected by hook",
            Self::Unmoderated => "no hook verdict before the timeout; the client may retry",
            Self::VisitorRestricted => {
                "visitors may send only to their own channels of types 3 and 10, and cannot join rooms; use a uid without customerService.visitorsSuffix"
            }
        }
    }
}

impl From<Reason> for u8 {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Code(code) => code.into(),
            Reason::Hook(reason) => reason,
            Reason::Unmoderated => Code::SystemError.into(),
            Reason::VisitorRestricted => Code::NotAllowSend.into(),
        }
    }
}

impl Rejected {
    const fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Connect => "CONNECT",
            Self::Send => "SEND",
            Self::RoomJoin => "room join",
            Self::ClientApi => "client API request",
        }
    }
}

impl Context {
    pub(crate) fn new(id: ShardId, settings: Arc<Settings>, seed: [u8; 32]) -> Self {
        let mut rng = ChaCha12Rng::from_seed(seed);
        let memory = Memory::new(settings.budget);
        Self {
            id,
            now: Now::default(),
            clock: ClusterClock::default(),
            incarnation: rng.next_u64(),
            number: rng.next_u64(),
            rng,
            ids: MessageIds::new(settings.node, id, settings.shard_count),
            event_mask: 0,
            // Every release reads it, and raising the format needs it.
            format: format::IDEMPOTENCY,
            seq_offset: 0,
            draining: false,
            disk: DiskStatus::default(),
            are_writes_paused: false,
            are_logins_paused: false,
            is_overloaded: false,
            callers: Set::default(),
            rejection_log: RejectionLog::default(),
            recent_rejections: RecentRejections::default(),
            empty: "".into(),
            routing: Routing::new(&settings, &memory),
            metrics: ShardMetrics::default(),
            top_channels: TopChannels::default(),
            flow: Flow::new(&settings, &memory),
            memory,
            limits: SendLimits::new(&settings),
            hooks: Hooks::new(settings.has_hook),
            revalidation: Revalidation::default(),
            acks: VecDeque::new(),
            tasks: VecDeque::new(),
            out: Outbox::default(),
            settings,
        }
    }

    #[inline]
    pub(crate) fn report(&self, status: &mut Status) {
        let Self {
            id: _,
            settings: _,
            now: _,
            clock: _,
            rng: _,
            ids: _,
            incarnation: _,
            number: _,
            event_mask: _,
            format: _,
            seq_offset: _,
            draining: _,
            disk: _,
            are_writes_paused: _,
            are_logins_paused: _,
            is_overloaded: _,
            callers,
            rejection_log: _,
            recent_rejections: _,
            empty: _,
            routing,
            metrics: _,
            top_channels: _,
            flow,
            memory: _,
            limits,
            hooks,
            revalidation,
            acks: _,
            tasks: _,
            out: _,
        } = self;
        status.delays_shutdown_if(|| !callers.is_empty());
        routing.report(self, status);
        flow.report(status);
        limits.report(status);
        hooks.report(status);
        revalidation.report(status);
    }

    /// This shard's address.
    pub(crate) fn me(&self) -> ShardAddr {
        ShardAddr { node: self.settings.node, shard: self.id }
    }

    pub(crate) fn on_content_epoch(&mut self, epoch: u64) {
        self.seq_offset = self.seq_offset.max(content_epoch::seq_offset(epoch));
    }

    /// The entry format that all linked nodes read. None runs a release before the previous one.
    pub(crate) fn peer_format(&self) -> u8 {
        self.format.max(release::PREVIOUS.entry_format)
    }

    /// The times for changes, retention and expiry.
    pub(crate) fn change_time(&self) -> ChangeTime {
        ChangeTime { now_ms: self.timestamp_ms(), quorum_ms: self.clock.quorum_ms(self.now) }
    }

    /// The Unix time in ms for new entries.
    pub(crate) fn timestamp_ms(&self) -> i64 {
        self.clock.timestamp_ms(self.now, self.settings.expire_on)
    }

    /// Whether the first sample of a peer's clock is imminent. Until then, a write could be
    /// backdated and a read could return expired content.
    pub(crate) fn awaits_clock(&self) -> bool {
        let is_peer_up =
            |shard: &ShardAddr| shard.node != self.settings.node && self.routing.is_up(shard.node);
        self.clock.is_unknown() && self.routing.shards_alive().iter().any(is_peer_up)
    }

    /// Whether a request must be retried, because it is unknown which messages have expired.
    pub(crate) fn defers_for_clock(&self, request: &Request) -> bool {
        self.clock.is_unknown()
            && (self.settings.expire_on || self.awaits_clock())
            && matches!(
                request,
                Request::Messages { .. }
                    | Request::Find { .. }
                    | Request::Summaries { .. }
                    | Request::CachedSummaries { .. }
                    | Request::Streams { .. }
                    | Request::Scan(_)
                    | Request::ReadAs(_)
                    | Request::Change(_)
                    | Request::Query(_)
                    | Request::Authorized(_)
            )
    }

    /// The address of a session of this shard.
    pub(crate) fn session(&self, conn: ConnId) -> SessionAddr {
        SessionAddr { node: self.settings.node, conn }
    }

    pub(crate) fn raft_group_of(&self, id: &str) -> RaftGroupId {
        RaftGroupId::of(id, self.settings.raft_group_count)
    }

    /// Whether this shard leads the Raft group, according to its replica.
    pub(crate) fn leads(&self, raft_group: RaftGroupId) -> bool {
        self.routing.leads(raft_group)
    }

    /// Whether this shard leads with a valid lease, so that local reads are up to date (G7).
    pub(crate) fn has_lease(&self, raft_group: RaftGroupId) -> bool {
        self.routing.lease_expiry_ms(raft_group) > self.now.mono_ms
    }

    /// Whether this shard leads the Raft group and knows of no leader with a higher term.
    pub(crate) fn is_presence_owner(&self, raft_group: RaftGroupId) -> bool {
        self.leads(raft_group) && self.routing.is_leader_here(raft_group)
    }

    /// The events that a stored message of this channel type raises, for the webhook receiver or a
    /// plugin.
    pub(crate) fn event_mask_of(&self, channel: &ChannelId) -> u8 {
        let others = if channel.kind == kind::AGENT {
            self.event_mask & !webhook_flag::OFFLINE
        } else {
            self.event_mask
        };
        let mask = self.settings.webhook_flags_for(channel.kind) | others;
        if mask != 0 && demo::is_reserved(channel) { 0 } else { mask }
    }

    /// Whether anything subscribes to `msg.offline`.
    pub(crate) fn has_offline_events(&self) -> bool {
        (self.settings.webhook_flags | self.event_mask) & webhook_flag::OFFLINE != 0
    }

    /// A number that this shard has not used yet.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.number = self.number.wrapping_add(1);
        self.number
    }

    /// Sends an envelope to a shard of this node; one for this shard is handled before the next event.
    pub(crate) fn send(&mut self, to: ShardId, envelope: Envelope) {
        if to == self.id {
            self.tasks.push_back(Task::Envelope(envelope));
        } else {
            self.out.effects.push(Effect::Send { to, envelope });
        }
    }

    /// Registers an API caller that is waiting for a reply.
    pub(crate) fn await_reply(&mut self, token: RequestToken) {
        self.callers.insert(token);
    }

    /// Replies to an API caller on this shard. A late reply is dropped.
    pub(crate) fn reply_local(&mut self, token: RequestToken, reply: Reply) {
        if self.callers.swap_remove(&token) {
            self.out.effects.push(Effect::Reply { token, reply });
        }
    }

    /// Reports the result of a send to the session or API caller that submitted it.
    pub(crate) fn reply_to_sender(
        &mut self,
        origin: Origin,
        message_id: i64,
        seq: u64,
        code: Code,
    ) {
        match origin {
            Origin::Session { .. } => {
                self.acks.push_back((origin, Ack { message_id, seq, reason: Reason::Code(code) }));
            }
            Origin::Api { token } => self.reply_local(token, Reply::Sent { message_id, seq, code }),
        }
    }

    /// Records a rejected message, and reports that to its session.
    pub(crate) fn reject_send(&mut self, origin: Origin, message: &Message, reason: Reason) {
        self.record_rejection(message, reason);
        self.acks.push_back((origin, Ack { message_id: message.id, seq: 0, reason }));
    }

    /// Keeps a rejection for the message trace.
    pub(crate) fn record_rejection(&mut self, message: &Message, reason: Reason) {
        self.recent_rejections.push(RejectedSend {
            message_id: message.id,
            from: message.from.clone(),
            channel: Some(message.channel.clone()),
            client_msg_no: message.client_msg_no.clone(),
            reason: reason.into(),
            is_from_hook: matches!(reason, Reason::Hook(_) | Reason::Unmoderated),
            time_ms: self.now.unix_ms,
        });
    }

    pub(crate) fn caller_count(&self) -> usize {
        self.callers.len()
    }

    pub(crate) fn warn(&mut self, warning: Warning) {
        self.out.effects.push(Effect::Warn(Box::new(warning)));
    }

    /// Logs a rejection, suppressing repeats.
    pub(crate) fn log_rejection(&mut self, what: Rejected, subject: &str, reason: &str) {
        let warning = || Warning::rejection(what.name()).client(subject).reason(reason);
        self.warn_throttled((what.name(), subject, reason), warning);
    }

    /// Logs a warning, rate-limited per `about` key.
    pub(crate) fn warn_throttled(&mut self, about: impl Hash, warning: impl FnOnce() -> Warning) {
        if self.rejection_log.should_warn(about, self.now.mono_ms) {
            self.warn(warning());
        }
    }

    /// An empty name that shares one allocation with all others.
    pub(crate) fn empty_name(&self) -> Name {
        self.empty.clone()
    }
}

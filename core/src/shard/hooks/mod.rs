//! Client SENDs that await moderation by a hook (docs/develop/hooks.md) before they go to their channel's
//! Raft group.
//!
//! They wait on their connection's shard, so a leader change never invokes the hook twice, and
//! every retransmission carries the same message. SENDs from one connection to one channel proceed
//! in submission order and delay no others. On timeout, the configured fallback verdict applies.
//!
//! Moderated edits take the same path, but their result returns to the API instead of being sent.

use std::{collections::VecDeque, sync::Arc};

use super::{
    context::{Context, Reason},
    flow::NumberedQueue,
    invariants::Audit,
    replica::digest,
    schedule::Status,
};
use crate::{
    effect::Effect,
    model::{
        demo,
        hook::{ModerationRequest, SenderSession, Verdict},
        id::{ChannelId, ConnId},
        message::{Message, SharedMessage},
    },
    peer::envelope::Origin,
    protocol::reason_code::Code,
    request::{Reply, RequestToken},
    util::{map::Map, rejection_log::RejectionLog, warning::Warning},
};

/// The maximum number of SENDs under moderation per shard. Further ones get the fallback verdict.
const COUNT_MAX: usize = 16_384;
/// The corresponding limit in bytes.
const SIZE_MAX: usize = 64 << 20;

/// SENDs that await a verdict, or are queued behind one that does.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    /// Whether any hook is active.
    is_enabled: bool,
    /// In arrival order, which is also deadline order.
    queue: NumberedQueue<AwaitingVerdict>,
    /// The numbers of the waiting sends for each key, in submission order.
    by_key: Map<OrderingKey, VecDeque<u64>>,
    count: usize,
    size: usize,
    /// Separate from the shard's, which rejected clients can fill.
    bypass_log: RejectionLog,
}

/// SENDs with the same connection and channel stay in order. Edits have no connection.
type OrderingKey = (Option<ConnId>, ChannelId);

fn conn_of(origin: Origin) -> Option<ConnId> {
    origin.session().map(|session| session.conn)
}

#[derive(Debug)]
struct AwaitingVerdict {
    message: SharedMessage,
    origin: Origin,
    /// The deadline for the verdict.
    due_ms: u64,
    since_us: u64,
    /// How long it waited to be decoded.
    waited_us: u32,
    verdict: Option<Verdict>,
}

impl AwaitingVerdict {
    fn key(&self) -> OrderingKey {
        (conn_of(self.origin), self.message.channel.clone())
    }
}

impl Hooks {
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, ..Self::default() }
    }

    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    /// Whether SENDs must pass through this queue. After hooks are disabled, they do until it is
    /// empty.
    pub(crate) fn is_active(&self) -> bool {
        self.is_enabled || self.count > 0
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The bytes of the sends that wait.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Connections with a send under moderation.
    pub(crate) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.by_key.keys().filter_map(|(conn, _)| *conn)
    }

    /// The earliest verdict deadline.
    fn due_ms(&self) -> Option<u64> {
        self.queue.front().map(|waiting| waiting.due_ms)
    }

    pub(crate) fn report(&self, status: &mut Status) {
        let Self { is_enabled: _, queue: _, by_key: _, count, size: _, bypass_log: _ } = self;
        status.wake_at(self.due_ms());
        status.delays_shutdown_if(|| *count > 0);
    }

    pub(crate) fn check_invariants(&self, audit: &mut Audit) {
        assert_eq!(self.count, self.queue.iter().count(), "sends under moderation");
        assert_eq!(self.count > 0, self.due_ms().is_some(), "moderation has no deadline");
        let indexed: usize = self.by_key.values().map(VecDeque::len).sum();
        assert_eq!(self.count, indexed, "sends under moderation, by key");
        let size: usize = self.queue.iter().map(|waiting| waiting.message.size()).sum();
        assert_eq!(self.size, size, "bytes under moderation");
        audit.sends.extend(self.queue.iter().filter_map(|waiting| conn_of(waiting.origin)));
    }

    fn push(&mut self, waiting: AwaitingVerdict) -> u64 {
        let number = self.queue.next_number();
        self.by_key.entry(waiting.key()).or_default().push_back(number);
        self.count += 1;
        self.size += waiting.message.size();
        self.queue.push(Some(waiting));
        number
    }

    /// Removes the first send of a key if it has a verdict.
    fn take_decided(&mut self, key: &OrderingKey) -> Option<(AwaitingVerdict, Verdict)> {
        let numbers = self.by_key.get_mut(key)?;
        let number = *numbers.front()?;
        let verdict = self.queue.get_mut(number)?.verdict.take()?;
        let waiting = self.queue.take(number)?;
        if let Some(numbers) = self.by_key.get_mut(key) {
            numbers.pop_front();
            if numbers.is_empty() {
                self.by_key.swap_remove(key);
            }
        }
        self.count -= 1;
        self.size -= waiting.message.size();
        self.queue.trim();
        Some((waiting, verdict))
    }
}

/// Submits a SEND for moderation after it has passed the session's checks.
pub(crate) fn moderate(
    ctx: &mut Context,
    message: Message,
    origin: Origin,
    session: SenderSession,
    waited_us: u32,
) {
    if ctx.draining && !ctx.routing.has_peers() && origin.session().is_some() {
        // It is rejected during a drain.
        return ctx.queue_client_send(message, origin, waited_us);
    }
    let hooks = &ctx.hooks;
    let has_room = hooks.count < COUNT_MAX && hooks.size + message.size() <= SIZE_MAX;
    let waits = hooks.by_key.contains_key(&(conn_of(origin), message.channel.clone()));
    let verdict = match (hooks.is_enabled, has_room) {
        (true, true) => None,
        (true, false) => Some(Verdict::Unknown),
        (false, _) => Some(Verdict::Pass),
    };
    if !has_room {
        ctx.metrics.hooks.full += 1;
        let text = "moderation queue is full";
        ctx.warn_throttled(text, || Warning::new(text));
    }
    match verdict {
        // It must not overtake earlier sends.
        Some(_) if waits && !has_room => {
            ctx.metrics.hooks.unknown_rejected += 1;
            reject(ctx, origin, &message, Reason::Code(Code::SystemError));
        }
        Some(verdict) if !waits => apply_verdict(ctx, message, origin, verdict, waited_us),
        verdict => {
            let message = Arc::new(message);
            let needs_verdict = verdict.is_none();
            let number = ctx.hooks.push(AwaitingVerdict {
                message: message.clone(),
                origin,
                due_ms: ctx.now.mono_ms + ctx.settings.hook_ms,
                since_us: ctx.now.mono_us,
                waited_us,
                verdict,
            });
            if needs_verdict {
                let candidate = ModerationRequest { number, message, session };
                ctx.out.effects.push(Effect::Moderate(candidate.into()));
            }
        }
    }
}

/// Submits an edited message for moderation. Plugins see a connection without an ID or a device.
pub(crate) fn moderate_for_api(ctx: &mut Context, token: RequestToken, message: Message) {
    if !ctx.hooks.is_active() || demo::is_name(&message.from) {
        return ctx.reply_local(token, Reply::Moderated(Ok(message.payload)));
    }
    let device_id = ctx.empty_name();
    let session = SenderSession { conn: ConnId(0), device_id, device_flag: 0, device_level: 0 };
    moderate(ctx, message, Origin::Api { token }, session, 0);
}

/// Handles a hook's verdict. A late verdict is ignored.
pub(crate) fn on_moderated(ctx: &mut Context, number: u64, verdict: Verdict) {
    if let Some(waiting) = ctx.hooks.queue.get_mut(number)
        && waiting.verdict.is_none()
    {
        waiting.verdict = Some(verdict);
        let key = waiting.key();
        release_decided(ctx, &key);
    }
}

/// Applies the fallback verdict to sends whose deadline has passed.
#[inline]
pub(crate) fn expire_moderation(ctx: &mut Context) {
    while ctx.hooks.due_ms().is_some_and(|due_ms| due_ms <= ctx.now.mono_ms) {
        on_moderated(ctx, ctx.hooks.queue.first_number(), Verdict::Unknown);
    }
}

/// Releases the decided sends of a key, in order.
fn release_decided(ctx: &mut Context, key: &OrderingKey) {
    while let Some((waiting, verdict)) = ctx.hooks.take_decided(key) {
        ctx.metrics.hooks.waited_us += ctx.now.mono_us.saturating_sub(waiting.since_us);
        let message = Arc::unwrap_or_clone(waiting.message);
        apply_verdict(ctx, message, waiting.origin, verdict, waiting.waited_us);
    }
}

fn apply_verdict(
    ctx: &mut Context,
    mut message: Message,
    origin: Origin,
    verdict: Verdict,
    waited_us: u32,
) {
    let counts = &mut ctx.metrics.hooks;
    let fails_open = ctx.settings.hook_fail_open.contains(message.channel.kind);
    let payload = match verdict {
        Verdict::Rewrite(payload) if payload != message.payload => {
            counts.rewritten += 1;
            Some(payload)
        }
        Verdict::Pass | Verdict::Rewrite(_) => {
            counts.passed += 1;
            None
        }
        Verdict::Reject(reason) => {
            counts.rejected += 1;
            return reject(ctx, origin, &message, Reason::from_hook(reason));
        }
        Verdict::Unknown | Verdict::Partial(_) if !fails_open => {
            counts.unknown_rejected += 1;
            return reject(ctx, origin, &message, Reason::Unmoderated);
        }
        Verdict::Unknown => {
            record_bypass(ctx, &message);
            None
        }
        Verdict::Partial(payload) => {
            record_bypass(ctx, &message);
            (payload != message.payload).then_some(payload)
        }
    };
    let mut original = None;
    if let Some(payload) = payload {
        let Message { channel, from, client_msg_no, .. } = &message;
        // A client retry must deduplicate to this message, however the hook rewrites it then (G4).
        if !client_msg_no.is_empty() && !message.is_stream() {
            original = Some(digest(channel, from, client_msg_no, Some(&message.payload)));
        }
        message.payload = payload;
        if !message.fits_in_frame(!ctx.settings.encryption_off) {
            return reject(ctx, origin, &message, Reason::Code(Code::NotAllowSend));
        }
    }
    match origin {
        Origin::Session { .. } => ctx.queue_moderated(message, original, origin, waited_us),
        Origin::Api { token } => ctx.reply_local(token, Reply::Moderated(Ok(message.payload))),
    }
}

fn reject(ctx: &mut Context, origin: Origin, message: &Message, reason: Reason) {
    match origin {
        Origin::Session { .. } => ctx.reject_send(origin, message, reason),
        Origin::Api { token } => ctx.reply_local(token, Reply::Moderated(Err(reason.into()))),
    }
}

/// Counts a message that failed open, and logs the shard's total once a minute per channel type.
fn record_bypass(ctx: &mut Context, message: &Message) {
    ctx.metrics.hooks.unknown_passed += 1;
    if ctx.hooks.bypass_log.should_warn(message.channel.kind, ctx.now.mono_ms) {
        let warning = Warning::new("message bypassed moderation").channel(&message.channel);
        ctx.warn(warning.client(&message.from).count(ctx.metrics.hooks.unknown_passed));
    }
}

#[cfg(test)]
mod tests;

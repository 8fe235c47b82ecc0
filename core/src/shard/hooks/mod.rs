//! Client SENDs that await moderation by a hook (docs/hooks.md) before they go to their channel's
//! Raft group.
//!
//! They wait on their connection's shard, so a leader change never invokes the hook twice, and
//! every retransmission carries the same message. SENDs from one connection to one channel proceed
//! in submission order and delay no others. On timeout, the configured fallback verdict applies.

use std::{collections::VecDeque, sync::Arc};

use super::{
    context::{Context, Reason},
    slot::digest,
};
use crate::{
    code::Code,
    effect::Effect,
    envelope::Origin,
    hook::{Candidate, SenderSession, Verdict},
    id::{ChannelId, ConnId},
    map::Map,
    message::{Message, SharedMessage},
};

/// The maximum number of SENDs under moderation per shard. Further ones get the fallback verdict.
const COUNT_MAX: usize = 16_384;
/// The corresponding limit in bytes.
const SIZE_MAX: usize = 64 << 20;

/// SENDs that await a verdict, or are queued behind one that does.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    /// Whether any hook is active.
    is_on: bool,
    /// The number of the first send in `queue`.
    first: u64,
    /// In arrival order, which is also deadline order. `None` marks a released send.
    queue: VecDeque<Option<Waiting>>,
    /// The numbers of the waiting sends for each key, in submission order.
    lanes: Map<Lane, VecDeque<u64>>,
    count: usize,
    size: usize,
}

/// SENDs with the same connection and channel stay in order.
type Lane = (ConnId, ChannelId);

#[derive(Debug)]
struct Waiting {
    message: SharedMessage,
    origin: Origin,
    conn: ConnId,
    /// The deadline for the verdict.
    due_ms: u64,
    since_us: u64,
    verdict: Option<Verdict>,
}

impl Waiting {
    fn lane(&self) -> Lane {
        (self.conn, self.message.channel.clone())
    }
}

impl Hooks {
    pub(crate) fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }

    pub(crate) fn set_on(&mut self, is_on: bool) {
        self.is_on = is_on;
    }

    /// Whether SENDs must pass through this queue. After hooks are disabled, they do until it is
    /// empty.
    pub(crate) fn are_on(&self) -> bool {
        self.is_on || self.count > 0
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Connections with a send under moderation.
    pub(crate) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.lanes.keys().map(|(conn, _)| *conn)
    }

    /// The earliest verdict deadline.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.queue.iter().flatten().next().map(|waiting| waiting.due_ms)
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Waiting> {
        let place = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.queue.get_mut(place)?.as_mut()
    }

    fn push(&mut self, waiting: Waiting) -> u64 {
        let number = self.first + u64::try_from(self.queue.len()).unwrap_or(0);
        self.lanes.entry(waiting.lane()).or_default().push_back(number);
        self.count += 1;
        self.size += waiting.message.size();
        self.queue.push_back(Some(waiting));
        number
    }

    /// Removes the first send of a key if it has a verdict.
    fn take_decided(&mut self, lane: &Lane) -> Option<(Waiting, Verdict)> {
        let numbers = self.lanes.get_mut(lane)?;
        let number = *numbers.front()?;
        let verdict = self.get_mut(number)?.verdict.take()?;
        let place = usize::try_from(number - self.first).ok()?;
        let waiting = self.queue.get_mut(place).and_then(Option::take)?;
        if let Some(numbers) = self.lanes.get_mut(lane) {
            numbers.pop_front();
            if numbers.is_empty() {
                self.lanes.swap_remove(lane);
            }
        }
        self.count -= 1;
        self.size -= waiting.message.size();
        while let Some(None) = self.queue.front() {
            self.queue.pop_front();
            self.first += 1;
        }
        if self.queue.is_empty() && self.queue.capacity() > 1_024 {
            self.queue = VecDeque::new();
        }
        Some((waiting, verdict))
    }
}

impl Context {
    /// Submits a SEND for moderation after it has passed the session's checks.
    pub(crate) fn have_judged(&mut self, message: Message, origin: Origin, session: SenderSession) {
        if self.draining && !self.routing.has_peers() {
            // `queue_send` rejects it during a drain.
            return self.keep_send(message, None, false, origin);
        }
        let hooks = &self.hooks;
        let has_room = hooks.count < COUNT_MAX && hooks.size + message.size() <= SIZE_MAX;
        let waits = hooks.lanes.contains_key(&(session.conn, message.channel.clone()));
        let verdict = match (hooks.is_on, has_room) {
            (true, true) => None,
            (true, false) => Some(Verdict::Unknown),
            (false, _) => Some(Verdict::Pass),
        };
        self.vars.hooks.full += u64::from(!has_room);
        match verdict {
            // It must not overtake earlier sends.
            Some(_) if waits && !has_room => {
                self.answer_sender(origin, message.id, 0, Code::SystemError);
            }
            Some(verdict) if !waits => self.go_on(message, origin, verdict),
            verdict => {
                let message = Arc::new(message);
                let is_asked = verdict.is_none();
                let number = self.hooks.push(Waiting {
                    message: message.clone(),
                    origin,
                    conn: session.conn,
                    due_ms: self.now.mono_ms + self.settings.hook_ms,
                    since_us: self.now.mono_us,
                    verdict,
                });
                if is_asked {
                    let candidate = Candidate { number, message, session };
                    self.out.effects.push(Effect::Judge(candidate.into()));
                }
            }
        }
    }

    /// Handles a hook's verdict. A late verdict is ignored.
    pub(crate) fn on_judged(&mut self, number: u64, verdict: Verdict) {
        if let Some(waiting) = self.hooks.get_mut(number)
            && waiting.verdict.is_none()
        {
            waiting.verdict = Some(verdict);
            let lane = waiting.lane();
            self.release_lane(&lane);
        }
    }

    /// Applies the fallback verdict to sends whose deadline has passed.
    pub(crate) fn end_judging(&mut self) {
        while self.hooks.due_ms().is_some_and(|due_ms| due_ms <= self.now.mono_ms) {
            self.on_judged(self.hooks.first, Verdict::Unknown);
        }
    }

    /// Releases the decided sends of a key, in order.
    fn release_lane(&mut self, lane: &Lane) {
        while let Some((waiting, verdict)) = self.hooks.take_decided(lane) {
            self.vars.hooks.waited_us += self.now.mono_us.saturating_sub(waiting.since_us);
            self.go_on(Arc::unwrap_or_clone(waiting.message), waiting.origin, verdict);
        }
    }

    fn go_on(&mut self, mut message: Message, origin: Origin, verdict: Verdict) {
        let counts = &mut self.vars.hooks;
        let mut original = None;
        match verdict {
            Verdict::Change(payload) if payload != message.payload => {
                counts.changed += 1;
                let Message { channel, from, client_msg_no, .. } = &message;
                // A client retry must deduplicate to this message, however the hook rewrites it
                // then (G4).
                if !client_msg_no.is_empty() && !message.is_stream() {
                    original = Some(digest(channel, from, client_msg_no, Some(&message.payload)));
                }
                message.payload = payload;
                if !message.fits(!self.settings.encryption_off) {
                    return self.answer_sender(origin, message.id, 0, Code::NotAllowSend);
                }
            }
            Verdict::Pass | Verdict::Change(_) => counts.passed += 1,
            Verdict::Refuse(reason) => {
                counts.refused += 1;
                return self.refuse_sender(origin, message.id, Reason::of_hook(reason));
            }
            Verdict::Unknown if self.settings.hook_open.contains(message.channel.kind) => {
                counts.unknown_passed += 1;
            }
            Verdict::Unknown => {
                counts.unknown_refused += 1;
                return self.refuse_sender(origin, message.id, Reason::Unjudged);
            }
        }
        self.keep_judged(message, original, origin);
    }
}

#[cfg(test)]
mod tests;

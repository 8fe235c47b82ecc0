//! SENDs of clients that wait for the verdict of a hook (docs/hooks.md), before they go to their channel's slot.
//!
//! They wait where their connection is: no change of leader asks a second time, and what is sent on is the same
//! message until it has its answer. The SENDs of one connection to one channel go on in their written order;
//! nobody else waits for them. Whoever has no verdict in time gets the one of the settings.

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

/// SENDs that a shard has judged at the same time; further ones get the verdict of the settings.
const COUNT_MAX: usize = 16_384;
/// The same in bytes.
const SIZE_MAX: usize = 64 << 20;

/// What waits for a verdict, or behind something that does.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    /// Somebody wants to judge.
    is_on: bool,
    /// The number of the first in the queue.
    first: u64,
    /// In the order in which they came, and so in that of their time; `None`: gone on.
    queue: VecDeque<Option<Waiting>>,
    /// Their numbers, in written order.
    lanes: Map<Lane, VecDeque<u64>>,
    count: usize,
    size: usize,
}

/// SENDs that keep their order: those of one connection to one channel.
type Lane = (ConnId, ChannelId);

#[derive(Debug)]
struct Waiting {
    message: SharedMessage,
    origin: Origin,
    conn: ConnId,
    /// When the verdict is no longer waited for.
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

    /// Whether SENDs come here at all. Behind what still waits they do, also when nobody judges any more.
    pub(crate) fn are_on(&self) -> bool {
        self.is_on || self.count > 0
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Connections that wait for an answer.
    pub(crate) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.lanes.keys().map(|(conn, _)| *conn)
    }

    /// When somebody has waited long enough.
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

    /// Takes the first of a lane if it has its verdict.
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
    /// A client's SEND that its session lets pass.
    pub(crate) fn have_judged(&mut self, message: Message, origin: Origin, session: SenderSession) {
        if self.draining && !self.routing.has_peers() {
            // It is refused there.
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
            // It must not overtake those before it.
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

    /// A hook has judged. Who comes too late finds nobody.
    pub(crate) fn on_judged(&mut self, number: u64, verdict: Verdict) {
        if let Some(waiting) = self.hooks.get_mut(number)
            && waiting.verdict.is_none()
        {
            waiting.verdict = Some(verdict);
            let lane = waiting.lane();
            self.release_lane(&lane);
        }
    }

    /// Whoever has waited long enough goes on without a verdict.
    pub(crate) fn end_judging(&mut self) {
        while self.hooks.due_ms().is_some_and(|due_ms| due_ms <= self.now.mono_ms) {
            self.on_judged(self.hooks.first, Verdict::Unknown);
        }
    }

    /// What is judged of a lane goes on, in its order.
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
                // Who sends it again gets the place of this one, whatever a hook makes of it then (G4).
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

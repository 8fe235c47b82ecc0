//! Per-channel flow control at the channel's leader (docs/operate/flow-control.md).
//!
//! A channel has a window of messages that are admitted but have not reached all their sessions. Sends beyond it wait
//! here, before commit, and their senders take turns. Sends that wait too long are rejected.

mod backoff;
mod fair_queue;
mod invariants;
mod meter;
mod numbered_queue;

use std::{cmp::Reverse, collections::VecDeque, sync::Arc};

pub(crate) use self::{
    backoff::Backoff, fair_queue::FairQueue, meter::Meter, numbered_queue::NumberedQueue,
};
use super::{
    memory::{Account, Charge, Memory},
    schedule::Status,
};
use crate::{
    memory_budget::Queue,
    model::{
        id::{ChannelId, Name, SessionAddr, ShardAddr},
        message::Message,
    },
    peer::envelope::{Epoch, SendTask},
    settings::Settings,
    util::map::{Map, Set},
};

/// The delivery backlog that a saturated channel settles at.
const BACKLOG_MS: u64 = 500;
/// A message takes one unit of the window, plus one per this many bytes of payload.
const UNIT_SIZE: usize = 4 << 10;
/// Payloads above this size are flow-controlled even between two people.
const LARGE_PAYLOAD: usize = 16 << 10;
/// The window of a channel with no measured rate: this many deliveries, but at least two write
/// batches, so that a full one is ready when the previous one completes.
const INITIAL_DELIVERIES: usize = 64 << 10;
pub(crate) const WRITE_BATCH: usize = 16;
/// With more deliveries in flight over all channels, initial windows shrink to [`CONGESTED_DELIVERIES`].
const SHARD_DELIVERIES_MAX: usize = 1 << 20;
const CONGESTED_DELIVERIES: usize = 2 << 10;
/// One channel counts for no more than this, because most of its members may be offline.
const CHANNEL_DELIVERIES_MAX: usize = SHARD_DELIVERIES_MAX / 8;
/// Assumed when another Raft group has the member list, as for command messages.
pub(crate) const UNKNOWN_RECIPIENTS: usize = 1 << 10;
/// Assumed for a room's viewers, which many shards serve in parallel.
pub(crate) const ROOM_RECIPIENTS: usize = 1 << 10;
/// The longest wait for admission.
const WAIT_MS_MAX: u64 = 2_000;
/// How often waiting sends are checked for timeouts, and how many are rejected at a time.
const SHED_INTERVAL_MS: u64 = 50;
const SHED_COUNT_MAX: usize = 4_096;
/// How long a channel is reported as throttled, and how many are.
const REPORT_MS: u64 = 5_000;
const REPORT_COUNT_MAX: usize = 10;

/// One transmission of a send.
pub(crate) type Attempt = (Arc<SendTask>, Epoch);

pub(crate) fn has_large_payload(message: &Message) -> bool {
    message.payload.len() > LARGE_PAYLOAD
}

/// Whether a message counts against its channel's window. The others cost about as much to deliver as to store, so
/// the sender's connection window is enough.
pub(crate) fn is_windowed(message: &Message, recipients: usize) -> bool {
    recipients > 2 || has_large_payload(message)
}

fn units_of(message: &Message) -> usize {
    1 + message.payload.len() / UNIT_SIZE
}

/// The units of a stream event, and none for any other message.
fn event_units_of(message: &Message) -> usize {
    if message.is_event() && !message.is_notification() { units_of(message) } else { 0 }
}

/// The windows of the channels that this shard leads.
#[derive(Debug)]
pub(crate) struct Flow {
    channels: Map<ChannelId, Window>,
    /// Channels with waiting sends, and those of them that may have room now.
    queued: Set<ChannelId>,
    ready: Set<ChannelId>,
    load: Load,
    admission: Account,
    next_shed_ms: u64,
}

/// The total in-flight load of all channels.
#[derive(Debug)]
struct Load {
    deliveries: usize,
    size: usize,
    size_max: usize,
    window_max: usize,
}

#[derive(Debug, Default)]
struct Window {
    /// The recipient count of the latest message.
    recipients: usize,
    /// Units in flight, and their part of [`Load::deliveries`].
    units: usize,
    deliveries: usize,
    /// Change notifications in flight, which are part of `units`.
    notifications: usize,
    /// The part of `units` that stream events take. Sends ignore it, or a busy stream would starve them.
    event_units: usize,
    /// Sends that are admitted and not yet answered.
    admitted: Map<(ShardAddr, u64, Epoch), Arc<SendTask>>,
    /// When each delivery in flight started.
    started_ms: VecDeque<u64>,
    delivered: Meter<BACKLOG_MS>,
    /// By sender.
    waiting: FairQueue<(ShardAddr, Option<SessionAddr>, Name), WaitingSend>,
    /// A send has timed out since the queue was last empty: this is overload rather than a burst.
    is_overloaded: bool,
    /// Shards that have yet to confirm rejections. Nothing is admitted until they have.
    unconfirmed: usize,
    report_until_ms: u64,
}

#[derive(Debug)]
struct WaitingSend {
    attempt: Attempt,
    since_ms: u64,
    _charge: Charge,
}

impl Window {
    fn limit(&self, load: &Load, now_ms: u64) -> usize {
        let recipients = self.recipients.max(1);
        let measured = self.delivered.recent(now_ms);
        let limit = if load.size > load.size_max {
            (CONGESTED_DELIVERIES / recipients).min(WRITE_BATCH)
        } else if load.deliveries > SHARD_DELIVERIES_MAX {
            (CONGESTED_DELIVERIES / recipients).max(measured)
        } else {
            (INITIAL_DELIVERIES / recipients).max(2 * WRITE_BATCH).max(measured)
        };
        limit.min(load.window_max).max(1)
    }

    fn has_room(&self, load: &Load, now_ms: u64) -> bool {
        self.unconfirmed == 0 && self.units - self.event_units < self.limit(load, now_ms)
    }

    fn admit(&mut self, load: &mut Load, task: &Arc<SendTask>, epoch: Epoch) {
        if self.admitted.insert((task.from, task.number, epoch), task.clone()).is_none() {
            self.occupy(load, &task.message);
        }
    }

    fn occupy(&mut self, load: &mut Load, message: &Message) {
        load.size += message.size();
        self.set_units(load, self.units + units_of(message));
    }

    fn vacate(&mut self, load: &mut Load, message: &Message) {
        load.size -= message.size();
        self.set_units(load, self.units - units_of(message));
    }

    fn set_units(&mut self, load: &mut Load, units: usize) {
        let deliveries = (units * self.recipients).min(CHANNEL_DELIVERIES_MAX);
        load.deliveries = load.deliveries + deliveries - self.deliveries;
        (self.units, self.deliveries) = (units, deliveries);
    }

    fn backlog_age_ms(&self, now_ms: u64) -> u64 {
        self.started_ms.front().map_or(0, |started_ms| now_ms.saturating_sub(*started_ms))
    }
}

impl Flow {
    pub(crate) fn new(settings: &Settings, memory: &Memory) -> Self {
        let size_max = settings.budget.limit(Queue::Delivery) / 2;
        let window_max = settings.channel_window_max;
        Self {
            channels: Map::default(),
            queued: Set::default(),
            ready: Set::default(),
            load: Load { deliveries: 0, size: 0, size_max, window_max },
            admission: memory.admission.clone(),
            next_shed_ms: 0,
        }
    }

    pub(crate) fn report(&self, status: &mut Status) {
        let Self { channels: _, queued, ready, load: _, admission: _, next_shed_ms } = self;
        status.has_work |= !ready.is_empty();
        status.wake_at((!queued.is_empty()).then_some(*next_shed_ms));
    }

    // ---- admission ----

    /// Whether a send may proceed now. Otherwise it is queued until [`Self::next_admitted`], [`Self::shed`] or
    /// [`Self::resign`] returns it.
    pub(crate) fn admit(
        &mut self,
        task: &Arc<SendTask>,
        epoch: Epoch,
        recipients: usize,
        now_ms: u64,
    ) -> bool {
        let channel = &task.message.channel;
        if !is_windowed(&task.message, recipients) && !self.queued.contains(channel) {
            return true;
        }
        let window = self.channels.entry(channel.clone()).or_default();
        window.recipients = recipients;
        if window.waiting.is_empty() && window.has_room(&self.load, now_ms) {
            window.admit(&mut self.load, task, epoch);
            return true;
        }
        let sender = (task.from, task.origin.session(), task.message.from.clone());
        let (attempt, _charge) = ((task.clone(), epoch), self.admission.charge(task.size()));
        window.waiting.push(sender, WaitingSend { attempt, since_ms: now_ms, _charge });
        window.report_until_ms = now_ms + REPORT_MS;
        self.queued.insert(channel.clone());
        false
    }

    /// Whether a stream event may proceed. Events are not queued, so they may overdraw the window by its own size;
    /// otherwise queued sends would starve them.
    pub(crate) fn admit_event(&mut self, channel: &ChannelId, now_ms: u64) -> bool {
        let Some(window) = self.channels.get_mut(channel) else {
            return true;
        };
        let has_room = window.units < 2 * window.limit(&self.load, now_ms);
        if !has_room {
            window.report_until_ms = now_ms + REPORT_MS;
        }
        has_room
    }

    /// How many more change notifications a channel may start. They get half of its window, so that
    /// neither changes nor sends can starve the other.
    pub(crate) fn notification_room(&self, channel: &ChannelId, now_ms: u64) -> usize {
        self.channels.get(channel).map_or(2 * WRITE_BATCH, |window| {
            window.limit(&self.load, now_ms).div_ceil(2).saturating_sub(window.notifications)
        })
    }

    /// The next waiting send for which there is room.
    pub(crate) fn next_admitted(&mut self, now_ms: u64) -> Option<Attempt> {
        while let Some(channel) = self.ready.last() {
            if let Some(window) = self.channels.get_mut(channel)
                && window.has_room(&self.load, now_ms)
                && let Some(WaitingSend { attempt: (task, epoch), .. }) = window.waiting.pop()
            {
                window.admit(&mut self.load, &task, epoch);
                return Some((task, epoch));
            }
            self.ready.pop();
        }
        None
    }

    /// A send has been answered. If it was accepted, its delivery takes its place in the window.
    pub(crate) fn on_send_finished(&mut self, task: &SendTask, epoch: Epoch) {
        let channel = &task.message.channel;
        if let Some(window) = self.channels.get_mut(channel)
            && window.admitted.swap_remove(&(task.from, task.number, epoch)).is_some()
        {
            window.vacate(&mut self.load, &task.message);
            self.wake(channel);
        }
    }

    /// Such a channel must stay in memory: reloading it would let later sends overtake the waiting ones.
    pub(crate) fn has_waiting(&self, channel: &ChannelId) -> bool {
        self.queued.contains(channel)
    }

    fn wake(&mut self, channel: &ChannelId) {
        if self.queued.contains(channel) {
            self.ready.insert(channel.clone());
        }
    }

    /// Removes the sends to reject: those that have waited too long, and those beyond the budget. In an overloaded
    /// channel each sender keeps one window of sends, so that a flood is rejected promptly and others are not.
    pub(crate) fn shed(&mut self, settings: &Settings, now_ms: u64) -> Vec<Attempt> {
        let mut shed = Vec::new();
        if self.queued.is_empty() || now_ms < self.next_shed_ms {
            return shed;
        }
        self.next_shed_ms = now_ms + SHED_INTERVAL_MS;
        let wait_ms = WAIT_MS_MAX.min(settings.request_ms * 2 / 5);
        let size_max = self.admission.limit();
        self.queued.retain(|channel| {
            let Some(window) = self.channels.get_mut(channel) else {
                return false;
            };
            if window.unconfirmed > 0 {
                return true;
            }
            if window.waiting.is_empty() {
                window.is_overloaded = false;
                return false;
            }
            let limit = window.limit(&self.load, now_ms);
            window.waiting.serve_all(|sends| {
                while shed.len() < SHED_COUNT_MAX {
                    let expired = sends.pop_front_if(|send| send.since_ms + wait_ms <= now_ms);
                    window.is_overloaded |= expired.is_some();
                    let size = self.admission.used();
                    let is_trimmed = window.is_overloaded || size > size_max / 2;
                    let is_excess = size > size_max || (is_trimmed && sends.len() > limit);
                    let Some(send) = expired.or_else(|| sends.pop_back_if(|_| is_excess)) else {
                        break;
                    };
                    shed.push(send.attempt);
                }
            });
            // Its limit also depends on the other channels.
            self.ready.insert(channel.clone());
            true
        });
        shed
    }

    /// Whether any channel may have sends to admit or reject.
    pub(crate) fn has_queues(&self) -> bool {
        !self.queued.is_empty() || !self.ready.is_empty()
    }

    /// Suspends admission until the matching [`Self::on_confirmed`].
    pub(crate) fn await_confirmation(&mut self, channel: &ChannelId) {
        if let Some(window) = self.channels.get_mut(channel) {
            window.unconfirmed += 1;
        }
    }

    pub(crate) fn on_confirmed(&mut self, channel: &ChannelId) {
        if let Some(window) = self.channels.get_mut(channel) {
            window.unconfirmed -= 1;
            self.wake(channel);
        }
    }

    /// This shard no longer leads these channels. Returns their waiting sends; deliveries in flight continue.
    pub(crate) fn resign(&mut self, is_lost: impl Fn(&ChannelId) -> bool) -> Vec<Attempt> {
        let mut waiting: Vec<Attempt> = Vec::new();
        for (_, window) in self.channels.iter_mut().filter(|(channel, _)| is_lost(channel)) {
            for (_, task) in std::mem::take(&mut window.admitted) {
                window.vacate(&mut self.load, &task.message);
            }
            waiting.extend(window.waiting.take().map(|send| send.attempt));
        }
        waiting
    }

    // ---- delivery ----

    pub(crate) fn begin_delivery(&mut self, message: &Message, recipients: usize, now_ms: u64) {
        let window = self.channels.entry(message.channel.clone()).or_default();
        window.recipients = recipients;
        window.occupy(&mut self.load, message);
        window.notifications += usize::from(message.is_notification());
        window.event_units += event_units_of(message);
        window.started_ms.push_back(now_ms);
    }

    pub(crate) fn end_delivery(&mut self, message: &Message, now_ms: u64) {
        if let Some(window) = self.channels.get_mut(&message.channel) {
            window.vacate(&mut self.load, message);
            window.notifications -= usize::from(message.is_notification());
            window.event_units -= event_units_of(message);
            window.started_ms.pop_front();
            window.delivered.add(units_of(message), now_ms);
            self.wake(&message.channel);
        }
    }

    pub(crate) fn forget_idle(&mut self, now_ms: u64) {
        self.channels.retain(|_, window| {
            window.units + window.unconfirmed + window.waiting.len() > 0
                || window.delivered.recent(now_ms) > 0
                || now_ms < window.report_until_ms
        });
    }

    // ---- metrics ----

    /// Bytes of messages in flight.
    pub(crate) fn in_flight_size(&self) -> usize {
        self.load.size
    }

    pub(crate) fn backlog_age_ms(&self, now_ms: u64) -> u64 {
        self.channels.values().map(|window| window.backlog_age_ms(now_ms)).max().unwrap_or(0)
    }

    pub(crate) fn throttled_count(&self, now_ms: u64) -> usize {
        self.channels.values().filter(|window| now_ms < window.report_until_ms).count()
    }

    /// The throttled channels with the oldest backlog, and its age in milliseconds.
    pub(crate) fn throttled(&self, now_ms: u64) -> Vec<(ChannelId, u64)> {
        let windows = self.channels.iter().filter(|(_, window)| now_ms < window.report_until_ms);
        let mut throttled: Vec<(ChannelId, u64)> =
            windows.map(|(id, window)| (id.clone(), window.backlog_age_ms(now_ms))).collect();
        throttled.sort_by_key(|(_, age_ms)| Reverse(*age_ms));
        throttled.truncate(REPORT_COUNT_MAX);
        throttled
    }
}

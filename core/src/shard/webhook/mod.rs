//! A Raft group's webhook queue (docs/develop/webhooks.md, decision 0013). Events are replicated
//! rows. The leader feeds them to its node's sender in order, one bounded window at a time, and
//! deletes each row once the receiver has acknowledged it.
//!
//! A row has no payload: the message is read at dispatch time, so an event is as durable as its
//! message. Offline recipients are determined at the same time, by querying their presence owners.

mod invariants;
mod offline;
mod online_status;
mod pending;

use std::collections::VecDeque;

use self::offline::{Listing, Lookup};
pub(crate) use self::{
    offline::{
        OfflineEvent, dispatch_unacked, on_offline_checked, on_offline_request,
        on_recipients_request, on_unacked,
    },
    online_status::on_status,
};
use super::{
    cache::{ReadPurpose, StateCache},
    context::Context,
    presence::Presence,
    replica::{Replicas, Waiter},
    task::Task,
};
use crate::{
    effect::Effect,
    entry::Command,
    model::{
        id::{ChannelId, RaftGroupId},
        message::SharedMessage,
        row::{Read, Rows},
        webhook_event::{
            Dispatch, QueuedWebhook, TRANSIENT_BASE, WebhookEvent, WebhookRecord, webhook_flag,
        },
    },
    util::{map::Map, warning::Warning},
};

/// The maximum number of in-flight events per Raft group.
const WINDOW_COUNT_MAX: usize = 512;
/// The maximum size of those events, in bytes.
const WINDOW_SIZE_MAX: usize = 512 << 10;
/// The maximum number of events dropped by one command.
const DROP_COUNT_MAX: usize = 4_096;
/// The interval between checks for expired events.
const AGE_CHECK_MS: u64 = 30_000;

/// In-flight webhook events for each Raft group that this shard leads. Independent of the
/// transport.
#[derive(Debug, Default)]
pub(crate) struct Webhook(Map<RaftGroupId, Feed>);

/// Identifies an event that a leader has in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventKey {
    pub(crate) raft_group: RaftGroupId,
    /// That of the Raft group's feed. A result for an earlier one is ignored.
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
}

/// The state from which events are built.
pub(crate) struct Sources<'a> {
    pub(crate) cache: &'a mut StateCache,
    pub(crate) replicas: &'a mut Replicas,
    pub(crate) presence: &'a Presence,
}

/// The dispatch state of one Raft group's leader.
#[derive(Debug, Default)]
struct Feed {
    /// Identifies this period of leadership. Responses from earlier ones are ignored.
    incarnation: u64,
    /// The number of the next row for the window.
    next: u64,
    is_reading: bool,
    /// All events from the oldest in flight onwards, by number. A rejected event does not block
    /// later ones, but a new leader resends those completed after it.
    window: VecDeque<InFlight>,
    /// The number and size of the window's events that are still in flight.
    open_count: usize,
    size: usize,
    /// In-flight events for unstored messages.
    without_row: Map<u64, InFlight>,
    next_without_row: u64,
    /// Events whose offline recipients are being looked up.
    lookups: Map<u64, Lookup>,
    listings: Map<ChannelId, Listing>,
    is_dropping: bool,
    next_age_check_ms: u64,
    /// The value of `next` at the last age check.
    seen_next: Option<u64>,
    /// The time and starting key of the next scan for devices that have not reconnected.
    offline_scan: Option<(u64, String)>,
    /// Whether some online devices may not be recorded in the Raft group.
    needs_online_scan: bool,
    /// When to repeat the online scan, which misses devices whose offline event is uncommitted.
    online_rescan_ms: Option<u64>,
}

#[derive(Debug)]
struct InFlight {
    number: u64,
    total: u64,
    /// The number of notifications still outstanding for this event.
    left: u8,
    size: usize,
    /// The part of `size` that its offline recipients take.
    recipients_size: usize,
}

impl Feed {
    fn has_room(&self, ctx: &Context) -> bool {
        self.open_count < ctx.settings.capped(WINDOW_COUNT_MAX) && self.size < WINDOW_SIZE_MAX
    }

    fn find(&mut self, number: u64) -> Option<&mut InFlight> {
        if number >= TRANSIENT_BASE {
            return self.without_row.get_mut(&number);
        }
        let index = self.window.binary_search_by_key(&number, |in_flight| in_flight.number).ok()?;
        self.window.get_mut(index)
    }

    /// Completes one event and removes the window's completed prefix. Returns the number and
    /// running total of the last event removed.
    fn close(&mut self, size: usize) -> Option<(u64, u64)> {
        self.open_count = self.open_count.saturating_sub(1);
        self.size = self.size.saturating_sub(size);
        let mut done = None;
        while let Some(front) = self.window.pop_front_if(|front| front.left == 0) {
            done = Some((front.number, front.total));
        }
        done
    }
}

fn size_of(message: Option<&SharedMessage>, recipients: usize) -> usize {
    160 + message.map_or(0, |message| message.payload.len()) + 24 * recipients
}

fn dispatch(ctx: &mut Context, dispatch: Dispatch) {
    ctx.out.effects.push(Effect::Dispatch(dispatch));
}

fn has_subscribers(ctx: &Context) -> bool {
    ctx.settings.webhook_flags | ctx.event_mask != 0
        || ctx.settings.status_webhook_on
        || ctx.settings.change_webhook_on
}

impl Webhook {
    /// Whether housekeeping is needed even if no event arrives.
    pub(crate) fn is_busy(&self, replicas: &Replicas) -> bool {
        self.0.keys().any(|raft_group| self.is_raft_group_busy(replicas, *raft_group))
    }

    fn is_raft_group_busy(&self, replicas: &Replicas, raft_group: RaftGroupId) -> bool {
        let has_rows = |raft_group| {
            replicas.get(raft_group).is_some_and(|state| {
                state.webhooks_acked().is_some() || state.webhook_queue().count() > 0
            })
        };
        let has_work = |feed: &Feed| {
            !feed.lookups.is_empty()
                || feed.offline_scan.is_some()
                || feed.needs_online_scan
                || feed.online_rescan_ms.is_some()
        };
        self.0.get(&raft_group).is_some_and(|feed| has_work(feed) || has_rows(raft_group))
    }

    /// Abandons a Raft group's in-flight events after leadership is lost.
    pub(crate) fn end(&mut self, raft_group: RaftGroupId) {
        self.0.swap_remove(&raft_group);
    }

    /// Starts dispatching from the oldest event when this shard becomes leader.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
    ) {
        let incarnation = ctx.next_number();
        let next_age_check_ms = ctx.now.mono_ms;
        let offline_scan =
            ctx.settings.status_webhook_on.then(|| online_status::new_offline_scan(ctx));
        let needs_online_scan = ctx.settings.status_webhook_on;
        let next = sources.replicas.get(raft_group).map_or(1, |state| state.webhook_queue().first);
        let feed = Feed { incarnation, next, next_age_check_ms, offline_scan, ..Feed::default() };
        self.0.insert(raft_group, Feed { needs_online_scan, ..feed });
        self.feed(ctx, sources, raft_group);
    }

    /// Dispatches newly applied events immediately, unless there is a backlog.
    pub(crate) fn feed_new(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
        added: Vec<QueuedWebhook>,
    ) {
        for stored in added {
            let Some(feed) = self.0.get(&raft_group) else {
                return;
            };
            if feed.next != stored.number
                || !feed.has_room(ctx)
                || ctx.routing.is_request_queue_full()
            {
                return self.feed(ctx, sources, raft_group);
            }
            self.start_event(ctx, sources, raft_group, stored);
        }
    }

    /// Reads more events from storage if there is a backlog and the window has room.
    fn feed(&mut self, ctx: &mut Context, sources: &mut Sources<'_>, raft_group: RaftGroupId) {
        let (Some(feed), Some(state)) =
            (self.0.get_mut(&raft_group), sources.replicas.get(raft_group))
        else {
            return;
        };
        let head = state.webhook_queue();
        feed.next = feed.next.max(head.first);
        let lags = feed.next < head.next;
        let is_full = ctx.routing.is_request_queue_full();
        if !lags || !has_subscribers(ctx) || feed.is_reading || is_full || !feed.has_room(ctx) {
            return;
        }
        // Refill half a window at a time, rather than after each acknowledgement.
        let window = ctx.settings.capped(WINDOW_COUNT_MAX);
        if feed.open_count > window / 2 {
            return;
        }
        feed.is_reading = true;
        let count_max = window - feed.open_count;
        let read = Read::Webhooks { first: feed.next, count_max, with_messages: true };
        sources.cache.read(
            ctx,
            raft_group,
            read,
            ReadPurpose::WebhookEvents(raft_group, feed.incarnation),
        );
    }

    /// Dispatches events that were read from storage.
    pub(crate) fn on_events_read(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
        incarnation: u64,
        rows: Rows,
    ) {
        let Some(feed) = self.feed_of(raft_group, incarnation) else {
            return;
        };
        feed.is_reading = false;
        let Rows::Webhooks(stored) = rows else {
            // Housekeeping retries the read.
            return ctx.warn(Warning::new("failed to read webhook events").raft_group(raft_group));
        };
        let mut is_any_next = false;
        for stored in stored {
            let is_next = self
                .feed_of(raft_group, incarnation)
                .is_some_and(|feed| feed.next == stored.number && feed.has_room(ctx));
            if !is_next {
                break;
            }
            is_any_next = true;
            self.start_event(ctx, sources, raft_group, stored);
        }
        // More events may have been added during the read.
        if is_any_next {
            self.feed(ctx, sources, raft_group);
        }
    }

    fn feed_of(&mut self, raft_group: RaftGroupId, incarnation: u64) -> Option<&mut Feed> {
        self.0.get_mut(&raft_group).filter(|feed| feed.incarnation == incarnation)
    }

    /// Adds the next event to the window and dispatches it.
    fn start_event(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
        stored: QueuedWebhook,
    ) {
        let QueuedWebhook { number, total, record, message, is_trimmed, .. } = stored;
        let subscribed = match &record {
            Some(WebhookRecord::Stored { webhook_flags, .. }) if message.is_some() => {
                *webhook_flags & webhook_flag::ALL
            }
            // The message is missing or the row is undecodable, so there is nothing to send.
            Some(WebhookRecord::Stored { .. }) | None => 0,
            Some(WebhookRecord::Status { .. } | WebhookRecord::Changed(_)) => 1,
        };
        let left = u8::try_from(subscribed.count_ones()).unwrap_or(0);
        let Some(feed) = self.0.get_mut(&raft_group) else {
            return;
        };
        let size = size_of(message.as_ref(), 0);
        feed.next = number + 1;
        feed.size += size;
        feed.open_count += 1;
        feed.window.push_back(InFlight { number, total, left, size, recipients_size: 0 });
        let incarnation = feed.incarnation;
        if left == 0 {
            let done = feed.close(size);
            sources.replicas.ack_webhooks(raft_group, done);
            return ctx.warn(
                Warning::new("skipping webhook event with missing data")
                    .raft_group(raft_group)
                    .index(number),
            );
        }
        match (record, message) {
            (Some(WebhookRecord::Status { item }), _) => {
                dispatch(
                    ctx,
                    Dispatch { raft_group, incarnation, number, event: WebhookEvent::Status(item) },
                );
            }
            (Some(WebhookRecord::Changed(record)), _) => {
                let event = WebhookEvent::Changed(record);
                dispatch(ctx, Dispatch { raft_group, incarnation, number, event });
            }
            (Some(WebhookRecord::Stored { webhook_flags, recipients, .. }), Some(message)) => {
                if webhook_flags & webhook_flag::STORED != 0 {
                    let event = WebhookEvent::Stored(message.clone());
                    dispatch(ctx, Dispatch { raft_group, incarnation, number, event });
                }
                if webhook_flags & webhook_flag::OFFLINE == 0 {
                    return;
                }
                if is_trimmed || ctx.shows_removal(&message) {
                    ctx.tasks.push_back(Task::Dispatched { raft_group, incarnation, number });
                } else {
                    let recipients = Some(recipients).filter(|uids| !uids.is_empty());
                    let lookup = Lookup::new(message, ctx.now.mono_ms, recipients);
                    self.find_offline(ctx, sources, raft_group, number, lookup);
                }
            }
            (Some(WebhookRecord::Stored { .. }) | None, _) => {}
        }
    }

    /// Handles the receiver's acknowledgement of a notification.
    pub(crate) fn on_dispatched(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        key: EventKey,
        is_offline: bool,
    ) {
        let EventKey { raft_group, incarnation, number } = key;
        let Some(feed) = self.feed_of(raft_group, incarnation) else {
            return;
        };
        let Some(in_flight) = feed.find(number).filter(|in_flight| in_flight.left > 0) else {
            return;
        };
        in_flight.left -= 1;
        if number >= TRANSIENT_BASE {
            if in_flight.left == 0 {
                feed.without_row.swap_remove(&number);
            }
            return;
        }
        if in_flight.left == 0 {
            let size = in_flight.size;
            let done = feed.close(size);
            sources.replicas.ack_webhooks(raft_group, done);
            self.feed(ctx, sources, raft_group);
        } else if is_offline {
            // The msg.notify may still wait for its batch, and the recipients would fill the window meanwhile.
            let size = std::mem::take(&mut in_flight.recipients_size);
            in_flight.size -= size;
            feed.size -= size;
            self.feed(ctx, sources, raft_group);
        }
    }

    // ---- housekeeping ----

    /// Retries failed reads and lookups, deletes acknowledged rows, and drops expired or excess
    /// events.
    pub(crate) fn housekeeping(&mut self, ctx: &mut Context, sources: &mut Sources<'_>) {
        let busy = self
            .0
            .keys()
            .filter(|raft_group| self.is_raft_group_busy(sources.replicas, **raft_group));
        for raft_group in busy.copied().collect::<Vec<RaftGroupId>>() {
            self.check_age(ctx, sources, raft_group);
            for (number, failed) in self.take_failed(raft_group) {
                let lookup = Lookup::new(failed.message, failed.copied_ms, failed.recipients);
                self.find_offline(ctx, sources, raft_group, number, lookup);
            }
            self.record_online_devices(ctx, sources, raft_group);
            self.report_offline_devices(ctx, sources, raft_group);
            self.feed(ctx, sources, raft_group);
            sources.replicas.trim_webhook_queue(ctx, raft_group);
        }
    }

    /// Takes the lookups that have failed.
    fn take_failed(&mut self, raft_group: RaftGroupId) -> Vec<(u64, Lookup)> {
        let Some(feed) = self.0.get_mut(&raft_group) else {
            return Vec::new();
        };
        let is_over = |lookup: &Lookup| lookup.has_failed && lookup.left == 0;
        let failed = feed.lookups.iter().filter(|(_, lookup)| is_over(lookup));
        let failed: Vec<u64> = failed.map(|(number, _)| *number).collect();
        let take = |number| feed.lookups.swap_remove(&number).map(|lookup| (number, lookup));
        failed.into_iter().filter_map(take).collect()
    }

    /// Reads the oldest events for expiry, if the queue is over its limit or a check is due.
    fn check_age(&mut self, ctx: &mut Context, sources: &mut Sources<'_>, raft_group: RaftGroupId) {
        let now = ctx.now.mono_ms;
        let (Some(feed), Some(state)) =
            (self.0.get_mut(&raft_group), sources.replicas.get(raft_group))
        else {
            return;
        };
        let head = state.webhook_queue();
        let is_over = head.size() > ctx.settings.webhook_queue_size_max || !has_subscribers(ctx);
        let is_time = feed.next_age_check_ms <= now;
        if head.count() > 0 && (is_over || is_time) && !feed.is_dropping {
            feed.is_dropping = true;
            feed.next_age_check_ms = now + AGE_CHECK_MS;
            let waiting = head.next.saturating_sub(feed.next);
            let previous_next = if is_time { feed.seen_next.replace(feed.next) } else { None };
            if waiting > 0 && !feed.has_room(ctx) && previous_next == Some(feed.next) {
                let open_count = feed.open_count;
                ctx.warn_throttled("webhooks are stuck", || {
                    Warning::new(
                        "webhook queue stalled, including msg.offline; check receiver responses",
                    )
                    .raft_group(raft_group)
                    .count(waiting)
                    .reason(format_args!("{open_count} events are unacknowledged"))
                });
            }
            let count_max = DROP_COUNT_MAX;
            let read = Read::Webhooks { first: head.first, count_max, with_messages: false };
            sources.cache.read(
                ctx,
                raft_group,
                read,
                ReadPurpose::OldestWebhookEvents(raft_group, feed.incarnation),
            );
        }
    }

    /// Drops those of the oldest events that exceed the age or size limit.
    pub(crate) fn on_oldest_events_read(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        raft_group: RaftGroupId,
        incarnation: u64,
        rows: &Rows,
    ) {
        let (Some(feed), Some(state)) =
            (self.feed_of(raft_group, incarnation), replicas.get(raft_group))
        else {
            return;
        };
        feed.is_dropping = false;
        let Rows::Webhooks(stored) = rows else {
            return ctx.warn(Warning::new("failed to read webhook events").raft_group(raft_group));
        };
        let (subscribed, size_max) = (has_subscribers(ctx), ctx.settings.webhook_queue_size_max);
        let now_ms = ctx.clock.quorum_ms(ctx.now);
        let oldest_ms = now_ms.saturating_sub(ctx.settings.webhook_retention_ms);
        let head = state.webhook_queue();
        let should_drop = |stored: &&QueuedWebhook| {
            let left = head.total.saturating_sub(stored.total);
            // Drop slightly more than needed, so that each new event does not trigger another read.
            !subscribed || stored.time_ms < oldest_ms || left > size_max - size_max / 16
        };
        let is_over = head.size() > size_max;
        let dropped: Vec<&QueuedWebhook> = stored
            .iter()
            .take_while(|stored| is_over || !subscribed || stored.time_ms < oldest_ms)
            .take_while(should_drop)
            .collect();
        let acked = state.webhooks_acked().unwrap_or(0);
        let acked = acked.max(head.first.saturating_sub(1));
        let lost = dropped.iter().filter(|stored| stored.number > acked).count();
        let Some((up_to, total)) = dropped.last().map(|last| (last.number, last.total)) else {
            return;
        };
        if lost == 0 {
            return;
        }
        ctx.metrics.webhooks_dropped += u64::try_from(lost).unwrap_or(u64::MAX);
        let reason = if !subscribed {
            "no webhook receiver is configured"
        } else if is_over {
            "queue size limit exceeded"
        } else {
            "not acknowledged before expiry"
        };
        ctx.warn(
            Warning::new("dropped webhook events")
                .raft_group(raft_group)
                .count(lost as u64)
                .reason(reason),
        );
        let command = Command::WebhooksDone { up_to, total };
        // If the command is rejected, the next check retries.
        replicas.offer(ctx, raft_group, [(command, Waiter::Detached)]);
    }
}

#[cfg(test)]
mod tests;

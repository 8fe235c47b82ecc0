//! A Raft group's webhook queue (docs/http-api.md#webhooks, decision 0013). Events are replicated
//! rows. The leader feeds them to its node's sender in order, one bounded window at a time, and
//! deletes each row once the receiver has acknowledged it.
//!
//! A row has no payload: the message is read at dispatch time, so an event is as durable as its
//! message. Offline recipients are determined at the same time, by querying their presence owners.

mod offline;
mod status;
mod untold;

use std::collections::VecDeque;

use self::offline::{Listing, Lookup};
pub(crate) use self::{
    offline::{on_absent_request, on_recipients_request, on_unacked, tell_unacked},
    status::on_status,
};
use super::{
    context::Context,
    presence::Presence,
    slot::{Slots, Waiter},
    store::{Purpose, Store},
};
use crate::{
    effect::Effect,
    entry::Command,
    id::{ChannelId, SlotId},
    map::Map,
    message::SharedMessage,
    notice::{Dispatch, Notice, StoredNotice, WITHOUT_ROW, WebhookEvent, tell},
    row::{Read, Rows},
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
pub(crate) struct Webhook(Map<SlotId, Feed>);

/// The state from which events are built.
pub(crate) struct Sources<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) slots: &'a mut Slots,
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
    window: VecDeque<UnderWay>,
    /// The number and size of the window's events that are still in flight.
    open_count: usize,
    size: usize,
    /// In-flight events for unstored messages.
    without_row: Map<u64, UnderWay>,
    next_without_row: u64,
    /// Events whose offline recipients are being looked up.
    lookups: Map<u64, Lookup>,
    listings: Map<ChannelId, Listing>,
    is_dropping: bool,
    next_age_check_ms: u64,
    /// The value of `next` at the last age check.
    seen_next: Option<u64>,
    /// The time and starting key of the next scan for devices that have not reconnected.
    away: Option<(u64, String)>,
    /// Whether some online devices may not be recorded in the Raft group.
    may_not_remember: bool,
    /// Whether those devices were already reported to the receiver, before format 3.
    is_told: bool,
}

#[derive(Debug)]
struct UnderWay {
    number: u64,
    total: u64,
    /// The number of notifications still outstanding for this event.
    left: u8,
    size: usize,
}

impl Feed {
    fn has_room(&self) -> bool {
        self.open_count < WINDOW_COUNT_MAX && self.size < WINDOW_SIZE_MAX
    }

    fn find(&mut self, number: u64) -> Option<&mut UnderWay> {
        if number >= WITHOUT_ROW {
            return self.without_row.get_mut(&number);
        }
        let place = self.window.binary_search_by_key(&number, |under_way| under_way.number).ok()?;
        self.window.get_mut(place)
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

fn tells_anything(ctx: &Context) -> bool {
    ctx.settings.tells | ctx.tells != 0 || ctx.settings.tells_status
}

impl Webhook {
    /// Whether housekeeping is needed even if no event arrives.
    pub(crate) fn is_busy(&self, slots: &Slots) -> bool {
        self.0.keys().any(|slot| self.is_slot_busy(slots, *slot))
    }

    fn is_slot_busy(&self, slots: &Slots, slot: SlotId) -> bool {
        let has_rows = |slot| {
            slots
                .get(slot)
                .is_some_and(|state| state.notices_done().is_some() || state.notices().count() > 0)
        };
        let has_work =
            |feed: &Feed| !feed.lookups.is_empty() || feed.away.is_some() || feed.may_not_remember;
        self.0.get(&slot).is_some_and(|feed| has_work(feed) || has_rows(slot))
    }

    /// Abandons a Raft group's in-flight events after leadership is lost.
    pub(crate) fn end(&mut self, slot: SlotId) {
        self.0.swap_remove(&slot);
    }

    /// Starts dispatching from the oldest event when this shard becomes leader.
    pub(crate) fn begin(&mut self, ctx: &mut Context, sources: &mut Sources<'_>, slot: SlotId) {
        let incarnation = ctx.next_number();
        let next_age_check_ms = ctx.now.mono_ms;
        let away = ctx.settings.tells_status.then(|| status::time_to_return(ctx));
        let may_not_remember = ctx.settings.tells_status && ctx.format >= 3;
        let next = sources.slots.get(slot).map_or(1, |state| state.notices().first);
        let feed = Feed { incarnation, next, next_age_check_ms, away, ..Feed::default() };
        self.0.insert(slot, Feed { may_not_remember, ..feed });
        self.feed(ctx, sources, slot);
    }

    /// Dispatches newly applied events immediately, unless there is a backlog.
    pub(crate) fn feed_new(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        slot: SlotId,
        added: Vec<StoredNotice>,
    ) {
        for stored in added {
            let Some(feed) = self.0.get(&slot) else {
                return;
            };
            if feed.next != stored.number || !feed.has_room() || ctx.routing.is_full_of_requests() {
                return self.feed(ctx, sources, slot);
            }
            self.begin_to_tell(ctx, sources, slot, stored);
        }
    }

    /// Reads more events from storage if there is a backlog and the window has room.
    fn feed(&mut self, ctx: &mut Context, sources: &mut Sources<'_>, slot: SlotId) {
        let (Some(feed), Some(state)) = (self.0.get_mut(&slot), sources.slots.get(slot)) else {
            return;
        };
        let head = state.notices();
        feed.next = feed.next.max(head.first);
        let lags = feed.next < head.next;
        let is_full = ctx.routing.is_full_of_requests();
        if !lags || !tells_anything(ctx) || feed.is_reading || is_full || !feed.has_room() {
            return;
        }
        // Refill half a window at a time, rather than after each acknowledgement.
        if feed.open_count > WINDOW_COUNT_MAX / 2 {
            return;
        }
        feed.is_reading = true;
        let count_max = WINDOW_COUNT_MAX - feed.open_count;
        let read = Read::Notices { first: feed.next, count_max, contents: true };
        sources.store.read(ctx, slot, read, Purpose::Notices(slot, feed.incarnation));
    }

    /// Dispatches events that were read from storage.
    pub(crate) fn on_notices(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        (slot, incarnation): (SlotId, u64),
        rows: Rows,
    ) {
        let Some(feed) = self.feed_of(slot, incarnation) else {
            return;
        };
        feed.is_reading = false;
        let Rows::Notices(stored) = rows else {
            // Housekeeping retries the read.
            return ctx.warn(format!("failed to read webhook events raft_group={}", slot.0));
        };
        let mut is_any_next = false;
        for stored in stored {
            let is_next = self
                .feed_of(slot, incarnation)
                .is_some_and(|feed| feed.next == stored.number && feed.has_room());
            if !is_next {
                break;
            }
            is_any_next = true;
            self.begin_to_tell(ctx, sources, slot, stored);
        }
        // More events may have been added during the read.
        if is_any_next {
            self.feed(ctx, sources, slot);
        }
    }

    fn feed_of(&mut self, slot: SlotId, incarnation: u64) -> Option<&mut Feed> {
        self.0.get_mut(&slot).filter(|feed| feed.incarnation == incarnation)
    }

    /// Adds the next event to the window and dispatches it.
    fn begin_to_tell(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        slot: SlotId,
        stored: StoredNotice,
    ) {
        let StoredNotice { number, total, notice, message, .. } = stored;
        let tells = match &notice {
            Some(Notice::Stored { tells, .. }) if message.is_some() => *tells & tell::ALL,
            // The message is missing or the row is undecodable, so there is nothing to send.
            Some(Notice::Stored { .. }) | None => 0,
            Some(Notice::Status { .. }) => 1,
        };
        let left = u8::try_from(tells.count_ones()).unwrap_or(0);
        let Some(feed) = self.0.get_mut(&slot) else {
            return;
        };
        let size = size_of(message.as_ref(), 0);
        feed.next = number + 1;
        feed.size += size;
        feed.open_count += 1;
        feed.window.push_back(UnderWay { number, total, left, size });
        let incarnation = feed.incarnation;
        if left == 0 {
            let done = feed.close(size);
            sources.slots.note_notices_done(slot, done);
            return ctx.warn(format!("skipping webhook event with missing data raft_group={} event={number}", slot.0));
        }
        match (notice, message) {
            (Some(Notice::Status { item }), _) => {
                dispatch(
                    ctx,
                    Dispatch { slot, incarnation, number, what: WebhookEvent::Status(item) },
                );
            }
            (Some(Notice::Stored { tells, recipients, .. }), Some(message)) => {
                if tells & tell::STORED != 0 {
                    let what = WebhookEvent::Stored(message.clone());
                    dispatch(ctx, Dispatch { slot, incarnation, number, what });
                }
                if tells & tell::OFFLINE != 0 {
                    let recipients = Some(recipients).filter(|uids| !uids.is_empty());
                    self.ask_for_absent(ctx, sources, (slot, number), (message, recipients));
                }
            }
            (Some(Notice::Stored { .. }) | None, _) => {}
        }
    }

    /// Handles the receiver's acknowledgement of a notification.
    pub(crate) fn on_dispatched(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        (slot, incarnation, number): (SlotId, u64, u64),
    ) {
        let Some(feed) = self.feed_of(slot, incarnation) else {
            return;
        };
        let Some(under_way) = feed.find(number).filter(|under_way| under_way.left > 0) else {
            return;
        };
        under_way.left -= 1;
        if number >= WITHOUT_ROW {
            if under_way.left == 0 {
                feed.without_row.swap_remove(&number);
            }
            return;
        }
        if under_way.left == 0 {
            let size = under_way.size;
            let done = feed.close(size);
            sources.slots.note_notices_done(slot, done);
            self.feed(ctx, sources, slot);
        }
    }

    // ---- housekeeping ----

    /// Retries failed reads and lookups, deletes acknowledged rows, and drops expired or excess
    /// events.
    pub(crate) fn look_after(&mut self, ctx: &mut Context, sources: &mut Sources<'_>) {
        let busy = self.0.keys().filter(|slot| self.is_slot_busy(sources.slots, **slot));
        for slot in busy.copied().collect::<Vec<SlotId>>() {
            self.check_age(ctx, sources, slot);
            for (number, Lookup { message, recipients, .. }) in self.take_failed(slot) {
                self.ask_for_absent(ctx, sources, (slot, number), (message, recipients));
            }
            self.remember_present(ctx, sources, slot);
            self.tell_who_stayed_away(ctx, sources, slot);
            self.feed(ctx, sources, slot);
            sources.slots.let_notices_go(ctx, slot);
        }
    }

    /// Takes the lookups that have failed.
    fn take_failed(&mut self, slot: SlotId) -> Vec<(u64, Lookup)> {
        let Some(feed) = self.0.get_mut(&slot) else {
            return Vec::new();
        };
        let is_over = |lookup: &Lookup| lookup.has_failed && lookup.left == 0;
        let failed = feed.lookups.iter().filter(|(_, lookup)| is_over(lookup));
        let failed: Vec<u64> = failed.map(|(number, _)| *number).collect();
        let take = |number| feed.lookups.swap_remove(&number).map(|lookup| (number, lookup));
        failed.into_iter().filter_map(take).collect()
    }

    /// Reads the oldest events for expiry, if the queue is over its limit or a check is due.
    fn check_age(&mut self, ctx: &mut Context, sources: &mut Sources<'_>, slot: SlotId) {
        let now = ctx.now.mono_ms;
        let (Some(feed), Some(state)) = (self.0.get_mut(&slot), sources.slots.get(slot)) else {
            return;
        };
        let head = state.notices();
        let is_over = head.size() > ctx.settings.notices_size_max || !tells_anything(ctx);
        let is_time = feed.next_age_check_ms <= now;
        if head.count() > 0 && (is_over || is_time) && !feed.is_dropping {
            feed.is_dropping = true;
            feed.next_age_check_ms = now + AGE_CHECK_MS;
            let waiting = head.next.saturating_sub(feed.next);
            let stood_at = if is_time { feed.seen_next.replace(feed.next) } else { None };
            if waiting > 0 && !feed.has_room() && stood_at == Some(feed.next) {
                let open_count = feed.open_count;
                ctx.hint("webhooks are stuck", || {
                    format!("webhook queue stalled, including msg.offline; check receiver responses raft_group={} queued={waiting} in_flight={open_count}", slot.0)
                });
            }
            let count_max = DROP_COUNT_MAX;
            let read = Read::Notices { first: head.first, count_max, contents: false };
            sources.store.read(ctx, slot, read, Purpose::OldNotices(slot, feed.incarnation));
        }
    }

    /// Drops those of the oldest events that exceed the age or size limit.
    pub(crate) fn on_old_notices(
        &mut self,
        ctx: &mut Context,
        slots: &mut Slots,
        (slot, incarnation): (SlotId, u64),
        rows: &Rows,
    ) {
        let (Some(feed), Some(state)) = (self.feed_of(slot, incarnation), slots.get(slot)) else {
            return;
        };
        feed.is_dropping = false;
        let Rows::Notices(stored) = rows else {
            return ctx.warn(format!("failed to read webhook events raft_group={}", slot.0));
        };
        let (tells, size_max) = (tells_anything(ctx), ctx.settings.notices_size_max);
        let oldest_ms = ctx.now.unix_ms.saturating_sub(ctx.settings.notice_ms_max);
        let head = state.notices();
        let is_given_up = |stored: &&StoredNotice| {
            let left = head.total.saturating_sub(stored.total);
            // Drop slightly more than needed, so that each new event does not trigger another read.
            !tells || stored.time_ms < oldest_ms || left > size_max - size_max / 16
        };
        let is_over = head.size() > size_max;
        let given_up: Vec<&StoredNotice> = stored
            .iter()
            .take_while(|stored| is_over || !tells || stored.time_ms < oldest_ms)
            .take_while(is_given_up)
            .collect();
        let taken = state.notices_done().unwrap_or(0);
        let taken = taken.max(head.first.saturating_sub(1));
        let lost = given_up.iter().filter(|stored| stored.number > taken).count();
        let Some((up_to, total)) = given_up.last().map(|last| (last.number, last.total)) else {
            return;
        };
        if lost == 0 {
            return;
        }
        ctx.vars.notices_dropped += u64::try_from(lost).unwrap_or(u64::MAX);
        let why = if !tells {
            "no webhook receiver is configured"
        } else if is_over {
            "queue size limit exceeded"
        } else {
            "not acknowledged before expiry"
        };
        ctx.warn(format!("dropped webhook events raft_group={} count={lost} reason={why:?}", slot.0));
        let command = Command::NoticesDone { up_to, total };
        // If the command is rejected, the next check retries.
        slots.offer(ctx, slot, [(command, Waiter::Nobody)]);
    }
}

#[cfg(test)]
mod tests;

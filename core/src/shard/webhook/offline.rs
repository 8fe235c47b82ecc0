//! Finds the users for `msg.offline` (docs/http-api.md#msgoffline): recipients without a master
//! session. Their presence owners are queried when an event enters the window or an unstored
//! message is delivered. The result is not replicated, so a new leader queries again.

use std::sync::Arc;

use super::{
    Sources, UnderWay, WINDOW_COUNT_MAX, WINDOW_SIZE_MAX, Webhook, dispatch, size_of, tell,
};
use crate::{
    budget::Queue,
    channel_info::kind,
    envelope::{Part, ShardRequest, ShardResponse},
    id::{ChannelId, Name, SYSTEM_UID, SlotId, pair_of},
    link,
    map::Set,
    message::SharedMessage,
    notice::{Dispatch, WITHOUT_ROW, WebhookEvent},
    shard::{
        context::Context,
        presence::{Presence, UserSession},
        routing::{Caller, Requester, To},
        store::Store,
        task::Task,
    },
};

/// The window bytes charged to an event while its recipient count is unknown.
const UNKNOWN_SIZE: usize = WINDOW_SIZE_MAX / 16;

/// Events that need the member list of a channel. One request is in flight at a time, because the list may be large.
#[derive(Debug, Default)]
pub(super) struct Listing {
    requested: Vec<u64>,
    /// These came after the request was made, so its response may be out of date for them.
    next: Vec<u64>,
}

/// Finds out which recipients of a message have no master session.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) message: SharedMessage,
    pub(super) recipients: Option<Vec<Name>>,
    /// The number of outstanding responses.
    pub(super) left: usize,
    absent: Vec<Name>,
    pub(super) has_failed: bool,
}

impl Listing {
    /// Requests the list for the events that wait, if any. Returns those of the previous request.
    fn request_next(
        &mut self,
        ctx: &mut Context,
        (slot, incarnation): (SlotId, u64),
        channel: ChannelId,
    ) -> Vec<u64> {
        if let Some(&number) = self.next.first() {
            let to = To::Slot(channel.slot(ctx.settings.slot_count));
            let requester = Requester::Notice { slot, incarnation, number };
            ctx.ask(ShardRequest::Recipients { channel }, to, requester);
        }
        std::mem::replace(&mut self.requested, std::mem::take(&mut self.next))
    }
}

impl Webhook {
    /// Raises the offline event for an unstored message. It has no row, so it is sent at most once.
    pub(crate) fn tell_unstored(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        slot: SlotId,
        (message, recipients): (SharedMessage, Option<Vec<Name>>),
    ) {
        let Some(feed) = self.0.get_mut(&slot) else {
            return;
        };
        if feed.without_row.len() >= WINDOW_COUNT_MAX || ctx.routing.is_full_of_requests() {
            ctx.vars.notices_dropped += 1;
            return;
        }
        let number = WITHOUT_ROW | feed.next_without_row;
        feed.next_without_row += 1;
        let size = size_of(Some(&message), 0);
        feed.without_row.insert(number, UnderWay { number, total: 0, left: 1, size });
        self.ask_for_absent(ctx, sources, (slot, number), (message, recipients));
    }

    /// Starts looking up the recipients that have no master session.
    pub(super) fn ask_for_absent(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        (slot, number): (SlotId, u64),
        (message, recipients): (SharedMessage, Option<Vec<Name>>),
    ) {
        let slots = ctx.settings.slot_count;
        let base = message.channel.command_base();
        let channel = base.unwrap_or_else(|| message.channel.clone());
        let plan = match &recipients {
            Some(uids) => Some(Part::plan(uids.clone(), slots)),
            None if channel.kind == kind::PERSON => Some(Part::plan(pair_of(&channel.id), slots)),
            None if channel == message.channel => {
                sources.store.loaded_channel(&channel).map(|channel| channel.plan(&ctx.settings))
            }
            None => None,
        };
        let Some(feed) = self.0.get_mut(&slot) else {
            return;
        };
        let lookup = Lookup { message, recipients, left: 1, absent: Vec::new(), has_failed: false };
        let incarnation = feed.incarnation;
        feed.lookups.insert(number, lookup);
        match plan {
            Some(plan) => {
                self.ask_leaders(ctx, sources.presence, (slot, incarnation, number), &plan);
                self.on_absent(ctx, (slot, incarnation, number), Some(&[]));
            }
            None => {
                feed.size += if number < WITHOUT_ROW { UNKNOWN_SIZE } else { 0 };
                let listing = feed.listings.entry(channel.clone()).or_default();
                listing.next.push(number);
                if listing.requested.is_empty() {
                    listing.request_next(ctx, (slot, incarnation), channel);
                }
            }
        }
    }

    /// The member list of a channel has arrived; `None`: the request failed.
    fn on_recipients(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        (slot, incarnation): (SlotId, u64),
        (channel, uids): (&ChannelId, Option<&[Name]>),
    ) {
        let Some(feed) = self.feed_of(slot, incarnation) else {
            return;
        };
        let mut listing = feed.listings.swap_remove(channel).unwrap_or_default();
        let numbers = listing.request_next(ctx, (slot, incarnation), channel.clone());
        if !listing.requested.is_empty() {
            feed.listings.insert(channel.clone(), listing);
        }
        let stored = numbers.iter().filter(|number| **number < WITHOUT_ROW).count();
        feed.size = feed.size.saturating_sub(stored * UNKNOWN_SIZE);
        let (slots, inline_max) = (ctx.settings.slot_count, ctx.settings.inline_members_max);
        let plan = uids.map(|uids| Part::member_plan(uids.to_vec(), slots, inline_max));
        for event in numbers.into_iter().map(|number| (slot, incarnation, number)) {
            if let Some(plan) = &plan {
                self.ask_leaders(ctx, presence, event, plan);
            }
            self.on_absent(ctx, event, plan.as_ref().map(|_| &[][..]));
        }
    }

    fn ask_leaders(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        (slot, incarnation, number): (SlotId, u64, u64),
        plan: &[Part],
    ) {
        let Some(feed) = self.feed_of(slot, incarnation) else {
            return;
        };
        let more = 24 * Part::count(plan);
        // An event without a row cannot wait on disk.
        let unstored_size = || feed.without_row.values().map(|event| event.size).sum::<usize>();
        if number >= WITHOUT_ROW
            && more > UNKNOWN_SIZE
            && unstored_size() > ctx.settings.budget.limit(Queue::Requests)
        {
            ctx.vars.notices_dropped += 1;
            return;
        }
        let Some(lookup) = feed.lookups.get_mut(&number) else {
            return;
        };
        lookup.left += plan.len();
        let channel = lookup.message.channel.clone();
        if let Some(under_way) = feed.find(number) {
            under_way.size += more;
        }
        if number < WITHOUT_ROW {
            feed.size += more;
        }
        for part in plan {
            let is_cached = part.uids.as_set().is_some()
                && ctx.routing.is_read_by_leader(part.slot, link::FLOW_CONTROL);
            let request = if is_cached {
                ShardRequest::Online { channel: channel.clone(), part: part.clone() }
            } else {
                let uids = part.uids.to_list();
                if let Some(absent) = absent_of(ctx, presence, &uids) {
                    self.on_absent(ctx, (slot, incarnation, number), Some(&absent));
                    continue;
                }
                ShardRequest::Absent { uids }
            };
            ctx.ask(request, To::Slot(part.slot), Requester::Notice { slot, incarnation, number });
        }
    }

    /// Handles a response to a request from [`Self::find_offline`].
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        event: (SlotId, u64, u64),
        (request, response): (&ShardRequest, ShardResponse),
    ) {
        let uids = if let ShardResponse::Uids(uids) = &response { Some(&**uids) } else { None };
        match (request, uids) {
            (ShardRequest::Recipients { channel }, _) => {
                self.on_recipients(ctx, presence, (event.0, event.1), (channel, uids));
            }
            (ShardRequest::Online { part, .. }, Some(online)) => {
                let online: Set<&Name> = online.iter().collect();
                let members = part.uids.as_set().into_iter().flat_map(|set| set.iter());
                let absent: Vec<Name> =
                    members.filter(|uid| !online.contains(uid)).cloned().collect();
                self.on_absent(ctx, event, Some(&absent));
            }
            _ => self.on_absent(ctx, event, uids),
        }
    }

    /// Handles one partial result: the uids without a master session, or `None` if the request
    /// failed.
    fn on_absent(
        &mut self,
        ctx: &mut Context,
        (slot, incarnation, number): (SlotId, u64, u64),
        uids: Option<&[Name]>,
    ) {
        let Some(feed) = self.feed_of(slot, incarnation) else {
            return;
        };
        let Some(lookup) = feed.lookups.get_mut(&number) else {
            return;
        };
        match uids {
            Some(uids) => lookup.absent.extend_from_slice(uids),
            None => lookup.has_failed = true,
        }
        lookup.left = lookup.left.saturating_sub(1);
        let has_failed = lookup.has_failed && number < WITHOUT_ROW;
        if lookup.left > 0 || has_failed {
            return;
        }
        let Some(Lookup { message, mut absent, .. }) = feed.lookups.swap_remove(&number) else {
            return;
        };
        absent.retain(|uid| *uid != message.from && &**uid != SYSTEM_UID);
        if absent.is_empty() {
            ctx.local.push_back(Task::Dispatched { slot, incarnation, number });
            return;
        }
        dispatch(
            ctx,
            Dispatch {
                slot,
                incarnation,
                number,
                what: WebhookEvent::Offline { message, uids: absent },
            },
        );
    }
}

/// The uids without a master session; `None` unless this shard has their complete presence.
fn absent_of(ctx: &Context, presence: &Presence, uids: &[Name]) -> Option<Vec<Name>> {
    let mut absent = Vec::new();
    for uid in uids {
        let sessions = presence.sessions_of(ctx, uid)?;
        if !sessions.iter().any(UserSession::is_master) {
            absent.push(uid.clone());
        }
    }
    Some(absent)
}

/// Serves another leader's request for the offline users among `uids`.
pub(crate) fn on_absent_request(
    ctx: &mut Context,
    presence: &Presence,
    caller: Caller,
    uids: &[Name],
) {
    let response = match absent_of(ctx, presence, uids) {
        Some(absent) => ShardResponse::Uids(absent.into()),
        None => ShardResponse::NotLeader,
    };
    ctx.respond(caller, response);
}

/// Serves another leader's request for a channel's recipients.
pub(crate) fn on_recipients_request(
    ctx: &mut Context,
    store: &mut Store,
    (caller, request): (Caller, &Arc<ShardRequest>),
    channel_id: &ChannelId,
) {
    if !ctx.leads_now(channel_id.slot(ctx.settings.slot_count)) {
        return ctx.respond(caller, ShardResponse::NotLeader);
    }
    if let Some(channel) = store.channel(ctx, channel_id, || caller.again(request)) {
        let uids = channel.recipients();
        ctx.respond(caller, ShardResponse::Uids(uids.into()));
    }
}

/// Raises offline events for messages that a master device has not acknowledged. If its connection
/// has closed, first checks that the user has no other master session.
pub(crate) fn on_unacked(
    ctx: &mut Context,
    uid: &Name,
    mut messages: Vec<SharedMessage>,
    is_lost: bool,
) {
    messages.retain(|message| {
        ctx.tells_of(message.channel.kind) & tell::OFFLINE != 0 && message.from != *uid
    });
    if messages.is_empty() {
        return;
    }
    if !is_lost {
        return tell_offline(ctx, uid, messages);
    }
    if ctx.routing.is_full_of_requests() {
        ctx.vars.notices_dropped += u64::try_from(messages.len()).unwrap_or(u64::MAX);
        return;
    }
    let request = ShardRequest::Absent { uids: [uid.clone()].into() };
    let to = To::Slot(ctx.slot_of(uid));
    ctx.ask(request, to, Requester::Unacked { uid: uid.clone(), messages });
}

/// Raises the offline events unless the user is known to be online. A spurious event is better than
/// a missing one.
pub(crate) fn tell_unacked(
    ctx: &mut Context,
    uid: &Name,
    messages: Vec<SharedMessage>,
    response: &ShardResponse,
) {
    if matches!(response, ShardResponse::Uids(absent) if absent.is_empty()) {
        return;
    }
    tell_offline(ctx, uid, messages);
}

fn tell_offline(ctx: &mut Context, uid: &Name, messages: Vec<SharedMessage>) {
    for message in messages {
        let slot = message.channel.slot(ctx.settings.slot_count);
        let what = WebhookEvent::Offline { message, uids: vec![uid.clone()] };
        // The event has no row, so its acknowledgement is ignored.
        dispatch(ctx, Dispatch { slot, incarnation: 0, number: WITHOUT_ROW, what });
    }
}

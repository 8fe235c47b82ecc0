//! Finds the users for `msg.offline` (docs/develop/webhooks.md#msgoffline): recipients without a
//! master session.
//!
//! A channel's leader does not know who is online; only each recipient's presence owner does. So
//! the owners are queried when an event enters the window or an unstored message is delivered. The
//! result is not replicated, so a new leader queries again.

use super::{
    EventKey, InFlight, Sources, WINDOW_COUNT_MAX, WINDOW_SIZE_MAX, Webhook, dispatch, size_of,
    webhook_flag,
};
use crate::{
    memory_budget::Queue,
    model::{
        channel_info::kind,
        id::{ChannelId, Name, RaftGroupId, SYSTEM_UID, pair_of},
        message::SharedMessage,
        webhook_event::{Dispatch, TRANSIENT_BASE, WebhookEvent},
    },
    peer::envelope::{Part, ShardRequest, ShardResponse},
    shard::{
        cache::StateCache,
        context::Context,
        presence::{Presence, UserSession},
        revalidation::{FRESH_MS, Recipient},
        routing::{Caller, Destination, Incoming, Requester},
        task::Task,
    },
    util::map::Set,
};

/// The window bytes charged to an event while its recipient count is unknown.
pub(super) const UNKNOWN_SIZE: usize = WINDOW_SIZE_MAX / 16;
/// The window bytes charged to an event per recipient.
const RECIPIENT_SIZE: usize = 24;
/// The most users in one event for an unacknowledged message. Larger events omit unread counts.
const UNACKED_USERS_MAX: usize = 1_000;

/// An event of a Raft group's feed whose offline recipients are known.
#[derive(Debug)]
pub(crate) struct OfflineEvent {
    key: EventKey,
    uids: Vec<Name>,
}

/// Events that need the member list of a channel. One request is in flight at a time, because the list may be large.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) requested: Vec<u64>,
    /// These came after the request was made, so its response may be out of date for them.
    pub(super) next: Vec<u64>,
}

/// Finds out which recipients of a message have no master session.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) message: SharedMessage,
    /// When the message was applied or read from storage (`Now::mono_ms`).
    pub(super) copied_ms: u64,
    pub(super) recipients: Option<Vec<Name>>,
    /// The number of outstanding [`PartialResult`]s.
    pub(super) left: usize,
    offline: Vec<Name>,
    pub(super) has_failed: bool,
}

/// One of the results that a [`Lookup`] waits for.
#[derive(Clone, Copy)]
enum PartialResult<'a> {
    /// All queries have been started. Until then, early responses must not complete the lookup.
    AllQueried,
    /// The uids without a master session among those of one query.
    Offline(&'a [Name]),
    /// A query, or the request for the member list, has failed.
    Failed,
}

impl Lookup {
    pub(super) fn new(
        message: SharedMessage,
        copied_ms: u64,
        recipients: Option<Vec<Name>>,
    ) -> Self {
        Self { message, copied_ms, recipients, left: 1, offline: Vec::new(), has_failed: false }
    }
}

impl Listing {
    /// Requests the list for the events that wait, if any. Returns those of the previous request.
    fn request_next(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        incarnation: u64,
        channel: ChannelId,
    ) -> Vec<u64> {
        if let Some(&number) = self.next.first() {
            let to = Destination::RaftGroup(channel.raft_group(ctx.settings.raft_group_count));
            let requester = Requester::Webhook { raft_group, incarnation, number };
            ctx.request(ShardRequest::Recipients { channel }, to, requester);
        }
        std::mem::replace(&mut self.requested, std::mem::take(&mut self.next))
    }
}

impl Webhook {
    /// Raises the offline event for an unstored message. It has no row, so it is sent at most once.
    pub(crate) fn on_unstored(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
        message: SharedMessage,
        recipients: Option<Vec<Name>>,
    ) {
        let Some(feed) = self.0.get_mut(&raft_group) else {
            return;
        };
        if feed.without_row.len() >= WINDOW_COUNT_MAX || ctx.routing.is_request_queue_full() {
            ctx.metrics.webhooks_dropped += 1;
            return;
        }
        let number = TRANSIENT_BASE | feed.next_without_row;
        feed.next_without_row += 1;
        let size = size_of(Some(&message), 0);
        feed.without_row
            .insert(number, InFlight { number, total: 0, left: 1, size, recipients_size: 0 });
        let lookup = Lookup::new(message, ctx.now.mono_ms, recipients);
        self.find_offline(ctx, sources, raft_group, number, lookup);
    }

    /// Starts looking up the recipients that have no master session.
    pub(super) fn find_offline(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
        number: u64,
        lookup: Lookup,
    ) {
        let message = &lookup.message;
        let group_count = ctx.settings.raft_group_count;
        let base = message.channel.command_base();
        let channel = base.unwrap_or_else(|| message.channel.clone());
        let plan = match &lookup.recipients {
            Some(uids) => Some(Part::plan(uids.clone(), group_count)),
            None if channel.kind == kind::PERSON => {
                Some(Part::plan(pair_of(&channel.id), group_count))
            }
            None if channel == message.channel => {
                sources.cache.loaded_channel(&channel).map(|channel| channel.plan(&ctx.settings))
            }
            None => None,
        };
        let Some(feed) = self.0.get_mut(&raft_group) else {
            return;
        };
        let incarnation = feed.incarnation;
        feed.lookups.insert(number, lookup);
        match plan {
            Some(plan) => {
                let key = EventKey { raft_group, incarnation, number };
                self.query_presence(ctx, sources.presence, key, &plan);
                self.on_offline_result(ctx, key, PartialResult::AllQueried);
            }
            None => {
                if number < TRANSIENT_BASE {
                    feed.size += UNKNOWN_SIZE;
                }
                let listing = feed.listings.entry(channel.clone()).or_default();
                listing.next.push(number);
                if listing.requested.is_empty() {
                    listing.request_next(ctx, raft_group, incarnation, channel);
                }
            }
        }
    }

    /// The member list of a channel has arrived; `None`: the request failed.
    fn on_recipients(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        raft_group: RaftGroupId,
        incarnation: u64,
        channel: &ChannelId,
        uids: Option<&[Name]>,
    ) {
        let Some(feed) = self.feed_of(raft_group, incarnation) else {
            return;
        };
        let mut listing = feed.listings.swap_remove(channel).unwrap_or_default();
        let numbers = listing.request_next(ctx, raft_group, incarnation, channel.clone());
        if !listing.requested.is_empty() {
            feed.listings.insert(channel.clone(), listing);
        }
        let stored = numbers.iter().filter(|number| **number < TRANSIENT_BASE).count();
        feed.size = feed.size.saturating_sub(stored * UNKNOWN_SIZE);
        let (group_count, inline_max) =
            (ctx.settings.raft_group_count, ctx.settings.inline_members_max);
        let plan = uids.map(|uids| Part::member_plan(uids.to_vec(), group_count, inline_max));
        for number in numbers {
            let key = EventKey { raft_group, incarnation, number };
            if let Some(plan) = &plan {
                self.query_presence(ctx, presence, key, plan);
                self.on_offline_result(ctx, key, PartialResult::AllQueried);
            } else {
                self.on_offline_result(ctx, key, PartialResult::Failed);
            }
        }
    }

    fn query_presence(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        key: EventKey,
        plan: &[Part],
    ) {
        let EventKey { raft_group, incarnation, number } = key;
        let Some(feed) = self.feed_of(raft_group, incarnation) else {
            return;
        };
        let more = RECIPIENT_SIZE * Part::count(plan);
        // An event without a row cannot wait on disk.
        let unstored_size = || feed.without_row.values().map(|event| event.size).sum::<usize>();
        if number >= TRANSIENT_BASE
            && more > UNKNOWN_SIZE
            && unstored_size() > ctx.settings.budget.limit(Queue::Requests)
        {
            ctx.metrics.webhooks_dropped += 1;
            return;
        }
        let Some(lookup) = feed.lookups.get_mut(&number) else {
            return;
        };
        lookup.left += plan.len();
        let channel = lookup.message.channel.clone();
        if let Some(in_flight) = feed.find(number) {
            in_flight.size += more;
            in_flight.recipients_size += more;
        }
        if number < TRANSIENT_BASE {
            feed.size += more;
        }
        for part in plan {
            let request = if part.uids.as_set().is_some() {
                ShardRequest::Online { channel: channel.clone(), part: part.clone() }
            } else {
                let uids = part.uids.to_list();
                if let Some(offline) = offline_among(ctx, presence, &uids) {
                    self.on_offline_result(ctx, key, PartialResult::Offline(&offline));
                    continue;
                }
                ShardRequest::Offline { uids }
            };
            ctx.request(
                request,
                Destination::RaftGroup(part.raft_group),
                Requester::Webhook { raft_group, incarnation, number },
            );
        }
    }

    /// Handles a response to a request from [`Self::find_offline`].
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        key: EventKey,
        request: &ShardRequest,
        response: ShardResponse,
    ) {
        let uids = if let ShardResponse::Uids(uids) = &response { Some(&**uids) } else { None };
        match (request, uids) {
            (ShardRequest::Recipients { channel }, _) => {
                self.on_recipients(ctx, presence, key.raft_group, key.incarnation, channel, uids);
            }
            (ShardRequest::Online { part, .. }, Some(online)) => {
                let online: Set<&Name> = online.iter().collect();
                let members = part.uids.as_set().into_iter().flat_map(|set| set.iter());
                let offline: Vec<Name> =
                    members.filter(|uid| !online.contains(uid)).cloned().collect();
                self.on_offline_result(ctx, key, PartialResult::Offline(&offline));
            }
            (_, Some(offline)) => self.on_offline_result(ctx, key, PartialResult::Offline(offline)),
            (_, None) => self.on_offline_result(ctx, key, PartialResult::Failed),
        }
    }

    /// Finishes the event after its last result. If a query has failed, a stored event stays for a
    /// retry.
    fn on_offline_result(&mut self, ctx: &mut Context, key: EventKey, result: PartialResult<'_>) {
        let EventKey { raft_group, incarnation, number } = key;
        let Some(feed) = self.feed_of(raft_group, incarnation) else {
            return;
        };
        let Some(lookup) = feed.lookups.get_mut(&number) else {
            return;
        };
        match result {
            PartialResult::AllQueried => {}
            PartialResult::Offline(uids) => lookup.offline.extend_from_slice(uids),
            PartialResult::Failed => lookup.has_failed = true,
        }
        lookup.left = lookup.left.saturating_sub(1);
        let has_failed = lookup.has_failed && number < TRANSIENT_BASE;
        if lookup.left > 0 || has_failed {
            return;
        }
        let Some(lookup) = feed.lookups.swap_remove(&number) else {
            return;
        };
        let Lookup { message, copied_ms, offline: mut uids, .. } = lookup;
        uids.retain(|uid| *uid != message.from && &**uid != SYSTEM_UID);
        let event = OfflineEvent { key, uids };
        if event.uids.is_empty() {
            event.finish(ctx, None);
        } else if message.is_stored() && copied_ms + FRESH_MS <= ctx.now.mono_ms {
            ctx.revalidate(&message, Recipient::Event(Box::new(event)));
        } else {
            event.finish(ctx, Some(message));
        }
    }

    /// Finishes an event after revalidation, unless another leader has taken it over.
    pub(crate) fn finish_offline(
        &mut self,
        ctx: &mut Context,
        event: OfflineEvent,
        message: Option<&SharedMessage>,
    ) {
        if self.feed_of(event.key.raft_group, event.key.incarnation).is_some() {
            event.finish(ctx, message.cloned());
        }
    }
}

impl OfflineEvent {
    /// Dispatches the event. Without a message, completes it with nothing to send.
    fn finish(self, ctx: &mut Context, message: Option<SharedMessage>) {
        let Self { key: EventKey { raft_group, incarnation, number }, uids } = self;
        let Some(message) = message else {
            return ctx.tasks.push_back(Task::Dispatched { raft_group, incarnation, number });
        };
        let event = WebhookEvent::Offline { message, uids };
        dispatch(ctx, Dispatch { raft_group, incarnation, number, event });
    }
}

/// The uids without a master session; `None` unless this shard has their complete presence.
fn offline_among(ctx: &Context, presence: &Presence, uids: &[Name]) -> Option<Vec<Name>> {
    let mut offline = Vec::new();
    for uid in uids {
        let sessions = presence.sessions_of(ctx, uid)?;
        if !sessions.iter().any(UserSession::is_master) {
            offline.push(uid.clone());
        }
    }
    Some(offline)
}

/// Serves another leader's request for the offline users among `uids`.
pub(crate) fn on_offline_request(
    ctx: &mut Context,
    presence: &Presence,
    caller: Caller,
    uids: &[Name],
) {
    let response = match offline_among(ctx, presence, uids) {
        Some(offline) => ShardResponse::Uids(offline.into()),
        None => ShardResponse::NotLeader,
    };
    ctx.respond(caller, response);
}

/// Serves another leader's request for a channel's recipients.
pub(crate) fn on_recipients_request(
    ctx: &mut Context,
    cache: &mut StateCache,
    incoming: Incoming<'_>,
    channel_id: &ChannelId,
) {
    let Incoming { caller, request } = incoming;
    if !ctx.has_lease(channel_id.raft_group(ctx.settings.raft_group_count)) {
        return ctx.respond(caller, ShardResponse::NotLeader);
    }
    if let Some(channel) = cache.channel(ctx, channel_id, || caller.replay(request)) {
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
        ctx.event_mask_of(&message.channel) & webhook_flag::OFFLINE != 0 && message.from != *uid
    });
    if messages.is_empty() {
        return;
    }
    if !is_lost {
        return revalidate_unacked(ctx, uid, &messages);
    }
    if ctx.routing.is_request_queue_full() {
        ctx.metrics.webhooks_dropped += u64::try_from(messages.len()).unwrap_or(u64::MAX);
        return;
    }
    let request = ShardRequest::Offline { uids: [uid.clone()].into() };
    let to = Destination::RaftGroup(ctx.raft_group_of(uid));
    ctx.request(request, to, Requester::Unacked { uid: uid.clone(), messages });
}

/// Raises the offline events unless the user is known to be online. A spurious event is better than
/// a missing one.
pub(crate) fn on_offline_checked(
    ctx: &mut Context,
    uid: &Name,
    messages: &[SharedMessage],
    response: &ShardResponse,
) {
    if matches!(response, ShardResponse::Uids(offline) if offline.is_empty()) {
        return;
    }
    revalidate_unacked(ctx, uid, messages);
}

/// Under overload, an event with outdated content is better than a missing one.
fn revalidate_unacked(ctx: &mut Context, uid: &Name, messages: &[SharedMessage]) {
    for message in messages {
        if !ctx.memory.revalidation.is_full() {
            ctx.revalidate(message, Recipient::User(uid.clone()));
        } else if !ctx.shows_removal(message) {
            dispatch_unacked(ctx, message, std::slice::from_ref(uid));
        }
    }
}

/// Dispatches the offline events for a message that these users did not acknowledge.
pub(crate) fn dispatch_unacked(ctx: &mut Context, message: &SharedMessage, uids: &[Name]) {
    let raft_group = message.channel.raft_group(ctx.settings.raft_group_count);
    for uids in uids.chunks(ctx.settings.capped(UNACKED_USERS_MAX)) {
        let event = WebhookEvent::Offline { message: message.clone(), uids: uids.to_vec() };
        // The event has no row, so its acknowledgement is ignored.
        dispatch(ctx, Dispatch { raft_group, incarnation: 0, number: TRANSIENT_BASE, event });
    }
}

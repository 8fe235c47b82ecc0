//! The leader's side: the shards that watch each room, and the events that they are sent.

mod admission;

use std::{cmp::Reverse, sync::Arc};

use super::{backlog::Backlog, budget::admits_viewers};
use crate::{
    model::{
        channel_info::List,
        id::{ChannelId, Name, NodeId, RaftGroupId, SessionAddr, ShardAddr, ShardId},
        message::SharedMessage,
        room::{BACKLOG_MAX, LIST_COUNT_MAX, Room, RoomViewers},
        row::{Read, Rows},
    },
    peer::envelope::{
        BatchContent, Envelope, EventPosition, JoinBatch, RoomBatch, RoomEvent, RoomWatch,
    },
    protocol::room::is_command,
    shard::{
        cache::{Channel, ReadPurpose, StateCache},
        context::Context,
        delivery::Delivery,
        flow::ROOM_RECIPIENTS,
        task::{Completion, Eviction, Task},
    },
    util::map::{Map, shrink_if_sparse},
};

/// A subscription ends if it is not renewed for this long. Usually its shard ends it sooner.
const SUBSCRIPTION_MS: u64 = 30_000;
/// Its viewers count only this long after a renewal, in case the watch that ended it was lost.
const COUNTED_MS: u64 = 3_000;
/// The uid bytes per event, which keeps events far below the link limit.
const UIDS_SIZE_MAX: usize = 256 << 10;

/// The other components that answer a watch.
pub(crate) struct Sources<'a> {
    pub(crate) cache: &'a mut StateCache,
    pub(crate) delivery: &'a mut Delivery,
    pub(crate) is_system: &'a dyn Fn(&str) -> bool,
}

/// The watched rooms that this shard leads.
#[derive(Debug, Default)]
pub(crate) struct Audiences {
    rooms: Map<ChannelId, Audience>,
    last_event: u64,
}

#[derive(Debug)]
struct Audience {
    subscribers: Map<ShardAddr, Subscriber>,
    backlog: Backlog,
    /// Until the backlog is loaded: the number of its read, and the watches that wait for it.
    loading: Option<(u64, Map<ShardAddr, Box<RoomWatch>>)>,
    /// The last [`RoomEvent::Count`].
    published_count: u32,
}

#[derive(Debug)]
struct Subscriber {
    feed: u64,
    viewers: u32,
    renewed_ms: u64,
    /// Whether the shard's copy of the backlog is current.
    has_backlog: bool,
    /// The joins that wait for their users' views, and the number of that read.
    reading: Option<(u64, JoinBatch)>,
}

impl Audience {
    /// Its approximate bytes, without the backlog.
    fn size(&self) -> usize {
        let loading = self.loading.iter().flat_map(|(_, watches)| watches.values());
        let reading =
            self.subscribers.values().filter_map(|known| Some(&known.reading.as_ref()?.1));
        let batches = loading.filter_map(|watch| watch.joins.as_ref()).chain(reading);
        let joiners = batches.flat_map(|batch| &batch.joiners);
        size_of::<(ChannelId, Self)>()
            + size_of::<(ShardAddr, Subscriber)>() * self.subscribers.capacity()
            + joiners
                .map(|one| size_of_val(one) + one.uid.len() + one.ticket.0.len())
                .sum::<usize>()
    }

    /// The backlog above `seq`. Viewers may not send commands, so an edit must not turn their
    /// messages into one.
    fn replay(
        &self,
        ctx: &Context,
        (channel, seq): (&Channel, u64),
        is_system: &dyn Fn(&str) -> bool,
    ) -> Vec<SharedMessage> {
        let after = seq.max(channel.history().floor);
        let mut messages = self.backlog.after(after, ctx.change_time().quorum_ms);
        messages.retain(|message| {
            message.version() == 0
                || channel.has(List::Members, &message.from)
                || is_system(&message.from)
                || !is_command(&message.payload)
        });
        messages
    }

    fn viewer_count(&self, ctx: &Context) -> u32 {
        let reachable = self.subscribers.iter().filter(|(at, subscriber)| {
            ctx.routing.is_up(at.node) && subscriber.renewed_ms + COUNTED_MS > ctx.now.mono_ms
        });
        reachable.fold(0, |sum, (_, subscriber)| sum.saturating_add(subscriber.viewers))
    }
}

/// Sends a room's events in order.
struct Publisher<'a> {
    ctx: &'a mut Context,
    delivery: &'a mut Delivery,
    last_event: &'a mut u64,
    channel: &'a ChannelId,
    /// The receiving shards, by node.
    targets: Map<NodeId, Vec<ShardId>>,
    completion: Completion,
}

impl<'a> Publisher<'a> {
    fn new(
        (ctx, delivery, last_event): (&'a mut Context, &'a mut Delivery, &'a mut u64),
        channel: &'a ChannelId,
        shards: impl IntoIterator<Item = ShardAddr>,
    ) -> Self {
        let mut targets: Map<NodeId, Vec<ShardId>> = Map::default();
        for ShardAddr { node, shard } in shards {
            targets.entry(node).or_default().push(shard);
        }
        Self { ctx, delivery, last_event, channel, targets, completion: Completion::None }
    }

    /// Sends one batch per node, to the shard that this Raft group's link leads to.
    fn send(&mut self, event: RoomEvent) {
        let Self { ctx, channel, .. } = self;
        let raft_group = ctx.raft_group_of(&channel.id);
        *self.last_event += 1;
        let position =
            EventPosition { term: ctx.routing.term_of(raft_group), number: *self.last_event };
        let event = Arc::new(event);
        for (&node, shards) in &self.targets {
            let peer = ctx.routing.peer(node);
            let shard_count = peer.map_or(ctx.settings.shard_count, |peer| peer.shard_count);
            let to = ShardAddr { node, shard: ShardId::of(raft_group, shard_count) };
            let (channel, shards, event) = (channel.clone(), shards.clone(), event.clone());
            let batch = Box::new(RoomBatch { channel, position, shards, event });
            self.delivery.send_batch(ctx, to, BatchContent::Room(batch), self.completion);
        }
    }

    fn send_kick(&mut self, kick_count: u64, uids: Vec<Name>) {
        let mut chunks = chunks(uids).into_iter().peekable();
        while let Some(uids) = chunks.next() {
            let kick_count = if chunks.peek().is_some() { 0 } else { kick_count };
            self.send(RoomEvent::Kicked { kick_count, uids });
        }
    }

    fn send_members(&mut self, is_reset: bool, added: Vec<Name>, removed: Vec<Name>) {
        for removed in chunks(removed) {
            self.send(RoomEvent::Members { is_reset: false, added: Vec::new(), removed });
        }
        let mut chunks = chunks(added);
        if is_reset && chunks.is_empty() {
            chunks.push(Vec::new());
        }
        for (index, added) in chunks.into_iter().enumerate() {
            let is_reset = is_reset && index == 0;
            self.send(RoomEvent::Members { is_reset, added, removed: Vec::new() });
        }
    }

    /// Brings viewers that joined under an earlier subscription up to date.
    fn catch_up(
        &mut self,
        watch: &RoomWatch,
        (channel, room): (&Channel, &Room),
        missed: Vec<SharedMessage>,
    ) {
        if watch.kick_count < room.kick_count {
            self.send_kick(room.kick_count, room.kicked_after(watch.kick_count));
        }
        let members = channel.list(List::Members).into_iter().flat_map(Map::keys);
        self.send_members(true, members.cloned().collect(), Vec::new());
        for message in missed {
            self.send(RoomEvent::Message { message, sender: None, is_skippable: false });
        }
        if channel.info().disband {
            self.send(RoomEvent::Closed);
        }
    }
}

fn chunks(uids: Vec<Name>) -> Vec<Vec<Name>> {
    let (mut chunks, mut size) = (Vec::<Vec<Name>>::new(), UIDS_SIZE_MAX);
    for uid in uids {
        if size >= UIDS_SIZE_MAX {
            chunks.push(Vec::new());
            size = 0;
        }
        size += size_of::<Name>() + uid.len();
        chunks.last_mut().into_iter().for_each(|chunk| chunk.push(uid.clone()));
    }
    chunks
}

/// A message for the viewers of a room.
pub(crate) struct RoomMessage {
    pub(crate) message: SharedMessage,
    /// The session that sent it, if any.
    pub(crate) sender: Option<SessionAddr>,
    /// Whether viewers that are behind may miss it.
    pub(crate) is_skippable: bool,
}

impl Audiences {
    pub(super) fn is_empty(&self) -> bool {
        self.rooms.is_empty()
    }

    pub(super) fn size(&self) -> usize {
        self.rooms.iter().map(|(channel, audience)| channel.id.len() + audience.size()).sum()
    }

    pub(super) fn backlogs(&self) -> impl Iterator<Item = &Backlog> {
        self.rooms.values().map(|audience| &audience.backlog)
    }

    pub(super) fn backlogs_mut(&mut self) -> impl Iterator<Item = &mut Backlog> {
        self.rooms.values_mut().map(|audience| &mut audience.backlog)
    }

    pub(crate) fn viewer_count(&self, ctx: &Context, channel: &ChannelId) -> u32 {
        self.rooms.get(channel).map_or(0, |audience| audience.viewer_count(ctx))
    }

    /// A Raft group's rooms with the most viewers.
    pub(crate) fn list(&self, ctx: &Context, raft_group: RaftGroupId) -> Vec<RoomViewers> {
        let rooms = self.rooms.iter().filter(|(id, _)| ctx.raft_group_of(&id.id) == raft_group);
        let mut list: Vec<RoomViewers> = rooms
            .map(|(id, audience)| RoomViewers {
                room: id.id.clone(),
                viewers: audience.viewer_count(ctx),
            })
            .filter(|room| room.viewers > 0)
            .collect();
        list.sort_by_key(|room| Reverse(room.viewers));
        list.truncate(LIST_COUNT_MAX);
        list
    }

    pub(crate) fn on_watch(
        &mut self,
        ctx: &mut Context,
        Sources { cache, delivery, is_system }: Sources<'_>,
        watch: Box<RoomWatch>,
    ) {
        let (from, id) = (watch.from, watch.channel.clone());
        let is_subscribed = self.renew(ctx, &watch);
        if watch.joins.is_none() && (is_subscribed || watch.viewers == 0) {
            return;
        }
        let raft_group = ctx.raft_group_of(&id.id);
        if !ctx.is_presence_owner(raft_group) || !ctx.has_lease(raft_group) {
            return ctx.send_leader_hint(raft_group, from);
        }
        // Batches for a dead node are dropped, so its subscription would start with a gap.
        if !ctx.routing.is_up(from.node) {
            return;
        }
        let replay = || Task::Envelope(Envelope::RoomWatch(watch.clone()));
        let Some(channel) = cache.channel(ctx, &id, replay) else { return };
        let mut publisher = Publisher::new((ctx, delivery, &mut self.last_event), &id, [from]);
        let Some(room) = channel.room.as_deref() else {
            // This shard missed the closing of a room that has since been erased.
            if watch.viewers > 0 {
                publisher.send(RoomEvent::Closed);
            }
            if let Some(JoinBatch { number, .. }) = watch.joins {
                publisher.send(RoomEvent::Joined { number, verdicts: None, backlog: 0 });
            }
            return;
        };
        let Some(audience) = self.rooms.get_mut(&id) else {
            // Viewers that joined under another leader are served regardless. Others time out.
            if watch.viewers > 0 || admits_viewers(&ctx.memory) {
                self.load_backlog(ctx, cache, watch);
            }
            return;
        };
        if let Some((_, waiting)) = &mut audience.loading {
            waiting.insert(from, watch);
            return;
        }
        if !is_subscribed {
            let (feed, viewers, renewed_ms) =
                (watch.feed, watch.viewers, publisher.ctx.now.mono_ms);
            let subscriber =
                Subscriber { feed, viewers, renewed_ms, has_backlog: false, reading: None };
            audience.subscribers.insert(from, subscriber);
            if viewers > 0 {
                let missed = audience.replay(publisher.ctx, (channel, watch.last_seq), is_system);
                publisher.catch_up(&watch, (channel, room), missed);
            }
            let (kick_count, last_seq) = (room.kick_count, channel.last_seq);
            publisher.send(RoomEvent::Subscribed { kick_count, last_seq });
            // A new leader's count is incomplete until the other shards have subscribed.
            if audience.published_count > 0 {
                publisher.send(RoomEvent::Count(audience.published_count));
            }
        }
        if let Some(batch) = watch.joins {
            self.on_joins(ctx, Sources { cache, delivery, is_system }, &id, from, batch);
        }
    }

    /// Updates or ends an existing subscription. Returns whether there was one.
    fn renew(&mut self, ctx: &Context, watch: &RoomWatch) -> bool {
        let Some(Audience { subscribers, .. }) = self.rooms.get_mut(&watch.channel) else {
            return false;
        };
        let Some(subscriber) = subscribers.get_mut(&watch.from).filter(|s| s.feed == watch.feed)
        else {
            return false;
        };
        (subscriber.viewers, subscriber.renewed_ms) = (watch.viewers, ctx.now.mono_ms);
        if watch.viewers == 0 && watch.joins.is_none() {
            subscribers.swap_remove(&watch.from);
        }
        true
    }

    fn load_backlog(&mut self, ctx: &mut Context, cache: &mut StateCache, watch: Box<RoomWatch>) {
        let (channel, number) = (watch.channel.clone(), ctx.next_number());
        let loading = Some((number, [(watch.from, watch)].into_iter().collect()));
        let (subscribers, backlog) = (Map::default(), Backlog::new(&ctx.memory));
        self.rooms.insert(
            channel.clone(),
            Audience { subscribers, backlog, loading, published_count: 0 },
        );
        let raft_group = ctx.raft_group_of(&channel.id);
        let purpose = ReadPurpose::RoomBacklog(channel.clone(), number);
        let count_max = BACKLOG_MAX.into();
        let read =
            Read::Messages { channel, first: 1, last: u64::MAX, count_max, from_start: false };
        cache.read(ctx, raft_group, read, purpose);
    }

    /// If the read failed, the shards' next watches start another.
    pub(crate) fn on_backlog(&mut self, ctx: &mut Context, id: &ChannelId, read: u64, rows: Rows) {
        let Some(audience) = self.rooms.get_mut(id) else { return };
        let Some((_, waiting)) = audience.loading.take_if(|(number, _)| *number == read) else {
            return;
        };
        let Rows::Messages(messages) = rows else {
            self.rooms.swap_remove(id);
            return;
        };
        audience.backlog.extend(&ctx.memory, messages);
        let watches = waiting.into_values().map(Envelope::RoomWatch);
        ctx.tasks.extend(watches.map(Task::Envelope));
    }

    /// Runs `send` with a publisher for all of a room's subscribers, if it is watched.
    fn publish(
        &mut self,
        ctx: &mut Context,
        delivery: &mut Delivery,
        channel: &ChannelId,
        completion: Completion,
        send: impl FnOnce(&mut Publisher<'_>),
    ) {
        if let Some(audience) = self.rooms.get(channel) {
            let shards = audience.subscribers.keys().copied();
            let publisher = Publisher::new((ctx, delivery, &mut self.last_event), channel, shards);
            send(&mut Publisher { completion, ..publisher });
        }
    }

    /// The message occupies its channel's window until every shard has received it or, unless it is
    /// skippable, has written it.
    pub(crate) fn on_message(
        &mut self,
        ctx: &mut Context,
        delivery: &mut Delivery,
        room: &ChannelId,
        parent: Completion,
        message: RoomMessage,
    ) {
        let RoomMessage { message, sender, is_skippable } = message;
        let Some(audience) = self.rooms.get_mut(room) else { return };
        if message.is_stored() && message.channel == *room {
            audience.backlog.insert(&ctx.memory, message.clone());
        }
        let completion = delivery.completions.enter_window(ctx, &message, ROOM_RECIPIENTS, parent);
        let event = RoomEvent::Message { message, sender, is_skippable };
        self.publish(ctx, delivery, room, completion, |publisher| publisher.send(event));
        delivery.completions.release(ctx, completion);
    }

    pub(crate) fn on_revised(
        &mut self,
        ctx: &Context,
        room: &ChannelId,
        messages: Vec<SharedMessage>,
    ) {
        if let Some(audience) = self.rooms.get_mut(room) {
            audience.backlog.extend(&ctx.memory, messages);
            audience.subscribers.values_mut().for_each(|subscriber| subscriber.has_backlog = false);
        }
    }

    pub(crate) fn on_members_changed(
        &mut self,
        ctx: &mut Context,
        delivery: &mut Delivery,
        room: &ChannelId,
        added: Vec<Name>,
        removed: Vec<Name>,
    ) {
        let send = |publisher: &mut Publisher<'_>| publisher.send_members(false, added, removed);
        self.publish(ctx, delivery, room, Completion::None, send);
    }

    pub(crate) fn evict(
        &mut self,
        ctx: &mut Context,
        delivery: &mut Delivery,
        room: &ChannelId,
        completion: Completion,
        eviction: Eviction,
    ) {
        self.publish(ctx, delivery, room, completion, |publisher| match eviction {
            Eviction::Kick { kick_count, uids } => publisher.send_kick(kick_count, uids),
            Eviction::Close => publisher.send(RoomEvent::Closed),
        });
    }

    /// Expires subscriptions and publishes the counts that have changed.
    pub(super) fn tick(&mut self, ctx: &mut Context, delivery: &mut Delivery) {
        let now_ms = ctx.now.mono_ms;
        self.rooms.retain(|channel, audience| {
            audience.subscribers.retain(|_, known| known.renewed_ms + SUBSCRIPTION_MS > now_ms);
            let count = audience.viewer_count(ctx);
            if std::mem::replace(&mut audience.published_count, count) != count {
                let (parts, shards) = (
                    (&mut *ctx, &mut *delivery, &mut self.last_event),
                    audience.subscribers.keys(),
                );
                Publisher::new(parts, channel, shards.copied()).send(RoomEvent::Count(count));
            }
            audience.loading.is_some() || !audience.subscribers.is_empty()
        });
        shrink_if_sparse(&mut self.rooms);
    }

    /// Shards subscribe again in each term.
    pub(crate) fn forget_raft_group(&mut self, ctx: &Context, raft_group: RaftGroupId) {
        self.rooms.retain(|channel, _| ctx.raft_group_of(&channel.id) != raft_group);
    }

    /// Must accompany dropping the batches for a node.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        for audience in self.rooms.values_mut() {
            audience.subscribers.retain(|at, _| at.node != node);
        }
    }
}

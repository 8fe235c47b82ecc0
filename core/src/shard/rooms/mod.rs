//! Rooms: delivery to viewers, who are held in memory on their own shards (decision 0027).
//!
//! ```text
//! viewer's shard ──RoomWatch: count, joins──► room's leader
//!       ▲                                          │ RoomBatch: one per node
//!       └────────── one shard of its node ◄────────┘
//! ```
//! The leader knows shards, not viewers. All its events travel as delivery batches, so a shard sees
//! joins, messages, member changes and kicks in the leader's order.

mod audience;
mod backlog;
mod budget;
mod fan_out;
mod feed;
mod invariants;
mod join_rate;
mod joins;
mod viewers;

use std::{cmp::Reverse, collections::BinaryHeap};

pub(crate) use self::audience::{RoomMessage, Sources};
use self::{
    audience::Audiences,
    fan_out::Output,
    feed::Feed,
    joins::{Connections, is_never_room, pass_through, reject_busy},
};
use super::{
    context::Context,
    delivery::Delivery,
    memory::Memory,
    schedule::Status,
    session::Sessions,
    task::{Completion, ViewerRequest},
};
use crate::{
    effect::Lag,
    model::{
        demo,
        id::{ChannelId, ConnId, Name, RaftGroupId, ShardAddr},
    },
    peer::envelope::{BatchContent, RoomBatch},
    util::map::{Map, Set, shrink_if_sparse},
};

/// The interval between renewals, count updates and timeout checks.
const TICK_MS: u64 = 250;
/// The work of one turn, as for other fan-out (`delivery/pushes.rs`).
const STEP_COST: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Rooms {
    pub(crate) audiences: Audiences,
    /// By room ID.
    feeds: Map<Name, Feed>,
    connections: Connections,
    pub(crate) lagging: Map<ConnId, Lag>,
    /// The feeds with output, by due time and then in turns. An entry is stale unless it matches
    /// [`Feed::scheduled_ms`].
    schedule: BinaryHeap<Reverse<(u64, u64, Name)>>,
    last_turn: u64,
    /// The feeds that have changed in this turn.
    touched: Set<Name>,
    next_tick_ms: u64,
}

/// The other components that rooms use.
pub(crate) struct Parts<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut Delivery,
}

fn output<'a>(parts: Parts<'a>, lagging: &'a Map<ConnId, Lag>) -> Output<'a> {
    let Parts { ctx, sessions, delivery } = parts;
    Output { ctx, sessions, completions: &mut delivery.completions, lagging }
}

impl Rooms {
    /// Joined connections, counted once per room.
    pub(crate) fn viewer_count(&self) -> usize {
        self.feeds.values().map(|feed| feed.fan_out.viewers.len()).sum()
    }

    /// Every feed is charged to the budget until it is removed.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.connections.is_empty() || !self.audiences.is_empty()
    }

    /// Removes an idle feed of a channel that is not known to be a room. Kept until the next tick,
    /// one connection's requests to many such channels would use up the budget for viewers.
    fn release(&mut self, memory: &Memory, room: &Name) {
        if self.feeds.get(room).is_some_and(|feed| !feed.is_room && feed.is_unused())
            && let Some(feed) = self.feeds.swap_remove(room)
        {
            self.connections.memory.subtract(memory, feed.size());
            self.touched.swap_remove(room);
        }
    }

    #[inline]
    pub(crate) fn report(&self, ctx: &Context, status: &mut Status) {
        let Self {
            audiences: _,
            feeds: _,
            connections,
            lagging: _,
            schedule: _,
            last_turn: _,
            touched,
            next_tick_ms,
        } = self;
        // Feeds that changed after `step` ran.
        status.has_work |= !touched.is_empty();
        match self.write_due_ms() {
            Some(due_ms) if due_ms <= ctx.now.mono_ms => status.has_output = true,
            due_ms => status.wake_at(due_ms),
        }
        status.wake_at(self.is_active().then_some(*next_tick_ms));
        status.delays_shutdown_if(|| connections.has_waiting());
    }

    pub(crate) fn on_request(
        &mut self,
        parts: Parts<'_>,
        channel: ChannelId,
        request: ViewerRequest,
    ) {
        let Parts { ctx, sessions, delivery } = parts;
        let out = &mut output(Parts { ctx, sessions, delivery }, &self.lagging);
        let is_new = !self.feeds.contains_key(&channel.id);
        let is_send = matches!(request, ViewerRequest::Send(..));
        // Decided here, so that the response does not reveal whether the room exists.
        let uid = out.sessions.uid_of(request.conn());
        let is_hidden = uid.is_some_and(|uid| !demo::may_reach(uid, &channel));
        if is_hidden || is_never_room(out.ctx, &channel) || (is_send && is_new) {
            return pass_through(out, &channel, request);
        }
        if is_new
            && !budget::admits_viewers(&out.ctx.memory)
            && let ViewerRequest::Intent { conn, reply, .. } = request
        {
            return reject_busy(out, conn, &channel, reply);
        }
        let room = channel.id.clone();
        self.touched.insert(room.clone());
        let feed = self.feeds.entry(room.clone()).or_insert_with(|| {
            let feed = Feed::new(out.ctx, channel);
            self.connections.memory.add(&out.ctx.memory, feed.size());
            feed
        });
        feed.on_request(out, &mut self.connections, request);
        self.release(&ctx.memory, &room);
    }

    pub(crate) fn on_disconnected(&mut self, conn: ConnId) {
        self.lagging.swap_remove(&conn);
        for room in self.connections.watched.take(conn) {
            if let Some(feed) = self.feeds.get_mut(&room) {
                feed.fan_out.remove(conn);
            }
        }
    }

    pub(crate) fn on_backlogged(&mut self, sessions: &Sessions, conn: ConnId, lag: Option<Lag>) {
        if let Some(lag) = lag.filter(|_| sessions.uid_of(conn).is_some()) {
            self.lagging.insert(conn, lag);
        } else {
            self.lagging.swap_remove(&conn);
        }
    }

    /// Passes a leader's event on to the other shards that it names, and applies it here if named.
    pub(crate) fn on_batch(&mut self, parts: Parts<'_>, batch: &RoomBatch, completion: Completion) {
        let Parts { ctx, sessions, delivery } = parts;
        let (me, shard_count) = (ctx.me(), ctx.settings.shard_count);
        for &shard in batch.shards.iter().filter(|id| **id != me.shard && id.0 < shard_count) {
            let (channel, event) = (batch.channel.clone(), batch.event.clone());
            let copy = RoomBatch { channel, position: batch.position, shards: vec![shard], event };
            let to = ShardAddr { shard, ..me };
            delivery.send_batch(ctx, to, BatchContent::Room(Box::new(copy)), completion);
        }
        if batch.shards.contains(&me.shard)
            && let Some(feed) = self.feeds.get_mut(&batch.channel.id)
        {
            let out = &mut output(Parts { ctx, sessions, delivery }, &self.lagging);
            feed.on_event(out, &mut self.connections, batch.position, &batch.event, completion);
            self.touched.insert(batch.channel.id.clone());
        }
    }

    /// Subscribes to the new leaders of these Raft groups.
    pub(crate) fn on_routes_changed(&mut self, ctx: &mut Context, raft_groups: &Set<RaftGroupId>) {
        for (room, feed) in &mut self.feeds {
            if raft_groups.contains(&ctx.raft_group_of(room)) && !feed.is_unused() {
                feed.watch(ctx);
            }
        }
    }

    /// Runs timers, writes a slice of the output that is due, and sends the next batches of joins.
    pub(crate) fn step(&mut self, parts: Parts<'_>, is_congested: bool) {
        let Parts { ctx, sessions, delivery } = parts;
        if self.next_tick_ms <= ctx.now.mono_ms {
            self.next_tick_ms = ctx.now.mono_ms + TICK_MS;
            self.audiences.tick(ctx, delivery);
            self.tick(ctx);
            let copies = self.feeds.values_mut().filter_map(|feed| feed.backlog.as_mut());
            backlog::rebalance(&ctx.memory, self.audiences.backlogs_mut().chain(copies));
        }
        for index in 0..self.touched.len() {
            self.reschedule(self.touched.get_index(index).cloned(), ctx.now.mono_ms);
        }
        if !is_congested {
            self.write(Parts { ctx, sessions, delivery });
        }
        let mut touched = std::mem::take(&mut self.touched);
        for room in touched.drain(..) {
            if let Some(feed) = self.feeds.get_mut(&room) {
                let out = &mut output(Parts { ctx, sessions, delivery }, &self.lagging);
                feed.advance_joins(out, &mut self.connections);
            }
            self.release(&ctx.memory, &room);
        }
        self.touched = touched;
    }

    fn tick(&mut self, ctx: &mut Context) {
        self.feeds.retain(|room, feed| {
            if feed.is_unused() {
                if feed.is_room {
                    feed.watch(ctx);
                }
                return false;
            }
            feed.fan_out.skip_overdue(ctx);
            feed.renew(ctx);
            shrink_if_sparse(&mut feed.fan_out.viewers);
            if !feed.joins.is_empty() || feed.fan_out.due_ms().is_some() {
                self.touched.insert(room.clone());
            }
            true
        });
        shrink_if_sparse(&mut self.feeds);
        if self.feeds.is_empty() {
            self.schedule = BinaryHeap::new();
        }
        let size = self.audiences.size() + self.feeds.values().map(Feed::size).sum::<usize>();
        self.connections.tick(ctx, size);
    }

    fn reschedule(&mut self, room: Option<Name>, now_ms: u64) {
        if let Some(room) = room
            && let Some(feed) = self.feeds.get_mut(&room)
            && let Some(due_ms) = feed.fan_out.due_ms().map(|due_ms| due_ms.max(now_ms))
            && feed.scheduled_ms.is_none_or(|scheduled_ms| due_ms < scheduled_ms)
        {
            feed.scheduled_ms = Some(due_ms);
            self.last_turn += 1;
            self.schedule.push(Reverse((due_ms, self.last_turn, room)));
        }
    }

    fn write(&mut self, parts: Parts<'_>) {
        let Parts { ctx, sessions, delivery } = parts;
        let (now_ms, mut left) = (ctx.now.mono_ms, STEP_COST);
        while left > 0
            && self.write_due_ms().is_some_and(|due_ms| due_ms <= now_ms)
            && let Some(Reverse((due_ms, _, room))) = self.schedule.pop()
        {
            let feed = self.feeds.get_mut(&room);
            let Some(feed) = feed.filter(|feed| feed.scheduled_ms == Some(due_ms)) else {
                continue;
            };
            feed.scheduled_ms = None;
            let out = &mut output(Parts { ctx, sessions, delivery }, &self.lagging);
            let on_removed = |conn| self.connections.watched.remove(conn, &room);
            let cost = feed.fan_out.write(out, &feed.channel, left, on_removed);
            left = left.saturating_sub(cost.max(1));
            if !feed.joins.is_empty() {
                self.touched.insert(room.clone());
            }
            self.reschedule(Some(room), now_ms);
        }
    }

    /// When there is output to write.
    fn write_due_ms(&self) -> Option<u64> {
        self.schedule.peek().map(|Reverse((due_ms, ..))| *due_ms)
    }
}

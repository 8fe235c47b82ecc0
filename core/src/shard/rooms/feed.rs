//! A shard's subscription to one room: it applies the leader's events to the local viewers.

use std::collections::VecDeque;

use super::{
    backlog::Backlog,
    budget::VIEWER_SIZE,
    fan_out::{FanOut, Output, notification},
    joins::{Connections, JoinQueue},
    viewers,
};
use crate::{
    model::id::{ChannelId, ConnId, Name},
    peer::envelope::{Envelope, EventPosition, RoomEvent, RoomWatch},
    protocol::{reason_code::Code, room::RoomNotification},
    shard::{context::Context, task::Completion},
};

/// How often an unchanged subscription is renewed, and an unanswered batch of joins is repeated.
const RENEW_MS: u64 = 1_000;
/// The number of command messages that are remembered for deduplication.
const COMMAND_COUNT_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) channel: ChannelId,
    /// [`RoomWatch::feed`].
    id: u64,
    pub(super) fan_out: FanOut,
    pub(super) joins: JoinQueue,
    /// Whether the leader has confirmed that the channel is a room, which it then stays.
    pub(super) is_room: bool,
    /// `None` unless the leader has sent it.
    pub(super) backlog: Option<Backlog>,
    position: EventPosition,
    kick_count: u64,
    last_seq: u64,
    /// The IDs of recent command messages, which reach the leader at least once.
    commands: VecDeque<i64>,
    /// The time and viewer count of the last watch.
    watched: (u64, u32),
    /// Its entry in the write schedule.
    pub(super) scheduled_ms: Option<u64>,
}

impl Feed {
    pub(super) fn new(ctx: &mut Context, channel: ChannelId) -> Self {
        Self {
            channel,
            id: ctx.next_number(),
            fan_out: FanOut::new(&ctx.memory),
            joins: JoinQueue::new(&ctx.memory),
            is_room: false,
            backlog: None,
            position: EventPosition::default(),
            kick_count: 0,
            last_seq: 0,
            commands: VecDeque::new(),
            watched: (0, 0),
            scheduled_ms: None,
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.fan_out.viewers.is_empty() && self.joins.is_empty() && !self.fan_out.has_output()
    }

    /// Its approximate bytes, without messages and waiting joins.
    pub(super) fn size(&self) -> usize {
        size_of::<Self>()
            + self.channel.id.len()
            + size_of::<i64>() * self.commands.capacity()
            + VIEWER_SIZE * self.fan_out.viewers.len()
    }

    fn viewer_count(&self) -> u32 {
        u32::try_from(self.fan_out.viewers.len()).unwrap_or(u32::MAX)
    }

    /// Sends the leader this shard's viewer count and any unanswered joins.
    pub(super) fn watch(&mut self, ctx: &mut Context) {
        let raft_group = ctx.raft_group_of(&self.channel.id);
        let joins = self.joins.batch_for(ctx, ctx.routing.term_of(raft_group));
        let viewers = self.viewer_count();
        // Without viewers and joins, a watch ends the subscription.
        if viewers == 0 && joins.is_none() && !self.is_unused() {
            return;
        }
        self.watched = (ctx.now.mono_ms, viewers);

        let watch = RoomWatch {
            from: ctx.me(),
            channel: self.channel.clone(),
            feed: self.id,
            viewers,
            kick_count: self.kick_count,
            last_seq: self.last_seq,
            joins,
        };
        ctx.send_to_leader(raft_group, Envelope::RoomWatch(Box::new(watch)));
    }

    /// Renews the subscription if that is due, or if the current leader has not confirmed it.
    pub(super) fn renew(&mut self, ctx: &mut Context) {
        let (watched_ms, viewers) = self.watched;
        let term = ctx.routing.term_of(ctx.raft_group_of(&self.channel.id));
        if watched_ms + RENEW_MS <= ctx.now.mono_ms
            || viewers != self.viewer_count()
            || !self.is_room
            || self.position.term < term
        {
            self.watch(ctx);
        }
    }

    pub(super) fn on_event(
        &mut self,
        out: &mut Output<'_>,
        connections: &mut Connections,
        position: EventPosition,
        event: &RoomEvent,
        completion: Completion,
    ) {
        if position <= self.position {
            return;
        }
        self.position = position;
        match event {
            RoomEvent::Subscribed { kick_count, last_seq } => {
                (self.kick_count, self.last_seq) = (*kick_count, *last_seq);
                (self.is_room, self.backlog) = (true, None);
            }
            RoomEvent::Joined { number, verdicts, backlog } => {
                self.on_joined(out, connections, *number, verdicts.as_deref(), *backlog);
            }
            RoomEvent::Backlog(messages) => {
                let memory = &out.ctx.memory;
                self.backlog.insert(Backlog::new(memory)).extend(memory, messages.clone());
            }
            RoomEvent::UserViews(views) => self.joins.set_views(views.clone()),
            RoomEvent::Message { message, sender, is_skippable } => {
                if message.is_stored() && message.channel == self.channel {
                    // A former leader may have sent it after this shard reported its last seq.
                    if message.seq <= self.last_seq {
                        return;
                    }
                    self.last_seq = message.seq;
                    if let Some(backlog) = &mut self.backlog {
                        backlog.insert(&out.ctx.memory, message.clone());
                    }
                } else if message.channel != self.channel && !self.record_command(message.id) {
                    return;
                }
                let sender = sender.filter(|sender| sender.node == out.ctx.settings.node);
                let sender = sender.map(|sender| sender.conn);
                self.fan_out.push(out, message.clone(), sender, *is_skippable, completion);
            }
            RoomEvent::Members { is_reset, added, removed } => {
                self.on_members(out, *is_reset, (added, removed));
            }
            RoomEvent::Kicked { kick_count, uids } => {
                self.kick_count = self.kick_count.max(*kick_count);
                let mut left =
                    notification(out.ctx, &self.channel, RoomNotification::Left(Code::InBlacklist));
                for conn in viewers::of_users(&self.fan_out.viewers, out.sessions, uids) {
                    self.remove(connections, conn);
                    out.sessions.broadcast(out.ctx, conn, [&mut left]);
                }
            }
            RoomEvent::Count(count) => self.fan_out.set_count(*count),
            RoomEvent::Closed => self.fan_out.close(out.completions, completion),
        }
    }

    /// Returns whether the command message is new.
    fn record_command(&mut self, id: i64) -> bool {
        if self.commands.contains(&id) {
            return false;
        }
        if self.commands.len() == COMMAND_COUNT_MAX {
            self.commands.pop_front();
        }
        self.commands.push_back(id);
        true
    }

    fn on_members(
        &mut self,
        out: &mut Output<'_>,
        is_reset: bool,
        (added, removed): (&[Name], &[Name]),
    ) {
        let viewers = &self.fan_out.viewers;
        let promoted = viewers::of_users(viewers, out.sessions, added);
        let mut demoted = viewers::of_users(viewers, out.sessions, removed);
        if is_reset {
            demoted.extend(viewers.iter().filter(|(_, v)| v.is_member).map(|(conn, _)| *conn));
        }
        demoted.into_iter().for_each(|conn| self.fan_out.set_member(out, conn, false));
        promoted.into_iter().for_each(|conn| self.fan_out.set_member(out, conn, true));
    }

    pub(super) fn remove(&mut self, connections: &mut Connections, conn: ConnId) {
        self.fan_out.remove(conn);
        connections.watched.remove(conn, &self.channel.id);
    }
}

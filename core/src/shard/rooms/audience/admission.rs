//! Authorizes a shard's batch of joins, and tells it what their backlogs contain.

use super::{Audiences, Publisher, Sources};
use crate::{
    model::{
        channel_info::List,
        id::{ChannelId, ShardAddr},
        room::{Room, TicketError},
        row::{Read, Rows, UserView},
    },
    peer::envelope::{JoinBatch, JoinVerdict, Joiner, RoomEvent},
    protocol::reason_code::Code,
    shard::{
        cache::{Channel, ReadPurpose},
        context::{Context, Reason, Rejected},
    },
    util::warning::Warning,
};

fn authorize(
    ctx: &mut Context,
    (channel, room): (&Channel, &Room),
    joiners: &[Joiner],
) -> Vec<JoinVerdict> {
    let (key, now_ms) = (room.ticket_key(), ctx.timestamp_ms());
    let verdict = |Joiner { uid, ticket }: &Joiner| {
        if ctx.settings.is_visitor(uid) {
            ctx.log_rejection(Rejected::RoomJoin, uid, Reason::VisitorRestricted.cause());
            JoinVerdict::Rejected(Code::NotAllowSend)
        } else if channel.info().disband {
            JoinVerdict::Rejected(Code::Disband)
        } else if room.is_barred(uid, now_ms) {
            JoinVerdict::Rejected(Code::InBlacklist)
        } else if let Some(key) = &key
            && let Err(error) = key.verify(&channel.id.id, uid, &ticket.0, now_ms)
        {
            if error == TicketError::WrongUnit {
                ctx.warn_throttled((error, &channel.id), || {
                    let reason = "ticket expiry must be in Unix seconds, not milliseconds";
                    Warning::rejection("room join").channel(&channel.id).reason(reason)
                });
            }
            JoinVerdict::Rejected(Code::AuthFail)
        } else if channel.has(List::Members, uid) {
            JoinVerdict::Member
        } else {
            JoinVerdict::Viewer
        }
    };
    joiners.iter().map(verdict).collect()
}

impl Audiences {
    /// Joins need a storage read only if someone has deleted or cleared messages for themselves.
    pub(super) fn on_joins(
        &mut self,
        ctx: &mut Context,
        sources: Sources<'_>,
        id: &ChannelId,
        from: ShardAddr,
        batch: JoinBatch,
    ) {
        let Some(channel) = sources.cache.loaded_channel(id) else { return };
        let needs_views = channel.history().has_user_views
            && channel.room.as_ref().is_some_and(|room| room.settings.backlog > 0)
            && !batch.joiners.is_empty();
        if !needs_views {
            return self.admit(ctx, sources, (id, from), (&batch, Vec::new()));
        }
        let Some(audience) = self.rooms.get_mut(id) else { return };
        let first = audience.backlog.first_seq().unwrap_or(channel.last_seq + 1);
        // The shard repeats a batch that is ignored.
        if let Some(subscriber) = audience.subscribers.get_mut(&from)
            && subscriber.reading.is_none()
        {
            let uids = batch.joiners.iter().map(|joiner| joiner.uid.clone()).collect();
            let (number, raft_group) = (ctx.next_number(), ctx.raft_group_of(&id.id));
            subscriber.reading = Some((number, batch));
            let read = Read::UserViews { channel: id.clone(), uids, first };
            sources.cache.read(ctx, raft_group, read, ReadPurpose::RoomViews(id.clone(), number));
        }
    }

    /// If the read failed, the shard's next watch starts another.
    pub(crate) fn on_views(
        &mut self,
        ctx: &mut Context,
        sources: Sources<'_>,
        id: &ChannelId,
        read: u64,
        rows: Rows,
    ) {
        let Some(audience) = self.rooms.get_mut(id) else { return };
        let waiting = audience.subscribers.iter_mut().find_map(|(from, subscriber)| {
            Some((*from, subscriber.reading.take_if(|(number, _)| *number == read)?.1))
        });
        if let (Some((from, batch)), Rows::UserViews(views)) = (waiting, rows)
            && ctx.has_lease(ctx.raft_group_of(&id.id))
        {
            self.admit(ctx, sources, (id, from), (&batch, views));
        }
    }

    fn admit(
        &mut self,
        ctx: &mut Context,
        Sources { cache, delivery, is_system }: Sources<'_>,
        (id, from): (&ChannelId, ShardAddr),
        (batch, views): (&JoinBatch, Vec<UserView>),
    ) {
        let Some(channel) = cache.loaded_channel(id).map(|channel| &*channel) else { return };
        let (Some(room), Some(audience)) = (channel.room.as_deref(), self.rooms.get_mut(id)) else {
            return;
        };
        let mut publisher = Publisher::new((ctx, delivery, &mut self.last_event), id, [from]);
        let backlog = room.settings.backlog;
        if let Some(subscriber) = audience.subscribers.get_mut(&from)
            && backlog > 0
            && !std::mem::replace(&mut subscriber.has_backlog, true)
        {
            let messages = audience.replay(publisher.ctx, (channel, 0), is_system);
            publisher.send(RoomEvent::Backlog(messages));
        }
        if !views.is_empty() {
            publisher.send(RoomEvent::UserViews(views));
        }
        let verdicts = Some(authorize(publisher.ctx, (channel, room), &batch.joiners));
        publisher.send(RoomEvent::Joined { number: batch.number, verdicts, backlog });
    }
}

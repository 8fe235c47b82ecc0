//! Room settings and kicks (docs/reference/http-api.md#rooms).

use super::{
    check_lease,
    table::{Incoming, commands, requests},
};
use crate::{
    entry::Command,
    model::{
        channel_info::{ChannelInfo, kind},
        id::{ChannelId, Name},
        room::{RoomChange, RoomCommand, RoomReply, RoomRequest, RoomStatus},
    },
    request::{Failure, Reply},
    shard::{
        Shard,
        replica::{ApplyContext, Replica, RowKey},
        task::Eviction,
    },
};

requests! {
    Room(request) => {
        size: if let RoomRequest::Change(command) = &**request { command.size() } else { 0 },
        adds_data: false,
        serve: |shard, incoming| match *request {
            RoomRequest::Change(command) => shard.change_room(incoming, command),
            RoomRequest::Read(room) => shard.read_room(incoming, room),
            RoomRequest::List(raft_group) => {
                if check_lease(&mut shard.ctx, incoming.caller, raft_group) {
                    let list = shard.rooms.audiences.list(&shard.ctx, raft_group);
                    shard.ctx.reply(incoming.caller, reply(RoomReply::List(list)));
                }
            }
        },
    }
}

commands! {
    Room(command) => {
        size: command.size(),
        reads: |need| need(RowKey::Channel(&command.channel)),
        apply: |state| apply(state, *command),
    }
}

fn reply(reply: RoomReply) -> Reply {
    Reply::Room(Box::new(reply))
}

/// The users whom a command bars from this room.
fn barred_by<'a>(command: &'a Command, room: &ChannelId) -> &'a [Name] {
    if let Command::Room(command) = command
        && let RoomChange::Kick { uids, seconds: 1.. } = &command.change
        && command.channel == *room
    {
        return uids;
    }
    &[]
}

impl Shard {
    /// A kick is checked before it is proposed, because a retransmitted command always succeeds.
    /// The kicks in flight therefore count against the limit.
    fn change_room(&mut self, incoming: Incoming<'_>, command: RoomCommand) {
        let Incoming { caller, request } = incoming;
        let (ctx, id) = (&mut self.ctx, command.channel.id.clone());
        if let RoomChange::Kick { uids, .. } = &command.change
            && uids.iter().any(|uid| uid.len() > ctx.settings.uid_size_max)
        {
            return ctx.reply(caller, Reply::Failed(Failure::TooLarge));
        }
        if !matches!(command.change, RoomChange::Update(_)) {
            if !check_lease(ctx, caller, ctx.raft_group_of(&id)) {
                return;
            }
            let Some(channel) =
                self.cache.channel(ctx, &command.channel, || caller.replay(request))
            else {
                return;
            };
            let now_ms = ctx.timestamp_ms();
            let replica = self.replicas.get(ctx.raft_group_of(&id)).into_iter();
            let in_flight = replica.flat_map(Replica::commands_in_flight);
            let pending = in_flight.flat_map(|other| barred_by(other, &command.channel));
            match (&channel.room, &command.change) {
                (None, _) => return ctx.reply(caller, reply(RoomReply::NotFound)),
                (Some(room), RoomChange::Prune) if !room.has_ended_bar(now_ms) => {
                    return ctx.reply(caller, reply(RoomReply::NotFound));
                }
                (Some(room), RoomChange::Kick { uids, seconds: 1.. })
                    if !room.can_bar(uids, pending.clone(), now_ms) =>
                {
                    return ctx.reply(caller, reply(RoomReply::TooManyBars));
                }
                (Some(_), _) => {}
            }
        }
        self.propose_for(caller, &id, vec![Command::Room(Box::new(command))]);
    }

    fn read_room(&mut self, incoming: Incoming<'_>, room: Name) {
        let channel = ChannelId::new(room, kind::LIVE);
        let viewers = self.rooms.audiences.viewer_count(&self.ctx, &channel);
        let now_ms = self.ctx.timestamp_ms();
        self.reply_from_channel(incoming, &channel, |channel| {
            reply(channel.room.as_ref().map_or(RoomReply::NotFound, |room| {
                RoomReply::Status(RoomStatus {
                    settings: room.settings,
                    has_secret: room.has_secret(),
                    is_closed: channel.info().disband,
                    viewers,
                    bars: u32::try_from(room.bar_count(now_ms)).unwrap_or(u32::MAX),
                })
            }))
        });
    }
}

fn apply(state: &mut ApplyContext<'_>, RoomCommand { channel: id, change }: RoomCommand) {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    // Only live channels load their room.
    if id.kind != kind::LIVE {
        return;
    }
    cache.change_channel(&id, |channel| match change {
        RoomChange::Update(update) => {
            if channel.info.is_none() {
                channel.set_info(ChannelInfo::default(), time_ms, &mut output.rows);
            }
            channel.room.get_or_insert_default().update(&id, update, &mut output.rows);
        }
        RoomChange::Kick { uids, seconds } => {
            if let Some(room) = &mut channel.room {
                room.kick(&id, &uids, seconds, time_ms, &mut output.rows);
                let kick = Eviction::Kick { kick_count: room.kick_count, uids };
                output.session_updates.evictions.push((id.clone(), kick));
            }
        }
        RoomChange::Delete => drop(channel.room.take_if(|room| room.delete(&id, &mut output.rows))),
        RoomChange::Prune => {
            if let Some(room) = &mut channel.room {
                room.prune(&id, time_ms, &mut output.rows);
            }
        }
    });
}

/// Removes a room's viewers if its channel is now disbanded.
pub(super) fn close_if_disbanded(state: &mut ApplyContext<'_>, id: &ChannelId) {
    let channel = state.cache.loaded_channel(id);
    if channel.is_some_and(|channel| channel.room.is_some() && channel.info().disband) {
        state.output.session_updates.evictions.push((id.clone(), Eviction::Close));
    }
}

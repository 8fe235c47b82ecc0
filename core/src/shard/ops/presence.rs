//! Last-seen times and typing indicators (docs/develop/groups-and-presence.md).

use super::{
    check_lease,
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    history::connections_row,
    model::{
        change::Query,
        connection::{ConnectionsQuery, ConnectionsRow, LastSeenQuery},
        id::{ChannelId, Name, RaftGroupId},
        row::Read,
    },
    release::format,
    request::Reply,
    shard::{Shard, changes::notifications::notify_typing, routing::Caller},
};

/// Larger groups get no typing events, whose number grows with the square of the members.
const TYPING_MEMBERS_MAX: usize = 2_000;

requests! {
    LastSeen { reader, uids } => {
        format: format::RELEASE_0_6,
        size: uids_size(uids),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_last_seen(caller, reader, &uids),
    }
    Intervals { uid } => {
        format: format::RELEASE_0_6,
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let raft_group = shard.ctx.raft_group_of(&uid);
            shard.read_connections(caller, raft_group, &[uid], |users| Query::Intervals(Box::new(users)));
        },
    }
    Typing { channel, uid } => {
        format: format::RELEASE_0_6,
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.report_typing(incoming, &channel, &uid),
    }
}

commands! {
    PutConnections(rows) => {
        format: format::RELEASE_0_6,
        size: rows.iter().map(size_of).sum(),
        reads: |_| (),
        apply: |state| state.output.rows.extend(rows.into_iter().map(connections_row)),
    }
}

fn size_of(row: &ConnectionsRow) -> usize {
    32 + row.uid.len() + row.value.as_ref().map_or(0, |value| value.len())
}

impl Shard {
    fn read_last_seen(&mut self, caller: Caller, reader: Name, uids: &[Name]) {
        let raft_group = self.ctx.raft_group_of(uids.first().unwrap_or(&reader));
        let query = |users| Query::LastSeen(Box::new(LastSeenQuery { reader, users }));
        self.read_connections(caller, raft_group, uids, query);
    }

    /// Reads the users' stored connections, and corrects them with those in memory.
    fn read_connections(
        &mut self,
        caller: Caller,
        raft_group: RaftGroupId,
        uids: &[Name],
        query: impl FnOnce(ConnectionsQuery) -> Query,
    ) {
        let ctx = &mut self.ctx;
        let sessions_of = |uid| self.connection_log.sessions_of(ctx, &self.presence, uid);
        let Some(users) = uids.iter().map(sessions_of).collect() else {
            return ctx.reject_not_leader(caller, raft_group);
        };
        let query = query(ConnectionsQuery { raft_group, users });
        let read = Read::Query(Box::new(query), ctx.change_time());
        self.read_for(caller, raft_group, read);
    }

    fn report_typing(&mut self, incoming: Incoming<'_>, id: &ChannelId, uid: &Name) {
        let Incoming { caller, request } = incoming;
        let ctx = &mut self.ctx;
        if !check_lease(ctx, caller, ctx.raft_group_of(&id.id)) {
            return;
        }
        let Some(channel) = self.cache.channel(ctx, id, || caller.replay(request)) else { return };
        if channel.recipient_estimate() <= TYPING_MEMBERS_MAX {
            notify_typing(ctx, &mut self.cache, &mut self.delivery, id, uid);
        }
        ctx.reply(caller, Reply::Done);
    }
}

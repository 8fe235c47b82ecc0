//! Closing connections: client disconnects and kicks.

use super::{Conn, Live, Session, Sessions};
use crate::{
    effect::Effect,
    model::{
        id::{ConnId, RaftGroupId},
        message::SharedMessage,
    },
    peer::envelope::{Envelope, ShardRequest},
    protocol::{
        frame::{Disconnect, Frame},
        jsonrpc,
        reason_code::Code,
        websocket::CloseCode,
    },
    shard::{
        context::Context,
        routing::{Destination, Requester},
        task::{RoomTask, Task},
    },
};

impl Sessions {
    /// Closes a session. With a reason, a DISCONNECT is sent first; without one, the client may
    /// reconnect.
    pub(crate) fn kick(&mut self, ctx: &mut Context, conn: ConnId, text: Option<&str>) {
        let Some(mut entry) = self.take_conn(conn) else {
            return;
        };
        if let (Some(text), Some(live)) = (text, entry.link.session.live()) {
            let reason = Code::ConnectKick.into();
            if let Some(dialect) = live.json {
                entry
                    .link
                    .write(ctx, true, |out| jsonrpc::encode_disconnect(out, dialect, reason, text));
            } else {
                entry.link.write_frame(ctx, &Frame::Disconnect(Disconnect { reason, text }));
            }
        }
        let close_code = if text.is_some() { CloseCode::Policy } else { CloseCode::GoingAway };
        self.disconnect(ctx, entry, close_code);
    }

    /// Closes sessions that have missed pushes, so that their clients reconnect and resync: the
    /// given connections, and those of users in the given Raft groups.
    pub(crate) fn close_for_resync(
        &mut self,
        ctx: &mut Context,
        mut conns: Vec<ConnId>,
        raft_groups: &[RaftGroupId],
    ) {
        // Only a leader change justifies scanning all connections.
        if !raft_groups.is_empty() {
            let affected = self.conns.iter().flatten().filter_map(|entry| {
                let live = entry.link.session.live()?;
                raft_groups.contains(&ctx.raft_group_of(&live.uid)).then_some(entry.link.conn)
            });
            conns.extend(affected);
        }
        for conn in conns {
            ctx.metrics.sessions_out_of_sync += u64::from(self.find(conn).is_some());
            self.kick(ctx, conn, None);
        }
    }

    /// Serves `/conn/kick` and `/conn/remove`. The connection is closed only if it belongs to
    /// `uid`.
    pub(crate) fn close_connection(
        &mut self,
        ctx: &mut Context,
        uid: &str,
        conn: ConnId,
        with_text: bool,
    ) {
        let is_of_user = |live: &Live| &*live.uid == uid;
        if self.find(conn).and_then(|link| link.session.live()).is_some_and(is_of_user) {
            self.kick(ctx, conn, with_text.then_some("server kick"));
        }
    }

    /// Handles a socket that has closed.
    pub(crate) fn on_closed(&mut self, ctx: &mut Context, conn: ConnId) {
        self.read_final_frames(ctx, conn);
        if let Some(mut entry) = self.take_conn(conn) {
            self.forget(ctx, &mut entry);
        }
    }

    /// Closes every connection without a DISCONNECT, so that clients reconnect to another node.
    pub(crate) fn close_all(&mut self, ctx: &mut Context) {
        let conns: Vec<ConnId> = self.conns.iter().flatten().map(|entry| entry.link.conn).collect();
        for conn in conns {
            self.kick(ctx, conn, None);
        }
    }

    /// Closes a connection after flushing its buffered output.
    pub(super) fn disconnect(
        &mut self,
        ctx: &mut Context,
        mut entry: Box<Conn>,
        close_code: CloseCode,
    ) {
        let start = ctx.out.bytes.len();
        entry.inbound.close(close_code, &mut ctx.out.bytes);
        if ctx.out.bytes.len() > start {
            ctx.out.push_write(entry.link.conn, start..ctx.out.bytes.len());
        }
        ctx.out.effects.push(Effect::Close { conn: entry.link.conn });
        self.forget(ctx, &mut entry);
    }

    fn forget(&mut self, ctx: &mut Context, entry: &mut Conn) {
        self.connection_count -= 1;
        let conn = entry.link.conn;
        let unacked = entry.link.session.take_unacked(ctx);
        let uid = match &entry.link.session {
            Session::Greeting => return,
            Session::Authenticating(pending) => {
                ctx.routing.cancel_request(pending.login);
                pending.uid.clone()
            }
            Session::Live(live) => {
                self.session_count -= 1;
                if let Some(users) = &mut self.users {
                    users.remove(&live.uid, conn);
                }
                self.window.on_closed(&entry.link);
                self.backlogs.remove(conn);
                // SENDs that arrived with the close still come from a viewer.
                self.submit_sends(ctx);
                ctx.queue_room_task(RoomTask::Disconnected(conn));
                live.uid.clone()
            }
        };
        let (raft_group, session) = (ctx.raft_group_of(&uid), ctx.session(conn));
        ctx.send_to_leader(raft_group, Envelope::SessionClosed { session, uid: uid.clone() });
        // Queued after `SessionClosed`, so that the offline check does not see this session.
        if let Some(messages) = unacked {
            self.departed.insert(conn, uid.clone(), ctx.now);
            if let Some(users) = &mut self.users {
                users.add_departed(
                    &uid,
                    conn,
                    entry.link.session.live().map_or(0, |it| it.since_ms),
                );
                users.expire(&self.departed);
                // A multicast does not say whether the presence owner still had the session.
                if !ctx.routing.is_request_queue_full() {
                    self.departed.set_end(conn, None);
                    let request = ShardRequest::Offline { uids: [uid.clone()].into() };
                    let owner = Destination::RaftGroup(raft_group);
                    ctx.request(request, owner, Requester::Departure(conn));
                }
            }
            ctx.tasks.push_back(Task::Unacknowledged { uid, messages, lost: Some(conn) });
        }
    }
}

impl Session {
    /// Empties the unacknowledged queue. Returns its messages if they should raise offline events.
    fn take_unacked(&mut self, ctx: &Context) -> Option<Vec<SharedMessage>> {
        let live = self.live_mut()?;
        let messages = live.unacked.take_all();
        (ctx.has_offline_events() && live.is_master()).then_some(messages)
    }
}

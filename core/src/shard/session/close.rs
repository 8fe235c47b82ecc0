//! Closing connections: client disconnects, idle timeouts and kicks.

use super::{Conn, Live, Session, Sessions};
use crate::{
    effect::Effect,
    model::{
        id::{ConnId, RaftGroupId},
        message::SharedMessage,
        webhook_event::webhook_flag,
    },
    peer::envelope::Envelope,
    protocol::{
        frame::{Disconnect, Frame},
        inbound::Transport,
        jsonrpc,
        reason_code::Code,
        websocket::CloseCode,
    },
    shard::{context::Context, task::Task},
};

/// A WebSocket is pinged after this much inactivity. Reverse proxies close connections that are
/// idle for a minute, which is also the JavaScript SDK's heartbeat interval.
const PING_MS: u64 = 50_000;

impl Sessions {
    /// Closes a session. With a reason, a DISCONNECT is sent first; without one, the client may
    /// reconnect.
    pub(crate) fn kick(&mut self, ctx: &mut Context, conn: ConnId, text: Option<&str>) {
        let Some(mut entry) = self.take_conn(conn) else {
            return;
        };
        if let (Some(text), Some(live)) = (text, entry.link.session.live()) {
            let reason = Code::ConnectKick.into();
            if live.json {
                entry.link.write(ctx, true, |out| jsonrpc::encode_disconnect(out, reason, text));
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
            ctx.metrics.sessions_out_of_sync += 1;
            self.kick(ctx, conn, None);
        }
    }

    /// Serves `/conn/kick` and `/conn/remove`. The connection is closed only if it belongs to
    /// `uid`.
    pub(crate) fn close_connection(
        &mut self,
        ctx: &mut Context,
        uid: &str,
        (conn, with_text): (ConnId, bool),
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
                self.window.on_session_end(live);
                live.uid.clone()
            }
        };
        let (raft_group, session) = (ctx.raft_group_of(&uid), ctx.session(conn));
        ctx.send_to_leader(raft_group, Envelope::SessionClosed { session, uid: uid.clone() });
        // Queued after `SessionClosed`, so that the offline check does not see this session.
        if let Some(messages) = unacked {
            ctx.tasks.push_back(Task::Unacknowledged { uid, messages, lost: Some(conn) });
        }
    }

    /// Closes the connection if it has timed out; otherwise re-arms its idle timer.
    pub(super) fn check_idle(&mut self, ctx: &mut Context, conn: ConnId) {
        let Some(mut entry) = self.take_conn(conn) else {
            return;
        };
        let (link, settings) = (&entry.link, &ctx.settings);
        let due = match &link.session {
            // A client cannot hold a connection open indefinitely by trickling an incomplete
            // CONNECT.
            Session::Greeting => (link.active_mono_ms + settings.connect_ms)
                .min(link.opened_mono_ms + 5 * settings.connect_ms),
            Session::Authenticating(_) => link.active_mono_ms + settings.auth_ms,
            Session::Live(live) => (link.active_mono_ms + settings.idle_ms).min(live.until_ms),
        };
        if due <= ctx.now.mono_ms {
            entry.link.reject_timed_out_login(ctx);
            self.disconnect(ctx, entry, CloseCode::GoingAway);
        } else {
            self.arm_idle_timer(conn, due.min(entry.keepalive(ctx)));
            self.put_conn(entry);
        }
    }
}

impl Session {
    /// Empties the unacknowledged queue. Returns its messages if they should raise offline events.
    fn take_unacked(&mut self, ctx: &mut Context) -> Option<Vec<SharedMessage>> {
        let live = self.live_mut()?;
        let messages = live.unacked.take_all(&mut ctx.unacked_size);
        let is_wanted = (ctx.settings.webhook_flags | ctx.event_mask) & webhook_flag::OFFLINE != 0;
        (is_wanted && live.is_master()).then_some(messages)
    }
}

impl Conn {
    /// Pings an idle WebSocket if that is due. Returns the time of the next check.
    fn keepalive(&self, ctx: &mut Context) -> u64 {
        let (now, link) = (ctx.now.mono_ms, &self.link);
        if link.transport == Transport::Tcp || link.session.live().is_none() {
            return u64::MAX;
        }
        let due = link.active_mono_ms + PING_MS;
        if now < due {
            return due;
        }
        let start = ctx.out.bytes.len();
        self.inbound.ping(&mut ctx.out.bytes);
        ctx.out.push_write(link.conn, start..ctx.out.bytes.len());
        now + PING_MS
    }
}

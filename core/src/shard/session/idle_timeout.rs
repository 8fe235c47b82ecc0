//! Login and idle timeouts, and WebSocket keepalive.

use super::{Conn, Session, Sessions};
use crate::{
    model::id::ConnId,
    protocol::{inbound::Transport, websocket::CloseCode},
    shard::context::Context,
};

/// A WebSocket is pinged after this much inactivity. Reverse proxies close connections that are
/// idle for a minute, which is also the JavaScript SDK's heartbeat interval.
const PING_MS: u64 = 50_000;

impl Sessions {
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

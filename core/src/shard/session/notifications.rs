//! A session's side of change notifications (docs/reference/client-protocol.md#change-notifications).

use std::sync::Arc;

use super::{ConnState, Live, Sessions, push::EVENT_VERSION_MIN};
use crate::{
    model::{
        id::ConnId,
        message::{Message, flag},
    },
    protocol::{
        frame::{Event, Frame},
        jsonrpc,
        notification::{READY, Updates, split_excluded},
    },
    release::format,
    shard::context::Context,
};

impl Sessions {
    /// Pushes a notification as an ordinary unstored message to the sessions that should get it.
    #[cold]
    pub(super) fn push_notification(
        &mut self,
        ctx: &mut Context,
        message: &Message,
        conns: &[ConnId],
    ) {
        if message.is_resync() {
            return self.close_for_resync(ctx, conns.to_vec(), &[]);
        }
        let live = |conn: &ConnId| self.find(*conn).and_then(|link| link.session.live());
        let wants = |conn: &ConnId| live(conn).is_some_and(|live| live.wants(message));
        let mut conns: Vec<ConnId> = conns.iter().copied().filter(wants).collect();
        let mut payload = message.payload.clone();
        if message.is_change_event() && !conns.is_empty() {
            let Some((excluded, data)) = split_excluded(&payload) else { return };
            let is_excluded =
                |uid: &str| excluded.binary_search_by(|it| it.as_str().cmp(uid)).is_ok();
            conns.retain(|conn| live(conn).is_some_and(|live| !is_excluded(&live.uid)));
            payload = data;
        }
        if !conns.is_empty() {
            let flags = message.flags & !flag::NOTIFICATION;
            let message = Arc::new(Message { flags, seq: 0, payload, ..message.clone() });
            self.push(ctx, &message, &conns, conns.len());
        }
    }
}

impl Live {
    fn wants(&self, notification: &Message) -> bool {
        if self.updates == Updates::Changes {
            return notification.is_change_event();
        }
        if notification.is_event() {
            return self.updates == Updates::Versions && !notification.is_change_event();
        }
        // A former leader's command to erase the history must not erase later messages.
        let Message { channel, seq, .. } = notification;
        *seq == 0 || self.history.as_ref().is_none_or(|history| history.highest(channel) <= *seq)
    }
}

impl ConnState {
    /// Chooses the session's notifications, and confirms it.
    pub(super) fn enable_updates(&mut self, ctx: &mut Context, updates: Updates) {
        let has_events =
            |live: &&mut Live| live.json.is_some() || live.version >= EVENT_VERSION_MIN;
        let Some(live) = self.session.live_mut().filter(has_events) else {
            return;
        };
        live.updates = match updates {
            // A leader may still run 0.5.0, which sends no change events.
            Updates::Changes if ctx.format < format::RELEASE_0_6 => Updates::Versions,
            // An EVENT frame is never encrypted, and these would carry payloads.
            Updates::Changes if live.cipher.is_some() && live.json.is_none() => Updates::Versions,
            Updates::Off | Updates::Versions | Updates::Changes => updates,
        };
        let data = match live.updates {
            Updates::Off => r#"{"enabled":false}"#,
            Updates::Versions => r#"{"enabled":true}"#,
            Updates::Changes => r#"{"enabled":true,"changes":true}"#,
        };
        let timestamp = ctx.now.unix_ms;
        let id = format!("{timestamp}-{}", self.traffic.frames_in);
        let event = Event { id: &id, kind: READY, timestamp, data: data.as_bytes() };
        if live.json.is_some() {
            self.write(ctx, true, |out| jsonrpc::encode_event(out, &event));
        } else {
            self.write_frame(ctx, &Frame::Event(event));
        }
    }
}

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
        notification::READY,
    },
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
        let wants = |conn: &ConnId| {
            let live = self.find(*conn).and_then(|link| link.session.live());
            live.is_some_and(|live| live.wants(message))
        };
        let conns: Vec<ConnId> = conns.iter().copied().filter(wants).collect();
        if !conns.is_empty() {
            let flags = message.flags & !flag::NOTIFICATION;
            let message = Arc::new(Message { flags, seq: 0, ..message.clone() });
            self.push(ctx, &message, &conns, conns.len());
        }
    }
}

impl Live {
    fn wants(&self, notification: &Message) -> bool {
        if notification.is_event() {
            return self.has_updates_enabled;
        }
        // A former leader's command to erase the history must not erase later messages.
        let Message { channel, seq, .. } = notification;
        *seq == 0 || self.history.as_ref().is_none_or(|history| history.highest(channel) <= *seq)
    }
}

impl ConnState {
    /// Enables or disables `message_updated` events, and confirms it.
    pub(super) fn enable_updates(&mut self, ctx: &mut Context, is_enabled: bool) {
        let has_events =
            |live: &&mut Live| live.json.is_some() || live.version >= EVENT_VERSION_MIN;
        let Some(live) = self.session.live_mut().filter(has_events) else {
            return;
        };
        live.has_updates_enabled = is_enabled;
        let (timestamp, data) = (ctx.now.unix_ms, format!(r#"{{"enabled":{is_enabled}}}"#));
        let id = format!("{timestamp}-{}", self.traffic.frames_in);
        let event = Event { id: &id, kind: READY, timestamp, data: data.as_bytes() };
        if live.json.is_some() {
            self.write(ctx, true, |out| jsonrpc::encode_event(out, &event));
        } else {
            self.write_frame(ctx, &Frame::Event(event));
        }
    }
}

//! RECVACK handling (docs/protocol.md#recvack).

use super::{Link, Live};
use crate::{
    channel_info::kind,
    effect::Effect,
    entry::{DeviceAction, DeviceChange},
    envelope::ShardRequest,
    id::ConnId,
    message::Message,
    request::Request,
    shard::{
        context::Context,
        routing::{Requester, To},
    },
    trace::{Action, Step},
    wire::frame::Flags,
};

/// A client that has been silent this long may be suspended, with its pushes buffered in the
/// network. Clients ping at least once a minute.
const SILENCE_MS: u64 = 30_000;
/// The time within which an active client acknowledges a push.
const ACK_MS: u64 = 10_000;

impl Link {
    /// Records that bytes were received.
    pub(super) fn hear(&mut self, now_ms: u64) {
        if self.is_silent(now_ms) {
            self.woke_mono_ms = now_ms;
        }
        self.active_mono_ms = now_ms;
    }

    /// Whether the client may be suspended or unreachable.
    pub(super) fn is_silent(&self, now_ms: u64) -> bool {
        now_ms >= self.active_mono_ms + SILENCE_MS
    }

    /// The cutoff for retransmission: an unacknowledged push written by this time is presumed lost.
    /// Retransmitting to a suspended client would deliver duplicates when it wakes.
    pub(super) fn read_until_ms(&self, now_ms: u64) -> u64 {
        if self.woke_mono_ms > 0 && now_ms < self.woke_mono_ms + ACK_MS {
            0
        } else if self.is_silent(now_ms) {
            self.active_mono_ms.saturating_sub(ACK_MS)
        } else {
            now_ms
        }
    }
}

/// Handles a RECVACK. A command message acknowledged by a master device need not be fetched again,
/// so the user's cursor advances, as does the device's own if it has one. If that update is lost,
/// the message is delivered again.
pub(super) fn on_recvack(ctx: &mut Context, link: &mut Link, (flags, message_id): (Flags, i64)) {
    ctx.vars.recvacks += 1;
    let Some(live) = link.session.live_mut().filter(|_| !flags.no_persist) else {
        return;
    };
    let Some(message) = live.unacked.acknowledge(message_id, &mut ctx.unacked_size) else {
        return;
    };
    if ctx.settings.traces && message.channel.kind == kind::PERSON {
        let step = Step::new(Action::Recvack, &message, &live.uid, Some(link.conn));
        ctx.out.effects.push(Effect::Trace(step.into()));
    }
    acknowledge_on_device(ctx, link.conn, live, &message);
    if flags.sync_once && live.is_master() && !ctx.routing.is_full_of_requests() {
        let uid = live.uid.clone();
        let to = To::Slot(ctx.slot_of(&uid));
        let (channel, seq) = (message.channel.clone(), message.seq);
        let request = Request::AckCommand { uid, channel, seq };
        ctx.ask(ShardRequest::Api(request), to, Requester::Nobody);
    }
}

/// Advances the device's own command cursor. If it has none, the session stops trying until the
/// user's leader changes.
fn acknowledge_on_device(ctx: &mut Context, conn: ConnId, live: &Live, message: &Message) {
    let channel = &message.channel;
    if ctx.format < 3
        || live.device_id.is_empty()
        || !(channel.command_base().is_some() && kind::keeps_cursors(channel.kind))
        || ctx.routing.is_full_of_requests()
    {
        return;
    }
    let slot = ctx.slot_of(&live.uid);
    let term = ctx.routing.term_of(slot);
    if live.unnamed_in == Some(term) {
        return;
    }
    let action = DeviceAction::Acknowledge { channel: channel.clone(), seq: message.seq };
    let (uid, device_id) = (live.uid.clone(), live.device_id.clone());
    let change = Box::new(DeviceChange { uid, device_id, action });
    let requester = Requester::Device { conn, term };
    ctx.ask(ShardRequest::Api(Request::ChangeDevice(change)), To::Slot(slot), requester);
}

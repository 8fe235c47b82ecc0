//! RECVACK handling (docs/reference/client-protocol.md#recvack).

use super::{ConnState, Live};
use crate::{
    effect::Effect,
    entry::{DeviceAction, DeviceChange},
    model::{
        channel_info::kind,
        id::ConnId,
        message::Message,
        trace::{Action, TraceRecord},
    },
    peer::envelope::ShardRequest,
    protocol::{frame::Flags, jsonrpc::Dialect},
    release::format,
    request::Request,
    shard::{
        context::Context,
        routing::{Destination, Requester},
    },
};

/// A client that has been silent this long may be suspended, with its pushes buffered in the
/// network. Clients ping at least once a minute.
const SILENCE_MS: u64 = 30_000;
/// The time within which an active client acknowledges a push.
const ACK_MS: u64 = 10_000;

impl ConnState {
    /// Records that bytes were received.
    pub(super) fn mark_active(&mut self, now_ms: u64) {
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
    pub(super) fn retransmit_cutoff_ms(&self, now_ms: u64) -> u64 {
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
pub(super) fn on_recvack(ctx: &mut Context, link: &mut ConnState, flags: Flags, message_id: i64) {
    ctx.metrics.recvacks += 1;
    let Some(live) = link.session.live_mut().filter(|_| !flags.no_persist) else {
        return;
    };
    let Some(message) = live.unacked.acknowledge(message_id) else {
        return;
    };
    if ctx.settings.traces && message.channel.kind == kind::PERSON {
        let step = TraceRecord::new(Action::Recvack, &message, &live.uid, Some(link.conn));
        ctx.out.effects.push(Effect::Trace(step.into()));
    }
    acknowledge_on_device(ctx, link.conn, live, &message);
    // Easy iOS does not echo the header.
    let sync_once = flags.sync_once
        || (live.json == Some(Dialect::V3) && Flags::from_bits(message.flags).sync_once);
    if sync_once && live.is_master() && !ctx.routing.is_request_queue_full() {
        let uid = live.uid.clone();
        let to = Destination::RaftGroup(ctx.raft_group_of(&uid));
        let (channel, seq) = (message.channel.clone(), message.seq);
        let request = match ctx.format >= format::RELEASE_0_6 {
            true => Request::AckNextCommand { uid, channel, seq },
            false => Request::AckCommand { uid, channel, seq },
        };
        ctx.request(ShardRequest::Api(request), to, Requester::Detached);
    }
}

/// Advances the device's own command cursor. If it has none, the session stops trying until the
/// user's leader changes.
fn acknowledge_on_device(ctx: &mut Context, conn: ConnId, live: &Live, message: &Message) {
    let channel = &message.channel;
    if live.device_id.is_empty()
        || !(channel.command_base().is_some() && kind::keeps_cursors(channel.kind))
        || ctx.routing.is_request_queue_full()
    {
        return;
    }
    let raft_group = ctx.raft_group_of(&live.uid);
    let term = ctx.routing.term_of(raft_group);
    if live.no_cursors_term == Some(term) {
        return;
    }
    let action = DeviceAction::Acknowledge { channel: channel.clone(), seq: message.seq };
    let (uid, device_id) = (live.uid.clone(), live.device_id.clone());
    let change = Box::new(DeviceChange { uid, device_id, action });
    let requester = Requester::Device { conn, term };
    ctx.request(
        ShardRequest::Api(Request::ChangeDevice(change)),
        Destination::RaftGroup(raft_group),
        requester,
    );
}

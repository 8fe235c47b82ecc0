//! Requests to join and leave rooms, and their replies (docs/reference/client-protocol.md#rooms).

use super::{Sessions, submit::route};
use crate::{
    model::{
        channel_info::kind,
        id::{ChannelId, ConnId},
        message::flag,
    },
    protocol::{
        frame::{Frame, Sub, Suback},
        jsonrpc::{self, RpcId},
        reason_code::Code,
        room::Intent,
    },
    shard::{
        context::{Ack, Context, Reason},
        task::{ClientSend, IntentReply, RoomTask, ViewerRequest},
    },
};

/// Whether a SEND may be a join or leave. Send bans and rate limits never reject those.
pub(super) fn may_be_intent(channel_type: u8, flags: u8) -> bool {
    channel_type == kind::LIVE && flags & flag::NO_PERSIST != 0
}

/// Passes a SEND for a live channel to `rooms`, which knows whether the connection is a viewer.
pub(super) fn queue_live_send(ctx: &mut Context, conn: ConnId, send: ClientSend) {
    let (channel, message) = (send.message.channel.clone(), &send.message);
    let may_be_intent = may_be_intent(channel.kind, message.flags);
    let request = match may_be_intent.then(|| Intent::from_payload(&message.payload)).flatten() {
        Some(intent) => ViewerRequest::Intent { conn, intent, reply: IntentReply::Send(send) },
        None => ViewerRequest::Send(conn, send),
    };
    ctx.queue_room_task(RoomTask::Request(channel, request));
}

impl Sessions {
    /// Handles a SUB frame, or with `rpc_id` its JSON-RPC form.
    pub(super) fn on_sub(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        sub: &Sub<'_>,
        rpc_id: Option<RpcId<'static>>,
    ) {
        // Earlier SENDs must not be overtaken by a leave.
        self.submit_sends(ctx);
        let intent = Intent::decode(sub.action, sub.param);
        let reply = IntentReply::Sub { sub_no: sub.sub_no.into(), action: sub.action, rpc_id };
        let channel = ChannelId::new(sub.channel_id, sub.channel_type);
        let request = ViewerRequest::Intent { conn, intent, reply };
        ctx.queue_room_task(RoomTask::Request(channel, request));
    }

    /// Routes a SEND to a live channel.
    pub(crate) fn route_live_send(ctx: &mut Context, mut send: ClientSend, is_viewer: bool) {
        if is_viewer {
            send.origin.mark_viewer();
        }
        route(ctx, send);
    }

    /// Answers a join or leave. `None`: the channel is not a room.
    pub(crate) fn reply_to_intent(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        channel: &ChannelId,
        reply: IntentReply,
        code: Option<Code>,
    ) {
        match (reply, code) {
            (IntentReply::Send(send), None) => route(ctx, send),
            // Written directly, so that it precedes the backlog.
            (IntentReply::Send(send), Some(code)) => {
                self.acknowledge(
                    ctx,
                    send.origin,
                    Ack { message_id: send.message.id, seq: 0, reason: Reason::Code(code) },
                );
            }
            // Existing listeners of the JS SDK do not expect a reply.
            (IntentReply::Sub { rpc_id: None, .. }, None) => {}
            (IntentReply::Sub { sub_no, action, rpc_id }, code) => {
                let Some(mut entry) = self.take_conn(conn) else { return };
                let ack = Suback {
                    sub_no: &sub_no,
                    channel_id: &channel.id,
                    channel_type: channel.kind,
                    action,
                    reason: code.unwrap_or(Code::ChannelNotExist).into(),
                };
                match rpc_id {
                    Some(id) => {
                        entry
                            .link
                            .write(ctx, true, |out| jsonrpc::encode_sub_result(out, &id, &ack));
                    }
                    None => entry.link.write_frame(ctx, &Frame::Suback(ack)),
                }
                self.put_conn(entry);
            }
        }
    }
}

//! Decodes incoming bytes into frames and JSON-RPC requests, and dispatches them.

use super::{
    Conn, ConnState, Live, Session, Sessions,
    recvack::on_recvack,
    submit::{expired_ack, reject_oversized, submit, submit_rpc},
    subscribe::may_be_intent,
    window::Reading,
};
use crate::{
    effect::Effect,
    model::id::ConnId,
    protocol::{
        forwarded::Forwarded,
        frame::{self, Flags, Frame, FrameError, Sub},
        inbound::{Incoming, WireError},
        jsonrpc::{self, RpcCall, RpcRequest, RpcSub},
        notification::decode_opt_in,
        websocket::{CloseCode, HEAD_SIZE_MAX},
    },
    shard::context::{Context, Rejected},
};

/// The maximum bytes buffered while a login is pending. A connection that sends more is closed.
const WAITING_SIZE_MAX: usize = 2 * frame::FRAME_SIZE_MAX;

/// The maximum bytes accepted up to the end of CONNECT, including the cookies of a WebSocket
/// upgrade.
const PRE_CONNECT_SIZE_MAX: usize = HEAD_SIZE_MAX;

/// The read loop's next action after a frame.
pub(super) enum ReadAction {
    Next,
    /// Later frames wait.
    Pause,
    /// Flush buffered output, then close the socket.
    Close(CloseCode),
    /// The input is malformed: close once the preceding sends are acknowledged.
    Malformed(CloseCode),
}

impl Sessions {
    /// Processes bytes that waited `unread_us` in a connection's socket.
    pub(crate) fn read(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        bytes: &mut [u8],
        unread_us: u32,
    ) {
        let Some(mut entry) = self.take_conn(conn) else {
            return;
        };
        let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let received = usize::try_from(entry.link.traffic.bytes_in).unwrap_or(usize::MAX);
        if !entry.inbound.is_pong(bytes) {
            entry.link.mark_active(ctx.now.mono_ms);
        }
        entry.link.traffic.bytes_in += size;
        ctx.metrics.traffic.bytes_in += size;
        let is_unauthenticated = matches!(entry.link.session, Session::Greeting);
        let room = if is_unauthenticated {
            PRE_CONNECT_SIZE_MAX.saturating_sub(received)
        } else {
            bytes.len()
        };
        let (first, rest) = bytes.split_at_mut(room.min(bytes.len()));
        self.on_input(ctx, entry, first, unread_us);
        if rest.is_empty() {
            return;
        }
        let Some(entry) = self.take_conn(conn) else {
            return;
        };
        if matches!(entry.link.session, Session::Greeting) {
            let reason = format!("no CONNECT within the first {PRE_CONNECT_SIZE_MAX} bytes");
            log_rejected_connection(ctx, &entry.link, &reason);
            self.disconnect(ctx, entry, CloseCode::TooBig);
        } else {
            self.on_input(ctx, entry, rest, unread_us);
        }
    }

    /// Reads frames until no complete one remains, or the connection pauses or closes. `waited_us`: how long
    /// ago they arrived.
    pub(super) fn read_frames(
        &mut self,
        ctx: &mut Context,
        mut entry: Box<Conn>,
        bytes: &mut [u8],
        waited_us: u32,
    ) {
        let Conn { inbound, link } = &mut *entry;
        let mut feed = inbound.feed(bytes);
        let flow = loop {
            // Decoding consumes a packet, so check for a pause first.
            if matches!(link.session, Session::Authenticating(_)) {
                break ReadAction::Pause;
            }
            if link.is_throttled() {
                break ReadAction::Next;
            }
            let written = ctx.out.bytes.len();
            let incoming = feed.next(&mut ctx.out.bytes);
            if ctx.out.bytes.len() > written {
                let range = written..ctx.out.bytes.len();
                ctx.out.push_write(link.conn, range);
            }
            let flow = match incoming {
                Ok(None) => break ReadAction::Next,
                Ok(Some(Incoming::Forwarded(forwarded))) => {
                    link.resolve_client_address(ctx, Some(&forwarded));
                    ReadAction::Next
                }
                Ok(Some(Incoming::Frame(frame))) => self.on_frame(ctx, link, frame, waited_us),
                Ok(Some(Incoming::Rpc(Ok(request)))) => self.on_rpc(ctx, link, request, waited_us),
                Ok(Some(Incoming::Rpc(Err(error)))) => {
                    link.write(ctx, true, |out| {
                        jsonrpc::encode_error(out, error.id.as_ref(), 0, &error.message);
                    });
                    if link.session.live().is_some() {
                        ReadAction::Next
                    } else {
                        log_rejected_connection(ctx, link, "invalid JSON-RPC request");
                        ReadAction::Close(CloseCode::Protocol)
                    }
                }
                Ok(Some(Incoming::Reply(_) | Incoming::Close)) => {
                    ReadAction::Close(CloseCode::GoingAway)
                }
                Err(error) => {
                    ctx.metrics.protocol_errors += 1;
                    if link.session.live().is_none() {
                        log_rejected_connection(ctx, link, &error.to_string());
                    }
                    if let WireError::Frame(FrameError::Oversized {
                        client_seq: Some(seq), ..
                    }) = error
                    {
                        // Earlier sends are answered first.
                        self.submit_sends(ctx);
                        reject_oversized(ctx, link, seq);
                    }
                    ReadAction::Malformed(error.close_code())
                }
            };
            if !matches!(flow, ReadAction::Next) {
                break flow;
            }
        };
        drop(feed);
        if link.is_throttled() {
            let arrived_us = ctx.now.mono_us - u64::from(waited_us);
            self.backlogs.on_paused(ctx, link.conn, inbound.has_unread().then_some(arrived_us));
        }
        match flow {
            ReadAction::Pause if inbound.buffered_size() > WAITING_SIZE_MAX => {
                self.disconnect(ctx, entry, CloseCode::TooBig);
            }
            ReadAction::Next | ReadAction::Pause => self.put_conn(entry),
            ReadAction::Malformed(code)
                if link.session.live().is_some_and(Live::has_pending_sends) =>
            {
                link.closing = Some(code);
                self.put_conn(entry);
            }
            ReadAction::Close(code) | ReadAction::Malformed(code) => {
                self.disconnect(ctx, entry, code)
            }
        }
    }

    fn on_frame(
        &mut self,
        ctx: &mut Context,
        link: &mut ConnState,
        frame: Frame<'_>,
        waited_us: u32,
    ) -> ReadAction {
        link.traffic.frames_in += 1;
        ctx.metrics.traffic.frames_in += 1;
        match (&mut link.session, frame) {
            (Session::Greeting, Frame::Connect(connect)) => {
                self.on_connect(ctx, link, &connect, None)
            }
            (Session::Greeting, _) => {
                let reason = match ctx.settings.json_off {
                    true => "first frame is not CONNECT; JSON-RPC is disabled by disableJSONRPC",
                    false => "first frame is not CONNECT",
                };
                log_rejected_connection(ctx, link, reason);
                ReadAction::Close(CloseCode::Policy)
            }
            (Session::Authenticating(_), _) => ReadAction::Pause,
            (Session::Live(_), Frame::Send(send))
                if has_expired(link.reading, send.channel_type, send.flags) =>
            {
                let ack =
                    expired_ack(ctx, link, (&send).into(), send.flags, send.client_seq, waited_us);
                link.write_ack(ctx, ack, None);
                ReadAction::Next
            }
            (Session::Live(_), Frame::Send(send)) => {
                submit(ctx, link, &send, waited_us, &mut self.unchecked);
                self.window.on_send(ctx, link, send.payload.len(), waited_us);
                if self.unchecked.is_full() {
                    self.submit_sends(ctx);
                }
                ReadAction::Next
            }
            (Session::Live(_), Frame::Recvack(ack)) => {
                on_recvack(ctx, link, ack.flags, ack.message_id);
                ReadAction::Next
            }
            (Session::Live(_), Frame::Sub(sub)) => {
                self.on_sub(ctx, link.conn, &sub, None);
                ReadAction::Next
            }
            (Session::Live(_), Frame::Ping) => {
                ctx.metrics.pings += 1;
                link.write_frame(ctx, &Frame::Pong);
                ReadAction::Next
            }
            (Session::Live(_), Frame::Event(event)) => {
                if let Some(updates) = decode_opt_in(event.kind, event.data) {
                    link.enable_updates(ctx, updates);
                }
                ReadAction::Next
            }
            // Server-to-client frames, and frames that WuKongIM v2 ignores
            // (docs/reference/client-protocol.md#frames).
            (
                Session::Live(_),
                Frame::Connect(_)
                | Frame::Connack(_)
                | Frame::Sendack(_)
                | Frame::Recv(_)
                | Frame::Pong
                | Frame::Disconnect(_)
                | Frame::Suback(_),
            ) => ReadAction::Next,
        }
    }

    fn on_rpc(
        &mut self,
        ctx: &mut Context,
        link: &mut ConnState,
        request: RpcRequest<'_>,
        waited_us: u32,
    ) -> ReadAction {
        link.traffic.frames_in += 1;
        ctx.metrics.traffic.frames_in += 1;
        let id = request.id.unwrap_or_default();
        match (&mut link.session, request.call) {
            (Session::Greeting, RpcCall::Connect(connect)) => {
                self.on_rpc_connect(ctx, link, &connect, id.into_owned())
            }
            (Session::Greeting, _) => {
                let reason = "the first request must be connect";
                link.write(ctx, true, |out| jsonrpc::encode_error(out, Some(&id), 0, reason));
                log_rejected_connection(ctx, link, reason);
                ReadAction::Close(CloseCode::Policy)
            }
            (Session::Authenticating(_), _) => ReadAction::Pause,
            (Session::Live(_), RpcCall::Send(send))
                if has_expired(link.reading, send.channel_type, send.flags) =>
            {
                let ack = expired_ack(ctx, link, (&send).into(), send.flags, 0, waited_us);
                link.write_ack(ctx, ack, Some(&id));
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::Send(send)) => {
                let size = send.payload.len();
                submit_rpc(ctx, link, send, id.into_owned(), waited_us);
                self.window.on_send(ctx, link, size, waited_us);
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::Recvack(ack)) => {
                on_recvack(ctx, link, ack.flags, ack.message_id);
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::EnableUpdates(updates)) => {
                link.enable_updates(ctx, updates);
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::Sub(call)) => {
                let RpcSub { action, channel_type, ref sub_no, ref channel_id, ref param } = call;
                let sub = Sub { setting: 0, sub_no, channel_id, channel_type, action, param };
                self.on_sub(ctx, link.conn, &sub, Some(id.into_owned()));
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::Ping) => {
                ctx.metrics.pings += 1;
                link.write(ctx, true, |out| jsonrpc::encode_ping_result(out, &id));
                ReadAction::Next
            }
            (Session::Live(_), RpcCall::Connect(_) | RpcCall::Disconnect { .. }) => {
                ReadAction::Next
            }
        }
    }
}

impl ConnState {
    /// Fixes the client address of a connection from a trusted proxy, once: from the forwarded
    /// address, or at CONNECT if there was none.
    pub(super) fn resolve_client_address(
        &mut self,
        ctx: &mut Context,
        forwarded: Option<&Forwarded>,
    ) {
        if !std::mem::take(&mut self.may_forward_address) {
            return;
        }
        let client =
            forwarded.and_then(|forwarded| forwarded.client(&ctx.settings.trusted_proxies));
        self.peer = client.unwrap_or(self.peer);
        if ctx.settings.counts_addresses {
            ctx.out.effects.push(Effect::ClientAddress { conn: self.conn, client: self.peer.ip() });
        }
    }
}

/// Whether a SEND is rejected for having waited too long.
fn has_expired(reading: Reading, channel_type: u8, flags: Flags) -> bool {
    reading == Reading::Rejecting && !may_be_intent(channel_type, flags.to_bits())
}

/// Logs the rejection of an unauthenticated connection.
fn log_rejected_connection(ctx: &mut Context, link: &ConnState, reason: &str) {
    ctx.log_rejection(Rejected::Connection, &link.peer.ip().to_string(), reason);
}

//! SEND and SENDACK: turns a frame into a message for the channel's Raft group, and reports the
//! result (docs/reference/client-protocol.md#send).

use std::{collections::VecDeque, net::IpAddr};

use bytes::Bytes;

use super::{
    ConnState, Live, Sessions,
    subscribe::{may_be_intent, queue_live_send},
};
use crate::{
    effect::Effect,
    model::{
        access::visitor,
        channel_info::kind,
        demo,
        hook::SenderSession,
        id::{ChannelId, ConnId, Name, has_special_char, person_channel, person_peer},
        message::Message,
        rejection::RejectedSend,
        trace::{Action, TraceRecord},
    },
    peer::envelope::Origin,
    protocol::{
        crypto::VerifyBatch,
        frame::{Flags, Frame, Send, Sendack},
        jsonrpc::{self, RpcId, RpcSend},
        reason_code::Code,
    },
    shard::{
        context::{Ack, Context, Reason, Rejected},
        hooks, rate_limit,
        task::ClientSend,
    },
};

use rand_core::Rng as _;

/// The maximum number of SENDs verified in one batch.
const SENDS_MAX: usize = 64;

/// Decoded SENDs, in order, that await verification of their message keys.
#[derive(Debug, Default)]
pub(super) struct Unchecked {
    sends: Vec<DecodedSend>,
    keys: VerifyBatch,
}

/// A session's pending JSON-RPC sends. Maps a local number to each request ID.
#[derive(Debug, Default)]
pub(super) struct RpcSends {
    ids: VecDeque<(u64, RpcId<'static>)>,
    last: u64,
}

impl RpcSends {
    /// Registers a send and returns its number, which is never 0.
    fn add(&mut self, id: RpcId<'static>) -> u64 {
        self.last += 1;
        self.ids.push_back((self.last, id));
        self.last
    }

    fn take(&mut self, number: u64) -> Option<RpcId<'static>> {
        let index = self.ids.iter().position(|(waiting, _)| *waiting == number)?;
        self.ids.remove(index).map(|(_, id)| id)
    }
}

/// A decoded and decrypted SEND.
#[derive(Debug)]
struct DecodedSend {
    message: Message,
    origin: Origin,
    code: Code,
    waited_us: u32,
    /// Whether its message key is queued for verification.
    is_signed: bool,
    /// The sender's session, if hooks are active.
    hook_session: Option<Box<SenderSession>>,
}

impl Unchecked {
    /// Whether a larger batch would be no faster.
    pub(super) const fn is_full(&self) -> bool {
        self.sends.len() >= SENDS_MAX || self.keys.is_full()
    }

    /// The previous SEND's channel, if it had the same sender and recipient.
    fn last_channel(&self, uid: &Name, send: &Send<'_>) -> Option<ChannelId> {
        let Message { channel, from, .. } = &self.sends.last()?.message;
        let is_same = from == uid
            && [channel.kind, send.channel_type] == [kind::PERSON; 2]
            && person_peer(&channel.id, uid) == send.channel_id;
        is_same.then(|| channel.clone())
    }
}

/// Decrypts a SEND and queues it for key verification. [`Sessions::submit_sends`] then routes or
/// rejects it.
pub(super) fn submit(
    ctx: &mut Context,
    link: &mut ConnState,
    send: &Send<'_>,
    waited_us: u32,
    unchecked: &mut Unchecked,
) {
    let id = ctx.ids.next(ctx.now.unix_ms);
    count_message_in(ctx, link, send.payload.len());
    let flags = send.flags.to_bits();
    let (session, address) = (ctx.session(link.conn), link.peer.ip());
    let Some(live) = link.session.live_mut() else {
        return;
    };
    let origin = Origin::Session { session, client_seq: send.client_seq, flags, rpc: 0 };
    let mut code = live.begin_send(ctx, id, address);
    let mut payload = Vec::new();
    let mut is_signed = false;
    match &live.cipher {
        Some(cipher) if code == Code::Success || may_be_intent(send.channel_type, flags) => {
            if cipher.open(send.payload, &mut payload).is_ok() {
                unchecked.keys.push(cipher, send);
                is_signed = true;
            } else if code == Code::Success {
                code = Code::PayloadDecodeError;
            }
        }
        Some(_) => {}
        None => payload.extend_from_slice(send.payload),
    }
    if is_invalid_channel(ctx, send.channel_id, send.channel_type) {
        code = Code::ChannelIDError;
    }
    let message = Message {
        id,
        seq: 0,
        channel: unchecked
            .last_channel(&live.uid, send)
            .unwrap_or_else(|| stored_channel(&live.uid, send.channel_id, send.channel_type)),
        from: live.uid.clone(),
        client_msg_no: send.client_msg_no.into(),
        flags,
        setting: send.setting,
        expire: send.expire,
        timestamp: 0,
        topic: send.topic.into(),
        stream_no: send.stream_no.unwrap_or_default().into(),
        display_channel_id: None,
        revision: None,
        payload: payload.into(),
    };
    let hook_session = live.hook_session(ctx, link.conn);
    unchecked.sends.push(DecodedSend { message, origin, code, waited_us, is_signed, hook_session });
}

/// A SEND over JSON-RPC.
pub(super) fn submit_rpc(
    ctx: &mut Context,
    link: &mut ConnState,
    send: RpcSend<'_>,
    rpc_id: RpcId<'static>,
    waited_us: u32,
) {
    let id = ctx.ids.next(ctx.now.unix_ms);
    count_message_in(ctx, link, send.payload.len());
    let client_msg_no: Name = if send.client_msg_no.is_empty() {
        let mut bytes = [0; 16];
        ctx.rng.fill_bytes(&mut bytes);
        format!("{:032x}", u128::from_be_bytes(bytes)).into()
    } else {
        (&*send.client_msg_no).into()
    };
    let (session, address) = (ctx.session(link.conn), link.peer.ip());
    let Some(live) = link.session.live_mut() else {
        return;
    };
    let rpc = live.rpc_sends.get_or_insert_default().add(rpc_id);
    let flags = send.flags.to_bits();
    let origin = Origin::Session { session, client_seq: 0, flags, rpc };
    let mut code = live.begin_send(ctx, id, address);
    if is_invalid_channel(ctx, &send.channel_id, send.channel_type) {
        code = Code::ChannelIDError;
    }
    let message = Message {
        id,
        seq: 0,
        channel: stored_channel(&live.uid, &send.channel_id, send.channel_type),
        from: live.uid.clone(),
        client_msg_no,
        flags,
        setting: send.setting,
        expire: send.expire,
        timestamp: 0,
        topic: (*send.topic).into(),
        stream_no: "".into(),
        display_channel_id: None,
        revision: None,
        payload: send.payload.into(),
    };
    let hook_session = live.hook_session(ctx, link.conn);
    dispatch(ctx, ClientSend { message, origin, code, waited_us, hook_session });
}

/// Rejects a SEND that exceeds the frame size limit; only its client seq was decoded. Without a
/// SENDACK, the client would resend it after every reconnect.
pub(super) fn reject_oversized(ctx: &mut Context, link: &mut ConnState, client_seq: u32) {
    let session = ctx.session(link.conn);
    let Some(live) = link.session.live_mut() else {
        return;
    };
    live.waiting += 1;
    let id = ctx.ids.next(ctx.now.unix_ms);
    let origin = Origin::Session { session, client_seq, flags: 0, rpc: 0 };
    record_unrouted(ctx, live, id, None, Code::NotAllowSend);
    ctx.reply_to_sender(origin, id, 0, Code::NotAllowSend);
}

/// The fields of a SEND that identify it to an operator.
#[derive(Clone, Copy)]
pub(super) struct SendLabel<'a> {
    channel_id: &'a str,
    channel_type: u8,
    client_msg_no: &'a str,
}

impl<'a> From<&'a Send<'_>> for SendLabel<'a> {
    fn from(send: &'a Send<'_>) -> Self {
        let Send { channel_id, channel_type, client_msg_no, .. } = *send;
        Self { channel_id, channel_type, client_msg_no }
    }
}

impl<'a> From<&'a RpcSend<'_>> for SendLabel<'a> {
    fn from(send: &'a RpcSend<'_>) -> Self {
        let RpcSend { channel_id, channel_type, client_msg_no, .. } = send;
        Self { channel_id, channel_type: *channel_type, client_msg_no }
    }
}

/// Keeps the rejection of a SEND that never became a message, for the message trace.
fn record_unrouted(
    ctx: &mut Context,
    live: &Live,
    message_id: i64,
    label: Option<SendLabel<'_>>,
    code: Code,
) {
    ctx.recent_rejections.push(RejectedSend {
        message_id,
        from: live.uid.clone(),
        channel: label.map(|it| stored_channel(&live.uid, it.channel_id, it.channel_type)),
        client_msg_no: label.map_or("", |it| it.client_msg_no).into(),
        reason: code.into(),
        is_from_hook: false,
        time_ms: ctx.now.unix_ms,
    });
}

/// The rejection of a SEND that has waited too long. It is not routed and takes no part in the window.
pub(super) fn expired_ack(
    ctx: &mut Context,
    link: &mut ConnState,
    label: SendLabel<'_>,
    flags: Flags,
    client_seq: u32,
    waited_us: u32,
) -> Sendack {
    let message_id = ctx.ids.next(ctx.now.unix_ms);
    ctx.metrics.flow.rejected_by_wait += 1;
    ctx.metrics.acks.record(waited_us.into());
    if let Some(live) = link.session.live_mut() {
        live.on_expired(ctx);
        count_rejection(ctx, live, Reason::Code(Code::RateLimit));
        record_unrouted(ctx, live, message_id, Some(label), Code::RateLimit);
    }
    Sendack { flags, message_id, client_seq, message_seq: 0, reason: Code::RateLimit.into() }
}

fn count_rejection(ctx: &mut Context, live: &Live, reason: Reason) {
    ctx.metrics.sends_rejected += 1;
    ctx.metrics.sends_rejected_by_code.increment(reason);
    ctx.log_rejection(Rejected::Send, &live.uid, reason.cause());
}

fn count_message_in(ctx: &mut Context, link: &mut ConnState, size: usize) {
    for traffic in [&mut link.traffic, &mut ctx.metrics.traffic] {
        traffic.messages_in += 1;
        traffic.message_bytes_in += u64::try_from(size).unwrap_or(u64::MAX);
    }
}

/// Converts a client's channel ID to its stored form.
fn stored_channel(uid: &str, channel_id: &str, channel_type: u8) -> ChannelId {
    let id: Name = match channel_type {
        kind::PERSON => person_channel(uid, channel_id).into(),
        kind::AGENT => format!("{uid}@{channel_id}").into(),
        _ => channel_id.into(),
    };
    ChannelId { id, kind: channel_type }
}

/// Whether a client-supplied channel ID is invalid.
fn is_invalid_channel(ctx: &Context, channel_id: &str, channel_type: u8) -> bool {
    let uid = match channel_type {
        kind::PERSON | kind::AGENT => Some(channel_id),
        kind::CUSTOMER_SERVICE => channel_id.split('|').next().filter(|uid| !uid.is_empty()),
        _ => None,
    };
    let is_invalid_uid = uid.is_some_and(|uid| uid.trim().is_empty() || has_special_char(uid));
    is_invalid_uid || channel_id.len() > ctx.settings.channel_id_size_max
}

fn dispatch(ctx: &mut Context, send: ClientSend) {
    match send.origin.session() {
        Some(session) if send.message.channel.kind == kind::LIVE => {
            queue_live_send(ctx, session.conn, send);
        }
        _ => route(ctx, send),
    }
}

/// Routes a message to its channel's Raft group, through moderation if hooks are active, or rejects
/// it.
pub(super) fn route(ctx: &mut Context, send: ClientSend) {
    let ClientSend { message, origin, mut code, waited_us, hook_session } = send;
    if !message.fits_in_frame(!ctx.settings.encryption_off) {
        code = Code::NotAllowSend;
    }
    if code == Code::Success && demo::is_name(&message.from) {
        code = demo::check_send(&message);
    }
    if code != Code::Success {
        return ctx.reject_send(origin, &message, Reason::Code(code));
    }
    if ctx.settings.is_visitor(&message.from) && visitor(&message.channel) != Some(&*message.from) {
        return ctx.reject_send(origin, &message, Reason::VisitorRestricted);
    }
    if ctx.settings.traces
        && let Origin::Session { session, .. } = &origin
    {
        let step = TraceRecord::new(Action::OnSend, &message, &message.from, Some(session.conn));
        ctx.out.effects.push(Effect::Trace(step.into()));
    }
    match hook_session {
        None => ctx.queue_client_send(message, origin, waited_us),
        Some(session) => hooks::moderate(ctx, message, origin, *session, waited_us),
    }
}

impl Sessions {
    /// Whether [`Self::submit_sends`] has work.
    #[inline]
    pub(crate) fn has_unsubmitted(&self) -> bool {
        !self.unchecked.sends.is_empty()
    }

    /// Verifies the message keys of the decoded SENDs, then routes them.
    pub(crate) fn submit_sends(&mut self, ctx: &mut Context) {
        if self.unchecked.sends.is_empty() {
            return;
        }
        let mut verdicts = self.unchecked.keys.verify().into_iter();
        for send in self.unchecked.sends.drain(..) {
            let DecodedSend { mut message, origin, mut code, waited_us, is_signed, hook_session } =
                send;
            if is_signed && verdicts.next() != Some(true) {
                message.payload = Bytes::new();
                if code == Code::Success {
                    code = Code::PayloadDecodeError;
                }
            }
            dispatch(ctx, ClientSend { message, origin, code, waited_us, hook_session });
        }
    }

    /// Writes the SENDACK or JSON-RPC result of a send.
    pub(crate) fn acknowledge(&mut self, ctx: &mut Context, origin: Origin, ack: Ack) {
        let Ack { message_id, seq, reason } = ack;
        let Origin::Session { session, client_seq, flags, rpc } = origin else {
            return;
        };
        let Some(mut entry) = self.take_conn(session.conn) else {
            return;
        };
        let ack = Sendack {
            flags: Flags::from_bits(flags),
            message_id,
            client_seq,
            message_seq: u32::try_from(seq).unwrap_or(u32::MAX),
            reason: reason.into(),
        };
        self.window.on_acknowledged(ctx, &mut entry.link, reason.is_success());
        let mut rpc_id = None;
        if let Some(live) = entry.link.session.live_mut() {
            if !reason.is_success() {
                count_rejection(ctx, live, reason);
            }
            // This may be a retry of a send from another connection, so the client already has the
            // message.
            if ctx.routing.has_peers() && seq > 0 && !live.history_mut().has_sent(message_id) {
                live.history_mut().mark_seen(message_id, ctx.now.mono_ms);
            }
            rpc_id = live.rpc_sends.as_mut().and_then(|sends| sends.take(rpc));
        }
        entry.link.write_ack(ctx, ack, rpc_id.as_ref());
        let is_over = !entry.link.session.live().is_some_and(Live::has_pending_sends);
        match entry.link.closing.filter(|_| is_over) {
            Some(code) => self.disconnect(ctx, entry, code),
            None => self.put_conn(entry),
        }
    }
}

impl ConnState {
    /// Writes a SENDACK, or the result of the JSON-RPC request with this ID.
    pub(super) fn write_ack(
        &mut self,
        ctx: &mut Context,
        ack: Sendack,
        rpc_id: Option<&RpcId<'_>>,
    ) {
        let written = ctx.metrics.traffic.bytes_out;
        match rpc_id.zip(self.session.live().and_then(|live| live.json)) {
            Some((id, dialect)) => self.write(ctx, true, |out| {
                jsonrpc::encode_send_result(out, dialect, id, &ack);
            }),
            None => self.write_frame(ctx, &Frame::Sendack(ack)),
        }
        ctx.metrics.sendacks += 1;
        ctx.metrics.sendack_bytes += ctx.metrics.traffic.bytes_out - written;
    }
}

impl Live {
    /// The session details passed to hooks, if any is active. Demo sends are not moderated.
    fn hook_session(&self, ctx: &Context, conn: ConnId) -> Option<Box<SenderSession>> {
        (ctx.hooks.is_active() && !demo::is_name(&self.uid)).then(|| {
            let (device_flag, device_level) = (self.device_flag, self.device_level);
            Box::new(SenderSession {
                conn,
                device_id: self.device_id.clone(),
                device_flag,
                device_level,
            })
        })
    }

    /// Records a new send, and checks the send ban and the rate limits that do not depend on the
    /// channel.
    fn begin_send(&mut self, ctx: &mut Context, message_id: i64, address: IpAddr) -> Code {
        let now_ms = ctx.now.mono_ms;
        self.waiting += 1;
        if ctx.routing.has_peers() {
            self.history_mut().mark_sent(message_id, now_ms);
        }
        if self.send_ban {
            return Code::SendBan;
        }
        let per_second_max = match demo::is_name(&self.uid) {
            true => demo::SENDS_PER_SECOND_MAX,
            false => ctx.settings.sends_per_second_max,
        };
        if per_second_max > 0 {
            let second = u32::try_from(now_ms / 1000).unwrap_or(u32::MAX);
            let sender = self.sender.get_or_insert_default();
            if second != sender.second {
                (sender.second, sender.count_in_second) = (second, 0);
            }
            sender.count_in_second = sender.count_in_second.saturating_add(1);
            if sender.count_in_second > per_second_max {
                ctx.metrics.sends_limited.connection += 1;
                return Code::RateLimit;
            }
        }
        if ctx.limits.is_enabled() && !rate_limit::may_send(ctx, &self.uid, address) {
            return Code::RateLimit;
        }
        Code::Success
    }
}

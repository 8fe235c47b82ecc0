//! RECV and EVENT: encodes a message for each of its recipients (docs/reference/client-protocol.md#recv).

use std::ops::Range;

use super::{
    Live, Sessions,
    push_history::{Order, ordering_key},
    unacked::UnackedPush,
};
use crate::{
    effect::{Effect, Outbox},
    model::{
        channel_info::kind,
        id::{ConnId, SYSTEM_UID},
        message::{Message, SharedMessage},
        trace::{Action, TraceRecord},
    },
    protocol::{
        crypto::SealBatch,
        frame::{Event, Flags, Frame, RecvHead, encode, encode_recv, encode_unsealed_recv},
        jsonrpc::{self, Dialect},
        outbound::Framing,
    },
    shard::{context::Context, message_id, task::Task},
    util::warning::Warning,
};

/// The first protocol version that supports EVENT (docs/reference/client-protocol.md#event).
pub(super) const EVENT_VERSION_MIN: u8 = 5;

/// While the shard is over its budget for unacknowledged RECVs, each connection shrinks towards these limits.
const RESERVED_COUNT: usize = 64;
const RESERVED_SIZE: usize = 256 << 10;

const HISTORY_FULL: &str =
    "push history memory is full; closing a session with many active channels";

/// The last packet written, reused for the next recipient of the same message. A plaintext packet
/// is shared in the outbox. An encrypted one is copied before encryption, so the batch must not be
/// sealed in between.
#[derive(Default)]
pub(super) struct LastPacket {
    /// Kept apart, so that a mixed audience does not validate the payload once per recipient.
    v3: Option<(Encoding, Range<usize>)>,
    other: Option<(Encoding, Range<usize>)>,
}

/// The properties that two recipients must share to receive identical bytes.
#[derive(PartialEq, Eq, Clone, Copy)]
struct Encoding {
    json: Option<Dialect>,
    is_encrypted: bool,
    version: u8,
    framing: Framing,
    own: bool,
}

impl LastPacket {
    fn slot(&mut self, form: Encoding) -> &mut Option<(Encoding, Range<usize>)> {
        if form.json == Some(Dialect::V3) { &mut self.v3 } else { &mut self.other }
    }

    fn of(&mut self, form: Encoding) -> Option<Range<usize>> {
        self.slot(form).as_ref().filter(|(last, _)| *last == form).map(|(_, range)| range.clone())
    }
}

impl Sessions {
    /// Writes a message to local connections. `sharers` is the total number of its recipients on
    /// this shard.
    pub(crate) fn push(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        conns: &[ConnId],
        sharers: usize,
    ) {
        if message.is_notification() {
            return self.push_notification(ctx, message, conns);
        }
        let charge = UnackedPush::charge_of(message, sharers);
        let is_over_budget = ctx.memory.unacked.is_full();
        let mut last = LastPacket::default();
        // A room's messages have two paths even on a single node.
        let is_ordered = ctx.routing.has_peers() || message.channel.kind == kind::LIVE;
        let order = is_ordered.then(|| ordering_key(message));
        let mut late = Vec::new();
        let mut recv_count = 0;
        for conn in conns {
            let entry = match self.conns.get_mut(conn.index()) {
                Some(Some(entry)) if entry.link.conn == *conn => entry,
                _ => {
                    self.departed.on_push(ctx, *conn, message);
                    continue;
                }
            };
            let is_silent = entry.link.is_silent(ctx.now.mono_ms);
            let Some(live) = entry.link.session.live_mut() else {
                continue;
            };
            // Another node or leader may already have pushed this message or newer ones.
            if let Some(order) = &order {
                let history = live.history.get_or_insert_default();
                match history.push(&live.uid, message, order, ctx) {
                    Order::Next => {}
                    Order::Skip | Order::BeforeFirst => continue,
                    Order::Late => {
                        late.push(*conn);
                        continue;
                    }
                    Order::Full => {
                        ctx.warn_throttled(HISTORY_FULL, || Warning::new(HISTORY_FULL));
                        late.push(*conn);
                        continue;
                    }
                }
            }
            if message.is_event() {
                let size = write_event(&mut ctx.out, *conn, live, message, &mut last);
                if let Some(size) = size {
                    entry.link.traffic.count_event_out(size);
                    ctx.metrics.traffic.count_event_out(size);
                    ctx.metrics.events_pushed += 1;
                }
                continue;
            }
            let batch = &mut self.batch;
            let size = write_recv(&mut ctx.out, *conn, live, message, &mut last, batch);
            let Some(size) = size else { continue };
            recv_count += 1;
            entry.link.traffic.count_message_out(size);
            ctx.metrics.traffic.count_message_out(size);
            if ctx.settings.traces && message.channel.kind == kind::PERSON {
                let step = TraceRecord::new(Action::PushOnline, message, &live.uid, Some(*conn));
                ctx.out.effects.push(Effect::Trace(step.into()));
            }
            if message.is_stored() {
                let waiting = UnackedPush::new(message.clone(), charge, ctx.now.mono_ms);
                live.unacked.push(waiting);
                live.shrink_unacked(ctx, is_silent, is_over_budget);
            }
        }
        if let Some(age_ms) = message_id::age_ms(message.id, ctx.now.unix_ms) {
            ctx.metrics.deliveries.record_many(age_ms.saturating_mul(1_000), recv_count);
        }
        if self.batch.is_full() {
            self.seal(ctx);
        }
        // Never push out of order: close the session so that its client reconnects and resyncs (G6,
        // G8).
        self.close_for_resync(ctx, late, &[]);
    }

    /// Encrypts the RECVs written so far.
    #[inline]
    pub(crate) fn seal(&mut self, ctx: &mut Context) {
        self.batch.seal(&mut ctx.out.bytes);
    }
}

impl Live {
    /// Drops the oldest unacknowledged RECVs that exceed the limits. A silent master device with
    /// such a backlog counts as offline, so the dropped messages raise offline events.
    fn shrink_unacked(&mut self, ctx: &mut Context, is_silent: bool, is_over_budget: bool) {
        let (mut count_max, mut size_max) =
            (ctx.settings.unacked_count_max, ctx.settings.unacked_size_max);
        if is_over_budget {
            count_max = count_max.min(self.unacked.count().saturating_sub(2).max(RESERVED_COUNT));
            size_max = size_max.min(RESERVED_SIZE);
        }
        if !self.unacked.exceeds(count_max, size_max) {
            return;
        }
        let (messages, count) = self.unacked.shrink(count_max, size_max);
        ctx.metrics.retries_dropped += u64::try_from(count).unwrap_or(u64::MAX);
        if is_silent && self.is_master() {
            let uid = self.uid.clone();
            ctx.tasks.push_back(Task::Unacknowledged { uid, messages, lost: None });
        }
    }
}

/// The fields of a RECV other than its message key and payload.
pub(super) fn head_of<'a>(message: &'a Message, receiver: &str) -> RecvHead<'a> {
    let mut flags = Flags::from_bits(message.flags);
    flags.dup = false;
    if *message.from == *receiver {
        flags.red_dot = false;
    }
    RecvHead {
        flags,
        setting: message.setting,
        from_uid: if &*message.from == SYSTEM_UID { "" } else { &message.from },
        channel_id: message.channel_id_for(receiver),
        channel_type: message.channel.kind,
        expire: message.expire,
        client_msg_no: &message.client_msg_no,
        message_id: message.id,
        message_seq: u32::try_from(message.seq).unwrap_or(u32::MAX),
        timestamp: i32::try_from(message.timestamp).unwrap_or(i32::MAX),
        topic: &message.topic,
    }
}

/// Writes a RECV and returns its size, or `None` if it cannot be encoded for this recipient.
/// Encryption is deferred to the batch.
pub(super) fn write_recv(
    out: &mut Outbox,
    conn: ConnId,
    live: &Live,
    message: &SharedMessage,
    last: &mut LastPacket,
    batch: &mut SealBatch,
) -> Option<usize> {
    let own = live.uid == message.from;
    let (json, cipher) = (live.json, live.cipher.filter(|_| live.json.is_none()));
    let (version, framing) = (live.version, live.framing);
    let form = Encoding { json, is_encrypted: cipher.is_some(), version, framing, own };
    let is_shared = message.channel.kind != kind::PERSON;
    if is_shared && let Some(mut range) = last.of(form) {
        if let Some(cipher) = cipher {
            let start = out.bytes.len();
            out.bytes.extend_from_within(range.clone());
            batch.push_copy(cipher, start - range.start);
            range = start..out.bytes.len();
            *last.slot(form) = Some((form, range.clone()));
            out.push_write(conn, range.clone());
        } else {
            out.effects.push(Effect::Write { conn, range: range.clone() });
        }
        return Some(range.len());
    }
    let head = head_of(message, &live.uid);
    let mut blank = None;
    let range = write(out, conn, live, |out| {
        if let Some(dialect) = json {
            jsonrpc::encode_recv(out, dialect, &head, &message.payload);
            return true;
        }
        let Some(cipher) = &cipher else {
            return encode_recv(out, version, &head, None, &message.payload).is_ok();
        };
        let written = encode_unsealed_recv(out, version, &head, cipher, &message.payload);
        blank = written.ok().map(|blank| (blank, out.len()));
        blank.is_some()
    })?;
    if let Some((mut blank, end)) = blank {
        // The framing may have moved the packet.
        blank.move_to(end, range.end);
        batch.push(blank, &head);
    }
    let size = range.len();
    if is_shared {
        *last.slot(form) = Some((form, range));
    }
    Some(size)
}

pub(super) fn event_of(message: &Message) -> Event<'_> {
    Event {
        id: &message.stream_no,
        kind: &message.topic,
        timestamp: message.timestamp,
        data: &message.payload,
    }
}

/// Writes an EVENT and returns its size. Clients that do not support EVENT are skipped.
fn write_event(
    out: &mut Outbox,
    conn: ConnId,
    live: &Live,
    message: &Message,
    last: &mut LastPacket,
) -> Option<usize> {
    if live.json.is_none() && live.version < EVENT_VERSION_MIN {
        return None;
    }
    // The encoding is the same in all versions that support it.
    let (json, framing) = (live.json, live.framing);
    let form = Encoding { json, is_encrypted: false, version: 0, framing, own: false };
    if let Some(range) = last.of(form) {
        out.effects.push(Effect::Write { conn, range: range.clone() });
        return Some(range.len());
    }
    let event = event_of(message);
    let range = write(out, conn, live, |out| {
        if json.is_some() {
            jsonrpc::encode_event(out, &event);
            return true;
        }
        encode(&Frame::Event(event), live.version, out).is_ok()
    })?;
    let size = range.len();
    *last.slot(form) = Some((form, range));
    Some(size)
}

/// Writes a packet, discarding partial output if `put` fails.
fn write(
    out: &mut Outbox,
    conn: ConnId,
    live: &Live,
    put: impl FnOnce(&mut Vec<u8>) -> bool,
) -> Option<Range<usize>> {
    let start = out.bytes.len();
    let packet = live.framing.start(&mut out.bytes);
    if !put(&mut out.bytes) {
        out.bytes.truncate(start);
        return None;
    }
    live.framing.end(&mut out.bytes, packet);
    let range = start..out.bytes.len();
    out.push_write(conn, range.clone());
    Some(range)
}

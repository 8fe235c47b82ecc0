//! Messages for many viewers. Each is encoded once per wire format, and only encryption is repeated
//! per connection. They are never acknowledged or retransmitted.

use smallvec::SmallVec;

use super::{
    Live, Sessions,
    push::{EVENT_VERSION_MIN, event_of, head_of},
};
use crate::{
    model::{
        id::{ConnId, Name},
        message::{Message, SharedMessage},
    },
    protocol::{
        crypto::{Cipher, SealTemplate},
        frame::{Flags, Frame, encode, encode_recv, encode_unsealed_recv},
        jsonrpc::{self, Dialect},
        notification::Updates,
        outbound::Framing,
    },
    shard::{
        context::Context,
        memory::{Account, Charge},
    },
};

/// A message and the packets that have been encoded from it.
#[derive(Debug)]
pub(crate) struct Broadcast {
    pub(crate) message: SharedMessage,
    /// A backlog message also goes to the connection that sent it.
    is_replay: bool,
    /// `None` if the message cannot be sent in that format.
    packets: SmallVec<[(WireFormat, Option<Packet>); 1]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WireFormat {
    json: Option<Dialect>,
    is_encrypted: bool,
    version: u8,
    framing: Framing,
    has_updates_enabled: bool,
}

#[derive(Debug)]
struct Packet {
    bytes: Vec<u8>,
    /// Present if `bytes` still needs encryption.
    seal: Option<SealTemplate>,
    charge: Charge,
}

impl Broadcast {
    pub(crate) fn new(message: SharedMessage) -> Self {
        Self { message, is_replay: false, packets: SmallVec::new() }
    }

    pub(crate) fn replay(message: SharedMessage) -> Self {
        Self { is_replay: true, ..Self::new(message) }
    }

    /// The work of writing it to one connection: 1, plus 1 per KiB.
    pub(crate) fn cost(&self) -> usize {
        1 + (self.message.size() >> 10)
    }

    /// The bytes of its packets, which it charges to the budget itself.
    pub(crate) fn encoded_size(&self) -> usize {
        let packets = self.packets.iter().filter_map(|(_, packet)| packet.as_ref());
        packets.map(|packet| packet.charge.size()).sum()
    }

    /// While the budget is full, only the latest format is kept.
    fn packet(
        &mut self,
        (format, cipher): (WireFormat, Option<&Cipher>),
        account: &Account,
    ) -> Option<&Packet> {
        let index = self.packets.iter().position(|(known, _)| *known == format);
        let index = index.unwrap_or_else(|| {
            if account.is_full() {
                self.packets.clear();
            }
            self.packets.push((format, encode_packet(&self.message, (format, cipher), account)));
            self.packets.len() - 1
        });
        self.packets.get(index)?.1.as_ref()
    }
}

#[cold]
fn encode_packet(
    message: &Message,
    (format, cipher): (WireFormat, Option<&Cipher>),
    account: &Account,
) -> Option<Packet> {
    let WireFormat { json, version, framing, .. } = format;
    let mut bytes = Vec::new();
    let start = framing.start(&mut bytes);
    let mut unsealed = None;
    let mut head = head_of(message, "");
    head.flags = Flags { no_persist: true, red_dot: false, ..head.flags };
    if message.is_notification() {
        head.message_seq = 0;
    }
    match (json, cipher) {
        _ if message.is_event() && message.is_notification() && !format.has_updates_enabled => {
            return None;
        }
        (Some(_), _) if message.is_event() => jsonrpc::encode_event(&mut bytes, &event_of(message)),
        (None, _) if message.is_event() && version < EVENT_VERSION_MIN => return None,
        (None, _) if message.is_event() => {
            encode(&Frame::Event(event_of(message)), version, &mut bytes).ok()?;
        }
        (Some(dialect), _) => jsonrpc::encode_recv(&mut bytes, dialect, &head, &message.payload),
        (None, None) => encode_recv(&mut bytes, version, &head, None, &message.payload).ok()?,
        (None, Some(cipher)) => {
            let packet = encode_unsealed_recv(&mut bytes, version, &head, cipher, &message.payload);
            unsealed = Some(packet.ok()?);
        }
    }
    let end = bytes.len();
    framing.end(&mut bytes, start);
    let seal = unsealed.map(|mut packet| {
        // The framing may have moved the packet.
        packet.move_to(end, bytes.len());
        SealTemplate::new(packet, &head)
    });
    Some(Packet { charge: account.charge(bytes.len()), bytes, seal })
}

impl Live {
    fn wire_format(&self) -> WireFormat {
        WireFormat {
            json: self.json,
            is_encrypted: self.cipher.is_some() && self.json.is_none(),
            version: self.version,
            framing: self.framing,
            has_updates_enabled: self.updates != Updates::Off,
        }
    }
}

impl Sessions {
    /// The user of an authenticated connection.
    pub(crate) fn uid_of(&self, conn: ConnId) -> Option<&Name> {
        Some(&self.find(conn)?.session.live()?.uid)
    }

    /// Orders a viewer's messages with the pushes that may still be on their way to it as a member.
    pub(crate) fn mark_former_member(&mut self, conn: ConnId, now_ms: u64) {
        if let Some(live) = self.live_mut(conn) {
            live.history_mut().mark_former_member(now_ms);
        }
    }

    /// Writes messages to one connection as a single write.
    pub(crate) fn broadcast<'a>(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        messages: impl IntoIterator<Item = &'a mut Broadcast>,
    ) {
        let Some(Some(entry)) = self.conns.get_mut(conn.index()) else { return };
        let link = &mut entry.link;
        let Some(live) = link.session.live_mut().filter(|_| link.conn == conn) else { return };
        let format = live.wire_format();
        let cipher = live.cipher.as_ref().filter(|_| format.is_encrypted);
        let start = ctx.out.bytes.len();
        for broadcast in messages {
            let history = live.history.as_mut().filter(|_| !broadcast.is_replay);
            if history.is_some_and(|it| !it.broadcast(&live.uid, &broadcast.message, ctx)) {
                continue;
            }
            let is_event = broadcast.message.is_event();
            let packet = broadcast.packet((format, cipher), &ctx.memory.room_output);
            let Some(Packet { bytes, seal, .. }) = packet else { continue };
            if let (Some(template), Some(cipher)) = (seal, cipher) {
                self.batch.push_template(template, *cipher, ctx.out.bytes.len());
            }
            ctx.out.bytes.extend_from_slice(bytes);
            for traffic in [&mut link.traffic, &mut ctx.metrics.traffic] {
                if is_event {
                    traffic.count_event_out(bytes.len());
                } else {
                    traffic.count_message_out(bytes.len());
                }
            }
            ctx.metrics.events_pushed += u64::from(is_event);
        }
        if ctx.out.bytes.len() > start {
            ctx.out.push_write(conn, start..ctx.out.bytes.len());
        }
        if self.batch.is_full() {
            self.seal(ctx);
        }
    }
}

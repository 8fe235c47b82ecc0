//! Binary frames (docs/reference/client-protocol.md#frames): types, one decoder, one encoder, for both directions.
//!
//! A frame borrows its strings and its payload from the buffer that it was decoded from.

mod decode;
mod encode;
mod recv;

pub use decode::{FrameError, decode, size};
pub use encode::{EncodeError, encode};
pub use recv::{RecvHead, encode_recv, encode_unsealed_recv};

/// Newest protocol version this server speaks (docs/reference/client-protocol.md#versions). Negotiated = min(client's, this).
pub const VERSION_LATEST: u8 = 5;
/// Largest remaining length, in bytes (docs/reference/client-protocol.md#limits).
pub const FRAME_SIZE_MAX: usize = 1_048_576;
/// Largest string, in bytes: its length is read as a signed 16-bit number (docs/reference/client-protocol.md#frames).
pub const STRING_SIZE_MAX: usize = 32_767;
/// Most bytes before the body: the type and four bytes of length (docs/reference/client-protocol.md#frames).
pub(crate) const HEADER_SIZE_MAX: usize = 5;

/// Bits of the setting byte of SEND and RECV (docs/reference/client-protocol.md#setting).
pub mod setting {
    /// Requests a read receipt; stored and echoed only.
    pub const RECEIPT: u8 = 0x80;
    /// Signal message; echoed only.
    pub const SIGNAL: u8 = 0x20;
    /// A topic string is present.
    pub const TOPIC: u8 = 0x08;
    /// Anchor of a stream; stream fields are present at versions 2 to 4.
    pub const STREAM: u8 = 0x02;
}

/// The type nibble of the fixed header (docs/reference/client-protocol.md#frames).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// First packet of a client.
    Connect = 1,
    /// Response to CONNECT.
    Connack = 2,
    /// A message from a client.
    Send = 3,
    /// Response to SEND.
    Sendack = 4,
    /// A message to a client.
    Recv = 5,
    /// Acknowledges a RECV.
    Recvack = 6,
    /// Keep-alive request.
    Ping = 7,
    /// Keep-alive response.
    Pong = 8,
    /// The server closes the session (ignored from clients).
    Disconnect = 9,
    /// Subscribe or unsubscribe (ignored).
    Sub = 10,
    /// Response to SUB (never sent).
    Suback = 11,
    /// A stream event to a client.
    Event = 12,
}

/// The low nibble of the fixed header (docs/reference/client-protocol.md#frames). CONNACK uses bit 0 for its own purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags {
    /// Bit 0: not stored, no seq, no retry.
    pub no_persist: bool,
    /// Bit 1: clients show an unread badge.
    pub red_dot: bool,
    /// Bit 2: command message.
    pub sync_once: bool,
    /// Bit 3: a client retry.
    pub dup: bool,
}

impl Flags {
    /// Reads the low nibble; the high one is ignored.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Self {
        Self {
            no_persist: bits & 0x01 != 0,
            red_dot: bits & 0x02 != 0,
            sync_once: bits & 0x04 != 0,
            dup: bits & 0x08 != 0,
        }
    }

    /// The low nibble.
    #[must_use]
    pub const fn to_bits(self) -> u8 {
        self.no_persist as u8
            | (self.red_dot as u8) << 1
            | (self.sync_once as u8) << 2
            | (self.dup as u8) << 3
    }
}

/// One unit of the binary protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Connect(Connect<'a>),
    Connack(Connack<'a>),
    Send(Send<'a>),
    Sendack(Sendack),
    Recv(Recv<'a>),
    Recvack(Recvack),
    Ping,
    Pong,
    Disconnect(Disconnect<'a>),
    Sub(Sub<'a>),
    Suback(Suback<'a>),
    Event(Event<'a>),
}

impl Frame<'_> {
    /// The type nibble.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Connect(_) => Kind::Connect,
            Self::Connack(_) => Kind::Connack,
            Self::Send(_) => Kind::Send,
            Self::Sendack(_) => Kind::Sendack,
            Self::Recv(_) => Kind::Recv,
            Self::Recvack(_) => Kind::Recvack,
            Self::Ping => Kind::Ping,
            Self::Pong => Kind::Pong,
            Self::Disconnect(_) => Kind::Disconnect,
            Self::Sub(_) => Kind::Sub,
            Self::Suback(_) => Kind::Suback,
            Self::Event(_) => Kind::Event,
        }
    }
}

/// CONNECT, the same at every version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connect<'a> {
    /// Version the client speaks; any number is accepted, 0 behaves like 1.
    pub version: u8,
    /// 0 app, 1 web, 2 pc, 99 system; any number is accepted (docs/reference/client-protocol.md#devices).
    pub device_flag: u8,
    /// May be empty.
    pub device_id: &'a str,
    pub uid: &'a str,
    /// The authentication token.
    pub token: &'a str,
    /// Client's clock in ms by contract (the Go SDK sends seconds).
    pub client_timestamp: i64,
    /// Base64 of the client's X25519 public key.
    pub client_key: &'a str,
}

impl Connect<'_> {
    /// The approximate frame size in bytes.
    pub(crate) fn size(&self) -> u64 {
        /// The header, numeric fields and string lengths.
        const FIXED_SIZE: usize = 20;
        let texts = [self.device_id, self.uid, self.token, self.client_key];
        let size = FIXED_SIZE + texts.iter().map(|text| text.len()).sum::<usize>();
        u64::try_from(size).unwrap_or(u64::MAX)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connack<'a> {
    /// The negotiated version. Must be `Some` exactly when the client's version is above 3
    /// (docs/reference/client-protocol.md#versions).
    pub server_version: Option<u8>,
    /// Server's clock minus the client's, in ms.
    pub time_diff: i64,
    /// A [`crate::protocol::reason_code::Code`].
    pub reason: u8,
    /// Base64 of the server's X25519 public key; empty if rejected or unencrypted.
    pub server_key: &'a str,
    /// The initialization vector, 16 characters; empty if rejected or unencrypted.
    pub salt: &'a str,
    /// Node that holds the socket; on the wire from version 4 on.
    pub node_id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Send<'a> {
    /// Echoed by SENDACK, all four.
    pub flags: Flags,
    /// Bits of [`setting`].
    pub setting: u8,
    /// The client's sequence number, echoed in SENDACK.
    pub client_seq: u32,
    /// The sender's idempotency key.
    pub client_msg_no: &'a str,
    /// Present at versions 2 to 4 with [`setting::STREAM`]; `None` is then written as empty.
    pub stream_no: Option<&'a str>,
    /// Channel as the client names it (docs/reference/client-protocol.md#channel-ids).
    pub channel_id: &'a str,
    /// Channel type (docs/reference/client-protocol.md#channel-types).
    pub channel_type: u8,
    /// Seconds; on the wire from version 3 on.
    pub expire: u32,
    /// Message key (docs/reference/client-protocol.md#encryption).
    pub msg_key: &'a str,
    /// On the wire with [`setting::TOPIC`].
    pub topic: &'a str,
    /// Ciphertext in base64, or plain where encryption is off.
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sendack {
    /// The flags of the SEND.
    pub flags: Flags,
    /// Also assigned to rejected sends.
    pub message_id: i64,
    /// Echoed from the SEND.
    pub client_seq: u32,
    /// The position in the channel, from 1; 0 if not stored or rejected.
    pub message_seq: u32,
    /// A [`crate::protocol::reason_code::Code`].
    pub reason: u8,
}

/// Stream fields of a RECV as v2.2.5 writes them at versions 2 to 4 (docs/reference/client-protocol.md#versions). Our server never
/// fills them: no SDK of those versions can read them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stream<'a> {
    /// 0 start, 1 middle, 2 end.
    pub flag: u8,
    /// Stream number.
    pub no: &'a str,
    /// Stream ID.
    pub id: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recv<'a> {
    /// redDot, syncOnce and noPersist of the SEND.
    pub flags: Flags,
    /// Bits of [`setting`]; [`setting::STREAM`] is cleared on the wire below version 5 when
    /// `stream` is `None` (docs/reference/client-protocol.md#versions).
    pub setting: u8,
    /// Message key (docs/reference/client-protocol.md#encryption).
    pub msg_key: &'a str,
    /// Sender; empty for the system user.
    pub from_uid: &'a str,
    /// Channel as this receiver names it.
    pub channel_id: &'a str,
    /// Channel type (docs/reference/client-protocol.md#channel-types).
    pub channel_type: u8,
    /// Seconds; on the wire from version 3 on.
    pub expire: u32,
    /// The sender's idempotency key.
    pub client_msg_no: &'a str,
    /// Only found in frames of a v2.2.5 server, see [`Stream`].
    pub stream: Option<Stream<'a>>,
    pub message_id: i64,
    /// The position in the channel; 0 if not stored.
    pub message_seq: u32,
    /// When the message was stored, in seconds.
    pub timestamp: i32,
    /// On the wire with [`setting::TOPIC`].
    pub topic: &'a str,
    /// Ciphertext in base64, or plain where encryption is off.
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recvack {
    /// Most SDKs echo the RECV's flags. They determine the acknowledgement's effect
    /// (docs/reference/client-protocol.md#recvack).
    pub flags: Flags,
    pub message_id: i64,
    pub message_seq: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disconnect<'a> {
    /// A [`crate::protocol::reason_code::Code`], always ConnectKick from the server.
    pub reason: u8,
    /// A human-readable reason.
    pub text: &'a str,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sub<'a> {
    /// Bits of [`setting`].
    pub setting: u8,
    /// The client's subscription number.
    pub sub_no: &'a str,
    pub channel_id: &'a str,
    pub channel_type: u8,
    /// 0 subscribe, 1 unsubscribe.
    pub action: u8,
    /// Free text.
    pub param: &'a str,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suback<'a> {
    /// Echoed from the SUB, like the next three fields.
    pub sub_no: &'a str,
    pub channel_id: &'a str,
    pub channel_type: u8,
    pub action: u8,
    /// A [`crate::protocol::reason_code::Code`].
    pub reason: u8,
}

/// EVENT (docs/reference/client-protocol.md#event). Send it to version 5 and above only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Event<'a> {
    /// Event ID.
    pub id: &'a str,
    /// Event type, e.g. `stream.delta`.
    pub kind: &'a str,
    /// Milliseconds, as supplied by the sender.
    pub timestamp: i64,
    /// JSON.
    pub data: &'a [u8],
}

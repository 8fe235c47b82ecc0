//! Sans-I/O WebSocket (docs/reference/client-protocol.md#websocket): the upgrade, inbound frames and outbound
//! messages.
//!
//! Data frame payloads form one byte stream regardless of opcode and boundaries, so messages are
//! never reassembled. Payloads are unmasked in place and passed on as they arrive. Only headers and
//! control frames (≤ 125 bytes) are buffered until complete.

mod handshake;
mod message;
mod reader;

pub use handshake::{
    HEAD_SIZE_MAX, Upgrade, UpgradeError, accept_key, client_request, client_response, upgrade,
};
pub use message::{MessageStart, message_end, message_end_masked, message_start};
pub use reader::{Reader, Step, WebSocketError};

/// The message size limit in bytes, across all fragments. JS SDK 1.3.5 packs up to five 1 MiB SENDs
/// into one message. No memory is reserved based on this limit.
pub const MESSAGE_SIZE_MAX: u64 = 6 * 1_048_576;

/// Which side of the connection we are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Frames that come in must be masked.
    Server,
    /// Frames that come in must not be masked.
    Client,
}

/// The status code of a close frame (RFC 6455 §7.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// This side is shutting down or considers the peer gone.
    GoingAway = 1001,
    /// A protocol error.
    Protocol = 1002,
    /// A policy violation.
    Policy = 1008,
    /// A message is too long.
    TooBig = 1009,
}

/// Opcode of a data message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opcode {
    /// JSON-RPC goes out as text.
    Text,
    /// Binary frames go out as binary.
    Binary,
}

impl Opcode {
    /// The first byte of an unfragmented message.
    const fn first_byte(self) -> u8 {
        match self {
            Self::Text => 0x81,
            Self::Binary => 0x82,
        }
    }
}

/// Exclusive-ors `bytes` with `mask`, repeated.
fn apply_mask(bytes: &mut [u8], mask: [u8; 4]) {
    let [a, b, c, d] = mask;
    let wide = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
    let (chunks, rest) = bytes.as_chunks_mut::<8>();
    for chunk in chunks {
        *chunk = (u64::from_ne_bytes(*chunk) ^ wide).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(mask) {
        *byte ^= key;
    }
    // `rest` may be longer than the mask.
    for (byte, key) in rest.iter_mut().skip(4).zip(mask) {
        *byte ^= key;
    }
}

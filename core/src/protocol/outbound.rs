//! Outbound framing: bare packets on TCP, one message per packet on WebSocket
//! (docs/reference/client-protocol.md#websocket).

use super::{
    inbound::Transport,
    websocket::{MessageStart, Opcode, message_end, message_start},
};

/// The framing of a connection's packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// No framing: TCP.
    Bare,
    /// A binary WebSocket message: binary frames.
    Binary,
    /// A text WebSocket message: JSON-RPC.
    Text,
}

/// The start of a packet being written.
#[derive(Debug)]
#[must_use = "a packet has no header before Framing::end"]
pub struct PacketStart(Option<MessageStart>);

impl Framing {
    /// The framing for a transport and protocol.
    #[must_use]
    pub const fn of(transport: Transport, json: bool) -> Self {
        match (transport, json) {
            (Transport::Tcp, _) => Self::Bare,
            (Transport::Ws, false) => Self::Binary,
            (Transport::Ws, true) => Self::Text,
        }
    }

    /// Begins a packet in `out`.
    pub fn start(self, out: &mut Vec<u8>) -> PacketStart {
        PacketStart(match self {
            Self::Bare => None,
            Self::Binary | Self::Text => Some(message_start(out)),
        })
    }

    /// Ends the packet: everything appended since `start`.
    pub fn end(self, out: &mut Vec<u8>, start: PacketStart) {
        let Some(start) = start.0 else { return };
        let opcode = if self == Self::Text { Opcode::Text } else { Opcode::Binary };
        message_end(out, start, opcode);
    }

    /// Appends and frames the packet that `packet` writes.
    ///
    /// # Errors
    /// Returns `packet`'s error and leaves `out` unchanged.
    pub fn write<E>(
        self,
        out: &mut Vec<u8>,
        packet: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let offset = out.len();
        let start = self.start(out);
        match packet(out) {
            Ok(()) => {
                self.end(out, start);
                Ok(())
            }
            Err(error) => {
                out.truncate(offset);
                Err(error)
            }
        }
    }
}

//! Inbound WebSocket frames.

use std::{io::Cursor, ops::Range};

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Control, Data, OpCode},
};

use super::{CloseCode, MESSAGE_SIZE_MAX, Role, apply_mask};

/// A protocol violation by the peer. A close frame with code 1002 or 1009 was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebSocketError {
    /// A client frame without a mask, or a server frame with one.
    #[error("invalid frame masking")]
    Mask,
    /// Reserved bits or a reserved opcode.
    #[error("frame uses reserved bits or opcodes")]
    Reserved,
    /// A control frame in fragments or of more than 125 bytes.
    #[error("control frame is fragmented or too long")]
    Control,
    /// An unexpected continuation frame, or a new message inside a fragmented one.
    #[error("fragments are out of order")]
    Fragment,
    /// Above [`MESSAGE_SIZE_MAX`].
    #[error("message is too long")]
    Oversized,
}

/// The result of [`Reader::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Payload bytes, now unmasked, at this range of the buffer.
    Data(Range<usize>),
    /// The header or control frame at `offset` is incomplete. Supply those bytes again with more
    /// input.
    Incomplete,
    /// The peer closed the connection, and the close reply was appended.
    Close,
}

/// The state between two reads: 24 bytes.
#[derive(Clone, Debug)]
pub struct Reader {
    role: Role,
    /// Inside a fragmented message.
    open: bool,
    text: bool,
    /// Rotated to the next payload byte.
    mask: [u8; 4],
    /// Payload bytes of the current data frame that have yet to arrive.
    remaining: u64,
    /// Bytes of the current message, announced by its frames so far.
    message_size: u64,
}

impl Reader {
    /// A connection right after the upgrade.
    #[must_use]
    pub const fn new(role: Role) -> Self {
        Self { role, open: false, text: false, mask: [0; 4], remaining: 0, message_size: 0 }
    }

    /// Reads from `buf` at `offset` and advances it. Pongs and close frames are appended to `out`.
    ///
    /// # Errors
    /// See [`WebSocketError`]; flush `out` and close the connection.
    pub fn step(
        &mut self,
        buf: &mut [u8],
        offset: &mut usize,
        out: &mut Vec<u8>,
    ) -> Result<Step, WebSocketError> {
        let step = self.step_checked(buf, offset, out);
        if let Err(error) = step {
            let is_long = error == WebSocketError::Oversized;
            self.close(if is_long { CloseCode::TooBig } else { CloseCode::Protocol }, out);
        }
        step
    }

    fn step_checked(
        &mut self,
        buf: &mut [u8],
        offset: &mut usize,
        out: &mut Vec<u8>,
    ) -> Result<Step, WebSocketError> {
        loop {
            if self.remaining > 0 {
                return Ok(self.data(buf, offset));
            }
            let rest = buf.get(*offset..).unwrap_or_default();
            let mut cursor = Cursor::new(rest);
            // Apart from incomplete input, the parser fails only on a reserved opcode.
            let Some((header, size)) =
                FrameHeader::parse(&mut cursor).map_err(|_| WebSocketError::Reserved)?
            else {
                return Ok(Step::Incomplete);
            };
            let header_size = usize::try_from(cursor.position()).unwrap_or(rest.len());
            if header.rsv1 || header.rsv2 || header.rsv3 {
                return Err(WebSocketError::Reserved);
            }
            if header.mask.is_some() != (self.role == Role::Server) {
                return Err(WebSocketError::Mask);
            }
            let control = match header.opcode {
                OpCode::Data(kind) => {
                    self.begin(kind, header.is_final, size)?;
                    self.mask = header.mask.unwrap_or_default();
                    *offset += header_size;
                    if size == 0 {
                        continue;
                    }
                    return Ok(self.data(buf, offset));
                }
                OpCode::Control(control) => control,
            };
            if !header.is_final || size > 125 {
                return Err(WebSocketError::Control);
            }
            let start = *offset + header_size;
            let end = start + usize::try_from(size).unwrap_or(usize::MAX);
            let Some(payload) = buf.get_mut(start..end) else {
                return Ok(Step::Incomplete);
            };
            apply_mask(payload, header.mask.unwrap_or_default());
            *offset = end;
            match control {
                Control::Ping => self.control(0x8a, payload, out),
                Control::Pong => {}
                Control::Close => {
                    let code = payload.first_chunk::<2>();
                    self.control(0x88, code.map_or(&[], |code| code.as_slice()), out);
                    return Ok(Step::Close);
                }
                Control::Reserved(_) => return Err(WebSocketError::Reserved),
            }
        }
    }

    /// Appends a close frame. Nothing may follow it.
    pub fn close(&self, code: CloseCode, out: &mut Vec<u8>) {
        self.control(0x88, &(code as u16).to_be_bytes(), out);
    }

    /// Appends a ping.
    pub fn ping(&self, out: &mut Vec<u8>) {
        self.control(0x89, &[], out);
    }

    /// Whether the next bytes are exactly a reply to [`Self::ping`].
    #[must_use]
    pub(crate) fn is_pong(&self, bytes: &[u8]) -> bool {
        self.remaining == 0 && bytes.len() == 6 && bytes.starts_with(&[0x8a, 0x80])
    }

    /// Whether the current or most recent message is text.
    #[must_use]
    pub(crate) const fn is_text(&self) -> bool {
        self.text
    }

    /// Checks the header of a data frame against the message it belongs to.
    fn begin(&mut self, kind: Data, last: bool, size: u64) -> Result<(), WebSocketError> {
        let continues = match kind {
            Data::Continue => true,
            Data::Text | Data::Binary => false,
            Data::Reserved(_) => return Err(WebSocketError::Reserved),
        };
        if continues != self.open {
            return Err(WebSocketError::Fragment);
        }
        if !continues {
            self.message_size = 0;
            self.text = kind == Data::Text;
        }
        self.message_size = self.message_size.saturating_add(size);
        if self.message_size > MESSAGE_SIZE_MAX {
            return Err(WebSocketError::Oversized);
        }
        self.open = !last;
        self.remaining = size;
        Ok(())
    }

    /// Unmasks the available bytes of the current frame.
    fn data(&mut self, buf: &mut [u8], offset: &mut usize) -> Step {
        let start = *offset;
        let available = buf.len().saturating_sub(start);
        let size =
            usize::try_from(self.remaining).map_or(available, |remaining| remaining.min(available));
        if size == 0 {
            return Step::Incomplete;
        }
        if let Some(bytes) = buf.get_mut(start..start + size)
            && self.role == Role::Server
        {
            apply_mask(bytes, self.mask);
            self.mask.rotate_left(size % 4);
        }
        self.remaining -= size as u64;
        *offset = start + size;
        Step::Data(start..start + size)
    }

    /// Appends a control frame of at most 125 bytes; a client's is masked with zeros.
    #[expect(clippy::cast_possible_truncation, reason = "control payloads have at most 125 bytes")]
    fn control(&self, first: u8, payload: &[u8], out: &mut Vec<u8>) {
        debug_assert!(payload.len() <= 125);
        match self.role {
            Role::Server => out.extend_from_slice(&[first, payload.len() as u8]),
            Role::Client => {
                out.extend_from_slice(&[first, payload.len() as u8 | 0x80, 0, 0, 0, 0]);
            }
        }
        out.extend_from_slice(payload);
    }
}

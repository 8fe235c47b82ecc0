//! Link frame encoding and decoding, without I/O.
//!
//! ```text
//!   length u32 | kind u8 | body          little-endian; `length` counts kind and body
//! ```
//!
//! | Kind | Sender | Body |
//! |---|---|---|
//! | Hello, Proof | dialer | see [`super::hello`] |
//! | Challenge, Welcome | acceptor | see [`super::hello`] |
//! | Rejection | either | code u8, message |
//! | Ping | dialer | clock u64, disk position u64, run ID 2 × u64 |
//! | Pong | acceptor | the ping's clock |
//! | RaftRequest, ControlRequest | dialer | ID u64, (group u16,) bytes |
//! | RaftResponse, ControlResponse | acceptor | request ID u64, bytes |
//! | Envelopes | dialer | concatenated encoded envelopes |
//! | Fragment (version 2) | dialer | stream u8, the next bytes of that stream's frames |
//! | RelayEnvelopes (version 3) | dialer | target shard u16, concatenated encoded envelopes |
//! | RelayControl (version 3) | dialer | ID u64, target shard u16, bytes |

use bytes::{Buf as _, Bytes};

use super::hello::LinkRejection;

/// The bytes before a frame's body.
pub(crate) const HEAD_SIZE: usize = 5;
/// The largest frame of a handshake.
pub(crate) const HANDSHAKE_SIZE_MAX: usize = 4096;
/// Frames of at least this size take over the read buffer instead of being copied.
const LARGE_SIZE: usize = 64 << 10;
/// Memory that an idle reader keeps.
const KEEP_SIZE_MAX: usize = 64 << 10;

/// The frame type; see the module documentation. The values are part of the wire format and are
/// never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Hello = 1,
    Challenge = 2,
    Proof = 3,
    Welcome = 4,
    Rejection = 5,
    Ping = 6,
    Pong = 7,
    RaftRequest = 8,
    RaftResponse = 9,
    Envelopes = 10,
    ControlRequest = 11,
    ControlResponse = 12,
    Fragment = 13,
    RelayEnvelopes = 14,
    RelayControl = 15,
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// An encoded [`super::hello::Hello`].
    Hello(Bytes),
    /// An encoded [`super::hello::Challenge`].
    Challenge(Bytes),
    /// The dialer's proof; empty when none is needed.
    Proof(Bytes),
    /// The link is open.
    Welcome,
    /// The link is rejected and will be closed.
    Rejection(LinkRejection),
    /// A heartbeat.
    Ping {
        /// The dialer's clock.
        time_ms: u64,
        /// The dialer's disk position, or 0 if not reported.
        disk: u64,
        /// See [`super::Gatekeeper::run`].
        run: [u64; 2],
    },
    /// Acknowledges a ping.
    Pong(u64),
    /// A raft frame for a group.
    RaftRequest {
        /// The request ID, unique per link.
        id: u64,
        group: u16,
        /// The frame.
        body: Bytes,
    },
    /// Its response.
    RaftResponse {
        /// The request ID.
        id: u64,
        /// The response.
        body: Bytes,
    },
    /// Envelopes, encoded by the sender.
    Envelopes(Bytes),
    /// A control message.
    ControlRequest {
        /// The request ID, unique per link.
        id: u64,
        /// The message.
        body: Bytes,
    },
    /// Its response.
    ControlResponse {
        /// The request ID.
        id: u64,
        /// The response.
        body: Bytes,
    },
    /// A part of other frames; see [`super::Reassembler`].
    Fragment { stream: u8, bytes: Bytes },
    /// Envelopes for another shard of the accepting node.
    RelayEnvelopes { shard: u16, body: Bytes },
    /// A control message for another shard of the accepting node.
    RelayControl { id: u64, shard: u16, body: Bytes },
}

/// A framing error, which closes the link.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length exceeds the limit. Detected before allocation.
    #[error("frame of {size} bytes exceeds the limit of {max}")]
    TooLarge { size: usize, max: usize },
    /// A frame without a kind.
    #[error("empty frame")]
    Empty,
    /// A kind that this version does not know.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// A body that is shorter than its kind needs.
    #[error("truncated {0:?} frame")]
    Short(Kind),
    /// The frame is invalid in this role or state.
    #[error("unexpected {0:?} frame")]
    Unexpected(Kind),
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Challenge,
            3 => Self::Proof,
            4 => Self::Welcome,
            5 => Self::Rejection,
            6 => Self::Ping,
            7 => Self::Pong,
            8 => Self::RaftRequest,
            9 => Self::RaftResponse,
            10 => Self::Envelopes,
            11 => Self::ControlRequest,
            12 => Self::ControlResponse,
            13 => Self::Fragment,
            14 => Self::RelayEnvelopes,
            15 => Self::RelayControl,
            _ => return None,
        })
    }
}

impl Frame {
    /// Reads a frame; `bytes` are kind and body.
    pub fn decode(mut body: Bytes) -> Result<Self, FrameError> {
        let &byte = body.first().ok_or(FrameError::Empty)?;
        let kind = Kind::from_byte(byte).ok_or(FrameError::Kind(byte))?;
        // Unlike splitting, advancing allocates no reference count.
        body.advance(1);
        let short = FrameError::Short(kind);
        Ok(match kind {
            Kind::Hello => Self::Hello(body),
            Kind::Challenge => Self::Challenge(body),
            Kind::Proof => Self::Proof(body),
            Kind::Welcome => Self::Welcome,
            Kind::Fragment => {
                Self::Fragment { stream: *body.first().ok_or(short)?, bytes: body.slice(1..) }
            }
            Kind::Rejection => Self::Rejection(LinkRejection::decode(&body).ok_or(short)?),
            Kind::Ping => {
                let mut next = || take_u64(&mut body).ok_or_else(|| short.clone());
                Self::Ping { time_ms: next()?, disk: next()?, run: [next()?, next()?] }
            }
            Kind::Pong => Self::Pong(take_u64(&mut body).ok_or(short)?),
            Kind::RaftRequest => {
                let id = take_u64(&mut body).ok_or_else(|| short.clone())?;
                let group = take_u16(&mut body).ok_or(short)?;
                Self::RaftRequest { id, group, body }
            }
            Kind::RaftResponse => {
                Self::RaftResponse { id: take_u64(&mut body).ok_or(short)?, body }
            }
            Kind::Envelopes => Self::Envelopes(body),
            Kind::RelayEnvelopes => {
                Self::RelayEnvelopes { shard: take_u16(&mut body).ok_or(short)?, body }
            }
            Kind::RelayControl => {
                let id = take_u64(&mut body).ok_or_else(|| short.clone())?;
                Self::RelayControl { id, shard: take_u16(&mut body).ok_or(short)?, body }
            }
            Kind::ControlRequest => {
                Self::ControlRequest { id: take_u64(&mut body).ok_or(short)?, body }
            }
            Kind::ControlResponse => {
                Self::ControlResponse { id: take_u64(&mut body).ok_or(short)?, body }
            }
        })
    }

    /// Writes the frame, with its length.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.kind(), |out| match self {
            Self::Hello(body)
            | Self::Challenge(body)
            | Self::Proof(body)
            | Self::Envelopes(body) => out.extend_from_slice(body),
            Self::Welcome => {}
            Self::Fragment { stream, bytes } => {
                out.push(*stream);
                out.extend_from_slice(bytes);
            }
            Self::Rejection(rejection) => rejection.encode(out),
            Self::Ping { time_ms, disk, run } => {
                out.extend_from_slice(&time_ms.to_le_bytes());
                out.extend_from_slice(&disk.to_le_bytes());
                out.extend(run.iter().flat_map(|part| part.to_le_bytes()));
            }
            Self::Pong(time_ms) => out.extend_from_slice(&time_ms.to_le_bytes()),
            Self::RelayEnvelopes { shard, body } => {
                out.extend_from_slice(&shard.to_le_bytes());
                out.extend_from_slice(body);
            }
            Self::RaftRequest { id, group: target, body }
            | Self::RelayControl { id, shard: target, body } => {
                out.extend_from_slice(&id.to_le_bytes());
                out.extend_from_slice(&target.to_le_bytes());
                out.extend_from_slice(body);
            }
            Self::RaftResponse { id, body }
            | Self::ControlRequest { id, body }
            | Self::ControlResponse { id, body } => {
                out.extend_from_slice(&id.to_le_bytes());
                out.extend_from_slice(body);
            }
        });
    }

    /// The size of the opaque payload.
    pub(crate) fn body_size(&self) -> usize {
        match self {
            Self::Hello(body)
            | Self::Challenge(body)
            | Self::Proof(body)
            | Self::Envelopes(body)
            | Self::Fragment { bytes: body, .. }
            | Self::RelayEnvelopes { body, .. }
            | Self::RelayControl { body, .. }
            | Self::RaftRequest { body, .. }
            | Self::RaftResponse { body, .. }
            | Self::ControlRequest { body, .. }
            | Self::ControlResponse { body, .. } => body.len(),
            Self::Welcome | Self::Rejection(_) | Self::Ping { .. } | Self::Pong(_) => 0,
        }
    }

    pub(crate) fn is_raft(&self) -> bool {
        matches!(self, Self::RaftRequest { .. } | Self::RaftResponse { .. })
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Hello(_) => Kind::Hello,
            Self::Challenge(_) => Kind::Challenge,
            Self::Proof(_) => Kind::Proof,
            Self::Welcome => Kind::Welcome,
            Self::Rejection(_) => Kind::Rejection,
            Self::Ping { .. } => Kind::Ping,
            Self::Pong(_) => Kind::Pong,
            Self::RaftRequest { .. } => Kind::RaftRequest,
            Self::RaftResponse { .. } => Kind::RaftResponse,
            Self::Envelopes(_) => Kind::Envelopes,
            Self::ControlRequest { .. } => Kind::ControlRequest,
            Self::ControlResponse { .. } => Kind::ControlResponse,
            Self::Fragment { .. } => Kind::Fragment,
            Self::RelayEnvelopes { .. } => Kind::RelayEnvelopes,
            Self::RelayControl { .. } => Kind::RelayControl,
        }
    }
}

fn take_u64(body: &mut Bytes) -> Option<u64> {
    let bytes = *body.first_chunk()?;
    body.advance(size_of::<u64>());
    Some(u64::from_le_bytes(bytes))
}

fn take_u16(body: &mut Bytes) -> Option<u16> {
    let bytes = *body.first_chunk()?;
    body.advance(size_of::<u16>());
    Some(u16::from_le_bytes(bytes))
}

/// Begins a frame; [`finish`] sets its length.
pub(crate) fn begin(out: &mut Vec<u8>, kind: Kind) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind as u8]);
    start
}

/// Ends the frame that begins at `start`.
pub(crate) fn finish(out: &mut [u8], start: usize) {
    let size = out.len().saturating_sub(start + HEAD_SIZE - 1);
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    if let Some(head) = out.get_mut(start..start + 4) {
        head.copy_from_slice(&size.to_le_bytes());
    }
}

fn put(out: &mut Vec<u8>, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
    let start = begin(out, kind);
    body(out);
    finish(out, start);
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub struct FrameReader {
    buffer: Vec<u8>,
    /// Where the next frame begins.
    start: usize,
    size_max: usize,
}

impl FrameReader {
    /// A reader that takes frames of up to `size_max` bytes, kind and body.
    pub fn new(size_max: usize) -> Self {
        Self { buffer: Vec::new(), start: 0, size_max }
    }

    pub(crate) fn set_size_max(&mut self, size_max: usize) {
        self.size_max = size_max;
    }

    pub fn buffered_size(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Appends received bytes. Call [`FrameReader::next`] until it returns `None`, so that an
    /// oversized frame is detected before more is read.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame. The stream is unusable after an error.
    #[expect(
        clippy::should_implement_trait,
        reason = "returns Result<Option<_>>, as is usual for parsers"
    )]
    pub fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let held = self.buffer.get(self.start..).unwrap_or_default();
        let Some(&head) = held.first_chunk::<4>() else {
            self.reclaim();
            return Ok(None);
        };
        let size = usize::try_from(u32::from_le_bytes(head)).unwrap_or(usize::MAX);
        if size > self.size_max {
            return Err(FrameError::TooLarge { size, max: self.size_max });
        }
        let Some(bytes) = held.get(4..4 + size) else {
            return Ok(None);
        };
        if size >= LARGE_SIZE && self.start == 0 {
            let rest = self.buffer.split_off(4 + size);
            let bytes = Bytes::from(std::mem::replace(&mut self.buffer, rest));
            return Frame::decode(bytes.slice(4..)).map(Some);
        }
        // Copy, so that retaining a small frame does not pin the whole read buffer.
        let frame = Frame::decode(Bytes::copy_from_slice(bytes))?;
        self.start += 4 + size;
        Ok(Some(frame))
    }

    /// Discards consumed bytes and releases memory after a burst.
    fn reclaim(&mut self) {
        if self.start == self.buffer.len() {
            self.buffer.clear();
            self.buffer.shrink_to(KEEP_SIZE_MAX);
            self.start = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::{super::hello::RejectionCode, *};

    fn all() -> Vec<Frame> {
        let body = Bytes::from_static(b"a body");
        vec![
            Frame::Hello(body.clone()),
            Frame::Challenge(body.clone()),
            Frame::Proof(Bytes::new()),
            Frame::Welcome,
            Frame::Rejection(LinkRejection::new(RejectionCode::NotMember, "let it join first")),
            Frame::Ping { time_ms: u64::MAX, disk: 7, run: [8, 9] },
            Frame::Pong(3),
            Frame::RelayEnvelopes { shard: 258, body: body.clone() },
            Frame::RelayControl { id: 4, shard: 258, body: body.clone() },
            Frame::Fragment { stream: 1, bytes: body.clone() },
            Frame::RaftRequest { id: 9, group: 513, body: body.clone() },
            Frame::RaftResponse { id: 9, body: body.clone() },
            Frame::Envelopes(Bytes::from(vec![5; LARGE_SIZE * 2])),
            Frame::ControlRequest { id: 1, body },
            Frame::ControlResponse { id: 1, body: Bytes::new() },
        ]
    }

    /// Golden bytes: other releases depend on this encoding.
    #[test]
    fn frame_encoding_is_stable() {
        let mut out = Vec::new();
        Frame::RaftRequest { id: 2, group: 258, body: Bytes::from_static(b"ab") }.encode(&mut out);
        assert_eq!(out, [13, 0, 0, 0, 8, 2, 0, 0, 0, 0, 0, 0, 0, 2, 1, b'a', b'b']);
        out.clear();
        Frame::RelayEnvelopes { shard: 258, body: Bytes::from_static(b"a") }.encode(&mut out);
        Frame::RelayControl { id: 3, shard: 258, body: Bytes::new() }.encode(&mut out);
        assert_eq!(
            out,
            [4, 0, 0, 0, 14, 2, 1, b'a', 11, 0, 0, 0, 15, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1]
        );
    }

    #[test]
    fn frames_round_trip_in_any_chunking() {
        let mut bytes = Vec::new();
        all().iter().for_each(|frame| frame.encode(&mut bytes));
        for size in [1, 2, 3, 7, 1000, LARGE_SIZE + 7, bytes.len()] {
            let mut reader = FrameReader::new(1 << 20);
            let mut got = Vec::new();
            for piece in bytes.chunks(size) {
                reader.push(piece);
                while let Some(frame) = reader.next().unwrap() {
                    got.push(frame);
                }
            }
            assert_eq!(got, all(), "pieces of {size}");
            assert_eq!(reader.buffered_size(), 0);
            assert!(reader.buffer.capacity() <= KEEP_SIZE_MAX);
        }
    }

    #[test]
    fn oversized_length_is_rejected_immediately() {
        let mut reader = FrameReader::new(100);
        reader.push(&101_u32.to_le_bytes());
        assert_eq!(reader.next(), Err(FrameError::TooLarge { size: 101, max: 100 }));
        let mut reader = FrameReader::new(100);
        reader.push(&100_u32.to_le_bytes());
        assert_eq!(reader.next(), Ok(None));
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let mut reader = FrameReader::new(100);
        reader.push(&[0, 0, 0, 0]);
        assert_eq!(reader.next(), Err(FrameError::Empty));
        for (bytes, error) in [
            (&[99_u8][..], FrameError::Kind(99)),
            (&[6, 5, 0, 0, 0, 0, 0, 0, 0], FrameError::Short(Kind::Ping)),
            (&[8, 1, 2, 3, 4, 5, 6, 7, 8, 9], FrameError::Short(Kind::RaftRequest)),
            (&[14, 1], FrameError::Short(Kind::RelayEnvelopes)),
            (&[15, 1, 2, 3, 4, 5, 6, 7, 8, 9], FrameError::Short(Kind::RelayControl)),
            (&[5], FrameError::Short(Kind::Rejection)),
        ] {
            assert_eq!(Frame::decode(Bytes::copy_from_slice(bytes)), Err(error));
        }
    }
}

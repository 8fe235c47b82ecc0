//! Framing between the server and its plugins (docs/reference/plugin-protocol.md#frames).
//!
//! ```text
//! frame = "WUKONG" | type (1 byte) | size (4 bytes, big-endian) | body;  a heartbeat has neither size nor body
//! ```
//! Integers in bodies are little-endian. Strings have a 2-byte length prefix and byte arrays a
//! 4-byte one.

use std::io::{self, Read};

use bytes::{Buf as _, BufMut as _, Bytes};

const MAGIC: &[u8; 6] = b"WUKONG";
/// Maximum body size.
const SIZE_MAX: usize = 64 << 20;

/// The status of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Done,
    /// The body contains the error message.
    Failed,
    /// The path has no handler.
    NotFound,
}

impl From<Status> for u8 {
    fn from(status: Status) -> Self {
        match status {
            Status::Done => 0,
            Status::Failed => 1,
            Status::NotFound => 2,
        }
    }
}

impl From<u8> for Status {
    fn from(status: u8) -> Self {
        match status {
            0 => Self::Done,
            2 => Self::NotFound,
            _ => Self::Failed,
        }
    }
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A plugin identifies itself.
    Connect {
        id: u64,
        no: String,
    },
    Connack {
        id: u64,
    },
    /// Each side numbers its own requests.
    Request {
        id: u64,
        path: String,
        body: Bytes,
    },
    /// The response to the other side's request with this ID.
    Response {
        id: u64,
        status: Status,
        body: Bytes,
    },
    Heartbeat,
    /// A one-way message.
    Message {
        kind: u32,
        content: Bytes,
    },
}

/// An error that closes the connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("invalid frame magic")]
    Magic,
    #[error("unknown frame type {0}")]
    Type(u8),
    #[error("frame of {0} bytes exceeds the limit of {SIZE_MAX}")]
    TooLarge(usize),
    #[error("malformed frame")]
    Malformed,
}

impl Frame {
    const CONNECT: u8 = 1;
    const CONNACK: u8 = 2;
    const REQUEST: u8 = 3;
    const RESPONSE: u8 = 4;
    const HEARTBEAT: u8 = 5;
    const MESSAGE: u8 = 6;

    /// Reads the next frame, allocating only as bytes arrive.
    ///
    /// # Errors
    /// The connection is closed, or the stream is invalid and cannot be resumed.
    pub fn read(from: &mut impl Read) -> Result<Self, FrameError> {
        let mut head = [0; 7];
        from.read_exact(&mut head)?;
        let [magic @ .., kind] = head;
        if magic != *MAGIC {
            return Err(FrameError::Magic);
        }
        if kind == Self::HEARTBEAT {
            return Ok(Self::Heartbeat);
        }
        if !(Self::CONNECT..=Self::MESSAGE).contains(&kind) {
            return Err(FrameError::Type(kind));
        }
        let mut size = [0; 4];
        from.read_exact(&mut size)?;
        let size = usize::try_from(u32::from_be_bytes(size)).unwrap_or(usize::MAX);
        if size > SIZE_MAX {
            return Err(FrameError::TooLarge(size));
        }
        let mut body = Vec::new();
        let limit = u64::try_from(size).unwrap_or(0);
        if from.take(limit).read_to_end(&mut body)? < size {
            return Err(FrameError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        Self::parse(kind, Body(body.into())).ok_or(FrameError::Malformed)
    }

    fn parse(kind: u8, mut body: Body) -> Option<Self> {
        Some(match kind {
            Self::CONNECT => {
                let (id, no) = (body.u64()?, body.string()?);
                // Skip the token and body, which no plugin uses.
                body.string()?;
                body.content()?;
                Self::Connect { id, no }
            }
            Self::CONNACK => {
                let id = body.u64()?;
                body.u8()?;
                body.content()?;
                Self::Connack { id }
            }
            Self::REQUEST => {
                Self::Request { id: body.u64()?, path: body.string()?, body: body.content()? }
            }
            Self::RESPONSE => {
                let (id, status) = (body.u64()?, body.u8()?.into());
                // Skip the unused timestamp.
                body.u64()?;
                Self::Response { id, status, body: body.content()? }
            }
            Self::MESSAGE => {
                body.u64()?;
                let kind = body.u32()?;
                body.u64()?;
                Self::Message { kind, content: body.content()? }
            }
            _ => return None,
        })
    }

    /// Encodes the frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let mut put = |kind: u8, body: &dyn Fn(&mut Vec<u8>)| {
            out.extend_from_slice(&[kind, 0, 0, 0, 0]);
            let start = out.len();
            body(&mut out);
            let size = u32::try_from(out.len() - start).unwrap_or(u32::MAX).to_be_bytes();
            if let Some(place) = out.get_mut(start - size.len()..start) {
                place.copy_from_slice(&size);
            }
        };
        match self {
            Self::Connect { id, no } => put(Self::CONNECT, &|out| {
                out.put_u64_le(*id);
                put_string(out, no);
                put_string(out, "");
                put_content(out, &[]);
            }),
            Self::Connack { id } => put(Self::CONNACK, &|out| {
                out.put_u64_le(*id);
                out.put_u8(Status::Done.into());
                put_content(out, &[]);
            }),
            Self::Request { id, path, body } => put(Self::REQUEST, &|out| {
                out.put_u64_le(*id);
                put_string(out, path);
                put_content(out, body);
            }),
            Self::Response { id, status, body } => put(Self::RESPONSE, &|out| {
                out.put_u64_le(*id);
                out.put_u8((*status).into());
                out.put_u64_le(0);
                put_content(out, body);
            }),
            Self::Heartbeat => out.push(Self::HEARTBEAT),
            Self::Message { kind, content } => put(Self::MESSAGE, &|out| {
                out.put_u64_le(0);
                out.put_u32_le(*kind);
                out.put_u64_le(0);
                put_content(out, content);
            }),
        }
        out
    }
}

/// The unread part of a body.
struct Body(Bytes);

impl Body {
    fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    fn u32(&mut self) -> Option<u32> {
        self.0.try_get_u32_le().ok()
    }

    fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }

    fn take(&mut self, size: usize) -> Option<Bytes> {
        (size <= self.0.len()).then(|| self.0.split_to(size))
    }

    fn string(&mut self) -> Option<String> {
        let size = self.0.try_get_u16_le().ok()?;
        String::from_utf8(self.take(size.into())?.into()).ok()
    }

    fn content(&mut self) -> Option<Bytes> {
        let size = self.u32()?;
        self.take(usize::try_from(size).ok()?)
    }
}

/// Truncates to the length limit, which paths and plugin IDs never reach.
fn put_string(out: &mut Vec<u8>, text: &str) {
    let text = text.get(..text.floor_char_boundary(u16::MAX.into())).unwrap_or_default();
    out.put_u16_le(u16::try_from(text.len()).unwrap_or(0));
    out.extend_from_slice(text.as_bytes());
}

fn put_content(out: &mut Vec<u8>, content: &[u8]) {
    out.put_u32_le(u32::try_from(content.len()).unwrap_or(u32::MAX));
    out.extend_from_slice(content);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits = text.as_bytes().chunks(2);
        digits.map(|two| u8::from_str_radix(str::from_utf8(two).unwrap(), 16).unwrap()).collect()
    }

    fn read(mut bytes: &[u8]) -> Result<Frame, FrameError> {
        Frame::read(&mut bytes)
    }

    /// The bytes that v2.2.5's plugins read and write.
    #[test]
    fn encoding_matches_v2() {
        let no = || "wk.plugin.x".to_owned();
        let info = hex(
            "0a0b776b2e706c7567696e2e781205782e776b701a0453656e641a05526f7574652205302e302e312801",
        );
        let start = "/plugin/start".to_owned();
        for (frame, bytes) in [
            (
                Frame::Connect { id: 1, no: no() },
                "57554b4f4e47010000001b01000000000000000b00776b2e706c7567696e2e78000000000000",
            ),
            (Frame::Connack { id: 1 }, "57554b4f4e47020000000d01000000000000000000000000"),
            (Frame::Heartbeat, "57554b4f4e4705"),
            (
                Frame::Request { id: 2, path: start, body: info.into() },
                "57554b4f4e47030000004502000000000000000d002f706c7567696e2f73746172742a0000000a0b776b2e70\
                 6c7567696e2e781205782e776b701a0453656e641a05526f7574652205302e302e312801",
            ),
            (
                Frame::Request { id: 1, path: "/stop".to_owned(), body: Bytes::new() },
                "57554b4f4e470300000013010000000000000005002f73746f7000000000",
            ),
            (
                Frame::Response {
                    id: 2,
                    status: Status::Done,
                    body: b"\x08\x01".as_slice().into(),
                },
                "57554b4f4e4704000000170200000000000000000000000000000000020000000801",
            ),
            (
                Frame::Message { kind: 2, content: Bytes::new() },
                "57554b4f4e470600000018000000000000000002000000000000000000000000000000",
            ),
        ] {
            let bytes = hex(bytes);
            assert_eq!(frame.encode(), bytes, "{frame:?}");
            assert_eq!(read(&bytes).unwrap(), frame);
        }
    }

    #[test]
    fn rejects_invalid_frames() {
        assert!(matches!(read(b"GET / HTTP/1.1\r\n"), Err(FrameError::Magic)));
        assert!(matches!(read(b"WUKONG\x07\0\0\0\0"), Err(FrameError::Type(7))));
        assert!(matches!(read(b"WUKONG\x03\xff\0\0\0"), Err(FrameError::TooLarge(_))));
        assert!(matches!(read(b"WUKONG\x03\0\0\0\x04abc"), Err(FrameError::Io(_))));
        assert!(matches!(read(b"WUKONG\x03\0\0\0\x04abcd"), Err(FrameError::Malformed)));
        let mut text = Frame::Request { id: 1, path: "ab".to_owned(), body: Bytes::new() }.encode();
        text[21] = 0xff;
        assert!(matches!(read(&text), Err(FrameError::Malformed)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_frame_or_an_error(kind in 0_u8..9, body in prop::collection::vec(any::<u8>(), 0..64)) {
            let size = u32::try_from(body.len()).unwrap().to_be_bytes();
            let bytes = [MAGIC.as_slice(), &[kind], &size, &body].concat();
            if let Ok(frame) = read(&bytes) {
                prop_assert_eq!(read(&frame.encode()).unwrap(), frame);
            }
        }
    }
}

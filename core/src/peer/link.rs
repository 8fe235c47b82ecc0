//! Envelope encoding for links between nodes.
//!
//! ```text
//!  batch  = record*
//!  record = version (1 byte) | size (4 bytes, little-endian) | archive (size bytes)
//! ```
//! An archive is the rkyv form of one [`Envelope`]. Peer input is validated before use, and one
//! invalid record rejects the whole batch.

use bytes::Bytes;
use rkyv::{
    rancor,
    ser::{Positional, Writer},
};

pub use super::compatibility::is_released;
use super::envelope::Envelope;

/// The only supported record version.
pub const VERSION: u8 = 1;

/// The archive size limit in bytes. Real envelopes are much smaller: the API limits requests, and
/// the frame size limits messages.
pub const RECORD_SIZE_MAX: usize = 15 << 20;

const HEADER_SIZE: usize = 5;

/// An envelope encoding or decoding error.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("envelope of {0} bytes exceeds the link limit")]
    TooLarge(usize),
    #[error("unsupported envelope version {0}: both nodes must run the same release")]
    Version(u8),
    /// A record's declared size exceeds the remaining input.
    #[error("truncated record")]
    Truncated,
    #[error("malformed envelope: {0}")]
    Malformed(rancor::Error),
}

/// Appends an archive to a buffer, with positions relative to `start`.
struct AppendWriter<'a> {
    bytes: &'a mut Vec<u8>,
    start: usize,
}

impl Positional for AppendWriter<'_> {
    fn pos(&self) -> usize {
        self.bytes.len() - self.start
    }
}

impl Writer<rancor::Error> for AppendWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), rancor::Error> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// Appends one envelope's record.
///
/// # Errors
/// It exceeds [`RECORD_SIZE_MAX`]; `out` is then unchanged.
pub fn push(out: &mut Vec<u8>, envelope: &Envelope) -> Result<(), LinkError> {
    let before = out.len();
    out.extend_from_slice(&[VERSION, 0, 0, 0, 0]);
    let start = out.len();
    let written = rkyv::api::high::to_bytes_in(envelope, AppendWriter { bytes: out, start });
    if let Err(error) = written {
        out.truncate(before);
        return Err(LinkError::Malformed(error));
    }
    let size = out.len() - start;
    match (u32::try_from(size), out.get_mut(before + 1..start)) {
        (Ok(size_32), Some(head)) if size <= RECORD_SIZE_MAX => {
            head.copy_from_slice(&size_32.to_le_bytes());
            Ok(())
        }
        _ => {
            out.truncate(before);
            Err(LinkError::TooLarge(size))
        }
    }
}

/// Encodes a batch.
///
/// # Errors
/// An envelope exceeds [`RECORD_SIZE_MAX`].
pub fn encode(envelopes: &[Envelope]) -> Result<Vec<u8>, LinkError> {
    let mut out = Vec::new();
    envelopes.iter().try_for_each(|envelope| push(&mut out, envelope))?;
    Ok(out)
}

/// Decodes a batch.
///
/// # Errors
/// The input is not a sequence of records as written by [`push`].
pub fn decode(bytes: &Bytes) -> Result<Vec<Envelope>, LinkError> {
    let mut envelopes = Vec::new();
    decode_into(bytes, &mut envelopes).map(|()| envelopes)
}

/// Like [`decode`], but appends to a list.
///
/// # Errors
/// As for [`decode`]. The caller must discard what was appended.
pub fn decode_into(mut rest: &[u8], envelopes: &mut Vec<Envelope>) -> Result<(), LinkError> {
    while let Some((version, after)) = rest.split_first() {
        if *version != VERSION {
            return Err(LinkError::Version(*version));
        }
        let (size, after) =
            after.split_first_chunk::<{ HEADER_SIZE - 1 }>().ok_or(LinkError::Truncated)?;
        let size = usize::try_from(u32::from_le_bytes(*size)).unwrap_or(usize::MAX);
        if size > RECORD_SIZE_MAX {
            return Err(LinkError::TooLarge(size));
        }
        let archive = after.get(..size).ok_or(LinkError::Truncated)?;
        let envelope = rkyv::from_bytes::<Envelope, rancor::Error>(archive);
        envelopes.push(envelope.map_err(LinkError::Malformed)?);
        rest = after.get(size..).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use rkyv::{Archive, Archived, Serialize};

    use super::*;
    use crate::{
        model::{
            id::{ConnId, NodeId, SessionAddr},
            message::Message,
        },
        peer::envelope::{
            AnnouncedSession, BatchContent, Except, RemoteLookup, SendTask, ShardRequest,
            ShardResponse,
        },
        request::{Reply, Request},
    };

    /// An archived enum is as large as its largest variant. Mixed-version clusters work only while
    /// these sizes match the first release.
    #[test]
    fn archived_sizes_match_first_release() {
        assert_eq!(size_of::<Archived<Envelope>>(), 167);
        assert_eq!(size_of::<Archived<ShardRequest>>(), 42);
        assert_eq!(size_of::<Archived<ShardResponse>>(), 27);
        assert_eq!(size_of::<Archived<Request>>(), 35);
        assert_eq!(size_of::<Archived<Reply>>(), 18);
        assert_eq!(size_of::<Archived<BatchContent>>(), 115);
        assert_eq!(size_of::<Archived<SendTask>>(), 146);
        assert_eq!(size_of::<Archived<Message>>(), 88);
        assert_eq!(size_of::<Archived<RemoteLookup>>(), 19);
        assert_eq!(size_of::<Archived<AnnouncedSession>>(), 34);
    }

    /// The first release's definition.
    #[derive(Archive, Serialize)]
    enum FirstExcept {
        None,
        Sender(SessionAddr),
        Since(i64),
    }

    #[test]
    fn except_encoding_matches_first_release() {
        let session = SessionAddr { node: NodeId(1001), conn: ConnId(7) };
        let since = Except::Since { ms: -5, sender: Some(session) };
        for (now, first) in [
            (Except::None, FirstExcept::None),
            (Except::Sender(session), FirstExcept::Sender(session)),
            (since, FirstExcept::Since(-5)),
        ] {
            let now = rkyv::to_bytes::<rancor::Error>(&now).unwrap();
            assert_eq!(*now, *rkyv::to_bytes::<rancor::Error>(&first).unwrap());
        }
    }
}

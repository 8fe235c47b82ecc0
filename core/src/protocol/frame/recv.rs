//! The hot path of delivery: one RECV for one receiver, encrypted straight into its buffer.

use super::{
    EncodeError, Flags, Kind, Recv, VERSION_LATEST,
    encode::{Measure, Sink, recv_fields, write_header},
};
use crate::protocol::crypto::{
    Cipher, MESSAGE_KEY_SIZE, UnsealedPacket, plain_size_max, sealed_size,
};

/// A RECV's fields other than the message key and payload. `from_uid` and `channel_id` are as the
/// recipient sees them (docs/reference/client-protocol.md#channel-ids).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecvHead<'a> {
    /// redDot, syncOnce and noPersist of the SEND; DUP is never set.
    pub flags: Flags,
    /// The SEND's setting byte, unchanged.
    pub setting: u8,
    /// Sender; empty for the system user.
    pub from_uid: &'a str,
    /// Channel as this receiver names it.
    pub channel_id: &'a str,
    pub channel_type: u8,
    /// Seconds.
    pub expire: u32,
    /// The sender's idempotency key.
    pub client_msg_no: &'a str,
    pub message_id: i64,
    /// The position in the channel; 0 if not stored.
    pub message_seq: u32,
    /// When the message was stored, in seconds.
    pub timestamp: i32,
    pub topic: &'a str,
}

impl<'a> From<&Recv<'a>> for RecvHead<'a> {
    fn from(recv: &Recv<'a>) -> Self {
        Self {
            flags: recv.flags,
            setting: recv.setting,
            from_uid: recv.from_uid,
            channel_id: recv.channel_id,
            channel_type: recv.channel_type,
            expire: recv.expire,
            client_msg_no: recv.client_msg_no,
            message_id: recv.message_id,
            message_seq: recv.message_seq,
            timestamp: recv.timestamp,
            topic: recv.topic,
        }
    }
}

/// Overwritten with the message key.
const KEY_PLACEHOLDER: &str = "00000000000000000000000000000000";
const _: () = assert!(KEY_PLACEHOLDER.len() == MESSAGE_KEY_SIZE);

impl<'a> RecvHead<'a> {
    /// The packet without its payload.
    fn packet(&self, msg_key: &'a str) -> Recv<'a> {
        Recv {
            flags: self.flags,
            setting: self.setting,
            msg_key,
            from_uid: self.from_uid,
            channel_id: self.channel_id,
            channel_type: self.channel_type,
            expire: self.expire,
            client_msg_no: self.client_msg_no,
            stream: None,
            message_id: self.message_id,
            message_seq: self.message_seq,
            timestamp: self.timestamp,
            topic: self.topic,
            payload: &[],
        }
    }

    /// The largest payload, in bytes, that fits a RECV with this head. Encrypted, a payload grows by a
    /// third.
    #[must_use]
    pub fn payload_size_max(&self, is_encrypted: bool) -> usize {
        let mut measure = Measure::default();
        recv_fields(&self.packet(KEY_PLACEHOLDER), VERSION_LATEST, &mut measure);
        let remaining = measure.remaining();
        if is_encrypted { plain_size_max(remaining) } else { remaining }
    }
}

/// Appends a RECV with `payload`, encrypted by `cipher` and signed (docs/reference/client-protocol.md#encryption), or
/// plain and without a key when there is none. Needs no memory but `out`'s.
///
/// Below version 5 the stream bit is cleared (docs/reference/client-protocol.md#versions).
///
/// # Errors
/// See [`EncodeError`]; `out` is then unchanged.
pub fn encode_recv(
    out: &mut Vec<u8>,
    version: u8,
    head: &RecvHead<'_>,
    cipher: Option<&Cipher>,
    payload: &[u8],
) -> Result<(), EncodeError> {
    let payload_size = if cipher.is_some() { sealed_size(payload.len()) } else { payload.len() };
    let key_start = write_head(out, version, head, cipher.is_some(), payload_size)?;
    let Some(cipher) = cipher else {
        out.bytes(payload);
        return Ok(());
    };
    let payload_start = out.len();
    let prepared = cipher.prepare();
    prepared.seal(payload, out);
    let key = prepared.recv_key(head, out.get(payload_start..).unwrap_or_default());
    if let Some(target) = out.get_mut(key_start..key_start + MESSAGE_KEY_SIZE) {
        target.copy_from_slice(&key);
    }
    Ok(())
}

/// Like [`encode_recv`], but leaves encryption and signing to
/// [`SealBatch`](crate::protocol::crypto::SealBatch).
///
/// # Errors
/// See [`EncodeError`]; `out` is then unchanged.
pub fn encode_unsealed_recv(
    out: &mut Vec<u8>,
    version: u8,
    head: &RecvHead<'_>,
    cipher: &Cipher,
    payload: &[u8],
) -> Result<UnsealedPacket, EncodeError> {
    let size = sealed_size(payload.len());
    let key_at = write_head(out, version, head, true, size)?;
    let start = out.len();
    out.bytes(payload);
    out.resize(start + size, 0);
    Ok(UnsealedPacket { cipher: *cipher, key_at, payload: Some(start..start + payload.len()) })
}

/// Appends a RECV up to its payload and returns the offset of the message key.
fn write_head(
    out: &mut Vec<u8>,
    version: u8,
    head: &RecvHead<'_>,
    is_signed: bool,
    payload_size: usize,
) -> Result<usize, EncodeError> {
    let recv = head.packet(if is_signed { KEY_PLACEHOLDER } else { "" });
    let mut measure = Measure::default();
    recv_fields(&recv, version, &mut measure);
    measure.skip(payload_size);
    let size = measure.finish()?;
    write_header((Kind::Recv as u8) << 4 | head.flags.to_bits(), size, out);
    // The key follows the setting byte and its own length prefix.
    let key_start = out.len() + 3;
    recv_fields(&recv, version, out);
    Ok(key_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_size_max_is_tight() {
        let cipher = Cipher::from_parts([1; 16], [2; 16]);
        for from_uid in ["a", "ann", &"u".repeat(4_096)] {
            let head = RecvHead { from_uid, channel_id: "group", ..RecvHead::default() };
            for cipher in [None, Some(&cipher)] {
                let max = head.payload_size_max(cipher.is_some());
                let fits = |size: usize| {
                    encode_recv(&mut Vec::new(), VERSION_LATEST, &head, cipher, &vec![0; size])
                        .is_ok()
                };
                assert!(fits(max) && !fits(max + MESSAGE_KEY_SIZE + 1), "{max}");
                assert!(cipher.is_none() || !fits(max + 1), "{max}");
            }
        }
        let topic = "t".repeat(super::super::STRING_SIZE_MAX + 1);
        let head = RecvHead { client_msg_no: &topic, ..RecvHead::default() };
        assert_eq!(head.payload_size_max(true), 0);
    }
}

//! The digests that identify a send or request in the deduplication window.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};
use smallvec::SmallVec;

use crate::{model::id::ChannelId, shard::routing::Caller};

/// A send's deduplication digest. `content` is given if a different payload makes a different
/// message.
pub(crate) fn digest(
    channel: &ChannelId,
    sender: &str,
    client_msg_no: &str,
    content: Option<&[u8]>,
) -> u128 {
    let parts = [channel.id.as_bytes(), sender.as_bytes(), client_msg_no.as_bytes()];
    let parts = parts.into_iter().chain(content);
    let size = parts.clone().map(|part| size_of::<usize>() + part.len()).sum::<usize>();
    // Hash one buffer: many small writes take twice as long.
    let mut bytes = SmallVec::<[u8; 512]>::new();
    bytes.reserve_exact(1 + size);
    bytes.push(channel.kind);
    for part in parts {
        bytes.extend_from_slice(&part.len().to_le_bytes());
        bytes.extend_from_slice(part);
    }
    let mut hasher = SipHasher13::new();
    hasher.write(&bytes);
    hasher.finish128().as_u128()
}

/// The deduplication digest of a shard's write request.
pub(crate) fn digest_of_request(Caller { from, id }: Caller) -> u128 {
    let mut hasher = SipHasher13::new();
    // No channel ID has this length, so the input cannot match a send's.
    hasher.write_u8(0);
    hasher.write_usize(usize::MAX);
    hasher.write_u64(from.node.0);
    hasher.write_u16(from.shard.0);
    hasher.write_u64(id);
    hasher.finish128().as_u128()
}

/// The deduplication digest of a send without a client message number, based on its message ID. The
/// `usize::MAX` marker cannot be a string length.
pub(crate) fn digest_of_id(channel: &ChannelId, message_id: i64) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write_u8(channel.kind);
    hasher.write_usize(channel.id.len());
    hasher.write(channel.id.as_bytes());
    hasher.write_usize(usize::MAX);
    hasher.write_i64(message_id);
    hasher.finish128().as_u128()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Digests are stored and compared across releases, so they must not change.
    #[test]
    fn digest_is_stable() {
        let channel = ChannelId::new("a@b", 1);
        let mut hasher = SipHasher13::new();
        hasher.write_u8(1);
        for text in ["a@b", "sender", "number", "content"] {
            hasher.write_usize(text.len());
            hasher.write(text.as_bytes());
        }
        let expected = hasher.finish128().as_u128();
        assert_eq!(digest(&channel, "sender", "number", Some(b"content")), expected);
        assert_eq!(expected, 0x56a3_b3fd_9c54_c036_e407_b086_f8c9_08e2);
    }
}

//! The opaque cursor of /channel/messageupdates: base64 of the epoch, the counter and a checksum.
//!
//! The checksum covers the reader and the channel. It is not keyed: a cursor grants no access.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_core::model::id::ChannelId;
use sha2::{Digest as _, Sha256};

const CHECKSUM_SIZE: usize = 14;
/// The length of an encoded cursor.
const TEXT_SIZE: usize = (16 + CHECKSUM_SIZE) / 3 * 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(super) epoch: u64,
    pub(super) counter: u64,
}

impl Cursor {
    pub(super) fn encode(self, reader: &str, channel: &ChannelId) -> String {
        let mut bytes = [self.epoch.to_be_bytes(), self.counter.to_be_bytes()].concat();
        // 0xff occurs in no string, so it separates the two.
        let digest = Sha256::new()
            .chain_update(&bytes)
            .chain_update(reader)
            .chain_update([0xff, channel.kind])
            .chain_update(channel.id.as_bytes());
        bytes.extend(digest.finalize().iter().take(CHECKSUM_SIZE));
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    /// `None` if the cursor is malformed, or belongs to another reader or channel.
    pub(crate) fn decode(text: &str, reader: &str, channel: &ChannelId) -> Option<Self> {
        if text.len() != TEXT_SIZE {
            return None;
        }
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (epoch, rest) = bytes.split_first_chunk()?;
        let counter = u64::from_be_bytes(*rest.first_chunk()?);
        let cursor = Self { epoch: u64::from_be_bytes(*epoch), counter };
        (cursor.encode(reader, channel) == text).then_some(cursor)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_unchanged_cursor_of_this_reader_and_channel_decodes(
            (epoch, counter) in any::<(u64, u64)>(),
            (reader, id) in (".{0,8}", ".{1,8}"),
            (index, character) in (0..TEXT_SIZE, "[ -~é]"),
        ) {
            let (cursor, channel) = (Cursor { epoch, counter }, ChannelId::new(id.as_str(), 2));
            let text = cursor.encode(&reader, &channel);
            prop_assert_eq!(Cursor::decode(&text, &reader, &channel), Some(cursor));
            let joined = format!("{reader}{id}");
            for (reader, id, kind) in
                [(&joined, &*id, 2), (&reader, &*id, 3), (&reader, "", 2), (&joined, "", 2)]
            {
                prop_assert_eq!(Cursor::decode(&text, reader, &ChannelId::new(id, kind)), None);
            }
            let mut changed = text.clone();
            changed.replace_range(index..=index, &character);
            prop_assert_eq!(Cursor::decode(&changed, &reader, &channel).is_some(), changed == text);
        }
    }
}

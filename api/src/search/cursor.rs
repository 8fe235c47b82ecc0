//! The opaque cursor: base64 of the unfinished channels' positions, and a checksum.
//!
//! The checksum covers the user and the content epoch. It is not keyed: a cursor grants no access.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_core::model::id::ChannelId;
use sha2::{Digest as _, Sha256};

/// The channels that one request scans: as many positions as fit in a cursor.
pub(super) const CHANNELS_MAX: usize = 1_500;
const TEXT_SIZE_MAX: usize = 32 << 10;
const CHECKSUM_SIZE: usize = 16;

/// Identifies a channel in 8 bytes. Never 0.
pub(super) fn key_of(channel: &ChannelId) -> u64 {
    let digest = Sha256::new().chain_update([channel.kind]).chain_update(&*channel.id).finalize();
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)).max(1)
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The highest seq that remains in each started channel, by key.
    pub(super) positions: BTreeMap<u64, u64>,
    /// The channels with this key or a higher one have not been started.
    pub(super) unstarted: Option<u64>,
}

impl Cursor {
    /// Empty if nothing remains.
    pub(super) fn encode(&self, uid: &str, epoch: u64) -> String {
        if *self == Self::default() {
            return String::new();
        }
        let positions = self.positions.iter().flat_map(|(key, seq)| [*key, *seq]);
        let numbers = [self.unstarted.unwrap_or(0)].into_iter().chain(positions);
        let mut bytes: Vec<u8> = numbers.flat_map(u64::to_be_bytes).collect();
        let digest = Sha256::new()
            .chain_update(Sha256::digest(uid))
            .chain_update(epoch.to_be_bytes())
            .chain_update(&bytes);
        bytes.extend(digest.finalize().iter().take(CHECKSUM_SIZE));
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    /// The empty text starts a search. `None` if it is malformed, or of another user or epoch.
    pub(super) fn decode(text: &str, uid: &str, epoch: u64) -> Option<Self> {
        if text.is_empty() {
            return Some(Self { unstarted: Some(1), ..Self::default() });
        }
        if text.len() > TEXT_SIZE_MAX {
            return None;
        }
        let cursor = Self::from_bytes(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?)?;
        (cursor.encode(uid, epoch) == text).then_some(cursor)
    }

    /// Does not verify the checksum.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (words, _) = bytes.split_last_chunk::<CHECKSUM_SIZE>()?.0.as_chunks();
        let mut numbers = words.iter().copied().map(u64::from_be_bytes);
        let unstarted = Some(numbers.next()?).filter(|key| *key > 0);
        let positions: BTreeMap<u64, u64> =
            std::iter::from_fn(|| numbers.next().zip(numbers.next())).collect();
        (positions.len() <= CHANNELS_MAX).then_some(Self { positions, unstarted })
    }
}

//! `lookup_new`, `lookup`: the index from message ID or client message number to seq. Derived from
//! `message`: written in the same batch, rebuilt from a snapshot's messages, and excluded from the
//! state hash.
//!
//! ```text
//! lookup_new  key    number u64, from 1             one row per commit, all Raft groups
//!             value  16-byte entries: digest u64 | seq u64
//! lookup      key    partition | raft group u16 | bucket u8 | first commit number u64
//!             value  sorted entries of one bucket, from many commits
//! partition   empty for partition 0, otherwise 128 u8 | number u32
//! ```
//!
//! A digest starts with the Raft group and bucket. Digests can collide, so readers verify the
//! message. The state thread moves entries from `lookup_new` to `lookup`, where they live as long
//! as their messages.
//!
//! Digests are uniformly distributed, so compaction would merge new rows with all old ones. To
//! avoid that, each [`IndexPartition`] holds a few million entries and sorts after all earlier
//! ones.
//!
//! `lookup_new` also has three control keys. [`FIRST`] is the first live row number. [`PARTITION`]
//! is the active partition (number u32 | entry count u64; 0 if missing). [`COMPLETE`] means that
//! all messages are indexed; without it, opening the database builds the index.

use std::hash::Hasher as _;

use jindou_core::{
    id::{ChannelId, SlotId},
    message::Message,
};
use siphasher::sip::SipHasher13;

use crate::{
    codec::{Writer, whole},
    error::StorageError,
};

pub(crate) const NEW_NAME: &str = "lookup_new";
pub(crate) const NAME: &str = "lookup";
/// The lookup keyspaces of format 1.
pub(crate) const OLD_NAMES: [&str; 2] = ["message_id", "message_number"];

// All three sort before all numbers.
pub(crate) const FIRST: [u8; 1] = [0];
pub(crate) const COMPLETE: [u8; 2] = [0; 2];
pub(crate) const ERA: [u8; 3] = [0; 3];
/// No Raft group ID starts with this byte.
const LATER_ERA: u8 = 128;

/// Digest bits after the Raft group that select the bucket.
const GROUP_BITS: u32 = 8;
const SLOT_SHIFT: u32 = 48;
const GROUP_SHIFT: u32 = SLOT_SHIFT - GROUP_BITS;
const HINT_SIZE: usize = 16;

/// Maps a digest to a candidate seq. Sorts by Raft group, then bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hint {
    pub(crate) digest: u64,
    pub(crate) seq: u64,
}

impl Hint {
    /// A message's entries: one by ID, and one by client message number if it has one.
    pub(crate) fn of(slot: SlotId, message: &Message) -> impl Iterator<Item = Self> {
        let number = &*message.client_msg_no;
        let by_number = (!number.is_empty()).then(|| of_number(slot, &message.channel, number));
        let seq = message.seq;
        let digests = [of_id(slot, message.id)].into_iter().chain(by_number);
        digests.map(move |digest| Self { digest, seq })
    }

    /// The digest prefix shared by all entries in a `lookup` row.
    pub(crate) fn group(self) -> u64 {
        group_of(self.digest)
    }
}

pub(crate) fn group_of(digest: u64) -> u64 {
    digest >> GROUP_SHIFT
}

/// The active partition of `lookup`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Era {
    pub(crate) number: u32,
    pub(crate) hint_count: u64,
}

impl Era {
    pub(crate) fn encode(self) -> Vec<u8> {
        Writer::with_capacity(12).u32(self.number).u64(self.hint_count).done()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, StorageError> {
        whole(NEW_NAME, "index partition", value, |value| {
            Some(Self { number: value.u32()?, hint_count: value.u64()? })
        })
    }
}

/// The digest of a message ID.
pub(crate) fn of_id(slot: SlotId, id: i64) -> u64 {
    let mut digest = SipHasher13::new();
    digest.write(&id.to_le_bytes());
    within(slot, digest.finish())
}

/// The digest of a client message number in a channel.
pub(crate) fn of_number(slot: SlotId, channel: &ChannelId, number: &str) -> u64 {
    let mut digest = SipHasher13::new();
    digest.write_u8(channel.kind);
    digest.write(&(channel.id.len() as u64).to_le_bytes());
    digest.write(channel.id.as_bytes());
    digest.write(number.as_bytes());
    within(slot, digest.finish())
}

fn within(slot: SlotId, digest: u64) -> u64 {
    u64::from(slot.0) << SLOT_SHIFT | digest >> (u64::BITS - SLOT_SHIFT)
}

/// A key of `lookup_new`.
pub(crate) fn new_key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// The number in a key of `lookup_new`, or in the value of [`FIRST`].
pub(crate) fn parse_number(bytes: &[u8]) -> Result<u64, StorageError> {
    whole(NEW_NAME, "number", bytes, |bytes| bytes.u64())
}

fn of_era(era: u32) -> Writer {
    let key = Writer::with_capacity(16);
    if era == 0 { key } else { key.u8(LATER_ERA).u32(era) }
}

/// The key prefix of a Raft group's rows in a partition.
pub(crate) fn slot_prefix(era: u32, slot: SlotId) -> Vec<u8> {
    of_era(era).slot(slot).done()
}

/// The key prefix of a partition's rows that may contain the digest.
pub(crate) fn prefix(era: u32, digest: u64) -> Vec<u8> {
    let [first, second, third, ..] = digest.to_be_bytes();
    of_era(era).bytes(&[first, second, third]).done()
}

/// The key of a row of `lookup`.
pub(crate) fn key(era: u32, digest: u64, number: u64) -> Vec<u8> {
    let mut key = prefix(era, digest);
    key.extend(number.to_be_bytes());
    key
}

pub(crate) fn encode(hints: &[Hint]) -> Vec<u8> {
    let value = Writer::with_capacity(hints.len() * HINT_SIZE);
    hints.iter().fold(value, |value, hint| value.u64(hint.digest).u64(hint.seq)).done()
}

/// Decodes the entries in a value of either keyspace.
#[expect(clippy::cast_possible_truncation, reason = "each half has 64 bits")]
pub(crate) fn decode(value: &[u8]) -> Result<impl Iterator<Item = Hint>, StorageError> {
    let (hints, rest) = value.as_chunks::<HINT_SIZE>();
    if !rest.is_empty() {
        return Err(StorageError::corrupt(NAME, "value"));
    }
    Ok(hints.iter().map(|hint| {
        let both = u128::from_be_bytes(*hint);
        Hint { digest: (both >> 64) as u64, seq: both as u64 }
    }))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::testing::any_message;

    #[test]
    fn golden_bytes() {
        let digest = 0x0015_abcd << 32;
        assert_eq!(key(0, digest, 7), [0, 0x15, 0xab, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(key(2, digest, 7), [128, 0, 0, 0, 2, 0, 0x15, 0xab, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(slot_prefix(0, SlotId(0x15)), [0, 0x15]);
        assert_eq!(slot_prefix(2, SlotId(0x15)), [128, 0, 0, 0, 2, 0, 0x15]);
        let (era, value) = (Era { number: 2, hint_count: 9 }, [0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!((era.encode(), Era::decode(&value).unwrap()), (value.to_vec(), era));
    }

    proptest! {
        #[test]
        fn an_era_stands_behind_the_last(era in 0..u32::MAX, slot in 0..4096_u16, a: u64, b: u64) {
            prop_assert!(key(era, within(SlotId(slot), a), u64::MAX) < key(era + 1, b, 0));
        }

        #[test]
        fn the_hints_of_a_message_lead_to_it(
            message in any_message(), slot: u16, number: u64, era in 0..3_u32,
        ) {
            let slot = SlotId(slot);
            let hints: Vec<Hint> = Hint::of(slot, &message).collect();
            let mut digests = vec![of_id(slot, message.id)];
            if !message.client_msg_no.is_empty() {
                digests.push(of_number(slot, &message.channel, &message.client_msg_no));
            }
            let seq = message.seq;
            let expected = digests.into_iter().map(|digest| Hint { digest, seq });
            prop_assert_eq!(&hints, &expected.collect::<Vec<_>>());
            prop_assert_eq!(&decode(&encode(&hints)).unwrap().collect::<Vec<_>>(), &hints);
            for hint in hints {
                let key = key(era, hint.digest, number);
                prop_assert!(key.starts_with(&slot_prefix(era, slot)));
                prop_assert!(key.starts_with(&prefix(era, hint.digest)));
                prop_assert_eq!(parse_number(key.last_chunk::<8>().unwrap()).unwrap(), number);
            }
        }

        #[test]
        fn a_group_is_what_shares_a_prefix(a: u64, b: u64, same: bool) {
            let b = if same { a >> GROUP_SHIFT << GROUP_SHIFT | b >> (64 - GROUP_SHIFT) } else { b };
            let [a, b] = [a, b].map(|digest| Hint { digest, seq: 0 });
            prop_assert_eq!(a.group() == b.group(), prefix(1, a.digest) == prefix(1, b.digest));
            prop_assert!(!same || a.group() == b.group());
        }

        #[test]
        fn garbage_is_an_error_and_never_a_panic(bytes: Vec<u8>) {
            prop_assert_eq!(decode(&bytes).is_ok(), bytes.len() % HINT_SIZE == 0);
            prop_assert_eq!(parse_number(&bytes).is_ok(), bytes.len() == 8);
            prop_assert_eq!(Era::decode(&bytes).is_ok(), bytes.len() == 12);
        }
    }
}

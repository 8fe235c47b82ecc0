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

use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    message::Message,
};
use siphasher::sip::SipHasher13;

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NEW_NAME: &str = "lookup_new";
pub(crate) const NAME: &str = "lookup";
/// The lookup keyspaces of format 1.
pub(crate) const LEGACY_NAMES: [&str; 2] = ["message_id", "message_number"];

// All three sort before all numbers.
pub(crate) const FIRST: [u8; 1] = [0];
pub(crate) const COMPLETE: [u8; 2] = [0; 2];
pub(crate) const PARTITION: [u8; 3] = [0; 3];
/// No Raft group ID starts with this byte.
const PARTITION_TAG: u8 = 128;

/// Digest bits after the Raft group that select the bucket.
const BUCKET_BITS: u32 = 8;
const RAFT_GROUP_SHIFT: u32 = 48;
const BUCKET_SHIFT: u32 = RAFT_GROUP_SHIFT - BUCKET_BITS;
const ENTRY_SIZE: usize = 16;

/// Maps a digest to a candidate seq. Sorts by Raft group, then bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexEntry {
    pub(crate) digest: u64,
    pub(crate) seq: u64,
}

impl IndexEntry {
    /// A message's entries: one by ID, and one by client message number if it has one.
    pub(crate) fn for_message(
        raft_group: RaftGroupId,
        message: &Message,
    ) -> impl Iterator<Item = Self> {
        let number = &*message.client_msg_no;
        let by_number = (!number.is_empty())
            .then(|| client_msg_no_digest(raft_group, &message.channel, number));
        let seq = message.seq;
        let digests = [id_digest(raft_group, message.id)].into_iter().chain(by_number);
        digests.map(move |digest| Self { digest, seq })
    }

    /// The digest prefix shared by all entries in a `lookup` row.
    pub(crate) fn bucket(self) -> u64 {
        bucket_of(self.digest)
    }
}

pub(crate) fn bucket_of(digest: u64) -> u64 {
    digest >> BUCKET_SHIFT
}

/// The active partition of `lookup`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexPartition {
    pub(crate) number: u32,
    pub(crate) entry_count: u64,
}

impl IndexPartition {
    pub(crate) fn encode(self) -> Vec<u8> {
        Writer::with_capacity(12).u32(self.number).u64(self.entry_count).finish()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, StorageError> {
        parse_exact(NEW_NAME, "index partition", value, |value| {
            Some(Self { number: value.u32()?, entry_count: value.u64()? })
        })
    }
}

/// The digest of a message ID.
pub(crate) fn id_digest(raft_group: RaftGroupId, id: i64) -> u64 {
    let mut digest = SipHasher13::new();
    digest.write(&id.to_le_bytes());
    with_group_prefix(raft_group, digest.finish())
}

/// The digest of a client message number in a channel.
pub(crate) fn client_msg_no_digest(
    raft_group: RaftGroupId,
    channel: &ChannelId,
    number: &str,
) -> u64 {
    let mut digest = SipHasher13::new();
    digest.write_u8(channel.kind);
    digest.write(&(channel.id.len() as u64).to_le_bytes());
    digest.write(channel.id.as_bytes());
    digest.write(number.as_bytes());
    with_group_prefix(raft_group, digest.finish())
}

fn with_group_prefix(raft_group: RaftGroupId, digest: u64) -> u64 {
    u64::from(raft_group.0) << RAFT_GROUP_SHIFT | digest >> (u64::BITS - RAFT_GROUP_SHIFT)
}

/// A key of `lookup_new`.
pub(crate) fn new_key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// The number in a key of `lookup_new`, or in the value of [`FIRST`].
pub(crate) fn parse_number(bytes: &[u8]) -> Result<u64, StorageError> {
    parse_exact(NEW_NAME, "number", bytes, |bytes| bytes.u64())
}

fn partition_prefix(partition: u32) -> Writer {
    let key = Writer::with_capacity(16);
    if partition == 0 { key } else { key.u8(PARTITION_TAG).u32(partition) }
}

/// The key prefix of a Raft group's rows in a partition.
pub(crate) fn raft_group_prefix(partition: u32, raft_group: RaftGroupId) -> Vec<u8> {
    partition_prefix(partition).raft_group(raft_group).finish()
}

/// The key prefix of a partition's rows that may contain the digest.
pub(crate) fn prefix(partition: u32, digest: u64) -> Vec<u8> {
    let [first, second, third, ..] = digest.to_be_bytes();
    partition_prefix(partition).bytes(&[first, second, third]).finish()
}

/// The key of a row of `lookup`.
pub(crate) fn key(partition: u32, digest: u64, number: u64) -> Vec<u8> {
    let mut key = prefix(partition, digest);
    key.extend(number.to_be_bytes());
    key
}

pub(crate) fn encode(entries: &[IndexEntry]) -> Vec<u8> {
    let value = Writer::with_capacity(entries.len() * ENTRY_SIZE);
    entries.iter().fold(value, |value, entry| value.u64(entry.digest).u64(entry.seq)).finish()
}

/// Decodes the entries in a value of either keyspace.
#[expect(clippy::cast_possible_truncation, reason = "each half has 64 bits")]
pub(crate) fn decode(value: &[u8]) -> Result<impl Iterator<Item = IndexEntry>, StorageError> {
    let (entries, rest) = value.as_chunks::<ENTRY_SIZE>();
    if !rest.is_empty() {
        return Err(StorageError::corrupt(NAME, "value"));
    }
    Ok(entries.iter().map(|entry| {
        let both = u128::from_be_bytes(*entry);
        IndexEntry { digest: (both >> 64) as u64, seq: both as u64 }
    }))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_message;

    #[test]
    fn golden_bytes() {
        let digest = 0x0015_abcd << 32;
        assert_eq!(key(0, digest, 7), [0, 0x15, 0xab, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(key(2, digest, 7), [128, 0, 0, 0, 2, 0, 0x15, 0xab, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(raft_group_prefix(0, RaftGroupId(0x15)), [0, 0x15]);
        assert_eq!(raft_group_prefix(2, RaftGroupId(0x15)), [128, 0, 0, 0, 2, 0, 0x15]);
        let (partition, value) =
            (IndexPartition { number: 2, entry_count: 9 }, [0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!(
            (partition.encode(), IndexPartition::decode(&value).unwrap()),
            (value.to_vec(), partition)
        );
    }

    proptest! {
        #[test]
        fn partitions_sort_in_order(partition in 0..u32::MAX, raft_group in 0..4096_u16, a: u64, b: u64) {
            prop_assert!(key(partition, with_group_prefix(RaftGroupId(raft_group), a), u64::MAX) < key(partition + 1, b, 0));
        }

        #[test]
        fn index_entries_locate_their_message(
            message in any_message(), raft_group: u16, number: u64, partition in 0..3_u32,
        ) {
            let raft_group = RaftGroupId(raft_group);
            let entries: Vec<IndexEntry> = IndexEntry::for_message(raft_group, &message).collect();
            let mut digests = vec![id_digest(raft_group, message.id)];
            if !message.client_msg_no.is_empty() {
                digests.push(client_msg_no_digest(raft_group, &message.channel, &message.client_msg_no));
            }
            let seq = message.seq;
            let expected = digests.into_iter().map(|digest| IndexEntry { digest, seq });
            prop_assert_eq!(&entries, &expected.collect::<Vec<_>>());
            prop_assert_eq!(&decode(&encode(&entries)).unwrap().collect::<Vec<_>>(), &entries);
            for entry in entries {
                let key = key(partition, entry.digest, number);
                prop_assert!(key.starts_with(&raft_group_prefix(partition, raft_group)));
                prop_assert!(key.starts_with(&prefix(partition, entry.digest)));
                prop_assert_eq!(parse_number(key.last_chunk::<8>().unwrap()).unwrap(), number);
            }
        }

        #[test]
        fn bucket_matches_key_prefix(a: u64, b: u64, same: bool) {
            let b = if same { a >> BUCKET_SHIFT << BUCKET_SHIFT | b >> (64 - BUCKET_SHIFT) } else { b };
            let [a, b] = [a, b].map(|digest| IndexEntry { digest, seq: 0 });
            prop_assert_eq!(a.bucket() == b.bucket(), prefix(1, a.digest) == prefix(1, b.digest));
            prop_assert!(!same || a.bucket() == b.bucket());
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            prop_assert_eq!(decode(&bytes).is_ok(), bytes.len() % ENTRY_SIZE == 0);
            prop_assert_eq!(parse_number(&bytes).is_ok(), bytes.len() == 8);
            prop_assert_eq!(IndexPartition::decode(&bytes).is_ok(), bytes.len() == 12);
        }
    }
}

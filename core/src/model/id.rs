//! Newtypes for IDs and log positions.

use std::{fmt, ops::Deref, sync::Arc};

use indexmap::Equivalent;
use rkyv::{Archive, Deserialize, Serialize};

pub use super::slot_layout::SlotLayout;
use crate::{entry::AsStr, model::channel_info::kind};

/// The origin of message ID timestamps, in Unix ms.
pub const MESSAGE_EPOCH_MS: i64 = 1_288_834_974_657;

/// The timestamp in a message ID, in Unix ms. The lower 22 bits are the node and a counter.
pub fn message_time_ms(id: i64) -> i64 {
    (id >> 22) + MESSAGE_EPOCH_MS
}

/// A uid, channel ID or `client_msg_no`. Cheap to clone and to send to another shard.
pub type Name = Arc<str>;

/// A name that is usually empty, such as a topic. The empty value needs no allocation or shared
/// reference count.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct OptionalName(Option<Name>);

impl From<&str> for OptionalName {
    fn from(text: &str) -> Self {
        Self((!text.is_empty()).then(|| text.into()))
    }
}

impl From<Name> for OptionalName {
    fn from(name: Name) -> Self {
        Self((!name.is_empty()).then_some(name))
    }
}

impl Deref for OptionalName {
    type Target = str;

    fn deref(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

impl fmt::Debug for OptionalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

/// The approximate size of a list of names in bytes.
pub(crate) fn names_size(names: &[Name]) -> usize {
    names.iter().map(|name| 32 + name.len()).sum()
}

/// The uid of messages without a sender (docs/reference/client-protocol.md#reserved-ids). Never a client, never a recipient.
pub const SYSTEM_UID: &str = "____system";
/// The device ID of API sends (docs/reference/client-protocol.md#reserved-ids). Clients may not use it.
pub(crate) const SYSTEM_DEVICE: &str = "____device";
/// The ID suffix of command channels (docs/reference/client-protocol.md#channel-ids).
pub const COMMAND_SUFFIX: &str = "____cmd";
/// The channel for command messages that are pushed but not stored (docs/reference/client-protocol.md#channel-ids).
pub const ONLINE_COMMAND_CHANNEL: &str = "systemcmdonline";

/// 64-bit FNV-1a.
#[must_use]
pub fn fnv1a_64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Identifies a Raft group, the unit of replication and placement.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct RaftGroupId(pub u16);

impl RaftGroupId {
    /// The Raft group of a channel ID or uid: CRC-32 (IEEE) of its UTF-8 bytes modulo the group
    /// count.
    pub fn of(id: &str, raft_group_count: u16) -> Self {
        let raft_group = crc32fast::hash(id.as_bytes()) % u32::from(raft_group_count.max(1));
        Self(u16::try_from(raft_group).unwrap_or(0))
    }
}

impl fmt::Display for RaftGroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Raft group {}", self.0)
    }
}

/// One core's share of a node. Zero-based.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard that hosts a Raft group on a node with `shard_count` shards. Shard 0 hosts the
    /// metadata group.
    pub fn of(raft_group: RaftGroupId, shard_count: u16) -> Self {
        if raft_group == crate::shard::METADATA_GROUP {
            return Self(0);
        }
        Self(raft_group.0 % shard_count.max(1))
    }
}

/// A node ID in 1..=1023. Every message ID contains its ten bits.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

/// The cluster-wide address of a shard.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct ShardAddr {
    pub node: NodeId,
    pub shard: ShardId,
}

/// The cluster-wide address of a session. Connection IDs are unique only within a node.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct SessionAddr {
    /// The node that accepted it.
    pub node: NodeId,
    pub conn: ConnId,
}

impl SessionAddr {
    /// The shard that has the session.
    pub(crate) fn shard(self) -> ShardAddr {
        ShardAddr { node: self.node, shard: self.conn.shard() }
    }
}

/// A client connection on this node: the shard (10 bits), the index in the shard's table (22 bits)
/// and a generation (20 bits) that keeps stale events from reaching a reused index. Positive and
/// below 2^53, hence safe in JSON.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct ConnId(pub u64);

impl ConnId {
    const INDEX_BITS: u32 = 22;
    const SHARD_BITS: u32 = 10;
    const GENERATION_MASK: u64 = (1 << 20) - 1;

    /// Packs the fields. `generation` is truncated to 20 bits.
    pub fn new(shard: ShardId, index: u32, generation: u32) -> Self {
        let index = u64::from(index) & ((1 << Self::INDEX_BITS) - 1);
        let shard = u64::from(shard.0) & ((1 << Self::SHARD_BITS) - 1);
        let generation = u64::from(generation) & Self::GENERATION_MASK;
        Self(
            generation << (Self::INDEX_BITS + Self::SHARD_BITS) | index << Self::SHARD_BITS | shard,
        )
    }

    /// The shard that accepted the connection.
    pub fn shard(self) -> ShardId {
        ShardId((self.0 & ((1 << Self::SHARD_BITS) - 1)) as u16)
    }

    /// The index in that shard's connection table.
    pub fn index(self) -> usize {
        ((self.0 >> Self::SHARD_BITS) & ((1 << Self::INDEX_BITS) - 1)) as usize
    }
}

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The position of an entry in a Raft log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogId {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// That leader's node ID.
    pub node: u64,
    /// The index, from 0.
    pub index: u64,
}

/// A channel's *stored* ID and type (docs/reference/client-protocol.md#channel-ids).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize)]
pub struct ChannelId {
    /// The stored ID; for a person channel, both uids joined by `@`.
    #[rkyv(with = AsStr)]
    pub id: Name,
    /// The channel type, 0..=255 (docs/reference/client-protocol.md#channel-types).
    pub kind: u8,
}

impl ChannelId {
    /// `id` must be the stored ID.
    pub fn new(id: impl Into<Name>, kind: u8) -> Self {
        Self { id: id.into(), kind }
    }

    /// The Raft group that owns the channel.
    pub fn raft_group(&self, raft_group_count: u16) -> RaftGroupId {
        RaftGroupId::of(&self.id, raft_group_count)
    }

    /// The base channel of a command channel, `None` for any other.
    pub fn command_base(&self) -> Option<ChannelId> {
        let base = self.id.strip_suffix(COMMAND_SUFFIX)?;
        Some(ChannelId::new(base, self.kind))
    }

    /// The users who belong to the channel by its ID alone: the parties of a person or agent
    /// channel, or a visitor. A command channel names those of its base.
    pub fn named_uids(&self) -> impl Iterator<Item = &str> {
        let id = self.id.strip_suffix(COMMAND_SUFFIX).unwrap_or(&self.id);
        // A backend may use a uid that contains `@`.
        let sides = id.match_indices('@').flat_map(|(at, _)| [id.get(..at), id.get(at + 1..)]);
        let compound = sides.flatten().filter(|side| side.contains('@'));
        let (parties, visitor) = match self.kind {
            kind::PERSON | kind::AGENT => (Some(id.split('@').chain(compound)), None),
            kind::CUSTOMER_SERVICE => (None, id.split('|').next()),
            kind::VISITORS => (None, Some(id)),
            _ => (None, None),
        };
        parties.into_iter().flatten().chain(visitor)
    }

    /// Whether the user is one of [`Self::named_uids`].
    pub fn names(&self, uid: &str) -> bool {
        self.named_uids().any(|named| named == uid)
    }
}

/// A borrowed map key for [`ChannelId`]. It needs the same fields in the same order to hash
/// equally.
#[derive(Hash)]
pub(crate) struct ChannelRef<'a> {
    pub(crate) id: &'a str,
    pub(crate) kind: u8,
}

impl Equivalent<ChannelId> for ChannelRef<'_> {
    fn equivalent(&self, key: &ChannelId) -> bool {
        (self.id, self.kind) == (&key.id, key.kind)
    }
}

/// The stored ID of two users' person channel. The uid with the larger CRC-32 comes first. On a
/// collision the larger string does (v2 produces two IDs in that case).
pub fn person_channel(a: &str, b: &str) -> String {
    let (ha, hb) = (crc32fast::hash(a.as_bytes()), crc32fast::hash(b.as_bytes()));
    if (ha, a) > (hb, b) { [a, "@", b].concat() } else { [b, "@", a].concat() }
}

/// The command channel of a base channel.
pub fn command_channel(base: &ChannelId) -> ChannelId {
    ChannelId::new(format!("{}{COMMAND_SUFFIX}", base.id), base.kind)
}

/// The other user in a person channel, or `sender` in a note to self.
pub fn person_peer<'a>(stored: &'a str, sender: &str) -> &'a str {
    if let Some(peer) = stored.strip_prefix(sender).and_then(|rest| rest.strip_prefix('@')) {
        return peer;
    }
    if let Some(peer) = stored.strip_suffix(sender).and_then(|rest| rest.strip_suffix('@')) {
        return peer;
    }
    stored.split('@').next_back().unwrap_or(stored)
}

/// The distinct uids in the ID of a person or agent channel.
pub(crate) fn pair_of(stored: &str) -> Vec<Name> {
    let mut uids: Vec<Name> = Vec::with_capacity(2);
    for part in stored.split('@') {
        let is_new = !uids.iter().any(|uid| &**uid == part);
        if is_new && part != SYSTEM_UID && !part.is_empty() {
            uids.push(part.into());
        }
    }
    uids
}

/// Whether an ID contains a reserved separator (`@`, `#`, `&`; docs/reference/http-api.md#ids).
pub fn has_special_char(id: &str) -> bool {
    id.contains(['@', '#', '&'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conn_id_fields_round_trip() {
        let id = ConnId::new(ShardId(3), 4_000_000, 77);
        assert_eq!((id.shard(), id.index()), (ShardId(3), 4_000_000));
        assert!(id.0 < 1 << 53);
    }

    #[test]
    fn person_channel_names_a_uid_that_contains_its_separator() {
        let email = "ann@example.com";
        for (id, is_named) in [
            ("ann@example.com@bob", true),
            ("bob@ann@example.com____cmd", true),
            ("joann@example.com@bob", false),
        ] {
            assert_eq!(ChannelId::new(id, kind::PERSON).names(email), is_named, "{id}");
        }
        assert_eq!(ChannelId::new("ann@bob", kind::PERSON).named_uids().count(), 2);
    }

    #[test]
    fn channel_ref_finds_channel_id() {
        let ids = (0..100).map(|n| ChannelId::new(format!("u{n}"), 1));
        let channels: crate::util::map::Set<ChannelId> = ids.collect();
        let index_of = |id, kind| channels.get_index_of(&ChannelRef { id, kind });
        assert_eq!([index_of("u7", 1), index_of("u7", 2), index_of("u", 1)], [Some(7), None, None]);
    }

    #[test]
    fn person_channel_is_ordered_by_hash() {
        assert_eq!(person_channel("u1", "u2"), "u2@u1");
        assert_eq!(person_channel("u2", "u1"), "u2@u1");
        assert_eq!(person_channel("alice", "bob"), "bob@alice");
        assert_eq!(person_channel("u1", "u1"), "u1@u1");
    }

    #[test]
    fn person_channel_is_unique_on_hash_collision() {
        assert_eq!(person_channel("plumless", "buckeroo"), person_channel("buckeroo", "plumless"));
    }

    #[test]
    fn person_peer_is_symmetric() {
        assert_eq!(person_peer("u2@u1", "u1"), "u2");
        assert_eq!(person_peer("u2@u1", "u2"), "u1");
        assert_eq!(person_peer("u1@u1", "u1"), "u1");
    }
}

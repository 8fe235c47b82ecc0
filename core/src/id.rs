//! Newtypes for IDs and log positions.

use std::{fmt, ops::Deref, sync::Arc};

use indexmap::Equivalent;
use rkyv::{Archive, Deserialize, Serialize};

use crate::entry::AsText;

/// The origin of message ID timestamps, in Unix ms.
pub const MESSAGE_EPOCH_MS: i64 = 1_288_834_974_657;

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

/// The uid of messages without a sender (docs/protocol.md#reserved-ids). Never a client, never a recipient.
pub const SYSTEM_UID: &str = "____system";
/// The device ID of API sends (docs/protocol.md#reserved-ids). Clients may not use it.
pub(crate) const SYSTEM_DEVICE: &str = "____device";
/// The ID suffix of command channels (docs/protocol.md#channel-ids).
pub const COMMAND_SUFFIX: &str = "____cmd";
/// The channel for command messages that are pushed but not stored (docs/protocol.md#channel-ids).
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
pub struct SlotId(pub u16);

impl SlotId {
    /// The Raft group of a channel ID or uid: CRC-32 (IEEE) of its UTF-8 bytes modulo the group
    /// count.
    pub fn of(id: &str, slot_count: u16) -> Self {
        let slot = crc32fast::hash(id.as_bytes()) % u32::from(slot_count.max(1));
        Self(u16::try_from(slot).unwrap_or(0))
    }
}

/// Maps slots, the hash buckets that the API shows, to Raft groups. Several slots may share a
/// group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slots {
    pub count: u16,
    /// A multiple of `group_count`.
    pub number_count: u16,
}

impl Slots {
    /// One Raft group per slot.
    pub fn single(count: u16) -> Self {
        Self { count, number_count: count }
    }

    /// Divides the slots evenly among at least `groups_min` Raft groups, or one group per slot if
    /// there are too few slots.
    pub fn shared(number_count: u16, wanted: u16) -> Self {
        let divides = |count: &u16| number_count.is_multiple_of(*count);
        let count = (wanted.max(1)..number_count).find(divides).unwrap_or(number_count);
        Self { count, number_count }
    }

    /// The Raft group of a channel ID or uid.
    pub fn of(self, id: &str) -> SlotId {
        SlotId::of(id, self.count)
    }

    /// The slot of a channel ID or uid.
    pub fn number_of(self, id: &str) -> u16 {
        SlotId::of(id, self.number_count).0
    }

    /// The Raft group of a slot, or `None` if the slot is out of range.
    pub fn numbered(self, number: u16) -> Option<SlotId> {
        (number < self.number_count).then(|| SlotId(number % self.count.max(1)))
    }

    /// The slots of a Raft group.
    pub fn numbers(self, slot: SlotId) -> impl Iterator<Item = u16> {
        (slot.0..self.number_count).step_by(self.count.max(1).into())
    }

    /// Describes a Raft group to operators by listing its slots.
    pub fn name(self, slot: SlotId) -> String {
        let numbers: Vec<String> = self.numbers(slot).map(|number| number.to_string()).collect();
        let word = if numbers.len() == 1 { "slot" } else { "slots" };
        format!("{word} {}", numbers.join(", "))
    }

    pub fn share(self) -> u16 {
        self.number_count / self.count.max(1)
    }
}

impl fmt::Display for SlotId {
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
    pub fn of(slot: SlotId, shard_count: u16) -> Self {
        if slot == crate::shard::CLUSTER_SLOT {
            return Self(0);
        }
        Self(slot.0 % shard_count.max(1))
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
    const PLACE_BITS: u32 = 22;
    const SHARD_BITS: u32 = 10;
    const GENERATION_MASK: u64 = (1 << 20) - 1;

    /// Packs the fields. `generation` is truncated to 20 bits.
    pub fn new(shard: ShardId, place: u32, generation: u32) -> Self {
        let place = u64::from(place) & ((1 << Self::PLACE_BITS) - 1);
        let shard = u64::from(shard.0) & ((1 << Self::SHARD_BITS) - 1);
        let generation = u64::from(generation) & Self::GENERATION_MASK;
        Self(
            generation << (Self::PLACE_BITS + Self::SHARD_BITS) | place << Self::SHARD_BITS | shard,
        )
    }

    /// The shard that accepted the connection.
    pub fn shard(self) -> ShardId {
        ShardId((self.0 & ((1 << Self::SHARD_BITS) - 1)) as u16)
    }

    /// The index in that shard's connection table.
    pub fn place(self) -> usize {
        ((self.0 >> Self::SHARD_BITS) & ((1 << Self::PLACE_BITS) - 1)) as usize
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

/// A channel's *stored* ID and type (docs/protocol.md#channel-ids).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize)]
pub struct ChannelId {
    /// The stored ID; for a person channel, both uids joined by `@`.
    #[rkyv(with = AsText)]
    pub id: Name,
    /// The channel type, 0..=255 (docs/protocol.md#channel-types).
    pub kind: u8,
}

impl ChannelId {
    /// `id` must be the stored ID.
    pub fn new(id: impl Into<Name>, kind: u8) -> Self {
        Self { id: id.into(), kind }
    }

    /// The Raft group that owns the channel.
    pub fn slot(&self, slot_count: u16) -> SlotId {
        SlotId::of(&self.id, slot_count)
    }

    /// The base channel of a command channel, `None` for any other.
    pub fn command_base(&self) -> Option<ChannelId> {
        let base = self.id.strip_suffix(COMMAND_SUFFIX)?;
        Some(ChannelId::new(base, self.kind))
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
pub(crate) fn command_channel(base: &ChannelId) -> ChannelId {
    ChannelId::new(format!("{}{COMMAND_SUFFIX}", base.id), base.kind)
}

/// The other user in a person channel, or `sender` in a note to self.
pub(crate) fn person_peer<'a>(stored: &'a str, sender: &str) -> &'a str {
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

/// Whether an ID contains a reserved separator (`@`, `#`, `&`; docs/http-api.md#ids).
pub fn has_special_char(id: &str) -> bool {
    id.contains(['@', '#', '&'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_id_gives_its_parts_back() {
        let id = ConnId::new(ShardId(3), 4_000_000, 77);
        assert_eq!((id.shard(), id.place()), (ShardId(3), 4_000_000));
        assert!(id.0 < 1 << 53);
    }

    #[test]
    fn a_channel_is_found_by_its_parts() {
        let ids = (0..100).map(|n| ChannelId::new(format!("u{n}"), 1));
        let channels: crate::map::Set<ChannelId> = ids.collect();
        let place_of = |id, kind| channels.get_index_of(&ChannelRef { id, kind });
        assert_eq!([place_of("u7", 1), place_of("u7", 2), place_of("u", 1)], [Some(7), None, None]);
    }

    #[test]
    fn person_ids_follow_the_hashes() {
        assert_eq!(person_channel("u1", "u2"), "u2@u1");
        assert_eq!(person_channel("u2", "u1"), "u2@u1");
        assert_eq!(person_channel("alice", "bob"), "bob@alice");
        assert_eq!(person_channel("u1", "u1"), "u1@u1");
    }

    #[test]
    fn one_pair_has_one_channel_even_when_the_hashes_collide() {
        assert_eq!(person_channel("plumless", "buckeroo"), person_channel("buckeroo", "plumless"));
    }

    #[test]
    fn the_peer_is_found_from_either_side() {
        assert_eq!(person_peer("u2@u1", "u1"), "u2");
        assert_eq!(person_peer("u2@u1", "u2"), "u1");
        assert_eq!(person_peer("u1@u1", "u1"), "u1");
    }
}

//! One step of a user's search: the request to a Raft group's leader, and its result
//! (docs/develop/search.md).

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::AsStr,
    model::{
        id::{ChannelId, Name, RaftGroupId},
        message::Message,
    },
};

/// Searches channels of one Raft group in order, until the step's work limit.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Search {
    pub raft_group: RaftGroupId,
    /// A channel that this user may not read counts as empty.
    #[rkyv(with = AsStr)]
    pub reader: Name,
    pub filter: SearchFilter,
    pub ranges: Vec<SearchRange>,
}

impl Search {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let SearchFilter { fields, types, from, topic, .. } = &self.filter;
        let fields: usize = fields.iter().map(|field| field.path.len() + field.query.len()).sum();
        let ranges: usize = self.ranges.iter().map(|range| 64 + range.channel.id.len()).sum();
        self.reader.len() + fields + 8 * types.len() + from.len() + topic.len() + ranges
    }
}

/// All conditions must hold. Empty strings and lists, and times of 0, are no conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SearchFilter {
    /// Any one must match.
    pub fields: Vec<FieldQuery>,
    /// The allowed values of the payload's `type`.
    pub types: Vec<i64>,
    pub from: String,
    pub topic: String,
    /// Unix seconds, inclusive.
    pub start_time: i64,
    /// Unix seconds, inclusive.
    pub end_time: i64,
}

/// The terms that a field of the payload must contain.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FieldQuery {
    /// Member names, joined by dots.
    pub path: String,
    /// As the user wrote it.
    pub query: String,
}

/// A channel, read backwards until one of the limits is reached.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SearchRange {
    pub channel: ChannelId,
    /// The highest seq.
    pub last: u64,
    /// Messages to examine.
    pub count_max: u64,
    /// Bytes to examine, as in [`Searched::size`]. The last message may exceed it.
    pub size_max: u64,
    pub matches_max: u64,
}

/// The result for one [`SearchRange`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Searched {
    /// In descending seq.
    pub matches: Vec<Message>,
    /// The highest seq that was not examined; 0 if none remains.
    pub next: u64,
    /// Examined messages.
    pub count: u64,
    /// Their payload bytes, plus those that normalization added and those parsed again.
    pub size: u64,
}

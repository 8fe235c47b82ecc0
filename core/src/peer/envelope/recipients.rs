//! The recipients of a message, grouped by the Raft group that owns their presence.

use std::sync::Arc;

use rkyv::{
    Archive, Archived, Deserialize, Place, Serialize,
    rancor::{Fallible, Source},
    ser::{Allocator, Writer},
    vec::{ArchivedVec, VecResolver},
    with::SerializeWith as _,
};
use smallvec::SmallVec;

use crate::{
    entry::AsStrList,
    model::{
        id::{ChannelId, Name, RaftGroupId, names_size},
        member_set::MemberSet,
    },
    util::map::Map,
};

/// The recipients in one Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Part {
    pub raft_group: RaftGroupId,
    pub uids: Uids,
}

/// Recipients partitioned by Raft group: either all lists or all sets.
pub(crate) type DeliveryPlan = Arc<[Part]>;

/// The recipients that one shard leads. Usually stored inline, because freeing another core's allocation is expensive.
pub type Parts = SmallVec<[Part; 1]>;

/// Both variants are archived as a plain list, which every release reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Uids {
    /// Sent along with each message.
    List(Arc<[Name]>),
    /// Members of a large channel, which presence owners cache.
    Set(MemberSet),
}

/// Identifies a member set that the receiving shard has cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SetVersion {
    pub raft_group: RaftGroupId,
    /// The number of deltas applied to the empty set.
    pub version: u64,
}

/// Advances a cached member set by one version.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberDelta {
    pub channel: ChannelId,
    pub raft_group: RaftGroupId,
    #[rkyv(with = AsStrList)]
    pub added: Vec<Name>,
    #[rkyv(with = AsStrList)]
    pub removed: Vec<Name>,
}

impl Part {
    /// Partitions uids by Raft group, as lists.
    pub(crate) fn plan(uids: Vec<Name>, raft_group_count: u16) -> DeliveryPlan {
        Self::member_plan(uids, raft_group_count, usize::MAX)
    }

    /// Partitions a channel's members by Raft group, as sets if there are more than `inline_max`.
    pub(crate) fn member_plan(
        uids: Vec<Name>,
        raft_group_count: u16,
        inline_max: usize,
    ) -> DeliveryPlan {
        let is_inline = uids.len() <= inline_max;
        let mut groups: Map<RaftGroupId, Vec<Name>> = Map::default();
        for uid in uids {
            groups.entry(RaftGroupId::of(&uid, raft_group_count)).or_default().push(uid);
        }
        let pack = |uids: Vec<Name>| match is_inline {
            true => uids.into(),
            false => Uids::Set(MemberSet::new(uids)),
        };
        groups.into_iter().map(|(raft_group, uids)| Self { raft_group, uids: pack(uids) }).collect()
    }

    pub(crate) fn count(parts: &[Self]) -> usize {
        parts.iter().map(|part| part.uids.len()).sum()
    }

    pub(crate) fn are_sets(parts: &[Self]) -> bool {
        parts.iter().all(|part| part.uids.as_set().is_some())
    }

    /// Whether delivery to these recipients is queued per channel and sliced.
    pub(crate) fn is_bulk(parts: &[Self], direct_max: usize) -> bool {
        parts.first().is_some_and(|part| part.uids.as_set().is_some())
            || Self::count(parts) > direct_max
    }
}

impl Uids {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
        }
    }

    /// Approximate bytes, in memory or as a list on a link.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::List(list) => names_size(list),
            Self::Set(set) => set.size(),
        }
    }

    pub(crate) fn as_set(&self) -> Option<&MemberSet> {
        match self {
            Self::List(_) => None,
            Self::Set(set) => Some(set),
        }
    }

    /// Empty for a set.
    pub(crate) fn as_list(&self) -> &[Name] {
        if let Self::List(list) = self { list } else { &[] }
    }

    pub(crate) fn to_list(&self) -> Arc<[Name]> {
        match self {
            Self::List(list) => list.clone(),
            Self::Set(set) => set.iter().cloned().collect(),
        }
    }
}

impl From<Vec<Name>> for Uids {
    fn from(uids: Vec<Name>) -> Self {
        Self::List(uids.into())
    }
}

impl Archive for Uids {
    type Archived = Archived<Vec<String>>;
    type Resolver = VecResolver;

    fn resolve(&self, resolver: VecResolver, out: Place<Self::Archived>) {
        ArchivedVec::resolve_from_len(self.len(), resolver, out);
    }
}

impl<S: Fallible<Error: Source> + Allocator + Writer + ?Sized> Serialize<S> for Uids {
    fn serialize(&self, serializer: &mut S) -> Result<VecResolver, S::Error> {
        AsStrList::serialize_with(&self.to_list(), serializer)
    }
}

impl<D: Fallible + ?Sized> Deserialize<Uids, D> for ArchivedVec<rkyv::string::ArchivedString> {
    fn deserialize(&self, _: &mut D) -> Result<Uids, D::Error> {
        Ok(Uids::List(self.iter().map(|uid| uid.as_str().into()).collect()))
    }
}

//! Deterministic maps: insertion-ordered, with a fixed hasher.
//!
//! `std`'s `HashMap` is banned in the core because its random iteration order would break replay
//! from a seed. These maps iterate in insertion order (removal swaps in the last entry), which
//! depends only on the operations performed.

use std::ops::Deref;

use foldhash::fast::FixedState;

use crate::model::id::RaftGroupId;

/// A map with deterministic iteration order.
pub type Map<K, V> = indexmap::IndexMap<K, V, FixedState>;

/// A set with deterministic iteration order.
pub type Set<K> = indexmap::IndexSet<K, FixedState>;

/// Frees the capacity that a peak has left behind.
pub(crate) fn shrink_if_sparse<K, V>(map: &mut Map<K, V>) {
    if map.capacity() > 4 * map.len() + 16 {
        map.shrink_to_fit();
    }
}

/// A [`Map`] keyed by Raft group that looks up without hashing, for per-message hot paths.
#[derive(Debug)]
pub(crate) struct RaftGroupMap<V> {
    map: Map<RaftGroupId, V>,
    /// Each group's index in the map, indexed by [`Self::ordinal`].
    indexes: Vec<Option<u16>>,
}

impl<V> Default for RaftGroupMap<V> {
    fn default() -> Self {
        Self { map: Map::default(), indexes: Vec::new() }
    }
}

impl<V> Deref for RaftGroupMap<V> {
    type Target = Map<RaftGroupId, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<V> RaftGroupMap<V> {
    /// The metadata group has the highest ID and wraps to 0.
    fn ordinal(raft_group: RaftGroupId) -> usize {
        raft_group.0.wrapping_add(1).into()
    }

    fn index_of(&self, raft_group: RaftGroupId) -> Option<usize> {
        self.indexes.get(Self::ordinal(raft_group))?.map(usize::from)
    }

    fn set_index(&mut self, raft_group: RaftGroupId, index: Option<usize>) {
        let number = Self::ordinal(raft_group);
        self.indexes.resize(self.indexes.len().max(number + 1), None);
        if let Some(known) = self.indexes.get_mut(number) {
            *known = index.and_then(|index| index.try_into().ok());
        }
    }

    pub(crate) fn get(&self, raft_group: &RaftGroupId) -> Option<&V> {
        self.map.get_index(self.index_of(*raft_group)?).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, raft_group: &RaftGroupId) -> Option<&mut V> {
        self.map.get_index_mut(self.index_of(*raft_group)?).map(|(_, value)| value)
    }

    pub(crate) fn get_or_insert_with(
        &mut self,
        raft_group: RaftGroupId,
        new: impl FnOnce() -> V,
    ) -> &mut V {
        let index = self.index_of(raft_group).unwrap_or_else(|| self.insert(raft_group, new()));
        #[expect(clippy::indexing_slicing, reason = "the indexes are kept in sync with the map")]
        &mut self.map[index]
    }

    /// Returns the entry's index.
    pub(crate) fn insert(&mut self, raft_group: RaftGroupId, value: V) -> usize {
        let (index, _) = self.map.insert_full(raft_group, value);
        self.set_index(raft_group, Some(index));
        index
    }

    pub(crate) fn swap_remove(&mut self, raft_group: &RaftGroupId) -> Option<V> {
        let (index, _, value) = self.map.swap_remove_full(raft_group)?;
        self.set_index(*raft_group, None);
        if let Some((moved, _)) = self.map.get_index(index) {
            self.set_index(*moved, Some(index));
        }
        Some(value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&RaftGroupId, &mut V)> {
        self.map.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn raft_group_map_matches_model(changes in vec((0..6_u16, 0..3_u8, any::<u8>()), 0..60)) {
            let raft_group_of = |number: u16| RaftGroupId(number.wrapping_sub(1));
            let (mut raft_groups, mut model) = (RaftGroupMap::default(), Map::default());
            for (number, change, value) in changes {
                let raft_group = raft_group_of(number);
                match change {
                    0 => prop_assert_eq!(raft_groups.insert(raft_group, value), model.insert_full(raft_group, value).0),
                    1 => prop_assert_eq!(raft_groups.swap_remove(&raft_group), model.swap_remove(&raft_group)),
                    _ => prop_assert_eq!(
                        raft_groups.get_or_insert_with(raft_group, || value),
                        model.entry(raft_group).or_insert(value)
                    ),
                }
                prop_assert!(raft_groups.iter().eq(&model));
                for raft_group in (0..7).map(raft_group_of) {
                    prop_assert_eq!(raft_groups.get(&raft_group), model.get(&raft_group));
                    prop_assert_eq!(raft_groups.get_mut(&raft_group), model.get_mut(&raft_group));
                }
            }
        }
    }
}

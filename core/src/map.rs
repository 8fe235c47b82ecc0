//! Deterministic maps: insertion-ordered, with a fixed hasher.
//!
//! `std`'s `HashMap` is banned in the core because its random iteration order would break replay
//! from a seed. These maps iterate in insertion order (removal swaps in the last entry), which
//! depends only on the operations performed.

use std::ops::Deref;

use foldhash::fast::FixedState;

use crate::id::SlotId;

/// A map with deterministic iteration order.
pub type Map<K, V> = indexmap::IndexMap<K, V, FixedState>;

/// A set with deterministic iteration order.
pub type Set<K> = indexmap::IndexSet<K, FixedState>;

/// A [`Map`] keyed by Raft group that looks up without hashing, for per-message hot paths.
#[derive(Debug)]
pub(crate) struct SlotMap<V> {
    map: Map<SlotId, V>,
    /// Each group's index in the map, indexed by [`Self::ordinal`].
    places: Vec<Option<u16>>,
}

impl<V> Default for SlotMap<V> {
    fn default() -> Self {
        Self { map: Map::default(), places: Vec::new() }
    }
}

impl<V> Deref for SlotMap<V> {
    type Target = Map<SlotId, V>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<V> SlotMap<V> {
    /// The metadata group has the highest ID and wraps to 0.
    fn number_of(slot: SlotId) -> usize {
        slot.0.wrapping_add(1).into()
    }

    fn place_of(&self, slot: SlotId) -> Option<usize> {
        self.places.get(Self::number_of(slot))?.map(usize::from)
    }

    fn set_place(&mut self, slot: SlotId, place: Option<usize>) {
        let number = Self::number_of(slot);
        self.places.resize(self.places.len().max(number + 1), None);
        if let Some(known) = self.places.get_mut(number) {
            *known = place.and_then(|place| place.try_into().ok());
        }
    }

    pub(crate) fn get(&self, slot: &SlotId) -> Option<&V> {
        self.map.get_index(self.place_of(*slot)?).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, slot: &SlotId) -> Option<&mut V> {
        self.map.get_index_mut(self.place_of(*slot)?).map(|(_, value)| value)
    }

    pub(crate) fn get_or_insert_with(&mut self, slot: SlotId, new: impl FnOnce() -> V) -> &mut V {
        let place = self.place_of(slot).unwrap_or_else(|| self.insert(slot, new()));
        #[expect(clippy::indexing_slicing, reason = "the indexes are kept in sync with the map")]
        &mut self.map[place]
    }

    /// Returns the entry's index.
    pub(crate) fn insert(&mut self, slot: SlotId, value: V) -> usize {
        let (place, _) = self.map.insert_full(slot, value);
        self.set_place(slot, Some(place));
        place
    }

    pub(crate) fn swap_remove(&mut self, slot: &SlotId) -> Option<V> {
        let (place, _, value) = self.map.swap_remove_full(slot)?;
        self.set_place(*slot, None);
        if let Some((moved, _)) = self.map.get_index(place) {
            self.set_place(*moved, Some(place));
        }
        Some(value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&SlotId, &mut V)> {
        self.map.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn a_slot_map_is_like_a_map(changes in vec((0..6_u16, 0..3_u8, any::<u8>()), 0..60)) {
            let slot_of = |number: u16| SlotId(number.wrapping_sub(1));
            let (mut slots, mut model) = (SlotMap::default(), Map::default());
            for (number, change, value) in changes {
                let slot = slot_of(number);
                match change {
                    0 => prop_assert_eq!(slots.insert(slot, value), model.insert_full(slot, value).0),
                    1 => prop_assert_eq!(slots.swap_remove(&slot), model.swap_remove(&slot)),
                    _ => prop_assert_eq!(
                        slots.get_or_insert_with(slot, || value),
                        model.entry(slot).or_insert(value)
                    ),
                }
                prop_assert!(slots.iter().eq(&model));
                for slot in (0..7).map(slot_of) {
                    prop_assert_eq!(slots.get(&slot), model.get(&slot));
                    prop_assert_eq!(slots.get_mut(&slot), model.get_mut(&slot));
                }
            }
        }
    }
}

//! Range deletions.

use std::collections::{BTreeSet, BinaryHeap};

/// The first key, the exclusive end, and the version.
pub(super) type Tombstone = (Vec<u8>, Vec<u8>, u64);

/// The keys at which the newest deletion changes, with its version from there on; 0: none.
#[derive(Default)]
pub(super) struct Tombstones(Vec<(Vec<u8>, u64)>);

impl Tombstones {
    pub(super) fn new(mut all: Vec<Tombstone>) -> Self {
        all.sort_unstable();
        let bounds: BTreeSet<&Vec<u8>> =
            all.iter().flat_map(|(first, end, _)| [first, end]).collect();
        let (mut later, mut open) = (all.iter().peekable(), BinaryHeap::new());
        let step = |bound: &Vec<u8>| {
            while let Some((_, end, version)) = later.next_if(|(first, ..)| first == bound) {
                open.push((*version, end));
            }
            while open.peek().is_some_and(|(_, end)| *end <= bound) {
                open.pop();
            }
            (bound.clone(), open.peek().map_or(0, |(version, _)| *version))
        };
        Self(bounds.into_iter().map(step).collect())
    }

    /// Whether this version of a key is deleted. `position` starts at 0, and spares the search while
    /// the keys ascend.
    #[inline]
    pub(super) fn covers(&self, key: &[u8], version: u64, position: &mut usize) -> bool {
        if self.0.get(*position).is_some_and(|(bound, _)| **bound <= *key) {
            *position = self.0.partition_point(|(bound, _)| **bound <= *key);
        }
        self.0.get(position.wrapping_sub(1)).is_some_and(|(_, newest)| newest >> 8 > version >> 8)
    }
}

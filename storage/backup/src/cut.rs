//! Consistent cuts across Raft groups (docs/internals/backup-format.md#consistent-cuts).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Dependency, Entry};

/// By group, the index of the last included entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut(pub(crate) Vec<u64>);

impl Cut {
    pub(crate) fn get(&self, group: u16) -> u64 {
        self.0.get(usize::from(group)).copied().unwrap_or(0)
    }

    pub(crate) fn set(&mut self, group: u16, index: u64) {
        if let Some(slot) = self.0.get_mut(usize::from(group)) {
            *slot = index;
        }
    }

    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.0.len() == other.0.len() && self.0.iter().zip(&other.0).all(|(a, b)| a >= b)
    }

    /// Adds the entries of `other`. The union of consistent cuts is consistent.
    pub(crate) fn include(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(a, b)| *a = (*a).max(*b));
    }
}

/// A consistent cut that has everything acknowledged before `time_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) time_ms: u64,
    pub(crate) cut: Cut,
    /// The time may be wrong. Only documents record this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disputed: bool,
}

/// A group and an index.
type Position = (u16, u64);

/// The dependencies of a contiguous part of each group's feed. Entries before that part must be in
/// every cut that is computed from it.
#[derive(Debug, Default)]
pub(crate) struct Dependencies(Vec<(Position, Dependency)>);

impl Dependencies {
    pub(crate) fn add(&mut self, group: u16, entry: &Entry<'_>) {
        self.0.extend(entry.dependencies.iter().map(|needs| ((group, entry.index), *needs)));
    }

    pub(crate) fn forget_through(&mut self, cut: &Cut) {
        self.0.retain(|((group, index), _)| *index > cut.get(*group));
    }

    /// Pairs of an entry and one that it requires.
    fn edges(&self) -> impl Iterator<Item = (Position, Position)> {
        let mut receipts = BTreeMap::new();
        for &(entry, dependency) in &self.0 {
            if let Dependency::Received { source, index } = dependency {
                receipts.insert((source, entry.0, index), entry);
            }
        }
        self.0.iter().filter_map(move |&(entry, dependency)| match dependency {
            Dependency::Received { source, index } => Some((entry, (source, index))),
            Dependency::Confirmed { target, index } => {
                let mut earlier = receipts.range((entry.0, target, 0)..=(entry.0, target, index));
                earlier.next_back().map(|(_, receipt)| (entry, *receipt))
            }
        })
    }

    /// The least consistent cut that contains `cut`.
    pub(crate) fn round_up(&self, mut cut: Cut) -> Cut {
        let mut edges = by_group(self.edges());
        let mut changed: BTreeSet<u16> = edges.keys().copied().collect();
        while let Some(group) = changed.pop_first() {
            let Some(edges) = edges.get_mut(&group) else { continue };
            while edges.first().is_some_and(|(dependent, _)| *dependent <= cut.get(group))
                && let Some((_, (other, required))) = edges.pop_first()
            {
                cut.set(other, cut.get(other).max(required));
                changed.insert(other);
            }
        }
        cut
    }

    /// The greatest consistent cut that `cut` contains.
    pub(crate) fn round_down(&self, mut cut: Cut) -> Cut {
        let mut edges = by_group(self.edges().map(|(dependent, required)| (required, dependent)));
        let mut changed: BTreeSet<u16> = edges.keys().copied().collect();
        while let Some(group) = changed.pop_first() {
            let Some(edges) = edges.get_mut(&group) else { continue };
            while edges.last().is_some_and(|(required, _)| *required > cut.get(group))
                && let Some((_, (other, dependent))) = edges.pop_last()
            {
                cut.set(other, cut.get(other).min(dependent.saturating_sub(1)));
                changed.insert(other);
            }
        }
        cut
    }
}

/// Sorts edges by their first end.
fn by_group(
    edges: impl Iterator<Item = (Position, Position)>,
) -> BTreeMap<u16, BTreeSet<(u64, Position)>> {
    let mut sorted = BTreeMap::<_, BTreeSet<_>>::new();
    for ((group, index), other) in edges {
        sorted.entry(group).or_default().insert((index, other));
    }
    sorted
}

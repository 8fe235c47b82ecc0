//! Immutable member sets. A change produces a new version that shares most of its memory with the previous one, so
//! every queued message can keep the exact membership of its commit (G8, G9), and two versions are cheap to compare.

use std::{cmp::Ordering, hash::BuildHasher as _, sync::Arc};

use foldhash::quality::FixedState;

use crate::model::id::Name;

/// A uid preceded by its hash, which is the sort key.
type Member = (u64, Name);

/// Memory per member beyond the bytes of its uid.
const MEMBER_OVERHEAD: usize = 40;

/// One version of a set of uids. Cloning is O(1); a change, and the difference it makes, are O(√n).
#[derive(Clone, Debug, Default)]
pub struct MemberSet(Arc<Buckets>);

#[derive(Debug, Default)]
struct Buckets {
    /// Equal ranges of the hash space, each sorted.
    buckets: Vec<Arc<[Member]>>,
    len: usize,
    size: usize,
}

/// The changes that turn one set into another. No uid is in both lists.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    pub(crate) added: Vec<Name>,
    pub(crate) removed: Vec<Name>,
}

fn hash_of(uid: &str) -> u64 {
    FixedState::default().hash_one(uid)
}

fn bucket_of(hash: u64, bucket_count: usize) -> usize {
    usize::try_from(((hash >> 32) * bucket_count as u64) >> 32).unwrap_or(0)
}

fn sorted(uids: Vec<Name>) -> Vec<Member> {
    let mut members: Vec<Member> = uids.into_iter().map(|uid| (hash_of(&uid), uid)).collect();
    members.sort_unstable();
    members.dedup();
    members
}

fn size_of_all(members: &[Member]) -> usize {
    members.iter().map(|(_, uid)| MEMBER_OVERHEAD + uid.len()).sum()
}

/// Splits sorted members into `count` buckets.
fn split(mut members: &[Member], count: usize) -> impl Iterator<Item = &[Member]> {
    (0..count).map(move |bucket| {
        let end = members.partition_point(|(hash, _)| bucket_of(*hash, count) <= bucket);
        members.split_off(..end).unwrap_or_default()
    })
}

/// The members after a change; all three inputs are sorted.
fn merged<'a>(
    old: impl Iterator<Item = &'a Member>,
    added: &'a [Member],
    removed: &[Member],
) -> Vec<Member> {
    let retained = old.filter(|member| removed.binary_search(member).is_err());
    let mut members: Vec<Member> = retained.chain(added).cloned().collect();
    members.sort();
    members.dedup();
    members
}

impl MemberSet {
    pub(crate) fn new(uids: Vec<Name>) -> Self {
        Self::from_sorted(&sorted(uids))
    }

    fn from_sorted(members: &[Member]) -> Self {
        let buckets = split(members, members.len().isqrt()).map(Arc::from).collect();
        Self(Arc::new(Buckets { buckets, len: members.len(), size: size_of_all(members) }))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len
    }

    /// Approximate bytes in memory, ignoring what is shared with other versions.
    pub(crate) fn size(&self) -> usize {
        self.0.size
    }

    pub(crate) fn is_same_version(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn contains(&self, uid: &str) -> bool {
        let hash = hash_of(uid);
        let compare = |member: &Member| member.0.cmp(&hash).then_with(|| (*member.1).cmp(uid));
        let bucket = self.0.buckets.get(bucket_of(hash, self.0.buckets.len()));
        bucket.is_some_and(|bucket| bucket.binary_search_by(compare).is_ok())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Name> {
        self.members().map(|(_, uid)| uid)
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.0.buckets.iter().flat_map(|bucket| bucket.iter())
    }

    /// The next version. Adding a member or removing a non-member has no effect.
    pub(crate) fn changed(&self, change: Difference) -> Self {
        let (added, removed) = (sorted(change.added), sorted(change.removed));
        let count = self.0.buckets.len();
        if (self.len() + added.len()).isqrt() > 2 * count {
            return Self::from_sorted(&merged(self.members(), &added, &removed));
        }
        let Buckets { mut len, mut size, .. } = *self.0;
        let mut buckets = self.0.buckets.clone();
        let changes = split(&added, count).zip(split(&removed, count));
        for (bucket, (added, removed)) in buckets.iter_mut().zip(changes) {
            if !added.is_empty() || !removed.is_empty() {
                let members = merged(bucket.iter(), added, removed);
                len = len + members.len() - bucket.len();
                size = size + size_of_all(&members) - size_of_all(bucket);
                *bucket = members.into();
            }
        }
        Self(Arc::new(Buckets { buckets, len, size }))
    }

    /// The changes that turn this set into `other`, which may be older, newer or unrelated.
    pub(crate) fn difference_to(&self, other: &Self) -> Difference {
        let mut difference = Difference::default();
        if self.0.buckets.len() != other.0.buckets.len() {
            difference.compare(self.members(), other.members());
        } else if !self.is_same_version(other) {
            for (old, new) in self.0.buckets.iter().zip(&other.0.buckets) {
                if !Arc::ptr_eq(old, new) {
                    difference.compare(old.iter(), new.iter());
                }
            }
        }
        difference
    }
}

impl PartialEq for MemberSet {
    fn eq(&self, other: &Self) -> bool {
        self.is_same_version(other) || self.members().eq(other.members())
    }
}

impl Eq for MemberSet {}

impl Difference {
    fn compare<'a>(
        &mut self,
        old: impl Iterator<Item = &'a Member>,
        new: impl Iterator<Item = &'a Member>,
    ) {
        let (mut old, mut new) = (old.peekable(), new.peekable());
        let uid = |member: &Member| member.1.clone();
        while let (Some(left), Some(right)) = (old.peek(), new.peek()) {
            match left.cmp(right) {
                Ordering::Less => self.removed.extend(old.next().map(uid)),
                Ordering::Greater => self.added.extend(new.next().map(uid)),
                Ordering::Equal => {
                    old.next();
                    new.next();
                }
            }
        }
        self.removed.extend(old.map(uid));
        self.added.extend(new.map(uid));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn names(numbers: impl IntoIterator<Item = u32>) -> Vec<Name> {
        numbers.into_iter().map(|number| number.to_string().into()).collect()
    }

    #[test]
    fn change_copies_one_bucket() {
        let old = MemberSet::new(names(0..10_000));
        let new = old.changed(Difference { added: names([10_000]), removed: Vec::new() });
        let pairs = old.0.buckets.iter().zip(&new.0.buckets);
        let copied = pairs.filter(|(old, new)| !Arc::ptr_eq(old, new));
        assert!((1..200).contains(&copied.map(|(_, new)| new.len()).sum::<usize>()));
    }

    proptest! {
        #[test]
        fn versions_match_a_model(changes in vec((vec(0..200_u32, 0..40), any::<bool>()), 1..10)) {
            let (mut set, mut model) = (MemberSet::default(), BTreeSet::new());
            let mut versions = vec![(set.clone(), model.clone())];
            for (numbers, is_added) in changes {
                let (uids, mut change) = (names(numbers), Difference::default());
                if is_added {
                    model.extend(uids.iter().cloned());
                    change.added = uids;
                } else {
                    model.retain(|uid| !uids.contains(uid));
                    change.removed = uids;
                }
                set = set.changed(change);
                versions.push((set.clone(), model.clone()));
            }
            for (old, old_model) in &versions {
                prop_assert_eq!(old.len(), old_model.len());
                prop_assert_eq!(old.size(), MemberSet::new(old.iter().cloned().collect()).size());
                prop_assert!(names(0..200).iter().all(|uid| old.contains(uid) == old_model.contains(uid)));
                let difference = old.difference_to(&set);
                let count = difference.added.len() + difference.removed.len();
                prop_assert_eq!(count, old_model.symmetric_difference(&model).count());
                prop_assert_eq!(&old.changed(difference), &set);
                prop_assert_eq!(&set.changed(set.difference_to(old)), old);
            }
        }
    }
}

//! The change feed: the records of recently applied entries, kept in memory while a backup holds a
//! lease. State threads write it, so shards neither encode records nor take its lock.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_backup::{Dependency, Entry};
use jindou_core::model::{id::RaftGroupId, row::Row};

use super::{record::RecordWriter, spawn_error};
use crate::{error::StorageError, mutex::lock};

/// The memory of an entry besides its bytes: reference counts, padding and queue slots.
const ENTRY_OVERHEAD: usize = 64;
const LEASE_MAX: Duration = Duration::from_hours(1);

/// The feed of all replicas of a node.
#[derive(Default)]
pub struct ChangeFeed {
    /// Whether there is a ring. Written under its lock.
    is_active: AtomicBool,
    ring: Mutex<Option<Ring>>,
}

struct Ring {
    expires: Instant,
    size_max: usize,
    size: usize,
    groups: BTreeMap<RaftGroupId, GroupFeed>,
    /// The group of each entry, oldest first.
    order: VecDeque<RaftGroupId>,
}

struct GroupFeed {
    /// The replica's applied index.
    last: u64,
    /// Consecutive entries that end at `last`.
    entries: VecDeque<Arc<[u8]>>,
}

/// A backup numbers the metadata group 0, and the others from 1.
fn number(raft_group: RaftGroupId) -> u16 {
    raft_group.0.wrapping_add(1)
}

/// Encodes an entry that consists of `records`, followed by `rows`.
pub(crate) fn encode_entry(
    index: u64,
    time_ms: i64,
    mut records: RecordWriter,
    rows: &[Row],
) -> Result<Vec<u8>, StorageError> {
    let mut dependencies = Vec::new();
    for row in rows {
        records.row(row)?;
        if let Row::Received { source, index } = *row {
            dependencies.push(Dependency::Received { source: number(source), index });
        } else if let Row::Outbox { target, index, changes: None } = *row {
            dependencies.push(Dependency::Confirmed { target: number(target), index });
        }
    }
    let time_ms = u64::try_from(time_ms).unwrap_or(0);
    let mut bytes = Vec::with_capacity(records.bytes.len() + ENTRY_OVERHEAD);
    Entry { index, time_ms, dependencies, records: &records.bytes }.encode(&mut bytes);
    Ok(bytes)
}

impl ChangeFeed {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    pub(super) fn renew(
        self: &Arc<Self>,
        lease: Duration,
        size_max: usize,
    ) -> Result<(), StorageError> {
        let expires = Instant::now() + lease.min(LEASE_MAX);
        let mut ring = lock(&self.ring);
        if let Some(ring) = &mut *ring {
            (ring.expires, ring.size_max) = (ring.expires.max(expires), size_max);
            return Ok(());
        }
        // An idle node has no other occasion to free the ring.
        let feed = Arc::downgrade(self);
        let await_expiry = move || {
            while let Some(left) = feed.upgrade().and_then(|feed| feed.expire(Instant::now())) {
                thread::sleep(left);
            }
        };
        thread::Builder::new()
            .name("backup-lease".into())
            .spawn(await_expiry)
            .map_err(spawn_error)?;
        let (groups, order) = Default::default();
        *ring = Some(Ring { expires, size_max, size: 0, groups, order });
        self.is_active.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns the rest of the lease, or frees the ring.
    fn expire(&self, now: Instant) -> Option<Duration> {
        let mut ring = lock(&self.ring);
        let left = ring.as_ref()?.expires.checked_duration_since(now);
        if left.is_none() {
            self.is_active.store(false, Ordering::Release);
            let expired = ring.take();
            // Unlock first, because freeing takes milliseconds.
            drop(ring);
            drop(expired);
        }
        left
    }

    /// Appends an applied entry. If it does not follow the previous one, the group's feed restarts.
    pub(crate) fn push(&self, raft_group: RaftGroupId, index: u64, entry: &[u8]) {
        let entry = Arc::<[u8]>::from(entry);
        let mut ring = lock(&self.ring);
        let Some(ring) = &mut *ring else { return };
        if ring.groups.get(&raft_group).is_some_and(|feed| Some(feed.last) != index.checked_sub(1))
        {
            ring.remove(raft_group);
        }
        ring.size += entry.len() + ENTRY_OVERHEAD;
        ring.order.push_back(raft_group);
        let feed = ring.start(raft_group, index);
        feed.last = index;
        feed.entries.push_back(entry);
        ring.evict();
    }

    /// Whether the group's position is known.
    pub(crate) fn is_started(&self, raft_group: RaftGroupId) -> bool {
        lock(&self.ring).as_ref().is_some_and(|ring| ring.groups.contains_key(&raft_group))
    }

    /// Records the position of a group that has applied nothing under this lease.
    pub(crate) fn start(&self, raft_group: RaftGroupId, applied: u64) {
        if let Some(ring) = &mut *lock(&self.ring) {
            ring.start(raft_group, applied);
        }
    }

    /// Forgets a group whose state changes without an entry in the feed.
    pub(crate) fn reset(&self, raft_group: RaftGroupId) {
        if let Some(ring) = &mut *lock(&self.ring) {
            ring.remove(raft_group);
        }
    }

    /// Returns `None` if an entry above `after` may be missing.
    pub(super) fn read(
        &self,
        raft_group: RaftGroupId,
        after: u64,
        size_max: usize,
    ) -> Option<Bytes> {
        let entries = lock(&self.ring).as_ref()?.groups.get(&raft_group)?.above(after, size_max)?;
        Some(entries.concat().into())
    }
}

impl fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeFeed").field("is_active", &self.is_active).finish_non_exhaustive()
    }
}

impl Ring {
    fn start(&mut self, raft_group: RaftGroupId, last: u64) -> &mut GroupFeed {
        self.groups.entry(raft_group).or_insert(GroupFeed { last, entries: VecDeque::new() })
    }

    fn remove(&mut self, raft_group: RaftGroupId) {
        if let Some(GroupFeed { entries, .. }) = self.groups.remove(&raft_group) {
            self.size -= entries.iter().map(|entry| entry.len() + ENTRY_OVERHEAD).sum::<usize>();
            self.order.retain(|other| *other != raft_group);
        }
    }

    fn evict(&mut self) {
        while self.size > self.size_max
            && let Some(raft_group) = self.order.pop_front()
            && let Some(GroupFeed { entries, .. }) = self.groups.get_mut(&raft_group)
            && let Some(entry) = entries.pop_front()
        {
            self.size -= entry.len() + ENTRY_OVERHEAD;
            // Otherwise every group that was once the busiest would keep slots for the whole ring.
            if entries.len() < entries.capacity() / 4 {
                entries.shrink_to(2 * entries.len());
            }
        }
    }
}

impl GroupFeed {
    fn above(&self, after: u64, size_max: usize) -> Option<Vec<Arc<[u8]>>> {
        let count = usize::try_from(self.last.saturating_sub(after)).ok()?;
        let (mut page, mut size) = (Vec::new(), 0);
        for entry in self.entries.range(self.entries.len().checked_sub(count)?..) {
            size += entry.len();
            if size > size_max && !page.is_empty() {
                break;
            }
            page.push(entry.clone());
        }
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use proptest::{collection::vec, prelude::*};

    use super::*;

    const A: RaftGroupId = RaftGroupId(0);
    const B: RaftGroupId = RaftGroupId(1);

    fn leased(size_max: usize) -> Arc<ChangeFeed> {
        let feed = Arc::<ChangeFeed>::default();
        feed.renew(LEASE_MAX, size_max).unwrap();
        feed
    }

    #[test]
    fn oldest_entry_of_any_group_is_evicted() {
        let feed = leased(3 * (2 + ENTRY_OVERHEAD));
        for (group, index, entry) in [(A, 5, "a5"), (B, 1, "b1"), (B, 2, "b2"), (B, 3, "b3")] {
            feed.push(group, index, entry.as_bytes());
        }
        assert_eq!(feed.read(A, 4, 100), None);
        assert_eq!(feed.read(A, 5, 100).unwrap(), "");
        assert_eq!([0, 5, 6].map(|size| feed.read(B, 0, size).unwrap()), ["b1", "b1b2", "b1b2b3"]);
        assert_eq!(feed.read(B, u64::MAX, 100).unwrap(), "");
    }

    #[test]
    fn lapsed_lease_leaves_a_gap() {
        let feed = leased(1000);
        feed.push(A, 1, b"1");
        feed.renew(Duration::ZERO, 1000).unwrap();
        assert!(feed.expire(Instant::now() + LEASE_MAX / 2).is_some());
        assert_eq!(feed.read(A, 0, 100).unwrap(), "1");

        assert_eq!(feed.expire(Instant::now() + 2 * LEASE_MAX), None);
        assert!(!feed.is_active());
        feed.push(A, 2, b"2");
        feed.renew(Duration::MAX, 1000).unwrap();
        assert_eq!(feed.read(A, 1, 100), None);
        feed.push(A, 3, b"3");
        assert_eq!([1, 2].map(|after| feed.read(A, after, 100)), [None, Some("3".into())]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn page_is_complete_or_a_gap(
            steps in vec((0..3_u16, prop_oneof![9 => Just(1_i64), 1 => -2..4_i64], 0..9_u64), 500),
            count_max in 0..20_usize,
        ) {
            let feed = leased(count_max * (8 + ENTRY_OVERHEAD));
            let (mut positions, mut kept) = (BTreeMap::new(), VecDeque::new());
            for (group, step, age) in steps {
                let last = positions.entry(group).or_insert(10_000_u64);
                *last = last.saturating_add_signed(step);
                feed.push(RaftGroupId(group), *last, &last.to_be_bytes());
                kept.retain(|(other, _)| step == 1 || *other != group);
                kept.push_back((group, *last));
                kept.drain(..kept.len().saturating_sub(count_max));
                let wanted = *last - age + 1..=*last;
                let is_kept = wanted.clone().all(|index| kept.contains(&(group, index)));
                let expected = is_kept.then(|| wanted.flat_map(u64::to_be_bytes).collect::<Bytes>());
                prop_assert_eq!(feed.read(RaftGroupId(group), *last - age, usize::MAX), expected);
            }
        }
    }
}

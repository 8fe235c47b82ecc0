//! A size-bounded cache with CLOCK eviction and waiters for pending loads
//! (ARCHITECTURE.md#operations-across-raft-groups).

use std::hash::Hash;

use indexmap::Equivalent;

use crate::util::map::Map;

/// Loaded values, and the waiters of values being loaded.
#[derive(Debug)]
pub(crate) struct ClockCache<K, V, W> {
    entries: Map<K, CacheEntry<V, W>>,
    size: usize,
    hand: usize,
    /// Whether the cache has been accessed since [`Self::take_used`].
    is_used: bool,
}

#[derive(Debug)]
enum CacheEntry<V, W> {
    Loading {
        waiters: Vec<W>,
        pinned: bool,
    },
    /// Boxed, because the map moves its entries whenever it grows.
    Ready {
        value: Box<V>,
        size: usize,
        used: bool,
        pinned: bool,
    },
}

/// The result of a lookup.
pub(crate) enum Found<'a, V> {
    /// The value is cached.
    Ready(&'a mut V),
    /// A load is in progress; the waiter has been queued.
    Loading,
    /// The caller must start a load; the waiter has been queued.
    Missing,
}

impl<K: Hash + Eq + Clone, V, W> Default for ClockCache<K, V, W> {
    fn default() -> Self {
        Self { entries: Map::default(), size: 0, hand: 0, is_used: false }
    }
}

impl<K: Hash + Eq + Clone, V, W> ClockCache<K, V, W> {
    /// The value if it is loaded.
    pub(crate) fn get(&mut self, key: &(impl Hash + Equivalent<K>)) -> Option<&mut V> {
        self.is_used = true;
        match self.entries.get_mut(key)? {
            CacheEntry::Loading { .. } => None,
            CacheEntry::Ready { value, used, .. } => {
                *used = true;
                Some(value)
            }
        }
    }

    /// Returns the value, or queues a waiter for it. `waiter` is called only on a miss.
    pub(crate) fn get_or_wait(&mut self, key: &K, waiter: impl FnOnce() -> W) -> Found<'_, V> {
        self.is_used = true;
        let Some(index) = self.entries.get_index_of(key) else {
            let waiters = vec![waiter()];
            self.entries.insert(key.clone(), CacheEntry::Loading { waiters, pinned: false });
            return Found::Missing;
        };
        match self.entries.get_index_mut(index).map(|(_, entry)| entry) {
            Some(CacheEntry::Ready { value, used, .. }) => {
                *used = true;
                Found::Ready(value)
            }
            Some(CacheEntry::Loading { waiters, .. }) => {
                waiters.push(waiter());
                Found::Loading
            }
            None => Found::Missing,
        }
    }

    /// Marks a missing value as loading, without a waiter. Returns whether the caller must load it.
    pub(crate) fn reserve(&mut self, key: &K) -> bool {
        let is_missing = !self.entries.contains_key(key);
        if is_missing {
            let loading = CacheEntry::Loading { waiters: Vec::new(), pinned: false };
            self.entries.insert(key.clone(), loading);
        }
        is_missing
    }

    /// The number of waiters for the value.
    pub(crate) fn waiting_count(&self, key: &K) -> usize {
        match self.entries.get(key) {
            Some(CacheEntry::Loading { waiters, .. }) => waiters.len(),
            Some(CacheEntry::Ready { .. }) | None => 0,
        }
    }

    /// Whether the value is being loaded.
    pub(crate) fn is_loading(&self, key: &K) -> bool {
        matches!(self.entries.get(key), Some(CacheEntry::Loading { .. }))
    }

    /// Returns a loaded value without delaying its eviction.
    pub(crate) fn peek(&self, key: &K) -> Option<&V> {
        match self.entries.get(key)? {
            CacheEntry::Loading { .. } => None,
            CacheEntry::Ready { value, .. } => Some(value),
        }
    }

    /// Pins or unpins a loaded or loading value. A pinned value is retained regardless of the size
    /// limit.
    pub(crate) fn pin(&mut self, key: &K, pin: bool) {
        match self.entries.get_mut(key) {
            Some(CacheEntry::Loading { pinned, .. } | CacheEntry::Ready { pinned, .. }) => {
                *pinned = pin
            }
            None => {}
        }
    }

    /// Inserts a loaded value and returns its waiters.
    pub(crate) fn put(&mut self, key: &K, value: V, size: usize) -> Vec<W> {
        self.size += size;
        let ready = CacheEntry::Ready { value: Box::new(value), size, used: false, pinned: false };
        let (waiters, keep) = match self.entries.insert(key.clone(), ready) {
            Some(CacheEntry::Loading { waiters, pinned }) => (waiters, pinned),
            Some(CacheEntry::Ready { size, pinned, .. }) => {
                self.size -= size;
                (Vec::new(), pinned)
            }
            None => (Vec::new(), false),
        };
        if keep {
            self.pin(key, true);
        }
        waiters
    }

    /// Recomputes a value's size.
    pub(crate) fn resize(&mut self, key: &K, size_of: impl Fn(&V) -> usize) {
        if let Some(CacheEntry::Ready { value, size, .. }) = self.entries.get_mut(key) {
            let new = size_of(value);
            self.size = self.size + new - *size;
            *size = new;
        }
    }

    /// Verifies its size, and visits the waiters of all values.
    pub(crate) fn check_invariants(&self, mut visit: impl FnMut(&W)) {
        let mut total = 0;
        for entry in self.entries.values() {
            match entry {
                CacheEntry::Loading { waiters, .. } => waiters.iter().for_each(&mut visit),
                CacheEntry::Ready { size, .. } => total += size,
            }
        }
        assert_eq!(self.size, total, "bytes in a cache");
    }

    /// All loaded values.
    pub(crate) fn loaded_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.entries.iter_mut().filter_map(|(key, entry)| match entry {
            CacheEntry::Ready { value, .. } => Some((key, &mut **value)),
            CacheEntry::Loading { .. } => None,
        })
    }

    /// Removes a value if it is loaded.
    pub(crate) fn remove(&mut self, key: &K) {
        if let Some(CacheEntry::Ready { size, .. }) = self.entries.get(key) {
            self.size -= size;
            self.entries.swap_remove(key);
        }
    }

    /// Removes the matching loaded values. For matching values still loading, removes the `stale`
    /// waiters.
    pub(crate) fn forget(&mut self, matches: impl Fn(&K) -> bool, stale: impl Fn(&W) -> bool) {
        let mut freed = 0;
        self.entries.retain(|key, entry| match entry {
            CacheEntry::Ready { size, .. } if matches(key) => {
                freed += *size;
                false
            }
            CacheEntry::Loading { waiters, pinned } if matches(key) => {
                waiters.retain(|waiter| !stale(waiter));
                *pinned = false;
                true
            }
            CacheEntry::Ready { .. } | CacheEntry::Loading { .. } => true,
        });
        self.size -= freed;
    }

    /// Evicts values not used recently until the cache fits `size_max` (CLOCK), skipping pinned and
    /// `needed` ones. With `is_idle`, also frees the map's spare capacity.
    pub(crate) fn shrink(
        &mut self,
        size_max: usize,
        is_idle: bool,
        needed: impl Fn(&K, &V) -> bool,
    ) {
        let mut visited = 0;
        // One pass clears reference bits, one evicts, and a third covers entries that moved behind
        // the hand.
        let visits_max = 3 * self.entries.len();
        while self.size > size_max && visited < visits_max {
            visited += 1;
            if self.hand >= self.entries.len() {
                self.hand = 0;
            }
            let evicted = match self.entries.get_index_mut(self.hand) {
                Some((key, CacheEntry::Ready { value, size, used, pinned: false }))
                    if !needed(key, value) =>
                {
                    if std::mem::take(used) {
                        None
                    } else {
                        Some(*size)
                    }
                }
                Some((_, CacheEntry::Ready { .. } | CacheEntry::Loading { .. })) | None => None,
            };
            if let Some(size) = evicted {
                // The newest entry fills the gap, and the hand skips it.
                self.entries.swap_remove_index(self.hand);
                self.size -= size;
            }
            self.hand += 1;
        }
        if is_idle {
            self.entries.shrink_to_fit();
        }
    }

    /// Whether the cache has been accessed since the last call.
    pub(crate) fn take_used(&mut self) -> bool {
        std::mem::take(&mut self.is_used)
    }

    /// The approximate size of the loaded values, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// How many values are loaded or being loaded.
    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_returned_once_in_order() {
        let mut cache: ClockCache<u8, u8, u8> = ClockCache::default();
        assert!(matches!(cache.get_or_wait(&1, || 10), Found::Missing));
        assert!(matches!(cache.get_or_wait(&1, || 11), Found::Loading));
        assert_eq!(cache.put(&1, 7, 1), vec![10, 11]);
        assert!(matches!(cache.get_or_wait(&1, || 12), Found::Ready(7)));
    }

    #[test]
    fn eviction_respects_limit_and_keeps_used_values() {
        let mut cache: ClockCache<u32, u32, ()> = ClockCache::default();
        for n in 0..100 {
            cache.put(&n, n, 10);
            cache.get(&0);
            cache.shrink(500, false, |_, _| false);
            assert!(cache.size <= 500);
        }
        assert!(cache.get(&0).is_some());
        let young = (90..100).filter(|n| cache.get(n).is_some()).count();
        assert!(young >= 8, "only {young} of the ten newest values remain");
    }

    #[test]
    fn pinned_and_needed_values_are_not_evicted() {
        let mut cache: ClockCache<u32, u32, ()> = ClockCache::default();
        cache.get_or_wait(&3, || ());
        cache.pin(&3, true);
        for n in 1..=3 {
            cache.put(&n, n, 10);
        }
        cache.shrink(0, false, |_, value| *value == 1);
        assert!(cache.get(&1).is_some() && cache.get(&2).is_none() && cache.get(&3).is_some());
        cache.pin(&3, false);
        cache.shrink(0, false, |_, _| false);
        cache.shrink(0, false, |_, _| false);
        assert!(cache.get(&3).is_none());
    }

    #[test]
    fn forgetting_a_load_drops_stale_waiters() {
        let mut cache: ClockCache<u8, u8, u8> = ClockCache::default();
        cache.get_or_wait(&1, || 10);
        cache.get_or_wait(&1, || 11);
        cache.pin(&1, true);
        cache.forget(|_| true, |waiter| *waiter == 10);
        assert_eq!(cache.put(&1, 7, 1), vec![11]);
        cache.shrink(0, false, |_, _| false);
        assert!(cache.get(&1).is_none(), "no longer pinned");
    }
}

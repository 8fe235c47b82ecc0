//! A queue that accounts for its own bytes.

use std::{collections::VecDeque, ops::Deref};

use super::Account;

/// An empty queue keeps room for this many items.
const SPARE_COUNT_MAX: usize = 32;

/// An item of a [`BudgetQueue`].
pub(crate) trait Budgeted {
    /// Its bytes in [`BudgetQueue::size`].
    fn size(&self) -> usize;

    /// Its bytes in the account, which differ if it shares memory with other queues.
    #[inline]
    fn charge(&self) -> usize {
        self.size()
    }
}

/// A `VecDeque` whose items are charged to an account for as long as they are in it.
#[derive(Debug)]
pub(crate) struct BudgetQueue<T: Budgeted> {
    items: VecDeque<T>,
    size: usize,
    account: Account,
}

impl<T: Budgeted> BudgetQueue<T> {
    pub(crate) fn new(account: &Account) -> Self {
        Self { items: VecDeque::new(), size: 0, account: account.clone() }
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// The total size of its items.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    #[inline]
    fn enter(&mut self, item: &T) {
        self.size += item.size();
        self.account.add(item.charge());
    }

    #[inline]
    fn leave(&mut self, item: T) -> T {
        self.size -= item.size();
        self.account.subtract(item.charge());
        item
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: T) {
        self.enter(&item);
        self.items.push_back(item);
    }

    pub(crate) fn insert(&mut self, index: usize, item: T) {
        self.enter(&item);
        self.items.insert(index, item);
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let item = self.items.pop_front()?;
        Some(self.leave(item))
    }

    #[inline]
    pub(crate) fn pop_front_if(&mut self, condition: impl FnOnce(&T) -> bool) -> Option<T> {
        let item = self.items.pop_front_if(|item| condition(item))?;
        Some(self.leave(item))
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<T> {
        let item = self.items.remove(index)?;
        Some(self.leave(item))
    }

    /// Changes an item, and possibly its size.
    pub(crate) fn update(&mut self, index: usize, change: impl FnOnce(&mut T)) {
        if let Some(item) = self.items.get_mut(index) {
            self.size -= item.size();
            self.account.subtract(item.charge());
            change(item);
            self.size += item.size();
            self.account.add(item.charge());
        }
    }

    /// Keeps the items for which `keep` is true. It may change their sizes.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        self.items.retain_mut(|item| {
            self.size -= item.size();
            self.account.subtract(item.charge());
            let is_kept = keep(item);
            if is_kept {
                self.size += item.size();
                self.account.add(item.charge());
            }
            is_kept
        });
    }

    /// The caller must not change the items' sizes.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.items.iter_mut()
    }

    /// Frees the capacity that a burst has left behind, which no account covers.
    #[inline]
    pub(crate) fn shrink_if_empty(&mut self) {
        if self.items.is_empty() && self.items.capacity() > SPARE_COUNT_MAX {
            self.items = VecDeque::new();
        }
    }

    /// Verifies its size, and returns what it should have charged to the account.
    pub(crate) fn audit(&self) -> usize {
        let (mut size, mut charge) = (0, 0);
        for item in &self.items {
            size += item.size();
            charge += item.charge();
        }
        assert_eq!(self.size, size, "size of a queue of {}", std::any::type_name::<T>());
        charge
    }
}

impl<T: Budgeted> Deref for BudgetQueue<T> {
    type Target = VecDeque<T>;

    #[inline]
    fn deref(&self) -> &VecDeque<T> {
        &self.items
    }
}

impl<T: Budgeted> Drop for BudgetQueue<T> {
    fn drop(&mut self) {
        self.account.subtract(self.items.iter().map(T::charge).sum());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        memory_budget::{Budget, Queue},
        shard::memory::Memory,
    };

    struct Item(usize);

    impl Budgeted for Item {
        fn size(&self) -> usize {
            self.0
        }

        fn charge(&self) -> usize {
            2 * self.0
        }
    }

    #[test]
    fn account_follows_its_queues_and_charges() {
        let memory = Memory::new(Budget::default());
        let used = || memory.usage().get(Queue::Requests);
        let mut queue = BudgetQueue::new(&memory.joins);
        [1, 2, 4, 8].into_iter().for_each(|size| queue.push_back(Item(size)));
        queue.insert(1, Item(16));
        let charge = memory.requests.charge(1_000);
        assert_eq!((queue.size(), used()), (31, 1_062));

        assert!(queue.pop_front_if(|first| first.0 == 16).is_none());
        queue.pop_front();
        queue.remove(1);
        queue.update(0, |item| item.0 = 32);
        queue.retain(|item| {
            item.0 += 1;
            item.0 != 5
        });
        assert_eq!((queue.size(), queue.audit(), used()), (42, 84, 1_084));

        drop(charge);
        assert_eq!(used(), 84);
        drop(queue);
        assert_eq!(used(), 0);
    }
}

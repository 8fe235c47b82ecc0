//! Runs requests concurrently, and groups rows into requests.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
};

use super::{
    client::{ImportError, Result},
    progress::Progress,
};

/// This many failed items indicate a general failure.
const FAILURES_MAX: usize = 100;

pub(super) struct Workers {
    pub(super) count: usize,
    pub(super) progress: Progress,
}

/// Ignores poisoning, because a worker's panic ends the import anyway.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Workers {
    /// Returns the results in unspecified order. Stops at the first error.
    pub(super) fn map<I, R: Send>(
        &self,
        items: impl IntoIterator<Item = I, IntoIter: Send>,
        work: impl Fn(I) -> Result<R> + Sync,
    ) -> Result<Vec<R>> {
        let queue = Mutex::new(Some(items.into_iter()));
        let results = Mutex::new(Vec::new());
        let next = || lock(&queue).as_mut()?.next();
        thread::scope(|scope| {
            for _ in 0..self.count {
                scope.spawn(|| {
                    while let Some(item) = next() {
                        let result = work(item);
                        if result.is_err() {
                            *lock(&queue) = None;
                        }
                        lock(&results).push(result);
                    }
                });
            }
        });
        lock(&results).drain(..).collect()
    }

    /// Continues past items whose requests fail, and returns their errors.
    pub(super) fn attempt_all<I>(
        &self,
        items: impl IntoIterator<Item = I, IntoIter: Send>,
        work: impl Fn(I) -> Result<()> + Sync,
    ) -> Result<Vec<String>> {
        let failures = Mutex::new(Vec::new());
        self.map(items, |item| match work(item) {
            Err(ImportError::Request(error)) if lock(&failures).len() < FAILURES_MAX => {
                lock(&failures).push(error);
                Ok(())
            }
            result => result,
        })?;
        Ok(std::mem::take(&mut lock(&failures)))
    }
}

/// Splits items into batches of at most `size_max`. A larger item gets its own batch.
pub(super) fn batches<T>(
    mut items: &[T],
    size_max: usize,
    size_of: impl Fn(&T) -> usize,
) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let mut size = 0;
        let beyond = items.iter().position(|item| {
            size += size_of(item);
            size > size_max
        });
        let (batch, rest) = items.split_at(beyond.unwrap_or(items.len()).max(1));
        batches.push(batch);
        items = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_item_gets_own_batch() {
        assert_eq!(batches(&[1, 2, 9, 3, 1], 3, |n| *n), [&[1, 2][..], &[9], &[3], &[1]]);
    }
}

//! Mutex locking.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: a panic cannot leave the guarded values partly updated.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

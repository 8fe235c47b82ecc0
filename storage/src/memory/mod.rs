//! In-memory storage for tests and the simulator, which controls fsync completion and power loss.

mod log;
mod state;

pub use log::MemoryLog;
pub use state::MemoryState;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: a panic cannot leave these maps partly updated.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

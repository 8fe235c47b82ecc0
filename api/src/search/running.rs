//! The searches that a node coordinates: their concurrency limits and metrics.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
};

use jindou_core::{model::id::Name, util::histogram::AtomicHistogram};

use crate::{
    backend::change::error::unavailable,
    protocol::{error_code::ErrorCode, response::ApiError},
};

/// The users who search at a time.
const PER_NODE_MAX: usize = 16;
/// One runs and one waits, so that parallel searches get no larger share of the storage threads.
const PER_USER_MAX: usize = 2;

/// Held by the user's running search.
type UserLock = Arc<tokio::sync::Mutex<()>>;

/// The searches of a node, shared by all shards.
#[derive(Debug, Default)]
pub struct Searches {
    /// The number of each user's searches.
    users: Mutex<BTreeMap<Name, (usize, UserLock)>>,
    /// Examined messages.
    pub(crate) scanned: AtomicU64,
    /// Responses with `partial`.
    pub(crate) partial: AtomicU64,
    pub(crate) durations: AtomicHistogram,
}

/// Counts as one of the user's searches until it is dropped.
pub(super) struct Running<'a> {
    searches: &'a Searches,
    uid: &'a Name,
    pub(super) user_lock: UserLock,
}

impl Searches {
    pub(super) fn start<'a>(&'a self, uid: &'a Name) -> Result<Running<'a>, ApiError> {
        let mut users = self.users();
        if users.get(uid).is_some_and(|(count, _)| *count >= PER_USER_MAX) {
            let cause = format!("a user may have {PER_USER_MAX} searches in flight");
            return Err(ApiError::Coded(ErrorCode::RateLimited, cause));
        }
        if users.len() >= PER_NODE_MAX && !users.contains_key(uid) {
            return Err(unavailable("too many searches are running"));
        }
        let (count, user_lock) = users.entry(uid.clone()).or_default();
        *count += 1;
        Ok(Running { searches: self, uid, user_lock: user_lock.clone() })
    }

    fn users(&self) -> MutexGuard<'_, BTreeMap<Name, (usize, UserLock)>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut users = self.searches.users();
        if let Some((count @ 2.., _)) = users.get_mut(self.uid) {
            *count -= 1;
        } else {
            users.remove(self.uid);
        }
    }
}

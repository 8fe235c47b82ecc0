//! The searches that a node coordinates: their concurrency limits and metrics.

use std::sync::{Mutex, MutexGuard, PoisonError, atomic::AtomicU64};

use jindou_core::{model::id::Name, util::histogram::AtomicHistogram};

use crate::{
    backend::change::error::unavailable,
    protocol::{error_code::ErrorCode, response::ApiError},
};

const PER_NODE_MAX: usize = 16;
const PER_USER_MAX: usize = 2;

/// The searches of a node, shared by all shards.
#[derive(Debug, Default)]
pub struct Searches {
    /// The user of each running search.
    users: Mutex<Vec<Name>>,
    /// Examined messages.
    pub(crate) scanned: AtomicU64,
    /// Responses with `partial`.
    pub(crate) partial: AtomicU64,
    pub(crate) durations: AtomicHistogram,
}

/// Counts as a running search until it is dropped.
pub(super) struct Running<'a> {
    searches: &'a Searches,
    uid: &'a Name,
}

impl Searches {
    pub(super) fn start<'a>(&'a self, uid: &'a Name) -> Result<Running<'a>, ApiError> {
        let mut users = self.users();
        if users.iter().filter(|user| *user == uid).count() >= PER_USER_MAX {
            let cause = format!("a user may run {PER_USER_MAX} searches at a time");
            return Err(ApiError::Coded(ErrorCode::RateLimited, cause));
        }
        if users.len() >= PER_NODE_MAX {
            return Err(unavailable("too many searches are running"));
        }
        users.push(uid.clone());
        Ok(Running { searches: self, uid })
    }

    fn users(&self) -> MutexGuard<'_, Vec<Name>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut users = self.searches.users();
        if let Some(index) = users.iter().position(|user| user == self.uid) {
            users.swap_remove(index);
        }
    }
}

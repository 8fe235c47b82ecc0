//! The events that start a retention pass before its interval has passed.

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use jindou_core::model::change::Policy;

use super::policy;

/// What a node has learned of the cluster's policy and disks. Its shards' sweepers poll this.
#[derive(Debug, Default)]
pub struct RetentionTriggers {
    policy: Mutex<Option<Policy>>,
    pass_requests: AtomicU64,
    are_writes_blocked: AtomicBool,
}

impl RetentionTriggers {
    /// A key of the metadata group has a new value.
    pub fn on_cluster_key(&self, key: &str, value: &[u8]) {
        if key == policy::KEY {
            *self.policy() = policy::decode(value).ok();
        }
    }

    /// Starts one pass over all Raft groups that this node leads.
    pub fn request_pass(&self) {
        self.pass_requests.fetch_add(1, Relaxed);
    }

    /// While writes wait for disk space, passes run without pauses. One starts when they begin to.
    pub fn set_writes_blocked(&self, are_blocked: bool) {
        if !self.are_writes_blocked.swap(are_blocked, Relaxed) && are_blocked {
            self.request_pass();
        }
    }

    /// Whether this node's replica has another policy. It may lag, so only the leader's counts.
    pub(super) fn has_other_policy(&self, known: Policy) -> bool {
        self.policy().is_some_and(|policy| policy != known)
    }

    pub(super) fn pass_requests(&self) -> u64 {
        self.pass_requests.load(Relaxed)
    }

    pub(super) fn are_writes_blocked(&self) -> bool {
        self.are_writes_blocked.load(Relaxed)
    }

    fn policy(&self) -> MutexGuard<'_, Option<Policy>> {
        self.policy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

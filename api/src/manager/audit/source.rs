//! The two lists of the audit log. They are separate, so that a busy backend cannot evict the
//! entries of operators.

use std::{cell::RefCell, collections::BTreeMap};

/// The IDs of backend entries start above this, so that IDs are unique across both lists.
const BACKEND_ID_BASE: u64 = 1_000_000_000_000;
/// Backend entries that a shard stores per action and second.
const BACKEND_RATE_MAX: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Operator,
    Backend,
}

impl Source {
    pub(super) fn of_id(id: u64) -> Self {
        if id > BACKEND_ID_BASE { Self::Backend } else { Self::Operator }
    }

    /// The ID of the list's entry with this number.
    pub(super) fn id(self, number: u64) -> u64 {
        match self {
            Self::Operator => number,
            Self::Backend => number.saturating_add(BACKEND_ID_BASE),
        }
    }

    pub(super) fn key_prefix(self) -> &'static str {
        match self {
            Self::Operator => "audit/",
            Self::Backend => "audit-backend/",
        }
    }
}

/// Limits the writes that backend calls cause in the metadata group. Holds each action's current
/// second and count.
#[derive(Default)]
pub(crate) struct BackendRate(RefCell<BTreeMap<&'static str, (u64, u32)>>);

impl BackendRate {
    pub(super) fn admit(&self, action: &'static str, now_ms: u64) -> bool {
        let mut windows = self.0.borrow_mut();
        let (second, count) = windows.entry(action).or_default();
        if *second != now_ms / 1000 {
            (*second, *count) = (now_ms / 1000, 0);
        }
        *count = count.saturating_add(1);
        *count <= BACKEND_RATE_MAX
    }
}

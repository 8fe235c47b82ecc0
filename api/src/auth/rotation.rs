//! The previous values of secrets, which stay valid during a rotation
//! (docs/operate/secrets.md#rotation).

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use super::secret::{Secret, same};

/// The previous value of each secret that callers present to this node.
#[derive(Clone, Debug, Default)]
pub struct PreviousSecrets {
    /// `previousManagerToken`.
    pub manager_token: PreviousSecret,
    /// `metrics.previousToken`.
    pub metrics_token: PreviousSecret,
    /// `jwt.previousSecret`.
    pub login_key: PreviousSecret,
    /// `cluster.previousSecret`.
    pub cluster_secret: PreviousSecret,
}

/// A previous value and the time of its last use, which all clones share.
#[derive(Clone, Debug, Default)]
pub struct PreviousSecret {
    /// `None` outside a rotation.
    pub value: Option<Secret>,
    last_used_s: Arc<AtomicU64>,
}

impl PreviousSecret {
    /// A value that has not been used yet.
    pub fn new(value: Option<Secret>) -> Self {
        Self { value, last_used_s: Arc::default() }
    }

    /// Records that a caller authenticated with the value.
    pub fn record_use(&self, unix_ms: i64) {
        self.last_used_s.fetch_max(u64::try_from(unix_ms / 1000).unwrap_or(0), Ordering::Relaxed);
    }

    /// The Unix time of the last use, or 0.
    pub(crate) fn last_used_s(&self) -> u64 {
        self.last_used_s.load(Ordering::Relaxed)
    }

    pub(super) fn matches(&self, provided: &[u8]) -> bool {
        self.value.as_ref().is_some_and(|value| same(provided, value.reveal()))
    }
}

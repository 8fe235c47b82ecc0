//! What changes leave in a message and in its channel.

use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{entry::AsStr, model::id::Name};

/// How a message differs from what was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Revision {
    /// Counts edits and removals for everyone. Expiry and per-user deletion keep it.
    pub version: u64,
    /// Unix ms of that version.
    pub updated_ms: i64,
    /// Present, though possibly empty, if the message was recalled.
    #[rkyv(with = with::Map<AsStr>)]
    pub revoker: Option<Name>,
    pub is_deleted: bool,
}

/// Retention limits. Zero is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Policy {
    /// In seconds.
    pub max_age: u64,
    pub max_count: u64,
}

/// A channel's change state. A channel that was never patched has the default and no row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HistoryState {
    /// Increases with every patch and every changed feed row.
    pub counter: u64,
    /// The highest trimmed seq. The channel's last seq is never lower.
    pub floor: u64,
    /// The highest seq whose rows have been deleted; at most `floor`.
    pub swept: u64,
    /// Replaces the cluster's policy.
    pub policy: Option<Policy>,
    /// Whether a user may have a floor or deleted messages of their own.
    pub has_user_views: bool,
}

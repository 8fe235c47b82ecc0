//! What changes leave in a message and in its channel.

use rkyv::{Archive, Deserialize, Serialize, with};

use super::MemberSummary;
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

impl Revision {
    /// Whether its message is a tombstone.
    pub fn is_removal(&self) -> bool {
        self.is_deleted || self.revoker.is_some()
    }

    /// Whether a message can get from `old` to this revision. Removal is irreversible.
    pub fn supersedes(&self, old: &Self) -> bool {
        (self.version, self.is_deleted) > (old.version, old.is_deleted)
            && !old.is_deleted
            && (self.is_removal() || !old.is_removal())
    }
}

/// Retention limits. Zero is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Policy {
    /// In seconds.
    pub max_age: u64,
    pub max_count: u64,
}

impl Policy {
    /// As the cluster's policy, it suspends all policies, including those of channels. No request
    /// can set these limits.
    pub const PAUSED: Self = Self { max_age: u64::MAX, max_count: u64::MAX };

    /// The policy that applies to a channel under this cluster policy.
    pub(crate) fn effective(self, own: Option<Self>) -> Self {
        if self == Self::PAUSED { Self::default() } else { own.unwrap_or(self) }
    }
}

/// A channel's change state. A channel without patches, gaps or tracked members has the default and no row.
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
    /// Whether the channel has a row of [`crate::model::seq_gaps::SeqGaps`]. Sends set it, and
    /// patches keep it.
    #[rkyv(with = with::Skip)]
    pub has_gaps: bool,
    /// Changes of the members set it, and patches keep it.
    #[rkyv(with = with::Skip)]
    pub members: MemberSummary,
}

impl HistoryState {
    /// Rises whenever a sync may find a change other than a new message.
    pub(crate) fn sync_stamp(&self) -> u64 {
        self.counter.wrapping_add(self.members.version)
    }
}

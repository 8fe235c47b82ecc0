//! Requested changes and their results.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Policy, Revision, SettingsUpdate};
use crate::{
    entry::AsStr,
    model::id::{ChannelId, Name},
    release::format,
};

/// An atomic change to one channel. Repeating it changes nothing more, except for the operations
/// that work in steps.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Change {
    /// The stored channel.
    pub channel: ChannelId,
    /// The `login_uid`, which may be empty.
    #[rkyv(with = AsStr)]
    pub actor: Name,
    /// Sends a command message to online recipients.
    pub notify: bool,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Operation {
    /// → [`Changed::Edited`].
    Edit {
        id: i64,
        payload: Bytes,
        request_id: String,
        expected_version: u64,
    },
    Revoke {
        ids: Vec<i64>,
    },
    Delete {
        ids: Vec<i64>,
        for_all: bool,
    },
    /// An empty emoji removes the actor's reaction.
    React {
        id: i64,
        emoji: String,
    },
    Pin {
        id: i64,
        is_pinned: bool,
    },
    MarkRead {
        ids: Vec<i64>,
    },
    /// Raises the actor's floor.
    Clear {
        through: u64,
    },
    /// Raises the channel's floor → [`Changed::Trimmed`].
    Trim {
        through: u64,
        dry_run: bool,
    },
    /// `None` inherits the cluster's policy.
    SetPolicy(Option<Policy>),
    /// One step of trimming by policy, expiring messages and deleting trimmed rows →
    /// [`Changed::Step`]. It trims nothing above `through`, which [`super::Due`] supplies.
    Maintain {
        cluster: Policy,
        through: u64,
    },
    /// One step of removing the actor's reactions, positions and messages → [`Changed::Step`].
    Erase {
        keep_messages: bool,
        after: u64,
    },
    Import(Box<ImportedChange>),
    /// → [`Changed::Edited`].
    RewrittenEdit(Box<RewrittenEdit>),
    /// One step of deleting all streams, including those without a message, and all users'
    /// settings → [`Changed::Step`].
    EraseStreams {
        resumes: bool,
    },
    /// Changes the actor's settings for the chat.
    Configure(Box<SettingsUpdate>),
}

/// An edit whose payload a hook has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RewrittenEdit {
    pub id: i64,
    pub payload: Bytes,
    pub request_id: String,
    pub expected_version: u64,
    /// The payload that a retry has. Only its digest is stored.
    pub submitted: Bytes,
}

/// A change that another cluster has made to imported messages.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ImportedChange {
    /// Raises the channel's floor, and its last seq with it.
    Floor(u64),
    /// Replaces a message's content if the revision supersedes its own. A removal ignores `payload`.
    Version { seq: u64, id: i64, payload: Bytes, revision: Revision },
}

impl Operation {
    /// The entry format that it requires.
    pub(crate) fn format(&self) -> u8 {
        if matches!(self, Self::Configure(_)) { format::RELEASE_0_6 } else { format::RELEASED }
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        96 + match self {
            Self::Edit { payload, request_id, .. } => payload.len() + request_id.len(),
            Self::RewrittenEdit(edit) => {
                edit.payload.len() + edit.request_id.len() + edit.submitted.len()
            }
            Self::React { emoji, .. } => emoji.len(),
            Self::Configure(update) => update.data.as_deref().map_or(0, str::len),
            Self::Import(change) => match &**change {
                ImportedChange::Floor(_) => 0,
                ImportedChange::Version { payload, revision, .. } => {
                    payload.len() + revision.revoker.as_deref().map_or(0, str::len)
                }
            },
            Self::Revoke { ids } | Self::Delete { ids, .. } | Self::MarkRead { ids } => {
                8 * ids.len()
            }
            Self::Pin { .. }
            | Self::Clear { .. }
            | Self::Trim { .. }
            | Self::SetPolicy(_)
            | Self::Maintain { .. }
            | Self::Erase { .. }
            | Self::EraseStreams { .. } => 0,
        }
    }

    /// Whether it is rejected when the cluster is out of disk space. Removals and read positions
    /// are not.
    pub fn adds_data(&self) -> bool {
        matches!(
            self,
            Self::Edit { .. } | Self::RewrittenEdit(_) | Self::Pin { is_pinned: true, .. }
        ) || matches!(self, Self::React { emoji, .. } if !emoji.is_empty())
            || matches!(self, Self::Configure(update) if update.data.as_ref().is_some_and(|it| !it.is_empty()))
            || matches!(self, Self::Import(change) if matches!(&**change,
                ImportedChange::Version { revision, .. } if !revision.is_removal()))
    }

    /// Whether it searches the whole index for copies of its IDs. Reactions and receipts are too frequent.
    pub fn reaches_copies(&self) -> bool {
        !self.ids().is_empty() && !matches!(self, Self::React { .. } | Self::MarkRead { .. })
    }

    /// The IDs of the messages that it names.
    pub fn ids(&self) -> &[i64] {
        match self {
            Self::Edit { id, .. } | Self::React { id, .. } | Self::Pin { id, .. } => {
                std::slice::from_ref(id)
            }
            Self::RewrittenEdit(edit) => std::slice::from_ref(&edit.id),
            Self::Revoke { ids } | Self::Delete { ids, .. } | Self::MarkRead { ids } => ids,
            Self::Clear { .. }
            | Self::Trim { .. }
            | Self::SetPolicy(_)
            | Self::Maintain { .. }
            | Self::Erase { .. }
            | Self::EraseStreams { .. }
            | Self::Configure(_)
            | Self::Import(_) => &[],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Changed {
    Done,
    Edited {
        seq: u64,
        version: u64,
        updated_ms: i64,
    },
    /// `floor` is the resulting floor, even in a dry run.
    Trimmed {
        floor: u64,
        has_advanced: bool,
    },
    /// `next` is present while work remains. It is the next [`Operation::Erase`]'s `after`.
    Step {
        next: Option<u64>,
    },
}

/// Why a change or query was rejected. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum ChangeError {
    #[error("a field is invalid or too large")]
    Invalid,
    #[error("message not found")]
    NotFound,
    #[error("the message has another version")]
    VersionConflict,
    #[error("request_id was used for another edit")]
    IdempotencyConflict,
    #[error("this kind of message cannot be changed")]
    NotUpdatable,
    #[error("a count limit was reached")]
    Exhausted,
}

pub type ChangeResult = Result<Changed, ChangeError>;

//! Every kind of stored row, and what erasure, retention, purge, backup, restore and repair do with
//! it (docs/internals/adding-a-feature.md#row-kinds).
//!
//! A kind is finer than a [`Row`] variant wherever rows of one variant are treated differently. Extra
//! rows and cluster keys are recognized by their prefixes, which are stored and must never be reused.

use super::{Row, TimeIndexed};
use crate::model::{
    channel_info::{List, kind},
    demo,
    stream::{StreamKey, StreamPart},
};

/// What the erasure of a user does with the rows that name them, other than in a channel's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnErasure {
    Deletes,
    /// The uid may remain, but no content or privilege.
    Redacts,
    Keeps,
    /// They are deleted anyway once their work is done.
    Transient,
    /// They name no user.
    Anonymous,
}

/// What the retention pass does with rows whose messages are trimmed, or whose time has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRetention {
    Deletes,
    /// A remainder without content or a uid may stay.
    Reduces,
    Keeps,
    /// They are deleted anyway once their work is done.
    Transient,
}

/// How the old bytes of a deleted or replaced row leave the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnPurge {
    /// The removal schedules a purge.
    Starts,
    /// With the next purge that another row starts.
    Follows,
    /// Only by compaction. They hold no user data.
    Skips,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnBackup {
    Copies,
    Omits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRestore {
    /// To the new Raft group of their channel, user or `client_msg_no`, or to the metadata group.
    Moves,
    /// They refer to the old Raft groups, and are rewritten for the new ones.
    Translates,
    Discards,
}

/// What `jindou data repair` does with the rows that are still readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRepair {
    Copies,
    /// Corrects them for the rows that were lost.
    Adjusts,
    /// Derives them from other rows.
    Rebuilds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifecycle {
    pub erasure: OnErasure,
    pub retention: OnRetention,
    pub purge: OnPurge,
    pub backup: OnBackup,
    pub restore: OnRestore,
    pub repair: OnRepair,
}

/// How rows of a kind are recognized.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// By their [`Row`] variant and fields.
    Typed,
    /// A [`Row::Extra`] with this first byte.
    Extra(u8),
    /// A [`Row::ClusterKey`] with one of these prefixes. The first matching kind applies.
    Keys(&'static [&'static str]),
    /// Storage writes them, and they are never a [`Row`].
    Internal,
}

macro_rules! row_kinds {
    ($($(#[$doc:meta])* $name:ident, $place:expr =>
        $erasure:ident, $retention:ident, $purge:ident, $backup:ident, $restore:ident, $repair:ident;
    )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RowKind {
            $($(#[$doc])* $name,)*
        }

        impl RowKind {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            pub const fn lifecycle(self) -> Lifecycle {
                match self {
                    $(Self::$name => Lifecycle {
                        erasure: OnErasure::$erasure,
                        retention: OnRetention::$retention,
                        purge: OnPurge::$purge,
                        backup: OnBackup::$backup,
                        restore: OnRestore::$restore,
                        repair: OnRepair::$repair,
                    },)*
                }
            }

            const fn place(self) -> Place {
                use Place::{Extra, Internal, Keys, Typed};
                match self {
                    $(Self::$name => $place,)*
                }
            }
        }
    };
}

row_kinds! {
    //                                 erasure    retention  purge    backup  restore     repair
    Message, Typed                  => Redacts,   Deletes,   Starts,  Copies, Moves,      Adjusts;
    /// The last seq that a user sent to a channel.
    Sent, Typed                     => Keeps,     Keeps,     Follows, Copies, Moves,      Adjusts;
    /// Flags, including a user's bans.
    ChannelInfo, Typed              => Keeps,     Keeps,     Follows, Copies, Moves,      Copies;
    ChannelTime, Typed              => Anonymous, Keeps,     Follows, Copies, Moves,      Copies;
    Member, Typed                   => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    Allowed, Typed                  => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    /// Erasure empties only the user's own deny list.
    Denied, Typed                   => Keeps,     Keeps,     Follows, Copies, Moves,      Copies;
    Recipient, Typed                => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    /// An erased user who gets a conversation with the next message of a direct chat.
    Detached, Typed                 => Keeps,     Keeps,     Follows, Copies, Moves,      Copies;

    Device, Typed                   => Deletes,   Keeps,     Starts,  Copies, Moves,      Copies;
    /// The creation time of a user or device.
    UserTime, Typed                 => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    Conversation, Typed             => Deletes,   Keeps,     Follows, Copies, Moves,      Adjusts;
    CommandDevice, Typed            => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    CommandPosition, Typed          => Deletes,   Keeps,     Follows, Copies, Moves,      Adjusts;

    /// It stays with a tombstone, to reject later events.
    StreamHead, Typed               => Redacts,   Deletes,   Starts,  Copies, Moves,      Copies;
    StreamContent, Typed            => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;
    StreamClaim, Typed              => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;

    HistoryState, Typed             => Anonymous, Keeps,     Follows, Copies, Moves,      Adjusts;
    // `crate::history::keys` describes these.
    IndexStarts, Extra(b'C')        => Anonymous, Reduces,   Starts,  Copies, Moves,      Copies;
    SeqGaps, Extra(b'G')            => Anonymous, Keeps,     Follows, Copies, Moves,      Adjusts;
    PinList, Extra(b'L')            => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    MessageMeta, Extra(b'M')        => Anonymous, Reduces,   Starts,  Copies, Moves,      Copies;
    Reaction, Extra(b'M')           => Redacts,   Deletes,   Starts,  Copies, Moves,      Copies;
    HiddenMark, Extra(b'M')         => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;
    PastEdit, Extra(b'M')           => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    ReactionCounts, Extra(b'M')     => Redacts,   Deletes,   Starts,  Copies, Moves,      Copies;
    UpdatesFeed, Extra(b'U')        => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    ExtrasFeed, Extra(b'X')         => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    PinsFeed, Extra(b'P')           => Anonymous, Keeps,     Starts,  Copies, Moves,      Copies;
    ReactionsFeed, Extra(b'R')      => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    NewExpiry, Extra(b'N')          => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    Timer, Extra(b'T')              => Anonymous, Deletes,   Starts,  Copies, Moves,      Copies;
    /// Erasure leaves a floor where the channel's ID names the user, and deletes the others.
    UserPositions, Extra(b'u')      => Redacts,   Keeps,     Starts,  Copies, Moves,      Copies;
    SkippedReceipts, Extra(b's')    => Deletes,   Keeps,     Starts,  Copies, Moves,      Copies;
    UserReaction, Extra(b'r')       => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;
    UserHidden, Extra(b'h')         => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;
    UserExtrasFeed, Extra(b'x')     => Deletes,   Deletes,   Starts,  Copies, Moves,      Copies;
    /// Clearing a draft is too frequent to start a purge.
    ChatFlags, Extra(b'c')          => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    ChatData, Extra(b'd')           => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    Connections, Extra(b'i')        => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    ErasureCursor, Extra(b'e')      => Transient, Transient, Follows, Copies, Moves,      Copies;
    StreamWalkTime, Extra(b'W')     => Anonymous, Transient, Follows, Copies, Moves,      Copies;
    StreamWalkCursor, Extra(b'w')   => Anonymous, Transient, Follows, Copies, Moves,      Copies;
    StreamFloor, Extra(b'F')        => Anonymous, Transient, Follows, Copies, Moves,      Copies;
    RoomSettings, Extra(b'o')       => Anonymous, Keeps,     Follows, Copies, Moves,      Copies;
    RoomBar, Extra(b'o')            => Deletes,   Deletes,   Follows, Copies, Moves,      Copies;

    Dedupe, Typed                   => Anonymous, Transient, Follows, Copies, Translates, Adjusts;
    Outbox, Typed                   => Transient, Transient, Follows, Copies, Translates, Copies;
    Received, Typed                 => Anonymous, Keeps,     Follows, Copies, Translates, Copies;
    WebhookEvent, Typed             => Transient, Transient, Follows, Copies, Translates, Adjusts;
    WebhookQueueHead, Typed         => Anonymous, Keeps,     Follows, Copies, Translates, Adjusts;
    /// Restored only with the webhook events.
    OnlineDevice, Keys(&["online/"])
                                    => Transient, Transient, Follows, Copies, Translates, Copies;
    /// The switch for send permits, the seq offset, the delivery flag and the end of the token
    /// migration. A Raft group sets them again.
    GroupSetting, Keys(&["permits", "seq_offset", "undelivered", "token_digests"])
                                    => Anonymous, Keeps,     Follows, Copies, Discards,   Copies;
    RunningErasure, Keys(&["erasure/running/"])
                                    => Transient, Transient, Follows, Copies, Translates, Copies;
    FinishedErasure, Keys(&["erasure/done/"])
                                    => Keeps,     Deletes,   Follows, Copies, Translates, Copies;
    /// Epochs and seals.
    ErasureFence, Keys(&["erasure/"])
                                    => Anonymous, Keeps,     Follows, Copies, Translates, Copies;

    SystemAccount, Keys(&["system_uid/"])
                                    => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    /// One that was unbound earlier stays as an empty row.
    PluginBinding, Keys(&["plugin_user/"])
                                    => Deletes,   Keeps,     Follows, Copies, Moves,      Copies;
    /// Limited by count.
    AuditRecord, Keys(&["audit/", "audit-backend/"])
                                    => Keeps,     Keeps,     Follows, Copies, Moves,      Copies;
    ClusterSetting, Keys(&["retention/", "import/", "cluster/purge", "manager_token"])
                                    => Anonymous, Keeps,     Follows, Copies, Moves,      Copies;
    /// The owners of the demo's IDs. Without them, a new owner would inherit an ID's messages.
    DemoSlot, Keys(&[demo::KEY_PREFIX])
                                    => Keeps,     Keeps,     Follows, Copies, Moves,      Copies;
    /// The cluster's identity and nodes, manager logins, load testers and the backup status.
    ClusterState, Keys(&[
        "cluster/", "node/", "removed/", "drained/", "outage/", "replaced/", "zone/", "disk_low/",
        "jwt_secret", "logout/", "tester/", "backup/",
    ])                              => Anonymous, Keeps,     Follows, Copies, Discards,   Copies;

    Membership, Typed               => Anonymous, Keeps,     Skips,   Omits,  Discards,   Rebuilds;
    AppliedPosition, Internal       => Anonymous, Keeps,     Skips,   Omits,  Discards,   Rebuilds;
    /// Log entries, votes and the node's record.
    RaftLog, Internal               => Transient, Transient, Follows, Omits,  Discards,   Adjusts;
    /// Digests of message IDs and `client_msg_no`s.
    MessageIndex, Internal          => Anonymous, Reduces,   Follows, Omits,  Discards,   Rebuilds;
    /// Summaries of channels, and digests of the uids in each.
    ChannelIndex, Internal          => Anonymous, Reduces,   Follows, Omits,  Discards,   Rebuilds;
}

impl RowKind {
    /// The kind that a row writes or deletes. `None` for an undeclared extra row or cluster key.
    pub fn of(row: &Row) -> Option<Self> {
        let is_claim = |stream: &StreamKey| stream.channel.id.is_empty();
        Some(match row {
            Row::Message(_) | Row::ReplaceMessage(_) | Row::DeleteMessages { .. } => Self::Message,
            Row::Sent { .. } => Self::Sent,
            Row::Info { .. } => Self::ChannelInfo,
            Row::ListItem { channel, list, .. } => match list {
                List::Members => Self::Member,
                List::Allow => Self::Allowed,
                List::Deny => Self::Denied,
                List::Recipients if kind::opens_once(channel.kind) => Self::Detached,
                List::Recipients => Self::Recipient,
            },
            Row::Device { .. } | Row::DeleteDevice { .. } => Self::Device,
            Row::Conversation { .. } => Self::Conversation,
            Row::CommandDevice { .. } => Self::CommandDevice,
            Row::CommandPosition { .. } => Self::CommandPosition,
            Row::Dedupe { .. } => Self::Dedupe,
            Row::Outbox { .. } => Self::Outbox,
            Row::Received { .. } => Self::Received,
            Row::ClusterKey { key, .. } | Row::DeleteClusterKey { key } => Self::of_key(key)?,
            Row::Membership(_) => Self::Membership,
            Row::Stream { stream, .. } | Row::DeleteStream(stream) if is_claim(stream) => {
                Self::StreamClaim
            }
            Row::Stream { part, .. } => match part {
                StreamPart::Head(_) => Self::StreamHead,
                StreamPart::Substream { .. }
                | StreamPart::Text { .. }
                | StreamPart::Content { .. } => Self::StreamContent,
            },
            Row::DeleteStream(_) => Self::StreamContent,
            Row::TimeIndex { target, .. } | Row::DeleteTimeIndex { target, .. } => match target {
                TimeIndexed::Channel(_) => Self::ChannelTime,
                TimeIndexed::User(_) | TimeIndexed::Device(..) => Self::UserTime,
            },
            Row::Webhook { .. } => Self::WebhookEvent,
            Row::WebhookQueueHead(_) => Self::WebhookQueueHead,
            Row::HistoryState { .. } => Self::HistoryState,
            Row::Extra { key, .. } => Self::of_extra(key)?,
        })
    }

    pub fn of_key(key: &str) -> Option<Self> {
        let is_match = |kind: &Self| matches!(kind.place(), Place::Keys(all) if all.iter().any(|it| key.starts_with(it)));
        Self::ALL.iter().copied().find(is_match)
    }

    pub(crate) fn of_extra(key: &[u8]) -> Option<Self> {
        let place = Place::Extra(*key.first()?);
        let first = Self::ALL.iter().copied().find(|kind| kind.place() == place)?;
        if first == Self::MessageMeta {
            // The number of the part follows the tag and the seq.
            let parts = [
                Self::MessageMeta,
                Self::Reaction,
                Self::HiddenMark,
                Self::PastEdit,
                Self::ReactionCounts,
            ];
            return parts.get(usize::from(*key.get(9)?)).copied();
        }
        Some(if first == Self::RoomSettings && key.len() > 1 { Self::RoomBar } else { first })
    }
}

/// The first byte of an extra row's key. Only a kind in the table has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(u8);

impl Tag {
    /// For constants, where a kind that is no extra row fails to compile.
    #[expect(clippy::panic, reason = "evaluated at compile time")]
    pub(crate) const fn of(kind: RowKind) -> Self {
        let Place::Extra(byte) = kind.place() else { panic!("not an extra row") };
        Self(byte)
    }

    pub(crate) const fn byte(self) -> u8 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_shadows_another() {
        for &kind in RowKind::ALL {
            match kind.place() {
                Place::Extra(tag) => {
                    let keys = (0..5).map(|part| [[tag; 9].as_slice(), &[part]].concat());
                    let mut found = keys.chain([vec![tag]]).map(|key| RowKind::of_extra(&key));
                    assert!(found.any(|found| found == Some(kind)), "{kind:?}");
                }
                Place::Keys(prefixes) => {
                    assert!(prefixes.iter().all(|key| RowKind::of_key(key) == Some(kind)));
                }
                Place::Typed | Place::Internal => {}
            }
        }
    }
}

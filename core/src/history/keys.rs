//! The keys of a channel's extra rows. Their tags come from [`RowKind`].
//!
//! Numbers are 8 bytes, big-endian. A uid is preceded by its length, as a number, unless it ends
//! the key. [`super::values`] defines the values.
//!
//! | Key | Value | Purpose |
//! |---|---|---|
//! | `C` | `Head` | where the indexes start |
//! | `G` | `SeqGaps` | the skipped seqs; written by the send after a gap |
//! | `L` | `Pins` | the pinned seqs |
//! | `M` seq 0 | `Meta` | a changed message's feed positions, pin and reaction counts |
//! | `M` seq 1 slot | `Reaction` | one user's reaction; slots count from 0 |
//! | `M` seq 2 uid | counter | deleted for this user |
//! | `M` seq 3 request | `PastEdit` | the result of a superseded edit |
//! | `M` seq 4 | `ReactionCounts` | the reactions per emoji |
//! | `U`, `X`, `P` counter | seq | the updates, extras and pins feeds |
//! | `R` counter | `ReactionRef` | the reactions feed |
//! | `N` seq | time | an expiring message that has no timer yet; written by its send |
//! | `T` time seq request | none | a timer for a `PastEdit`, or for the message if request is 0 |
//! | `u` uid | `User` | a user's positions |
//! | `s` uid | `Skipped` | messages that the user's receipt position passed without publishing |
//! | `s` | `Skipped` | the counter of the last change that the feeds do not fully show |
//! | `r` uid seq | slot | the user's reactions |
//! | `h` uid seq | counter | the messages deleted for the user |
//! | `x` uid counter | seq | the user's own part of the extras feed |
//! | `c` uid | `ChatFlags` | whether the user has muted or pinned the chat |
//! | `d` uid | text | the data that the user's app keeps for the chat |
//! | `i` | [`Connection`](crate::model::connection::Connection)s | in a personal channel: its user's latest connections |
//! | `e` hash of uid | `client_msg_no` | the last stream that a running erasure has examined |
//! | `W` | Unix seconds | when retention last began to walk the streams |
//! | `w` | `client_msg_no` | the last stream that this walk has examined, until it ends |
//! | `F` | `StreamFloor` | a trim that streams without a message have yet to follow |
//! | `o` … | see [`crate::model::room::Room`] | a room's settings and bars |
//!
//! A message and its `M` rows lead to all its other rows, so sweeping reads one range. Only
//! a `P` row and its `Meta` outlive the message.

use siphasher::sip128::SipHasher13;

use super::{StoreResult, key::Key, limits::ACTOR_SIZE_MAX, values::corrupt};
use crate::model::row::{RowKind, Tag};

pub(super) const STREAM_WALK_TIME: Tag = Tag::of(RowKind::StreamWalkTime);
pub(super) const STREAM_WALK_CURSOR: Tag = Tag::of(RowKind::StreamWalkCursor);
pub(super) const STREAM_FLOOR: Tag = Tag::of(RowKind::StreamFloor);
pub(super) const HEAD: Tag = Tag::of(RowKind::IndexStarts);
pub(super) const GAPS: Tag = Tag::of(RowKind::SeqGaps);
pub(super) const PINS: Tag = Tag::of(RowKind::PinList);
pub(super) const CONNECTIONS: Tag = Tag::of(RowKind::Connections);

/// Rows in the order of a non-zero position: a counter, or a timer's Unix time in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Index {
    Updates,
    Extras,
    Pins,
    Reactions,
    Timers,
}

impl Index {
    pub(super) fn key(self, position: u64) -> Key {
        let tag = match self {
            Self::Updates => const { Tag::of(RowKind::UpdatesFeed) },
            Self::Extras => const { Tag::of(RowKind::ExtrasFeed) },
            Self::Pins => const { Tag::of(RowKind::PinsFeed) },
            Self::Reactions => const { Tag::of(RowKind::ReactionsFeed) },
            Self::Timers => const { Tag::of(RowKind::Timer) },
        };
        Key::new(tag).number(position)
    }
}

/// One user's rows in the order of a seq or counter.
#[derive(Clone, Copy)]
pub(super) enum UserIndex {
    Reactions,
    Hidden,
    Extras,
}

impl UserIndex {
    pub(super) fn key(self, uid: &str, position: u64) -> Key {
        let tag = match self {
            Self::Reactions => const { Tag::of(RowKind::UserReaction) },
            Self::Hidden => const { Tag::of(RowKind::UserHidden) },
            Self::Extras => const { Tag::of(RowKind::UserExtrasFeed) },
        };
        Key::new(tag).number(uid.len() as u64).bytes(clamp(uid)).number(position)
    }
}

/// One of a message's `M` rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part<'a> {
    Meta,
    Reaction(u64),
    Hidden(&'a str),
    PastEdit(u64),
    ReactionCounts,
}

impl<'a> Part<'a> {
    pub(super) fn key(self, seq: u64) -> Key {
        let key = |tag, part| Key::new(tag).number(seq).bytes(&[part]);
        match self {
            Self::Meta => key(const { Tag::of(RowKind::MessageMeta) }, 0),
            Self::Reaction(slot) => key(const { Tag::of(RowKind::Reaction) }, 1).number(slot),
            Self::Hidden(uid) => key(const { Tag::of(RowKind::HiddenMark) }, 2).bytes(clamp(uid)),
            Self::PastEdit(request) => key(const { Tag::of(RowKind::PastEdit) }, 3).number(request),
            Self::ReactionCounts => key(const { Tag::of(RowKind::ReactionCounts) }, 4),
        }
    }

    pub(super) fn parse(key: &'a [u8]) -> StoreResult<Self> {
        match key.get(9..) {
            Some([0]) => Ok(Self::Meta),
            Some([1, slot @ ..]) => last_number(slot).map(Self::Reaction),
            Some([2, uid @ ..]) => str::from_utf8(uid).map(Self::Hidden).map_err(|_| corrupt()),
            Some([3, request @ ..]) => last_number(request).map(Self::PastEdit),
            Some([4]) => Ok(Self::ReactionCounts),
            _ => Err(corrupt()),
        }
    }
}

pub(super) fn user(uid: &str) -> Key {
    Key::new(const { Tag::of(RowKind::UserPositions) }).bytes(clamp(uid))
}

pub(super) fn chat_flags(uid: &str) -> Key {
    Key::new(const { Tag::of(RowKind::ChatFlags) }).bytes(clamp(uid))
}

pub(super) fn chat_data(uid: &str) -> Key {
    Key::new(const { Tag::of(RowKind::ChatData) }).bytes(clamp(uid))
}

pub(super) fn skipped_receipts(uid: &str) -> Key {
    Key::new(const { Tag::of(RowKind::SkippedReceipts) }).bytes(clamp(uid))
}

/// No actor has the empty uid.
pub(super) fn unpublished() -> Key {
    skipped_receipts("")
}

/// The user whose data an extra row shows the channel to have. Hidden messages and skipped receipts
/// imply a `u` row.
pub fn uid_of_extra(key: &[u8]) -> Option<&[u8]> {
    let (kind, rest) = (RowKind::of_extra(key)?, key.get(1..)?);
    if kind == RowKind::UserReaction {
        return rest.get(8..rest.len().checked_sub(8)?);
    }
    let ends_in_uid = matches!(
        kind,
        RowKind::UserPositions | RowKind::ChatFlags | RowKind::ChatData | RowKind::RoomBar
    );
    ends_in_uid.then_some(rest)
}

/// The uid is hashed because erasure accepts any length.
pub(super) fn stream_cursor(uid: &str) -> Key {
    let hash = SipHasher13::new().hash(uid.as_bytes());
    Key::new(const { Tag::of(RowKind::ErasureCursor) }).bytes(&hash.as_bytes())
}

pub(super) fn new_expiry(seq: u64) -> Key {
    Key::new(const { Tag::of(RowKind::NewExpiry) }).number(seq)
}

pub(super) fn timer(time: u64, seq: u64, request: u64) -> Key {
    Index::Timers.key(time).number(seq).number(request)
}

/// The `n`th number after the tag.
pub(super) fn number(key: &[u8], n: usize) -> StoreResult<u64> {
    last_number(key.get(..9 + 8 * n).ok_or_else(corrupt)?)
}

pub(super) fn last_number(key: &[u8]) -> StoreResult<u64> {
    key.last_chunk().copied().map(u64::from_be_bytes).ok_or_else(corrupt)
}

/// Keeps the key of an overlong reader short. It still matches no actor's key.
fn clamp(uid: &str) -> &[u8] {
    uid.as_bytes().get(..=ACTOR_SIZE_MAX).unwrap_or(uid.as_bytes())
}

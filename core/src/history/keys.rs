//! The keys of a channel's extra rows. They are stored, so tags must never be reused.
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
//! | `U`, `X`, `P` counter | seq | the updates, extras and pins feeds |
//! | `R` counter | `ReactionRef` | the reactions feed |
//! | `N` seq | time | an expiring message that has no timer yet; written by its send |
//! | `T` time seq request | none | a timer for a `PastEdit`, or for the message if request is 0 |
//! | `u` uid | `User` | a user's positions |
//! | `r` uid seq | slot | the user's reactions |
//! | `h` uid seq | counter | the messages deleted for the user |
//! | `x` uid counter | seq | the user's own part of the extras feed |
//! | `e` hash of uid | `client_msg_no` | the last stream that a running erasure has examined |
//! | `W` | Unix seconds | when retention last began to walk the streams |
//! | `w` | `client_msg_no` | the last stream that this walk has examined, until it ends |
//! | `o` … | see [`crate::model::room::Room`] | a room's settings and bars |
//!
//! A message and its `M` rows lead to all its other rows, so sweeping reads one range.

use siphasher::sip128::SipHasher13;

use super::{StoreResult, limits::ACTOR_SIZE_MAX, values::corrupt};

pub(super) type Key = Vec<u8>;

pub(super) const STREAM_WALK_TIME: &[u8] = b"W";
pub(super) const STREAM_WALK_CURSOR: &[u8] = b"w";
pub(super) const HEAD: &[u8] = b"C";
pub(super) const GAPS: &[u8] = b"G";
pub(super) const PINS: &[u8] = b"L";

/// Rows in the order of a non-zero position: a counter, or a timer's Unix time in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Index {
    Updates = b'U',
    Extras = b'X',
    Pins = b'P',
    Reactions = b'R',
    Timers = b'T',
}

impl Index {
    pub(super) fn key(self, position: u64) -> Key {
        append(vec![self as u8], position)
    }
}

/// One user's rows in the order of a seq or counter.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum UserIndex {
    Reactions = b'r',
    Hidden = b'h',
    Extras = b'x',
}

impl UserIndex {
    pub(super) fn key(self, uid: &str, position: u64) -> Key {
        let mut key = append(vec![self as u8], uid.len() as u64);
        key.extend_from_slice(clamp(uid));
        append(key, position)
    }
}

/// One of a message's `M` rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part<'a> {
    Meta,
    Reaction(u64),
    Hidden(&'a str),
    PastEdit(u64),
}

impl<'a> Part<'a> {
    pub(super) fn key(self, seq: u64) -> Key {
        let key = |kind, rest: &[u8]| [b"M".as_slice(), &seq.to_be_bytes(), &[kind], rest].concat();
        match self {
            Self::Meta => key(0, &[]),
            Self::Reaction(slot) => key(1, &slot.to_be_bytes()),
            Self::Hidden(uid) => key(2, clamp(uid)),
            Self::PastEdit(request) => key(3, &request.to_be_bytes()),
        }
    }

    pub(super) fn parse(key: &'a [u8]) -> StoreResult<Self> {
        match key.get(9..) {
            Some([0]) => Ok(Self::Meta),
            Some([1, slot @ ..]) => last_number(slot).map(Self::Reaction),
            Some([2, uid @ ..]) => str::from_utf8(uid).map(Self::Hidden).map_err(|_| corrupt()),
            Some([3, request @ ..]) => last_number(request).map(Self::PastEdit),
            _ => Err(corrupt()),
        }
    }
}

pub(super) fn user(uid: &str) -> Key {
    [b"u", clamp(uid)].concat()
}

/// The user whose data an extra row shows the channel to have. Hidden messages imply a `u` row.
pub fn uid_of_extra(key: &[u8]) -> Option<&[u8]> {
    match key.split_first()? {
        (b'u', uid) => Some(uid),
        (&tag, rest) if tag == UserIndex::Reactions as u8 => {
            rest.get(8..rest.len().checked_sub(8)?)
        }
        _ => None,
    }
}

/// The uid is hashed because erasure accepts any length.
pub(super) fn stream_cursor(uid: &str) -> Key {
    [b"e".as_slice(), &SipHasher13::new().hash(uid.as_bytes()).as_bytes()].concat()
}

pub(super) fn new_expiry(seq: u64) -> Key {
    append(vec![b'N'], seq)
}

pub(super) fn timer(time: u64, seq: u64, request: u64) -> Key {
    append(append(Index::Timers.key(time), seq), request)
}

/// The `n`th number after the tag.
pub(super) fn number(key: &[u8], n: usize) -> StoreResult<u64> {
    last_number(key.get(..9 + 8 * n).ok_or_else(corrupt)?)
}

pub(super) fn last_number(key: &[u8]) -> StoreResult<u64> {
    key.last_chunk().copied().map(u64::from_be_bytes).ok_or_else(corrupt)
}

fn append(mut key: Key, number: u64) -> Key {
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// Keeps the key of an overlong reader short. It still matches no actor's key.
fn clamp(uid: &str) -> &[u8] {
    uid.as_bytes().get(..=ACTOR_SIZE_MAX).unwrap_or(uid.as_bytes())
}

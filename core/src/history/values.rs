//! The values of extra rows: a version byte, then the fields in order.
//!
//! Numbers and flags are LEB128. Strings and lists are preceded by their length. Changing a
//! released value needs a new version and entry format. No value holds a payload.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{StoreError, StoreResult, keys::Index};
use crate::model::{
    change::ChatFlags,
    connection::{Connection, End},
    seq_gaps::SeqGaps,
};

const VERSION: u8 = 1;

pub(super) fn corrupt() -> StoreError {
    StoreError("corrupt message change row".into())
}

pub(super) trait Value: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(input: &mut &[u8]) -> Option<Self>;

    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        out.push(VERSION);
        self.write(&mut out);
        out.into()
    }

    fn decode(bytes: &[u8]) -> StoreResult<Self> {
        let mut input = bytes.strip_prefix(&[VERSION]).ok_or_else(corrupt)?;
        Self::read(&mut input).filter(|_| input.is_empty()).ok_or_else(corrupt)
    }
}

impl Value for () {
    fn write(&self, _: &mut Vec<u8>) {}

    fn read(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

impl Value for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push((rest & 0x7f) as u8 | 0x80);
            rest >>= 7;
        }
        out.push((rest & 0x7f) as u8);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = *input.split_off_first()?;
            number |= Self::from(byte & 0x7f).checked_mul(1 << shift)?;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

impl Value for i64 {
    fn write(&self, out: &mut Vec<u8>) {
        self.cast_unsigned().write(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        u64::read(input).map(u64::cast_signed)
    }
}

impl Value for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        u64::read(input).filter(|flag| *flag <= 1).map(|flag| flag == 1)
    }
}

impl Value for String {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let size = usize::try_from(u64::read(input)?).ok()?;
        str::from_utf8(input.split_off(..size)?).ok().map(Self::from)
    }
}

impl<T: Value> Value for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let count = u64::read(input).filter(|count| *count <= input.len() as u64)?;
        (0..count).map(|_| T::read(input)).collect()
    }
}

impl Value for BTreeMap<String, u64> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        for (text, number) in self {
            text.write(out);
            number.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let count = u64::read(input)?;
        (0..count).map(|_| Some((String::read(input)?, u64::read(input)?))).collect()
    }
}

/// A list of each gap's two bounds.
impl Value for SeqGaps {
    fn write(&self, out: &mut Vec<u8>) {
        let bounds = self.ranges().iter().flat_map(|&(after, through)| [after, through]);
        bounds.collect::<Vec<u64>>().write(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let bounds = Vec::<u64>::read(input)?;
        let (pairs, []) = bounds.as_chunks::<2>() else { return None };
        Self::new(pairs.iter().map(|&[after, through]| (after, through)).collect())
    }
}

impl Value for ChatFlags {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_muted.write(out);
        self.is_pinned.write(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(Self { is_muted: bool::read(input)?, is_pinned: bool::read(input)? })
    }
}

/// The kinds of [`End`]. The last two are followed by their distance from the start.
const OPEN: u64 = 0;
const ENDED_AT: u64 = 1;
const ENDED_BEFORE: u64 = 2;

impl Value for Connection {
    fn write(&self, out: &mut Vec<u8>) {
        u64::from(self.device_flag).write(out);
        self.start_ms.write(out);
        let (kind, end_ms) = match self.end {
            End::Open => return OPEN.write(out),
            End::At(ms) => (ENDED_AT, ms),
            End::Before(ms) => (ENDED_BEFORE, ms),
        };
        kind.write(out);
        end_ms.wrapping_sub(self.start_ms).write(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let (device_flag, start_ms) = (u64::read(input)?.try_into().ok()?, i64::read(input)?);
        let end = match u64::read(input)? {
            OPEN => End::Open,
            ENDED_AT => End::At(start_ms.wrapping_add(i64::read(input)?)),
            ENDED_BEFORE => End::Before(start_ms.wrapping_add(i64::read(input)?)),
            _ => return None,
        };
        Some(Self { device_flag, start_ms, end })
    }
}

macro_rules! values {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(super) struct $name {
            $($(#[$field_doc])* pub(super) $field: $type,)*
        }

        impl Value for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)*
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Value::read(input)?,)* })
            }
        }
    )*};
}

values! {
    /// The first position of each [`Index`], or 0 if it is empty. Scans begin there, past the LSM
    /// tombstones of deleted rows.
    Head {
        updates: u64,
        extras: u64,
        pins: u64,
        reactions: u64,
        timers: u64,
        /// No `N` row is left up to this seq.
        scheduled: u64,
    }

    Pins {
        seqs: Vec<u64>,
    }

    /// A counter is the position of the message's row in a feed, or 0.
    Meta {
        id: i64,
        /// Unix seconds, or 0.
        expires_at: u64,
        is_tombstone: bool,
        update_counter: u64,
        extra_counter: u64,
        /// The digest of the latest edit's `request_id`, or 0.
        request: u64,
        is_pinned: bool,
        pin_counter: u64,
        pin_created_ms: i64,
        pin_updated_ms: i64,
        /// Reaction rows, including removed reactions.
        slot_count: u64,
        reaction_count: u64,
        /// The last of the `slot_count` counters reserved when the message was removed.
        removal_counter: u64,
    }

    Reaction {
        counter: u64,
        created_ms: i64,
        /// Removed on its own rather than with the message.
        is_deleted: bool,
        uid: String,
        emoji: String,
    }

    /// Valid only if they add up to [`Meta::reaction_count`].
    ReactionCounts {
        by_emoji: BTreeMap<String, u64>,
    }

    /// The row at [`Meta::removal_counter`] stands for all slots.
    ReactionRef {
        seq: u64,
        slot: u64,
    }

    PastEdit {
        version: u64,
        updated_ms: i64,
        payload_digest: u64,
        /// The time of its timer.
        forget_at: u64,
    }

    /// Streams without a stored message are deleted if they began before this Unix second.
    StreamFloor {
        timestamp: i64,
        /// Whether the current walk began after it last rose.
        is_walked: bool,
    }

    /// Exists only for users who have cleared, deleted or sent a receipt.
    User {
        floor: u64,
        /// Every feed row up to this counter is at or below `floor`.
        floor_counter: u64,
        receipt: u64,
        hidden_count: u64,
    }

    /// The extras feed may not show that a user has read the seqs in `after + 1..=through`, unless
    /// their rows are above `counter`.
    Skipped {
        after: u64,
        through: u64,
        counter: u64,
    }
}

impl Reaction {
    /// The emoji, unless the user has removed it.
    pub(super) fn current(&self) -> Option<&str> {
        (!self.is_deleted).then_some(&self.emoji)
    }
}

impl Head {
    pub(super) fn start(&self, index: Index) -> u64 {
        *self.clone().start_mut(index)
    }

    pub(super) fn start_mut(&mut self, index: Index) -> &mut u64 {
        match index {
            Index::Updates => &mut self.updates,
            Index::Extras => &mut self.extras,
            Index::Pins => &mut self.pins,
            Index::Reactions => &mut self.reactions,
            Index::Timers => &mut self.timers,
        }
    }
}

/// Decodes the bytes as every kind of extra row.
///
/// # Panics
/// A decoded value does not survive encoding.
#[cfg(any(test, fuzzing))]
pub fn fuzz_row(key: &[u8], value: &[u8]) {
    use super::keys::Part;

    fn check<T: Value + PartialEq>(bytes: &[u8]) {
        if let Ok(value) = T::decode(bytes) {
            assert!(T::decode(&value.encode()) == Ok(value));
        }
    }
    check::<Head>(value);
    check::<Pins>(value);
    check::<Meta>(value);
    check::<Reaction>(value);
    check::<ReactionCounts>(value);
    check::<ReactionRef>(value);
    check::<PastEdit>(value);
    check::<User>(value);
    check::<Skipped>(value);
    check::<StreamFloor>(value);
    check::<SeqGaps>(value);
    check::<ChatFlags>(value);
    check::<Vec<Connection>>(value);
    if let Ok(part) = Part::parse(key) {
        assert_eq!(part.key(0).get(9), key.get(9));
    }
}

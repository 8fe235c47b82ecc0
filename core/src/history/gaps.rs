//! The row that lists a channel's seq gaps. It is never deleted, because their sum tells the next
//! send whether to skip.

use bytes::Bytes;

use super::{Store, StoreResult, key::Key, keys, values::Value as _};
use crate::model::{change::HistoryState, id::ChannelId, seq_gaps::SeqGaps};

/// Reads nothing for a channel without gaps.
///
/// # Errors
/// The read failed, or the row is corrupt.
pub fn load_gaps(
    store: &dyn Store,
    channel: &ChannelId,
    state: &HistoryState,
) -> StoreResult<SeqGaps> {
    let value = if state.has_gaps { store.extra(channel, &Key::new(keys::GAPS))? } else { None };
    value.map_or(Ok(SeqGaps::NONE), |value| SeqGaps::decode(&value))
}

/// The key and value of the extra row.
pub fn gaps_row(gaps: &SeqGaps) -> (Bytes, Bytes) {
    (Key::new(keys::GAPS).into(), gaps.encode())
}

/// The gaps in an extra row, if it is a valid one of that kind.
pub fn gaps_of_extra(key: &[u8], value: &[u8]) -> Option<SeqGaps> {
    (key == [keys::GAPS.byte()]).then(|| SeqGaps::decode(value).ok())?
}

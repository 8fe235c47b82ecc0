//! Presents the message keyspace as one row per message by expanding runs (`keyspace/run.rs`).

use std::ops::{Bound, RangeBounds};

use fjall::{Guard, Keyspace, Readable as _, Snapshot, UserKey, UserValue};

use crate::{
    error::{StorageError, read_error},
    keyspace::{
        message,
        run::{self, Run},
    },
    scan::{KeyRange, RowIter},
};

type Row = Result<(UserKey, UserValue), StorageError>;

/// The messages whose keys lie in a range.
pub(super) fn range(view: &Snapshot, keyspace: &Keyspace, range: KeyRange) -> RowIter<'static> {
    let (from, to) = range.0.clone();
    // A run that extends past the range has its key beyond the upper bound.
    let last = match &to {
        Bound::Included(key) | Bound::Excluded(key) if is_within_channel(key) => {
            containing_row(view, keyspace, key)
        }
        Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => None,
    };
    let to = match last.map(Guard::key).transpose() {
        Ok(last) => last.map_or(to, |key| Bound::Included(key.to_vec())),
        Err(e) => return Box::new(std::iter::once(Err(read_error(e)))),
    };
    let is_wanted = move |row: &Row| {
        let (from, to) = &range.0;
        let range = (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice));
        row.as_ref().map_or(true, |(key, _)| RangeBounds::<[u8]>::contains(&range, &**key))
    };
    Box::new(view.range(keyspace, (from, to)).flat_map(expand_row).filter(is_wanted))
}

/// Whether the bound is a message key that more messages of its channel may follow.
fn is_within_channel(bound: &[u8]) -> bool {
    message::parse_key(bound).is_ok_and(|(_, _, seq)| seq < u64::MAX)
}

/// The value of one message.
pub(super) fn get(
    view: &Snapshot,
    keyspace: &Keyspace,
    key: &[u8],
) -> Result<Option<UserValue>, StorageError> {
    let Some(row) = containing_row(view, keyspace, key) else { return Ok(None) };
    let (found, value) = row.into_inner().map_err(read_error)?;
    let Some(run) = run::decode(&found, &value)? else {
        return Ok((*found == *key).then_some(value));
    };
    Ok(run.get(message::seq_of(key)?).map(UserValue::from))
}

/// The only row that can contain a message: the channel's first at or after its key.
pub(super) fn containing_row(view: &Snapshot, keyspace: &Keyspace, key: &[u8]) -> Option<Guard> {
    let (channel, _) = message::split_key(key)?;
    view.range(keyspace, key..=&message::join_key(channel, u64::MAX)).next()
}

/// The messages of a row.
pub(super) fn expand_row(row: Guard) -> impl DoubleEndedIterator<Item = Row> {
    let read = row.into_inner().map_err(read_error);
    let (single, run) = match read.and_then(|row| Ok((run::decode(&row.0, &row.1)?, row))) {
        Ok((None, row)) => (Some(Ok(row)), None),
        Ok((Some(run), (key, _))) => (None, Some(expand_run(run, key))),
        Err(e) => (Some(Err(e)), None),
    };
    single.into_iter().chain(run.into_iter().flatten())
}

fn expand_run(run: Run, key: UserKey) -> impl DoubleEndedIterator<Item = Row> {
    run.seqs().map(move |seq| {
        let (channel, _) = message::split_key(&key).unwrap_or_default();
        Ok((message::join_key(channel, seq).into(), run.get(seq).unwrap_or_default().into()))
    })
}

//! Enumerates a Raft group's channels without reading their messages.
//!
//! A trimmed channel may start with millions of LSM tombstones, which a seek would step over. Every
//! such channel has a `history` row, so other tables are searched only between those channels.

use std::{collections::BTreeSet, ops::Bound};

use jindou_core::{
    history::ChannelSet,
    model::id::{ChannelId, RaftGroupId},
};

use super::{KeyRange, Result, RowSource, prefix_end};
use crate::{
    codec::parse_exact,
    error::StorageError,
    keyspace::{Table, index::prefix_filter::prefix_of, message},
};

/// Rows of one channel to step over before seeking to the next.
const SKIP_COUNT_MAX: usize = 8;

/// See [`jindou_core::history::Store::channels`].
pub(crate) fn channel_ids(
    source: &dyn RowSource,
    raft_group: RaftGroupId,
    set: ChannelSet,
    after: Option<&ChannelId>,
    count_max: usize,
) -> Result<Vec<ChannelId>> {
    let tables: &[Table] = match set {
        ChannelSet::Changed => &[],
        ChannelSet::WithHistory => &[Table::Message],
        ChannelSet::WithContent => &[Table::Message, Table::Stream],
        ChannelSet::All => &[Table::Message, Table::List, Table::Stream],
    };
    let KeyRange((mut from, end)) = KeyRange::with_prefix(&raft_group.0.to_be_bytes());
    if let Some(after) = after {
        from = beyond(&message::prefix(raft_group, after)?);
    }
    let mut found = BTreeSet::new();
    while let left @ 1.. = count_max.saturating_sub(found.len()) {
        let changed = prefixes(source, Table::History, from.clone(), &end, 1)?.pop();
        let to = changed.clone().map_or_else(|| end.clone(), Bound::Excluded);
        for table in tables {
            found.extend(prefixes(source, *table, from.clone(), &to, left)?);
        }
        let Some(changed) = changed else { break };
        from = beyond(&changed);
        found.insert(changed);
    }
    let parse = |prefix: &Vec<u8>| {
        parse_exact(message::NAME, "key", prefix, |key| {
            key.raft_group().and_then(|_| key.channel())
        })
    };
    found.iter().take(count_max).map(parse).collect()
}

/// The lower bound of all later channels or streams.
pub(crate) fn beyond(prefix: &[u8]) -> Bound<Vec<u8>> {
    match prefix_end(prefix) {
        Bound::Included(next) | Bound::Excluded(next) => Bound::Included(next),
        // Only for a prefix of 255s, which is no channel's.
        Bound::Unbounded => Bound::Excluded(prefix.to_vec()),
    }
}

/// The key prefixes of the first channels in a range. `count_max` is positive.
fn prefixes(
    source: &dyn RowSource,
    table: Table,
    mut from: Bound<Vec<u8>>,
    to: &Bound<Vec<u8>>,
    count_max: usize,
) -> Result<Vec<Vec<u8>>> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    'seek: while let Some(range) = KeyRange::new(from, to.clone()) {
        let mut skipped = 0;
        for key in source.keys(table, range) {
            let key = key?;
            // All these tables have the same channel prefix.
            let prefix = prefix_of(Table::Message, &key)
                .ok_or_else(|| StorageError::corrupt(table.name(), "key"))?;
            if found.last().is_none_or(|last| last != prefix) {
                found.push(prefix.to_vec());
                skipped = 0;
            }
            if found.len() == count_max {
                break;
            }
            skipped += 1;
            if skipped > SKIP_COUNT_MAX {
                from = beyond(prefix);
                continue 'seek;
            }
        }
        break;
    }
    Ok(found)
}

//! Rebuilds the log index from the generations at startup.
//!
//! Within a generation, a group's appended entries are contiguous, and so is each relocated range.
//! Two seeks therefore find a range without scanning. Generations are processed oldest first, and
//! the newer one wins:
//!
//! - An appended range supersedes all older entries from its first index on.
//! - A relocated range supersedes older entries only within that range.
//!
//! ```text
//! log-0   1 2 3 4 5 6                       being cleared: its 5 and 6 are stale
//! log-1               7 8 9
//! log-2   . . . . 5 6                       relocated 5..=6
//! log-2                     10 11 12        appended later
//! ```

use std::collections::{BTreeMap, BTreeSet};

use fjall::Keyspace;

use super::index::GroupIndex;
use crate::{
    error::{StorageError, read_error},
    keyspace::raft_log::{log_entry, log_relocated},
};

type Result<T> = std::result::Result<T, StorageError>;

/// Adds a generation's entries to the index and returns their count. Call it oldest first.
pub(super) fn generation(
    keyspace: &Keyspace,
    order: u64,
    index: &mut BTreeMap<u16, GroupIndex>,
) -> Result<u64> {
    let relocated = relocated_ranges(keyspace)?;
    let mut groups: BTreeSet<u16> = relocated.keys().copied().collect();
    let mut from = 0;
    while let Some((group, _)) = first_entry(keyspace, (from, 0), (u16::MAX, u64::MAX))? {
        groups.insert(group);
        match group.checked_add(1) {
            Some(next) => from = next,
            None => break,
        }
    }
    let mut count = 0;
    for group in groups {
        let known = index.entry(group).or_default();
        let mut from = Some(0);
        for (first, last) in relocated.get(&group).into_iter().flatten().copied() {
            if let (Some(from), Some(before)) = (from, first.checked_sub(1))
                && let Some((first, last)) = stored_range(keyspace, group, from, before)?
            {
                count += last - first + 1;
                known.add(first, last, order);
            }
            known.remove_range(first, last);
            if let Some((first, last)) = stored_range(keyspace, group, first, last)? {
                count += last - first + 1;
                known.insert(first, last, order);
            }
            from = last.checked_add(1);
        }
        if let Some(from) = from
            && let Some((first, last)) = stored_range(keyspace, group, from, u64::MAX)?
        {
            count += last - first + 1;
            known.add(first, last, order);
        }
    }
    Ok(count)
}

/// Each group's relocated ranges, in order.
fn relocated_ranges(keyspace: &Keyspace) -> Result<BTreeMap<u16, Vec<(u64, u64)>>> {
    let mut relocated: BTreeMap<u16, Vec<(u64, u64)>> = BTreeMap::new();
    for row in keyspace.range(log_relocated::ROWS) {
        let (key, value) = row.into_inner().map_err(read_error)?;
        let (group, first) = log_relocated::parse_key(&key)?;
        relocated.entry(group).or_default().push((first, log_relocated::decode(&value)?));
    }
    Ok(relocated)
}

/// The lowest and highest stored index within `first..=last`.
fn stored_range(
    keyspace: &Keyspace,
    group: u16,
    first: u64,
    last: u64,
) -> Result<Option<(u64, u64)>> {
    let Some((_, first)) = first_entry(keyspace, (group, first), (group, last))? else {
        return Ok(None);
    };
    let range = log_entry::key(group, first)..=log_entry::key(group, last);
    let last = match keyspace.range(range).next_back() {
        Some(row) => log_entry::parse_key(&row.key().map_err(read_error)?)?.1,
        None => first,
    };
    Ok(Some((first, last)))
}

fn first_entry(
    keyspace: &Keyspace,
    from: (u16, u64),
    to: (u16, u64),
) -> Result<Option<(u16, u64)>> {
    let range = log_entry::key(from.0, from.1)..=log_entry::key(to.0, to.1);
    let Some(row) = keyspace.range(range).next() else {
        return Ok(None);
    };
    log_entry::parse_key(&row.key().map_err(read_error)?).map(Some)
}

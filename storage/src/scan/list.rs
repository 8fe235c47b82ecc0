//! Scans one of a channel's lists.

use std::ops::Bound;

use jindou_core::model::{
    channel_info::List,
    id::ChannelId,
    scan::{ScanPage, ScanRows},
};

use super::{KeyRange, PageBudget, PageRequest, Result, cursor, prefix_end};
use crate::keyspace::{Table, list};

pub(super) fn page(
    page: &PageRequest<'_>,
    channel: &ChannelId,
    which: List,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let of_channel = list::prefix(page.raft_group, channel)?;
    let prefix = list::key(page.raft_group, channel, which, "")?;
    let from = page.cursor(&prefix)?;
    let mut items = Vec::new();
    let mut next = None;
    if let Some(range) = KeyRange::after(&prefix, from) {
        for row in page.source.rows(Table::List, range) {
            let (key, value) = row?;
            let (_, uid) = list::parse_item(&of_channel, &key)?;
            if !budget.can_examine() || !budget.take(uid.len() + 32) {
                next = items.last().and_then(|(uid, _): &(jindou_core::model::id::Name, i64)| {
                    list::key(page.raft_group, channel, which, uid).ok()
                });
                break;
            }
            budget.examine(1);
            items.push((uid, list::decode(&value)?));
        }
    }
    Ok(ScanPage { rows: ScanRows::List(items), next: next.and_then(|key| cursor(&key)) })
}

/// The number of items in a list.
pub(super) fn count(page: &PageRequest<'_>, channel: &ChannelId, which: List) -> Result<u64> {
    let prefix = list::key(page.raft_group, channel, which, "")?;
    let range = KeyRange::new(Bound::Included(prefix.clone()), prefix_end(&prefix));
    let mut count = 0;
    if let Some(range) = range {
        for key in page.source.keys(Table::List, range) {
            key?;
            count += 1;
        }
    }
    Ok(count)
}

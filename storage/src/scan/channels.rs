//! Channel scans, including list sizes and the last message.

use jindou_core::model::{
    channel_info::List,
    id::ChannelId,
    row::TimeIndexed,
    scan::{ChannelFilter, ChannelSummary, ScanPage, ScanRows, TimeRange},
};

use super::{PageBudget, PageRequest, Result, cursor, list};
use crate::{
    error::StorageError,
    keyspace::{
        Table, channel,
        index::creation_time::{self, Kind},
        message,
    },
};

/// Channels in creation-time order.
pub(super) fn page(
    page: &PageRequest<'_>,
    created: TimeRange,
    filter: &ChannelFilter,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let mut channels = Vec::new();
    let mut last = None;
    let mut next = None;
    for key in page.by_creation_time(Kind::Channel, created)? {
        let key = key?;
        if !budget.can_examine() {
            next = last;
            break;
        }
        budget.examine(1);
        let (_, TimeIndexed::Channel(channel), _) = creation_time::parse_key(&key)? else {
            return Err(StorageError::corrupt(creation_time::NAME, "key"));
        };
        if let Some(found) = summary(page, channel, filter, &mut budget)? {
            if !budget.take(found.channel.id.len() + 128) {
                next = last;
                break;
            }
            channels.push(found);
        }
        last = Some(key);
    }
    let next = next.and_then(|key| cursor(&key));
    Ok(ScanPage { rows: ScanRows::Channels(channels), next })
}

/// The channels with this ID, across all 256 types.
pub(super) fn by_id(page: &PageRequest<'_>, id: &str, filter: &ChannelFilter) -> Result<ScanPage> {
    let mut budget = PageBudget::new(usize::MAX);
    let mut channels = Vec::new();
    for kind in 0..=u8::MAX {
        channels.extend(summary(page, ChannelId::new(id, kind), filter, &mut budget)?);
    }
    Ok(ScanPage { rows: ScanRows::Channels(channels), next: None })
}

/// Summarizes a channel if it exists and matches the filter. Cheap checks come first.
fn summary(
    page: &PageRequest<'_>,
    channel: ChannelId,
    filter: &ChannelFilter,
    budget: &mut PageBudget,
) -> Result<Option<ChannelSummary>> {
    if filter.kind.is_some_and(|kind| kind != channel.kind) {
        return Ok(None);
    }
    let row = page.source.value(Table::Channel, &channel::key(page.raft_group, &channel)?)?;
    let (info, times) = match row {
        Some(row) => channel::decode(&row)?,
        // A direct chat, for one, has only messages.
        None if last_message(page, &channel)?.0 > 0 => Default::default(),
        None => return Ok(None),
    };
    if filter.ban.is_some_and(|ban| ban != info.ban)
        || filter.disband.is_some_and(|disband| disband != info.disband)
    {
        return Ok(None);
    }
    let mut count = |which| -> Result<u64> {
        let count = list::count(page, &channel, which)?;
        budget.examine(usize::try_from(count).unwrap_or(usize::MAX));
        Ok(count)
    };
    let (deny, allow, members) = (count(List::Deny)?, count(List::Allow)?, count(List::Members)?);
    if !(filter.deny.contains(deny)
        && filter.allow.contains(allow)
        && filter.members.contains(members))
    {
        return Ok(None);
    }
    let (last_seq, last_timestamp) = last_message(page, &channel)?;
    Ok(Some(ChannelSummary {
        channel,
        info,
        times,
        members,
        deny,
        allow,
        last_seq,
        last_timestamp,
    }))
}

/// Seq and time of a channel's last message. The time is 0 if it was trimmed.
fn last_message(page: &PageRequest<'_>, channel: &ChannelId) -> Result<(u64, i64)> {
    let floor = page.floor(channel)?;
    let Some(row) = page.messages_above(channel, floor)?.next_back() else {
        return Ok((floor, 0));
    };
    let (key, value) = row?;
    let seq = message::seq_of(&key)?;
    Ok((seq, message::decode(channel, seq, &value)?.timestamp))
}

//! Pages of a channel's members, and their number.

use super::{Store, StoreResult, limits::MEMBER_PAGE_MAX};
use crate::model::{
    change::{MemberPage, MembersQuery},
    channel_info::{List, kind},
    id::{ChannelId, Name},
};

/// Counting more members costs more than the write that starts to track them.
const UNTRACKED_MAX: u64 = 256;

pub(super) struct Count {
    pub(super) total: u64,
    /// See [`crate::model::change::Page::groups_to_track`].
    pub(super) to_track: Option<ChannelId>,
}

pub(super) fn page(store: &dyn Store, query: &MembersQuery) -> StoreResult<MemberPage> {
    let limit = query.limit.min(MEMBER_PAGE_MAX) as usize;
    let members = store.list(&query.channel, List::Members, &query.after);
    let mut uids: Vec<Name> = members.take(limit + 1).collect::<StoreResult<_>>()?;
    let has_more = uids.len() > limit;
    uids.truncate(limit);
    let Count { total, to_track } = count(store, &query.channel)?;
    Ok(MemberPage { uids, has_more, total, to_track })
}

/// Reads the whole list, unless the members are tracked.
pub(super) fn count(store: &dyn Store, channel: &ChannelId) -> StoreResult<Count> {
    let summary = store.state(channel)?.members;
    if summary.is_tracked() {
        return Ok(Count { total: summary.count, to_track: None });
    }
    let mut members = store.list(channel, List::Members, "");
    let total = members.try_fold(0, |count, uid| uid.map(|_| count + 1))?;
    let is_costly = channel.kind == kind::GROUP && total > UNTRACKED_MAX;
    Ok(Count { total, to_track: is_costly.then(|| channel.clone()) })
}

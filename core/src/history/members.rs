//! Pages of a channel's members, and their number.

use super::{Store, StoreResult, limits::MEMBER_PAGE_MAX};
use crate::model::{
    change::{MemberPage, MembersQuery},
    channel_info::List,
    id::{ChannelId, Name},
};

pub(super) fn page(store: &dyn Store, query: &MembersQuery) -> StoreResult<MemberPage> {
    let limit = query.limit.min(MEMBER_PAGE_MAX) as usize;
    let members = store.list(&query.channel, List::Members, &query.after);
    let mut uids: Vec<Name> = members.take(limit + 1).collect::<StoreResult<_>>()?;
    let has_more = uids.len() > limit;
    uids.truncate(limit);
    Ok(MemberPage { uids, has_more, total: count(store, &query.channel)? })
}

/// Reads the whole list, unless the members are tracked.
pub(super) fn count(store: &dyn Store, channel: &ChannelId) -> StoreResult<u64> {
    let summary = store.state(channel)?.members;
    if summary.is_tracked() {
        return Ok(summary.count);
    }
    store.list(channel, List::Members, "").try_fold(0, |count, uid| uid.map(|_| count + 1))
}

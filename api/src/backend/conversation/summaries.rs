//! Fetches channel summaries for a user: one request to each leader shard for cached summaries,
//! then one per Raft group for the rest.

use std::collections::BTreeMap;

use futures::future::join_all;
use jindou_core::{
    model::{
        access,
        id::{ChannelId, Name, RaftGroupId, ShardAddr, ShardId},
        message::SharedMessage,
        row::{Summary, SummaryQuery},
    },
    request::{Reply, Request, Selection, Target},
};

use crate::{backend::message::read::read_as, protocol::response::ApiError, state::Messaging};

/// The maximum number of recent messages per channel.
const RECENT_COUNT_MAX: usize = 10_000;
/// The maximum number of recent messages per response.
pub(crate) const RECENT_TOTAL_MAX: usize = 100_000;
/// The timeout for cached summaries, after which the Raft groups are queried.
const CACHE_TIMEOUT_MS: u64 = 500;

pub(crate) const RECENTS_ERROR: &str = "获取最近消息失败！";

/// Fetches a summary for each query, in order.
///
/// A Raft group's reply is truncated at a size limit. A channel whose messages were all cut off is
/// queried again for its newest one, so that large conversations cannot hide others. Older messages
/// are then added while they fit. Only if the newest messages alone exceed the response limit do
/// the remaining channels report just their last seq.
pub(crate) async fn summaries(
    api: &Messaging,
    uid: &Name,
    mut queries: Vec<SummaryQuery>,
    deadline_ms: u64,
) -> Result<Vec<Summary>, ApiError> {
    let fair_share = (RECENT_TOTAL_MAX / queries.len().max(1)).clamp(1, RECENT_COUNT_MAX);
    for query in &mut queries {
        query.count_max = query.count_max.min(fair_share);
    }
    let cached = fetch_cached(api, uid, &queries).await;
    let mut pending: Vec<usize> =
        cached.iter().enumerate().filter(|(_, cached)| cached.is_none()).map(|(n, _)| n).collect();
    let mut summaries: Vec<Summary> = cached.into_iter().map(Option::unwrap_or_default).collect();
    let counts: Vec<usize> = queries.iter().map(|query| query.count_max).collect();
    let sort_keys_only = queries.iter().all(SummaryQuery::is_metadata_only);
    let mut is_last_try = queries.iter().all(|query| query.count_max <= 1);
    while !pending.is_empty() {
        let requested = pending.len();
        fetch_from_groups(api, (uid, deadline_ms), &queries, pending, &mut summaries).await?;
        let found = queries.iter().zip(&summaries);
        let found = found.map(|(query, summary)| is_truncated(summary, query.after)).enumerate();
        pending = found.filter(|(_, is_truncated)| *is_truncated).map(|(index, _)| index).collect();
        if is_last_try && pending.len() >= requested {
            return Err(ApiError::FailedAs(RECENTS_ERROR));
        }
        if !pending.is_empty()
            && !sort_keys_only
            && !make_room(&mut summaries, api.response_size_max())
        {
            break;
        }
        is_last_try = true;
        queries.iter_mut().for_each(|query| query.count_max = 1);
    }
    queries.iter_mut().zip(counts).for_each(|(query, count)| query.count_max = count);
    add_older(api, uid, &queries, &mut summaries, deadline_ms).await;
    Ok(summaries)
}

/// The summaries of metadata-only queries; `None` where the Raft group did not answer.
pub(crate) async fn available_summaries(
    api: &Messaging,
    uid: &Name,
    queries: Vec<SummaryQuery>,
    deadline_ms: u64,
) -> Vec<Option<Summary>> {
    let mut found = fetch_cached(api, uid, &queries).await;
    let pending = (0..).zip(&found).filter(|(_, it)| it.is_none()).map(|(n, _)| n).collect();
    _ = fetch_from_groups(api, (uid, deadline_ms), &queries, pending, &mut found).await;
    found
}

/// Drops the items of whose channel the user is an outsider. Only channels whose ID does not decide
/// that are queried. For a client, leaders decide all, and everyone but a reader is an outsider.
pub(crate) async fn without_outsiders<T>(
    api: &Messaging,
    uid: &Name,
    items: Vec<(ChannelId, T)>,
    deadline_ms: u64,
) -> Result<Vec<T>, ApiError> {
    let by_id = |channel: &ChannelId| {
        access::is_outsider(channel, uid, |_| Err(())).ok().filter(|_| !api.is_client())
    };
    let undecided = items.iter().filter(|(channel, _)| by_id(channel).is_none());
    let queries = undecided.map(|(channel, _)| SummaryQuery::without_messages(channel.clone()));
    let mut found = summaries(api, uid, queries.collect(), deadline_ms).await?.into_iter();
    let kept = items.into_iter().filter_map(|(channel, item)| {
        let is_outsider = by_id(&channel).or_else(|| Some(found.next()?.is_outsider))?;
        (!is_outsider).then_some(item)
    });
    Ok(kept.collect())
}

/// Whether the size limit cut off all messages of a summary.
pub(super) fn is_truncated(summary: &Summary, after: u64) -> bool {
    let has_messages = summary.repeats_last || summary.last_seq > after.max(summary.floor);
    has_messages && summary.recents.is_empty()
}

/// Adds older messages that were truncated from replies, while they fit in the response. Stops at
/// the first failed request.
async fn add_older(
    api: &Messaging,
    uid: &str,
    queries: &[SummaryQuery],
    summaries: &mut [Summary],
    deadline_ms: u64,
) {
    let mut size = content_size(summaries.iter().flat_map(|summary| &summary.recents));
    for (query, summary) in queries.iter().zip(summaries) {
        while let Some(oldest) = summary.recents.last().map(|message| message.seq)
            && let Some(count_max @ 1..) = query.count_max.checked_sub(summary.recents.len())
            && summary.gaps.count(query.after.max(summary.floor), oldest) > 1
            && size < api.response_size_max()
        {
            let (first, last) = (query.after + 1, oldest - 1);
            let range = Selection::Range { first, last, count_max, from_start: false };
            let (reply, _) = read_as(api, uid, &query.channel, range, Some(deadline_ms)).await;
            let Reply::Messages(older) = reply else { return };
            if older.is_empty() {
                break;
            }
            size += content_size(&older);
            summary.recents.extend(older.into_iter().rev());
        }
    }
}

fn content_size<'a>(messages: impl IntoIterator<Item = &'a SharedMessage>) -> usize {
    messages.into_iter().map(|message| message.payload.len()).sum()
}

/// Drops all but each channel's newest message if necessary. Returns whether more content fits.
fn make_room(summaries: &mut [Summary], size_max: usize) -> bool {
    let has_room = |summaries: &[Summary]| {
        content_size(summaries.iter().flat_map(|summary| &summary.recents)) < size_max
    };
    if !has_room(summaries) {
        summaries.iter_mut().for_each(|summary| summary.recents.truncate(1));
    }
    has_room(summaries)
}

/// Fetches cached summaries with one request per leader shard.
async fn fetch_cached(
    api: &Messaging,
    uid: &Name,
    queries: &[SummaryQuery],
) -> Vec<Option<Summary>> {
    let mut cached: Vec<Option<Summary>> = queries.iter().map(|_| None).collect();
    // A single request to the Raft group uses the cache too.
    if queries.len() < 2 {
        return cached;
    }
    let Reply::Leaders(leaders) =
        api.node.request(Target::Shard(ShardId(0)), Request::Leaders).await
    else {
        return cached;
    };
    let mut by_leader: BTreeMap<ShardAddr, (Vec<usize>, Vec<SummaryQuery>)> = BTreeMap::new();
    for (index, query) in queries.iter().enumerate() {
        let raft_group = api.node.raft_group_of(&query.channel.id);
        if let Some(Some(leader)) = leaders.get(usize::from(raft_group.0)) {
            let (indexes, items) = by_leader.entry(*leader).or_default();
            indexes.push(index);
            items.push(query.clone());
        }
    }
    let deadline_ms = api.node.now().mono_ms + CACHE_TIMEOUT_MS;
    let requested = by_leader.into_iter().map(|(leader, (indexes, items))| async move {
        let request = Request::CachedSummaries { uid: uid.clone(), items };
        (
            indexes,
            api.node
                .request_until(deadline_ms, Target::Node(leader.node, leader.shard), request)
                .await,
        )
    });
    for (indexes, reply) in join_all(requested).await {
        // Misses are fetched from the Raft groups later.
        let Reply::CachedSummaries(cached_summaries) = reply.unpack().0 else { continue };
        for (index, summary) in indexes.into_iter().zip(cached_summaries) {
            if let Some(cached) = cached.get_mut(index) {
                *cached = summary;
            }
        }
    }
    cached
}

/// Runs the queries at the given indexes, with one request per Raft group. After an error, the other
/// groups' summaries are still set.
async fn fetch_from_groups(
    api: &Messaging,
    (uid, deadline_ms): (&Name, u64),
    queries: &[SummaryQuery],
    pending: Vec<usize>,
    summaries: &mut [impl From<Summary>],
) -> Result<(), ApiError> {
    let mut by_raft_group: BTreeMap<RaftGroupId, (Vec<usize>, Vec<SummaryQuery>)> = BTreeMap::new();
    for index in pending {
        let Some(query) = queries.get(index) else { continue };
        let (indexes, items) =
            by_raft_group.entry(api.node.raft_group_of(&query.channel.id)).or_default();
        indexes.push(index);
        items.push(query.clone());
    }
    let requested = by_raft_group.into_iter().map(|(raft_group, (indexes, items))| async move {
        let count = items.len();
        let request = Request::Summaries { uid: uid.clone(), items };
        let reply =
            api.node.request_until(deadline_ms, Target::RaftGroup(raft_group), request).await;
        (indexes, count, reply.unpack().0)
    });
    let mut result = Ok(());
    for (indexes, count, reply) in join_all(requested).await {
        let Reply::Summaries(of_raft_group) = reply else {
            result = result.and(Err(ApiError::from_reply(&reply, RECENTS_ERROR)));
            continue;
        };
        if of_raft_group.len() != count {
            return Err(ApiError::Internal);
        }
        for (index, mut summary) in indexes.into_iter().zip(of_raft_group) {
            if queries.get(index).is_some_and(SummaryQuery::is_metadata_only) {
                summary.strip_payloads();
            }
            if let Some(existing) = summaries.get_mut(index) {
                *existing = summary.into();
            }
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::message;

    #[test]
    fn make_room_drops_older_messages() {
        let recents = || [2, 1].map(|seq| message(seq, "g", 2).into()).to_vec();
        let summary =
            || Summary { last_seq: 2, own_seq: 0, recents: recents(), ..Summary::default() };
        let (mut few, mut many) = (vec![summary(), summary()], vec![summary(); 5]);
        // Each message has two bytes.
        assert!(make_room(&mut few, 9) && few.iter().all(|summary| summary.recents.len() == 2));
        assert!(make_room(&mut few, 5) && few.iter().all(|summary| summary.recents.len() == 1));
        assert!(!make_room(&mut many, 5));
    }
}

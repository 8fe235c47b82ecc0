//! Fetches channel summaries for a user: one request to each leader shard for cached summaries,
//! then one per Raft group for the rest.

use std::collections::BTreeMap;

use futures::future::join_all;
use jindou_core::{
    id::{Name, ShardAddr, ShardId, SlotId},
    message::SharedMessage,
    request::{Reply, Request, Target},
    row::{Summary, SummaryQuery},
};

use crate::{
    api::Api,
    response::{RESPONSE_SIZE_MAX, Refusal},
};

/// The maximum number of recent messages per channel.
const RECENT_COUNT_MAX: usize = 10_000;
/// The maximum number of recent messages per response.
pub(crate) const RECENT_TOTAL_MAX: usize = 100_000;
/// The timeout for cached summaries, after which the Raft groups are queried.
const KNOWN_MS_MAX: u64 = 500;

pub(crate) const NO_RECENTS: &str = "获取最近消息失败！";

/// Fetches a summary for each query, in order.
///
/// A Raft group's reply is truncated at a size limit. A channel whose messages were all cut off is
/// queried again for its newest one, so that large conversations cannot hide others. Older messages
/// are then added while they fit. Only if the newest messages alone exceed the response limit do
/// the remaining channels report just their last seq.
pub(crate) async fn summaries(
    api: &Api,
    uid: &Name,
    mut queries: Vec<SummaryQuery>,
    until_ms: u64,
) -> Result<Vec<Summary>, Refusal> {
    let fair_share = (RECENT_TOTAL_MAX / queries.len().max(1)).clamp(1, RECENT_COUNT_MAX);
    for query in &mut queries {
        query.count_max = query.count_max.min(fair_share);
    }
    let known = known_summaries(api, uid, &queries).await;
    let mut wanted: Vec<usize> =
        known.iter().enumerate().filter(|(_, known)| known.is_none()).map(|(n, _)| n).collect();
    let mut summaries: Vec<Summary> = known.into_iter().map(Option::unwrap_or_default).collect();
    let counts: Vec<usize> = queries.iter().map(|query| query.count_max).collect();
    let are_places = queries.iter().all(SummaryQuery::wants_place_only);
    let mut is_last_try = queries.iter().all(|query| query.count_max <= 1);
    while !wanted.is_empty() {
        let asked = wanted.len();
        ask_summaries(api, (uid, until_ms), &queries, wanted, &mut summaries).await?;
        let is_cut = |(query, summary): (&SummaryQuery, &Summary)| {
            summary.recents.is_empty() && summary.last_seq > query.after
        };
        let found = queries.iter().zip(&summaries).map(is_cut).enumerate();
        wanted = found.filter(|(_, is_cut)| *is_cut).map(|(place, _)| place).collect();
        if is_last_try && wanted.len() >= asked {
            return Err(Refusal::Rule(NO_RECENTS));
        }
        if !wanted.is_empty() && !are_places && !make_room(&mut summaries, RESPONSE_SIZE_MAX) {
            break;
        }
        is_last_try = true;
        queries.iter_mut().for_each(|query| query.count_max = 1);
    }
    queries.iter_mut().zip(counts).for_each(|(query, count)| query.count_max = count);
    add_older(api, &queries, &mut summaries, until_ms).await;
    Ok(summaries)
}

/// Adds older messages that were truncated from replies, while they fit in the response. Stops at
/// the first failed request.
async fn add_older(api: &Api, queries: &[SummaryQuery], summaries: &mut [Summary], until_ms: u64) {
    let mut size = content_size(summaries.iter().flat_map(|summary| &summary.recents));
    for (query, summary) in queries.iter().zip(summaries) {
        while let Some(oldest) = summary.recents.last().map(|message| message.seq)
            && let Some(count_max @ 1..) = query.count_max.checked_sub(summary.recents.len())
            && oldest > query.after.saturating_add(1)
            && size < RESPONSE_SIZE_MAX
        {
            let channel = query.channel.clone();
            let (target, first) = (Target::Id(channel.id.clone()), query.after + 1);
            let last = oldest - 1;
            let request = Request::Messages { channel, first, last, count_max, from_start: false };
            let Reply::Messages(older) = api.node.ask_by(until_ms, target, request).await else {
                return;
            };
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
async fn known_summaries(api: &Api, uid: &Name, queries: &[SummaryQuery]) -> Vec<Option<Summary>> {
    let mut known: Vec<Option<Summary>> = queries.iter().map(|_| None).collect();
    // A single request to the Raft group uses the cache too.
    if queries.len() < 2 {
        return known;
    }
    let Reply::Homes(homes) = api.node.ask(Target::Shard(ShardId(0)), Request::Homes).await else {
        return known;
    };
    let mut by_home: BTreeMap<ShardAddr, (Vec<usize>, Vec<SummaryQuery>)> = BTreeMap::new();
    for (place, query) in queries.iter().enumerate() {
        let slot = api.node.slot_of(&query.channel.id);
        if let Some(Some(home)) = homes.get(usize::from(slot.0)) {
            let (places, items) = by_home.entry(*home).or_default();
            places.push(place);
            items.push(query.clone());
        }
    }
    let until_ms = api.node.now().mono_ms + KNOWN_MS_MAX;
    let asked = by_home.into_iter().map(|(home, (places, items))| async move {
        let request = Request::KnownSummaries { uid: uid.clone(), items };
        (places, api.node.ask_by(until_ms, Target::Node(home.node, home.shard), request).await)
    });
    for (places, reply) in join_all(asked).await {
        // Misses are fetched from the Raft groups later.
        let Reply::KnownSummaries(of_home) = reply else { continue };
        for (place, summary) in places.into_iter().zip(of_home) {
            if let Some(known) = known.get_mut(place) {
                *known = summary;
            }
        }
    }
    known
}

/// Runs the queries at the given indexes, with one request per Raft group.
async fn ask_summaries(
    api: &Api,
    (uid, until_ms): (&Name, u64),
    queries: &[SummaryQuery],
    wanted: Vec<usize>,
    summaries: &mut [Summary],
) -> Result<(), Refusal> {
    let mut by_slot: BTreeMap<SlotId, (Vec<usize>, Vec<SummaryQuery>)> = BTreeMap::new();
    for place in wanted {
        let Some(query) = queries.get(place) else { continue };
        let (places, items) = by_slot.entry(api.node.slot_of(&query.channel.id)).or_default();
        places.push(place);
        items.push(query.clone());
    }
    let asked = by_slot.into_iter().map(|(slot, (places, items))| async move {
        let count = items.len();
        let request = Request::Summaries { uid: uid.clone(), items };
        let reply = api.node.ask_by(until_ms, Target::Slot(slot), request).await;
        (places, count, reply)
    });
    for (places, count, reply) in join_all(asked).await {
        let Reply::Summaries(of_slot) = reply else {
            return Err(Refusal::by(&reply, NO_RECENTS));
        };
        if of_slot.len() != count {
            return Err(Refusal::Confused);
        }
        for (place, mut summary) in places.into_iter().zip(of_slot) {
            if queries.get(place).is_some_and(SummaryQuery::wants_place_only) {
                summary.leave_out_contents();
            }
            if let Some(kept) = summaries.get_mut(place) {
                *kept = summary;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::message;

    #[test]
    fn room_is_made_by_leaving_out_older_messages() {
        let recents = || [2, 1].map(|seq| message(seq, "g", 2).into()).to_vec();
        let summary = || Summary { last_seq: 2, own_seq: 0, recents: recents() };
        let (mut few, mut many) = (vec![summary(), summary()], vec![summary(); 5]);
        // Each message has two bytes.
        assert!(make_room(&mut few, 9) && few.iter().all(|summary| summary.recents.len() == 2));
        assert!(make_room(&mut few, 5) && few.iter().all(|summary| summary.recents.len() == 1));
        assert!(!make_room(&mut many, 5));
    }
}

//! Spends a request's budget on its channels.
//!
//! Each round divides the remaining budget equally among the open channels. Replies are merged in a
//! fixed order, so that every node returns the same result unless the time runs out.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use futures::future::join_all;
use jindou_core::{
    model::{
        change::{Page, Query},
        id::RaftGroupId,
        search::{Search, SearchRange, Searched},
    },
    request::{Reply, Request, Target},
};

use super::{input::Input, ranking::Ranking, scope::Chat};
use crate::{
    backend::change::error::{from_reply, unexpected},
    protocol::response::ApiError,
    state::Messaging,
};

/// The bytes that a request examines, as in [`Searched::size`].
const SIZE_MAX: u64 = 64 << 20;
/// The time after which no further step starts.
const TIME_MAX_MS: u64 = 2_000;
/// The steps in flight. They share each shard's read window with history requests.
const STEPS_MAX: usize = 4;
/// The channels in one step's request.
const STEP_CHANNELS_MAX: usize = 128;

/// What a channel may still examine in this round.
struct Share {
    /// The index of its [`Chat`].
    chat: usize,
    count: u64,
    size: u64,
}

/// The shares of one Raft group's channels, in the order in which they are served.
type Group = (RaftGroupId, VecDeque<Share>);

/// Scans until no channel is open or the budget is spent. Returns the number of examined messages.
pub(super) async fn run(
    api: &Messaging,
    input: &Input,
    chats: &mut [Chat],
    ranking: &mut Ranking,
) -> Result<u64, ApiError> {
    let deadline_ms = api.node.now().mono_ms + TIME_MAX_MS;
    let count_max = api.settings.search_scan_max as u64;
    let (mut count, mut size) = (0, 0);
    // Every channel gets a message in the first round, even if that exceeds the budget.
    let mut groups = divide(api, chats, count_max.max(chats.len() as u64), SIZE_MAX);
    while !groups.is_empty() {
        let wave: Vec<Group> = groups.drain(..groups.len().min(STEPS_MAX)).collect();
        let steps = wave.iter().map(|group| step(api, request(input, group, chats, ranking)));
        let replies = join_all(steps).await;
        for ((raft_group, mut shares), results) in wave.into_iter().zip(replies) {
            for result in results? {
                let mut share = shares.pop_front().ok_or_else(unexpected)?;
                api.settings.searches.scanned.fetch_add(result.count, Relaxed);
                count = result.count.saturating_add(count);
                size = result.size.saturating_add(size);
                share.count = share.count.saturating_sub(result.count);
                share.size = share.size.saturating_sub(result.size);
                chats.get_mut(share.chat).ok_or_else(unexpected)?.next = result.next;
                for message in result.matches {
                    ranking.add(chats, share.chat, message);
                }
                shares.push_back(share);
            }
            groups.push_back((raft_group, shares));
        }
        groups.retain_mut(|(_, shares)| {
            let is_open = |share: &Share| chats.get(share.chat).is_some_and(Chat::is_open);
            shares.retain(|share| share.count > 0 && share.size > 0 && is_open(share));
            !shares.is_empty()
        });
        if size >= SIZE_MAX || api.node.now().mono_ms >= deadline_ms {
            break;
        }
        if groups.is_empty() {
            groups = divide(api, chats, count_max.saturating_sub(count), SIZE_MAX - size);
        }
    }
    Ok(count)
}

/// Equal shares for the open channels; none unless each gets a message.
fn divide(api: &Messaging, chats: &[Chat], count: u64, size: u64) -> VecDeque<Group> {
    let open = || chats.iter().enumerate().filter(|(_, chat)| chat.is_open());
    let open_count = open().count().max(1) as u64;
    let (count, size) = (count / open_count, size.div_ceil(open_count));
    let mut groups: BTreeMap<RaftGroupId, VecDeque<Share>> = BTreeMap::new();
    for (index, chat) in open().filter(|_| count > 0) {
        let shares = groups.entry(api.node.raft_group_of(&chat.channel.id)).or_default();
        shares.push_back(Share { chat: index, count, size });
    }
    groups.into_iter().collect()
}

fn request(input: &Input, group: &Group, chats: &[Chat], ranking: &Ranking) -> Search {
    let (raft_group, shares) = group;
    let ranges = shares.iter().take(STEP_CHANNELS_MAX).filter_map(|share| {
        let chat = chats.get(share.chat)?;
        Some(SearchRange {
            channel: chat.channel.clone(),
            last: chat.next,
            count_max: share.count,
            size_max: share.size,
            // One more than the pages hold shows that another page exists.
            matches_max: (ranking.count_max as u64).saturating_sub(chat.found) + 1,
        })
    });
    let (reader, filter) = (input.uid.clone(), input.filter.clone());
    Search { raft_group: *raft_group, reader, filter, ranges: ranges.collect() }
}

async fn step(api: &Messaging, search: Search) -> Result<Vec<Searched>, ApiError> {
    let (target, count) = (Target::RaftGroup(search.raft_group), search.ranges.len());
    let request = Request::Query(Box::new(Query::Search(Box::new(search))));
    let reply = api.node.request(target, request).await;
    let Reply::Page(page) = reply else { return Err(from_reply(&reply)) };
    let Ok(Page::Search(results)) = *page else { return Err(unexpected()) };
    if (1..=count).contains(&results.len()) { Ok(results) } else { Err(unexpected()) }
}

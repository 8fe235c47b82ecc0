//! Caches the tail of recently read histories, so that conversation summaries and the last page of
//! a history need no storage read.
//!
//! Each channel has its newest messages and the last seq sent by each reader; apply keeps both
//! current. The API sends one request to each shard that leads any of a user's conversations
//! ([`Request::CachedSummaries`](crate::request::Request)), and queries Raft groups only for misses.
//! A truncated list takes two passes: the newest message of every conversation, then the details of
//! the few returned.

use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;

use super::{
    clock_cache::ClockCache,
    tail::{SeqRange, Tail},
};
use crate::{
    model::{
        id::{ChannelId, Name},
        message::SharedMessage,
        row::{Summary, SummaryQuery},
    },
    util::map::Map,
};

/// The maximum number of users per channel whose last sent seq is cached.
const READER_COUNT_MAX: usize = 1_024;
/// The number of version counters. Channels may share one.
const COUNTER_COUNT: usize = 4_096;

/// The cached end of one channel's history.
#[derive(Debug)]
struct CachedHistory {
    last_seq: u64,
    tail: Tail,
    /// The last seq sent by each reader; 0 if none.
    own_seqs: Map<Name, u64>,
}

/// The histories of recently read channels, bounded in bytes.
#[derive(Debug)]
pub(crate) struct HistoryCache {
    channels: ClockCache<ChannelId, CachedHistory, ()>,
    counters: Box<[u32]>,
}

/// A channel's message counter when a read began. If it is unchanged when the rows arrive, they are
/// still the end of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryVersion(u32);

impl Default for HistoryCache {
    fn default() -> Self {
        Self { channels: ClockCache::default(), counters: vec![0; COUNTER_COUNT].into() }
    }
}

impl CachedHistory {
    fn new(last_seq: u64) -> Self {
        Self { last_seq, tail: Tail::default(), own_seqs: Map::default() }
    }

    fn size(&self) -> usize {
        160 + self.tail.size() + 80 * self.own_seqs.len()
    }

    /// The last seq that the user sent, exact above `read_to`; `None` if that needs a storage read.
    fn own_seq(&self, uid: &Name, read_to: u64) -> Option<u64> {
        let known = self.own_seqs.get(uid).copied();
        known.or_else(|| self.tail.last_of(uid)).or_else(|| {
            let is_complete =
                self.last_seq <= read_to || self.tail.first_seq()? <= read_to.saturating_add(1);
            is_complete.then_some(0)
        })
    }
}

impl HistoryCache {
    /// Appends a newly stored message.
    pub(crate) fn push(&mut self, message: &SharedMessage) {
        let index = counter_index(&message.channel);
        if let Some(counter) = self.counters.get_mut(index) {
            *counter = counter.wrapping_add(1);
        }
        let Some(end) = self.channels.get(&message.channel) else { return };
        end.last_seq = message.seq;
        end.tail.push(message.clone());
        if let Some(own_seq) = end.own_seqs.get_mut(&message.from) {
            *own_seq = message.seq;
        }
        self.channels.resize(&message.channel, CachedHistory::size);
    }

    /// The channel's current version, for [`Self::insert_messages`] and [`Self::insert_summary`].
    pub(crate) fn version(&self, channel: &ChannelId) -> HistoryVersion {
        HistoryVersion(self.counters.get(counter_index(channel)).copied().unwrap_or(0))
    }

    /// The last seq of a cached channel.
    pub(crate) fn last_seq(&mut self, channel: &ChannelId) -> Option<u64> {
        Some(self.channels.get(channel)?.last_seq)
    }

    /// The messages in a range, if all are cached.
    pub(crate) fn messages(
        &mut self,
        channel: &ChannelId,
        window: SeqRange,
    ) -> Option<Vec<SharedMessage>> {
        let end = self.channels.get(channel)?;
        match window.resolve(end.last_seq) {
            Some(ends) => end.tail.range(ends).map(|found| found.cloned().collect()),
            None => Some(Vec::new()),
        }
    }

    /// A conversation summary, if it can be built from the cache.
    pub(crate) fn summary(&mut self, uid: &Name, query: &SummaryQuery) -> Option<Summary> {
        let end = self.channels.get(&query.channel)?;
        let own_seq = if query.is_metadata_only() { 0 } else { end.own_seq(uid, query.read_to)? };
        let first = query.after.saturating_add(1);
        let window =
            SeqRange { first, last: u64::MAX, count_max: query.count_max, from_start: false };
        let recents = match window.resolve(end.last_seq) {
            Some(ends) => end.tail.range(ends)?.rev().cloned().collect(),
            None => Vec::new(),
        };
        Some(Summary { last_seq: end.last_seq, own_seq, recents })
    }

    /// Caches the result of a read that extended to the channel's latest message.
    pub(crate) fn insert_messages(
        &mut self,
        channel: &ChannelId,
        version: HistoryVersion,
        messages: &[SharedMessage],
    ) {
        if let Some(newest) = messages.last()
            && self.version(channel) == version
        {
            self.insert(channel, newest.seq, messages.iter());
        }
    }

    /// Caches a summary read from storage. Without `uid`, no per-user state is cached.
    pub(crate) fn insert_summary(
        &mut self,
        channel: &ChannelId,
        version: HistoryVersion,
        uid: Option<&Name>,
        summary: &Summary,
    ) {
        if self.version(channel) != version {
            return;
        }
        self.insert(channel, summary.last_seq, summary.recents.iter().rev());
        if let Some(uid) = uid
            && let Some(end) = self.channels.get(channel)
        {
            if end.own_seqs.len() >= READER_COUNT_MAX {
                end.own_seqs.swap_remove_index(0);
            }
            end.own_seqs.insert(uid.clone(), summary.own_seq);
            self.channels.resize(channel, CachedHistory::size);
        }
    }

    fn insert<'a>(
        &mut self,
        channel: &ChannelId,
        last_seq: u64,
        messages: impl ExactSizeIterator<Item = &'a SharedMessage>,
    ) {
        if self.channels.get(channel).is_none() {
            let end = CachedHistory::new(last_seq);
            let size = end.size();
            self.channels.put(channel, end, size);
        }
        if let Some(end) = self.channels.get(channel)
            && messages.len() > end.tail.count()
        {
            end.tail = Tail::of(messages);
            self.channels.resize(channel, CachedHistory::size);
        }
    }

    /// Invalidates the matching channels, and the results of all in-flight reads.
    pub(crate) fn forget(&mut self, matches: impl Fn(&ChannelId) -> bool) {
        self.channels.forget(matches, |()| false);
        for counter in &mut self.counters {
            *counter = counter.wrapping_add(1);
        }
    }

    /// See [`ClockCache::shrink`].
    pub(crate) fn shrink(&mut self, size_max: usize, is_idle: bool) {
        self.channels.shrink(size_max, is_idle, |_, _| false);
    }

    /// See [`ClockCache::take_used`].
    pub(crate) fn take_used(&mut self) -> bool {
        self.channels.take_used()
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.channels.size()
    }
}

fn counter_index(channel: &ChannelId) -> usize {
    let hash = FixedState::default().hash_one(channel);
    usize::try_from(hash % COUNTER_COUNT as u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::model::message::Message;

    fn channel() -> ChannelId {
        ChannelId::new("g", 2)
    }

    fn message(seq: u64, from: &str) -> SharedMessage {
        Arc::new(Message { seq, from: from.into(), payload: "x".into(), ..Message::example() })
    }

    fn query(after: u64, count_max: usize, read_to: u64) -> SummaryQuery {
        SummaryQuery { channel: channel(), after, count_max, read_to }
    }

    /// A user's cached last sent seq, and the seqs of the recent messages.
    fn cached(
        recents: &mut HistoryCache,
        uid: &str,
        query: &SummaryQuery,
    ) -> Option<(u64, Vec<u64>)> {
        let summary = recents.summary(&uid.into(), query)?;
        Some((summary.own_seq, summary.recents.iter().map(|message| message.seq).collect()))
    }

    /// A channel with nine messages, the last two cached. `ann` sent the third.
    fn read_by_bob() -> HistoryCache {
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        let newest = vec![message(9, "eve"), message(8, "bob")];
        let summary = Summary { last_seq: 9, own_seq: 8, recents: newest };
        recents.insert_summary(&channel(), version, Some(&"bob".into()), &summary);
        recents
    }

    #[test]
    fn cached_history_follows_new_messages() {
        let mut recents = read_by_bob();
        assert_eq!(cached(&mut recents, "bob", &query(0, 2, 0)), Some((8, vec![9, 8])));
        assert_eq!(
            cached(&mut recents, "bob", &query(0, 3, 0)),
            None,
            "the third message is not cached"
        );
        assert_eq!(cached(&mut recents, "bob", &query(9, 3, 0)), Some((8, vec![])));
        recents.push(&message(10, "bob"));
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), Some((10, vec![10])));
    }

    #[test]
    fn own_seq_is_derived_above_read_position() {
        let mut recents = read_by_bob();
        assert_eq!(cached(&mut recents, "eve", &query(0, 1, 0)), Some((9, vec![9])));
        assert_eq!(cached(&mut recents, "ann", &query(0, 1, 0)), None);
        assert_eq!(cached(&mut recents, "ann", &query(0, 1, 6)), None);
        assert_eq!(cached(&mut recents, "ann", &query(0, 1, 7)), Some((0, vec![9])));
    }

    #[test]
    fn position_only_read_does_not_cache_own_seq() {
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        let summary = Summary { last_seq: 9, own_seq: 0, recents: vec![message(9, "eve")] };
        recents.insert_summary(&channel(), version, None, &summary);
        let index = query(0, 1, SummaryQuery::METADATA_ONLY);
        assert_eq!(cached(&mut recents, "bob", &index), Some((0, vec![9])));
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), None);
    }

    #[test]
    fn stale_read_is_not_cached() {
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        recents.push(&message(2, "bob"));
        recents.insert_messages(&channel(), version, &[message(1, "bob")]);
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), None);
        let version = recents.version(&channel());
        recents.forget(|_| true);
        recents.insert_messages(&channel(), version, &[message(1, "bob"), message(2, "bob")]);
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), None);
    }

    #[test]
    fn readers_are_bounded() {
        let mut recents = read_by_bob();
        let summary = Summary { last_seq: 9, own_seq: 1, recents: Vec::new() };
        for reader in 0..2 * READER_COUNT_MAX {
            let version = recents.version(&channel());
            recents.insert_summary(&channel(), version, Some(&reader.to_string().into()), &summary);
        }
        let own_seqs = recents.channels.get(&channel()).map_or(0, |end| end.own_seqs.len());
        assert_eq!(own_seqs, READER_COUNT_MAX);
        recents.shrink(0, false);
        recents.shrink(0, false);
        assert_eq!(recents.size(), 0);
    }
}

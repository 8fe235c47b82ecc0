//! Caches the tail of recently read histories, so that conversation summaries and the last page of
//! a history need no storage read.
//!
//! Each channel has its newest messages and the last seq sent by each reader; apply keeps both
//! current. The API sends one request to each shard that leads any of a user's conversations
//! ([`Request::CachedSummaries`](crate::request::Request)), and queries Raft groups only for misses.
//! A truncated or incremental list takes two passes: the outline of every conversation's newest
//! message, then the details of the few returned.
//!
//! Messages are cached as stored, next to the floor and the readers' own views. A patch that changes
//! messages or the floor drops the channel; one that changes a user drops only that user's view.
//!
//! Whether a user may read the channel is cached only while the channel's lists are not loaded. Apply
//! loads them before any change, so dropping the answers on load keeps them exact.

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
        row::{ChannelView, Summary, SummaryQuery},
    },
    util::map::Map,
};

/// The number of version counters. Channels may share one.
const COUNTER_COUNT: usize = 4_096;

/// The cached end of one channel's history.
#[derive(Debug)]
struct CachedHistory {
    last_seq: u64,
    tail: Tail,
    /// The result of a metadata-only read. It is outdated unless it has the last seq.
    outline: Option<SharedMessage>,
    /// The last seq sent by each reader; 0 if none.
    own_seqs: Map<Name, u64>,
    /// What all readers have in common.
    view: ChannelView,
    /// Empty unless the channel has per-user views.
    user_views: Map<Name, UserView>,
    /// Whether each user is denied read access. Empty while the channel's lists are loaded.
    unreadable: Map<Name, bool>,
}

/// A reader's floor, and their deletions from seq `first` on.
#[derive(Clone, Copy, Debug)]
struct UserView {
    floor: u64,
    first: u64,
    /// Bit `n` is set if seq `first + n` is deleted. No later message is.
    hidden: u64,
}

impl UserView {
    /// `view` describes the seqs `first..=last_seq`.
    fn new(view: &ChannelView, first: u64, last_seq: u64) -> Self {
        let first = first.max(last_seq.saturating_sub(u64::from(u64::BITS - 1)));
        let seqs = view.hidden.iter().filter(|seq| (first..=last_seq).contains(seq));
        let hidden = seqs.fold(0, |bits, seq| bits | (1 << (seq - first)));
        Self { floor: view.floor, first, hidden }
    }

    fn hidden_seqs(self) -> Vec<u64> {
        let bits = 0..u64::from(u64::BITS - self.hidden.leading_zeros());
        bits.filter(|bit| self.hidden & (1 << bit) != 0).map(|bit| self.first + bit).collect()
    }
}

/// The histories of recently read channels, bounded in bytes.
#[derive(Debug)]
pub(crate) struct HistoryCache {
    channels: ClockCache<ChannelId, CachedHistory, ()>,
    counters: Box<[u32]>,
}

/// A channel's write counter when a read began. If it is unchanged when the rows arrive, they are
/// still the end of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryVersion(u32);

impl Default for HistoryCache {
    fn default() -> Self {
        Self { channels: ClockCache::default(), counters: vec![0; COUNTER_COUNT].into() }
    }
}

impl CachedHistory {
    fn new(last_seq: u64, view: ChannelView) -> Self {
        let (tail, own_seqs, user_views, unreadable) = Default::default();
        Self { last_seq, tail, outline: None, own_seqs, view, user_views, unreadable }
    }

    fn size(&self) -> usize {
        let messages = self.tail.size() + 256 * usize::from(self.outline.is_some());
        256 + messages + self.readers_size()
    }

    fn readers_size(&self) -> usize {
        80 * (self.own_seqs.len() + self.unreadable.len()) + 96 * self.user_views.len()
    }

    /// The reader's view, and the lowest seq that it describes; `None` if it needs a storage read.
    fn view_of(&self, reader: &Name) -> Option<(ChannelView, u64)> {
        if !self.view.depends_on(reader) {
            return Some((self.view.without_reader(), 0));
        }
        let user = self.user_views.get(reader)?;
        let view =
            ChannelView { floor: user.floor, hidden: user.hidden_seqs(), ..self.view.clone() };
        Some((view, user.first))
    }

    /// The messages in a range, if all are cached and none is below `seq_min`.
    fn range(&self, window: SeqRange, seq_min: u64) -> Option<Vec<SharedMessage>> {
        let gaps = &self.view.gaps;
        let first = gaps.ordinal(window.first.saturating_sub(1)) + 1;
        let ordinals = SeqRange { first, last: gaps.ordinal(window.last), ..window };
        match ordinals.resolve(gaps.ordinal(self.last_seq)) {
            Some((low, _)) if gaps.seq_at(low) < seq_min => None,
            Some((low, high)) => Some(self.tail.range(low, high, gaps)?.cloned().collect()),
            None => Some(Vec::new()),
        }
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
        self.advance_version(&message.channel);
        let Some(end) = self.channels.get(&message.channel) else { return };
        end.last_seq = message.seq;
        end.tail.push(message.clone(), &end.view.gaps);
        if let Some(own_seq) = end.own_seqs.get_mut(&message.from) {
            *own_seq = message.seq;
        }
        self.channels.resize(&message.channel, CachedHistory::size);
    }

    /// Invalidates a channel, and the results of its in-flight reads.
    pub(crate) fn invalidate(&mut self, channel: &ChannelId) {
        self.advance_version(channel);
        self.channels.remove(channel);
    }

    /// Records a patch or a change of members, and invalidates the results of the channel's in-flight reads.
    pub(crate) fn set_sync_stamp(&mut self, channel: &ChannelId, stamp: u64) {
        self.advance_version(channel);
        if let Some(end) = self.channels.get(channel) {
            end.view.sync_stamp = stamp;
        }
    }

    /// Invalidates one user's view, and the results of the channel's in-flight reads.
    pub(crate) fn invalidate_user_view(&mut self, channel: &ChannelId, uid: &str) {
        self.advance_version(channel);
        if let Some(end) = self.channels.get(channel) {
            end.user_views.swap_remove(&Name::from(uid));
            self.channels.resize(channel, CachedHistory::size);
        }
    }

    /// Invalidates who may read, and the results of the channel's in-flight reads.
    pub(crate) fn invalidate_access(&mut self, channel: &ChannelId) {
        self.advance_version(channel);
        if let Some(end) = self.channels.get(channel) {
            end.unreadable = Map::default();
            self.channels.resize(channel, CachedHistory::size);
        }
    }

    pub(crate) fn is_unreadable(&self, channel: &ChannelId, uid: &Name) -> Option<bool> {
        self.channels.peek(channel)?.unreadable.get(uid).copied()
    }

    /// Caches the result of a lookup that began while the channel's lists were not loaded.
    pub(crate) fn insert_access(
        &mut self,
        channel: &ChannelId,
        version: HistoryVersion,
        uid: &Name,
        is_unreadable: bool,
    ) {
        if self.version(channel) == version
            && let Some(end) = self.channels.get(channel)
        {
            end.unreadable.insert(uid.clone(), is_unreadable);
            self.channels.resize(channel, CachedHistory::size);
        }
    }

    fn advance_version(&mut self, channel: &ChannelId) {
        if let Some(counter) = self.counters.get_mut(counter_index(channel)) {
            *counter = counter.wrapping_add(1);
        }
    }

    /// The channel's current version, for [`Self::insert_messages`] and [`Self::insert_summary`].
    pub(crate) fn version(&self, channel: &ChannelId) -> HistoryVersion {
        HistoryVersion(self.counters.get(counter_index(channel)).copied().unwrap_or(0))
    }

    /// The last seq of a cached channel.
    pub(crate) fn last_seq(&mut self, channel: &ChannelId) -> Option<u64> {
        Some(self.channels.get(channel)?.last_seq)
    }

    /// The messages in a range that are above the reader's floor, if all are cached.
    pub(crate) fn messages(
        &mut self,
        reader: &Name,
        channel: &ChannelId,
        window: SeqRange,
    ) -> Option<(Vec<SharedMessage>, ChannelView)> {
        let end = self.channels.get(channel)?;
        let (view, seq_min) = end.view_of(reader)?;
        let first = window.first.max(view.floor.saturating_add(1));
        Some((end.range(SeqRange { first, ..window }, seq_min)?, view))
    }

    /// A conversation summary, if it can be built from the cache.
    pub(crate) fn summary(
        &mut self,
        uid: &Name,
        query: &SummaryQuery,
    ) -> Option<(Summary, ChannelView)> {
        let end = self.channels.get(&query.channel)?;
        let own_seq = if query.is_metadata_only() { 0 } else { end.own_seq(uid, query.read_to)? };
        let (view, seq_min) = end.view_of(uid)?;
        let after = view.summary_after(query, end.last_seq);
        let first = after.saturating_add(1);
        let window =
            SeqRange { first, last: u64::MAX, count_max: query.count_max, from_start: false };
        let mut recents = end.range(window, seq_min).or_else(|| {
            let outline = end.outline.as_ref().filter(|outline| outline.seq == end.last_seq)?;
            // It does not show whether the last message has changed.
            (query.is_metadata_only() && after >= query.after).then(|| vec![outline.clone()])
        })?;
        recents.reverse();
        Some((Summary { last_seq: end.last_seq, own_seq, recents, ..Summary::default() }, view))
    }

    /// Caches the result of a read that extended to the channel's latest message.
    pub(crate) fn insert_messages(
        &mut self,
        channel: &ChannelId,
        version: HistoryVersion,
        reader: (&Name, &ChannelView),
        messages: &[SharedMessage],
    ) {
        if let Some(newest) = messages.last()
            && self.version(channel) == version
        {
            self.insert(channel, newest.seq, reader, messages.iter());
        }
    }

    /// Caches a summary read from storage.
    pub(crate) fn insert_summary(
        &mut self,
        query: &SummaryQuery,
        version: HistoryVersion,
        uid: &Name,
        view: &ChannelView,
        summary: &Summary,
    ) {
        let channel = &query.channel;
        if self.version(channel) != version {
            return;
        }
        let newest = summary.recents.first();
        let outline = newest.filter(|newest| query.is_metadata_only() && newest.payload.is_empty());
        let messages = if outline.is_some() { &[][..] } else { summary.recents.as_slice() };
        self.insert(channel, summary.last_seq, (uid, view), messages.iter().rev());
        let Some(end) = self.channels.get(channel) else { return };
        if let Some(outline) = outline {
            end.outline = Some(outline.clone());
        }
        // An implied 0 holds only above this query's read position.
        if summary.implied_own_seq(uid, query) != Some(0) {
            end.own_seqs.insert(uid.clone(), summary.own_seq);
        }
        self.channels.resize(channel, CachedHistory::size);
    }

    fn insert<'a>(
        &mut self,
        channel: &ChannelId,
        last_seq: u64,
        (reader, view): (&Name, &ChannelView),
        messages: impl ExactSizeIterator<Item = &'a SharedMessage>,
    ) {
        if self.channels.get(channel).is_none() {
            self.channels.put(channel, CachedHistory::new(last_seq, view.without_reader()), 0);
        }
        let Some(end) = self.channels.get(channel) else { return };
        let mut messages = messages.peekable();
        if view.depends_on(reader) {
            let first = messages.peek().map_or(last_seq.saturating_add(1), |oldest| oldest.seq);
            let user = UserView::new(view, first, last_seq);
            if end.user_views.get(reader).is_none_or(|known| user.first < known.first) {
                end.user_views.insert(reader.clone(), user);
            }
        }
        if messages.len() > end.tail.count() {
            end.tail = Tail::of(messages, &end.view.gaps);
        }
        self.channels.resize(channel, CachedHistory::size);
    }

    /// Drops what is cached about a channel's readers if it exceeds `size_max`, so that past readers
    /// of a busy channel displace neither current ones nor other channels.
    pub(crate) fn limit_readers(&mut self, channel: &ChannelId, size_max: usize) {
        if let Some(end) = self.channels.get(channel).filter(|end| end.readers_size() > size_max) {
            (end.own_seqs, end.user_views, end.unreadable) = Default::default();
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
        let (summary, _) = recents.summary(&uid.into(), query)?;
        Some((summary.own_seq, summary.recents.iter().map(|message| message.seq).collect()))
    }

    /// A channel with nine messages, the last two cached. `ann` sent the third.
    fn read_by_bob() -> HistoryCache {
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        let newest = vec![message(9, "eve"), message(8, "bob")];
        let summary = Summary { last_seq: 9, own_seq: 8, recents: newest, ..Summary::default() };
        recents.insert_summary(
            &query(0, 2, 0),
            version,
            &"bob".into(),
            &ChannelView::default(),
            &summary,
        );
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

    /// Caches bob's read of a channel whose ninth and last message is `newest`.
    fn after_read(query: &SummaryQuery, view: &ChannelView, newest: SharedMessage) -> HistoryCache {
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        let summary = Summary { last_seq: 9, recents: vec![newest], ..Summary::default() };
        recents.insert_summary(query, version, &"bob".into(), view, &summary);
        recents
    }

    #[test]
    fn own_seq_is_cached_only_if_it_was_looked_up() {
        for (read_to, expected) in
            [(SummaryQuery::METADATA_ONLY, None), (8, None), (7, Some((0, vec![9])))]
        {
            let read = query(0, 1, read_to);
            let mut recents = after_read(&read, &ChannelView::default(), message(9, "eve"));
            assert_eq!(cached(&mut recents, "bob", &read), Some((0, vec![9])));
            assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), expected);
        }
    }

    #[test]
    fn outline_serves_only_metadata_of_the_last_message() {
        let metadata = |after| query(after, 1, SummaryQuery::METADATA_ONLY);
        let view = ChannelView { is_changed: true, ..ChannelView::default() };
        let mut recents = after_read(&metadata(0), &view, Message::outline(&channel(), 9, 1, 1));
        assert_eq!(cached(&mut recents, "bob", &metadata(8)), Some((0, vec![9])));
        assert_eq!(cached(&mut recents, "bob", &metadata(9)), None, "it may have changed");
        assert_eq!(cached(&mut recents, "bob", &query(8, 1, 9)), None);
        let too_large = Message { seq: 10, payload: vec![0; 1 << 20].into(), ..Message::example() };
        recents.push(&too_large.into());
        assert_eq!(cached(&mut recents, "bob", &metadata(8)), None);
    }

    #[test]
    fn stale_read_is_not_cached() {
        let reader = (&Name::from("bob"), &ChannelView::default());
        let mut recents = HistoryCache::default();
        let version = recents.version(&channel());
        recents.push(&message(2, "bob"));
        recents.insert_messages(&channel(), version, reader, &[message(1, "bob")]);
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), None);
        let version = recents.version(&channel());
        recents.forget(|_| true);
        recents.insert_messages(
            &channel(),
            version,
            reader,
            &[message(1, "bob"), message(2, "bob")],
        );
        assert_eq!(cached(&mut recents, "bob", &query(0, 1, 0)), None);
    }

    #[test]
    fn user_view_keeps_newest_deletions() {
        let view = ChannelView { hidden: vec![5, 36, 37, 100], ..ChannelView::default() };
        let user = UserView::new(&view, 1, 100);
        assert_eq!((user.first, user.hidden_seqs()), (37, vec![37, 100]));
    }

    #[test]
    fn readers_are_bounded_and_new_ones_replace_old_ones() {
        let (mut recents, size_max) = (read_by_bob(), 100 * 256);
        let base_size = recents.size();
        let summary = Summary { last_seq: 9, own_seq: 1, ..Summary::default() };
        let view = ChannelView { has_user_views: true, ..ChannelView::default() };
        let reader = |number: usize| Name::from(number.to_string());
        for reader in (0..1_050).map(reader) {
            let version = recents.version(&channel());
            recents.insert_summary(&query(0, 1, 0), version, &reader, &view, &summary);
            recents.insert_access(&channel(), version, &reader, false);
            recents.limit_readers(&channel(), size_max);
            assert!(recents.size() <= base_size + size_max);
        }
        let is_known = |number| recents.is_unreadable(&channel(), &reader(number)).is_some();
        assert!((1_020..1_050).all(is_known) && !(0..900).any(is_known));
        recents.shrink(0, false);
        recents.shrink(0, false);
        assert_eq!(recents.size(), 0);
    }
}

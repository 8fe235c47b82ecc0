//! A store with one channel, in which a message's ID defaults to its seq.

use std::{
    cell::Cell,
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use bytes::Bytes;

use super::*;
use crate::model::{
    channel_info::List,
    id::RaftGroupId,
    stream::{StreamHead, StreamView},
};

pub(super) const START_MS: i64 = 1_800_000_000_000;
pub(super) const WINDOW_MS: i64 = 900_000;
pub(super) const DONE: ChangeResult = Ok(Changed::Done);
pub(super) const UNLIMITED: Policy = Policy { max_age: 0, max_count: 0 };

#[derive(Clone, Default)]
pub(super) struct Fixture {
    pub(super) channel: Option<ChannelId>,
    pub(super) state: HistoryState,
    pub(super) messages: BTreeMap<u64, SharedMessage>,
    /// Deleted rows stay as `None`, like the tombstones of an LSM tree.
    pub(super) extras: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// They are also on the allow and deny lists.
    pub(super) members: Vec<Name>,
    /// The anchor, and whether the stream is closed.
    pub(super) streams: BTreeMap<Name, (i64, bool)>,
    /// The sender, and the time of the first event.
    pub(super) stream_origins: BTreeMap<Name, (Name, i64)>,
    /// Channels that scans list after the first. They all share its rows.
    pub(super) aliases: Vec<ChannelId>,
    pub(super) oldest_webhook_ms: Option<i64>,
    pub(super) elapsed_ms: i64,
    /// How far the leader's clock is ahead of the majority's.
    pub(super) skew_ms: i64,
    pub(super) events: Vec<ChangeEvent>,
    /// Rows and tombstones that iterators have passed.
    pub(super) scanned: Cell<usize>,
    pub(super) sent: BTreeMap<Name, u64>,
    pub(super) is_overdue: bool,
    /// Whether the upgrade from 0.5.0 is held.
    pub(super) has_previous_format: bool,
}

impl Store for Fixture {
    fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    fn state(&self, _: &ChannelId) -> StoreResult<HistoryState> {
        Ok(self.state)
    }

    fn last_seq(&self, _: &ChannelId) -> StoreResult<u64> {
        Ok(self.messages.keys().next_back().copied().unwrap_or(self.state.floor))
    }

    fn messages(&self, _: &ChannelId, seqs: RangeInclusive<u64>) -> StoreIter<'_, SharedMessage> {
        let rows = self.messages.range(seqs).inspect(|_| self.scanned.update(|n| n + 1));
        Box::new(rows.map(|(_, message)| Ok(message.clone())))
    }

    fn find(&self, _: &ChannelId, ids: &[i64]) -> StoreResult<Vec<Option<SharedMessage>>> {
        let search = |id: &i64| self.messages.values().find(|message| message.id == *id);
        let find = |id: &i64| self.messages.get(&id.cast_unsigned()).or_else(|| search(id));
        Ok(ids.iter().map(|id| find(id).cloned()).collect())
    }

    fn copies(&self, _: &ChannelId, id: i64, count_max: usize) -> StoreResult<Vec<SharedMessage>> {
        Ok(self.messages.values().filter(|m| m.id == id).take(count_max).cloned().collect())
    }

    fn extra(&self, _: &ChannelId, key: &[u8]) -> StoreResult<Option<Bytes>> {
        Ok(self.extras.get(key).cloned().flatten())
    }

    fn extras(&self, _: &ChannelId, from: &[u8], to: &[u8]) -> StoreIter<'_, (Bytes, Bytes)> {
        let rows = self.extras.range(from.to_vec()..to.to_vec());
        let rows = rows.inspect(|_| self.scanned.update(|n| n + 1));
        Box::new(rows.filter_map(|(key, value)| Some(Ok((key.clone().into(), value.clone()?)))))
    }

    fn list(&self, _: &ChannelId, list: List, after: &str) -> StoreIter<'_, Name> {
        let members = self.members.iter().filter(|uid| list == List::Members && ***uid > *after);
        Box::new(Vec::from_iter(members.cloned()).into_iter().map(Ok))
    }

    fn listed_since(&self, _: &ChannelId, list: List, uid: &str) -> StoreResult<Option<i64>> {
        Ok((list != List::Recipients && self.members.contains(&uid.into())).then_some(0))
    }

    fn last_sent(&self, _: &ChannelId, uid: &str) -> StoreResult<u64> {
        Ok(self.sent.get(uid).copied().unwrap_or(0))
    }

    fn stream_head(&self, _: &ChannelId, number: &Name) -> StoreResult<Option<StreamHead>> {
        Ok(self.streams.get(number).map(|&(message_id, is_closed)| {
            let (from, claimed_ms) = self.stream_origins[number].clone();
            let size = if is_closed { StreamHead::REMOVED } else { 0 };
            StreamHead { from, message_id, size, claimed_ms, ..StreamHead::default() }
        }))
    }

    fn stream_view(&self, _: &ChannelId, _: &Name) -> StoreResult<StreamView> {
        Ok(StreamView::default())
    }

    fn is_stream_finished(&self, _: &ChannelId, _: &Name) -> StoreResult<bool> {
        Ok(false)
    }

    fn next_stream(
        &self,
        _: &ChannelId,
        after: Option<&Name>,
    ) -> StoreResult<Option<(Name, StreamHead)>> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let Some((name, _)) = self.streams.range::<Name, _>(range).next() else { return Ok(None) };
        self.scanned.update(|n| n + 1);
        Ok(self.stream_head(&self.id(), name)?.map(|head| (name.clone(), head)))
    }

    fn channels(
        &self,
        set: ChannelSet,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> StoreResult<Vec<ChannelId>> {
        let is_listed =
            set != ChannelSet::Changed || self.state.counter > 0 || !self.extras.is_empty();
        let all = [self.id()].into_iter().chain(self.aliases.iter().cloned());
        Ok(all.filter(|channel| is_listed && Some(channel) > after).take(count_max).collect())
    }

    fn oldest_webhook_ms(&self) -> StoreResult<Option<i64>> {
        Ok(self.oldest_webhook_ms)
    }
}

/// Defines a method that reads a feed to its end and advances the cursor.
macro_rules! sync {
    ($name:ident, $variant:ident, $item:ty) => {
        pub(super) fn $name(&self, reader: &str, cursor: &mut u64, limit: u32) -> Vec<$item> {
            let mut items = Vec::new();
            loop {
                let feed =
                    Feed { channel: self.id(), reader: reader.into(), after: *cursor, limit };
                let Ok(Page::$variant(page)) = self.query(&Query::$variant(feed)) else { panic!() };
                assert!(page.items.len() <= limit.min(FEED_LIMIT_MAX) as usize);
                assert!(page.next > *cursor || !page.has_more);
                *cursor = page.next;
                items.extend(page.items);
                if !page.has_more {
                    return items;
                }
            }
        }
    };
}

impl Fixture {
    sync!(sync_updates, Updates, RevisedMessage);
    sync!(sync_extras, Extras, ExtraItem);
    sync!(sync_reactions, Reactions, ReactionItem);
    sync!(sync_pins, Pins, PinItem);

    /// A channel with messages from "a".
    pub(super) fn with(count: u64, customize: impl Fn(&mut Message)) -> Self {
        let mut fixture = Self::default();
        (0..count).for_each(|_| fixture.send(&customize));
        fixture
    }

    pub(super) fn id(&self) -> ChannelId {
        self.channel.clone().unwrap_or_else(|| ChannelId::new("g", 2))
    }

    pub(super) fn time(&self) -> ChangeTime {
        let quorum_ms = START_MS + self.elapsed_ms;
        ChangeTime { now_ms: quorum_ms + self.skew_ms, quorum_ms }
    }

    pub(super) fn send(&mut self, customize: impl FnOnce(&mut Message)) {
        let seq = self.last_seq(&self.id()).unwrap() + 1;
        let (id, timestamp) = (seq.cast_signed(), self.time().now_ms / 1000);
        let mut message =
            Message { id, seq, timestamp, payload: "sent".into(), ..Message::example() };
        customize(&mut message);
        self.extras.extend(expiry_row(&message).map(|(key, value)| (key.into(), Some(value))));
        if message.is_stream() {
            self.streams.insert(message.client_msg_no.clone(), (id, false));
            self.stream_origins.insert(message.client_msg_no.clone(), (message.from.clone(), 0));
        }
        self.sent.insert(message.from.clone(), seq);
        self.messages.insert(seq, Arc::new(message));
    }

    pub(super) fn plan(&self, changes: &[(&str, Operation)]) -> StoreResult<Plan> {
        let changes = changes.iter().cloned().map(|(actor, operation)| Change {
            channel: self.id(),
            actor: actor.into(),
            notify: false,
            operation,
        });
        let (changes, retry_window_ms) = (changes.collect(), WINDOW_MS.cast_unsigned());
        plan(
            self,
            &ChangeBatch {
                channel: self.id(),
                changes,
                client_rules: Vec::new(),
                time: self.time(),
                retry_window_ms,
                counter_base: 0,
                allows_receipts: false,
                creates_reaction_counts: !self.has_previous_format,
            },
        )
    }

    pub(super) fn run_all(&mut self, changes: &[(&str, Operation)]) -> Vec<ChangeResult> {
        let mut results = Vec::new();
        while results.len() < changes.len() {
            let plan = self.plan(&changes[results.len()..]).unwrap();
            assert!(!plan.results.is_empty());
            if let Some(patch) = plan.patch {
                assert!(plan.results.iter().any(Result::is_ok), "a rejected change wrote rows");
                self.apply(patch);
            }
            results.extend(plan.results);
        }
        results
    }

    fn apply(&mut self, patch: Patch) {
        let (old, new) = (self.state, patch.state);
        assert!(patch.size() < 4 << 20 && patch.extras.len() < 3 * PATCH_ROWS_FULL);
        assert!(patch.closed_streams.len() + patch.deleted_streams.len() <= 2 * PATCH_STREAMS_FULL);
        assert!(patch.expected_counter == old.counter && new.counter > old.counter);
        assert!(new.floor >= old.floor && new.swept <= new.floor);
        assert!(new.swept - old.swept <= 2 * SWEEP_MESSAGES_MAX);
        self.state = new;
        self.messages = self.messages.split_off(&(new.swept + 1));
        for message in patch.messages {
            assert!(self.messages.insert(message.seq(), Arc::new(message.into())).is_some());
        }
        self.extras.extend(patch.extras.into_iter().map(|(key, value)| (key.into(), value)));
        for (client_msg_no, _) in patch.closed_streams {
            self.streams.get_mut(&client_msg_no).unwrap().1 = true;
        }
        for (client_msg_no, anchor) in patch.deleted_streams {
            assert_eq!(self.streams.remove(&client_msg_no).unwrap().0, anchor);
        }
        self.events.extend(patch.events);
    }

    pub(super) fn run(&mut self, actor: &str, operation: Operation) -> ChangeResult {
        self.run_all(&[(actor, operation)]).remove(0)
    }

    pub(super) fn query(&self, asked: &Query) -> Result<Page, ChangeError> {
        query(self, asked, self.time()).unwrap()
    }

    pub(super) fn due(&self, cluster: Policy) -> Vec<Due> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = self.query(&Query::Due { scan: scan(after), cluster });
            let Ok(Page::Due { channels, next }) = page else { panic!() };
            assert!(channels.len() <= SCAN_CHANNELS_MAX);
            all.extend(channels);
            after = next;
            if after.is_none() {
                return all;
            }
        }
    }

    /// Repeats a step until it is done.
    fn finish(&mut self, actor: &str, step: impl Fn(u64) -> Operation) {
        let (mut after, event_count) = (0, self.events.len());
        while let Changed::Step { next: Some(next) } = self.run(actor, step(after)).unwrap() {
            after = next;
        }
        assert_eq!(self.events.len(), event_count);
    }

    /// One pass of the retention job.
    pub(super) fn maintain(&mut self, cluster: Policy) {
        for Due { through, .. } in self.due(cluster) {
            self.finish("", |_| Operation::Maintain { cluster, through });
        }
    }

    pub(super) fn erase(&mut self, uid: &str, keep_messages: bool) {
        self.finish(uid, |after| Operation::Erase { keep_messages, after });
    }

    /// The first byte of each extra row's key.
    pub(super) fn tags(&self) -> String {
        let rows = self.extras.iter().filter(|(_, value)| value.is_some());
        rows.map(|(key, _)| char::from(key[0])).collect()
    }

    /// Trims everything, and checks that only the head, users' positions and removed pins remain.
    pub(super) fn assert_sweeps_clean(&mut self) {
        self.run("", trim(u64::MAX)).unwrap();
        self.maintain(UNLIMITED);
        assert_eq!(self.sync_pins("nobody", &mut 0, 200), []);
        let pins = self.tags().matches('P').count();
        assert_eq!(self.tags().replace(['C', 's', 'u'], ""), "M".repeat(pins) + &"P".repeat(pins));
        assert!(self.messages.is_empty() && self.streams.is_empty());
        assert_eq!(self.due(UNLIMITED), []);
    }
}

pub(super) fn scan(after: Option<ChannelId>) -> ChannelScan {
    ChannelScan { raft_group: RaftGroupId(0), after }
}

pub(super) fn edit(id: i64, text: &str, request_id: &str, expected_version: u64) -> Operation {
    let (payload, request_id) = (text.to_owned().into(), request_id.into());
    Operation::Edit { id, payload, request_id, expected_version }
}

pub(super) fn revoke(ids: impl IntoIterator<Item = i64>) -> Operation {
    Operation::Revoke { ids: ids.into_iter().collect() }
}

pub(super) fn hide(ids: impl IntoIterator<Item = i64>) -> Operation {
    Operation::Delete { ids: ids.into_iter().collect(), for_all: false }
}

pub(super) fn react(id: i64, emoji: &str) -> Operation {
    Operation::React { id, emoji: emoji.into() }
}

pub(super) fn pin(id: i64) -> Operation {
    Operation::Pin { id, is_pinned: true }
}

pub(super) fn mark_read(id: i64) -> Operation {
    Operation::MarkRead { ids: vec![id] }
}

pub(super) fn trim(through: u64) -> Operation {
    Operation::Trim { through, dry_run: false }
}

pub(super) fn expire_in(message: &mut Message, seconds: u32) {
    message.flags |= flag::EXPIRES;
    message.expire = seconds;
}

pub(super) fn make_stream(message: &mut Message) {
    message.setting |= setting::STREAM;
    message.client_msg_no = message.seq.to_string().into();
}

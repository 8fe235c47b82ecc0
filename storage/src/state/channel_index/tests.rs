//! Compares the answers of the index with the scans of the in-memory store. The tests drive the
//! store directly, so they choose every commit, step and restart.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::sync::Arc;

use jindou_core::{
    history::{Candidates, Triggers, expiry_row},
    model::{
        change::{
            Change, ChangeBatch, ChangeTime, ChannelScan, Operation, Page, Patch, Policy, Query,
        },
        channel_info::List,
        id::{ChannelId, LogId, Name, ShardId},
        message::{Message, flag},
        row::{Persist, Read, Row, Rows, SummaryQuery},
        scan::{MessageFilter, Scan, ScanQuery, ScanRows},
        stream::{StreamHead, StreamKey, StreamPart},
    },
};

use super::*;
use crate::{
    MemoryState, Outcome, StateStorage as _, completions,
    disk::fatal_error::FatalAlarm,
    scan::{RowSource as _, Selection},
    state::{
        pending::{Pending, PreparedRows},
        snapshot::install::Installs,
        store::StateStore,
    },
    tests::small_dir,
    wait,
};

const GROUP: RaftGroupId = RaftGroupId(5);
const START: i64 = 1_700_000_000;
const USER_COUNT: u64 = 6;

struct World {
    store: Option<StateStore>,
    oracle: MemoryState,
    options: StateOptions,
    /// Unix seconds.
    now: i64,
    index: u64,
    rng: u64,
    _dir: tempfile::TempDir,
}

impl World {
    fn new(seed: u64) -> Self {
        let dir = small_dir();
        let options = StateOptions {
            // Odd seeds overflow the caches.
            index_buffer_max: if seed.is_multiple_of(2) { 1_000 } else { 3 },
            ..StateOptions::new(dir.path().join("state"), dir.path().join("install"))
        };
        let oracle = MemoryState::new();
        let mut world =
            Self { store: None, oracle, options, now: START, index: 0, rng: seed, _dir: dir };
        world.restart();
        world
    }

    fn below(&mut self, count: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng >> 33) % count
    }

    fn user(&mut self) -> Name {
        format!("user{}", self.below(USER_COUNT)).into()
    }

    fn policy(&mut self) -> Policy {
        Policy {
            max_age: self.below(2) * self.below(600),
            max_count: self.below(2) * self.below(6),
        }
    }

    fn store(&mut self) -> &mut StateStore {
        self.store.as_mut().unwrap()
    }

    fn reader(&self) -> Reader {
        let store = self.store.as_ref().unwrap();
        Reader::new(store.snapshot(), store.tables().clone(), FatalAlarm::panicking())
    }

    fn restart(&mut self) {
        if let Some(mut store) = self.store.take() {
            store.sync().unwrap();
        }
        self.store = Some(StateStore::open(&self.options, FatalAlarm::panicking()).unwrap());
    }

    /// Replaces the rows with a snapshot of themselves, which discards the index.
    fn reinstall(&mut self) {
        let outcome = wait(|done| self.oracle.snapshot(GROUP, done));
        let Ok(Outcome::Snapshot(mut snapshot)) = outcome else { panic!("{outcome:?}") };
        let store = self.store.as_mut().unwrap();
        let mut installs = Installs::open(&self.options.install_path, store).unwrap();
        installs.begin(GROUP).unwrap();
        while let Ok(Outcome::Chunk(Some(chunk))) = wait(|done| snapshot.next(done)) {
            installs.chunk(GROUP, &chunk).unwrap();
        }
        installs.end(GROUP).unwrap();
        while installs.step(store).unwrap().is_none() {}
    }

    fn step(&mut self) {
        let (reader, later) = (self.reader(), Instant::now() + self.options.idle_timeout);
        let update = self.store().channel_index.step(&reader, later);
        self.store().commit_update(update).unwrap();
    }

    fn settle(&mut self) {
        while self.store().channel_index.step_at().is_some() {
            self.step();
        }
    }

    fn commit(&mut self, rows: Vec<Row>) {
        self.index += 1;
        let applied = LogId { term: 1, node: 1, index: self.index };
        let persist = Persist { raft_group: GROUP, applied, time_ms: 0, rows };
        self.oracle.persist(persist.clone(), &completions(ShardId(0), Arc::new(|| {})).0);
        let mut pending = Pending::default();
        pending.add(PreparedRows::new(persist)).unwrap();
        self.store().commit(pending).unwrap();
    }

    fn expected(&self, read: Read) -> Rows {
        match wait(|done| self.oracle.read(GROUP, read, done)).unwrap() {
            Outcome::Rows(rows) => rows,
            other => panic!("{other:?}"),
        }
    }

    fn last_message(&self, channel: &ChannelId) -> Option<Arc<Message>> {
        let channel = channel.clone();
        let read =
            Read::Messages { channel, first: 0, last: u64::MAX, count_max: 1, from_start: false };
        let Rows::Messages(mut messages) = self.expected(read) else { panic!() };
        messages.pop()
    }

    fn time(&self) -> ChangeTime {
        ChangeTime { now_ms: self.now * 1000, quorum_ms: self.now * 1000 }
    }

    /// IDs are up to three seconds out of order.
    fn send(&mut self, channel: &ChannelId, from: Name, expire: u32) {
        let Rows::Channel(rows) = self.expected(Read::Channel(channel.clone())) else { panic!() };
        let (seq, sent_at) = (rows.last_seq + 1, self.now - self.below(4).cast_signed());
        let message = Message {
            from: from.clone(),
            expire,
            flags: if expire > 0 { flag::EXPIRES } else { 0 },
            ..Message::clone(&Message::outline(
                channel,
                seq,
                (sent_at << 32) + self.index.cast_signed(),
                self.now,
            ))
        };
        let timer = expiry_row(&message).map(|(key, value)| Row::Extra {
            channel: channel.clone(),
            key,
            value: Some(value),
        });
        let sent = Row::Sent { channel: channel.clone(), uid: from, seq };
        self.commit([Row::Message(message.into()), sent].into_iter().chain(timer).collect());
    }

    fn change(&mut self, channel: &ChannelId, actor: Name, operation: Operation) {
        let change = Change { channel: channel.clone(), actor, notify: false, operation };
        let (changes, time) = (vec![change], self.time());
        let batch = ChangeBatch {
            channel: channel.clone(),
            changes,
            client_rules: Vec::new(),
            time,
            retry_window_ms: 90_000,
            counter_base: 0,
            allows_receipts: false,
            creates_reaction_counts: true,
        };
        let Rows::Plan(plan) = self.expected(Read::Plan(batch.into())) else { panic!() };
        let Some(Patch { channel, state, extras, deleted_streams, .. }) = plan.patch else {
            return;
        };
        let mut rows = vec![
            Row::HistoryState { channel: channel.clone(), state },
            Row::DeleteMessages { channel: channel.clone(), after: 0, through: state.swept },
        ];
        let extra = |(key, value)| Row::Extra { channel: channel.clone(), key, value };
        rows.extend(extras.into_iter().map(extra));
        let stream = |(number, _)| Row::DeleteStream(StreamKey::new(channel.clone(), number));
        rows.extend(deleted_streams.into_iter().map(stream));
        self.commit(rows);
    }

    fn random_change(&mut self, channel: &ChannelId) {
        let (id, seq) = self.last_message(channel).map_or((0, 1), |last| (last.id, last.seq));
        let operation = match self.below(10) {
            0 => Operation::React { id, emoji: "+".into() },
            1 => Operation::Delete { ids: vec![id], for_all: false },
            2 => Operation::Clear { through: seq },
            3 => Operation::Trim { through: 1 + self.below(seq), dry_run: false },
            4 => Operation::SetPolicy((self.below(3) > 0).then(|| self.policy())),
            5 => Operation::Erase { keep_messages: false, after: 0 },
            _ => Operation::Maintain { cluster: self.policy(), through: u64::MAX },
        };
        let actor = self.user();
        self.change(channel, actor, operation);
    }

    fn random_write(&mut self, channel: &ChannelId) {
        let uid = self.user();
        match self.below(12) {
            0..4 => self.send(channel, uid, 0),
            4 => {
                let expire = u32::try_from(1 + self.below(300)).unwrap();
                self.send(channel, uid, expire);
            }
            5 | 6 => {
                let list = if self.below(2) == 0 { List::Members } else { List::Recipients };
                let added_ms = (self.below(2) == 0).then_some(1);
                self.commit(vec![Row::ListItem { channel: channel.clone(), list, uid, added_ms }]);
            }
            7 => {
                // Many streams are walked instead.
                let count = if self.below(8) == 0 { 40 } else { 1 };
                let head =
                    StreamHead { from: uid, claimed_ms: self.now * 1000, ..Default::default() };
                let stream = |n| Row::Stream {
                    stream: StreamKey::new(
                        channel.clone(),
                        Name::from(format!("{}-{n}", self.index)),
                    ),
                    part: StreamPart::Head(head.clone()),
                };
                self.commit((0..count).map(stream).collect());
            }
            _ => self.random_change(channel),
        }
    }

    fn check_query(&self, query: Query) {
        let read = Read::Query(query.into(), self.time());
        let items = |rows| match rows {
            Rows::Page(page) => match *page {
                Ok(page @ (Page::Due { next: None, .. } | Page::Traces { next: None, .. })) => page,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let found = items(self.reader().execute(GROUP, &read));
        assert_eq!(found, items(self.expected(read.clone())), "{read:?} at {}", self.index);
    }

    fn check(&mut self, channels: &[ChannelId]) {
        let after = channels.get(usize::try_from(self.below(64)).unwrap()).cloned();
        let scan = ChannelScan { raft_group: GROUP, after };
        let (cluster, uids) = (self.policy(), vec![self.user()]);
        self.check_query(Query::Due { scan: scan.clone(), cluster });
        self.check_query(Query::Traces { scan: scan.clone(), uids: uids.clone() });

        let offset = (self.now - self.below(200).cast_signed()) << 32;
        let (above, below, newest_first) = match self.below(3) {
            0 => (i64::MIN, i64::MAX, true),
            1 => (i64::MIN, offset, true),
            _ => (offset, i64::MAX, false),
        };
        let from = uids.into_iter().next().filter(|_| self.below(4) == 0);
        let filter = MessageFilter { from, ..MessageFilter::default() };
        let done = if newest_first { 0 } else { u64::MAX };
        let cursor = |channel| crate::keyspace::message::key(GROUP, &channel, done).unwrap().into();
        let scan = Scan {
            raft_group: GROUP,
            query: ScanQuery::Messages { above, below, newest_first, filter },
            after: scan.after.map(cursor),
            count_max: usize::try_from(1 + self.below(4)).unwrap(),
        };
        let ids = |rows| match rows {
            Rows::Scanned(page) => match (page.rows, page.next) {
                (ScanRows::Messages(found), None) => Vec::from_iter(found.iter().map(|m| m.id)),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let (reader, read) = (self.reader(), Read::Scan(scan.into()));
        assert_eq!(ids(reader.execute(GROUP, &read)), ids(self.expected(read.clone())), "{read:?}");

        let is_settled = self.store().channel_index.step_at().is_none();
        for channel in channels {
            let head = reader.head(GROUP, channel).unwrap().map(|h| (h.seq, h.id, h.timestamp));
            if head.is_some() || is_settled {
                assert_eq!(head, self.last_message(channel).map(|m| (m.seq, m.id, m.timestamp)));
            }
        }
    }

    /// Reads every channel's summary as a client that is up to date, behind or new.
    fn check_summaries(&mut self, channels: &[ChannelId]) {
        let uid = self.user();
        let query = |channel: &ChannelId| {
            let last_seq = self.last_message(channel).map_or(0, |last| last.seq);
            let [after, read_to] = [3, 4].map(|lag| last_seq.saturating_sub(self.below(lag)));
            SummaryQuery {
                channel: channel.clone(),
                after: if self.below(4) == 0 { 0 } else { after },
                count_max: usize::try_from(self.below(3)).unwrap(),
                read_to: if self.below(2) == 0 { SummaryQuery::METADATA_ONLY } else { read_to },
            }
        };
        let items = channels.iter().map(query).collect();
        let read = Box::new(Read::Summaries { uid: uid.clone(), items });
        let read = Read::Viewed { reader: uid, read };
        let (found, expected) = (self.reader().execute(GROUP, &read), self.expected(read.clone()));
        assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{read:?}");
    }

    fn select(&self, selection: Selection<'_>) -> Option<Vec<ChannelId>> {
        self.reader().select(GROUP, selection, None, usize::MAX).unwrap()
    }

    fn index_keys(&self) -> Vec<Vec<u8>> {
        let store = self.store.as_ref().unwrap();
        let rows = store.snapshot().prefix(&store.tables().channel_index, GROUP.0.to_be_bytes());
        rows.map(|row| row.key().unwrap().to_vec()).collect()
    }
}

fn channel(number: u32) -> ChannelId {
    ChannelId::new(format!("g{number}"), 2)
}

/// Two channels that share a bucket.
fn colliding_channels() -> [ChannelId; 2] {
    let digest = |n| rows::short_digest(GROUP, &rows::encode_channel(&channel(n)).unwrap());
    let mut seen = Map::default();
    (100..).find_map(|n| Some([seen.insert(digest(n), n)?, n])).unwrap().map(channel)
}

#[test]
fn indexed_answers_match_scans() {
    let channels: Vec<_> = (0..10).map(channel).chain(colliding_channels()).collect();
    let count = std::env::var("JINDOU_CASES").map_or(2, |count| count.parse().unwrap());
    for seed in 0..count {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for round in 1..=400 {
            world.now += world.below(5).cast_signed();
            let channel = &channels[usize::try_from(world.below(12)).unwrap()];
            world.random_write(channel);
            match world.below(60) {
                _ if round % 170 == 0 => world.restart(),
                0 => world.reinstall(),
                1..25 => world.step(),
                25..30 => world.settle(),
                _ => {}
            }
            world.check(&channels);
            world.check_summaries(&channels);
        }
    }
}

#[test]
fn queries_select_only_the_channels_that_they_need() {
    let mut world = World::new(0);
    for number in 0..100 {
        world.now += 10;
        world.send(&channel(number), format!("user{number}").into(), 0);
    }
    world.send(&channel(7), "user7".into(), 0);
    let check = |world: &World| {
        let due = |limits| world.select(Selection::History(Candidates::Due(Triggers(limits))));
        let oldest = u32::try_from(START + 21).unwrap();
        assert_eq!(due([Some(u32::MAX), Some(oldest), None, None]).unwrap(), [0, 1].map(channel));
        assert_eq!(due([None, None, None, Some(u32::MAX - 2)]).unwrap(), [channel(7)]);
        let traces = world.select(Selection::History(Candidates::TracesOf(&["user9".into()])));
        assert_eq!(traces.unwrap(), [channel(9)]);
        let newest = world.select(Selection::Newest { above: 0, below: i64::MAX, count: 3 });
        assert_eq!(newest.unwrap(), [7, 98, 99].map(channel));
    };
    world.settle();
    check(&world);
    let keys = world.index_keys();

    // The backfill builds the same rows, across restarts.
    world.reinstall();
    for _ in 0..2 {
        world.step();
        world.restart();
        assert_eq!(world.select(Selection::History(Candidates::TracesOf(&[]))), None);
    }
    world.settle();
    check(&world);
    assert_eq!(world.index_keys(), keys);
}

#[test]
fn user_who_never_sent_is_traced_to_the_channels_that_name_them() {
    let mut world = World::new(0);
    let named = [("ann@bob", 1), ("ann@bob____cmd", 1), ("bob|shop", 3), ("bob", 10)];
    let named = named.map(|(id, kind)| ChannelId::new(id, kind));
    for channel in named.iter().chain(&[ChannelId::new("ann@cat", 1), ChannelId::new("bob", 2)]) {
        world.send(channel, "ann".into(), 0);
    }
    let backfill = |world: &mut World| {
        world.reinstall();
        world.settle();
    };
    for prepare in [World::restart, World::settle, backfill] {
        prepare(&mut world);
        let traces = world.select(Selection::History(Candidates::TracesOf(&["bob".into()])));
        assert_eq!(traces.unwrap(), named);
    }
}

#[test]
fn bars_and_claims_are_found_through_the_index() {
    let (mut world, room) = (World::new(0), ChannelId::new("room", 9));
    let value = Some([(START * 1000).to_be_bytes(), [0; 8]].concat().into());
    let head = StreamHead { from: "bot".into(), claimed_ms: 1, ..StreamHead::default() };
    world.commit(vec![
        Row::Extra { channel: room, key: "oann".into(), value },
        Row::Stream { stream: StreamKey::claim("c"), part: StreamPart::Head(head) },
    ]);
    world.settle();
    let page = |world: &World, query: Query| match world
        .reader()
        .execute(GROUP, &Read::Query(query.into(), world.time()))
    {
        Rows::Page(page) => page.unwrap(),
        other => panic!("{other:?}"),
    };
    let (scan, uids) = (ChannelScan { raft_group: GROUP, after: None }, vec!["ann".into()]);
    let traces = page(&world, Query::Traces { scan: scan.clone(), uids });
    assert!(matches!(traces, Page::Traces { traces, .. } if traces.len() == 1));
    for (uid, count) in [("ann", 0), ("bot", 1)] {
        let query = Query::Claims { raft_group: GROUP, uids: vec![uid.into()], after: None };
        assert!(
            matches!(page(&world, query), Page::Claims { claims, .. } if claims.len() == count)
        );
    }
    for (now, count) in [(START + 59, 0), (START + 60, 1)] {
        world.now = now;
        let due = page(&world, Query::Due { scan: scan.clone(), cluster: Policy::default() });
        assert!(matches!(due, Page::Due { channels, .. } if channels.len() == count));
    }
}

#[test]
fn backfill_is_counted_and_waits_for_the_configured_space() {
    let mut world = World::new(0);
    let backfill = world.options.backfill.clone();
    world.send(&channel(1), "ann".into(), 0);
    world.settle();
    assert_eq!(backfill.raft_group_count(), 0);

    world.reinstall();
    for (free_min, is_paused) in [(u64::MAX, true), (1, false)] {
        backfill.set_free_min(free_min);
        world.restart();
        world.step();
        assert_eq!(world.store().channel_index.is_short_of_space, is_paused);
        assert_eq!(backfill.raft_group_count(), 1);
    }
    world.settle();
    assert_eq!(backfill.raft_group_count(), 0);
}

#[test]
fn sort_keys_need_only_the_head() {
    let mut world = World::new(0);
    world.send(&channel(1), "ann".into(), 0);
    world.settle();
    let last = world.last_message(&channel(1)).unwrap();
    let key = crate::keyspace::message::key(GROUP, &channel(1), 1).unwrap();
    let messages = world.store().tables().get(Table::Message).clone();
    world.store().remove(&messages, vec![key.into()]).unwrap();
    let read_to = SummaryQuery::METADATA_ONLY;
    let query = |after| SummaryQuery { channel: channel(1), after, count_max: 1, read_to };
    let read = Read::Summaries { uid: "bob".into(), items: vec![query(0), query(1)] };
    let Rows::Summaries(found) = world.reader().execute(GROUP, &read) else { panic!() };
    let found: Vec<_> = found.into_iter().map(|one| (one.last_seq, one.recents)).collect();
    let outline = Message::outline(&channel(1), 1, last.id, last.timestamp);
    assert_eq!(found, [(1, vec![outline]), (1, Vec::new())]);
}

#[test]
fn busy_channel_writes_no_index_rows() {
    let mut world = World::new(0);
    let seqno = |world: &mut World| {
        fjall::AbstractTree::get_highest_seqno(&world.store().tables().channel_index.tree)
    };
    world.send(&channel(1), "ann".into(), 0);
    let first = seqno(&mut world);
    world.send(&channel(1), "ann".into(), 0);
    assert_eq!(seqno(&mut world), first);
    let heads = [(); 2].map(|()| {
        world.step();
        world.reader().head(GROUP, &channel(1)).unwrap().map(|head| head.seq)
    });
    assert_eq!(heads, [None, Some(2)]);
}

#[test]
fn rows_are_deleted_with_their_sources() {
    let mut world = World::new(0);
    let item = |added_ms| Row::ListItem {
        channel: channel(1),
        list: List::Allow,
        uid: "ann".into(),
        added_ms,
    };
    world.commit(vec![item(Some(1))]);
    world.settle();
    world.commit(vec![item(None)]);
    world.commit(vec![item(None)]);
    world.store().channel_index.force_refresh();
    world.step();
    assert_eq!(world.index_keys(), [Status::key(GROUP)]);

    // Retention leaves the status, the bucket and the sender's trace.
    let cluster = Policy { max_age: 1, max_count: 0 };
    for _ in 0..3 {
        world.send(&channel(1), "ann".into(), 0);
        world.settle();
        world.now += 10;
        world.change(&channel(1), "".into(), Operation::Maintain { cluster, through: u64::MAX });
        world.settle();
        assert_eq!(world.index_keys().len(), 3);
    }
}

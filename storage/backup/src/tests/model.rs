//! A cluster that keeps its whole history. It applies entries during every request, and between the
//! groups of one reading of positions.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Condvar, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    ClusterInfo, Dependency, Entry, Record, Sink, SinkError, Snapshot, Source, SourceError, Time,
    Trust, cut::Cut, records,
};

pub(super) const GROUPS: u16 = 4;

/// Every entry writes its index to this key.
const APPLIED: &[u8] = b"applied";

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn apply(rows: &mut Rows, encoded: &[u8]) {
    for Record { key, value } in records(encoded).map(Result::unwrap) {
        match value {
            Some(value) => rows.insert(key.into(), value.into()),
            None => rows.remove(key),
        };
    }
}

#[derive(Clone)]
pub(super) struct Logged {
    applied_ms: u64,
    /// From a correct clock, which is up to 30 ms ahead.
    time_ms: u64,
    /// The error of the leader's clock.
    skew_ms: i64,
    /// With the entry that satisfies it, which the code under test has to work out.
    dependency: Option<(Dependency, (u16, u64))>,
    records: Vec<u8>,
}

/// The outbox rows of one source for one target.
#[derive(Clone, Default)]
struct Outbox {
    unsent: VecDeque<u64>,
    /// With the index of the target's entry.
    received: VecDeque<(u64, u64)>,
}

#[derive(Clone)]
pub(super) struct State {
    rng: u64,
    /// The true time.
    pub(super) clock_ms: u64,
    /// By group, the error in the times of new entries.
    pub(super) leader_skew_ms: [i64; GROUPS as usize],
    /// The error and trust of the time that the coordinator reads.
    pub(super) coordinator_skew_ms: i64,
    pub(super) trust: Trust,
    pub(super) cluster: ClusterInfo,
    logs: Vec<Vec<Logged>>,
    outboxes: BTreeMap<(u16, u16), Outbox>,
    /// Entries up to here have left all rings.
    pub(super) discarded: Cut,
    /// Entries up to here have been returned by `feed`.
    pub(super) served: Cut,
    pub(super) is_idle: bool,
    /// The number of failed requests and gaps still to inject.
    pub(super) faults: u32,
    /// Fails every request.
    pub(super) outage: Option<SourceError>,
    /// Changes each non-empty page.
    pub(super) alter_snapshot: fn(&mut Vec<u8>),
    pub(super) alter_feed: fn(&mut Vec<u8>),
    pub(super) snapshots_opened: u16,
    pub(super) polls: u64,
}

impl State {
    pub(super) fn random(&mut self, limit: u64) -> u64 {
        self.rng = xxh3_64(&self.rng.to_be_bytes());
        self.rng % limit
    }

    fn random_group(&mut self) -> u16 {
        self.random(GROUPS.into()).try_into().unwrap()
    }

    /// Puts an incompressible value of `words` times 8 bytes, or deletes the key.
    pub(super) fn write(&mut self, group: u16, key: u64, words: Option<u64>) -> u64 {
        let value: Option<Vec<u8>> = words
            .map(|words| (0..words).flat_map(|_| self.random(u64::MAX).to_be_bytes()).collect());
        let mut encoded = Vec::new();
        // Keys are prefixes of each other, and one is empty.
        let key = if key == 0 { String::new() } else { key.to_string() };
        Record { key: key.as_bytes(), value: value.as_deref() }.encode(&mut encoded);
        self.append(group, encoded, None)
    }

    fn append(
        &mut self,
        group: u16,
        mut records: Vec<u8>,
        dependency: Option<(Dependency, (u16, u64))>,
    ) -> u64 {
        self.clock_ms += 1;
        let time_ms = self.clock_ms + self.random(30);
        let skew_ms = self.leader_skew_ms[usize::from(group)];
        let log = &mut self.logs[usize::from(group)];
        let index = log.len() as u64 + 1;
        Record { key: APPLIED, value: Some(&index.to_be_bytes()) }.encode(&mut records);
        log.push(Logged { applied_ms: self.clock_ms, time_ms, skew_ms, dependency, records });
        index
    }

    /// Writes a row, and then probably delivers and confirms the outbox of one pair of groups.
    fn step(&mut self) {
        let (source, target) = (self.random_group(), self.random_group());
        let mut outbox = self.outboxes.remove(&(source, target)).unwrap_or_default();
        let (key, words) = (self.random(60), self.random(16).checked_sub(4));
        outbox.unsent.push_back(self.write(source, key, words));
        while self.random(4) > 0
            && let Some(index) = outbox.unsent.pop_front()
        {
            let dependency = (Dependency::Received { source, index }, (source, index));
            outbox.received.push_back((index, self.append(target, Vec::new(), Some(dependency))));
        }
        while self.random(4) > 0
            && let Some((index, receipt)) = outbox.received.pop_front()
        {
            let dependency = (Dependency::Confirmed { target, index }, (target, receipt));
            self.append(source, Vec::new(), Some(dependency));
        }
        self.outboxes.insert((source, target), outbox);
    }

    pub(super) fn run(&mut self, steps: u64) {
        (0..steps).for_each(|_| self.step());
    }

    fn run_briefly(&mut self) {
        let steps = if self.is_idle { 0 } else { self.random(3) };
        self.run(steps);
    }

    /// Applies more entries, and empties all rings.
    pub(super) fn overflow(&mut self) {
        self.run(20);
        self.discarded = self.applied();
    }

    pub(super) fn applied(&self) -> Cut {
        self.applied_before(u64::MAX)
    }

    pub(super) fn applied_before(&self, time_ms: u64) -> Cut {
        let count = |log: &Vec<Logged>| log.partition_point(|entry| entry.applied_ms < time_ms);
        Cut(self.logs.iter().map(|log| count(log) as u64).collect())
    }

    fn log(&self, group: u16) -> impl Iterator<Item = (u64, &Logged)> {
        (1..).zip(&self.logs[usize::from(group)])
    }

    fn rows_at(&self, group: u16, index: u64) -> Rows {
        let mut rows = Rows::new();
        let log = self.log(group).take_while(|(next, _)| *next <= index);
        log.for_each(|(_, entry)| apply(&mut rows, &entry.records));
        rows
    }

    /// An entry of the cut that requires one outside it.
    fn violation(&self, cut: &Cut) -> Option<(u16, u64)> {
        (0..GROUPS).find_map(|group| {
            let (index, _) = self.log(group).find(|(_, entry)| {
                entry.dependency.is_some_and(|(_, (other, required))| required > cut.get(other))
            })?;
            (index <= cut.get(group)).then_some((group, index))
        })
    }

    /// The expected result of restoring to a time, by brute force.
    pub(super) fn cut_at(&self, base: &Cut, time_ms: u64) -> Cut {
        let limit = |group| {
            let is_included = |(index, entry): &(u64, &Logged)| {
                *index <= base.get(group) || entry.time_ms <= time_ms
            };
            self.log(group).take_while(is_included).count() as u64
        };
        let mut cut = Cut((0..GROUPS).map(limit).collect());
        while let Some((group, index)) = self.violation(&cut) {
            cut.set(group, index - 1);
        }
        cut
    }

    pub(super) fn check(&self, restored: &Restored) -> Cut {
        let cut = Cut((0..GROUPS).map(|group| restored.applied(group)).collect());
        for (group, rows) in (0..GROUPS).zip(&restored.groups) {
            assert!(*rows == self.rows_at(group, cut.get(group)), "group {group} of {cut:?}");
        }
        assert_eq!(self.violation(&cut), None, "{cut:?}");
        cut
    }
}

pub(super) struct Model {
    state: Mutex<State>,
    requested: Condvar,
}

impl Model {
    pub(super) fn new(seed: u64) -> Self {
        let mut state = State {
            rng: seed,
            // In the past, so that prune never takes a file in flight for a leftover.
            clock_ms: 1_500_000_000_000,
            leader_skew_ms: [0; GROUPS as usize],
            coordinator_skew_ms: 0,
            trust: Trust::Agreed,
            cluster: ClusterInfo {
                cluster_id: "first".into(),
                content_epoch: 0,
                raft_groups: GROUPS,
                slots: 64,
                record_version: 1,
                server_version: "1.0.0".into(),
                node_ids: Vec::new(),
            },
            logs: vec![Vec::new(); GROUPS.into()],
            outboxes: BTreeMap::new(),
            discarded: Cut(vec![0; GROUPS.into()]),
            served: Cut(vec![0; GROUPS.into()]),
            is_idle: false,
            faults: 0,
            outage: None,
            alter_snapshot: |_| (),
            alter_feed: |_| (),
            snapshots_opened: 0,
            polls: 0,
        };
        // Every third seed starts with empty groups.
        state.run(seed % 3 * 150);
        Self { state: Mutex::new(state), requested: Condvar::new() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Waits for another thread's requests.
    pub(super) fn wait_until(&self, is_done: impl Fn(&State) -> bool) {
        let limit = Duration::from_secs(120);
        let waited =
            self.requested.wait_timeout_while(self.state(), limit, |state| !is_done(state));
        assert!(!waited.unwrap().1.timed_out());
    }

    fn request(&self) -> Result<MutexGuard<'_, State>, SourceError> {
        let mut state = self.state();
        self.requested.notify_all();
        state.run_briefly();
        if state.faults > 0 && state.random(12) == 0 {
            state.faults -= 1;
            if state.random(3) > 0 {
                return Err(SourceError::Unavailable("injected".into()));
            }
            let (group, applied) = (state.random_group(), state.applied());
            state.discarded.set(group, applied.get(group));
        }
        state.outage.clone().map_or(Ok(state), Err)
    }
}

impl Source for Model {
    fn cluster(&self) -> Result<ClusterInfo, SourceError> {
        Ok(self.request()?.cluster.clone())
    }

    fn renew_lease(&self) -> Result<(), SourceError> {
        self.request().map(drop)
    }

    fn positions(&self) -> Result<Vec<u64>, SourceError> {
        let mut state = self.request()?;
        state.polls += 1;
        let read = |group| {
            state.run_briefly();
            state.applied().get(group)
        };
        Ok((0..GROUPS).map(read).collect())
    }

    fn snapshot(&self, group: u16) -> Result<Box<dyn Snapshot + '_>, SourceError> {
        let mut state = self.request()?;
        state.snapshots_opened += 1;
        let lag = if state.is_idle { 0 } else { state.random(8) };
        let index = state.applied().get(group).saturating_sub(lag).max(state.discarded.get(group));
        Ok(Box::new(View { model: self, index, rows: state.rows_at(group, index) }))
    }

    fn feed(&self, group: u16, after: u64) -> Result<Bytes, SourceError> {
        let mut state = self.request()?;
        if after < state.discarded.get(group) {
            return Err(SourceError::Gap);
        }
        // Sometimes none, as from a replica that is behind.
        let last = (after + state.random(40)).min(state.applied().get(group));
        let mut page = Vec::new();
        let log = state.log(group).skip(after.try_into().unwrap());
        for (index, logged) in log.take_while(|(index, _)| *index <= last) {
            let dependencies = logged.dependency.iter().map(|(stated, _)| *stated).collect();
            let time_ms = logged.time_ms.saturating_add_signed(logged.skew_ms);
            Entry { index, time_ms, dependencies, records: &logged.records }.encode(&mut page);
        }
        state.served.set(group, last);
        Ok(altered(page, state.alter_feed))
    }

    fn time(&self) -> Time {
        let mut state = self.state();
        state.clock_ms += 1;
        let ms = state.clock_ms.saturating_add_signed(state.coordinator_skew_ms);
        Time { ms, trust: state.trust }
    }
}

fn altered(mut page: Vec<u8>, alter: fn(&mut Vec<u8>)) -> Bytes {
    if !page.is_empty() {
        alter(&mut page);
    }
    page.into()
}

struct View<'a> {
    model: &'a Model,
    index: u64,
    rows: Rows,
}

impl Snapshot for View<'_> {
    fn index(&self) -> u64 {
        self.index
    }

    fn next_page(&mut self) -> Result<Bytes, SourceError> {
        let mut state = self.model.request()?;
        let mut page = Vec::new();
        for (key, value) in (0..=state.random(30)).map_while(|_| self.rows.pop_first()) {
            Record { key: &key, value: Some(&value) }.encode(&mut page);
        }
        Ok(altered(page, state.alter_snapshot))
    }
}

/// A sink that checks the order of its calls.
#[derive(Default)]
pub(super) struct Restored {
    groups: [Rows; GROUPS as usize],
    last_key: Option<(u16, Vec<u8>)>,
    has_entries: bool,
}

impl Restored {
    fn applied(&self, group: u16) -> u64 {
        let value = self.groups[usize::from(group)].get(APPLIED);
        value.map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap()))
    }
}

impl Sink for Restored {
    fn snapshot_record(&mut self, group: u16, key: &[u8], value: &[u8]) -> Result<(), SinkError> {
        let previous = self.last_key.replace((group, key.into()));
        assert!(previous < self.last_key && !self.has_entries);
        self.groups[usize::from(group)].insert(key.into(), value.into());
        Ok(())
    }

    fn entry(&mut self, group: u16, entry: &Entry<'_>) -> Result<(), SinkError> {
        assert_eq!(entry.index, self.applied(group) + 1);
        self.has_entries = true;
        apply(&mut self.groups[usize::from(group)], entry.records);
        Ok(())
    }
}

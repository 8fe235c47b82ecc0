//! Chooses among the replicas of a log: a slot's commands, or a channel's messages.
//!
//! Leaders and terms prove nothing, because an emptied leader also writes in a new term. So all
//! entries are compared. The longest replica wins, and those that agree with it fill its gaps.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    nodes::Shard,
    rows::{self, Prefix, Row, Rows},
};
use crate::{client::Result, parallel::Workers, pebble::Db, source::CLOCK_STEP_MS_MAX};

/// The hashes are scanned in this many concurrent parts, each with blocks of every table in memory.
const PART_COUNT: u64 = 4;
/// Progress is counted in the hashes' highest bits.
const PROGRESS_BITS: u32 = 10;
/// Higher indexes are invalid.
const INDEX_END: u64 = 1 << 48;

/// Where the logs of one kind are stored.
pub(super) struct Layout {
    pub(super) stage: &'static str,
    /// Followed by the log's hash and an index.
    pub(super) entries: Prefix,
    /// Followed by the hash. The value is an index that the log has reached.
    pub(super) reached: Prefix,
    /// Whether that index is always the last one.
    pub(super) records_last: bool,
    /// Identifies an entry; `None` if it is incomplete.
    pub(super) identity: fn(&Row) -> Option<u64>,
    /// When this replica stored an entry.
    pub(super) stored_ms: fn(&Row) -> Option<i64>,
}

/// Consecutive entries of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) shard: usize,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Reach {
    /// See [`Layout::reached`].
    pub(super) recorded: u64,
    pub(super) last: u64,
    pub(super) knows_end: bool,
}

#[derive(Default)]
pub(super) struct Log {
    /// The chosen entries, ascending.
    pub(super) runs: Vec<Run>,
    /// The entries that conflict with them.
    pub(super) left_out: Vec<Run>,
    /// The last index that a replica has, or recorded.
    pub(super) last: u64,
    /// The shards of the replicas without a conflict, and how far each has got.
    pub(super) reached: Vec<(usize, Reach)>,
    /// Whether corruption cannot hide later entries.
    pub(super) has_known_end: bool,
    /// The entries that a replica without a conflict stored before their predecessor.
    pub(super) reversals: Vec<u64>,
}

impl Log {
    /// The first and last index of each range that no replica provides.
    pub(super) fn gaps(&self) -> Vec<(u64, u64)> {
        let firsts = [1].into_iter().chain(self.runs.iter().map(|run| run.last + 1));
        let lasts = self.runs.iter().map(|run| run.first - 1).chain([self.last]);
        firsts.zip(lasts).filter(|(first, last)| first <= last).collect()
    }

    /// The chosen entries from this index to the end of their run.
    pub(super) fn run_from(&self, first: u64) -> Option<Run> {
        let run = self.runs.get(self.runs.partition_point(|run| run.last < first))?;
        (run.first <= first).then_some(Run { first, ..*run })
    }
}

#[derive(Default)]
struct Replica {
    runs: Vec<Run>,
    reached: u64,
    /// The first index at which each other replica has another entry, by shard.
    conflicts: BTreeMap<usize, u64>,
    stored_ms: i64,
    reversals: Vec<u64>,
}

/// The replicas of one log, by shard.
#[derive(Default)]
struct Replicas(BTreeMap<usize, Replica>);

impl Replicas {
    /// Adds the shards, identities and times of the entries at the next index.
    fn add(&mut self, index: u64, entries: &[(usize, u64, i64)]) {
        for &(shard, identity, stored_ms) in entries {
            let replica = self.0.entry(shard).or_default();
            if std::mem::replace(&mut replica.stored_ms, stored_ms) > stored_ms + CLOCK_STEP_MS_MAX
            {
                replica.reversals.push(index);
            }
            match replica.runs.last_mut() {
                Some(run) if run.last + 1 == index => run.last = index,
                _ => replica.runs.push(Run { first: index, last: index, shard }),
            }
            for (other, ..) in entries.iter().filter(|(_, other, _)| *other != identity) {
                replica.conflicts.entry(*other).or_insert(index);
            }
        }
    }

    /// `knows_end` tells whether a shard certainly has nothing after an index.
    fn choose(self, knows_end: impl Fn(usize, u64) -> bool) -> Log {
        let last = |it: &Replica| it.runs.last().map_or(0, |run| run.last).max(it.reached);
        let count = |it: &Replica| it.runs.iter().map(|run| run.last - run.first + 1).sum::<u64>();
        let mut ranked = Vec::from_iter(self.0);
        ranked.sort_by_key(|(_, it)| (Reverse((last(it), count(it))), it.conflicts.len()));
        let mut log = Log { last: ranked.first().map_or(0, |(_, it)| last(it)), ..Log::default() };
        // The index from which each replica is left out.
        let mut ends = BTreeMap::new();
        for (shard, replica) in ranked {
            let conflicts =
                replica.conflicts.iter().filter(|(other, at)| ends.get(*other) > Some(*at));
            let end = conflicts.map(|(_, index)| *index).fold(INDEX_END, u64::min);
            ends.insert(shard, end);
            let gaps = log.gaps();
            for run in &replica.runs {
                let later = gaps.iter().skip(gaps.partition_point(|(_, last)| *last < run.first));
                for &(first, last) in later.take_while(|(first, _)| *first <= run.last) {
                    let (first, last) = (first.max(run.first), last.min(run.last).min(end - 1));
                    log.runs.extend((first <= last).then_some(Run { first, last, shard }));
                }
                log.left_out
                    .extend((run.last >= end).then_some(Run { first: run.first.max(end), ..*run }));
            }
            log.runs.sort();
            if end == INDEX_END {
                let (recorded, last) = (replica.reached, last(&replica));
                let knows_end = knows_end(shard, last);
                log.reached.push((shard, Reach { recorded, last, knows_end }));
                log.has_known_end |= last == log.last && knows_end;
                log.reversals.extend(replica.reversals);
            }
        }
        log
    }
}

/// The next complete entry of a shard.
struct Head<'a> {
    shard: usize,
    rows: Rows<'a>,
    /// The hash, the index and the identity.
    entry: Option<(u64, u64, u64)>,
    stored_ms: i64,
}

impl Head<'_> {
    fn advance(&mut self, layout: &Layout) {
        self.entry = None;
        while self.entry.is_none()
            && let Some(row) = self.rows.next()
        {
            let (hash, index) = row.ids();
            let identity = (layout.identity)(row).filter(|_| (1..INDEX_END).contains(&index));
            self.entry = identity.map(|identity| (hash, index, identity));
            self.stored_ms = (layout.stored_ms)(row).unwrap_or(0);
        }
    }
}

impl Layout {
    /// Reads all replicas once. Returns the logs by hash.
    pub(super) fn survey(&self, shards: &[Shard], workers: &Workers) -> Result<BTreeMap<u64, Log>> {
        let stage = workers.progress.stage(self.stage, 1 << PROGRESS_BITS);
        let parts = workers.map(0..PART_COUNT, |part| {
            let first = part * (u64::MAX / PART_COUNT + 1);
            let (last, shift) = (first + u64::MAX / PART_COUNT, u64::BITS - PROGRESS_BITS);
            let mut done = first >> shift;
            let logs = self.survey_part(shards, (first, last), |hash| {
                stage.add((hash >> shift) - std::mem::replace(&mut done, hash >> shift));
            });
            stage.add((last >> shift) + 1 - done);
            Ok(logs)
        })?;
        Ok(parts.into_iter().flatten().collect())
    }

    fn survey_part(
        &self,
        shards: &[Shard],
        (first, last): (u64, u64),
        mut on_progress: impl FnMut(u64),
    ) -> Vec<(u64, Log)> {
        let (mut heads, mut reached, mut logs) = (Vec::new(), Vec::new(), Vec::new());
        for (shard, Shard { db, .. }) in shards.iter().enumerate() {
            rows::for_each(db, rows::span(self.reached, &[first], &[last]), |row| {
                let index = row.number(0).filter(|index| (1..INDEX_END).contains(index));
                let (hash, _) = row.ids();
                reached.extend(index.filter(|_| hash >= first).map(|index| (hash, shard, index)));
            });
            let rows = Rows::new(db, rows::span(self.entries, &[first], &[last]));
            heads.push_mut(Head { shard, rows, entry: None, stored_ms: 0 }).advance(self);
        }
        reached.sort_by_key(|it| Reverse(*it));
        while let Some(hash) = heads
            .iter()
            .filter_map(|head| Some(head.entry?.0))
            .chain(reached.last().map(|it| it.0))
            .min()
        {
            let (mut replicas, mut entries) = (Replicas::default(), Vec::new());
            while let Some((_, shard, index)) = reached.pop_if(|it| it.0 == hash) {
                replicas.0.entry(shard).or_default().reached = index;
            }
            let index_of = |head: &Head<'_>| head.entry.filter(|it| it.0 == hash).map(|it| it.1);
            let mut holders: Vec<_> =
                heads.iter_mut().filter(|it| index_of(it).is_some()).collect();
            while let Some(index) = holders.iter().filter_map(|head| index_of(head)).min() {
                entries.clear();
                for head in holders.iter_mut().filter(|head| index_of(head) == Some(index)) {
                    entries.extend(
                        head.entry.map(|(.., identity)| (head.shard, identity, head.stored_ms)),
                    );
                    head.advance(self);
                }
                replicas.add(index, &entries);
            }
            let knows_end = |n, last| {
                shards.get(n).is_some_and(|it: &Shard| self.knows_end(&it.db, hash, last))
            };
            logs.push((hash, replicas.choose(knows_end)));
            on_progress(hash);
        }
        logs
    }

    fn knows_end(&self, db: &Db, hash: u64, last: u64) -> bool {
        db.is_intact(&rows::span(self.entries, &[hash, last + 1], &[hash]))
            || (self.records_last && db.is_intact(&rows::span(self.reached, &[hash], &[hash])))
    }

    /// The nodes whose database with this number cannot hide a log that the survey did not find.
    pub(super) fn lacking(&self, shards: &[Shard], number: usize, hash: u64) -> BTreeSet<usize> {
        let lacks = |shard: &&Shard| shard.number == number && self.knows_end(&shard.db, hash, 0);
        shards.iter().filter(lacks).map(|shard| shard.node).collect()
    }

    pub(super) fn read<'a>(&self, shards: &'a [Shard], hash: u64, run: Run) -> Option<Rows<'a>> {
        let span = rows::span(self.entries, &[hash, run.first], &[hash, run.last]);
        Some(Rows::new(&shards.get(run.shard)?.db, span))
    }
}

/// Describes what a log lacks. `unit` names its entries.
pub(super) fn describe_losses(log: &Log, shards: &[Shard], unit: &str, name: &str) -> Vec<String> {
    let gap = |(first, last)| format!("{name}: {unit} {first} to {last} have no readable replica");
    let conflict = |&Run { first, last, shard }: &Run| {
        let dir = shards.get(shard)?.db.dir.display();
        Some(format!(
            "{name}: {unit} {first} to {last} in {dir} conflict with the chosen history, and are left out"
        ))
    };
    let end = format!("{name}: corruption may hide {unit} after {}", log.last);
    let known = log.gaps().into_iter().map(gap).chain(log.left_out.iter().filter_map(conflict));
    known.chain((!log.has_known_end).then_some(end)).collect()
}

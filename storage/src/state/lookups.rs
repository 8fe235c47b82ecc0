//! Hints for finding messages: written with each commit as one row, and sorted into rows of their
//! own place when many have gathered.
//!
//! ```text
//! commit ──► one row of lookup_new, all hints in the order of writing
//!            gathered_max hints ──► sorted ──► a row of lookup per slot and group, some with each
//!                                              commit that follows ──► the rows of lookup_new go
//! ```
//!
//! A row per message and digest would cost each of them an insert into the tree and its way through
//! every compaction. Whoever looks something up reads all of `lookup_new`, a few MiB at most, and one
//! range of each era of `lookup`: a 4,096th of all hints with 16 slots.

use std::mem;

use fjall::{Keyspace, OwnedWriteBatch, Readable as _, Snapshot};

use crate::{
    error::{StorageError, read_error},
    keyspace::lookup::{self, Era, Hint},
};

/// What a row of `lookup_new` costs whoever reads it, in hints.
const COMMIT_WEIGHT: usize = 32;
/// For each hint that a commit brings so many go to their places: all have gone before half as many
/// as they are have gathered again.
const PLACED_PER_NEW: usize = 2;
/// An era holds so many times the hints that gather: 64 MiB, a table of the tree. Shorter ones cost who looks something up more
/// ranges, longer ones cost compaction more.
const GATHERINGS_PER_ERA: u64 = 32;

/// The two keyspaces; cheap to clone.
#[derive(Clone)]
pub(super) struct LookupTables {
    pub(super) new: Keyspace,
    pub(super) placed: Keyspace,
}

/// The writer's side.
pub(super) struct Lookups {
    tables: LookupTables,
    /// With so many new hints they are sorted and go to their places.
    gathered_max: usize,
    /// Of the next commit.
    number: u64,
    /// What commits have written since `gathered_from`.
    gathered: Vec<Hint>,
    gathered_from: u64,
    era: Era,
    placing: Option<Placing>,
}

/// Hints on their way to their places.
struct Placing {
    /// Sorted.
    hints: Vec<Hint>,
    placed: usize,
    /// The numbers of their commits: the first, and the one after the last.
    from: u64,
    to: u64,
}

impl LookupTables {
    /// The number from which on rows of `lookup_new` count.
    fn first(&self, view: &Snapshot) -> Result<u64, StorageError> {
        let first = view.get(&self.new, lookup::FIRST).map_err(read_error)?;
        first.map_or(Ok(1), |number| lookup::parse_number(&number))
    }

    /// The last era.
    fn era(&self, view: &Snapshot) -> Result<Era, StorageError> {
        let era = view.get(&self.new, lookup::ERA).map_err(read_error)?;
        era.map_or(Ok(Era::default()), |era| Era::decode(&era))
    }

    /// Goes through all hints that have no place yet. Gives the number of the next commit.
    fn each_new(&self, view: &Snapshot, mut f: impl FnMut(Hint)) -> Result<u64, StorageError> {
        let mut next = self.first(view)?;
        for row in view.range(&self.new, lookup::new_key(next)..=lookup::new_key(u64::MAX)) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            lookup::decode(&value)?.for_each(&mut f);
            next = lookup::parse_number(&key)? + 1;
        }
        Ok(next)
    }

    /// All hints with one of these digests, in order.
    pub(super) fn find(
        &self,
        view: &Snapshot,
        mut digests: Vec<u64>,
    ) -> Result<Vec<Hint>, StorageError> {
        if digests.is_empty() {
            return Ok(Vec::new());
        }
        digests.sort_unstable();
        digests.dedup();
        let mut found = Vec::new();
        self.each_new(view, |hint| {
            if digests.binary_search(&hint.digest).is_ok() {
                found.push(hint);
            }
        })?;
        let last_era = self.era(view)?.number;
        for group in digests.chunk_by(|a, b| lookup::group_of(*a) == lookup::group_of(*b)) {
            let Some(first) = group.first() else { continue };
            let rows_of = |era| view.prefix(&self.placed, lookup::prefix(era, *first));
            for row in (0..=last_era).flat_map(rows_of) {
                let (_, value) = row.into_inner().map_err(read_error)?;
                let hints = lookup::decode(&value)?;
                found.extend(hints.filter(|hint| group.binary_search(&hint.digest).is_ok()));
            }
        }
        found.sort_unstable();
        // Until all of a commit's hints have their places some stand in both keyspaces.
        found.dedup();
        Ok(found)
    }
}

impl Lookups {
    /// Goes on where the last process ended.
    pub(super) fn open(
        tables: LookupTables,
        view: &Snapshot,
        gathered_max: usize,
    ) -> Result<Self, StorageError> {
        let mut gathered = Vec::new();
        let gathered_from = tables.first(view)?;
        let number = tables.each_new(view, |hint| gathered.push(hint))?;
        let era = tables.era(view)?;
        Ok(Self { tables, gathered_max, number, gathered, gathered_from, era, placing: None })
    }

    /// The number of the last era.
    pub(super) fn last_era(&self) -> u32 {
        self.era.number
    }

    /// Writes the hints of a commit, and some of those of before to their places. Gives about how
    /// many bytes that took.
    pub(super) fn add(&mut self, batch: &mut OwnedWriteBatch, hints: &[Hint]) -> u64 {
        if hints.is_empty() {
            return 0;
        }
        let value = lookup::encode(hints);
        let mut size = value.len();
        batch.insert(&self.tables.new, lookup::new_key(self.number), value);
        self.number += 1;
        self.gathered.extend_from_slice(hints);
        // A node with little to do commits each message alone, and a row costs more than a hint.
        let commit_count = usize::try_from(self.number - self.gathered_from).unwrap_or(usize::MAX);
        let weight = self.gathered.len().max(commit_count.saturating_mul(COMMIT_WEIGHT));
        if weight >= self.gathered_max && self.placing.is_none() {
            let mut hints = mem::take(&mut self.gathered);
            hints.sort_unstable();
            let from = mem::replace(&mut self.gathered_from, self.number);
            self.placing = Some(Placing { hints, placed: 0, from, to: self.number });
        }
        if let Some(placing) = &mut self.placing {
            let count = PLACED_PER_NEW * hints.len().max(COMMIT_WEIGHT);
            size += placing.go_on(&self.tables, self.era.number, batch, count);
        }
        if let Some(placed) = self.placing.take_if(|placing| placing.rest().is_empty()) {
            self.clear_up(&placed, batch);
        }
        size as u64
    }

    /// All hints of some commits have their places. An era ends only now: see [`Placing::go_on`].
    fn clear_up(&mut self, placed: &Placing, batch: &mut OwnedWriteBatch) {
        for number in placed.from..placed.to {
            batch.remove(&self.tables.new, lookup::new_key(number));
        }
        batch.insert(&self.tables.new, lookup::FIRST, lookup::new_key(placed.to));
        self.era.hint_count = self.era.hint_count.saturating_add(placed.hints.len() as u64);
        if self.era.hint_count / GATHERINGS_PER_ERA >= self.gathered_max as u64 {
            self.era = Era { number: self.era.number.saturating_add(1), hint_count: 0 };
        }
        batch.insert(&self.tables.new, lookup::ERA, self.era.encode());
    }
}

impl Placing {
    fn rest(&self) -> &[Hint] {
        self.hints.get(self.placed..).unwrap_or_default()
    }

    /// Writes rows until they hold `count` hints. A process that ends before the last begins anew: its rows have the same keys
    /// and hold at least the same hints.
    fn go_on(
        &mut self,
        tables: &LookupTables,
        era: u32,
        batch: &mut OwnedWriteBatch,
        count: usize,
    ) -> usize {
        let (before, mut size) = (self.placed, 0);
        let groups = self.rest().chunk_by(|a, b| a.group() == b.group());
        let mut placed = before;
        for group in groups {
            if placed - before >= count {
                break;
            }
            if let Some(first) = group.first() {
                let key = lookup::key(era, first.digest, self.from);
                let value = lookup::encode(group);
                size += key.len() + value.len();
                batch.insert(&tables.placed, key, value);
            }
            placed += group.len();
        }
        self.placed = placed;
        size
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use jindou_core::{
        id::{ChannelId, LogId, SlotId},
        message::Message,
        row::{Persist, Row},
    };

    use super::*;
    use crate::{
        alarm::Alarm,
        state::{
            StateOptions,
            pending::{Handed, Pending},
            store::StateStore,
        },
    };

    const SLOT: SlotId = SlotId(3);
    /// Their hints are made in more than one commit.
    const MESSAGE_COUNT: u64 = 6_000;

    fn message(seq: u64) -> Row {
        Row::Message(Arc::new(Message {
            id: i64::try_from(seq).unwrap(),
            seq,
            channel: ChannelId::new("g", 2),
            from: "ann".into(),
            client_msg_no: format!("no-{seq}").into(),
            flags: 0,
            setting: 0,
            expire: 0,
            timestamp: 1,
            topic: "".into(),
            stream_no: "".into(),
            shown: None,
            payload: "hello".into(),
        }))
    }

    fn hint_count(store: &StateStore) -> usize {
        let (tables, view, mut count) = (&store.tables().lookups, store.snapshot(), 0);
        tables.each_new(&view, |_| count += 1).unwrap();
        for row in view.prefix(&tables.placed, lookup::slot_prefix(0, SLOT)) {
            count += lookup::decode(&row.value().unwrap()).unwrap().count();
        }
        count
    }

    #[test]
    fn hints_of_a_start_that_was_killed_go_before_they_are_made_again() {
        let dir = tempfile::tempdir().unwrap();
        let options = StateOptions {
            new_hints_max: 1_000,
            ..StateOptions::new(dir.path().join("state"), dir.path().join("install"))
        };
        let mut store = StateStore::open(&options, Alarm::panicking()).unwrap();
        let (applied, rows) = (LogId::default(), (1..=MESSAGE_COUNT).map(message).collect());
        let mut pending = Pending::default();
        pending.add(Handed::new(Persist { slot: SLOT, applied, rows })).unwrap();
        store.commit(pending).unwrap();
        for _ in 0..2 {
            // What says that all have been made is written last.
            store.tables().lookups.new.remove(lookup::COMPLETE).unwrap();
            drop(store);
            store = StateStore::open(&options, Alarm::panicking()).unwrap();
            assert_eq!(hint_count(&store) as u64, 2 * MESSAGE_COUNT);
        }
    }
}

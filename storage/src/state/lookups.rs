//! Maintains and queries the index of messages by ID and client message number.
//!
//! ```text
//! commit ──► one lookup_new row, with entries in write order
//! buffer full ──► sort ──► one lookup row per Raft group and bucket, spread over
//!                          the following commits ──► lookup_new rows deleted
//! ```
//!
//! A row per entry would cost a tree insert and a pass through every compaction. A query reads all
//! of `lookup_new` (a few MiB at most) and one range per partition of `lookup`: 1/4,096 of the
//! index with 16 Raft groups.

use std::mem;

use fjall::{Keyspace, OwnedWriteBatch, Readable as _, Snapshot};

use crate::{
    error::{StorageError, read_error},
    keyspace::lookup::{self, Era, Hint},
};

/// The read cost of a `lookup_new` row, in entries.
const COMMIT_WEIGHT: usize = 32;
/// Entries merged per new entry, so that a merge finishes before the buffer is half full again.
const PLACED_PER_NEW: usize = 2;
/// Partition size in full buffers: 64 MiB, or one table. Smaller partitions slow queries; larger
/// ones cost more compaction.
const GATHERINGS_PER_ERA: u64 = 32;

/// The two keyspaces; cheap to clone.
#[derive(Clone)]
pub(super) struct LookupTables {
    pub(super) new: Keyspace,
    pub(super) placed: Keyspace,
}

/// The write side of the index.
pub(super) struct Lookups {
    tables: LookupTables,
    /// Buffered entries that trigger a merge.
    gathered_max: usize,
    /// The next commit's row number.
    number: u64,
    /// Entries written since row `buffer_from`.
    gathered: Vec<Hint>,
    gathered_from: u64,
    era: Era,
    placing: Option<Placing>,
}

/// An incremental move of buffered entries into `lookup`.
struct Placing {
    /// Sorted.
    hints: Vec<Hint>,
    placed: usize,
    /// The half-open range of their `lookup_new` rows.
    from: u64,
    to: u64,
}

impl LookupTables {
    /// The first live row number in `lookup_new`.
    fn first(&self, view: &Snapshot) -> Result<u64, StorageError> {
        let first = view.get(&self.new, lookup::FIRST).map_err(read_error)?;
        first.map_or(Ok(1), |number| lookup::parse_number(&number))
    }

    /// The active partition.
    fn era(&self, view: &Snapshot) -> Result<Era, StorageError> {
        let era = view.get(&self.new, lookup::ERA).map_err(read_error)?;
        era.map_or(Ok(Era::default()), |era| Era::decode(&era))
    }

    /// Visits all unmerged entries and returns the next row number.
    fn each_new(&self, view: &Snapshot, mut f: impl FnMut(Hint)) -> Result<u64, StorageError> {
        let mut next = self.first(view)?;
        for row in view.range(&self.new, lookup::new_key(next)..=lookup::new_key(u64::MAX)) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            lookup::decode(&value)?.for_each(&mut f);
            next = lookup::parse_number(&key)? + 1;
        }
        Ok(next)
    }

    /// All entries with one of these digests, sorted.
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
        // During a merge, some entries are in both keyspaces.
        found.dedup();
        Ok(found)
    }
}

impl Lookups {
    /// Restores the buffer from `lookup_new`.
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

    /// The number of the active partition.
    pub(super) fn last_era(&self) -> u32 {
        self.era.number
    }

    /// Writes a commit's entries and advances the current merge. Returns the approximate bytes
    /// written.
    pub(super) fn add(&mut self, batch: &mut OwnedWriteBatch, hints: &[Hint]) -> u64 {
        if hints.is_empty() {
            return 0;
        }
        let value = lookup::encode(hints);
        let mut size = value.len();
        batch.insert(&self.tables.new, lookup::new_key(self.number), value);
        self.number += 1;
        self.gathered.extend_from_slice(hints);
        // A lightly loaded node commits each message separately, and a row costs more than an
        // entry.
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

    /// Deletes the merged `lookup_new` rows. The partition may change only here; see
    /// [`IndexMerge::step`].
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

    /// Writes rows until they hold `count` entries. Restarting after a crash is safe: the rows get
    /// the same keys and a superset of the entries.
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
    /// Enough that building the index takes several commits.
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
            // The completion marker is written last.
            store.tables().lookups.new.remove(lookup::COMPLETE).unwrap();
            drop(store);
            store = StateStore::open(&options, Alarm::panicking()).unwrap();
            assert_eq!(hint_count(&store) as u64, 2 * MESSAGE_COUNT);
        }
    }
}

//! Entries that are durable only in a WAL. They stay in memory, and are written to the log database
//! only if they are not purged soon enough.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use bytes::Bytes;

use super::{batch::Batch, request::Place};

struct Append {
    at: Place,
    entries: Vec<(u64, Bytes)>,
    since: Instant,
}

/// Selects entries to write to the database.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    All,
    Group(u16),
    /// One WAL's appends up to this position.
    Upto(Place),
}

impl Wanted {
    fn includes(self, group: u16, (wal, number): Place) -> bool {
        match self {
            Self::All => true,
            Self::Group(wanted) => wanted == group,
            Self::Upto((of, upto)) => of == wal && number <= upto,
        }
    }
}

/// Entries not yet in the log database.
#[derive(Default)]
pub(super) struct Held {
    /// Appends per group, oldest first. A group uses a single WAL.
    groups: BTreeMap<u16, VecDeque<Append>>,
    /// The write-ahead log of each group.
    wals: BTreeMap<u16, u16>,
    /// The last append number of each WAL.
    last: BTreeMap<u16, u64>,
}

impl Held {
    pub(super) fn push(
        &mut self,
        at: Place,
        group: u16,
        entries: Vec<(u64, Bytes)>,
        since: Instant,
    ) {
        let (wal, number) = at;
        self.last.insert(wal, number);
        self.wals.insert(group, wal);
        self.groups.entry(group).or_default().push_back(Append { at, entries, since });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Selects all appends in the WAL that this group uses.
    pub(super) fn beside(&self, group: u16) -> Wanted {
        self.wals.get(&group).map_or(Wanted::Group(group), |wal| Wanted::Upto((*wal, u64::MAX)))
    }

    /// Each group's oldest append.
    fn firsts(&self) -> impl Iterator<Item = (u16, &Append)> {
        self.groups.iter().filter_map(|(group, appends)| Some((*group, appends.front()?)))
    }

    /// Whether any entry matches the selection.
    pub(super) fn has(&self, wanted: Wanted) -> bool {
        self.firsts().any(|(group, first)| wanted.includes(group, first.at))
    }

    /// When the oldest entry arrived.
    pub(super) fn since(&self) -> Option<Instant> {
        self.firsts().map(|(_, first)| first.since).min()
    }

    /// Drops a group's entries up to `index`.
    pub(super) fn purge(&mut self, group: u16, index: u64) {
        let Some(appends) = self.groups.get_mut(&group) else { return };
        while let Some(first) = appends.front_mut() {
            first.entries.retain(|(at, _)| *at > index);
            if !first.entries.is_empty() {
                return;
            }
            appends.pop_front();
        }
        self.groups.remove(&group);
    }

    /// Moves the selected entries into a batch. Returns `false` if the batch filled up first.
    pub(super) fn move_to(&mut self, batch: &mut Batch, wanted: Wanted) -> bool {
        for (group, appends) in &mut self.groups {
            while !batch.is_full()
                && let Some(first) = appends.pop_front_if(|first| wanted.includes(*group, first.at))
            {
                for (index, entry) in first.entries {
                    batch.append(*group, index, &entry);
                }
            }
        }
        self.groups.retain(|_, appends| !appends.is_empty());
        !self.has(wanted)
    }

    /// The append number up to which a WAL has no backlog. The database may also have later
    /// appends.
    pub(super) fn taken(&self, wal: u16) -> u64 {
        let firsts = self.firsts().map(|(_, first)| first.at).filter(|(of, _)| *of == wal);
        let before = firsts.map(|(_, number)| number - 1).min();
        before.unwrap_or_else(|| self.last.get(&wal).copied().unwrap_or(0))
    }
}

//! Entries that are durable only in a WAL. They stay in memory, and are written to the log database
//! only if they are not purged soon enough.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use bytes::Bytes;

use super::{batch::Batch, request::WalPosition};

struct Append {
    at: WalPosition,
    entries: Vec<(u64, Bytes)>,
    since: Instant,
}

/// Selects entries to write to the database.
#[derive(Clone, Copy)]
pub(super) enum Selection {
    All,
    Group(u16),
    /// One WAL's appends up to this position.
    UpTo(WalPosition),
}

impl Selection {
    fn includes(self, group: u16, (wal, number): WalPosition) -> bool {
        match self {
            Self::All => true,
            Self::Group(selection) => selection == group,
            Self::UpTo((of, upto)) => of == wal && number <= upto,
        }
    }
}

/// Entries not yet in the log database.
#[derive(Default)]
pub(super) struct WalBacklog {
    /// Appends per group, oldest first. A group uses a single WAL.
    groups: BTreeMap<u16, VecDeque<Append>>,
    /// The write-ahead log of each group.
    wals: BTreeMap<u16, u16>,
    /// The last append number of each WAL.
    last: BTreeMap<u16, u64>,
}

impl WalBacklog {
    pub(super) fn push(
        &mut self,
        at: WalPosition,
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
    pub(super) fn select_wal_of(&self, group: u16) -> Selection {
        self.wals
            .get(&group)
            .map_or(Selection::Group(group), |wal| Selection::UpTo((*wal, u64::MAX)))
    }

    /// Each group's oldest append.
    fn oldest_appends(&self) -> impl Iterator<Item = (u16, &Append)> {
        self.groups.iter().filter_map(|(group, appends)| Some((*group, appends.front()?)))
    }

    /// Whether any entry matches the selection.
    pub(super) fn has(&self, selection: Selection) -> bool {
        self.oldest_appends().any(|(group, first)| selection.includes(group, first.at))
    }

    /// When the oldest entry arrived.
    pub(super) fn oldest_arrival(&self) -> Option<Instant> {
        self.oldest_appends().map(|(_, first)| first.since).min()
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
    pub(super) fn move_to(&mut self, batch: &mut Batch, selection: Selection) -> bool {
        for (group, appends) in &mut self.groups {
            while !batch.is_full()
                && let Some(first) =
                    appends.pop_front_if(|first| selection.includes(*group, first.at))
            {
                for (index, entry) in first.entries {
                    batch.append(*group, index, &entry);
                }
            }
        }
        self.groups.retain(|_, appends| !appends.is_empty());
        !self.has(selection)
    }

    /// The append number up to which a WAL has no backlog. The database may also have later
    /// appends.
    pub(super) fn checkpoint(&self, wal: u16) -> u64 {
        let firsts = self.oldest_appends().map(|(_, first)| first.at).filter(|(of, _)| *of == wal);
        let before = firsts.map(|(_, number)| number - 1).min();
        before.unwrap_or_else(|| self.last.get(&wal).copied().unwrap_or(0))
    }
}

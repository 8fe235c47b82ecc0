//! Keeps a repair from mistaking trimmed messages or skipped seqs for lost messages, and from
//! restoring trimmed ones.

use std::collections::BTreeMap;

use jindou_core::{
    history::gaps_row,
    model::{id::ChannelId, row::Row, seq_gaps::SeqGaps},
};

use super::{
    Inventory, Result,
    inventory::{decode, keyspace_of, missing},
};
use crate::{
    fjall_internals::offline_reader::OfflineDatabase,
    keyspace::{Table, history},
    state::Partition,
};

/// The keyspaces that may be `history`, if its name is lost. An upgrade creates it after the
/// indexes, so it has no usual position.
pub(super) fn candidates(database: &OfflineDatabase) -> impl Iterator<Item = u64> {
    let first = u64::from(Table::History.code());
    database.keyspace_ids().filter(move |id| *id >= first && !database.names.contains_key(id))
}

/// Recognizes an unnamed `history` keyspace by its rows.
pub(super) fn restore_name(database: &mut OfflineDatabase) -> Result<()> {
    for id in Vec::from_iter(candidates(database)) {
        let mut is_history = None;
        database.for_each(id, |row| {
            is_history = Some(is_history != Some(false) && decode(Table::History, &row).is_some());
            Ok(())
        })?;
        if is_history == Some(true) && keyspace_of(database, Table::History).is_none() {
            database.names.insert(id, history::NAME.into());
        }
    }
    Ok(())
}

impl Inventory {
    /// Whether any channel's messages were changed or trimmed.
    pub fn has_changes(&self) -> bool {
        self.histories.values().any(|state| state.counter > 0 || state.floor > 0)
    }

    /// The highest seq whose rows must not be copied.
    pub(super) fn swept(&self, channel: &ChannelId) -> u64 {
        self.histories.get(channel).map_or(0, |state| state.swept)
    }

    /// Raises the floors of a partition that has all its messages but may have lost `history` rows.
    /// A missing prefix there counts as trimmed, and without a floor its seqs could be reused.
    pub(super) fn restore_floors(&mut self, partition: Partition) {
        for (channel, (readable, known)) in &mut self.channels {
            let raft_group = channel.raft_group(self.group_count);
            let swept =
                self.first_seqs.get(channel).map_or(*known, |first| first.saturating_sub(1));
            let mut state = self.histories.get(channel).copied().unwrap_or_default();
            if partition.holds(raft_group)
                && !missing(&self.gaps, channel, state.floor, swept).is_empty()
            {
                (state.floor, state.swept, *readable) = (swept, swept, swept.max(*readable));
                self.histories.insert(channel.clone(), state);
                self.restored
                    .push((raft_group, Row::HistoryState { channel: channel.clone(), state }));
            }
        }
        self.lost_messages.retain(|(channel, seqs)| {
            self.histories.get(channel).is_none_or(|state| *seqs.end() > state.floor)
        });
    }

    /// In such a partition, seqs that are missing between messages were skipped.
    pub(super) fn restore_gaps(&mut self, partition: Partition) {
        let mut found: BTreeMap<ChannelId, Vec<(u64, u64)>> = BTreeMap::new();
        let is_held = |(channel, _): &mut (ChannelId, _)| {
            partition.holds(channel.raft_group(self.group_count))
        };
        for (channel, seqs) in self.lost_messages.extract_if(.., is_held) {
            found.entry(channel).or_default().push((seqs.start() - 1, *seqs.end()));
        }
        for (channel, mut ranges) in found {
            ranges.extend(self.gaps.get(&channel).into_iter().flat_map(SeqGaps::ranges));
            ranges.sort_unstable();
            let Some(gaps) = SeqGaps::new(ranges) else { continue };
            let (key, value) = gaps_row(&gaps);
            let row = Row::Extra { channel: channel.clone(), key, value: Some(value) };
            self.restored.push((channel.raft_group(self.group_count), row));
            self.gaps.insert(channel, gaps);
        }
    }

    /// A channel's gaps are read only if its state says that it has some.
    pub(super) fn restore_gap_flags(&mut self, partition: Partition) {
        for channel in self.gaps.keys() {
            let raft_group = channel.raft_group(self.group_count);
            let state = self.histories.entry(channel.clone()).or_default();
            if partition.holds(raft_group) && !std::mem::replace(&mut state.has_gaps, true) {
                let row = Row::HistoryState { channel: channel.clone(), state: *state };
                self.restored.push((raft_group, row));
            }
        }
    }

    /// Keeps the deduplication records of trimmed messages, so that a resend restores nothing (G4).
    /// A record names no channel, so it still counts as lost if any channel may have lost its seq.
    pub(super) fn keep_trimmed_ids(&mut self) {
        let swept = self.histories.values().map(|state| state.swept).max();
        let Some(swept) = swept.filter(|_| self.unknown_losses.is_empty()) else { return };
        let mut trimmed: BTreeMap<u64, Vec<i64>> = BTreeMap::new();
        for (id, seq) in self.lost_ids.iter().filter(|(_, seq)| **seq <= swept) {
            trimmed.entry(*seq).or_default().push(*id);
        }
        for (_, seqs) in &self.lost_messages {
            while let Some((&seq, _)) = trimmed.range(seqs.clone()).next() {
                trimmed.remove(&seq);
            }
        }
        for id in trimmed.values().flatten() {
            self.lost_ids.remove(id);
        }
    }
}

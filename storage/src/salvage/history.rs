//! Keeps a repair from mistaking trimmed messages for lost ones, or restoring them.

use std::collections::BTreeMap;

use jindou_core::model::{id::ChannelId, row::Row};

use super::{
    Inventory, Result,
    inventory::{decode, keyspace_of},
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
        !self.histories.is_empty()
    }

    /// The highest seq whose rows must not be copied.
    pub(super) fn swept(&self, channel: &ChannelId) -> u64 {
        self.histories.get(channel).map_or(0, |state| state.swept)
    }

    /// Raises the floors of a partition that has all its messages but may have lost `history` rows.
    /// Only a trim explains a missing prefix there, and without a floor its seqs could be reused.
    pub(super) fn restore_floors(&mut self, partition: Partition) {
        for (channel, (readable, known)) in &mut self.channels {
            let raft_group = channel.raft_group(self.group_count);
            let swept =
                self.first_seqs.get(channel).map_or(*known, |first| first.saturating_sub(1));
            let mut state = self.histories.get(channel).copied().unwrap_or_default();
            if partition.holds(raft_group) && swept > state.floor {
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

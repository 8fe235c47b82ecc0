//! Inventories the readable rows of the state databases and infers which are missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bytes::Bytes;
use fjall::UserValue;
use jindou_core::{
    history::gaps_of_extra,
    model::{
        change::HistoryState,
        id::{ChannelId, LogId, RaftGroupId},
        row::Row,
        seq_gaps::SeqGaps,
        webhook_event::{WebhookQueueHead, WebhookRow},
    },
    shard::METADATA_GROUP,
};

use super::{Finding, Partitions, Result, SalvageError, history};
use crate::{
    fjall_internals::offline_reader::{OfflineDatabase, SalvagedRow},
    keyspace::{self, Stored, Table, message, run},
    state::Partition,
};

/// The salvaged state of one Raft group.
#[derive(Clone, Debug, Default)]
pub struct SalvagedGroup {
    pub applied: Option<LogId>,
    pub membership: Option<Bytes>,
    /// The highest index in this group's log that any row refers to.
    pub last_index: u64,
    /// A newer position may be lost, so replaying the log may apply entries twice.
    pub is_position_stale: bool,
    /// The last entry that left a deduplication or outbox row, and so was applied.
    pub(super) last_row_index: u64,
    position_seqno: Option<u64>,
    rows_seqno: Option<u64>,
}

/// The readable state.
#[derive(Debug, Default)]
pub struct Inventory {
    pub raft_groups: BTreeMap<RaftGroupId, SalvagedGroup>,
    pub message_count: u64,
    /// Message seqs that are known to have existed and cannot be read.
    pub lost_messages: Vec<(ChannelId, RangeInclusive<u64>)>,
    /// The keys of the metadata group.
    pub metadata: BTreeMap<String, Bytes>,
    /// For each channel, the last readable or trimmed seq and the last one known to have existed.
    pub(super) channels: BTreeMap<ChannelId, (u64, u64)>,
    /// The partitions in which a channel may have lost its newest messages together with the rows
    /// that record their seqs.
    pub(super) unknown_losses: Vec<Partition>,
    /// The Raft groups, out of `group_count`, that lost log entries.
    pub(super) incomplete_groups: BTreeSet<RaftGroupId>,
    pub(super) group_count: u16,
    /// Queue heads, extended to cover every readable event.
    pub(super) webhook_queues: BTreeMap<RaftGroupId, WebhookQueueHead>,
    /// Messages of the deduplication window that are lost, with their seqs.
    pub(super) lost_ids: BTreeMap<i64, u64>,
    pub(super) histories: BTreeMap<ChannelId, HistoryState>,
    pub(super) gaps: BTreeMap<ChannelId, SeqGaps>,
    /// Each channel's first readable seq.
    pub(super) first_seqs: BTreeMap<ChannelId, u64>,
    /// Floors and gaps that were inferred from the messages. A later row replaces an earlier one.
    pub(super) restored: Vec<(RaftGroupId, Row)>,
    pub(super) row_counts: BTreeMap<(Partition, Table), u64>,
}

/// The keyspace of a table, and whether it had to be inferred from the order in which keyspaces are created.
pub(super) fn keyspace_of(database: &OfflineDatabase, table: Table) -> Option<(u64, bool)> {
    let named = database.names.iter().find(|(_, name)| ***name == *table.name().as_bytes());
    let usual = u64::from(table.code());
    let may_infer = table != Table::History
        && database.is_catalog_corrupt
        && !database.names.contains_key(&usual);
    named.map(|(id, _)| (*id, false)).or(may_infer.then_some((usual, true)))
}

/// Whether corrupt files may have held rows of a table.
pub(super) fn is_affected(database: &OfflineDatabase, table: Table) -> bool {
    match keyspace_of(database, table) {
        Some((id, _)) => database.is_affected(id),
        // Formats before 10 lack it.
        None if table == Table::History => {
            history::candidates(database).any(|id| database.is_affected(id))
        }
        None => !database.findings.is_empty(),
    }
}

/// The value of a row and what it holds: several messages if it is a run. `None`: it is unreadable.
pub(super) fn decode(
    table: Table,
    row: &SalvagedRow,
) -> Option<(UserValue, Vec<(RaftGroupId, Stored)>)> {
    let (key, value) = (&row.key, row.value.clone()?);
    let run = if table == Table::Message { run::decode(key, &value).ok()? } else { None };
    let stored = match run {
        None => vec![keyspace::decode(table, key, &value).ok()?],
        Some(run) => {
            let (channel, _) = message::split_key(key)?;
            let one =
                |seq| keyspace::decode(table, &message::join_key(channel, seq), run.get(seq)?).ok();
            run.seqs().map(one).collect::<Option<_>>()?
        }
    };
    Some((value, stored))
}

/// The messages with `after < seq <= through`. Skipped seqs never had one.
pub(super) fn missing(
    gaps: &BTreeMap<ChannelId, SeqGaps>,
    channel: &ChannelId,
    after: u64,
    through: u64,
) -> Vec<(ChannelId, RangeInclusive<u64>)> {
    let none = SeqGaps::NONE;
    let runs = gaps.get(channel).unwrap_or(&none).runs(after, through);
    runs.map(|(after, through)| (channel.clone(), after + 1..=through)).collect()
}

impl Inventory {
    /// The most consecutive messages that a channel has lost; `u64::MAX` if that is unknown.
    pub fn lost_count_max(&self) -> u64 {
        let counts = self.lost_messages.iter().map(|(_, seqs)| seqs.end() - seqs.start() + 1);
        if self.unknown_losses.is_empty() { counts.max().unwrap_or(0) } else { u64::MAX }
    }

    pub(super) fn scan(partitions: &mut Partitions, group_count: u16) -> Result<Self> {
        let mut this = Self { group_count, ..Self::default() };
        for (partition, database) in partitions {
            this.scan_partition(*partition, database)?;
        }
        for (channel, (readable, known)) in &this.channels {
            this.lost_messages.extend(missing(&this.gaps, channel, *readable, *known));
        }
        this.keep_trimmed_ids();
        Ok(this)
    }

    fn scan_partition(
        &mut self,
        partition: Partition,
        database: &mut OfflineDatabase,
    ) -> Result<()> {
        let mut unreadable_count = 0_u64;
        history::restore_name(database)?;
        // Messages are checked against the deduplication window, the floors and the gaps.
        let first = [Table::Dedupe, Table::History];
        let others = Table::ALL.into_iter().filter(|table| !first.contains(table));
        for table in first.into_iter().chain(others) {
            let Some((id, is_inferred)) = keyspace_of(database, table) else { continue };
            database.for_each(id, |row| {
                match decode(table, &row) {
                    Some((_, stored)) => {
                        *self.row_counts.entry((partition, table)).or_default() += 1;
                        stored
                            .into_iter()
                            .for_each(|(raft_group, one)| self.add(raft_group, one, row.seqno));
                    }
                    None if is_inferred && row.value.is_some() => {
                        return Err(SalvageError::CatalogLost);
                    }
                    None => {
                        unreadable_count += 1;
                        self.add_unreadable(table, &row.key);
                    }
                }
                Ok(())
            })?;
        }
        database.check_last_commit();
        if is_affected(database, Table::Message) && is_affected(database, Table::Sent) {
            self.unknown_losses.push(partition);
        }
        if is_affected(database, Table::History) {
            if !is_affected(database, Table::Message) {
                self.restore_floors(partition);
                self.restore_gaps(partition);
            }
            self.restore_gap_flags(partition);
        }
        // Rows and position are committed together, but journal replay renumbers them separately.
        if is_affected(database, Table::Applied) {
            for (_, state) in self.raft_groups.iter_mut().filter(|(id, _)| partition.holds(**id)) {
                state.is_position_stale = state.rows_seqno > state.position_seqno;
            }
        }
        if unreadable_count > 0 && database.findings.is_empty() {
            let reason = format!("{unreadable_count} rows cannot be decoded");
            database.findings.push(Finding::new(&database.path, reason));
        }
        Ok(())
    }

    /// The highest seq that a cursor may keep. Unless the channel's newest messages are lost, there
    /// is no limit: a cursor may refer to messages that log replay restores.
    pub(super) fn cursor_max(&self, channel: &ChannelId) -> u64 {
        let (readable, known) = self.channels.get(channel).copied().unwrap_or_default();
        let raft_group = channel.raft_group(self.group_count);
        let has_lost_entries = self.incomplete_groups.contains(&raft_group);
        let has_unknown_losses = self.unknown_losses.iter().any(|lossy| lossy.holds(raft_group));
        if known > readable || has_unknown_losses || has_lost_entries { readable } else { u64::MAX }
    }

    fn add(&mut self, raft_group: RaftGroupId, stored: Stored, seqno: u64) {
        let state = self.raft_groups.entry(raft_group).or_default();
        let row = match stored {
            Stored::Applied(applied) => {
                (state.applied, state.position_seqno) = (Some(applied), Some(seqno));
                return self.note_index(raft_group, applied.index);
            }
            Stored::Row(row) => row,
        };
        state.rows_seqno = state.rows_seqno.max(Some(seqno));
        #[expect(clippy::wildcard_enum_match_arm, reason = "other rows refer to no seq or index")]
        match row {
            Row::Membership(membership) => state.membership = Some(membership),
            Row::Message(message) => {
                let (last, _) = self.channels.entry(message.channel.clone()).or_default();
                if message.seq.saturating_sub(*last) > 1 {
                    let lost = missing(&self.gaps, &message.channel, *last, message.seq - 1);
                    self.lost_messages.extend(lost);
                }
                self.message_count += u64::from(message.seq > *last);
                *last = message.seq.max(*last);
                self.first_seqs.entry(message.channel.clone()).or_insert(message.seq);
                self.lost_ids.remove(&message.id);
            }
            Row::HistoryState { channel, state } => {
                self.channels.insert(channel.clone(), (state.floor, state.floor));
                self.histories.insert(channel, state);
            }
            Row::Extra { channel, key, value: Some(value) } => {
                self.gaps.extend(gaps_of_extra(&key, &value).map(|gaps| (channel, gaps)));
            }
            Row::Sent { channel, seq, .. } => self.note_seq(channel, seq),
            Row::Dedupe { index, records: Some(records) } => {
                state.last_row_index = state.last_row_index.max(index);
                self.lost_ids.extend(records.iter().map(|record| (record.id, record.seq)));
                self.note_index(raft_group, index);
            }
            Row::Outbox { index, .. } => {
                state.last_row_index = state.last_row_index.max(index);
                self.note_index(raft_group, index);
            }
            Row::WebhookQueueHead(head) => {
                self.webhook_queues.insert(raft_group, head);
            }
            Row::Webhook { number, row: Some(event) } => {
                let removed =
                    event.total.saturating_sub(event.record.len() as u64 + WebhookRow::OVERHEAD);
                let empty =
                    WebhookQueueHead { first: number, next: number, total: removed, removed };
                let head = self.webhook_queues.entry(raft_group).or_insert(empty);
                head.next = head.next.max(number.saturating_add(1));
                head.total = head.total.max(event.total);
            }
            Row::Received { source, index } => self.note_index(source, index),
            Row::ClusterKey { key, value } if raft_group == METADATA_GROUP => {
                self.metadata.insert(key, value);
            }
            _ => {}
        }
    }

    fn add_unreadable(&mut self, table: Table, key: &[u8]) {
        if table == Table::Message
            && let Ok((_, channel, seq)) = message::parse_key(key)
        {
            self.note_seq(channel, seq);
        }
    }

    fn note_seq(&mut self, channel: ChannelId, seq: u64) {
        let (_, known) = self.channels.entry(channel).or_default();
        *known = seq.max(*known);
    }

    fn note_index(&mut self, raft_group: RaftGroupId, index: u64) {
        let state = self.raft_groups.entry(raft_group).or_default();
        state.last_index = state.last_index.max(index);
    }
}

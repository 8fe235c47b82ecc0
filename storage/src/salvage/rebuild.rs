//! Writes new databases from salvaged rows, and removes references to rows that are lost.

use std::{collections::BTreeMap, ops::Range, path::Path, sync::Arc};

use bytes::Bytes;
use fjall::{CompressionType, UserKey, UserValue};
use jindou_core::model::{
    command_position::CommandPosition,
    id::{ChannelId, RaftGroupId},
    row::{OnRepair, Row, RowKind},
    webhook_event::WebhookRow,
};

use super::{
    GroupLog, Inventory, Partitions, RebuildPlan, Result, SalvageError,
    inventory::{decode, keyspace_of},
};
use crate::{
    DiskLog, DiskState, LogOptions, LogStorage as _, OnFatal, StateOptions, StateStorage as _,
    StorageError,
    data_dir::sync_dir,
    fjall_internals::{
        data_files,
        database::{self, STATE_WORKER_COUNT},
        journal::Unsynced,
        offline_reader::OfflineDatabase,
    },
    keyspace::{self, RawRow, Stored, Table, message},
    state::{Partition, partition::layout, table_options},
    wait,
};

/// Entries per commit.
const APPEND_COUNT: usize = 256;

/// Takes the rows of one keyspace, in key order.
type Sink<'a> = &'a mut dyn FnMut(UserKey, UserValue) -> fjall::Result<()>;

/// A partition to rebuild.
struct Source<'a> {
    partition: Partition,
    database: &'a OfflineDatabase,
    inventory: &'a Inventory,
    /// Whether any partition or log has lost data.
    has_losses: bool,
}

/// Creates durable log and state databases in `target`.
pub(super) fn write(
    target: &Path,
    from: &Partitions,
    inventory: &Inventory,
    plan: &RebuildPlan,
) -> Result<()> {
    let (report, failures) = flume::unbounded();
    let on_fatal: OnFatal = Arc::new(move |error| drop(report.send(error.clone())));
    let defaults = StateOptions::new(target.join("state"), target.join("install"));
    // Cursors refer to messages in other partitions.
    let has_losses = from.values().any(|database| !database.findings.is_empty())
        || !inventory.incomplete_groups.is_empty();
    for (&partition, database) in from {
        let options = partition.options(layout::database(target, partition), &defaults);
        write_state(&options.path, &Source { partition, database, inventory, has_losses }, plan)?;
        // Opening it builds the indexes, which are derived from the rows.
        let state = DiskState::open(&options, on_fatal.clone(), Arc::new(|_| {}))?;
        wait(|done| state.sync(done))?;
        drop(state);
        sync_dir(&data_files::keyspaces_dir(&options.path))?;
    }
    if let Some(partition) = from.keys().find(|partition| **partition != Partition::SOLE) {
        layout::write_record(target, partition.count)?;
    }
    write_log(&DiskLog::open(&LogOptions::new(target.join("log")), on_fatal)?, &plan.logs)?;
    failures.try_recv().map_or(Ok(()), |failure| Err(failure.into()))
}

pub(crate) fn write_log(
    store: &DiskLog,
    logs: &BTreeMap<u16, GroupLog>,
) -> std::result::Result<(), StorageError> {
    for (group, log) in logs {
        let GroupLog { vote, committed, purged, entries } = log.clone();
        if let Some(vote) = vote {
            wait(|done| store.save_vote(*group, vote, done))?;
        }
        if let Some((index, mark)) = purged {
            wait(|done| store.purge_to(*group, index, mark, done))?;
        }
        for entries in Vec::from_iter(entries).chunks(APPEND_COUNT) {
            wait(|done| store.append(*group, entries.to_vec(), done))?;
        }
        if let Some(committed) = committed {
            store.save_committed(*group, committed);
        }
    }
    Ok(())
}

fn write_state(path: &Path, source: &Source<'_>, plan: &RebuildPlan) -> Result<()> {
    let (target, _) = database::open(path, Unsynced::Tail, || {
        let builder = fjall::Database::builder(path).worker_threads(STATE_WORKER_COUNT);
        builder.max_cached_files(Some(256)).journal_compression(CompressionType::None).open()
    })?;
    let mut keyspaces = Vec::new();
    for table in Table::ALL {
        keyspaces.push((
            table,
            target.keyspace(table.name(), || table_options(table, source.partition))?,
        ));
    }
    // A position must not be older than its Raft group's rows.
    keyspaces.sort_by_key(|(table, _)| *table == Table::Applied);
    for (table, keyspace) in keyspaces {
        let mut ingestion = keyspace.start_ingestion()?;
        let sink: Sink<'_> = &mut |key, value| ingestion.write(key, value);
        if table == Table::Applied {
            let positions = plan.positions.iter().filter(|(id, _)| source.partition.holds(**id));
            for (raft_group, (applied, membership)) in positions {
                put(sink, keyspace::encode_applied(*raft_group, *applied))?;
                put(sink, keyspace::encode(*raft_group, &Row::Membership(membership.clone()))?)?;
            }
        } else {
            copy(table, source, sink)?;
        }
        ingestion.finish()?;
        if table == Table::History {
            write_restored(&keyspace, source)?;
        }
    }
    Ok(())
}

fn write_restored(keyspace: &fjall::Keyspace, source: &Source<'_>) -> Result<()> {
    let mut rows = BTreeMap::new();
    for (raft_group, row) in &source.inventory.restored {
        if source.partition.holds(*raft_group) {
            let row = keyspace::encode(*raft_group, row)?;
            rows.insert(row.key.clone(), row);
        }
    }
    let mut ingestion = keyspace.start_ingestion()?;
    rows.into_values()
        .try_for_each(|row| put(&mut |key, value| ingestion.write(key, value), row))?;
    Ok(ingestion.finish()?)
}

fn put(sink: Sink<'_>, RawRow { key, value, .. }: RawRow) -> Result<()> {
    Ok(value.map_or(Ok(()), |value| sink(key.into(), value.into()))?)
}

fn copy(table: Table, source: &Source<'_>, sink: Sink<'_>) -> Result<()> {
    let Source { partition, database: from, inventory, has_losses } = *source;
    let Some((id, _)) = keyspace_of(from, table) else { return Ok(()) };
    let (mut count, mut queue) = (0, EventQueue::default());
    let mut previous = None;
    from.for_each(id, |row| {
        let Some((value, mut stored)) = decode(table, &row) else { return Ok(()) };
        count += 1;
        if table == Table::Message
            && let Some(current) = cut_stale(&row.key, &stored, &mut previous, inventory)?
        {
            return current.into_iter().try_for_each(|row| put(sink, row));
        }
        if let Some((raft_group, Stored::Row(mut decoded))) = stored.pop()
            && has_losses
        {
            if table == Table::WebhookEvent
                && !queue.admits(raft_group, &decoded, inventory, sink)?
            {
                return Ok(());
            }
            if drop_lost_references(&mut decoded, inventory) {
                return put(sink, keyspace::encode(raft_group, &decoded)?);
            }
        }
        Ok(sink(row.key, value)?)
    })?;
    if count != inventory.row_counts.get(&(partition, table)).copied().unwrap_or(0) {
        return Err(SalvageError::Unstable);
    }
    queue.fill_before(u64::MAX, sink)
}

/// If a row's newest version is lost, an older one may start with messages that were since deleted
/// or moved to the `previous` row. Returns its other messages, or `None` if it has no such start.
fn cut_stale(
    key: &[u8],
    messages: &[(RaftGroupId, Stored)],
    previous: &mut Option<(ChannelId, u64)>,
    inventory: &Inventory,
) -> Result<Option<Vec<RawRow>>> {
    let (raft_group, channel, last) = message::parse_key(key)?;
    let before = previous.replace((channel.clone(), last)).filter(|(other, _)| *other == channel);
    let stale = inventory.swept(&channel).max(before.map_or(0, |(_, seq)| seq));
    if last.saturating_sub(stale) >= messages.len() as u64 {
        return Ok(None);
    }
    let mut current = Vec::new();
    for (_, stored) in messages {
        if let Stored::Row(row @ Row::Message(message)) = stored
            && message.seq > stale
        {
            current.push(keyspace::encode(raft_group, row)?);
        }
    }
    Ok(Some(current))
}

/// A channel continues after its last readable message: new messages must not count as read, and a retry of a lost one
/// must not count as a duplicate. Returns whether the row may have changed.
fn drop_lost_references(row: &mut Row, inventory: &Inventory) -> bool {
    if RowKind::of(row).is_none_or(|kind| kind.lifecycle().repair != OnRepair::Adjusts) {
        return false;
    }
    let last = |channel: &ChannelId| inventory.cursor_max(channel);
    #[expect(clippy::wildcard_enum_match_arm, reason = "other rows tolerate a missing message")]
    match row {
        Row::Sent { channel, seq, .. } => *seq = last(channel).min(*seq),
        Row::Dedupe { records, .. } => {
            let all = records.iter().flat_map(|records| records.iter().copied());
            let retained: Vec<_> =
                all.filter(|record| !inventory.lost_ids.contains_key(&record.id)).collect();
            *records = (!retained.is_empty()).then_some(retained);
        }
        _ => return clamp_cursor(row, last),
    }
    true
}

/// Lowers the positions of a conversation or device to its channel's last seq. Returns whether the
/// row changed.
pub(crate) fn clamp_cursor(row: &mut Row, last: impl Fn(&ChannelId) -> u64) -> bool {
    if let Row::Conversation { channel, conversation: Some(conversation), .. } = row {
        let before = *conversation;
        conversation.read_to = conversation.read_to.min(last(channel));
        conversation.deleted_to = conversation.deleted_to.min(last(channel));
        // A hidden conversation stores a marker in this field.
        if !conversation.is_hidden() {
            conversation.fetched_to = conversation.fetched_to.min(last(channel));
        }
        *conversation != before
    } else if let Row::CommandPosition { channel, position: Some(at), .. } = row
        && at.read_to.max(at.pushed_to).max(at.fetched_to) > last(channel)
    {
        *at = CommandPosition::at(at.read_to.min(last(channel)));
        true
    } else {
        false
    }
}

/// Keeps a Raft group's webhook queue free of gaps. Lost events become empty ones, which delivery
/// skips.
#[derive(Default)]
struct EventQueue {
    raft_group: Option<RaftGroupId>,
    /// Event numbers that the head row declares and that are not yet written.
    numbers: Range<u64>,
    total: u64,
}

impl EventQueue {
    /// Writes the queue's head and any lost events that precede a row. Returns whether the row is an
    /// undelivered event.
    fn admits(
        &mut self,
        raft_group: RaftGroupId,
        row: &Row,
        inventory: &Inventory,
        sink: Sink<'_>,
    ) -> Result<bool> {
        if self.raft_group != Some(raft_group) {
            self.fill_before(u64::MAX, sink)?;
            let head = *inventory.webhook_queues.get(&raft_group).ok_or(SalvageError::Unstable)?;
            put(sink, keyspace::encode(raft_group, &Row::WebhookQueueHead(head))?)?;
            *self = Self {
                raft_group: Some(raft_group),
                numbers: head.first..head.next,
                total: head.removed,
            };
        }
        let Row::Webhook { number, row: Some(event) } = row else { return Ok(false) };
        if !self.numbers.contains(number) {
            return Ok(false);
        }
        self.fill_before(*number, sink)?;
        (self.numbers.start, self.total) = (number + 1, event.total);
        Ok(true)
    }

    fn fill_before(&self, end: u64, sink: Sink<'_>) -> Result<()> {
        let Some(raft_group) = self.raft_group else { return Ok(()) };
        (self.numbers.start..self.numbers.end.min(end)).try_for_each(|number| {
            let row = Some(WebhookRow { total: self.total, time_ms: 0, record: Bytes::new() });
            put(sink, keyspace::encode(raft_group, &Row::Webhook { number, row })?)
        })
    }
}

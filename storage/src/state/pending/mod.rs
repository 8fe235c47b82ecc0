//! Accumulates rows from shards into the next commit of the state database.

mod histories;
mod rewrites;
mod streams;

use std::{collections::BTreeMap, mem};

use fjall::{Database, UserKey, UserValue};
use jindou_core::{
    model::{
        change::Query,
        id::{LogId, Name, RaftGroupId},
        row::{Persist, Read, Row},
    },
    util::map::Set,
};
use smallvec::SmallVec;

use self::{
    histories::{Appended, Histories, messages_of},
    rewrites::Rewrites,
    streams::Streams,
};
use super::store::Tables;
use crate::{
    backup::feed,
    error::StorageError,
    keyspace::{self, RawRow, Table, index::lookup::IndexEntry},
};

/// Approximate per-row memtable overhead.
pub(super) const ROW_OVERHEAD: usize = 32;

/// An entry's rows, with its messages already encoded.
///
/// Built on the shard, where the messages are still in the CPU cache and their memory returns to
/// the local allocator while hot.
pub(super) struct PreparedRows {
    pub(super) raft_group: RaftGroupId,
    pub(super) applied: LogId,
    time_ms: i64,
    appended: Appended,
    index_entries: SmallVec<[IndexEntry; 2]>,
    others: Vec<Row>,
}

impl PreparedRows {
    pub(super) fn new(Persist { raft_group, applied, time_ms, mut rows }: Persist) -> Self {
        let appended = Appended::new(&rows);
        let mut index_entries = SmallVec::with_capacity(2 * messages_of(&rows).count());
        index_entries.extend(
            messages_of(&rows).flat_map(|message| IndexEntry::for_message(raft_group, message)),
        );
        rows.retain(|row| !matches!(row, Row::Message(_) | Row::Sent { .. }));
        Self { raft_group, applied, time_ms, appended, index_entries, others: rows }
    }

    /// The size of the stream rows, which [`Pending`] merges.
    pub(super) fn stream_size(&self) -> usize {
        self.others.iter().filter(|row| matches!(row, Row::Stream { .. })).map(Row::size).sum()
    }

    /// Encodes the entry for the change feed, in the order in which [`Pending`] adds its rows.
    pub(super) fn feed_entry(&self) -> Result<Vec<u8>, StorageError> {
        feed::encode_entry(self.applied.index, self.time_ms, self.appended.records()?, &self.others)
    }
}

/// A row write or deletion.
pub(super) struct Change {
    pub(super) table: Table,
    pub(super) key: UserKey,
    pub(super) value: Option<UserValue>,
}

impl Change {
    /// Approximate size in a journal or memtable.
    pub(super) fn size(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, |value| value.len()) + ROW_OVERHEAD) as u64
    }
}

impl From<RawRow> for Change {
    fn from(RawRow { table, key, value }: RawRow) -> Self {
        Self { table, key: key.into(), value: value.map(UserValue::from) }
    }
}

/// Rows that are committed together.
#[derive(Default)]
pub(super) struct Pending {
    histories: Histories,
    rewrites: Rewrites,
    streams: Streams,
    /// All other rows, in write order.
    changes: Vec<Change>,
    index_entries: Vec<IndexEntry>,
    applied: BTreeMap<RaftGroupId, LogId>,
    /// IDs of the channels and users with uncommitted rows.
    owners: Set<Name>,
    size: u64,
}

impl Pending {
    /// Adds an entry's rows and position.
    pub(super) fn add(&mut self, batch: PreparedRows) -> Result<(), StorageError> {
        let PreparedRows { raft_group, applied, appended, index_entries, others, .. } = batch;
        self.size += appended.size() as u64;
        self.histories.add(raft_group, appended, &mut self.owners)?;
        self.index_entries.extend(index_entries);
        for row in others {
            let size = row.size();
            if let Row::Stream { stream, part } = row {
                self.size += size as u64;
                self.owners.insert(stream.channel.id.clone());
                self.streams.add(raft_group, stream, part);
                continue;
            }
            if let Row::DeleteStream(stream) = &row {
                self.streams.remove(raft_group, stream);
            }
            if self.rewrites.add(raft_group, &row)? {
                self.size += size as u64;
            } else {
                let change = Change::from(keyspace::encode(raft_group, &row)?);
                self.size += change.size();
                self.changes.push(change);
            }
            self.owners.extend(owner_of(row));
        }
        self.applied.insert(raft_group, applied);
        Ok(())
    }

    /// Whether committing could change the result of this read.
    pub(super) fn affects(&self, read: &Read) -> bool {
        let has = |id: &Name| self.owners.contains(id);
        match read {
            Read::Channel(channel)
            | Read::Messages { channel, .. }
            | Read::UserViews { channel, .. }
            | Read::Find { channel, .. } => has(&channel.id),
            Read::User(uid) => has(uid),
            Read::Users(uids) => uids.iter().any(has),
            Read::Summaries { items, .. } => items.iter().any(|item| has(&item.channel.id)),
            Read::Stream(stream) => has(&stream.channel.id),
            Read::Streams(streams) => streams.iter().any(|stream| has(&stream.channel.id)),
            Read::Viewed { read, .. } => self.affects(read),
            Read::Plan(batch) => has(&batch.channel.id),
            Read::Query(query, _) => {
                if let Query::Search(search) = &**query {
                    return search.ranges.iter().any(|range| has(&range.channel.id));
                }
                if let Query::Sync(sync) = &**query {
                    return sync.chats.iter().any(|(channel, _)| has(&channel.id));
                }
                query.channel().map_or(!self.is_empty(), |channel| has(&channel.id))
            }
            Read::Scan(_) | Read::Webhooks { .. } => !self.is_empty(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.applied.is_empty()
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn applied(&self) -> &BTreeMap<RaftGroupId, LogId> {
        &self.applied
    }

    pub(super) fn index_entries(&self) -> &[IndexEntry] {
        &self.index_entries
    }

    /// Turns replacements and range deletions into changes of keys. Must precede
    /// [`Self::into_changes`].
    pub(super) fn resolve(
        &mut self,
        database: &Database,
        tables: &Tables,
    ) -> Result<(), StorageError> {
        if self.rewrites.is_empty() {
            return Ok(());
        }
        let (rewrites, view) = (mem::take(&mut self.rewrites), database.snapshot());
        rewrites.resolve(&view, tables, &mut self.histories, &mut self.changes)
    }

    /// The last change to each row, including positions. Sorted by key within each table for
    /// memtable locality.
    pub(super) fn into_changes(self) -> Result<impl Iterator<Item = Change>, StorageError> {
        let mut changes = self.changes;
        // They follow the deletions of their streams.
        self.streams.encode(&mut changes)?;
        let applied = self.applied.into_iter();
        changes.extend(
            applied.map(|(raft_group, at)| Change::from(keyspace::encode_applied(raft_group, at))),
        );
        keep_last(&mut changes);
        Ok(self.histories.into_changes().chain(changes))
    }
}

/// Sorts changes and keeps the last of each row.
fn keep_last(changes: &mut Vec<Change>) {
    let compare = |a: &Change, b: &Change| (a.table, &a.key).cmp(&(b.table, &b.key));
    changes.sort_by(compare);
    changes.dedup_by(|later, kept| {
        let is_same = compare(later, kept).is_eq();
        if is_same {
            mem::swap(later, kept);
        }
        is_same
    });
}

/// The channel or user ID by which a row is read; `None` if only scans, webhook delivery or startup
/// read it.
fn owner_of(row: Row) -> Option<Name> {
    match row {
        Row::Info { channel, .. }
        | Row::ListItem { channel, .. }
        | Row::HistoryState { channel, .. }
        | Row::Extra { channel, .. }
        | Row::DeleteMessages { channel, .. } => Some(channel.id),
        Row::ReplaceMessage(message) => Some(message.channel.id.clone()),
        Row::Stream { stream, .. } | Row::DeleteStream(stream) => Some(stream.channel.id),
        Row::Device { uid, .. }
        | Row::DeleteDevice { uid, .. }
        | Row::Conversation { uid, .. }
        | Row::CommandDevice { uid, .. }
        | Row::CommandPosition { uid, .. } => Some(uid),
        // `Histories` records the channels of the first two.
        Row::Message(_)
        | Row::Sent { .. }
        | Row::Dedupe { .. }
        | Row::Outbox { .. }
        | Row::Received { .. }
        | Row::ClusterKey { .. }
        | Row::DeleteClusterKey { .. }
        | Row::Membership(_)
        | Row::TimeIndex { .. }
        | Row::DeleteTimeIndex { .. }
        | Row::Webhook { .. }
        | Row::WebhookQueueHead(_) => None,
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use jindou_core::model::{
        id::{ChannelId, ShardId},
        message::Message,
    };
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{
        MemoryState, StateStorage, completions,
        keyspace::{message, run},
        strategies::{any_message, any_read, any_row},
        wait,
    };

    const RAFT_GROUP: RaftGroupId = RaftGroupId(3);

    fn persist(index: u64, rows: Vec<Row>) -> Persist {
        Persist {
            raft_group: RAFT_GROUP,
            applied: LogId { term: 1, node: 1, index },
            time_ms: 0,
            rows,
        }
    }

    fn pending(entries: &[Vec<Row>]) -> Pending {
        let mut pending = Pending::default();
        for (index, rows) in (1..).zip(entries) {
            pending.add(PreparedRows::new(persist(index, rows.clone()))).unwrap();
        }
        pending
    }

    /// Expands a run into one row per message.
    fn expand(Change { table, key, value }: Change) -> Vec<RawRow> {
        let row = |key, value| RawRow { table, key, value };
        let stored = value.as_ref().filter(|_| table == Table::Message);
        let Some(run) = stored.and_then(|value| run::decode(&key, value).unwrap()) else {
            return vec![row(key.to_vec(), value.map(|value| value.to_vec()))];
        };
        let (prefix, _) = message::split_key(&key).unwrap();
        run.seqs()
            .map(|seq| row(message::join_key(prefix, seq), run.get(seq).map(Vec::from)))
            .collect()
    }

    /// Uses few channels and seqs, so that rows form runs and overwrite each other.
    fn any_chat_row() -> impl Strategy<Value = Row> {
        ("[gh]", 1..3_u8, 1..12_u64, any_message(), any::<bool>()).prop_map(
            |(id, kind, seq, message, is_message)| {
                let channel = ChannelId::new(id, kind);
                match is_message {
                    true => Row::Message(Arc::new(Message { channel, seq, ..message })),
                    false => Row::Sent { channel, uid: (message.id % 3).to_string().into(), seq },
                }
            },
        )
    }

    #[test]
    fn consecutive_messages_form_a_run() {
        let row = |(id, seq)| {
            let value = [&[1][..], &[0; 26]].concat();
            Row::Message(message::decode(&ChannelId::new(id, 2), seq, &value).unwrap())
        };
        let entries = [[("g", 1), ("h", 1), ("g", 2)], [("g", 3), ("g", 4), ("h", 2)]];
        let changes = pending(&entries.map(|entry| entry.map(row).into())).into_changes().unwrap();
        let rows = changes.filter(|change| change.table == Table::Message).map(|change| {
            let (_, channel, seq) = message::parse_key(&change.key).unwrap();
            let run = run::decode(&change.key, &change.value.unwrap()).unwrap();
            (channel.id.to_string(), run.map_or(seq..=seq, |run| run.seqs()))
        });
        let expected = [("g", 1..=4), ("h", 1..=1), ("h", 2..=2)];
        assert_eq!(rows.collect::<Vec<_>>(), expected.map(|(id, seqs)| (id.to_owned(), seqs)));
    }

    proptest! {
        #[test]
        fn changes_are_deduplicated_and_sorted(
            entries in vec(vec(prop_oneof![any_row(), any_chat_row()], 0..24), 1..12),
        ) {
            let rows = entries.iter().flatten().map(|row| keyspace::encode(RAFT_GROUP, row).unwrap());
            let applied = persist(entries.len() as u64, Vec::new()).applied;
            let rows = rows.chain([keyspace::encode_applied(RAFT_GROUP, applied)]);
            let last: BTreeMap<_, _> = rows.map(|raw| ((raw.table, raw.key), raw.value)).collect();
            let left = pending(&entries).into_changes().unwrap().flat_map(expand);
            let left = left.map(|raw| ((raw.table, raw.key), raw.value));
            prop_assert_eq!(left.collect::<Vec<_>>(), Vec::from_iter(last));
        }

        #[test]
        fn unaffected_reads_need_no_commit(
            rows in vec(any_row(), 1..6),
            reads in vec(any_read(), 100),
        ) {
            let (without, with) = (MemoryState::new(), MemoryState::new());
            let (from, _) = completions(ShardId(0), Arc::new(|| {}));
            with.persist(persist(1, rows.clone()), &from);
            let pending = pending(&[rows]);
            for read in reads.into_iter().filter(|read| !pending.affects(read)) {
                let response = |state: &MemoryState| {
                    format!("{:?}", wait(|done| state.read(RAFT_GROUP, read.clone(), done)))
                };
                prop_assert_eq!(response(&without), response(&with));
            }
        }
    }
}

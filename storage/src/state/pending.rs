//! Rows on their way into the state database: what a shard hands over, and what gathers for one commit.

use std::{collections::BTreeMap, ops::Range};

use byteview::ByteView;
use fjall::{UserKey, UserValue};
use jindou_core::{
    id::{LogId, Name, SlotId},
    map::Set,
    row::{Persist, Read, Row},
};

use crate::{
    codec::Writer,
    error::StorageError,
    keyspace::{self, Table, lookup::Hint, message, run},
};

/// What a row takes in a memtable besides its key and value, about.
const ROW_SIZE: usize = 32;

/// The rows of an entry, with its messages as bytes already.
///
/// The shard makes these: it has the messages in its cache, and its allocator gets their memory back while that is, too.
pub(super) struct Handed {
    pub(super) slot: SlotId,
    applied: LogId,
    /// The keys of all messages, then their values: one allocation, which their rows in the memtable share.
    bytes: ByteView,
    /// Where each key and value stands.
    messages: Vec<(Range<usize>, Range<usize>)>,
    hints: Vec<Hint>,
    /// Whose messages they are.
    channels: Vec<Name>,
    others: Vec<Row>,
}

impl Handed {
    pub(super) fn new(Persist { slot, applied, mut rows }: Persist) -> Result<Self, StorageError> {
        let stored =
            || rows.iter().filter_map(|row| if let Row::Message(m) = row { Some(m) } else { None });
        let count = stored().count();
        let mut bytes = Writer::with_capacity(stored().map(|m| message::row_size(m)).sum());
        let (mut messages, mut hints) = (Vec::with_capacity(count), Vec::with_capacity(2 * count));
        let mut channels: Vec<Name> = Vec::new();
        for stored in stored() {
            let start = bytes.size();
            bytes = message::write_key(bytes, slot, &stored.channel, stored.seq)?;
            messages.push((start..bytes.size(), 0..0));
            hints.extend(Hint::of(slot, stored));
            if channels.last() != Some(&stored.channel.id) {
                channels.push(stored.channel.id.clone());
            }
        }
        for (stored, (_, value)) in stored().zip(&mut messages) {
            let start = bytes.size();
            bytes = message::write(bytes, stored);
            *value = start..bytes.size();
        }
        rows.retain(|row| !matches!(row, Row::Message(_)));
        let bytes = bytes.done().into();
        Ok(Self { slot, applied, bytes, messages, hints, channels, others: rows })
    }
}

/// A row that is written, or goes.
pub(super) struct Change {
    pub(super) table: Table,
    pub(super) key: UserKey,
    pub(super) value: Option<UserValue>,
}

/// Rows that are committed together.
#[derive(Default)]
pub(super) struct Pending {
    /// In the order of writing.
    changes: Vec<Change>,
    hints: Vec<Hint>,
    applied: BTreeMap<SlotId, LogId>,
    /// Ids of the channels and users of which reads would miss something.
    owners: Set<Name>,
    size: u64,
}

impl Pending {
    /// Takes rows and position over.
    pub(super) fn add(&mut self, handed: Handed) -> Result<(), StorageError> {
        let Handed { slot, applied, bytes, messages, hints, channels, others } = handed;
        for (key, value) in messages {
            let (key, value) = (bytes.slice(key).into(), Some(bytes.slice(value).into()));
            self.push(Change { table: Table::Message, key, value });
        }
        self.hints.extend(hints);
        self.owners.extend(channels);
        for row in others {
            let raw = keyspace::encode(slot, &row)?;
            let (key, value) = (raw.key.into(), raw.value.map(UserValue::from));
            self.push(Change { table: raw.table, key, value });
            self.owners.extend(owner_of(row));
        }
        self.applied.insert(slot, applied);
        Ok(())
    }

    fn push(&mut self, change: Change) {
        let value_size = change.value.as_ref().map_or(0, |value| value.len());
        self.size += (change.key.len() + value_size + ROW_SIZE) as u64;
        self.changes.push(change);
    }

    /// Whether the answer to a read could be another one after the commit.
    pub(super) fn changes(&self, read: &Read) -> bool {
        let has = |id: &Name| self.owners.contains(id);
        match read {
            Read::Channel(channel)
            | Read::Messages { channel, .. }
            | Read::Find { channel, .. } => has(&channel.id),
            Read::User(uid) => has(uid),
            Read::Users(uids) => uids.iter().any(has),
            Read::Summaries { items, .. } => items.iter().any(|item| has(&item.channel.id)),
            Read::Stream(stream) => has(&stream.channel.id),
            Read::Streams(streams) => streams.iter().any(|stream| has(&stream.channel.id)),
            Read::Scan(_) | Read::Notices { .. } => !self.is_empty(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.applied.is_empty()
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn applied(&self) -> &BTreeMap<SlotId, LogId> {
        &self.applied
    }

    pub(super) fn hints(&self) -> &[Hint] {
        &self.hints
    }

    /// What is left of all changes, positions among them. In the order of keys: a memtable then finds each place by the way
    /// that it has just gone.
    pub(super) fn into_changes(self) -> Vec<Change> {
        let mut changes = self.changes;
        changes.extend(self.applied.into_iter().map(|(slot, applied)| {
            let raw = keyspace::encode_applied(slot, applied);
            Change { table: raw.table, key: raw.key.into(), value: raw.value.map(UserValue::from) }
        }));
        changes.sort_by(|a, b| (a.table, &a.key).cmp(&(b.table, &b.key)));
        changes.dedup_by(|later, kept| {
            let is_same = later.table == kept.table && later.key == kept.key;
            if is_same {
                kept.value = later.value.take();
            }
            is_same
        });
        changes
    }
}

/// Sorted changes, with the messages that follow each other as runs.
pub(super) fn in_runs(changes: Vec<Change>) -> impl Iterator<Item = Change> {
    let mut changes = changes.into_iter();
    std::iter::from_fn(move || {
        let messages = changes.as_slice().iter().map_while(|Change { table, key, value }| {
            Some((&**key, value.as_deref()?)).filter(|_| *table == Table::Message)
        });
        let Some((value, count)) = run::encode(messages) else { return changes.next() };
        // A copy: the key would keep all messages of its entry in memory.
        let key = UserKey::new(&changes.nth(count - 1)?.key);
        Some(Change { table: Table::Message, key, value: Some(value.into()) })
    })
}

/// The channel or user by whose id a row is read, unless only scans, notices and starts read it.
fn owner_of(row: Row) -> Option<Name> {
    match row {
        Row::Message(message) => Some(message.channel.id.clone()),
        Row::Sent { channel, .. } | Row::Info { channel, .. } | Row::ListItem { channel, .. } => {
            Some(channel.id)
        }
        Row::Stream { stream, .. } => Some(stream.channel.id),
        Row::Device { uid, .. }
        | Row::Conversation { uid, .. }
        | Row::CommandDevice { uid, .. }
        | Row::CommandPosition { uid, .. } => Some(uid),
        Row::Dedupe { .. }
        | Row::Outbox { .. }
        | Row::Received { .. }
        | Row::ClusterKey { .. }
        | Row::NoClusterKey { .. }
        | Row::Membership(_)
        | Row::Dated { .. }
        | Row::Notice { .. }
        | Row::NoticeHead(_) => None,
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use jindou_core::id::{ChannelId, ShardId};
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{
        MemoryState, StateStorage, completions,
        testing::{any_read, any_row},
        wait,
    };

    const SLOT: SlotId = SlotId(3);

    fn persist(index: u64, rows: Vec<Row>) -> Persist {
        Persist { slot: SLOT, applied: LogId { term: 1, node: 1, index }, rows }
    }

    fn pending(entries: &[Vec<Row>]) -> Pending {
        let mut pending = Pending::default();
        for (index, rows) in (1..).zip(entries) {
            pending.add(Handed::new(persist(index, rows.clone())).unwrap()).unwrap();
        }
        pending
    }

    #[test]
    fn messages_that_follow_each_other_become_a_run() {
        let change = |(id, seq)| Change {
            table: Table::Message,
            key: message::key(SLOT, &ChannelId::new(id, 2), seq).unwrap().into(),
            value: Some([1].into()),
        };
        let changes =
            [("g", 1), ("g", 2), ("g", 3), ("g", 4), ("h", 1), ("h", 2)].map(change).into();
        let rows = in_runs(changes).map(|change| {
            let (_, channel, seq) = message::parse_key(&change.key).unwrap();
            let run = run::decode(&change.key, &change.value.unwrap()).unwrap();
            (channel.id.to_string(), run.map_or(seq, |run| run.first)..=seq)
        });
        let expected = [("g", 1..=4), ("h", 1..=1), ("h", 2..=2)];
        assert_eq!(rows.collect::<Vec<_>>(), expected.map(|(id, seqs)| (id.to_owned(), seqs)));
    }

    proptest! {
        #[test]
        fn the_last_change_of_each_row_is_left_in_order(entries in vec(vec(any_row(), 0..12), 1..12)) {
            let rows = entries.iter().flatten().map(|row| keyspace::encode(SLOT, row).unwrap());
            let applied = persist(entries.len() as u64, Vec::new()).applied;
            let rows = rows.chain([keyspace::encode_applied(SLOT, applied)]);
            let last: BTreeMap<_, _> = rows.map(|raw| ((raw.table, raw.key), raw.value)).collect();
            let left = pending(&entries).into_changes().into_iter().map(|Change { table, key, value }| {
                ((table, key.to_vec()), value.map(|value| value.to_vec()))
            });
            prop_assert_eq!(left.collect::<Vec<_>>(), Vec::from_iter(last));
        }

        #[test]
        fn a_read_that_does_not_wait_misses_nothing(
            rows in vec(any_row(), 1..6),
            reads in vec(any_read(), 100),
        ) {
            let (without, with) = (MemoryState::new(), MemoryState::new());
            let (from, _) = completions(ShardId(0), Arc::new(|| {}));
            with.persist(persist(1, rows.clone()), &from);
            let pending = pending(&[rows]);
            for read in reads.into_iter().filter(|read| !pending.changes(read)) {
                let answer = |state: &MemoryState| {
                    format!("{:?}", wait(|done| state.read(SLOT, read.clone(), done)))
                };
                prop_assert_eq!(answer(&without), answer(&with));
            }
        }
    }
}

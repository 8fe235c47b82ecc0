//! Groups pending `message` and `sent` rows by channel. They make up most rows, so a commit sorts
//! channels instead of rows and builds keys only for the rows it writes.

use std::{cmp::Ordering, ops::Range};

use jindou_core::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        message::Message,
        row::Row,
    },
    util::map::{Map, Set},
};
use smallvec::SmallVec;

use super::{Change, ROW_OVERHEAD, rewrites::ChannelRewrite};
use crate::{
    backup::record::RecordWriter,
    codec::{Writer, name_bytes},
    error::StorageError,
    keyspace::{Table, message, run, sent},
};

/// One entry's `message` and `sent` rows.
pub(super) struct Appended {
    /// The concatenated message values.
    values: Vec<u8>,
    /// In write order. Under light load, an entry has one row of each table.
    items: SmallVec<[NewRow; 2]>,
}

struct NewRow {
    channel: ChannelId,
    seq: u64,
    kind: Kind,
}

enum Kind {
    /// A message's range in `values`.
    Message(Range<usize>),
    SentBy(Name),
}

pub(super) fn messages_of(rows: &[Row]) -> impl Iterator<Item = &Message> {
    rows.iter()
        .filter_map(|row| if let Row::Message(stored) = row { Some(&**stored) } else { None })
}

impl Appended {
    /// Extracts the `message` and `sent` rows.
    pub(super) fn new(rows: &[Row]) -> Self {
        let mut values =
            Writer::with_capacity(messages_of(rows).map(message::encoded_size_max).sum());
        let mut items = SmallVec::with_capacity(2 * messages_of(rows).count());
        for row in rows {
            if let Row::Message(stored) = row {
                let start = values.size();
                values = message::write(values, stored);
                let kind = Kind::Message(start..values.size());
                items.push(NewRow { channel: stored.channel.clone(), seq: stored.seq, kind });
            } else if let Row::Sent { channel, uid, seq } = row {
                let kind = Kind::SentBy(uid.clone());
                items.push(NewRow { channel: channel.clone(), seq: *seq, kind });
            }
        }
        Self { values: values.finish(), items }
    }

    /// The rows as backup records.
    pub(super) fn records(&self) -> Result<RecordWriter, StorageError> {
        let mut records = RecordWriter::with_capacity(self.size());
        for NewRow { channel, seq, kind } in &self.items {
            match kind {
                Kind::Message(range) => {
                    let value = self.values.get(range.clone()).unwrap_or_default();
                    records.message(channel, *seq, value)?;
                }
                Kind::SentBy(uid) => records.sent(channel, uid, *seq)?,
            }
        }
        Ok(records)
    }

    /// Approximate memtable size if stored without runs.
    pub(super) fn size(&self) -> usize {
        let keys = self.items.iter().map(|item| message::key_size(&item.channel) + ROW_OVERHEAD);
        self.values.len() + keys.sum::<usize>()
    }
}

/// One commit's `message` and `sent` rows.
#[derive(Default)]
pub(super) struct Histories {
    /// One buffer per entry or replacement.
    values: Vec<Vec<u8>>,
    channels: Map<(RaftGroupId, ChannelId), History>,
}

/// One channel's pending rows, in write order. With many channels, most have one message per commit.
#[derive(Default)]
struct History {
    /// The channel's key prefix in both tables.
    prefix: Vec<u8>,
    messages: SmallVec<[PendingMessage; 1]>,
    sent: SmallVec<[(Name, u64); 1]>,
}

/// A message's seq and the location of its value.
struct PendingMessage {
    seq: u64,
    entry: usize,
    value: Range<usize>,
}

impl PendingMessage {
    fn value_in<'a>(&self, values: &'a [Vec<u8>]) -> &'a [u8] {
        values.get(self.entry).and_then(|all| all.get(self.value.clone())).unwrap_or_default()
    }
}

impl Histories {
    /// Adds an entry and records its channel IDs in `owners`.
    pub(super) fn add(
        &mut self,
        raft_group: RaftGroupId,
        Appended { values, items }: Appended,
        owners: &mut Set<Name>,
    ) -> Result<(), StorageError> {
        let entry = self.values.len();
        self.values.push(values);
        for items in items.chunk_by(|a, b| a.channel == b.channel) {
            let Some(NewRow { channel, .. }) = items.first() else { continue };
            let history = self.channels.entry((raft_group, channel.clone())).or_default();
            if history.prefix.is_empty() {
                history.prefix = message::prefix(raft_group, channel)?;
                owners.insert(channel.id.clone());
            }
            for NewRow { seq, kind, .. } in items {
                match kind {
                    Kind::Message(value) => {
                        history.messages.push(PendingMessage {
                            seq: *seq,
                            entry,
                            value: value.clone(),
                        });
                    }
                    Kind::SentBy(uid) => {
                        name_bytes(sent::NAME, uid)?;
                        match history.sent.last_mut() {
                            Some((last, last_seq)) if last == uid => *last_seq = *seq,
                            Some(_) | None => history.sent.push((uid.clone(), *seq)),
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes and replaces a channel's pending messages.
    pub(super) fn rewrite(&mut self, owner: &(RaftGroupId, ChannelId), rewrite: &ChannelRewrite) {
        let Some(history) = self.channels.get_mut(owner) else { return };
        history.messages.retain(|message| message.seq >= rewrite.first_kept());
        for message in &mut history.messages {
            if let Some(new) = rewrite.replacement(message.seq, message.value_in(&self.values)) {
                (message.entry, message.value) = (self.values.len(), 0..new.len());
                self.values.push(new.to_vec());
            }
        }
    }

    /// The rows of both tables, in the order of their keys.
    pub(super) fn into_changes(mut self) -> impl Iterator<Item = Change> {
        let mut histories: Vec<&mut History> = self.channels.values_mut().collect();
        histories.sort_unstable_by(|a, b| a.prefix.cmp(&b.prefix));
        let [mut messages, mut sent] = [histories.len(); 2].map(Vec::with_capacity);
        for history in histories {
            history.write_messages(&self.values, &mut messages);
            history.write_sent(&mut sent);
        }
        messages.into_iter().chain(sent)
    }
}

/// Writes a channel's ascending `(seq, value)` pairs, packing consecutive ones into runs.
pub(super) fn pack<'a>(
    prefix: &[u8],
    mut messages: impl Iterator<Item = (u64, &'a [u8])> + Clone,
    changes: &mut Vec<Change>,
) {
    while let Some((_, first)) = messages.clone().next() {
        let (value, count) = match run::encode(messages.clone()) {
            Some((run, count)) => (run.into(), count),
            None => (first.into(), 1),
        };
        let Some((last, _)) = messages.nth(count - 1) else { break };
        let key = message::join_key(prefix, last).into();
        changes.push(Change { table: Table::Message, key, value: Some(value) });
    }
}

/// Sorts items and yields the last of each set of equals.
fn last_of_each<T>(
    items: &mut [T],
    compare: impl Fn(&T, &T) -> Ordering + Copy,
) -> impl Iterator<Item = &T> + Clone {
    items.sort_by(compare);
    items.chunk_by(move |a, b| compare(a, b).is_eq()).filter_map(<[T]>::last)
}

impl History {
    fn write_messages(&mut self, values: &[Vec<u8>], changes: &mut Vec<Change>) {
        let messages = last_of_each(&mut self.messages, |a, b| a.seq.cmp(&b.seq));
        let messages = messages.map(|message| (message.seq, message.value_in(values)));
        pack(&self.prefix, messages, changes);
    }

    fn write_sent(&mut self, changes: &mut Vec<Change>) {
        let sent = last_of_each(&mut self.sent, |(a, _), (b, _)| a.cmp(b));
        changes.extend(sent.map(|(uid, seq)| Change {
            table: Table::Sent,
            key: sent::join_key(&self.prefix, uid).into(),
            value: Some(sent::encode(*seq).into()),
        }));
    }
}

//! Encodes a Raft group's in-memory rows for snapshots, hashes and scans.

use std::collections::BTreeMap;

use bytes::Bytes;
use fjall::UserValue;
use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    row::{Row, Rows},
    scan::Scan,
};
use jindou_model::store::MemoryRows;

use crate::{
    error::StorageError,
    keyspace::{self, RawRow, Table},
    scan::{self, KeyRange, Keys, RowIter, RowSource},
    state::{hash::StateHash, snapshot::chunk::ChunkWriter},
};

/// All encoded rows, ordered by table and key.
fn raw_rows(group: &MemoryRows, raft_group: RaftGroupId) -> Result<Vec<RawRow>, StorageError> {
    let messages = group.messages.values().flat_map(BTreeMap::values);
    let rows =
        messages
            .map(|message| Row::Message(message.clone()))
            .chain(group.sent.iter().map(|((channel, uid), seq)| Row::Sent {
                channel: channel.clone(),
                uid: uid.clone(),
                seq: *seq,
            }))
            .chain(group.infos.iter().map(|(channel, (info, times))| Row::Info {
                channel: channel.clone(),
                info: *info,
                times: *times,
            }))
            .chain(group.lists.iter().flat_map(|((channel, list), items)| {
                items.iter().map(|(uid, added_ms)| Row::ListItem {
                    channel: channel.clone(),
                    list: *list,
                    uid: uid.clone(),
                    added_ms: Some(*added_ms),
                })
            }))
            .chain(group.devices.iter().flat_map(|(uid, devices)| {
                devices.iter().map(|(device_flag, device)| Row::Device {
                    uid: uid.clone(),
                    device_flag: *device_flag,
                    device: device.clone(),
                })
            }))
            .chain(group.conversations.iter().flat_map(|(uid, rows)| {
                rows.iter().map(|((kind, id), row)| Row::Conversation {
                    uid: uid.clone(),
                    channel: ChannelId::new(id.clone(), *kind),
                    conversation: Some(*row),
                })
            }))
            .chain(group.command_devices.iter().flat_map(|(uid, devices)| {
                devices.iter().map(|(device_id, requested_ms)| Row::CommandDevice {
                    uid: uid.clone(),
                    device_id: device_id.clone(),
                    requested_ms: Some(*requested_ms),
                })
            }))
            .chain(group.command_positions.iter().flat_map(|(uid, positions)| {
                positions.iter().map(|((device_id, channel), position)| Row::CommandPosition {
                    uid: uid.clone(),
                    device_id: device_id.clone(),
                    channel: channel.clone(),
                    position: Some(*position),
                })
            }))
            .chain(group.dedupe.iter().map(|(index, records)| Row::Dedupe {
                index: *index,
                records: Some(records.clone()),
            }))
            .chain(group.outbox.iter().map(|(key, changes)| Row::Outbox {
                target: key.0,
                index: key.1,
                changes: Some(changes.clone()),
            }))
            .chain(
                group
                    .received
                    .iter()
                    .map(|(source, index)| Row::Received { source: *source, index: *index }),
            )
            .chain(
                group
                    .cluster
                    .iter()
                    .map(|(key, value)| Row::ClusterKey { key: key.clone(), value: value.clone() }),
            )
            .chain(group.streams.iter().flat_map(|(stream, parts)| {
                parts
                    .values()
                    .map(|part| Row::Stream { stream: stream.clone(), part: part.clone() })
            }))
            .chain(group.membership.clone().map(Row::Membership))
            .chain(group.creation_times.iter().map(|(what, created_ns)| Row::TimeIndex {
                target: what.clone(),
                created_ns: *created_ns,
            }))
            .chain(group.histories.iter().map(|(channel, state)| Row::HistoryState {
                channel: channel.clone(),
                state: *state,
            }))
            .chain(group.extras.iter().map(|((channel, key), value)| Row::Extra {
                channel: channel.clone(),
                key: key.clone(),
                value: Some(value.clone()),
            }))
            .chain(group.webhook_queue_head.map(Row::WebhookQueueHead))
            .chain(
                group
                    .webhook_events
                    .iter()
                    .map(|(number, row)| Row::Webhook { number: *number, row: Some(row.clone()) }),
            );
    let mut raw: Vec<RawRow> =
        rows.map(|row| keyspace::encode(raft_group, &row)).collect::<Result<_, _>>()?;
    raw.extend(group.applied.map(|at| keyspace::encode_applied(raft_group, at)));
    let offset = |table| Table::ALL.iter().position(|other| *other == table);
    raw.sort_by(|a, b| (offset(a.table), &a.key).cmp(&(offset(b.table), &b.key)));
    Ok(raw)
}

pub(super) fn chunks(
    group: &MemoryRows,
    raft_group: RaftGroupId,
) -> Result<Vec<Bytes>, StorageError> {
    let mut writer = ChunkWriter::new(raft_group);
    let mut chunks = Vec::new();
    for row in raw_rows(group, raft_group)? {
        let value = row.value.unwrap_or_default();
        chunks.extend(writer.add(row.table, &row.key, &value));
    }
    chunks.push(writer.finish());
    Ok(chunks)
}

pub(super) fn hash(group: &MemoryRows, raft_group: RaftGroupId) -> Result<u128, StorageError> {
    let mut hash = StateHash::default();
    for row in raw_rows(group, raft_group)? {
        hash.add(row.table, &row.key, &row.value.unwrap_or_default());
    }
    Ok(hash.finish())
}

pub(super) fn scan(group: &MemoryRows, scan: &Scan) -> Result<Rows, StorageError> {
    let rows = raw_rows(group, scan.raft_group)?.into_iter();
    let rows = rows.map(|row| ((row.table, row.key), row.value.unwrap_or_default()));
    scan::page(&RawRows(rows.collect()), scan).map(Rows::Scanned)
}

/// A Raft group's encoded rows.
struct RawRows(BTreeMap<(Table, Vec<u8>), Vec<u8>>);

impl RowSource for RawRows {
    fn keys(&self, table: Table, range: KeyRange) -> Keys<'_> {
        Box::new(self.rows(table, range).map(|row| row.map(|(key, _)| key)))
    }

    fn rows(&self, table: Table, range: KeyRange) -> RowIter<'_> {
        let rows = self.0.iter().filter(move |((of, key), _)| {
            *of == table && std::ops::RangeBounds::contains(&range.0, key)
        });
        Box::new(rows.map(|((_, key), value)| Ok((key.as_slice().into(), value.as_slice().into()))))
    }

    fn value(&self, table: Table, key: &[u8]) -> Result<Option<UserValue>, StorageError> {
        Ok(self.0.get(&(table, key.to_vec())).map(|value| value.as_slice().into()))
    }

    fn candidate_seqs(&self, raft_group: RaftGroupId, id: i64) -> Result<Vec<u64>, StorageError> {
        let mut seqs = Vec::new();
        for row in self.rows(Table::Message, KeyRange::with_prefix(&raft_group.0.to_be_bytes())) {
            let (key, value) = row?;
            let (_, channel, seq) = keyspace::message::parse_key(&key)?;
            if keyspace::message::decode(&channel, seq, &value)?.id == id {
                seqs.push(seq);
            }
        }
        Ok(seqs)
    }
}

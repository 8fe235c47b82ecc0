//! Row formats, one file per keyspace. [`Table`] lists the replicated keyspaces of the state
//! database.
//!
//! Their keys start with the Raft group ID, so each group occupies one range per keyspace.

pub(crate) mod applied;
pub(crate) mod channel;
pub(crate) mod cluster;
pub(crate) mod commit;
pub(crate) mod conversation;
pub(crate) mod dedupe;
pub(crate) mod device;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod legacy_install;
pub(crate) mod list;
pub(crate) mod message;
pub(crate) mod outbox;
pub(crate) mod raft_log;
pub(crate) mod received;
pub(crate) mod run;
pub(crate) mod sent;
pub(crate) mod stream;
pub(crate) mod webhook_event;

use jindou_core::model::{
    id::{LogId, RaftGroupId},
    row::{OnBackup, OnPurge, Row, RowKind},
};

use crate::{error::StorageError, keyspace::index::creation_time};

/// A keyspace of replicated state. Discriminants appear in snapshot chunks and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Table {
    Message = 1,
    Sent = 2,
    Channel = 3,
    List = 4,
    Device = 5,
    Conversation = 6,
    Dedupe = 7,
    Outbox = 8,
    Received = 9,
    Cluster = 10,
    /// A snapshot install writes it last.
    Applied = 11,
    Stream = 12,
    CreationTime = 13,
    WebhookEvent = 14,
    History = 15,
}

impl Table {
    /// In snapshot and hash order.
    pub(crate) const ALL: [Self; 15] = [
        Self::Message,
        Self::Sent,
        Self::Channel,
        Self::List,
        Self::Device,
        Self::Conversation,
        Self::Dedupe,
        Self::Outbox,
        Self::Received,
        Self::Cluster,
        Self::Applied,
        Self::Stream,
        Self::CreationTime,
        Self::WebhookEvent,
        Self::History,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Message => message::NAME,
            Self::Sent => sent::NAME,
            Self::Channel => channel::NAME,
            Self::List => list::NAME,
            Self::Device => device::NAME,
            Self::Conversation => conversation::NAME,
            Self::Dedupe => dedupe::NAME,
            Self::Outbox => outbox::NAME,
            Self::Received => received::NAME,
            Self::Cluster => cluster::NAME,
            Self::Applied => applied::NAME,
            Self::Stream => stream::NAME,
            Self::CreationTime => creation_time::NAME,
            Self::WebhookEvent => webhook_event::NAME,
            Self::History => history::NAME,
        }
    }

    /// One of its kinds of rows. Backups and purges work on whole keyspaces, so all agree on those.
    fn kind(self) -> RowKind {
        match self {
            Self::Message => RowKind::Message,
            Self::Sent => RowKind::Sent,
            Self::Channel => RowKind::ChannelInfo,
            Self::List => RowKind::Member,
            Self::Device => RowKind::Device,
            Self::Conversation => RowKind::Conversation,
            Self::Dedupe => RowKind::Dedupe,
            Self::Outbox => RowKind::Outbox,
            Self::Received => RowKind::Received,
            Self::Cluster => RowKind::ClusterSetting,
            Self::Applied => RowKind::AppliedPosition,
            Self::Stream => RowKind::StreamContent,
            Self::CreationTime => RowKind::UserTime,
            Self::WebhookEvent => RowKind::WebhookEvent,
            Self::History => RowKind::HistoryState,
        }
    }

    pub(crate) fn is_backed_up(self) -> bool {
        self.kind().lifecycle().backup == OnBackup::Copies
    }

    pub(crate) fn is_purged(self) -> bool {
        self.kind().lifecycle().purge != OnPurge::Skips
    }

    /// The number in snapshot chunks.
    pub(crate) fn code(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|table| table.code() == code)
    }
}

/// A row as bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RawRow {
    pub(crate) table: Table,
    pub(crate) key: Vec<u8>,
    /// `None` deletes the row.
    pub(crate) value: Option<Vec<u8>>,
}

/// A decoded row.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    Row(Row),
    Applied(LogId),
}

/// Encodes a row that has one key.
pub(crate) fn encode(raft_group: RaftGroupId, row: &Row) -> Result<RawRow, StorageError> {
    let (table, key, value) = match row {
        Row::Message(message) => (
            Table::Message,
            message::key(raft_group, &message.channel, message.seq)?,
            Some(message::encode(message)),
        ),
        Row::Sent { channel, uid, seq } => {
            (Table::Sent, sent::key(raft_group, channel, uid)?, Some(sent::encode(*seq)))
        }
        Row::Info { channel, info, times } => {
            (Table::Channel, channel::key(raft_group, channel)?, Some(channel::encode(info, times)))
        }
        Row::ListItem { channel, list, uid, added_ms } => {
            (Table::List, list::key(raft_group, channel, *list, uid)?, added_ms.map(list::encode))
        }
        Row::Device { uid, device_flag, device } => (
            Table::Device,
            device::key(raft_group, uid, *device_flag)?,
            Some(device::encode(device)),
        ),
        Row::Conversation { uid, channel, conversation } => (
            Table::Conversation,
            conversation::key(raft_group, uid, channel)?,
            conversation.as_ref().map(conversation::encode),
        ),
        Row::CommandDevice { uid, device_id, requested_ms } => (
            Table::Conversation,
            conversation::device_key(raft_group, uid, device_id)?,
            requested_ms.map(conversation::encode_device),
        ),
        Row::CommandPosition { uid, device_id, channel, position } => (
            Table::Conversation,
            conversation::position_key(raft_group, uid, device_id, channel)?,
            position.as_ref().map(conversation::encode_position),
        ),
        Row::Dedupe { index, records } => {
            (Table::Dedupe, dedupe::key(raft_group, *index), records.as_deref().map(dedupe::encode))
        }
        Row::Outbox { target, index, changes } => (
            Table::Outbox,
            outbox::key(raft_group, *target, *index),
            changes.as_deref().map(outbox::encode),
        ),
        Row::Received { source, index } => {
            (Table::Received, received::key(raft_group, *source), Some(received::encode(*index)))
        }
        Row::ClusterKey { key, value } => {
            (Table::Cluster, cluster::key(raft_group, key)?, Some(cluster::encode(value)))
        }
        Row::DeleteClusterKey { key } => (Table::Cluster, cluster::key(raft_group, key)?, None),
        Row::Membership(membership) => (
            Table::Applied,
            applied::key(raft_group, applied::RowKind::Membership),
            Some(applied::encode_membership(membership)),
        ),
        Row::Stream { stream, part } => {
            (Table::Stream, stream::key(raft_group, stream, part)?, Some(stream::encode(part)))
        }
        Row::TimeIndex { target: what, created_ns } => (
            Table::CreationTime,
            creation_time::key(raft_group, what, *created_ns)?,
            Some(creation_time::encode()),
        ),
        Row::Webhook { number, row } => (
            Table::WebhookEvent,
            webhook_event::key(raft_group, *number),
            row.as_ref().map(webhook_event::encode),
        ),
        Row::WebhookQueueHead(head) => (
            Table::WebhookEvent,
            webhook_event::key(raft_group, webhook_event::HEAD),
            Some(webhook_event::encode_head(head)),
        ),
        Row::HistoryState { channel, state } => (
            Table::History,
            history::key(raft_group, channel, &[])?,
            Some(history::encode_state(state)),
        ),
        Row::Extra { key, .. } if key.is_empty() => {
            return Err(StorageError::corrupt(history::NAME, "extra key is empty"));
        }
        Row::Extra { channel, key, value } => (
            Table::History,
            history::key(raft_group, channel, key)?,
            value.as_deref().map(history::encode_extra),
        ),
        Row::DeleteDevice { uid, device_flag } => {
            (Table::Device, device::key(raft_group, uid, *device_flag)?, None)
        }
        Row::DeleteTimeIndex { target, created_ns } => {
            (Table::CreationTime, creation_time::key(raft_group, target, *created_ns)?, None)
        }
        Row::ReplaceMessage(_) | Row::DeleteMessages { .. } | Row::DeleteStream(_) => {
            return Err(StorageError::corrupt(message::NAME, "keys depend on the stored rows"));
        }
    };
    Ok(RawRow { table, key, value })
}

/// Encodes a Raft group's applied position.
pub(crate) fn encode_applied(raft_group: RaftGroupId, applied: LogId) -> RawRow {
    RawRow {
        table: Table::Applied,
        key: applied::key(raft_group, applied::RowKind::Position),
        value: Some(applied::encode_position(applied)),
    }
}

/// Decodes a stored row and its Raft group.
pub(crate) fn decode(
    table: Table,
    key: &[u8],
    value: &[u8],
) -> Result<(RaftGroupId, Stored), StorageError> {
    let (raft_group, row) = match table {
        Table::Message => {
            let (raft_group, channel, seq) = message::parse_key(key)?;
            (raft_group, Row::Message(message::decode(&channel, seq, value)?))
        }
        Table::Sent => {
            let (raft_group, channel, uid) = sent::parse_key(key)?;
            let seq = sent::decode(value)?;
            (raft_group, Row::Sent { channel, uid, seq })
        }
        Table::Channel => {
            let (raft_group, channel) = channel::parse_key(key)?;
            let (info, times) = channel::decode(value)?;
            (raft_group, Row::Info { channel, info, times })
        }
        Table::List => {
            let (raft_group, channel, list, uid) = list::parse_key(key)?;
            let row = Row::ListItem { channel, list, uid, added_ms: Some(list::decode(value)?) };
            (raft_group, row)
        }
        Table::Device => {
            let (raft_group, uid, device_flag) = device::parse_key(key)?;
            let row = Row::Device { uid, device_flag, device: device::decode(value)? };
            (raft_group, row)
        }
        Table::Conversation => conversation::parse(key, value)?,
        Table::History => history::parse(key, value)?,
        Table::Dedupe => {
            let (raft_group, index) = dedupe::parse_key(key)?;
            let records = Some(dedupe::decode(value)?);
            (raft_group, Row::Dedupe { index, records })
        }
        Table::Outbox => {
            let (raft_group, target, index) = outbox::parse_key(key)?;
            let row = Row::Outbox { target, index, changes: Some(outbox::decode(value)?) };
            (raft_group, row)
        }
        Table::Received => {
            let (raft_group, source) = received::parse_key(key)?;
            let index = received::decode(value)?;
            (raft_group, Row::Received { source, index })
        }
        Table::Cluster => {
            let (raft_group, key) = cluster::parse_key(key)?;
            let value = cluster::decode(value)?;
            (raft_group, Row::ClusterKey { key, value })
        }
        Table::Stream => {
            let (raft_group, stream, part) = stream::decode(key, value)?;
            (raft_group, Row::Stream { stream, part })
        }
        Table::CreationTime => {
            let (raft_group, what, created_ns) = creation_time::parse_key(key)?;
            creation_time::decode(value)?;
            (raft_group, Row::TimeIndex { target: what, created_ns })
        }
        Table::WebhookEvent => match webhook_event::parse_key(key)? {
            (raft_group, webhook_event::HEAD) => {
                (raft_group, Row::WebhookQueueHead(webhook_event::decode_head(value)?))
            }
            (raft_group, number) => {
                (raft_group, Row::Webhook { number, row: Some(webhook_event::decode(value)?) })
            }
        },
        Table::Applied => match applied::parse_key(key)? {
            (raft_group, applied::RowKind::Position) => {
                return Ok((raft_group, Stored::Applied(applied::decode_position(value)?)));
            }
            (raft_group, applied::RowKind::Membership) => {
                (raft_group, Row::Membership(applied::decode_membership(value)?))
            }
        },
    };
    Ok((raft_group, Stored::Row(row)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_row;

    #[test]
    fn table_names_and_codes_are_unique() {
        for (index, table) in Table::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(table.code()), index + 1);
            assert_eq!(Table::from_code(table.code()), Some(table));
        }
        let mut names = Table::ALL.map(Table::name).to_vec();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Table::ALL.len());
        assert_eq!(Table::from_code(0), None);
    }

    proptest! {
        #[test]
        fn backups_and_purges_follow_the_row_kinds(row in any_row()) {
            if let Some(kind) = RowKind::of(&row) {
                let table = encode(RaftGroupId(0), &row).unwrap().table;
                let is_copied = kind.lifecycle().backup == OnBackup::Copies;
                prop_assert_eq!(table.is_backed_up(), is_copied);
                prop_assert_eq!(crate::backup::record::encode(&row).unwrap().is_some(), is_copied);
                prop_assert_eq!(table.is_purged(), kind.lifecycle().purge != OnPurge::Skips);
            }
        }

        #[test]
        fn encoding_round_trips(raft_group: u16, row in any_row()) {
            let raw = encode(RaftGroupId(raft_group), &row).unwrap();
            prop_assert!(raw.key.starts_with(&raft_group.to_be_bytes()));
            if let Some(value) = raw.value {
                let (decoded_group, decoded) = decode(raw.table, &raw.key, &value).unwrap();
                prop_assert_eq!(decoded_group, RaftGroupId(raft_group));
                prop_assert_eq!(format!("{decoded:?}"), format!("{:?}", Stored::Row(row)));
            }
        }
    }
}

//! Records: rows as a backup stores them, without Raft groups, runs, partitions or search indexes.
//!
//! ```text
//! key    table u8 | the row's key after its Raft group
//! value  the row's value, which starts with its version; none deletes the row
//!
//! Only in the change feed, whose records are replayed in order:
//! 128 | channel | seq u64        message      replaces a message
//! 129 | channel | through u64    after u64    deletes a range of messages
//! 130 | channel | client_msg_no  none         deletes a stream
//! ```
//!
//! Version 1 uses the table numbers and row encodings of data format 11, and is frozen by
//! `tests/fixtures/backup-records-1.tsv`. A keyspace that changes its encoding must be translated
//! here. Later versions only add kinds of rows or values, which their release's entry format
//! introduces ([`jindou_core::release`]).

use bytes::Bytes;
use jindou_backup::Record;
use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    row::Row,
    stream::StreamKey,
};

use crate::{
    codec::{Cursor, parse_exact},
    error::StorageError,
    keyspace::{
        self, Stored, Table, cluster, conversation, dedupe, device, index::creation_time, list,
        message, outbox, sent, stream, webhook_event,
    },
};

type Result<T> = std::result::Result<T, StorageError>;

/// A key and its value.
pub type OwnedRecord = (Vec<u8>, Option<Vec<u8>>);

const NAME: &str = "backup record";
const REPLACE_MESSAGE: u8 = 128;
const DELETE_MESSAGES: u8 = 129;
const DELETE_STREAM: u8 = 130;
/// The placeholder in keys that pass through a keyspace's codec.
const GROUP: RaftGroupId = RaftGroupId(0);

fn without_group(key: &[u8]) -> &[u8] {
    key.get(size_of::<u16>()..).unwrap_or_default()
}

/// Returns `None` for a row that backups do not include.
pub fn encode(row: &Row) -> Result<Option<OwnedRecord>> {
    let (kind, key, value) = match row {
        Row::Membership(_) => return Ok(None),
        Row::ReplaceMessage(new) => {
            let key = message::key(GROUP, &new.channel, new.seq)?;
            (REPLACE_MESSAGE, key, Some(message::encode(new)))
        }
        Row::DeleteMessages { channel, after, through } => {
            let key = message::key(GROUP, channel, *through)?;
            (DELETE_MESSAGES, key, Some(after.to_be_bytes().to_vec()))
        }
        Row::DeleteStream(key) => (DELETE_STREAM, stream::prefix(GROUP, key)?, None),
        // No wildcard: a new kind needs a fixture, and `decode_deletion` may need an arm.
        Row::Message(_)
        | Row::Sent { .. }
        | Row::Info { .. }
        | Row::ListItem { .. }
        | Row::Device { .. }
        | Row::DeleteDevice { .. }
        | Row::Conversation { .. }
        | Row::CommandDevice { .. }
        | Row::CommandPosition { .. }
        | Row::Dedupe { .. }
        | Row::Outbox { .. }
        | Row::Received { .. }
        | Row::ClusterKey { .. }
        | Row::DeleteClusterKey { .. }
        | Row::Stream { .. }
        | Row::TimeIndex { .. }
        | Row::DeleteTimeIndex { .. }
        | Row::Webhook { .. }
        | Row::WebhookQueueHead(_)
        | Row::HistoryState { .. }
        | Row::Extra { .. } => {
            let raw = keyspace::encode(GROUP, row)?;
            (raw.table.code(), raw.key, raw.value)
        }
    };
    Ok(Some(([&[kind], without_group(&key)].concat(), value)))
}

/// Decodes a record of a snapshot or of the change feed.
pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Row> {
    let unknown = || StorageError::corrupt(NAME, "unknown kind");
    let (&kind, rest) = key.split_first().ok_or_else(unknown)?;
    let key = [&GROUP.0.to_be_bytes(), rest].concat();
    match (Table::from_code(kind).filter(|table| table.is_backed_up()), kind, value) {
        (Some(table), _, Some(value)) => match keyspace::decode(table, &key, value)?.1 {
            Stored::Row(row) => Ok(row),
            Stored::Applied(_) => Err(unknown()),
        },
        (Some(table), _, None) => decode_deletion(table, &key),
        (None, REPLACE_MESSAGE, Some(value)) => {
            let (_, channel, seq) = message::parse_key(&key)?;
            message::decode(&channel, seq, value).map(Row::ReplaceMessage)
        }
        (None, DELETE_MESSAGES, Some(value)) => {
            let (_, channel, through) = message::parse_key(&key)?;
            let after = parse_exact(NAME, "range", value, Cursor::u64)?;
            Ok(Row::DeleteMessages { channel, after, through })
        }
        (None, DELETE_STREAM, None) => parse_exact(NAME, "stream", rest, |key| {
            let (channel, client_msg_no) = (key.channel()?, key.name()?);
            Some(Row::DeleteStream(StreamKey { channel, client_msg_no }))
        }),
        (None, _, _) => Err(unknown()),
    }
}

fn decode_deletion(table: Table, key: &[u8]) -> Result<Row> {
    let permanent = || Err(StorageError::corrupt(table.name(), "row cannot be deleted by key"));
    Ok(match table {
        Table::List => {
            let (_, channel, list, uid) = list::parse_key(key)?;
            Row::ListItem { channel, list, uid, added_ms: None }
        }
        Table::Device => {
            let (_, uid, device_flag) = device::parse_key(key)?;
            Row::DeleteDevice { uid, device_flag }
        }
        Table::Conversation => conversation::parse_change(key, None)?.1,
        Table::Dedupe => Row::Dedupe { index: dedupe::parse_key(key)?.1, records: None },
        Table::Outbox => {
            let (_, target, index) = outbox::parse_key(key)?;
            Row::Outbox { target, index, changes: None }
        }
        Table::Cluster => Row::DeleteClusterKey { key: cluster::parse_key(key)?.1 },
        Table::CreationTime => {
            let (_, target, created_ns) = creation_time::parse_key(key)?;
            Row::DeleteTimeIndex { target, created_ns }
        }
        Table::WebhookEvent => match webhook_event::parse_key(key)?.1 {
            webhook_event::HEAD => return permanent(),
            number => Row::Webhook { number, row: None },
        },
        Table::History => parse_exact(NAME, "extra key", without_group(key), |key| {
            let (channel, key) = (key.channel()?, Bytes::copy_from_slice(key.rest()));
            (!key.is_empty()).then_some(Row::Extra { channel, key, value: None })
        })?,
        Table::Message
        | Table::Sent
        | Table::Channel
        | Table::Received
        | Table::Applied
        | Table::Stream => return permanent(),
    })
}

/// Concatenates records. Rows that are already encoded are copied without decoding them.
pub(crate) struct RecordWriter {
    pub(super) bytes: Vec<u8>,
    /// Reused for each key.
    key: Vec<u8>,
}

impl RecordWriter {
    pub(crate) fn with_capacity(size: usize) -> Self {
        Self { bytes: Vec::with_capacity(size), key: Vec::new() }
    }

    pub(super) fn row(&mut self, row: &Row) -> Result<()> {
        if let Some((key, value)) = encode(row)? {
            Record { key: &key, value: value.as_deref() }.encode(&mut self.bytes);
        }
        Ok(())
    }

    /// Adds a row of a keyspace, unless backups omit it.
    pub(super) fn stored(&mut self, table: Table, key: &[u8], value: &[u8]) {
        if table.is_backed_up() {
            self.put(table, key, value);
        }
    }

    /// Adds a [`Row::Message`], given its stored value.
    pub(crate) fn message(&mut self, channel: &ChannelId, seq: u64, value: &[u8]) -> Result<()> {
        self.put(Table::Message, &message::key(GROUP, channel, seq)?, value);
        Ok(())
    }

    /// Adds a [`Row::Sent`].
    pub(crate) fn sent(&mut self, channel: &ChannelId, uid: &str, seq: u64) -> Result<()> {
        self.put(Table::Sent, &sent::key(GROUP, channel, uid)?, &sent::encode(seq));
        Ok(())
    }

    fn put(&mut self, table: Table, stored_key: &[u8], value: &[u8]) {
        self.key.clear();
        self.key.push(table.code());
        self.key.extend_from_slice(without_group(stored_key));
        Record { key: &self.key, value: Some(value) }.encode(&mut self.bytes);
    }
}

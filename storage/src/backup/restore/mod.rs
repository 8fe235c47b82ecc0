//! Builds a data directory from a backup, with any number of Raft groups
//! (docs/operate/restore.md).
//!
//! Most rows belong to a channel or user, and go straight to its new group. The others describe an
//! old group. They are collected, and translated once all changes have been replayed:
//!
//! | Rows | In the new cluster |
//! |---|---|
//! | Deduplication records | Copied to each group that shares slots with the old one (`dedupe`) |
//! | Outbox | Unreceived changes become the first log entries of their target (`outbox`) |
//! | Webhook events | Renumbered, or discarded (`webhooks`) |
//! | Erasures | Unfinished and later ones start over (`erasures`) |
//! | Online devices | Kept only with the webhook events, so that they are reported offline |
//! | Send permit switch | Discarded; a group sets it again before it issues a permit |
//! | Seq offset | Discarded; every group derives a higher one from the new content epoch |
//! | Metadata keys | Left to the caller, like the Raft state |

mod cursors;
mod dedupe;
mod erasures;
mod outbox;
mod state_writer;
#[cfg(test)]
mod tests;
mod webhooks;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use jindou_backup::{
    Entry, LaterQuery, LaterReport, Observer, Plan, Sink, SinkError, later_records, records,
    repository::Repository,
};
use jindou_core::{
    entry::OutboxChange,
    model::{
        change::Policy,
        erasure::Erasure,
        id::{MESSAGE_EPOCH_MS, NodeId, RaftGroupId, SlotLayout},
        row::{OnRestore, Row, RowKind, TimeIndexed},
    },
    shard::{METADATA_GROUP, erasure_records::DONE_MS},
};

use self::{
    cursors::Cursors, dedupe::DedupeWindows, erasures::Erasures, outbox::Outboxes,
    state_writer::StateWriter, webhooks::WebhookQueues,
};
use crate::{
    OpenError, Partitioning, StorageError,
    backup::record,
    data_dir::{DirError, staging::Staging},
    keyspace::Table,
    salvage::RebuildPlan,
};

type Result<T> = std::result::Result<T, RestoreError>;

/// The bits below a message ID's timestamp.
const ID_TIME_SHIFT: u32 = 22;
/// Imported IDs may be arbitrary. Those over a year after the backup are not taken for timestamps.
const ID_LEAD_MAX_MS: i64 = 365 * 24 * 3_600_000;

/// How long a backup is trusted to have the record of an erasure, with a day's margin for clocks.
const ERASURE_LIFETIME_MS: u64 = DONE_MS.cast_unsigned() - 24 * 3_600_000;

/// Why a restore failed. No node starts on the data directory.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the backup has an invalid {0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Options for [`Restore::begin`].
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The data directory. Must be missing or empty.
    pub path: PathBuf,
    pub node: NodeId,
    pub layout: SlotLayout,
    pub partitioning: Partitioning,
    /// The backup's Raft groups, without the metadata group.
    pub old_group_count: u16,
    /// The newest entry format whose rows the backup may contain.
    pub entry_format: u8,
    /// The restored point in time, in Unix ms.
    pub time_ms: i64,
    /// Deduplication records per new group.
    pub dedupe_count_max: u64,
    pub keeps_webhooks: bool,
}

/// What the caller needs to create the Raft state.
#[derive(Debug, Default)]
pub struct Regrouped {
    /// The highest log index that a row refers to.
    pub last_index: u64,
    /// What each group must apply, in order, before it serves.
    pub changes: BTreeMap<RaftGroupId, Vec<OutboxChange>>,
    /// The old cluster's metadata keys.
    pub metadata: BTreeMap<String, Bytes>,
    /// The latest timestamp of a message ID, in Unix ms.
    pub id_time_ms: i64,
    /// Pending webhook events, whether or not they were kept.
    pub webhook_count: u64,
    /// Whether a channel has had a retention policy with a limit.
    pub has_channel_policy: bool,
    /// The erasures that began after the restored point, by uid.
    pub later_erasures: Vec<Erasure>,
    /// The erasures that the new cluster has to run, including the later ones.
    pub running_erasure_count: u64,
}

/// A restore in progress. Dropping it deletes what it has written.
pub struct Restore {
    options: RestoreOptions,
    regrouped: Regrouped,
    cursors: Cursors,
    dedupe: DedupeWindows,
    erasures: Erasures,
    outboxes: Outboxes,
    webhooks: WebhookQueues,
    // Dropped before its directory.
    writer: StateWriter,
    staging: Staging,
}

/// The restored rows, which still lack their Raft state.
pub struct Uncommitted {
    writer: StateWriter,
    staging: Staging,
}

impl Restore {
    /// Locks the data directory and creates empty databases in it.
    pub fn begin(options: RestoreOptions) -> Result<Self> {
        let staging = Staging::create(&options.path, options.node, options.layout)?;
        staging.dir().raise_format(options.entry_format)?;
        Ok(Self {
            regrouped: Regrouped::default(),
            cursors: Cursors::default(),
            dedupe: DedupeWindows::default(),
            erasures: Erasures::default(),
            outboxes: Outboxes::default(),
            webhooks: WebhookQueues::new(options.keeps_webhooks.then(|| staging.dir().root()))?,
            writer: StateWriter::open(staging.dir(), options.layout, options.partitioning)?,
            options,
            staging,
        })
    }

    /// Has the new cluster repeat the erasures that the repository shows after the plan's point.
    pub fn add_later_erasures(
        &mut self,
        repository: &Repository,
        plan: &Plan,
        observer: &dyn Observer,
    ) -> std::result::Result<LaterReport, jindou_backup::Error> {
        let prefix = [&[Table::Cluster.code()], erasures::PREFIX.as_bytes()].concat();
        let query = LaterQuery { prefix: &prefix, lifetime_ms: ERASURE_LIFETIME_MS };
        later_records(repository, plan, query, observer, &mut |found| {
            self.erasures.add_later(found, self.options.time_ms)
        })
    }

    /// Adds a row of an old group's snapshot.
    fn add(&mut self, source: RaftGroupId, row: Row) -> Result<()> {
        let layout = self.options.layout;
        if let Row::HistoryState { state, .. } = &row {
            self.regrouped.has_channel_policy |=
                state.policy.is_some_and(|own| own != Policy::default());
        }
        let raft_group = match &row {
            Row::Message(message) | Row::ReplaceMessage(message) => {
                self.observe_id(message.id);
                layout.group_of(&message.channel.id)
            }
            Row::Sent { channel, .. }
            | Row::Info { channel, .. }
            | Row::ListItem { channel, .. }
            | Row::HistoryState { channel, .. }
            | Row::Extra { channel, .. }
            | Row::DeleteMessages { channel, .. } => layout.group_of(&channel.id),
            Row::Device { uid, .. }
            | Row::DeleteDevice { uid, .. }
            | Row::Conversation { uid, .. }
            | Row::CommandDevice { uid, .. }
            | Row::CommandPosition { uid, .. } => layout.group_of(uid),
            Row::Stream { stream, .. } | Row::DeleteStream(stream) => {
                stream.raft_group(layout.group_count)
            }
            Row::TimeIndex { target, .. } | Row::DeleteTimeIndex { target, .. } => match target {
                TimeIndexed::Channel(channel) => layout.group_of(&channel.id),
                TimeIndexed::User(uid) | TimeIndexed::Device(uid, _) => layout.group_of(uid),
            },
            Row::ClusterKey { key, value } => return self.set_key(source, key, value),
            Row::DeleteClusterKey { key } => return self.set_key(source, key, &Bytes::new()),
            Row::Webhook { number, row: Some(row) } => {
                return self.webhooks.add(source, *number, row);
            }
            Row::WebhookQueueHead(head) => {
                self.webhooks.set_head(source, *head);
                return Ok(());
            }
            Row::Dedupe { index, records } => {
                self.dedupe.set(source, *index, records.as_deref());
                return Ok(());
            }
            Row::Outbox { target, index, changes } => {
                self.outboxes.set(source, *target, *index, changes.clone());
                return Ok(());
            }
            Row::Received { source: sender, index } => {
                self.outboxes.set_received(*sender, source, *index);
                return Ok(());
            }
            Row::Webhook { row: None, .. } | Row::Membership(_) => return Ok(()),
        };
        debug_assert!(
            RowKind::of(&row).is_none_or(|it| it.lifecycle().restore == OnRestore::Moves)
        );
        self.writer.push(raft_group, row)
    }

    /// Adds a row of an entry that followed the snapshots.
    fn replay(&mut self, source: RaftGroupId, row: Row) -> Result<()> {
        self.cursors.track(&row, &mut self.writer)?;
        self.add(source, row)
    }

    fn observe_id(&mut self, id: i64) {
        let time_ms = (id >> ID_TIME_SHIFT) + MESSAGE_EPOCH_MS;
        if time_ms - ID_LEAD_MAX_MS <= self.options.time_ms.max(MESSAGE_EPOCH_MS) {
            self.regrouped.id_time_ms = self.regrouped.id_time_ms.max(time_ms);
        }
    }

    /// An empty value deletes the key. The names are part of the backup format.
    fn set_key(&mut self, source: RaftGroupId, key: &str, value: &Bytes) -> Result<()> {
        use RowKind::{ErasureFence, FinishedErasure, OnlineDevice, RunningErasure};
        let kind = RowKind::of_key(key);
        if kind.is_some_and(|kind| kind.lifecycle().restore == OnRestore::Discards)
            && source != METADATA_GROUP
        {
            return Ok(());
        }
        if matches!(kind, Some(RunningErasure | FinishedErasure | ErasureFence)) {
            self.erasures.set(source, key, value)?;
        } else if source == METADATA_GROUP {
            match value.is_empty() {
                true => self.regrouped.metadata.remove(key),
                false => self.regrouped.metadata.insert(key.to_owned(), value.clone()),
            };
        } else if let (Some(OnlineDevice), Some(uid)) = (kind, key.splitn(3, '/').nth(2)) {
            if self.options.keeps_webhooks {
                let row = match value.is_empty() {
                    true => Row::DeleteClusterKey { key: key.to_owned() },
                    false => Row::ClusterKey { key: key.to_owned(), value: value.clone() },
                };
                self.writer.push(self.options.layout.group_of(uid), row)?;
            }
        } else {
            return Err(RestoreError::Invalid("Raft group key"));
        }
        Ok(())
    }

    /// Translates the rows that describe old groups, after the last record.
    pub fn regroup(mut self) -> Result<(Uncommitted, Regrouped)> {
        self.cursors.write(&mut self.writer)?;
        self.erasures.write(&mut self.writer, &mut self.regrouped)?;
        let regrouped = Regrouped {
            last_index: self.dedupe.write(&self.options, &mut self.writer)?,
            changes: self.outboxes.unreceived(self.options.layout)?,
            webhook_count: self.webhooks.write(&mut self.writer)?,
            ..self.regrouped
        };
        Ok((Uncommitted { writer: self.writer, staging: self.staging }, regrouped))
    }
}

impl Uncommitted {
    /// Files that are written here become part of the data directory.
    pub fn dir(&self) -> &Path {
        self.staging.dir().root()
    }

    /// Adds the metadata keys and the Raft state, and makes the data directory usable and durable.
    pub fn commit(mut self, metadata: BTreeMap<String, Bytes>, plan: &RebuildPlan) -> Result<()> {
        for (key, value) in metadata {
            self.writer.push(METADATA_GROUP, Row::ClusterKey { key, value })?;
        }
        self.writer.close(self.staging.dir(), plan)?;
        Ok(self.staging.commit()?)
    }
}

/// A backup numbers the metadata group 0, and the others from 1.
fn old_group(number: u16) -> RaftGroupId {
    number.checked_sub(1).map_or(METADATA_GROUP, RaftGroupId)
}

impl Sink for Restore {
    fn snapshot_record(
        &mut self,
        group: u16,
        key: &[u8],
        value: &[u8],
    ) -> std::result::Result<(), SinkError> {
        Ok(self.add(old_group(group), record::decode(key, Some(value))?)?)
    }

    fn entry(&mut self, group: u16, entry: &Entry<'_>) -> std::result::Result<(), SinkError> {
        for change in records(entry.records) {
            let change = change?;
            self.replay(old_group(group), record::decode(change.key, change.value)?)?;
        }
        Ok(())
    }
}

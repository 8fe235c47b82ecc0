//! openraft's state machine: dispatches committed entries to the shard's inbox in batches, and
//! waits for the shard to apply each batch.
//!
//! The state and its applied position live in the state store. A snapshot is just that position;
//! rows are read only when a peer needs them.

use std::{io, rc::Rc};

use futures::{Stream, TryStreamExt};
use jindou_core::effect::{Committed, Event};
use jindou_storage::{Outcome, SnapshotReader};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};

use crate::{
    adapter::{
        log_store::LogStore,
        storage_client::{StorageClient, unexpected},
    },
    codec::{
        log_record::entry_size,
        wire::{decode_stored_membership, encode_stored_membership},
    },
    group::shared::{GroupShared, SnapshotId},
    types::{
        RaftEntry, RaftLogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, to_core,
        to_raft,
    },
};

/// The maximum bytes dispatched before waiting for the shard to apply them.
const BATCH_SIZE_MAX: usize = 4 << 20;
/// The same limit in entries.
const BATCH_COUNT_MAX: usize = 256;

/// openraft's snapshot payload.
#[derive(Debug)]
pub(crate) enum SnapshotData {
    /// A point-in-time view of a local group's rows.
    Reader(SnapshotReader),
    /// A peer's snapshot, whose chunks are all staged in the state store.
    Staged(SnapshotId),
    /// Only a position, which is all that purging the log needs.
    Position,
}

/// The state machine adapter of one group.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Rc<GroupShared>,
    storage: Rc<StorageClient>,
    log: LogStore,
    membership: StoredMembership,
}

impl StateMachine {
    pub(crate) fn new(
        shared: Rc<GroupShared>,
        storage: Rc<StorageClient>,
        log: LogStore,
        membership: StoredMembership,
    ) -> Self {
        Self { shared, storage, log, membership }
    }

    /// Converts an entry to an event. Caches memberships, which openraft reads after the batch.
    fn committed(&mut self, entry: RaftEntry) -> io::Result<Event> {
        let log_id = to_core(&entry.log_id);
        let body = match entry.payload {
            EntryPayload::Blank => {
                self.shared.note_blank(log_id);
                Committed::Blank
            }
            EntryPayload::Normal(bytes) => Committed::Entry(bytes.into_payload()),
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                let bytes = encode_stored_membership(&stored).map_err(io::Error::other)?;
                self.membership = stored;
                Committed::Membership(bytes)
            }
        };
        Ok(Event::Committed { raft_group: self.shared.raft_group, log_id, body })
    }

    async fn open_snapshot(&self) -> io::Result<Option<Snapshot>> {
        let raft_group = self.shared.raft_group;
        let outcome = self
            .storage
            .read(|storage_client, done| storage_client.state.snapshot(raft_group, done))
            .await
            .map_err(io::Error::other)?;
        let Outcome::Snapshot(reader) = outcome else {
            return Err(unexpected(&outcome));
        };
        let Some(applied) = reader.applied else {
            return Ok(None);
        };
        let meta = SnapshotMeta {
            last_log_id: Some(to_raft(applied)),
            last_membership: membership_of(reader.membership.as_deref())?,
        };
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::Reader(reader) }))
    }

    /// Stages all of a reader's rows in the state store.
    async fn stage(&self, mut reader: SnapshotReader) -> io::Result<()> {
        let raft_group = self.shared.raft_group;
        self.storage
            .request(|storage_client, done| storage_client.state.install_begin(raft_group, done))
            .await
            .map_err(io::Error::other)?;
        loop {
            let outcome = self
                .storage
                .request(|_, done| reader.next(done))
                .await
                .map_err(io::Error::other)?;
            let Outcome::Chunk(chunk) = outcome else {
                return Err(unexpected(&outcome));
            };
            let Some(chunk) = chunk else {
                return Ok(());
            };
            self.storage
                .request(|storage_client, done| {
                    storage_client.state.install_chunk(raft_group, chunk, done)
                })
                .await
                .map_err(io::Error::other)?;
        }
    }
}

/// Decodes a membership loaded from the state store.
pub(crate) fn membership_of(bytes: Option<&[u8]>) -> io::Result<StoredMembership> {
    bytes
        .map(decode_stored_membership)
        .transpose()
        .map(Option::unwrap_or_default)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        Ok((self.shared.applied().map(to_raft), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    {
        self.storage.wait_for_state(&self.shared).await;
        let (mut last, mut count, mut size) = (None, 0, 0);
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = self.log.take_prefetched(entry).await?;
            self.shared.pass_barrier(entry.log_id.index).await;
            self.shared.ensure_open()?;
            last = Some(entry.log_id.index);
            count += 1;
            size += entry_size(&entry);
            let event = self.committed(entry)?;
            self.shared.emit(event);
            // The shard will see the entry, so the proposal can no longer fail.
            if let Some(responder) = responder {
                responder.send(());
            }
            if let Some(index) = last.filter(|_| count >= BATCH_COUNT_MAX || size >= BATCH_SIZE_MAX)
            {
                self.shared.wait_applied(index).await?;
                self.storage.wait_for_state(&self.shared).await;
                (last, count, size) = (None, 0, 0);
            }
        }
        match last {
            Some(index) => self.shared.wait_applied(index).await,
            None => Ok(()),
        }
    }

    /// A forced snapshot holds the current state, including rows. Any other was triggered by log
    /// compaction and holds only the durable position.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        let durable = to_raft(self.shared.durable.get()?);
        let membership = Some(self.membership.clone()).filter(|membership| {
            (*membership.log_id()).is_none_or(|set_at| set_at.index <= durable.index)
        })?;
        Some(SnapshotBuilder::Position(SnapshotMeta {
            last_log_id: Some(durable),
            last_membership: membership,
        }))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::Rows(self.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        self.shared.ensure_open()?;
        match snapshot {
            SnapshotData::Reader(reader) => self.stage(reader).await?,
            SnapshotData::Staged(transfer) => {
                let incoming = self.shared.incoming.borrow();
                if incoming.as_ref().map(|incoming| incoming.transfer) != Some(transfer) {
                    return Err(io::Error::other("staged snapshot was discarded"));
                }
            }
            SnapshotData::Position => {
                return Err(io::Error::other("cannot install a snapshot without rows"));
            }
        }
        let raft_group = self.shared.raft_group;
        let outcome = self
            .storage
            .request(|storage_client, done| storage_client.state.install_end(raft_group, done))
            .await
            .map_err(io::Error::other)?;
        let Outcome::RaftGroup(opened) = outcome else {
            return Err(unexpected(&outcome));
        };
        let applied = opened.rows.applied;
        if applied.map(to_raft) != meta.last_log_id {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "snapshot of {raft_group} has rows up to {applied:?}, but its metadata is {meta}"
                ),
            ));
        }
        self.shared.ensure_open()?;
        self.membership = membership_of(opened.membership.as_deref())?;
        self.shared.reset_applied(applied);
        self.shared.durable.set(applied);
        self.shared.emit(Event::RaftGroupOpened { raft_group, rows: Box::new(opened.rows) });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.open_snapshot().await
    }
}

/// Builds one snapshot.
pub(crate) enum SnapshotBuilder {
    /// With the rows.
    Rows(StateMachine),
    /// Only this position.
    Position(SnapshotMeta),
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        match self {
            Self::Rows(state) => Ok(state.open_snapshot().await?.unwrap_or_else(|| Snapshot {
                meta: SnapshotMeta::default(),
                snapshot: SnapshotData::Position,
            })),
            Self::Position(meta) => {
                Ok(Snapshot { meta: meta.clone(), snapshot: SnapshotData::Position })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{cell::Cell, sync::Arc};

    use futures::stream;
    use jindou_core::model::id::{LogId, RaftGroupId, ShardId};
    use jindou_storage::{MemoryLog, MemoryState, completions};
    use openraft::AsyncRuntime as _;

    use super::*;
    use crate::{Runtime, adapter::log_store::LogLimits, types::GroupId};

    #[test]
    fn closed_group_dispatches_no_entries() {
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        let (log, state) = (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()));
        let storage_client = StorageClient::new(1, log, state, sender, None);
        let dispatched = Rc::new(Cell::new(0));
        let counted = dispatched.clone();
        let sink = Rc::new(move |_| counted.set(counted.get() + 1));
        let shared = Rc::new(GroupShared::new(GroupId::of(RaftGroupId(3)), 1, sink, None));
        let limits = LogLimits { tail_size_max: 0, read_size_max: 0 };
        let log = LogStore::new(shared.group, storage_client.clone(), Rc::default(), limits);
        let mut machine =
            StateMachine::new(shared.clone(), storage_client, log, StoredMembership::default());
        shared.close();
        let log_id = to_raft(LogId { term: 1, node: 1, index: 0 });
        let entry = RaftEntry { log_id, payload: EntryPayload::Blank };
        let applied = Runtime::new(1)
            .block_on(async move { machine.apply(stream::iter([Ok((entry, None))])).await });
        assert!(applied.unwrap_err().to_string().contains("shut down"));
        assert_eq!(dispatched.get(), 0);
    }
}

//! The state database: keyspaces and batch commits.

use std::{collections::BTreeSet, error::Error};

use fjall::{CompressionType, Database, Keyspace, Snapshot, UserKey};
use jindou_core::model::id::RaftGroupId;

use super::{
    Partition, StateOptions,
    bloom_filter::{DirtyWords, PrefixFilter},
    channel_index::{ChannelIndex, Update},
    keyspace_options::{base_options, range_options, table_options},
    message_index::{IndexWriter, MessageIndex},
    migrate,
    pending::Pending,
    read::IdLookup,
};
use crate::{
    disk::{fatal_error::FatalAlarm, sync_marker::CommitTracker},
    error::{OpenError, StorageError},
    fjall_internals::{
        catalog,
        database::{self, STATE_WORKER_COUNT},
        engine_log,
        flush_scheduler::{FlushScheduler, Sealer, WatchedKeyspace},
        journal::{JournalReclaimer, Unsynced},
        l0_compaction::L0Compactor,
    },
    keyspace::{
        Table,
        index::{
            channel_index,
            lookup::{self, IndexEntry},
            prefix_filter,
        },
    },
};

/// The journal size at which fjall seals memtables itself. The flush scheduler acts earlier.
const JOURNAL_SIZE_MAX: u64 = 512 << 20;

/// Handles of the keyspaces; cheap to clone.
#[derive(Clone)]
pub(super) struct Tables {
    tables: [Keyspace; Table::ALL.len()],
    pub(super) message_index: MessageIndex,
    pub(super) id_lookup: IdLookup,
    pub(super) filter: PrefixFilter,
    pub(super) channel_index: Keyspace,
}

impl Tables {
    pub(super) fn get(&self, table: Table) -> &Keyspace {
        let [
            message,
            sent,
            channel,
            list,
            device,
            conversation,
            dedupe,
            outbox,
            received,
            cluster,
            applied,
            stream,
            dated,
            event,
            history,
        ] = &self.tables;
        match table {
            Table::Message => message,
            Table::Sent => sent,
            Table::Channel => channel,
            Table::List => list,
            Table::Device => device,
            Table::Conversation => conversation,
            Table::Dedupe => dedupe,
            Table::Outbox => outbox,
            Table::Received => received,
            Table::Cluster => cluster,
            Table::Applied => applied,
            Table::Stream => stream,
            Table::CreationTime => dated,
            Table::WebhookEvent => event,
            Table::History => history,
        }
    }
}

pub(super) struct StateStore {
    // Dropped before the database.
    flush_scheduler: FlushScheduler,
    pub(super) partition: Partition,
    tables: Tables,
    index_writer: IndexWriter,
    pub(super) channel_index: ChannelIndex,
    commits: CommitTracker,
    /// Bytes committed since the last [`Self::sync`], which the log must retain. Runs count
    /// uncompressed.
    unsynced_size: u64,
    /// Journal bytes not yet fsynced.
    dirty_size: u64,
    database: Database,
}

impl StateStore {
    pub(super) fn open(options: &StateOptions, alarm: FatalAlarm) -> Result<Self, OpenError> {
        let failed = |e| OpenError::from_engine(&options.path, e);
        let (database, commits) = database::open(&options.path, Unsynced::Tail, || {
            catalog::partition_all_levels(&options.path)?;
            Database::builder(&options.path)
                .worker_threads(STATE_WORKER_COUNT)
                .cache_size(options.cache_size)
                .max_cached_files(Some(options.open_count_max))
                .max_journaling_size(JOURNAL_SIZE_MAX)
                .journal_compression(CompressionType::None)
                .manual_journal_persist(true)
                .open()
        })?;
        let tables = Table::ALL.map(|table| {
            database.keyspace(table.name(), || table_options(table, options.partition))
        });
        let tables: Vec<Keyspace> = tables.into_iter().collect::<Result<_, _>>().map_err(failed)?;
        let Ok(tables) = tables.try_into() else {
            return Err(OpenError::Storage(StorageError::Closed));
        };
        let found = |e| OpenError::from_read(&options.path, e);
        let filter = database.keyspace(prefix_filter::NAME, range_options).map_err(failed)?;
        let filter =
            PrefixFilter::open(filter, &database.snapshot(), options.partition.filter_word_count())
                .map_err(found)?;
        let tables = Tables {
            tables,
            message_index: migrate::message_index::open(&database).map_err(failed)?,
            id_lookup: IdLookup::default(),
            filter,
            channel_index: database.keyspace(channel_index::NAME, base_options).map_err(failed)?,
        };
        let mut watched: Vec<WatchedKeyspace> = Table::ALL
            .into_iter()
            .map(|table| WatchedKeyspace {
                keyspace: tables.get(table).clone(),
                memtable_size_max: match table {
                    Table::Message => options.memtable_size_max,
                    Table::Sent
                    | Table::Channel
                    | Table::List
                    | Table::Device
                    | Table::Conversation
                    | Table::Dedupe
                    | Table::Outbox
                    | Table::Received
                    | Table::Cluster
                    | Table::Applied
                    | Table::Stream
                    | Table::CreationTime
                    | Table::WebhookEvent
                    | Table::History => options.memtable_size_max / 4,
                },
            })
            .collect();
        let MessageIndex { new, sorted } = &tables.message_index;
        let indexes = [new, sorted, &tables.filter.keyspace, &tables.channel_index];
        watched.extend(indexes.map(|keyspace| WatchedKeyspace {
            keyspace: keyspace.clone(),
            memtable_size_max: options.memtable_size_max / 4,
        }));
        let compactor = L0Compactor::new(database.clone(), alarm);
        let name = options.partition.thread_name("state");
        let flush_scheduler =
            FlushScheduler::start(&name, &options.path, watched, compactor, options.idle_timeout)
                .map_err(|source| OpenError::Thread { source })?
                .for_share_of_writes(options.partition.count);
        let view = database.snapshot();
        let index_writer =
            IndexWriter::open(tables.message_index.clone(), &view, options.index_buffer_max)
                .map_err(found)?;
        let mut store = Self {
            flush_scheduler,
            partition: options.partition,
            channel_index: ChannelIndex::open(&tables, &view, options).map_err(found)?,
            tables,
            index_writer,
            commits,
            unsynced_size: 0,
            dirty_size: 0,
            database,
        };
        migrate::run(&mut store).map_err(found)?;
        Ok(store)
    }

    pub(super) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The keyspace and key prefix of every range that belongs to a Raft group.
    pub(super) fn ranges_of(&self, raft_group: RaftGroupId) -> Vec<(Keyspace, Vec<u8>)> {
        let rows =
            Table::ALL.map(|table| (self.tables.get(table), raft_group.0.to_be_bytes().to_vec()));
        let index_entries = (0..=self.index_writer.last_partition()).map(|partition| {
            (&self.tables.message_index.sorted, lookup::raft_group_prefix(partition, raft_group))
        });
        rows.into_iter()
            .chain(index_entries)
            .chain([(&self.tables.channel_index, raft_group.0.to_be_bytes().to_vec())])
            .map(|(keyspace, prefix)| (keyspace.clone(), prefix))
            .collect()
    }

    /// A point-in-time view of the committed rows.
    pub(super) fn snapshot(&self) -> Snapshot {
        self.database.snapshot()
    }

    /// Writes rows and positions atomically, without fsync. Errors are fatal.
    pub(super) fn commit(&mut self, mut pending: Pending) -> Result<(), Box<dyn Error>> {
        pending.resolve(&self.database, &self.tables)?;
        let mut batch = self.database.batch();
        let mut removed_from = BTreeSet::new();
        let mut changed = DirtyWords::default();
        let (logged_size, mut rows_size) = (pending.size(), 0);
        let mut size = self.index_writer.add(&mut batch, pending.index_entries());
        let mut update = Update::default();
        for raft_group in pending.applied().keys() {
            self.index_group(*raft_group, &mut update);
        }
        for row in pending.into_changes()? {
            rows_size += row.size();
            self.channel_index.observe(&row, &mut update);
            let keyspace = self.tables.get(row.table);
            match row.value {
                Some(value) => {
                    self.tables.filter.add(row.table, &row.key, &mut changed);
                    batch.insert(keyspace, row.key, value);
                }
                None => {
                    batch.remove(keyspace, row.key);
                    removed_from.insert(row.table);
                }
            }
        }
        size += self.tables.filter.write(changed, &mut batch);
        size += self.channel_index.write(update, &mut batch, &self.commits);
        for table in removed_from {
            self.commits.stamp(&mut batch, self.tables.get(table));
        }
        // Runs are smaller here than in the log.
        self.unsynced_size += logged_size.saturating_sub(rows_size);
        Ok(self.write(batch, size + rows_size)?)
    }

    /// Adds a Raft group to the channel index, unless it is there.
    pub(super) fn index_group(&mut self, raft_group: RaftGroupId, update: &mut Update) {
        if !self.channel_index.knows(raft_group) {
            self.channel_index.add_group(
                raft_group,
                &self.tables,
                &self.database.snapshot(),
                update,
            );
        }
    }

    /// Commits an update of the channel index alone.
    pub(super) fn commit_update(&mut self, update: Update) -> fjall::Result<()> {
        if update.is_empty() {
            return Ok(());
        }
        let mut batch = self.batch();
        let size = self.channel_index.write(update, &mut batch, &self.commits);
        self.write(batch, size)
    }

    /// Commits a prepared batch with the index entries of its messages.
    pub(super) fn commit_raw(
        &mut self,
        mut batch: fjall::OwnedWriteBatch,
        size: u64,
        index_entries: &[IndexEntry],
    ) -> fjall::Result<()> {
        let index_size = self.index_writer.add(&mut batch, index_entries);
        self.write(batch, size + index_size)
    }

    /// Removes rows of a keyspace.
    pub(super) fn remove(&mut self, from: &Keyspace, keys: Vec<UserKey>) -> fjall::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let (mut batch, size) = (self.batch(), keys.len() as u64 * 64);
        keys.into_iter().for_each(|key| batch.remove(from, key));
        self.commits.stamp(&mut batch, from);
        self.write(batch, size)
    }

    /// Moves all index entries to `lookup`: those of a merge in progress, then the buffered ones.
    pub(super) fn merge_index(&mut self) -> fjall::Result<()> {
        for _ in 0..2 {
            let mut batch = self.batch();
            let size = self.index_writer.complete_merge(&mut batch);
            self.write(batch, size)?;
        }
        Ok(())
    }

    pub(super) fn sealer(&self) -> Sealer {
        self.flush_scheduler.sealer.clone()
    }

    pub(super) fn reclaimer(&self) -> JournalReclaimer {
        self.flush_scheduler.reclaimer.clone()
    }

    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    pub(super) fn write(
        &mut self,
        mut batch: fjall::OwnedWriteBatch,
        size: u64,
    ) -> fjall::Result<()> {
        self.commits.stamp(&mut batch, self.tables.get(Table::Applied));
        batch.commit()?;
        self.commits.committed();
        self.flush_scheduler.record_write(size);
        self.unsynced_size += size;
        self.dirty_size += size;
        Ok(())
    }

    pub(super) fn batch(&self) -> fjall::OwnedWriteBatch {
        self.database.batch()
    }

    /// Flushes so that the next startup has little to replay.
    pub(super) fn close(&self) -> fjall::Result<()> {
        database::flush_for_shutdown(&self.database)
    }

    /// Approximate bytes that a power loss would discard.
    pub(super) fn dirty_size(&self) -> u64 {
        self.dirty_size
    }

    /// Approximate log bytes that the next [`Self::sync`] makes purgeable.
    pub(super) fn unsynced_size(&self) -> u64 {
        self.unsynced_size
    }

    /// Makes all commits durable. Errors are fatal.
    pub(super) fn sync(&mut self) -> fjall::Result<()> {
        self.write_back()?;
        self.unsynced_size = 0;
        Ok(())
    }

    /// Fsyncs early, without making log entries purgeable.
    pub(super) fn write_back(&mut self) -> fjall::Result<()> {
        let _in_flight = crate::disk::stall::InFlight::begin();
        engine_log::sync_journal(&self.database)?;
        self.commits.synced();
        self.dirty_size = 0;
        Ok(())
    }
}

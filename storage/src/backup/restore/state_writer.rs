//! Writes restored rows through the state threads, which build the runs and indexes.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use jindou_core::model::{
    id::{ChannelId, LogId, RaftGroupId, ShardId, SlotLayout},
    row::{Persist, Read, Row, Rows, SummaryQuery},
};

use super::Result;
use crate::{
    Completion, CompletionSender, DiskLog, LogOptions, OnFatal, OnSynced, Outcome,
    PartitionedState, Partitioning, Removals, StateOptions, StateStorage as _, StorageError,
    completions,
    data_dir::DataDir,
    salvage::{RebuildPlan, write_log},
    wait,
};

/// Row bytes that are submitted together.
const BATCH_SIZE: usize = 1 << 20;
/// Queued bytes above which the restore waits for the state threads.
const QUEUE_SIZE_MAX: usize = 8 << 20;
/// Nothing waits for these syncs; they only limit the dirty pages.
const SYNC_SIZE: u64 = 64 << 20;
const CACHE_SIZE: u64 = 8 << 20;
/// Half a node's. Several memtables are alive at once, and they are most of a restore's memory.
const MEMTABLE_SIZE: u64 = 16 << 20;
/// A failed state thread sends no completion, so it is probed after this long.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StateWriter {
    pub(super) layout: SlotLayout,
    state: PartitionedState,
    batch: BTreeMap<RaftGroupId, Vec<Row>>,
    batch_size: usize,
    sender: CompletionSender,
    completions: flume::Receiver<Completion>,
    on_fatal: OnFatal,
    failures: flume::Receiver<StorageError>,
}

impl StateWriter {
    pub(super) fn open(dir: &DataDir, layout: SlotLayout, count: Partitioning) -> Result<Self> {
        let (report, failures) = flume::unbounded();
        let on_fatal: OnFatal = Arc::new(move |error| drop(report.send(error.clone())));
        let on_synced: OnSynced = Arc::new(|_| {});
        let options = StateOptions {
            // The node purges the content that replayed entries remove.
            removals: Arc::new(Removals::open(dir.root())?),
            cache_size: CACHE_SIZE,
            memtable_size_max: MEMTABLE_SIZE,
            sync_size_max: SYNC_SIZE,
            ..StateOptions::new(dir.state(), dir.install())
        };
        let state = PartitionedState::open(dir.root(), count, &options, &on_fatal, &on_synced)?;
        let (sender, completions) = completions(ShardId(0), Arc::new(|| {}));
        let batch = BTreeMap::new();
        Ok(Self { layout, state, batch, batch_size: 0, sender, completions, on_fatal, failures })
    }

    pub(super) fn push(&mut self, raft_group: RaftGroupId, row: Row) -> Result<()> {
        self.batch_size += row.size();
        self.batch.entry(raft_group).or_default().push(row);
        if self.batch_size >= BATCH_SIZE { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.batch_size = 0;
        for (raft_group, rows) in mem::take(&mut self.batch) {
            self.persist(raft_group, LogId::default(), rows);
        }
        drop(self.completions.drain());
        while self.state.queue_size() > QUEUE_SIZE_MAX {
            if self.completions.recv_timeout(FAILURE_POLL_INTERVAL).is_err() {
                wait(|done| self.state.sync(done))?;
            }
        }
        self.check()
    }

    fn persist(&self, raft_group: RaftGroupId, applied: LogId, rows: Vec<Row>) {
        self.state.persist(Persist { raft_group, applied, time_ms: 0, rows }, &self.sender);
    }

    fn check(&self) -> Result<()> {
        self.failures.try_recv().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// A channel's last seq so far.
    pub(super) fn last_seq(&mut self, channel: &ChannelId) -> Result<u64> {
        self.flush()?;
        let read_to = SummaryQuery::METADATA_ONLY;
        let query = SummaryQuery { channel: channel.clone(), after: 0, count_max: 1, read_to };
        let read = Read::Summaries { uid: "".into(), items: vec![query] };
        let outcome = wait(|done| self.state.read(self.layout.group_of(&channel.id), read, done))?;
        if let Outcome::Rows(Rows::Summaries(summaries)) = &outcome
            && let Some(summary) = summaries.first()
        {
            return Ok(summary.last_seq);
        }
        Err(StorageError::Read(format!("{outcome:?}").into()).into())
    }

    /// Writes the positions and logs, and closes the databases durably.
    pub(super) fn close(mut self, dir: &DataDir, plan: &RebuildPlan) -> Result<()> {
        self.flush()?;
        for (raft_group, (applied, membership)) in &plan.positions {
            self.persist(*raft_group, *applied, vec![Row::Membership(membership.clone())]);
        }
        wait(|done| self.state.sync(done))?;
        self.state.stop();
        let log = DiskLog::open(&LogOptions::new(dir.log()), self.on_fatal.clone())?;
        write_log(&log, &plan.logs)?;
        drop(log);
        self.check()
    }
}

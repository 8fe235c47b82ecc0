//! Indexes the rows that did not arrive in a commit: those of an older data format, a snapshot, a
//! repair or a repartitioning.
//!
//! Commits maintain the index meanwhile, so one pass is enough. Each step commits its progress.

use std::{
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use jindou_core::{history::ChannelSet, model::id::RaftGroupId};

use super::{ChannelIndex, RETRY_DELAY, Result, STEP_CHANNELS, Update, refresh::Buckets};
use crate::{
    disk::free_space::Volume,
    keyspace::{
        Table,
        index::channel_index::{self as rows, Progress},
    },
    scan::{self, KeyRange, RowSource as _},
    state::read::Reader,
};

/// Rows that a step traces.
const STEP_ROWS: usize = 512;

/// The disk limit and the remaining work of a node's backfills, shared by its state partitions.
#[derive(Debug, Default)]
pub struct IndexBackfill {
    /// In bytes; 0 until it is set.
    free_min: AtomicU64,
    raft_group_count: AtomicU64,
}

impl IndexBackfill {
    /// Pauses the backfills while fewer bytes than this are free.
    pub fn set_free_min(&self, size: u64) {
        self.free_min.store(size, Relaxed);
    }

    /// The number of Raft groups whose channel index is incomplete. Never waits for the disk.
    pub fn raft_group_count(&self) -> u64 {
        self.raft_group_count.load(Relaxed)
    }

    fn is_short_of_space(&self, disk: Volume) -> bool {
        match self.free_min.load(Relaxed) {
            0 => disk.free < 2 * disk.reserve(),
            free_min => disk.free < free_min,
        }
    }
}

/// One database's part of [`IndexBackfill::raft_group_count`], until it is closed.
pub(super) struct BackfillShare {
    node: Arc<IndexBackfill>,
    count: u64,
}

impl BackfillShare {
    pub(super) fn new(node: Arc<IndexBackfill>) -> Self {
        Self { node, count: 0 }
    }

    pub(super) fn set(&mut self, count: usize) {
        let count = count as u64;
        // Atomic additions wrap, so this also subtracts.
        self.node.raft_group_count.fetch_add(count.wrapping_sub(self.count), Relaxed);
        self.count = count;
    }
}

impl Drop for BackfillShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl ChannelIndex {
    /// Advances the first incomplete Raft group. After an error, its progress is unchanged.
    pub(super) fn backfill(
        &mut self,
        reader: &Reader,
        now: Instant,
        update: &mut Update,
    ) -> Result<()> {
        let Some((&raft_group, Progress { stage, last })) = self.backfills.first_key_value() else {
            return Ok(());
        };
        // Queries work without the index, so it must not be what fills the disk.
        let is_short =
            Volume::of(&self.path).is_ok_and(|disk| self.share.node.is_short_of_space(disk));
        if is_short && !self.is_short_of_space {
            tracing::warn!("not enough disk space to build the channel index; waiting");
        }
        self.is_short_of_space = is_short;
        if is_short {
            self.backfill_at = now + RETRY_DELAY;
            return Ok(());
        }
        let table = stage.checked_sub(1).and_then(|index| rows::TRACED.get(usize::from(index)));
        let last = match table {
            None => summarize(reader, raft_group, last, update)?,
            Some(table) => trace(reader, raft_group, *table, last, update)?,
        };
        let stage = if last.is_some() { *stage } else { stage.saturating_add(1) };
        if usize::from(stage) <= rows::TRACED.len() {
            self.backfills.insert(raft_group, Progress { stage, last: last.unwrap_or_default() });
        } else {
            self.backfills.remove(&raft_group);
            self.share.set(self.backfills.len());
            if self.backfills.is_empty() {
                tracing::info!("channel index is complete");
            }
        }
        self.write_status(raft_group, update);
        Ok(())
    }
}

/// Returns the last channel, unless none follows.
fn summarize(
    reader: &Reader,
    raft_group: RaftGroupId,
    last: &[u8],
    update: &mut Update,
) -> Result<Option<Vec<u8>>> {
    let after = (!last.is_empty()).then(|| rows::decode_channel(last)).transpose()?;
    let channels =
        scan::channel_ids(reader, raft_group, ChannelSet::All, after.as_ref(), STEP_CHANNELS)?;
    let mut buckets = Buckets::default();
    for channel in &channels {
        buckets.refresh(reader, raft_group, &rows::encode_channel(channel)?)?;
    }
    buckets.write(update);
    channels.get(STEP_CHANNELS - 1).map(rows::encode_channel).transpose()
}

/// Returns the last key, unless none follows.
fn trace(
    reader: &Reader,
    raft_group: RaftGroupId,
    table: Table,
    last: &[u8],
    update: &mut Update,
) -> Result<Option<Vec<u8>>> {
    let KeyRange((start, end)) = KeyRange::with_prefix(&raft_group.0.to_be_bytes());
    let from = if last.is_empty() { start } else { Bound::Excluded(last.to_vec()) };
    let Some(range) = KeyRange::new(from, end) else { return Ok(None) };
    for (count, row) in (1..).zip(reader.rows(table, range)) {
        let (key, value) = row?;
        let trace = rows::trace_of(table, &key, Some(&value));
        update.rows.extend(trace.map(|trace| (trace, Some(Vec::new()))));
        if count == STEP_ROWS {
            return Ok(Some(key.to_vec()));
        }
    }
    Ok(None)
}

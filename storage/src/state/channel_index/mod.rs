//! Maintains the channel index (`keyspace/index/channel_index.rs`) on the state thread.
//!
//! Retention, erasure and the manager must find a few channels among millions without a scan, but
//! updating an index in every commit would slow sends. A *summary* describes a channel, such as its
//! last message. *Entries* order the channels by their summaries. A *trace* records that a user has
//! data in a channel. The *queue* lists the channels whose summaries may be out of date, and
//! queries visit those in addition to the ones that the index selects.
//!
//! A commit reads nothing for the index: it only writes traces and queues channels. Between
//! commits, a background *step* recomputes the summaries of queued channels that have become quiet.
//!
//! For example, Alice sends 100 messages to a group. The first commit writes her trace and queues
//! the group, and the others add no index row. When the group is due, a step sees that it has
//! changed since, and queues it again. The next time it is unchanged, so the step writes its
//! summary and entries and takes it off the queue.

mod backfill;
mod refresh;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    path::PathBuf,
    time::{Duration, Instant},
};

use fjall::{Keyspace, OwnedWriteBatch, Readable as _, Snapshot};
use jindou_core::{
    model::id::RaftGroupId,
    util::map::{Map, Set},
};

use self::backfill::BackfillShare;
pub use self::backfill::IndexBackfill;
use super::{
    StateOptions,
    pending::{Change, ROW_OVERHEAD},
    read::Reader,
    store::Tables,
};
use crate::{
    disk::sync_marker::CommitTracker,
    error::{StorageError, read_error},
    keyspace::{
        Table, commit,
        index::channel_index::{self as rows, Progress, Status},
    },
};

type Result<T> = std::result::Result<T, StorageError>;

/// Channels per queue row, and per step. Reads and commits wait for a step.
const STEP_CHANNELS: usize = 16;
/// A step is followed by a pause this many times as long, up to the limit.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Once the queue is this far behind, steps are longer and have no pauses.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);
const OVERDUE_STEP_TIME: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) struct ChannelIndex {
    keyspace: Keyspace,
    path: PathBuf,
    /// How long a channel stays queued.
    delay: Duration,
    /// The numbers of each Raft group's queue rows.
    queues: BTreeMap<RaftGroupId, Range<u64>>,
    /// When each queue row is due, in order.
    schedule: VecDeque<(Instant, RaftGroupId)>,
    /// Rows that are due by this time are refreshed at once, even if their channels are busy.
    forced_through: Option<Instant>,
    backfills: BTreeMap<RaftGroupId, Progress>,
    /// Publishes the length of `backfills`.
    share: BackfillShare,
    backfill_at: Instant,
    /// The backfill and the queue take turns if both are due.
    has_just_backfilled: bool,
    is_short_of_space: bool,
    paused_until: Instant,
    /// Digests of channels that are known to be queued, and whether each has changed again since.
    /// Forgetting an item of this or `traced` only repeats a write.
    queued: Map<u128, bool>,
    /// Digests of `sent` keys that are known to have their trace.
    traced: Set<u128>,
    cache_count_max: usize,
}

/// The index's part of a commit.
#[derive(Default)]
pub(super) struct Update {
    /// `None` deletes a row.
    rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The channels to queue.
    channels: BTreeMap<RaftGroupId, Vec<Vec<u8>>>,
    /// The key prefix of the last observed row.
    prefix: Vec<u8>,
}

impl ChannelIndex {
    pub(super) fn open(tables: &Tables, view: &Snapshot, options: &StateOptions) -> Result<Self> {
        let now = Instant::now();
        let mut index = Self {
            keyspace: tables.channel_index.clone(),
            path: options.path.clone(),
            delay: options.idle_timeout,
            queues: BTreeMap::new(),
            schedule: VecDeque::new(),
            forced_through: None,
            backfills: BTreeMap::new(),
            share: BackfillShare::new(options.backfill.clone()),
            backfill_at: now,
            has_just_backfilled: false,
            is_short_of_space: false,
            paused_until: now,
            queued: Map::default(),
            traced: Set::default(),
            cache_count_max: options.index_buffer_max,
        };
        for row in view.iter(tables.get(Table::Applied)) {
            let key = row.key().map_err(read_error)?;
            if *key != commit::KEY
                && let Some(id) = key.first_chunk()
            {
                index.load(view, RaftGroupId(u16::from_be_bytes(*id)), now)?;
            }
        }
        index.share.set(index.backfills.len());
        if !index.backfills.is_empty() {
            tracing::info!(
                raft_groups = index.backfills.len(),
                "building the channel index in the background"
            );
        }
        Ok(index)
    }

    fn load(&mut self, view: &Snapshot, raft_group: RaftGroupId, now: Instant) -> Result<()> {
        if self.queues.contains_key(&raft_group) {
            return Ok(());
        }
        let status = view.get(&self.keyspace, Status::key(raft_group)).map_err(read_error)?;
        let Status { first_queued, backfill } = match status {
            Some(status) => Status::decode(&status)?,
            None => Status { first_queued: 0, backfill: Some(Progress::default()) },
        };
        let mut queue = first_queued..first_queued;
        let key = |number| rows::queue_key(raft_group, number);
        for row in view.range(&self.keyspace, key(first_queued)..=key(u64::MAX)) {
            row.key().map_err(read_error)?;
            queue.end += 1;
            self.schedule.push_back((now, raft_group));
        }
        self.queues.insert(raft_group, queue);
        self.backfills.extend(backfill.map(|progress| (raft_group, progress)));
        Ok(())
    }

    pub(super) fn knows(&self, raft_group: RaftGroupId) -> bool {
        self.queues.contains_key(&raft_group)
    }

    /// Starts to index a Raft group that has no index rows. `view` precedes the update's commit.
    pub(super) fn add_group(
        &mut self,
        raft_group: RaftGroupId,
        tables: &Tables,
        view: &Snapshot,
        update: &mut Update,
    ) {
        self.queues.insert(raft_group, 0..0);
        let has_rows =
            |table| view.prefix(tables.get(table), raft_group.0.to_be_bytes()).next().is_some();
        if rows::SUMMARIZED.into_iter().chain([Table::Sent]).any(has_rows) {
            self.backfills.insert(raft_group, Progress::default());
            self.share.set(self.backfills.len());
        }
        self.write_status(raft_group, update);
    }

    /// Must precede the deletion of a Raft group's rows.
    pub(super) fn remove_group(&mut self, raft_group: RaftGroupId) {
        if self.queues.remove(&raft_group).is_some() {
            self.schedule.retain(|(_, other)| *other != raft_group);
            self.backfills.remove(&raft_group);
            self.share.set(self.backfills.len());
            self.queued.clear();
            self.traced.clear();
        }
    }

    fn write_status(&self, raft_group: RaftGroupId, update: &mut Update) {
        let first_queued = self.queues.get(&raft_group).map_or(0, |queue| queue.start);
        let status = Status { first_queued, backfill: self.backfills.get(&raft_group).cloned() };
        update.rows.insert(Status::key(raft_group), Some(status.encode()));
    }

    /// Adds what follows from a row of the commit.
    pub(super) fn observe(&mut self, Change { table, key, value }: &Change, update: &mut Update) {
        let is_sent = *table == Table::Sent;
        if is_sent {
            if self.traced.len() >= self.cache_count_max {
                self.traced.clear();
            }
            if !self.traced.insert(rows::digest(RaftGroupId(0), key)) {
                return;
            }
        }
        if rows::TRACED.contains(table)
            && let Some(trace) = rows::trace_of(*table, key, value.as_deref())
        {
            update.rows.insert(trace, value.as_ref().map(|_| Vec::new()));
        }
        let is_repeated = !update.prefix.is_empty() && key.starts_with(&update.prefix);
        if rows::SUMMARIZED.contains(table)
            && !is_repeated
            && let Some((raft_group, channel, _)) = rows::split_key(key)
        {
            update.prefix.clear();
            update.prefix.extend(raft_group.0.to_be_bytes());
            update.prefix.extend_from_slice(channel);
            self.on_change(raft_group, channel, update);
        }
    }

    fn on_change(&mut self, raft_group: RaftGroupId, channel: &[u8], update: &mut Update) {
        let digest = rows::digest(raft_group, channel);
        if let Some(has_changed) = self.queued.get_mut(&digest) {
            *has_changed = true;
            return;
        }
        if self.queued.len() >= self.cache_count_max {
            self.queued.clear();
        }
        self.queued.insert(digest, false);
        update.rows.insert(rows::marker_key(raft_group, digest), Some(Vec::new()));
        update.channels.entry(raft_group).or_default().push(channel.to_vec());
    }

    /// Adds the update to a batch, which must then be committed. Returns the approximate size.
    pub(super) fn write(
        &mut self,
        mut update: Update,
        batch: &mut OwnedWriteBatch,
        commits: &CommitTracker,
    ) -> u64 {
        for (raft_group, channels) in update.channels {
            let queue = self.queues.entry(raft_group).or_default();
            for channels in channels.chunks(STEP_CHANNELS) {
                let key = rows::queue_key(raft_group, queue.end);
                update.rows.insert(key, Some(rows::encode_queued(channels)));
                queue.end += 1;
                self.schedule.push_back((Instant::now() + self.delay, raft_group));
            }
        }
        if update.rows.values().any(Option::is_none) {
            commits.stamp(batch, &self.keyspace);
        }
        let mut size = 0;
        for (key, value) in update.rows {
            size += key.len() + value.as_ref().map_or(0, Vec::len) + ROW_OVERHEAD;
            match value {
                Some(value) => batch.insert(&self.keyspace, key, value),
                None => batch.remove(&self.keyspace, key),
            }
        }
        size as u64
    }

    /// Has everything that is queued now refreshed without delay.
    pub(super) fn force_refresh(&mut self) {
        self.forced_through = self.schedule.back().map(|(due_at, _)| *due_at);
    }

    /// Whether a forced refresh is unfinished.
    pub(super) fn is_forced(&self) -> bool {
        self.schedule.front().is_some_and(|(due_at, _)| Some(*due_at) <= self.forced_through)
    }

    fn refresh_at(&self) -> Option<Instant> {
        let (due_at, _) = self.schedule.front()?;
        Some(if self.is_forced() { self.paused_until.min(*due_at) } else { *due_at })
    }

    /// When [`Self::step`] next has work.
    pub(super) fn step_at(&self) -> Option<Instant> {
        let backfill_at = (!self.backfills.is_empty()).then_some(self.backfill_at);
        Some(self.refresh_at().into_iter().chain(backfill_at).min()?.max(self.paused_until))
    }

    /// Does a little background work. The update must be committed before any other rows, because
    /// it is derived from `reader`.
    pub(super) fn step(&mut self, reader: &Reader, now: Instant) -> Update {
        let (started, mut update) = (Instant::now(), Update::default());
        let is_overdue = self.schedule.front().is_some_and(|(at, _)| *at + OVERDUE_AFTER <= now);
        let is_refresh_due = self.refresh_at().is_some_and(|at| at <= now);
        self.has_just_backfilled = !self.backfills.is_empty()
            && self.backfill_at <= now
            && !(self.has_just_backfilled && is_refresh_due);
        let (result, retry_at) = if self.has_just_backfilled {
            (self.backfill(reader, now, &mut update), &mut self.backfill_at)
        } else {
            let end = if is_overdue { started + OVERDUE_STEP_TIME } else { started };
            (self.refresh_queued(reader, now, end, &mut update), &mut self.paused_until)
        };
        if let Err(error) = reader.alarm().check_read(result) {
            tracing::warn!(%error, "channel index update failed; retrying");
            *retry_at = now + RETRY_DELAY;
            return Update::default();
        }
        let pause = if is_overdue { Duration::ZERO } else { started.elapsed() * PAUSE_FACTOR };
        self.paused_until = Instant::now() + pause.min(PAUSE_MAX);
        update
    }
}

impl Update {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

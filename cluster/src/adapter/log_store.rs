//! openraft's log store: the newest entries are cached in memory, and all are kept by the log
//! thread.
//!
//! Entries are readable when `append` returns and durable when its callback fires
//! ([`StorageClient::append`]); only then does openraft count this replica. The log thread runs a
//! group's requests in order, including reads, so an evicted entry can be read back before it is
//! durable.

use std::{
    cell::RefCell,
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    rc::Rc,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use jindou_storage::{LogState as Stored, Outcome};
use openraft::{
    EntryPayload, Instant as _, LogState, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};

use crate::{
    adapter::{
        prefetch::Prefetch,
        runtime::Instant,
        storage_client::{StorageClient, Waiter, unexpected},
    },
    codec::log_record::{
        decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote,
        entry_size,
    },
    group::voting::VotingState,
    types::{GroupId, RaftEntry, RaftLogId, TypeConfig, Vote},
};

/// The in-memory state of a group's log.
#[derive(Debug, Default)]
pub(crate) struct LogCore {
    vote: Option<Vote>,
    /// Whether this replica may vote; persisted with the vote.
    voting: VotingState,
    committed: Option<RaftLogId>,
    purged: Option<RaftLogId>,
    last: Option<RaftLogId>,
    /// The lowest index that can be read, if any.
    first: u64,
    /// The newest entries, consecutive and ending at `last`.
    tail: VecDeque<RaftEntry>,
    tail_size: usize,
    /// Bytes that were appended since the last purge.
    grown_size: usize,
    /// openraft has been asked to purge up to this index, even if a member needs the entries.
    pub(crate) required_purge: Option<u64>,
    prefetch: Prefetch,
}

impl LogCore {
    /// Restores the state loaded at startup.
    pub(crate) fn restore(stored: &Stored) -> io::Result<Self> {
        let vote = stored.vote.as_deref().map(decode_vote).transpose().map_err(invalid)?;
        let mut core = Self {
            vote: vote.map(|(vote, _)| vote),
            voting: vote.map_or(VotingState::Eligible, |(_, voting)| voting),
            committed: stored
                .committed
                .as_deref()
                .map(decode_log_id)
                .transpose()
                .map_err(invalid)?,
            purged: stored
                .purged
                .as_ref()
                .map(|(_, mark)| decode_log_id(mark))
                .transpose()
                .map_err(invalid)?,
            ..Self::default()
        };
        core.last = core.purged;
        for (index, record) in &stored.tail {
            let entry = decode_entry(*index, record).map_err(invalid)?;
            if core.tail.back().is_some_and(|last| last.log_id.index + 1 != *index) {
                return Err(gap_error(*index));
            }
            core.push(entry);
        }
        // The commit marker may reach the disk before its entries; missing ones are replicated
        // again.
        core.committed = core.committed.min(core.last);
        core.first = stored.first.unwrap_or(0);
        if core.last.map(|last| last.index) != stored.last.or(core.purged.map(|p| p.index)) {
            return Err(invalid("the last entry of a log is missing"));
        }
        Ok(core)
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.vote.is_none() && self.last.is_none()
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.vote
    }

    pub(crate) fn last(&self) -> Option<RaftLogId> {
        self.last
    }

    pub(crate) fn committed(&self) -> Option<RaftLogId> {
        self.committed
    }

    pub(crate) fn voting(&self) -> VotingState {
        self.voting
    }

    /// Sets the voting state. Returns the bytes to persist, if any. Without a vote there is nothing
    /// to save yet; the next saved vote includes the state.
    pub(crate) fn set_voting(&mut self, voting: VotingState) -> Option<Bytes> {
        if std::mem::replace(&mut self.voting, voting) == voting {
            return None;
        }
        self.encoded_vote()
    }

    /// Encodes the vote and the voting state.
    fn encoded_vote(&self) -> Option<Bytes> {
        self.vote.map(|vote| encode_vote(&vote, self.voting))
    }

    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.purged.map(|purged| purged.index)
    }

    pub(crate) fn grown_size(&self) -> usize {
        self.grown_size
    }

    fn push(&mut self, entry: RaftEntry) {
        if self.last == self.purged {
            self.first = entry.log_id.index;
        }
        let size = entry_size(&entry);
        self.tail_size += size;
        self.grown_size += size;
        self.last = Some(entry.log_id);
        self.tail.push_back(entry);
    }

    fn evict_first(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.tail_size -= entry_size(&entry);
        }
    }

    /// Evicts the oldest cached entries until the tail fits the limit.
    pub(crate) fn trim_tail(&mut self, tail_size_max: usize) {
        while self.tail_size > tail_size_max {
            self.evict_first();
        }
    }

    /// Evicts cached entries up to `index`.
    pub(crate) fn evict_to(&mut self, index: u64) {
        while self.tail.front().is_some_and(|first| first.log_id.index <= index) {
            self.evict_first();
        }
    }

    fn truncate_after(&mut self, last: Option<RaftLogId>) {
        let keep = last.map_or(0, |last| last.index + 1);
        while self.tail.back().is_some_and(|last| last.log_id.index >= keep) {
            if let Some(entry) = self.tail.pop_back() {
                self.tail_size -= entry_size(&entry);
            }
        }
        if self.last.is_some_and(|last| last.index >= keep) {
            self.last = last.or(self.purged);
        }
    }

    fn purge(&mut self, log_id: RaftLogId) {
        self.evict_to(log_id.index);
        self.grown_size = 0;
        if self.purged.is_none_or(|purged| purged.index < log_id.index) {
            self.purged = Some(log_id);
        }
        // A snapshot was installed that reaches beyond the log.
        if self.last.is_none_or(|last| last.index < log_id.index) {
            self.last = Some(log_id);
        }
    }

    /// The part of `range` that the log holds. Entries may be missing behind the last one and up to the
    /// purged one; any other gap is an error.
    fn available_range(&self, range: &impl RangeBounds<u64>) -> io::Result<AvailableRange> {
        let requested = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        // An unpurged log starts at index 0 or 1.
        let begin = self.purged.map_or(self.first.min(1), |purged| purged.index + 1);
        let start = requested.max(begin);
        let end = end.min(self.last.map_or(0, |last| last.index + 1));
        if start < end && start < self.first {
            return Err(gap_error(self.first));
        }
        Ok(AvailableRange {
            start,
            end,
            includes_purged: requested < start && self.purged.is_some(),
        })
    }

    /// The index of the first cached entry.
    fn tail_first(&self) -> u64 {
        self.tail.front().map_or(u64::MAX, |first| first.log_id.index)
    }

    fn cached(&self, index: u64) -> Option<&RaftEntry> {
        self.tail.get(usize::try_from(index.checked_sub(self.tail_first())?).ok()?)
    }

    /// Cached entries in `start..end`: up to `size_max` bytes, and at least one.
    fn in_memory(&self, start: u64, end: u64, size_max: usize) -> Vec<RaftEntry> {
        let skip = usize::try_from(start - self.tail_first().min(start)).unwrap_or(usize::MAX);
        let mut size = 0usize;
        self.tail
            .iter()
            .skip(skip)
            .take_while(|entry| {
                let first = size == 0;
                size += entry_size(entry);
                entry.log_id.index < end && (first || size <= size_max)
            })
            .cloned()
            .collect()
    }
}

/// The part of a requested range that the log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AvailableRange {
    start: u64,
    end: u64,
    /// Whether the request included purged entries.
    includes_purged: bool,
}

impl AvailableRange {
    fn ensure_unpurged(self) -> io::Result<Self> {
        if self.includes_purged { Err(gap_error(self.start)) } else { Ok(self) }
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn gap_error(index: u64) -> io::Error {
    invalid(format!("the log has a gap before index {index}"))
}

/// Size limits for the cached tail and for each read, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLimits {
    pub(crate) tail_size_max: usize,
    pub(crate) read_size_max: usize,
}

/// A group's log: openraft's log store, and each of its readers.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: GroupId,
    storage: Rc<StorageClient>,
    core: Rc<RefCell<LogCore>>,
    limits: LogLimits,
}

impl LogStore {
    pub(crate) fn new(
        group: GroupId,
        storage: Rc<StorageClient>,
        core: Rc<RefCell<LogCore>>,
        limits: LogLimits,
    ) -> Self {
        Self { group, storage, core, limits }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn core(&self) -> Rc<RefCell<LogCore>> {
        self.core.clone()
    }

    /// Commits the whole log, unless this replica wrote its end as leader and committed only up to
    /// `own_commit`. A successor may have given the seqs of those entries to other messages.
    pub(crate) async fn force_commit(&mut self, own_commit: Option<RaftLogId>) -> io::Result<()> {
        let end = match own_commit {
            Some(own) if self.is_own_tail(own).await? => Some(own),
            _ => self.core.borrow().last,
        };
        let mut core = self.core.borrow_mut();
        core.committed = core.committed.max(end).min(core.last);
        Ok(())
    }

    /// Whether the log after `own` holds only entries of its term, and the blank entries of later
    /// elections that the same node won.
    async fn is_own_tail(&mut self, own: RaftLogId) -> io::Result<bool> {
        let last = self.core.borrow().last.map_or(0, |last| last.index);
        for index in (own.index + 1..=last).rev() {
            let Some(entry) = self.try_get_log_entries(index..=index).await?.pop() else {
                return Ok(false);
            };
            let author = entry.log_id.leader_id;
            let is_blank = matches!(entry.payload, EntryPayload::Blank);
            if !is_blank || author.node_id != own.leader_id.node_id {
                return Ok(author == own.leader_id);
            }
        }
        Ok(true)
    }

    /// Appends entries, and completes the waiter once they are durable.
    pub(crate) async fn write(
        &self,
        entries: impl IntoIterator<Item = RaftEntry>,
        waiter: Waiter,
    ) -> io::Result<()> {
        let mut records = Vec::new();
        let mut voting = None;
        {
            let mut core = self.core.borrow_mut();
            for mut entry in entries {
                if let EntryPayload::Membership(membership) = &entry.payload {
                    let index = entry.log_id.index;
                    let now = core.voting.on_membership(self.storage.node, index, membership);
                    voting = core.set_voting(now).or(voting);
                }
                records.push((entry.log_id.index, encode_entry(&mut entry).map_err(invalid)?));
                core.push(entry);
            }
            core.trim_tail(self.limits.tail_size_max);
        }
        if voting.is_some() {
            self.storage.flush_wal().await;
            // It may have changed meanwhile.
            voting = self.core.borrow().encoded_vote();
        }
        // Written atomically with the entries, which are not inspected again after a crash.
        self.storage.append(self.group, records, voting, waiter).await;
        Ok(())
    }

    /// Takes over a committed entry from openraft, and reads it again if its payload was dropped.
    pub(crate) async fn take_prefetched(&self, entry: RaftEntry) -> io::Result<RaftEntry> {
        let log_id = entry.log_id;
        let range = match self.core.borrow_mut().prefetch.release(entry) {
            Ok(entry) => return Ok(entry),
            Err(range) => range,
        };
        let read = self.read_some(range.start, range.end, self.limits.read_size_max).await?;
        self.core.borrow_mut().prefetch.refill(read, log_id).ok_or_else(|| gap_error(log_id.index))
    }

    /// Reads existing entries in `start..end`: up to `size_max` bytes, and at least one.
    async fn read_some(&self, start: u64, end: u64, size_max: usize) -> io::Result<Vec<RaftEntry>> {
        let tail_first = {
            let core = self.core.borrow();
            if start >= core.tail_first() {
                return Ok(core.in_memory(start, end, size_max));
            }
            core.tail_first()
        };
        let range = start..end.min(tail_first);
        let outcome = self
            .storage
            .read(|storage, done| storage.log.read(self.group.0, range.clone(), size_max, done))
            .await
            .map_err(io::Error::other)?;
        let Outcome::Entries(records) = outcome else {
            return Err(unexpected(&outcome));
        };
        let mut entries = Vec::with_capacity(records.len());
        for ((index, record), expected) in records.iter().zip(start..) {
            if *index != expected {
                return Err(gap_error(*index));
            }
            entries.push(decode_entry(*index, record).map_err(invalid)?);
        }
        if entries.is_empty() {
            return Err(gap_error(start));
        }
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        let AvailableRange { mut start, end, .. } = self.core.borrow().available_range(&range)?;
        let mut entries = Vec::new();
        while start < end {
            let more = self.read_some(start, end, self.limits.read_size_max).await?;
            start += more.len() as u64;
            if entries.is_empty() {
                entries = more;
            } else {
                entries.extend(more);
            }
        }
        Ok(entries)
    }

    /// Reads entries for the state machine, which passes each to [`LogStore::take_prefetched`]. The
    /// range must not be purged.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> {
        let part =
            self.core.borrow().available_range(&range).and_then(AvailableRange::ensure_unpurged);
        let AvailableRange { start, end, .. } = match part {
            Ok(part) => part,
            Err(gap) => return stream::iter([Err(gap)]).left_stream(),
        };
        let reader = &*self;
        let size_max = self.limits.read_size_max;
        stream::unfold((start, Vec::new().into_iter()), move |(start, mut read)| async move {
            if let Some(entry) = read.next() {
                return Some((Ok(entry), (start, read)));
            }
            if start >= end {
                return None;
            }
            if let Some(entry) = reader.core.borrow().cached(start) {
                return Some((Ok(entry.clone()), (start + 1, read)));
            }
            match reader.read_some(start, end, size_max).await {
                Ok(more) => {
                    let next = start + more.len() as u64;
                    let mut read = more.into_iter();
                    read.next().map(|entry| (Ok(entry), (next, read)))
                }
                Err(error) => Some((Err(error), (end, Vec::new().into_iter()))),
            }
        })
        .map_ok(|entry| reader.core.borrow_mut().prefetch.hold(entry))
        .right_stream()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        let AvailableRange { start, end, includes_purged } =
            self.core.borrow().available_range(&(start..end))?;
        // A follower that needs purged entries gets a snapshot, and must not receive the later
        // entries. An error would stop the group, although only a deposed leader can make such a
        // late request.
        if start >= end || includes_purged {
            return Ok(Vec::new());
        }
        self.read_some(start, end, self.limits.read_size_max).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.core.borrow().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let core = self.core.borrow();
        Ok(LogState { last_purged_log_id: core.purged, last_log_id: core.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Update first, so that a concurrent save of the voting state cannot restore an older vote.
        self.core.borrow_mut().vote = Some(*vote);
        self.storage.flush_wal().await;
        let bytes = encode_vote(vote, self.core.borrow().voting);
        self.storage
            .request(|storage, done| storage.log.save_vote(self.group.0, bytes, done))
            .await
            .map_err(io::Error::other)?;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        if let Some(log_id) = committed {
            self.storage.log.save_committed(self.group.0, encode_log_id(&log_id));
        }
        self.core.borrow_mut().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.core.borrow().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry>,
    {
        let node = self.storage.node;
        let leads = self.core.borrow().vote.is_some_and(|vote| vote.leader_id.node_id == node);
        let timing = leads.then(|| self.storage.pacer.time(node, Instant::now()));
        self.write(entries, Waiter::Flushed(callback, timing)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> io::Result<()> {
        let voting = {
            let mut core = self.core.borrow_mut();
            core.truncate_after(last_log_id);
            let now = core.voting.on_truncate();
            core.set_voting(now)
        };
        if let Some(bytes) = voting {
            self.storage.submit(|storage, done| storage.log.save_vote(self.group.0, bytes, done));
        }
        let index = last_log_id.map(|last| last.index);
        self.storage
            .request(|storage, done| storage.log.truncate_after(self.group.0, index, done))
            .await
            .map_err(io::Error::other)?;
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> io::Result<()> {
        let last = self.core.borrow().last.map(|last| last.index);
        let is_ahead = last < Some(log_id.index);
        self.core.borrow_mut().purge(log_id);
        let purge = |storage: &StorageClient, done| {
            storage.log.purge_to(self.group.0, log_id.index, encode_log_id(&log_id), done);
        };
        if is_ahead {
            // Otherwise the next append would follow a gap.
            self.storage.submit_before_appends(self.group, purge);
        } else {
            // Entries that come back after a crash are purged again.
            self.storage.submit(purge);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::types::to_raft;
    use jindou_core::model::id::LogId;

    #[test]
    fn commit_marker_is_clamped_to_the_log() {
        let mark = |index| encode_log_id(&to_raft(LogId { term: 3, node: 1, index }));
        let stored = Stored {
            vote: None,
            committed: Some(mark(20)),
            purged: Some((10, mark(10))),
            first: None,
            last: None,
            tail: Vec::new(),
        };
        let core = LogCore::restore(&stored).unwrap();
        assert_eq!(core.committed, core.last);
        assert_eq!(core.committed.map(|at| at.index), Some(10));
    }

    /// A follower that received the entries after a gap would consider its log complete.
    #[test]
    fn gap_before_first_entry_is_an_error() {
        let at = |index| to_raft(LogId { term: 3, node: 1, index });
        let core = |purged, first| LogCore {
            purged: Some(at(purged)),
            first,
            last: Some(at(20)),
            ..LogCore::default()
        };
        let part = |start, end, includes_purged| AvailableRange { start, end, includes_purged };
        let whole = core(10, 11);
        assert_eq!(whole.available_range(&(11..)).unwrap(), part(11, 21, false));
        assert_eq!(whole.available_range(&(5..15)).unwrap(), part(11, 15, true));
        assert_eq!(whole.available_range(&(25..30)).unwrap(), part(25, 21, false));
        let new = LogCore { purged: None, ..core(0, 1) };
        assert_eq!(new.available_range(&(..5)).unwrap(), part(1, 5, false));
        let with_gap = LogCore { purged: None, ..core(0, 4) };
        assert!(with_gap.available_range(&(..5)).is_err());
        let with_gap = core(10, 14);
        assert!(
            with_gap
                .available_range(&(11..15))
                .unwrap_err()
                .to_string()
                .contains("gap before index 14")
        );
        assert!(with_gap.available_range(&(5..)).is_err());
        assert_eq!(with_gap.available_range(&(14..15)).unwrap(), part(14, 15, false));
    }
}

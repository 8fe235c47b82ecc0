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
use futures::{Stream, StreamExt as _, stream};
use jindou_storage::{LogState as Stored, Outcome};
use openraft::{
    EntryPayload, LogState, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};

use crate::{
    lanes::{Lanes, Waiting, unexpected},
    record::{
        decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote,
        entry_size,
    },
    types::{GroupId, RaftEntry, RaftLogId, TypeConfig, Vote},
    voting::VotingState,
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
}

impl LogCore {
    /// Restores the state loaded at startup.
    pub(crate) fn restore(stored: &Stored) -> io::Result<Self> {
        let vote = stored.vote.as_deref().map(decode_vote).transpose().map_err(invalid)?;
        let mut core = Self {
            vote: vote.map(|(vote, _)| vote),
            voting: vote.map_or(VotingState::Full, |(_, voting)| voting),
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
                return Err(hole(*index));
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
        self.saved_vote()
    }

    /// Encodes the vote and the voting state.
    fn saved_vote(&self) -> Option<Bytes> {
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

    fn forget_first(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.tail_size -= entry_size(&entry);
        }
    }

    /// Evicts the oldest cached entries until the tail fits the limit.
    pub(crate) fn bound(&mut self, tail_size_max: usize) {
        while self.tail_size > tail_size_max {
            self.forget_first();
        }
    }

    /// Evicts cached entries up to `index`.
    pub(crate) fn forget_to(&mut self, index: u64) {
        while self.tail.front().is_some_and(|first| first.log_id.index <= index) {
            self.forget_first();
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
        self.forget_to(log_id.index);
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
    fn part(&self, range: &impl RangeBounds<u64>) -> io::Result<Part> {
        let asked = match range.start_bound() {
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
        let start = asked.max(begin);
        let end = end.min(self.last.map_or(0, |last| last.index + 1));
        if start < end && start < self.first {
            return Err(hole(self.first));
        }
        Ok(Part { start, end, is_cut: asked < start && self.purged.is_some() })
    }

    /// The index of the first cached entry.
    fn tail_first(&self) -> u64 {
        self.tail.front().map_or(u64::MAX, |first| first.log_id.index)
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
struct Part {
    start: u64,
    end: u64,
    /// Whether the request included purged entries.
    is_cut: bool,
}

impl Part {
    fn uncut(self) -> io::Result<Self> {
        if self.is_cut { Err(hole(self.start)) } else { Ok(self) }
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn hole(index: u64) -> io::Error {
    invalid(format!("the log has a gap before index {index}"))
}

/// Size limits for the cached tail and for each read, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) tail_size_max: usize,
    pub(crate) read_size_max: usize,
}

/// A group's log: openraft's log store, and each of its readers.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: GroupId,
    lanes: Rc<Lanes>,
    core: Rc<RefCell<LogCore>>,
    bounds: Bounds,
}

impl LogStore {
    pub(crate) fn new(
        group: GroupId,
        lanes: Rc<Lanes>,
        core: Rc<RefCell<LogCore>>,
        bounds: Bounds,
    ) -> Self {
        Self { group, lanes, core, bounds }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn core(&self) -> Rc<RefCell<LogCore>> {
        self.core.clone()
    }

    /// Appends entries, and completes the waiter once they are durable.
    pub(crate) async fn write(
        &self,
        entries: impl IntoIterator<Item = RaftEntry>,
        waiting: Waiting,
    ) -> io::Result<()> {
        let mut records = Vec::new();
        let mut voting = None;
        {
            let mut core = self.core.borrow_mut();
            for mut entry in entries {
                if let EntryPayload::Membership(membership) = &entry.payload {
                    let index = entry.log_id.index;
                    let now = core.voting.saw(self.lanes.node, index, membership);
                    voting = core.set_voting(now).or(voting);
                }
                records.push((entry.log_id.index, encode_entry(&mut entry).map_err(invalid)?));
                core.push(entry);
            }
            core.bound(self.bounds.tail_size_max);
        }
        if voting.is_some() {
            self.lanes.settle().await;
            // It may have changed meanwhile.
            voting = self.core.borrow().saved_vote();
        }
        // Written atomically with the entries, which are not inspected again after a crash.
        self.lanes.append(self.group, records, voting, waiting).await;
        Ok(())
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
            .lanes
            .read(|lanes, done| lanes.log.read(self.group.0, range.clone(), size_max, done))
            .await
            .map_err(io::Error::other)?;
        let Outcome::Entries(records) = outcome else {
            return Err(unexpected(&outcome));
        };
        let mut entries = Vec::with_capacity(records.len());
        for ((index, record), expected) in records.iter().zip(start..) {
            if *index != expected {
                return Err(hole(*index));
            }
            entries.push(decode_entry(*index, record).map_err(invalid)?);
        }
        if entries.is_empty() {
            return Err(hole(start));
        }
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        let Part { mut start, end, .. } = self.core.borrow().part(&range)?;
        let mut entries = Vec::new();
        while start < end {
            let more = self.read_some(start, end, self.bounds.read_size_max).await?;
            start += more.len() as u64;
            if entries.is_empty() {
                entries = more;
            } else {
                entries.extend(more);
            }
        }
        Ok(entries)
    }

    /// Reads in batches, so that applying a long log does not hold it all in memory. The range must
    /// not be purged.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> {
        let part = self.core.borrow().part(&range).and_then(Part::uncut);
        let Part { start, end, .. } = match part {
            Ok(part) => part,
            Err(gap) => return stream::iter([Err(gap)]).left_stream(),
        };
        let reader = &*self;
        let size_max = self.bounds.read_size_max;
        stream::unfold((start, Vec::new().into_iter()), move |(start, mut read)| async move {
            if let Some(entry) = read.next() {
                return Some((Ok(entry), (start, read)));
            }
            if start >= end {
                return None;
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
        .right_stream()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        let Part { start, end, is_cut } = self.core.borrow().part(&(start..end))?;
        // A follower that needs purged entries gets a snapshot, and must not receive the later
        // entries. An error would stop the group, although only a deposed leader can make such a
        // late request.
        if start >= end || is_cut {
            return Ok(Vec::new());
        }
        self.read_some(start, end, self.bounds.read_size_max).await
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
        self.lanes.settle().await;
        let bytes = encode_vote(vote, self.core.borrow().voting);
        self.lanes
            .ask(|lanes, done| lanes.log.save_vote(self.group.0, bytes, done))
            .await
            .map_err(io::Error::other)?;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        if let Some(log_id) = committed {
            self.lanes.log.save_committed(self.group.0, encode_log_id(&log_id));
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
        self.write(entries, Waiting::Flushed(callback)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> io::Result<()> {
        let voting = {
            let mut core = self.core.borrow_mut();
            core.truncate_after(last_log_id);
            let now = core.voting.cut();
            core.set_voting(now)
        };
        if let Some(bytes) = voting {
            self.lanes.tell(|lanes, done| lanes.log.save_vote(self.group.0, bytes, done));
        }
        let index = last_log_id.map(|last| last.index);
        self.lanes
            .ask(|lanes, done| lanes.log.truncate_after(self.group.0, index, done))
            .await
            .map_err(io::Error::other)?;
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> io::Result<()> {
        let last = self.core.borrow().last.map(|last| last.index);
        let is_ahead = last < Some(log_id.index);
        self.core.borrow_mut().purge(log_id);
        let purge = |lanes: &Lanes, done| {
            lanes.log.purge_to(self.group.0, log_id.index, encode_log_id(&log_id), done);
        };
        if is_ahead {
            // Otherwise the next append would follow a gap.
            self.lanes.tell_first(self.group, purge);
        } else {
            // Entries that come back after a crash are purged again.
            self.lanes.tell(purge);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::types::to_raft;
    use jindou_core::id::LogId;

    #[test]
    fn what_is_committed_and_not_there_comes_again() {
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
    fn a_gap_before_the_first_entry_is_an_error() {
        let at = |index| to_raft(LogId { term: 3, node: 1, index });
        let core = |purged, first| LogCore {
            purged: Some(at(purged)),
            first,
            last: Some(at(20)),
            ..LogCore::default()
        };
        let part = |start, end, is_cut| Part { start, end, is_cut };
        let whole = core(10, 11);
        assert_eq!(whole.part(&(11..)).unwrap(), part(11, 21, false));
        assert_eq!(whole.part(&(5..15)).unwrap(), part(11, 15, true));
        assert_eq!(whole.part(&(25..30)).unwrap(), part(25, 21, false));
        let new = LogCore { purged: None, ..core(0, 1) };
        assert_eq!(new.part(&(..5)).unwrap(), part(1, 5, false));
        let holed = LogCore { purged: None, ..core(0, 4) };
        assert!(holed.part(&(..5)).is_err());
        let holed = core(10, 14);
        assert!(holed.part(&(11..15)).unwrap_err().to_string().contains("gap before index 14"));
        assert!(holed.part(&(5..)).is_err());
        assert_eq!(holed.part(&(14..15)).unwrap(), part(14, 15, false));
    }
}

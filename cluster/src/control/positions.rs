//! Disk rollback detection.
//!
//! A node's disk position counts its fsynced log writes. Every ping carries it, and peers remember
//! it. A node restored from an old copy reports a lower position than its peers have seen. It has
//! then lost votes and entries that they rely on, and is treated as if it had lost its disk.
//!
//! The upper bits of a position hold the disk generation, which increases after each rollback so
//! that new positions exceed all earlier ones.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use jindou_core::id::NodeId;
use jindou_storage::LogStorage;

use super::fork_guard::ForkGuard;

/// Bits of a position that count fsynced writes.
const WRITTEN_BITS: u32 = 40;

/// The disk generation of a position.
pub(super) fn life_of(position: u64) -> u64 {
    position >> WRITTEN_BITS
}

/// The position that precedes a generation's first write.
pub(super) fn start_of(life: u64) -> u64 {
    life << WRITTEN_BITS
}

/// The disk positions of this node and its peers, shared by the links of all shards.
pub struct Positions {
    log: Arc<dyn LogStorage>,
    /// This node's disk generation.
    lives: AtomicU64,
    /// Node record writes. They do not advance the position, or nodes would keep recording each
    /// other's record writes.
    notes: AtomicU64,
    /// The highest position reported. Keeps it monotonic, since a record write is counted just
    /// before it happens.
    told: AtomicU64,
    /// The highest position that each peer has reported.
    seen: Mutex<BTreeMap<NodeId, u64>>,
    /// The peer that last reported a rollback.
    accuser: AtomicU64,
    /// The highest position that a peer has seen and this disk has lost; 0 if none.
    ahead: AtomicU64,
    pub(super) guard: ForkGuard,
}

impl fmt::Debug for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskPositions").field("own", &self.own()).finish_non_exhaustive()
    }
}

impl Positions {
    /// Tracks the position of this log.
    pub fn new(log: Arc<dyn LogStorage>) -> Self {
        Self {
            log,
            lives: AtomicU64::new(0),
            notes: AtomicU64::new(0),
            told: AtomicU64::new(0),
            seen: Mutex::default(),
            accuser: AtomicU64::new(0),
            ahead: AtomicU64::new(0),
            guard: ForkGuard::default(),
        }
    }

    fn seen(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's disk position; 0 if unknown.
    pub fn own(&self) -> u64 {
        let own = match self.log.written() {
            0 => 0,
            // A disk with only record writes is at 1: it may be new, but its position is known.
            written => {
                let written = written.saturating_sub(self.notes.load(Ordering::Acquire)) + 1;
                self.lives.load(Ordering::Acquire) << WRITTEN_BITS | written
            }
        };
        self.told.fetch_max(own, Ordering::AcqRel).max(own)
    }

    /// Counts an imminent node record write and returns the new total.
    pub(super) fn count_note(&self) -> u64 {
        self.notes.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Records a peer's reported position.
    pub fn see(&self, node: NodeId, position: u64) {
        if position > 0 {
            let mut seen = self.seen();
            let known = seen.entry(node).or_default();
            *known = position.max(*known);
        }
    }

    /// A peer's last known position; 0 if unknown.
    pub fn seen_of(&self, node: NodeId) -> u64 {
        self.seen().get(&node).copied().unwrap_or(0)
    }

    /// Checks a position that a peer has seen for this node. Returns `false`, and records a
    /// rollback, if the disk is behind it.
    pub fn bears(&self, from: NodeId, seen: u64) -> bool {
        let own = self.own();
        if own == 0 || seen <= own {
            return true;
        }
        self.note_rollback(from, seen);
        false
    }

    /// Another node knows of a position that this disk has lost.
    pub(super) fn note_rollback(&self, from: NodeId, seen: u64) {
        self.accuser.store(from.0, Ordering::Release);
        self.ahead.fetch_max(seen, Ordering::AcqRel);
    }

    /// Resumes rollback handling that a restart interrupted.
    pub(super) fn resume(&self, ahead: u64) {
        self.ahead.fetch_max(ahead, Ordering::AcqRel);
    }

    /// The highest position that this disk has lost; 0 if there is no pending rollback.
    pub fn ahead(&self) -> u64 {
        self.ahead.load(Ordering::Acquire)
    }

    /// Whether this node's disk was ever replaced or rolled back, so that its replicas' earlier
    /// votes are unknown.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.ahead() != 0 || self.lives.load(Ordering::Acquire) != 0
    }

    /// The disk generation, counting a pending rollback; 0 if no state was ever lost.
    pub(crate) fn life(&self) -> u64 {
        if self.ahead() == 0 { self.lives.load(Ordering::Acquire) } else { self.begin_anew() }
    }

    /// The peer that reported the rollback.
    pub(super) fn ahead_by(&self) -> NodeId {
        NodeId(self.accuser.load(Ordering::Acquire))
    }

    /// The first generation beyond every position that peers have seen.
    pub(super) fn begin_anew(&self) -> u64 {
        (self.ahead() >> WRITTEN_BITS) + 1
    }

    /// Sets the generation once it is persisted.
    pub(super) fn set_lives(&self, lives: u64) {
        self.lives.store(lives, Ordering::Release);
        if self.own() >= self.ahead() {
            self.ahead.store(0, Ordering::Release);
        }
    }

    /// Restores the record write count and the peer positions from the node record.
    pub(super) fn restore(&self, notes: u64, noted: &BTreeMap<u64, u64>) {
        self.notes.store(notes, Ordering::Release);
        noted.iter().for_each(|(node, position)| self.see(NodeId(*node), *position));
    }

    /// The peer positions, if they differ from the persisted ones.
    pub(super) fn news(&self, noted: &BTreeMap<u64, u64>) -> Option<BTreeMap<u64, u64>> {
        let seen: BTreeMap<u64, u64> = self.seen().iter().map(|(node, at)| (node.0, *at)).collect();
        (seen != *noted).then_some(seen)
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;
    use jindou_core::id::ShardId;
    use jindou_storage::{MemoryLog, completions};

    use super::*;

    pub(in crate::control) fn write(log: &MemoryLog, count: u64) {
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        for index in 0..count {
            log.save_vote(1, Bytes::from_static(b"vote"), sender.done(index));
        }
    }

    #[test]
    fn a_disk_that_knows_less_than_others_have_seen_of_it_has_gone_back() {
        let (log, old) = (Arc::new(MemoryLog::new()), Arc::new(MemoryLog::new()));
        write(&log, 100);
        write(&old, 40);
        let other = Positions::new(Arc::new(MemoryLog::new()));
        other.see(NodeId(2), Positions::new(log.clone()).own());
        assert!(Positions::new(log).bears(NodeId(1), other.seen_of(NodeId(2))));

        let restored = Positions::new(old.clone());
        assert!(!restored.bears(NodeId(1), other.seen_of(NodeId(2))));
        assert_eq!(restored.ahead(), 101);
        restored.set_lives(restored.begin_anew());
        assert!(restored.ahead() == 0 && restored.bears(NodeId(1), other.seen_of(NodeId(2))));
        // The new generation exceeds the old one, so restoring the same copy again is detected too.
        other.see(NodeId(2), restored.own());
        let again = Positions::new(old);
        assert!(!again.bears(NodeId(1), other.seen_of(NodeId(2))));
        assert_eq!(again.begin_anew(), 2);
    }

    #[test]
    fn a_new_disk_is_behind_what_others_have_seen_of_the_old_one() {
        let log = Arc::new(MemoryLog::new());
        let positions = Positions::new(log.clone());
        assert!(
            positions.own() == 0 && positions.bears(NodeId(1), 80),
            "it has written nothing yet"
        );
        positions.count_note();
        write(&log, 1);
        assert!(!positions.has_forgotten(), "it may be a new node");
        assert!(!positions.bears(NodeId(1), 80) && positions.has_forgotten());
        assert_eq!(positions.life(), 1);
        positions.set_lives(positions.begin_anew());
        assert!(positions.ahead() == 0 && positions.has_forgotten());
        assert_eq!(positions.life(), 1);
    }

    #[test]
    fn notes_call_for_no_notes_and_are_there_after_a_restart() {
        let log = Arc::new(MemoryLog::new());
        write(&log, 9);
        let positions = Positions::new(log.clone());
        let nothing = BTreeMap::new();
        assert_eq!((positions.own(), positions.news(&nothing)), (10, None));
        positions.see(NodeId(2), 70);
        let noted = positions.news(&nothing).unwrap();
        let notes = positions.count_note();
        assert_eq!(positions.own(), 10, "the position is monotonic");
        write(&log, 1);
        assert_eq!((positions.own(), positions.news(&noted)), (10, None));
        let restarted = Positions::new(log);
        restarted.restore(notes, &noted);
        assert_eq!((restarted.seen_of(NodeId(2)), restarted.seen_of(NodeId(3))), (70, 0));
        assert_eq!(restarted.own(), 10);
    }
}

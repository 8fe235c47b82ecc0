//! Whether a disk has gone back in time.
//!
//! A node counts what its log has fsynced. With every ping it tells the others how far that is, and they remember
//! it. When an old copy of a disk is put back, its node says hello with less than others have heard of it: then it has
//! forgotten votes and entries that others count on, and is treated like one that lost its disk.
//!
//! The upper bits of a position count how often that has happened, so that each new life of a node is beyond all
//! former ones.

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

/// The life that a position belongs to.
pub(super) fn life_of(position: u64) -> u64 {
    position >> WRITTEN_BITS
}

/// The position before the first one of a life.
pub(super) fn start_of(life: u64) -> u64 {
    life << WRITTEN_BITS
}

/// A node view: links ask and tell it on every shard.
pub struct Positions {
    log: Arc<dyn LogStorage>,
    /// How often this node has begun anew.
    lives: AtomicU64,
    /// Writes that only note such positions. They don't count: notes would call for notes.
    notes: AtomicU64,
    /// What was told last. A note counts as such a moment before it is written.
    told: AtomicU64,
    /// How far the disks of other nodes were, by their own word.
    seen: Mutex<BTreeMap<NodeId, u64>>,
    /// Who has said so last.
    accuser: AtomicU64,
    /// What another node has seen of this one's disk, and this one's disk does not know of; 0: nothing.
    ahead: AtomicU64,
    pub(super) guard: ForkGuard,
}

impl fmt::Debug for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Positions").field("own", &self.own()).finish_non_exhaustive()
    }
}

impl Positions {
    /// Of a node with this log.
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

    /// How far this node's disk is; 0: it does not know.
    pub fn own(&self) -> u64 {
        let own = match self.log.written() {
            0 => 0,
            // One that has noted something, and nothing else, is at 1: its disk may be new, and is known.
            written => {
                let written = written.saturating_sub(self.notes.load(Ordering::Acquire)) + 1;
                self.lives.load(Ordering::Acquire) << WRITTEN_BITS | written
            }
        };
        self.told.fetch_max(own, Ordering::AcqRel).max(own)
    }

    /// One more note is about to be written. How many there will be.
    pub(super) fn count_note(&self) -> u64 {
        self.notes.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Another node says how far its disk is.
    pub fn see(&self, node: NodeId, position: u64) {
        if position > 0 {
            let mut seen = self.seen();
            let known = seen.entry(node).or_default();
            *known = position.max(*known);
        }
    }

    /// How far the disk of another node was; 0: nothing was heard of it.
    pub fn seen_of(&self, node: NodeId) -> u64 {
        self.seen().get(&node).copied().unwrap_or(0)
    }

    /// Another node says how far this one's disk was. Whether that can be so; if not, this disk has gone back.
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

    /// This node was stopped while it set its replicas back.
    pub(super) fn resume(&self, ahead: u64) {
        self.ahead.fetch_max(ahead, Ordering::AcqRel);
    }

    /// What this disk should know of and does not; 0: it has not gone back.
    pub fn ahead(&self) -> u64 {
        self.ahead.load(Ordering::Acquire)
    }

    /// Whether this node was there before with another disk, or with more on this one: what its replicas had promised
    /// then, it does not know.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.ahead() != 0 || self.lives.load(Ordering::Acquire) != 0
    }

    /// The number of this node's life; 0: it has forgotten nothing.
    pub(crate) fn life(&self) -> u64 {
        if self.ahead() == 0 { self.lives.load(Ordering::Acquire) } else { self.begin_anew() }
    }

    /// The node that has seen more.
    pub(super) fn ahead_by(&self) -> NodeId {
        NodeId(self.accuser.load(Ordering::Acquire))
    }

    /// This node begins anew, beyond what others have seen of it. Returns the number of its life.
    pub(super) fn begin_anew(&self) -> u64 {
        (self.ahead() >> WRITTEN_BITS) + 1
    }

    /// The number of its life is written down.
    pub(super) fn set_lives(&self, lives: u64) {
        self.lives.store(lives, Ordering::Release);
        if self.own() >= self.ahead() {
            self.ahead.store(0, Ordering::Release);
        }
    }

    /// What was written down: so many notes, the last with this of others.
    pub(super) fn restore(&self, notes: u64, noted: &BTreeMap<u64, u64>) {
        self.notes.store(notes, Ordering::Release);
        noted.iter().for_each(|(node, position)| self.see(NodeId(*node), *position));
    }

    /// What is to be written down of others, if there is news.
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
        // Of its former life nothing is ahead of it any more, also when that copy is put back again.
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
        assert_eq!(positions.own(), 10, "it never goes back");
        write(&log, 1);
        assert_eq!((positions.own(), positions.news(&noted)), (10, None));
        let restarted = Positions::new(log);
        restarted.restore(notes, &noted);
        assert_eq!((restarted.seen_of(NodeId(2)), restarted.seen_of(NodeId(3))), (70, 0));
        assert_eq!(restarted.own(), 10);
    }
}

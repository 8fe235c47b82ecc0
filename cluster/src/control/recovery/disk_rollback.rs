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

use jindou_core::model::id::NodeId;
use jindou_storage::LogStorage;

use super::fork_guard::ForkGuard;
use crate::control::format_gate::FormatGate;

/// Bits of a position that count fsynced writes.
const WRITTEN_BITS: u32 = 40;

/// The disk generation of a position.
pub(in crate::control) fn generation_of(position: u64) -> u64 {
    position >> WRITTEN_BITS
}

/// The position that precedes a generation's first write.
pub(in crate::control) fn generation_start(generation: u64) -> u64 {
    generation << WRITTEN_BITS
}

/// The disk positions of this node and its peers, shared by the links of all shards.
pub struct DiskPositions {
    log: Arc<dyn LogStorage>,
    /// This node's disk generation.
    generation: AtomicU64,
    /// Node record writes. They do not advance the position, or nodes would keep recording each
    /// other's record writes.
    record_writes: AtomicU64,
    /// The highest position reported. Keeps it monotonic, since a record write is counted just
    /// before it happens.
    advertised: AtomicU64,
    /// The highest position that each peer has reported.
    seen: Mutex<BTreeMap<NodeId, u64>>,
    /// The peer that last reported a rollback.
    rollback_witness: AtomicU64,
    /// The highest position that a peer has seen and this disk has lost; 0 if none.
    lost_position: AtomicU64,
    pub(in crate::control) guard: ForkGuard,
    pub formats: FormatGate,
}

impl fmt::Debug for DiskPositions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskPositions").field("own", &self.own()).finish_non_exhaustive()
    }
}

impl DiskPositions {
    /// Tracks the position of this log.
    pub fn new(log: Arc<dyn LogStorage>) -> Self {
        Self {
            log,
            generation: AtomicU64::new(0),
            record_writes: AtomicU64::new(0),
            advertised: AtomicU64::new(0),
            seen: Mutex::default(),
            rollback_witness: AtomicU64::new(0),
            lost_position: AtomicU64::new(0),
            guard: ForkGuard::default(),
            formats: FormatGate::default(),
        }
    }

    fn seen(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's disk position; 0 if unknown.
    pub fn own(&self) -> u64 {
        let own = match self.log.write_count() {
            0 => 0,
            // A disk with only record writes is at 1: it may be new, but its position is known.
            written => {
                let written =
                    written.saturating_sub(self.record_writes.load(Ordering::Acquire)) + 1;
                self.generation.load(Ordering::Acquire) << WRITTEN_BITS | written
            }
        };
        self.advertised.fetch_max(own, Ordering::AcqRel).max(own)
    }

    /// Counts an imminent node record write and returns the new total.
    pub(in crate::control) fn count_record_write(&self) -> u64 {
        self.record_writes.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Records a peer's reported position.
    pub fn observe(&self, node: NodeId, position: u64) {
        if position > 0 {
            let mut seen = self.seen();
            let known = seen.entry(node).or_default();
            *known = position.max(*known);
        }
    }

    /// A peer's last known position; 0 if unknown.
    pub fn peer_position(&self, node: NodeId) -> u64 {
        self.seen().get(&node).copied().unwrap_or(0)
    }

    /// Checks a position that a peer has seen for this node. Returns `false`, and records a
    /// rollback, if the disk is behind it.
    pub fn verify_own(&self, from: NodeId, seen: u64) -> bool {
        let own = self.own();
        if own == 0 || seen <= own {
            return true;
        }
        self.note_rollback(from, seen);
        false
    }

    /// Another node knows of a position that this disk has lost.
    pub(in crate::control) fn note_rollback(&self, from: NodeId, seen: u64) {
        self.rollback_witness.store(from.0, Ordering::Release);
        self.lost_position.fetch_max(seen, Ordering::AcqRel);
    }

    /// Resumes rollback handling that a restart interrupted.
    pub(in crate::control) fn resume_rollback(&self, ahead: u64) {
        self.lost_position.fetch_max(ahead, Ordering::AcqRel);
    }

    /// The highest position that this disk has lost; 0 if there is no pending rollback.
    pub fn lost_position(&self) -> u64 {
        self.lost_position.load(Ordering::Acquire)
    }

    /// Whether this node's disk was ever replaced or rolled back, so that its replicas' earlier
    /// votes are unknown.
    pub(crate) fn has_lost_state(&self) -> bool {
        self.lost_position() != 0 || self.generation.load(Ordering::Acquire) != 0
    }

    /// The disk generation, counting a pending rollback; 0 if no state was ever lost.
    pub(crate) fn generation(&self) -> u64 {
        if self.lost_position() == 0 {
            self.generation.load(Ordering::Acquire)
        } else {
            self.next_generation()
        }
    }

    /// The peer that reported the rollback.
    pub(in crate::control) fn rollback_witness(&self) -> NodeId {
        NodeId(self.rollback_witness.load(Ordering::Acquire))
    }

    /// The first generation beyond every position that peers have seen.
    pub(in crate::control) fn next_generation(&self) -> u64 {
        (self.lost_position() >> WRITTEN_BITS) + 1
    }

    /// Sets the generation once it is persisted.
    pub(in crate::control) fn set_generation(&self, generation: u64) {
        self.generation.store(generation, Ordering::Release);
        if self.own() >= self.lost_position() {
            self.lost_position.store(0, Ordering::Release);
        }
    }

    /// Restores the record write count and the peer positions from the node record.
    pub(in crate::control) fn restore(&self, record_writes: u64, persisted: &BTreeMap<u64, u64>) {
        self.record_writes.store(record_writes, Ordering::Release);
        persisted.iter().for_each(|(node, position)| self.observe(NodeId(*node), *position));
    }

    /// The peer positions, if they differ from the persisted ones.
    pub(in crate::control) fn changed_peer_positions(
        &self,
        persisted: &BTreeMap<u64, u64>,
    ) -> Option<BTreeMap<u64, u64>> {
        let seen: BTreeMap<u64, u64> = self.seen().iter().map(|(node, at)| (node.0, *at)).collect();
        (seen != *persisted).then_some(seen)
    }
}

#[cfg(test)]
pub(in crate::control) mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;
    use jindou_core::model::id::ShardId;
    use jindou_storage::{MemoryLog, completions};

    use super::*;

    pub(in crate::control) fn write(log: &MemoryLog, count: u64) {
        let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
        for index in 0..count {
            log.save_vote(1, Bytes::from_static(b"vote"), sender.done(index));
        }
    }

    #[test]
    fn position_behind_peers_is_a_rollback() {
        let (log, old) = (Arc::new(MemoryLog::new()), Arc::new(MemoryLog::new()));
        write(&log, 100);
        write(&old, 40);
        let other = DiskPositions::new(Arc::new(MemoryLog::new()));
        other.observe(NodeId(2), DiskPositions::new(log.clone()).own());
        assert!(DiskPositions::new(log).verify_own(NodeId(1), other.peer_position(NodeId(2))));

        let restored = DiskPositions::new(old.clone());
        assert!(!restored.verify_own(NodeId(1), other.peer_position(NodeId(2))));
        assert_eq!(restored.lost_position(), 101);
        restored.set_generation(restored.next_generation());
        assert!(
            restored.lost_position() == 0
                && restored.verify_own(NodeId(1), other.peer_position(NodeId(2)))
        );
        // The new generation exceeds the old one, so restoring the same copy again is detected too.
        other.observe(NodeId(2), restored.own());
        let again = DiskPositions::new(old);
        assert!(!again.verify_own(NodeId(1), other.peer_position(NodeId(2))));
        assert_eq!(again.next_generation(), 2);
    }

    #[test]
    fn replaced_disk_is_a_rollback() {
        let log = Arc::new(MemoryLog::new());
        let positions = DiskPositions::new(log.clone());
        assert!(
            positions.own() == 0 && positions.verify_own(NodeId(1), 80),
            "it has written nothing yet"
        );
        positions.count_record_write();
        write(&log, 1);
        assert!(!positions.has_lost_state(), "it may be a new node");
        assert!(!positions.verify_own(NodeId(1), 80) && positions.has_lost_state());
        assert_eq!(positions.generation(), 1);
        positions.set_generation(positions.next_generation());
        assert!(positions.lost_position() == 0 && positions.has_lost_state());
        assert_eq!(positions.generation(), 1);
    }

    #[test]
    fn record_writes_do_not_advance_the_position() {
        let log = Arc::new(MemoryLog::new());
        write(&log, 9);
        let positions = DiskPositions::new(log.clone());
        let nothing = BTreeMap::new();
        assert_eq!((positions.own(), positions.changed_peer_positions(&nothing)), (10, None));
        positions.observe(NodeId(2), 70);
        let persisted = positions.changed_peer_positions(&nothing).unwrap();
        let record_writes = positions.count_record_write();
        assert_eq!(positions.own(), 10, "the position is monotonic");
        write(&log, 1);
        assert_eq!((positions.own(), positions.changed_peer_positions(&persisted)), (10, None));
        let restarted = DiskPositions::new(log);
        restarted.restore(record_writes, &persisted);
        assert_eq!(
            (restarted.peer_position(NodeId(2)), restarted.peer_position(NodeId(3))),
            (70, 0)
        );
        assert_eq!(restarted.own(), 10);
    }
}

//! Carries envelopes between a node's shards, over one SPSC ring per ordered pair.
//!
//! Envelopes are batched per target during a step and published at its end, with one wake-up per
//! target. If a ring is full, the sender queues its envelopes in order and retries each turn. Above
//! [`MeshSettings::backlog_count_max`] it stops reading from clients and accepting connections, so
//! the backlog is bounded by work already started. Incoming rings are always drained, so two shards
//! with full rings cannot deadlock.

use std::collections::VecDeque;

use jindou_core::{model::id::ShardId, peer::envelope::Envelope};
use rtrb::{Consumer, Producer, RingBuffer};

use crate::runtime::wake::ShardWaker;

/// Minimum ring capacity. With more than 250 shards it makes the rings exceed
/// [`MeshSettings::size_max`].
const CELL_COUNT_MIN: usize = 16;

/// Mesh limits.
#[derive(Clone, Copy, Debug)]
pub struct MeshSettings {
    /// Cells per ring, if [`MeshSettings::size_max`] allows it. N shards have N × (N - 1) rings.
    pub cell_count: usize,
    /// Total size of all ring cells, excluding heap data owned by envelopes.
    pub size_max: usize,
    /// Envelopes that a shard keeps for full rings before it stops reading from its clients.
    pub backlog_count_max: usize,
    /// Envelopes taken from one ring per turn.
    pub take_count_max: usize,
}

impl Default for MeshSettings {
    fn default() -> Self {
        Self {
            cell_count: 4096,
            size_max: 128 << 20,
            backlog_count_max: 16_384,
            take_count_max: 1024,
        }
    }
}

impl MeshSettings {
    /// The capacity of each ring for this shard count.
    fn cell_count(&self, shard_count: usize) -> usize {
        let ring_count = shard_count * shard_count.saturating_sub(1);
        let share = self.size_max / size_of::<Envelope>() / ring_count.max(1);
        self.cell_count.min(share.max(CELL_COUNT_MIN)).max(1)
    }
}

/// The sending end of one ring.
struct Outgoing {
    ring: Producer<Envelope>,
    backlog: VecDeque<Envelope>,
    waker: ShardWaker,
}

/// One shard's ends of all rings. Lives on the shard's thread.
pub(crate) struct Mesh {
    shard: ShardId,
    /// By target; `None` for the shard itself.
    outgoing: Vec<Option<Outgoing>>,
    /// By source, without the shard itself.
    incoming: Vec<Consumer<Envelope>>,
    /// Targets with a non-empty backlog.
    dirty: Vec<u16>,
    settings: MeshSettings,
    backlog_count: usize,
}

/// The result of [`Mesh::publish`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Published {
    /// Envelopes written to rings.
    pub(crate) sent: u64,
    /// Rings that filled up.
    pub(crate) full: u64,
}

/// Creates the rings between `wakers.len()` shards. The result is indexed by shard.
pub(crate) fn mesh(wakers: &[ShardWaker], settings: MeshSettings) -> Vec<Mesh> {
    let ids = || (0..wakers.len()).map(|entry| u16::try_from(entry).unwrap_or(u16::MAX));
    let mut meshes: Vec<Mesh> = ids()
        .map(|id| Mesh {
            shard: ShardId(id),
            outgoing: Vec::new(),
            incoming: Vec::new(),
            dirty: Vec::new(),
            settings,
            backlog_count: 0,
        })
        .collect();
    let cell_count = settings.cell_count(wakers.len());
    for (target, waker) in ids().zip(wakers) {
        let mut consumers = Vec::new();
        for source in &mut meshes {
            if source.shard.0 == target {
                source.outgoing.push(None);
                continue;
            }
            let (producer, consumer) = RingBuffer::new(cell_count);
            source.outgoing.push(Some(Outgoing {
                ring: producer,
                backlog: VecDeque::new(),
                waker: waker.clone(),
            }));
            consumers.push(consumer);
        }
        if let Some(mesh) = meshes.get_mut(usize::from(target)) {
            mesh.incoming = consumers;
        }
    }
    meshes
}

impl Mesh {
    /// Queues an envelope for the next [`Mesh::publish`]. Returns it if the target is this shard or
    /// does not exist.
    pub(crate) fn send(&mut self, to: ShardId, envelope: Envelope) -> Option<Envelope> {
        let Some(Some(outgoing)) = self.outgoing.get_mut(usize::from(to.0)) else {
            return Some(envelope);
        };
        if outgoing.backlog.is_empty() {
            self.dirty.push(to.0);
        }
        outgoing.backlog.push_back(envelope);
        self.backlog_count += 1;
        None
    }

    /// Moves as many queued envelopes as fit into the rings and wakes the targets.
    pub(crate) fn publish(&mut self) -> Published {
        let mut published = Published::default();
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|&to| {
            let Some(Some(outgoing)) = self.outgoing.get_mut(usize::from(to)) else {
                return false;
            };
            if outgoing.ring.is_abandoned() {
                // The target has stopped: the node is going down.
                self.backlog_count -= outgoing.backlog.len();
                outgoing.backlog.clear();
                return false;
            }
            let count = outgoing.backlog.len().min(outgoing.ring.slots());
            if count > 0
                && let Ok(chunk) = outgoing.ring.write_chunk_uninit(count)
            {
                let sent = chunk.fill_from_iter(outgoing.backlog.drain(..count));
                self.backlog_count -= sent;
                published.sent += sent as u64;
                outgoing.waker.wake();
            }
            if outgoing.backlog.is_empty() {
                if outgoing.backlog.capacity() > 1024 {
                    outgoing.backlog.shrink_to(1024);
                }
                return false;
            }
            published.full += 1;
            true
        });
        self.dirty = dirty;
        published
    }

    /// Passes a bounded batch from each ring to `take`. Returns the number of envelopes.
    pub(crate) fn take(&mut self, mut take: impl FnMut(Envelope)) -> u64 {
        let mut taken = 0;
        for ring in &mut self.incoming {
            let count = ring.slots().min(self.settings.take_count_max);
            if count == 0 {
                continue;
            }
            if let Ok(chunk) = ring.read_chunk(count) {
                for envelope in chunk {
                    take(envelope);
                    taken += 1;
                }
            }
        }
        taken
    }

    /// Envelopes waiting for ring space.
    pub(crate) fn backlog_count(&self) -> usize {
        self.backlog_count
    }

    /// Whether the backlog is too large to accept new work.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.backlog_count > self.settings.backlog_count_max
    }
}

impl std::fmt::Debug for Mesh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mesh")
            .field("shard", &self.shard)
            .field("backlog_count", &self.backlog_count)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use std::sync::Arc;

    use jindou_core::model::id::{ConnId, NodeId, SessionAddr};

    use super::*;
    use crate::counters::Counters;

    fn envelope(number: u64) -> Envelope {
        Envelope::SessionClosed {
            session: SessionAddr { node: NodeId(1), conn: ConnId(number) },
            uid: "".into(),
        }
    }

    fn number(envelope: &Envelope) -> u64 {
        if let Envelope::SessionClosed { session, .. } = envelope {
            session.conn.0
        } else {
            u64::MAX
        }
    }

    fn meshes(count: usize, cell_count: usize) -> Vec<Mesh> {
        let wakers: Vec<ShardWaker> =
            (0..count).map(|_| ShardWaker::new(Arc::new(Counters::default())).unwrap()).collect();
        let bounds = MeshSettings { cell_count, ..MeshSettings::default() };
        mesh(&wakers, MeshSettings { backlog_count_max: 10, take_count_max: 3, ..bounds })
    }

    fn taken(mesh: &mut Mesh) -> Vec<u64> {
        let mut numbers = Vec::new();
        mesh.take(|envelope| numbers.push(number(&envelope)));
        numbers
    }

    #[test]
    fn full_ring_preserves_order_without_loss() {
        let mut meshes = meshes(2, 4);
        let mut got = Vec::new();
        for n in 0..20 {
            assert!(meshes[0].send(ShardId(1), envelope(n)).is_none());
        }
        assert!(meshes[0].is_backlogged());
        assert_eq!(meshes[0].publish(), Published { sent: 4, full: 1 });
        assert!(meshes[0].send(ShardId(1), envelope(20)).is_none());
        while got.len() < 21 {
            let batch = taken(&mut meshes[1]);
            assert!(batch.len() <= 3);
            got.extend(batch);
            meshes[0].publish();
        }
        assert_eq!(got, (0..21).collect::<Vec<_>>());
        assert_eq!(meshes[0].backlog_count(), 0);
        assert_eq!(meshes[0].publish(), Published::default());
    }

    #[test]
    fn ring_memory_is_bounded() {
        let settings = MeshSettings::default();
        let size = |shards: usize| {
            shards * (shards - 1) * settings.cell_count(shards) * size_of::<Envelope>()
        };
        assert_eq!([1, 2, 8].map(|shards| settings.cell_count(shards)), [4096; 3]);
        assert!((2..=250).all(|shards| size(shards) <= settings.size_max));
        assert!(size(64) > settings.size_max / 2 && size(1024) < 2 << 30, "{}", size(1024));
    }

    #[test]
    fn unroutable_envelope_is_returned() {
        let mut meshes = meshes(2, 4);
        assert_eq!(number(&meshes[0].send(ShardId(0), envelope(1)).unwrap()), 1);
        assert_eq!(number(&meshes[0].send(ShardId(7), envelope(2)).unwrap()), 2);
    }

    #[test]
    fn every_pair_has_its_own_ring() {
        let mut meshes = meshes(3, 4);
        for from in 0..3_u16 {
            for to in 0..3_u16 {
                if from != to {
                    let n = u64::from(from * 10 + to);
                    assert!(meshes[usize::from(from)].send(ShardId(to), envelope(n)).is_none());
                }
            }
            meshes[usize::from(from)].publish();
        }
        assert_eq!(taken(&mut meshes[0]), [10, 20]);
        assert_eq!(taken(&mut meshes[1]), [1, 21]);
        assert_eq!(taken(&mut meshes[2]), [2, 12]);
    }

    #[test]
    fn envelopes_for_stopped_shard_are_dropped() {
        let mut meshes = meshes(2, 1);
        meshes.pop();
        assert!(meshes[0].send(ShardId(1), envelope(1)).is_none());
        assert_eq!(meshes[0].publish(), Published::default());
        assert_eq!(meshes[0].backlog_count(), 0);
    }
}

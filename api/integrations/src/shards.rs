//! Queues from worker threads to the shards.

use std::sync::{Arc, OnceLock};

use jindou_core::model::id::{RaftGroupId, ShardId};
use jindou_net::ShardWaker;

/// Shards that share a pool of webhook or hook workers. Each pool has its own queues and
/// connections, so neither its load nor its lock contention grows with the node.
const SHARDS_PER_POOL: u16 = 4;

/// The worker pool that serves a shard.
pub(crate) fn pool_of(shard: ShardId) -> usize {
    usize::from(shard.0 / SHARDS_PER_POOL)
}

/// The node's shards, which start after the workers. Cheap to clone.
#[derive(Clone)]
pub struct Shards {
    count: u16,
    wakers: Arc<OnceLock<Vec<ShardWaker>>>,
}

impl Shards {
    pub fn new(count: u16) -> Self {
        Self { count, wakers: Arc::default() }
    }

    /// Registers the running shards and wakes them for the items queued so far.
    pub fn set_wakers(&self, wakers: Vec<ShardWaker>) {
        self.wakers.get_or_init(|| wakers).iter().for_each(ShardWaker::wake);
    }

    pub(crate) fn pool_count(&self) -> u16 {
        self.count.div_ceil(SHARDS_PER_POOL)
    }

    /// Creates one queue per shard.
    pub fn queues<T>(&self) -> ShardQueues<T> {
        ShardQueues {
            shards: self.clone(),
            queues: (0..self.count).map(|_| flume::unbounded()).collect(),
        }
    }

    fn wake(&self, shard: ShardId) {
        if let Some(waker) = self.wakers.get().and_then(|all| all.get(usize::from(shard.0))) {
            waker.wake();
        }
    }
}

/// One unbounded queue per shard; senders limit their items in flight. Cheap to clone.
pub struct ShardQueues<T> {
    shards: Shards,
    queues: Arc<[(flume::Sender<T>, flume::Receiver<T>)]>,
}

impl<T> Clone for ShardQueues<T> {
    fn clone(&self) -> Self {
        Self { shards: self.shards.clone(), queues: self.queues.clone() }
    }
}

impl<T> ShardQueues<T> {
    pub fn shard_count(&self) -> u16 {
        self.shards.count
    }

    /// The shard that runs a Raft group.
    pub(crate) fn shard_of(&self, raft_group: RaftGroupId) -> ShardId {
        ShardId::of(raft_group, self.shards.count)
    }

    /// The receiving end, which the shard polls on each turn.
    pub fn receiver(&self, shard: ShardId) -> Option<flume::Receiver<T>> {
        self.queues.get(usize::from(shard.0)).map(|(_, receiver)| receiver.clone())
    }

    /// Queues an item and wakes its shard.
    pub fn send(&self, shard: ShardId, item: T) {
        self.push(shard, item);
        self.shards.wake(shard);
    }

    /// Queues the items, then wakes each of their shards once.
    pub(crate) fn send_all(&self, items: impl IntoIterator<Item = (ShardId, T)>) {
        let mut pending = vec![false; self.queues.len()];
        for (shard, item) in items {
            self.push(shard, item);
            if let Some(pending) = pending.get_mut(usize::from(shard.0)) {
                *pending = true;
            }
        }
        for (shard, _) in (0..).zip(pending).filter(|(_, pending)| *pending) {
            self.shards.wake(ShardId(shard));
        }
    }

    /// Sends an item to every shard.
    pub(crate) fn broadcast(&self, item: impl Fn() -> T) {
        (0..self.shards.count).for_each(|shard| self.send(ShardId(shard), item()));
    }

    fn push(&self, shard: ShardId, item: T) {
        if let Some((sender, _)) = self.queues.get(usize::from(shard.0)) {
            // `self` holds the receiver, so sending cannot fail.
            let _ = sender.send(item);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn last_shard_uses_last_pool() {
        for count in 1..=1024 {
            let pool_count = usize::from(Shards::new(count).pool_count());
            assert_eq!(pool_of(ShardId(count - 1)) + 1, pool_count, "{count}");
        }
    }

    #[test]
    fn items_wait_in_order_for_their_shard() {
        let queues = Shards::new(2).queues();
        queues.send(ShardId(1), 'a');
        queues.send_all([(ShardId(0), 'b'), (ShardId(1), 'c')]);
        queues.broadcast(|| 'd');
        let received =
            |shard| queues.receiver(ShardId(shard)).unwrap().try_iter().collect::<String>();
        assert_eq!([0, 1].map(received), ["bd", "acd"]);
    }
}

//! The memory budget for queues. A node's budget is divided evenly among its shards, and each shard's part among
//! the kinds of queue, so accounting needs no shared counter and one full queue cannot starve another.

/// A kind of queue with its own share of the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Sends that this shard has read and not yet acknowledged.
    Sends,
    /// Requests that have no response yet.
    Requests,
    /// Sends that wait for admission to a throttled channel.
    Admission,
    /// Accepted messages on their way to sessions.
    Delivery,
    /// Member lists and online indexes cached for fan-out.
    Membership,
    /// Messages that a follower retains until their leader reports them delivered.
    Redelivery,
    /// RECVs retained for retransmission until their RECVACK.
    Unacked,
    /// Rooms' viewers, allowances and backlogs, and messages that wait to be written to viewers.
    Rooms,
    /// Rows that wait for the storage thread.
    Storage,
    /// Output that client sockets have not accepted yet.
    ClientOutput,
    /// Output that waits on links to other nodes.
    LinkOutput,
}

impl Queue {
    pub const ALL: [Self; 11] = [
        Self::Sends,
        Self::Requests,
        Self::Admission,
        Self::Delivery,
        Self::Membership,
        Self::Redelivery,
        Self::Unacked,
        Self::Rooms,
        Self::Storage,
        Self::ClientOutput,
        Self::LinkOutput,
    ];

    /// The value of the `queue` label in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sends => "sends",
            Self::Requests => "requests",
            Self::Admission => "admission",
            Self::Delivery => "delivery",
            Self::Membership => "membership",
            Self::Redelivery => "redelivery",
            Self::Unacked => "unacked",
            Self::Rooms => "rooms",
            Self::Storage => "storage",
            Self::ClientOutput => "client_output",
            Self::LinkOutput => "link_output",
        }
    }

    /// Its share, in 32nds of the budget.
    const fn share(self) -> usize {
        match self {
            Self::Admission | Self::Rooms => 1,
            Self::Sends | Self::Requests | Self::Delivery | Self::Storage => 2,
            Self::Membership | Self::Redelivery => 3,
            Self::Unacked | Self::LinkOutput => 4,
            Self::ClientOutput => 8,
        }
    }
}

/// One shard's part of the node's budget, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget(pub usize);

impl Default for Budget {
    fn default() -> Self {
        Self(1 << 30)
    }
}

impl Budget {
    /// The bytes that this kind of queue may hold on one shard.
    pub const fn limit(self, queue: Queue) -> usize {
        self.0 / 32 * queue.share()
    }
}

/// Bytes in use, by kind of queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage([usize; Queue::ALL.len()]);

impl Usage {
    pub fn get(&self, queue: Queue) -> usize {
        self.0.get(queue as usize).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, queue: Queue, size: usize) {
        self.set(queue, self.get(queue) + size);
    }

    pub fn set(&mut self, queue: Queue, size: usize) {
        if let Some(used) = self.0.get_mut(queue as usize) {
            *used = size;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_budget() {
        let budget = Budget::default();
        assert_eq!(Queue::ALL.map(|queue| budget.limit(queue)).iter().sum::<usize>(), budget.0);
    }
}

//! A shard's use of the [memory budget](crate::memory_budget). Queued bytes are charged to an
//! [`Account`], by a [`BudgetQueue`] or, for an item in another container, by a [`Charge`]. Both
//! refund their bytes when they are dropped, so no caller updates a total.

mod queue;

use std::{cell::Cell, rc::Rc};

pub(crate) use self::queue::{BudgetQueue, Budgeted};
use crate::memory_budget::{Budget, Queue, Usage};

/// The accounts of one shard.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) sends: Account,
    /// The input of throttled connections.
    pub(crate) input: Account,
    pub(crate) requests: Account,
    /// Joins and leaves that wait for a room's leader, and the SENDs behind them.
    pub(crate) joins: Account,
    /// Changes to stored messages that this shard has yet to answer as their leader.
    pub(crate) changes: Account,
    /// API reads that wait for their turn in storage.
    pub(crate) reads: Account,
    pub(crate) admission: Account,
    /// Retained deliveries, except bulk ones, which channel windows limit.
    pub(crate) direct: Account,
    /// Deliveries that wait for an unreachable node or a close outside their channel windows.
    pub(crate) stalled: Account,
    /// Deliveries to Raft groups with no known leader.
    pub(crate) unrouted: Account,
    pub(crate) redelivery: Account,
    /// Unacknowledged RECVs, and the records of sessions that have just closed.
    pub(crate) unacked: Account,
    /// Retransmissions and offline events that wait for a message's current content.
    pub(crate) revalidation: Account,
    /// The channels that sessions track beyond their reserve.
    pub(crate) push_history: Account,
    pub(crate) room_backlogs: Account,
    /// Messages that wait to be written to viewers.
    pub(crate) room_output: Account,
    /// Viewers, and the subscriptions that serve them.
    pub(crate) room_viewers: Account,
    /// What the leaders of rooms remember of recent senders.
    pub(crate) room_senders: Account,
}

impl Memory {
    pub(crate) fn new(budget: Budget) -> Self {
        let account = |queue, divisor| {
            let limit = budget.limit(queue) / divisor;
            Account(Rc::new(Balance { queue, limit, used: Cell::new(0) }))
        };
        Self {
            sends: account(Queue::Sends, 1),
            input: account(Queue::Sends, 2),
            requests: account(Queue::Requests, 1),
            joins: account(Queue::Requests, 2),
            changes: account(Queue::Requests, 2),
            reads: account(Queue::Requests, 2),
            admission: account(Queue::Admission, 1),
            direct: account(Queue::Delivery, 2),
            stalled: account(Queue::Delivery, 2),
            unrouted: account(Queue::Delivery, 1),
            redelivery: account(Queue::Redelivery, 1),
            unacked: account(Queue::Unacked, 1),
            revalidation: account(Queue::Unacked, 1),
            push_history: account(Queue::Unacked, 2),
            room_backlogs: account(Queue::Rooms, 2),
            room_output: account(Queue::Rooms, 2),
            room_viewers: account(Queue::Rooms, 1),
            room_senders: account(Queue::Rooms, 8),
        }
    }

    /// The totals of all accounts.
    pub(crate) fn usage(&self) -> Usage {
        let Self {
            sends,
            input,
            requests,
            joins,
            changes,
            reads,
            admission,
            direct,
            stalled,
            unrouted,
            redelivery,
            unacked,
            revalidation,
            push_history,
            room_backlogs,
            room_output,
            room_viewers,
            room_senders,
        } = self;
        let mut usage = Usage::default();
        for account in [
            sends,
            input,
            requests,
            joins,
            changes,
            reads,
            admission,
            direct,
            stalled,
            unrouted,
            redelivery,
            unacked,
            revalidation,
            push_history,
            room_backlogs,
            room_output,
            room_viewers,
            room_senders,
        ] {
            usage.add(account.0.queue, account.used());
        }
        usage
    }
}

/// A byte total with a limit. Clones refer to the same total. The queue's owner decides what happens
/// at the limit.
#[derive(Clone, Debug)]
pub(crate) struct Account(Rc<Balance>);

#[derive(Debug)]
struct Balance {
    queue: Queue,
    limit: usize,
    used: Cell<usize>,
}

impl Account {
    #[inline]
    pub(crate) fn used(&self) -> usize {
        self.0.used.get()
    }

    #[inline]
    pub(crate) fn limit(&self) -> usize {
        self.0.limit
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.used() >= self.limit()
    }

    /// Counts `size` bytes until the result is dropped.
    #[inline]
    pub(crate) fn charge(&self, size: usize) -> Charge {
        self.add(size);
        Charge { account: self.clone(), size }
    }

    #[inline]
    fn add(&self, size: usize) {
        self.0.used.set(self.used() + size);
    }

    #[inline]
    fn subtract(&self, size: usize) {
        self.0.used.set(self.used() - size);
    }
}

/// One item's bytes in an account.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Account,
    size: usize,
}

impl Charge {
    pub(crate) fn size(&self) -> usize {
        self.size
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.account.subtract(self.size);
    }
}

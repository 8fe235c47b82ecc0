//! Messages missed by sessions that this presence owner does not know. Their shards are instructed
//! to close them. Until then, such a message counts as undelivered, because the next owner may know
//! the sessions.

use crate::{
    envelope::{Except, Part},
    id::{ShardAddr, SlotId},
    map::Map,
    message::SharedMessage,
    shard::task::Completion,
};

/// The maximum number of messages waiting for one shard, which responds within seconds or is
/// declared dead.
const COUNT_MAX: usize = 16_384;

/// A message that was delivered to all known sessions.
#[derive(Debug)]
pub(super) struct WentBy {
    pub(super) message: SharedMessage,
    pub(super) part: Part,
    pub(super) except: Except,
    pub(super) completion: Completion,
}

/// In-flight requests to close sessions on other shards, by number.
#[derive(Debug, Default)]
pub(super) struct Endings {
    under_way: Map<u64, Ending>,
    last: u64,
}

/// A request that one shard close the sessions of users in these Raft groups.
#[derive(Debug)]
struct Ending {
    at: ShardAddr,
    slots: Vec<SlotId>,
    went_by: Vec<WentBy>,
}

impl Endings {
    /// Registers a request that shard `at` close the sessions of users in these Raft groups.
    pub(super) fn begin(&mut self, at: ShardAddr, slots: Vec<SlotId>) -> Completion {
        // It completes these in order, so a message needs to wait only for the latest.
        for earlier in self.under_way.values_mut().filter(|earlier| earlier.at == at) {
            earlier.slots.retain(|slot| !slots.contains(slot));
        }
        self.last += 1;
        self.under_way.insert(self.last, Ending { at, slots, went_by: Vec::new() });
        Completion::Ended(self.last)
    }

    /// The wait lists that a message to users in this Raft group must join.
    pub(super) fn awaited_by(&mut self, slot: SlotId) -> impl Iterator<Item = &mut Vec<WentBy>> {
        let awaited = self
            .under_way
            .values_mut()
            .filter(move |ending| ending.slots.contains(&slot) && ending.went_by.len() < COUNT_MAX);
        awaited.map(|ending| &mut ending.went_by)
    }

    /// Completes a request: the sessions are closed or unreachable.
    pub(super) fn end(&mut self, number: u64) -> Vec<WentBy> {
        self.under_way.swap_remove(&number).map(|ending| ending.went_by).unwrap_or_default()
    }

    /// Takes this shard's own messages for users in a Raft group that another shard now leads.
    pub(super) fn take_entries(&mut self, slot: SlotId) -> Vec<WentBy> {
        let is_taken = |one: &mut WentBy| one.part.slot == slot && one.completion.is_own_message();
        let went_by = self.under_way.values_mut().map(|ending| &mut ending.went_by);
        went_by.flat_map(|went_by| went_by.extract_if(.., is_taken)).collect()
    }
}

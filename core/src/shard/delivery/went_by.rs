//! Messages that go by at sessions of which this home of their users has not heard. Other shards are told to end
//! these. Until they have, such a message is not delivered: whoever leads the users next may know the sessions.

use crate::{
    envelope::{Except, Part},
    id::{ShardAddr, SlotId},
    map::Map,
    message::SharedMessage,
    shard::task::Completion,
};

/// Messages that wait for one other shard. It answers within seconds, or counts as dead.
const COUNT_MAX: usize = 16_384;

/// A message that was delivered to all sessions that are known.
#[derive(Debug)]
pub(super) struct WentBy {
    pub(super) message: SharedMessage,
    pub(super) part: Part,
    pub(super) except: Except,
    pub(super) completion: Completion,
}

/// Other shards that have yet to end sessions, each with a number of its own.
#[derive(Debug, Default)]
pub(super) struct Endings {
    under_way: Map<u64, Ending>,
    last: u64,
}

/// One shard has sessions of these slots' users that are not known here.
#[derive(Debug)]
struct Ending {
    at: ShardAddr,
    slots: Vec<SlotId>,
    went_by: Vec<WentBy>,
}

impl Endings {
    /// Another shard is told to end the sessions of these slots' users.
    pub(super) fn begin(&mut self, at: ShardAddr, slots: Vec<SlotId>) -> Completion {
        // It completes these in order, so a message needs to wait only for the latest.
        for earlier in self.under_way.values_mut().filter(|earlier| earlier.at == at) {
            earlier.slots.retain(|slot| !slots.contains(slot));
        }
        self.last += 1;
        self.under_way.insert(self.last, Ending { at, slots, went_by: Vec::new() });
        Completion::Ended(self.last)
    }

    /// For which of them a message to users of this slot has to wait.
    pub(super) fn awaited_by(&mut self, slot: SlotId) -> impl Iterator<Item = &mut Vec<WentBy>> {
        let awaited = self
            .under_way
            .values_mut()
            .filter(move |ending| ending.slots.contains(&slot) && ending.went_by.len() < COUNT_MAX);
        awaited.map(|ending| &mut ending.went_by)
    }

    /// The sessions have ended, or nobody reaches them.
    pub(super) fn end(&mut self, number: u64) -> Vec<WentBy> {
        self.under_way.swap_remove(&number).map(|ending| ending.went_by).unwrap_or_default()
    }

    /// Entries of this shard whose messages went by at users of a slot that another shard leads now.
    pub(super) fn take_entries(&mut self, slot: SlotId) -> Vec<WentBy> {
        let is_taken = |one: &mut WentBy| one.part.slot == slot && one.completion.is_own_message();
        let went_by = self.under_way.values_mut().map(|ending| &mut ending.went_by);
        went_by.flat_map(|went_by| went_by.extract_if(.., is_taken)).collect()
    }
}

//! Messages missed by sessions that this presence owner does not know. Their shards are instructed
//! to close them. Until then, such a message counts as undelivered, because the next owner may know
//! the sessions.

use crate::{
    model::{
        id::{NodeId, RaftGroupId, ShardAddr},
        message::SharedMessage,
    },
    peer::envelope::{Except, Part},
    shard::{memory::Charge, task::Completion},
    util::map::Map,
};

/// A message that was delivered to all known sessions.
#[derive(Debug)]
pub(super) struct MissedMessage {
    pub(super) message: SharedMessage,
    pub(super) part: Part,
    pub(super) except: Except,
    pub(super) completion: Completion,
    pub(super) charge: Charge,
    /// Whether it is outside its channel's window, and charged to the budget for that.
    pub(super) is_stalled: bool,
}

/// In-flight requests to close sessions on other shards, by number.
#[derive(Debug, Default)]
pub(super) struct PendingCloses {
    in_flight: Map<u64, PendingClose>,
    last: u64,
}

/// A request that one shard close the sessions of users in these Raft groups.
#[derive(Debug)]
struct PendingClose {
    at: ShardAddr,
    raft_groups: Vec<RaftGroupId>,
    missed: Vec<MissedMessage>,
}

impl PendingCloses {
    /// Registers a request that shard `at` close the sessions of users in these Raft groups.
    pub(super) fn begin(&mut self, at: ShardAddr, raft_groups: Vec<RaftGroupId>) -> Completion {
        // It completes these in order, so a message needs to wait only for the latest.
        for earlier in self.in_flight.values_mut().filter(|earlier| earlier.at == at) {
            earlier.raft_groups.retain(|raft_group| !raft_groups.contains(raft_group));
        }
        self.last += 1;
        self.in_flight.insert(self.last, PendingClose { at, raft_groups, missed: Vec::new() });
        Completion::SessionsClosed(self.last)
    }

    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.in_flight.values().any(|close| close.at.node == node)
    }

    /// The wait lists that a message to users in this Raft group must join.
    pub(super) fn awaited_by(
        &mut self,
        raft_group: RaftGroupId,
    ) -> impl Iterator<Item = &mut Vec<MissedMessage>> {
        let awaited = self
            .in_flight
            .values_mut()
            .filter(move |close| close.raft_groups.contains(&raft_group));
        awaited.map(|close| &mut close.missed)
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &MissedMessage> {
        self.in_flight.values().flat_map(|close| &close.missed)
    }

    /// Completes a request: the sessions are closed or unreachable.
    pub(super) fn end(&mut self, number: u64) -> Vec<MissedMessage> {
        self.in_flight.swap_remove(&number).map(|close| close.missed).unwrap_or_default()
    }

    /// Takes this shard's own messages for users in a Raft group that another shard now leads.
    pub(super) fn take_entries(&mut self, raft_group: RaftGroupId) -> Vec<MissedMessage> {
        let is_taken = |one: &mut MissedMessage| {
            one.part.raft_group == raft_group && one.completion.is_own_message()
        };
        let missed = self.in_flight.values_mut().map(|close| &mut close.missed);
        missed.flat_map(|missed| missed.extract_if(.., is_taken)).collect()
    }
}

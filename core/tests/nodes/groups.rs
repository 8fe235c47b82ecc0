//! Mock Raft groups for the cluster harness: leadership and log application.

use super::*;

impl Nodes {
    /// Advances the term without electing a leader.
    pub(crate) fn elect_nobody(&mut self, slot: SlotId) {
        self.terms.entry(slot).and_modify(|term| *term += 1);
    }

    /// Makes a node the leader, and notifies the previous one if it is reachable.
    pub(crate) fn lead(&mut self, slot: SlotId, node: usize) {
        self.elect(slot, node);
        self.serve(slot);
    }

    /// Changes the leader within a term, as when a node with a higher ID is also elected in it.
    pub(crate) fn outbid(&mut self, slot: SlotId, node: usize) {
        self.terms.entry(slot).and_modify(|term| *term -= 1);
        self.lead(slot, node);
    }

    /// Simulates a replica fencing earlier leaders: the next leader has a much higher term.
    pub(crate) fn refuse_leaders(&mut self, slot: SlotId) {
        self.terms.entry(slot).and_modify(|term| *term += 3 * TERMS_SKIPPED);
    }

    /// Announces the next leader, which does not serve until [`Nodes::serve`].
    pub(crate) fn elect(&mut self, slot: SlotId, node: usize) {
        let old = self.leaders.insert(slot, node);
        let term = *self.terms.entry(slot).and_modify(|term| *term += 1).or_insert(1);
        if let Some(old) = old.filter(|old| self.nodes[*old].alive) {
            if old == node || self.can_talk(node, old) {
                self.resign(old, slot);
            } else {
                // The old leader is unreachable and only sees its lease expire.
                self.stale.insert((old, slot));
                self.slot_event(old, slot, Event::Leases(vec![(slot, 0)]));
            }
        }
        if self.stale.remove(&(node, slot)) {
            self.resign(node, slot);
        }
        self.apply_to(node, slot);
        for replica in 0..self.replicas {
            if self.can_talk(node, replica) {
                let leader = Some(node_id(node));
                self.slot_event(replica, slot, Event::Leader { slot, leader, term });
            }
        }
    }

    /// Lets the elected leader serve.
    pub(crate) fn serve(&mut self, slot: SlotId) {
        let node = self.leaders[&slot];
        self.slot_event(node, slot, Event::Leading { slot, leading: true });
        self.slot_event(node, slot, Event::Leases(vec![(slot, u64::MAX)]));
        self.catch_up();
    }

    pub(super) fn resign(&mut self, node: usize, slot: SlotId) {
        self.slot_event(node, slot, Event::Leading { slot, leading: false });
        let (failed, rest): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.held).into_iter().partition(|h| h.0 == node && h.1 == slot);
        self.held = rest;
        for (_, _, proposal, _) in failed {
            self.slot_event(node, slot, Event::ProposeFailed { slot, proposal });
        }
    }

    /// Sets the expiry of the leader's lease.
    pub(crate) fn lease(&mut self, slot: SlotId, until_ms: u64) {
        let leader = self.leaders[&slot];
        self.slot_event(leader, slot, Event::Leases(vec![(slot, until_ms)]));
    }

    /// Starts a node's graceful shutdown.
    pub(crate) fn drain(&mut self, node: usize) {
        for shard in 0..self.nodes[node].settings.shard_count {
            self.event(node, shard, Event::Drain);
        }
    }

    pub(crate) fn is_idle(&self, node: usize) -> bool {
        self.nodes[node].shards.iter().all(Shard::is_idle)
    }

    /// Moves leadership of all the node's Raft groups to other live replicas.
    pub(crate) fn lead_elsewhere(&mut self, node: usize) {
        let slots: Vec<SlotId> =
            self.leaders.iter().filter(|(_, n)| **n == node).map(|(slot, _)| *slot).collect();
        let others: Vec<usize> =
            (0..self.replicas).filter(|n| *n != node && self.nodes[*n].alive).collect();
        for (slot, other) in slots.into_iter().zip(others.into_iter().cycle()) {
            self.lead(slot, other);
        }
    }

    pub(super) fn apply_to(&mut self, node: usize, slot: SlotId) {
        let log = self.logs.get(&slot).cloned().unwrap_or_default();
        let from = self.nodes[node].next.get(&slot).copied().unwrap_or(0);
        for (index, entry) in log.into_iter().enumerate().skip(from) {
            let log_id = LogId { term: 1, node: 1, index: u64::try_from(index).unwrap() };
            let body = Committed::Entry(entry);
            self.slot_event(node, slot, Event::Committed { slot, log_id, body });
            self.nodes[node].next.insert(slot, index + 1);
        }
    }

    /// Sends the current leader and all missing entries to every reachable replica.
    pub(super) fn catch_up(&mut self) {
        for (node, slot) in self.stale.clone() {
            let leader = self.leaders[&slot];
            if self.nodes[leader].alive && self.can_talk(leader, node) {
                self.stale.remove(&(node, slot));
                self.resign(node, slot);
            }
        }
        for (slot, leader) in self.leaders.clone() {
            if !self.nodes[leader].alive {
                continue;
            }
            for replica in 0..self.replicas {
                if self.nodes[replica].alive && self.can_talk(leader, replica) {
                    let (node, term) = (Some(node_id(leader)), self.terms[&slot]);
                    let event = Event::Leader { slot, leader: node, term };
                    self.slot_event(replica, slot, event);
                    self.apply_to(replica, slot);
                }
            }
        }
    }

    pub(crate) fn log_len(&self, slot: SlotId) -> usize {
        self.logs.get(&slot).map_or(0, Vec::len)
    }

    pub(super) fn append(&mut self, slot: SlotId, entry: Bytes) {
        self.logs.entry(slot).or_default().push(entry);
        let leader = self.leaders[&slot];
        for replica in 0..self.replicas {
            if self.can_talk(leader, replica) {
                self.apply_to(replica, slot);
            }
        }
    }

    pub(crate) fn release_commits(&mut self) {
        self.hold_commits = false;
        for (node, slot, proposal, entry) in std::mem::take(&mut self.held) {
            if self.leaders[&slot] == node {
                self.append(slot, entry);
            } else if self.stale.contains(&(node, slot)) {
                self.held.push_back((node, slot, proposal, entry));
            } else {
                self.slot_event(node, slot, Event::ProposeFailed { slot, proposal });
            }
        }
    }
}

//! Mock Raft groups: leadership and log application.

use super::*;

impl Nodes {
    /// Opens a replica from its store, as at startup or after a snapshot was installed.
    pub fn open_raft_group(&mut self, node: usize, raft_group: RaftGroupId) {
        let rows = Box::new(self.nodes[node].store.with(raft_group, MemoryRows::opened));
        let next = rows.applied.map_or(0, |id| usize::try_from(id.index).unwrap() + 1);
        self.nodes[node].next.insert(raft_group, next);
        self.raft_group_event(node, raft_group, Event::RaftGroupOpened { raft_group, rows });
    }

    /// Replaces a replica's state with that of the replica on node `from`.
    pub fn install_snapshot(&mut self, node: usize, raft_group: RaftGroupId, from: usize) {
        let rows = self.nodes[from].store.with(raft_group, MemoryRows::clone);
        self.nodes[node].store.replace(raft_group, rows);
        self.open_raft_group(node, raft_group);
    }

    /// Leaves a Raft group without a leader. Its held proposals may still be committed.
    pub(crate) fn resign(&mut self, raft_group: RaftGroupId) {
        self.leaders.remove(&raft_group);
        let term = self.next_term(raft_group);
        for node in 0..self.replicas {
            self.raft_group_event(
                node,
                raft_group,
                Event::Leader { raft_group, leader: None, term },
            );
            self.raft_group_event(node, raft_group, Event::Leading { raft_group, leading: false });
        }
    }

    fn next_term(&mut self, raft_group: RaftGroupId) -> u64 {
        *self.terms.entry(raft_group).and_modify(|term| *term += 1).or_insert(1)
    }

    /// Advances the term without electing a leader.
    pub fn fail_election(&mut self, raft_group: RaftGroupId) {
        self.next_term(raft_group);
    }

    /// Makes a node the leader, and notifies the previous one if it is reachable.
    pub fn lead(&mut self, raft_group: RaftGroupId, node: usize) {
        self.elect(raft_group, node);
        self.serve(raft_group);
    }

    /// Changes the leader within a term, as when a node with a higher ID is also elected in it.
    pub fn lead_in_same_term(&mut self, raft_group: RaftGroupId, node: usize) {
        self.terms.entry(raft_group).and_modify(|term| *term -= 1);
        self.lead(raft_group, node);
    }

    /// Announces the next leader, which does not serve until [`Nodes::serve`].
    pub fn elect(&mut self, raft_group: RaftGroupId, node: usize) {
        let old = self.leaders.insert(raft_group, node);
        let term = self.next_term(raft_group);
        if let Some(old) = old.filter(|old| self.nodes[*old].alive) {
            if old == node || self.is_connected(node, old) {
                self.step_down(old, raft_group);
            } else {
                // The old leader is unreachable and only sees its lease expire.
                self.stale.insert((old, raft_group));
                self.raft_group_event(old, raft_group, Event::Leases(vec![(raft_group, 0)]));
            }
        }
        if self.stale.remove(&(node, raft_group)) {
            self.step_down(node, raft_group);
        }
        self.apply_to(node, raft_group);
        for replica in 0..self.replicas {
            if self.is_connected(node, replica) {
                let leader = Some(node_id(node));
                self.raft_group_event(
                    replica,
                    raft_group,
                    Event::Leader { raft_group, leader, term },
                );
            }
        }
    }

    /// Lets the elected leader serve.
    pub fn serve(&mut self, raft_group: RaftGroupId) {
        let node = self.leaders[&raft_group];
        self.raft_group_event(node, raft_group, Event::Leading { raft_group, leading: true });
        self.raft_group_event(node, raft_group, Event::Leases(vec![(raft_group, u64::MAX)]));
        self.catch_up();
    }

    fn step_down(&mut self, node: usize, raft_group: RaftGroupId) {
        self.raft_group_event(node, raft_group, Event::Leading { raft_group, leading: false });
        self.fail_held(node, raft_group);
    }

    /// Fails a node's held proposals to a Raft group.
    pub(crate) fn fail_held(&mut self, node: usize, raft_group: RaftGroupId) {
        let (failed, rest): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut self.held)
            .into_iter()
            .partition(|h| h.0 == node && h.1 == raft_group);
        self.held = rest;
        for (_, _, proposal, _) in failed {
            self.raft_group_event(node, raft_group, Event::ProposeFailed { raft_group, proposal });
        }
    }

    /// Sets the expiry of the leader's lease.
    pub fn lease(&mut self, raft_group: RaftGroupId, until_ms: u64) {
        let leader = self.leaders[&raft_group];
        self.raft_group_event(leader, raft_group, Event::Leases(vec![(raft_group, until_ms)]));
    }

    /// Starts a node's graceful shutdown.
    pub fn drain(&mut self, node: usize) {
        self.broadcast(node, || Event::Drain);
    }

    pub fn is_idle(&self, node: usize) -> bool {
        self.nodes[node].shards.iter().all(Shard::is_idle)
    }

    /// Moves leadership of all the node's Raft groups to other live replicas.
    pub fn transfer_leadership_from(&mut self, node: usize) {
        let raft_groups: Vec<RaftGroupId> = self
            .leaders
            .iter()
            .filter(|(_, n)| **n == node)
            .map(|(raft_group, _)| *raft_group)
            .collect();
        let others: Vec<usize> =
            (0..self.replicas).filter(|n| *n != node && self.nodes[*n].alive).collect();
        for (raft_group, other) in raft_groups.into_iter().zip(others.into_iter().cycle()) {
            self.lead(raft_group, other);
        }
    }

    /// Sends a replica the entries that it lacks.
    pub fn apply_to(&mut self, node: usize, raft_group: RaftGroupId) {
        let from = self.nodes[node].next.get(&raft_group).copied().unwrap_or(0);
        for index in from..self.log_len(raft_group) {
            let log_id = LogId { term: 1, node: 1, index: u64::try_from(index).unwrap() };
            let body = self.logs[&raft_group][index].clone();
            self.raft_group_event(node, raft_group, Event::Committed { raft_group, log_id, body });
            self.nodes[node].next.insert(raft_group, index + 1);
        }
    }

    /// Sends the current leader and all missing entries to every reachable replica.
    pub(super) fn catch_up(&mut self) {
        for (node, raft_group) in self.stale.clone() {
            let leader = self.leaders[&raft_group];
            if self.nodes[leader].alive && self.is_connected(leader, node) {
                self.stale.remove(&(node, raft_group));
                self.step_down(node, raft_group);
            }
        }
        for (raft_group, leader) in self.leaders.clone() {
            if !self.nodes[leader].alive {
                continue;
            }
            for replica in 0..self.replicas {
                if self.nodes[replica].alive && self.is_connected(leader, replica) {
                    let (node, term) = (Some(node_id(leader)), self.terms[&raft_group]);
                    let event = Event::Leader { raft_group, leader: node, term };
                    self.raft_group_event(replica, raft_group, event);
                    self.apply_to(replica, raft_group);
                }
            }
        }
    }

    pub fn log_len(&self, raft_group: RaftGroupId) -> usize {
        self.logs.get(&raft_group).map_or(0, Vec::len)
    }

    /// Commits an entry, and sends it to the replicas that its leader can reach.
    pub(crate) fn append(&mut self, raft_group: RaftGroupId, body: Committed) {
        self.logs.entry(raft_group).or_default().push(body);
        let leader = self.leaders.get(&raft_group).copied();
        for replica in 0..self.replicas {
            if leader.is_none_or(|leader| self.is_connected(leader, replica)) {
                self.apply_to(replica, raft_group);
            }
        }
    }

    /// Commits only the oldest held entry of a Raft group.
    pub fn commit_oldest(&mut self, raft_group: RaftGroupId) {
        let index = self.held.iter().position(|held| held.1 == raft_group).unwrap();
        let (.., entry) = self.held.remove(index).unwrap();
        self.append(raft_group, Committed::Entry(entry));
    }

    /// The bytes of the oldest held entry of a Raft group.
    pub fn oldest_held_size(&self, raft_group: RaftGroupId) -> Option<usize> {
        self.held.iter().find(|held| held.1 == raft_group).map(|(.., entry)| entry.len())
    }

    /// Commits the held proposals and stops holding new ones, without stepping the shards.
    pub fn release_commits(&mut self) {
        self.hold_commits = false;
        for (node, raft_group, proposal, entry) in std::mem::take(&mut self.held) {
            if self.leaders.get(&raft_group).is_none_or(|leader| *leader == node) {
                self.append(raft_group, Committed::Entry(entry));
            } else if self.stale.contains(&(node, raft_group)) {
                self.held.push_back((node, raft_group, proposal, entry));
            } else {
                self.raft_group_event(
                    node,
                    raft_group,
                    Event::ProposeFailed { raft_group, proposal },
                );
            }
        }
    }
}

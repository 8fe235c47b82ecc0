//! Executes a shard's effects, and checks them against the driver's contract.

use super::*;

/// Warnings that faults and rejected requests explain.
const EXPECTED_WARNINGS: &[&str] = &[
    "request rejected ",
    "message has no recipients ",
    "buffer overflowed",
    "cut off from the cluster",
];

impl Nodes {
    pub(super) fn perform(&mut self, node: usize, shard: u16, effect: Effect, bytes: &[u8]) {
        let client = |conn: ConnId| {
            assert_eq!(conn.shard().0, shard, "another shard's connection");
            Client { node, conn }
        };
        self.envelope_count +=
            usize::from(matches!(effect, Effect::Send { .. } | Effect::Forward { .. }));
        match effect {
            Effect::Write { conn, range } => {
                assert!(self.clients.contains(&client(conn)), "a write to a closed connection");
                assert!(!range.is_empty(), "an empty write");
                self.client_bytes += range.len();
                self.outputs.entry(client(conn)).or_default().extend_from_slice(&bytes[range]);
            }
            Effect::Close { conn } => {
                assert!(self.clients.remove(&client(conn)), "a connection was closed twice");
                self.closed.insert(client(conn));
            }
            Effect::Reading { conn, is_paused: true } => assert!(self.paused.insert(client(conn))),
            Effect::Reading { conn, is_paused: false } => {
                assert!(self.paused.remove(&client(conn)))
            }
            Effect::ClientAddress { client, .. } => self.client_addresses.push(client),
            Effect::Send { to, envelope } => {
                assert_ne!(to.0, shard, "a shard sent an envelope to itself");
                self.event(node, to.0, Event::Envelope(envelope));
            }
            Effect::Forward { to, target, envelope } => {
                let to = self.nodes.iter().position(|of| of.settings.node == to).expect("a node");
                self.forward((node, shard, to), target, &envelope);
            }
            Effect::Propose { raft_group, proposal, entry } => {
                let is_stale = self.stale.contains(&(node, raft_group));
                let leads = self.leaders.get(&raft_group) == Some(&node);
                assert!(leads || is_stale, "a follower proposed an entry");
                self.written.0 += entry.len();
                if self.hold_commits || is_stale {
                    self.held.push_back((node, raft_group, proposal, entry));
                } else {
                    self.append(raft_group, Committed::Entry(entry));
                }
            }
            Effect::Persist(persist) => {
                let size = Outbox::persist_size(&persist);
                self.written.1 += size;
                self.nodes[node].store.persist(persist);
                self.event(node, shard, Event::Persisted { size });
            }
            Effect::Read { id, raft_group, read } => {
                self.read_count += 1;
                let rows = if self.failing_reads > 0 {
                    self.failing_reads -= 1;
                    Rows::Failed("a broken disk".to_owned())
                } else {
                    self.nodes[node].store.with(raft_group, |rows| rows.read(read))
                };
                if self.hold_reads {
                    self.held_reads.push_back((node, shard, id, rows));
                } else {
                    self.event(node, shard, Event::Read { id, rows });
                }
            }
            Effect::Reply { token, reply } => {
                assert_eq!(self.pending_requests.remove(&token), Some(node), "duplicate reply");
                self.replies.insert(token, reply);
            }
            Effect::ClusterKey { key, value } => {
                self.keys.insert((node, key), value);
            }
            Effect::CanRedeliver { raft_group, can_redeliver } => {
                if can_redeliver {
                    self.delivery_gaps.remove(&(node, raft_group));
                } else {
                    self.delivery_gaps.insert((node, raft_group));
                }
            }
            Effect::Applied { .. } | Effect::LeaderKnown { .. } => {}
            Effect::Warn(warning) => {
                let text = warning.to_string();
                let is_expected = EXPECTED_WARNINGS.iter().any(|expected| text.contains(expected));
                assert!(is_expected || !self.rejects_warnings, "{text}");
                self.warnings.push(text);
            }
            Effect::Dispatch(dispatch) => self.dispatched.push(dispatch),
            Effect::FetchSystemAccounts => self.datasource_queries += 1,
            Effect::CheckToken(check) => match self.token_grant {
                Some(grant) => {
                    let event = Event::TokenChecked { check, outcome: Ok(grant) };
                    self.event(node, shard, event);
                }
                None => self.token_checks.push(*check),
            },
            Effect::Moderate(request) => match self.hook.clone() {
                Some(verdict) => {
                    self.event(node, shard, Event::Moderated { number: request.number, verdict });
                }
                None => self.moderation_queue.push_back((shard, *request)),
            },
            Effect::Trace(record) => panic!("tracing is disabled: {record:?}"),
        }
    }

    /// Completes the held reads and stops holding new ones.
    pub fn release_reads(&mut self) {
        self.hold_reads = false;
        while let Some((node, shard, id, rows)) = self.held_reads.pop_front() {
            self.event(node, shard, Event::Read { id, rows });
        }
        self.run();
    }

    /// Completes one held read in its own step. Returns `false` if there is none.
    pub fn release_read(&mut self) -> bool {
        let Some((node, shard, id, rows)) = self.held_reads.pop_front() else { return false };
        self.event(node, shard, Event::Read { id, rows });
        self.run();
        true
    }

    /// Completes the held reads newest first, as concurrent reader threads may, without stepping
    /// the shards. Returns `false` if there is none.
    pub(crate) fn complete_reads_in_reverse(&mut self) -> bool {
        let has_reads = !self.held_reads.is_empty();
        while let Some((node, shard, id, rows)) = self.held_reads.pop_back() {
            self.event(node, shard, Event::Read { id, rows });
        }
        has_reads
    }
}

//! Records the internal events on which the conditions of the guarantees depend.

use std::collections::{BTreeMap, BTreeSet};

use jindou_cluster::METADATA_GROUP;
use jindou_core::{
    effect::{Effect, Event, PeerState},
    model::{
        id::{ConnId, LogId, NodeId, RaftGroupId},
        row::Row,
    },
    peer::envelope::{BatchContent, Envelope, Except, ShardRequest},
};

use crate::{
    history::LeaderChange,
    runner::{marks::Io, trace::Trace},
    runtime::Executor,
};

/// Follows one shard until its process ends.
#[derive(Default)]
pub(super) struct Observer {
    replicas: BTreeMap<RaftGroupId, Replica>,
    logins: BTreeSet<(NodeId, ConnId)>,
    /// The peers that have been up.
    peers: BTreeSet<NodeId>,
    /// The IDs of messages that it has sent to presence owners, other than on a detour.
    sent_to_owners: BTreeSet<i64>,
}

#[derive(Default)]
struct Replica {
    leads: bool,
    /// The term and node of its last committed entry, and of its last leadership.
    author: Option<(u64, u64)>,
    served: Option<(u64, u64)>,
}

impl Observer {
    pub(super) fn observe(&mut self, node: NodeId, io: Io<'_>, trace: &Trace) {
        if let Io::Event(event) = io {
            self.on_event(node, event, trace);
        } else if let Io::Effect(Effect::Send { envelope, .. } | Effect::Forward { envelope, .. }) =
            io
            && let Envelope::DeliveryBatch { content, .. } = envelope
        {
            self.on_batch(content, trace);
        } else if let Io::Effect(Effect::Persist(persist)) = io
            && self.is_revived(persist.raft_group, persist.applied, trace)
        {
            for row in &persist.rows {
                if let Row::Message(message) = row {
                    trace.revived.borrow_mut().insert(message.id);
                }
            }
        }
    }

    fn on_event(&mut self, node: NodeId, event: &Event, trace: &Trace) {
        let at = Executor::current().now_ns();
        if let Event::Leading { raft_group, leading } = event {
            let replica = self.replicas.entry(*raft_group).or_default();
            replica.leads = *leading;
            if *leading && *raft_group != METADATA_GROUP {
                replica.served = replica.author;
                trace.leader_changes.borrow_mut().push(LeaderChange { at });
            }
        } else if let Event::Committed { raft_group, log_id, .. } = event {
            let replica = self.replicas.entry(*raft_group).or_default();
            assert!(!replica.leads || log_id.node == node.0, "a leader got its successor's entry");
            replica.author = Some((log_id.term, log_id.node));
        } else if let Event::Remote(Envelope::Request { request, .. }) = event
            && let ShardRequest::Login(login) = &**request
            && !self.logins.insert((login.session.node, login.session.conn))
        {
            trace.repeated_logins.borrow_mut().push(at);
        } else if let Event::Peer { node: peer, state: PeerState::Up { .. } } = event
            && !self.peers.insert(*peer)
        {
            trace.reconnections.borrow_mut().push(at);
        }
    }

    fn on_batch(&mut self, content: &BatchContent, trace: &Trace) {
        if let BatchContent::Deliver { message, except, .. }
        | BatchContent::DeliverCached { message, except, .. } = content
            && !matches!(except, Except::Outside { .. })
        {
            self.sent_to_owners.insert(message.id);
        } else if let BatchContent::Multicast { multicast, .. } = content
            && self.sent_to_owners.remove(&multicast.message.id)
        {
            trace.rerouted.borrow_mut().push(multicast.message.id);
        }
    }

    /// Whether a later leader had replaced this entry, and this process cannot know that.
    fn is_revived(&self, raft_group: RaftGroupId, entry: LogId, trace: &Trace) -> bool {
        let (author, mut groups) = ((entry.term, entry.node), trace.term_starts.borrow_mut());
        let starts = groups.entry(raft_group).or_default();
        starts.entry(author).or_insert(entry.index);
        starts.range(author..).skip(1).any(|(_, start)| *start <= entry.index)
            && self.replicas.get(&raft_group).is_some_and(|replica| replica.served != Some(author))
    }
}

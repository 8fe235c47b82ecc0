//! Dispatches link traffic to a simulated shard.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use jindou_cluster::{GroupId, Groups, control::Control};
use jindou_core::{
    effect::{Event, PeerState},
    model::id::{NodeId, ShardId},
    peer::link,
};

use super::Mailbox;
use crate::{
    link::{Inbound, Responder},
    runtime::spawn,
};

/// Handles link events (`src/node/cluster/inbound.rs`).
pub(super) struct InboundHandler {
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) incarnations: RefCell<BTreeMap<NodeId, u64>>,
    pub(super) groups: RefCell<Option<Groups>>,
    pub(super) control: RefCell<Option<Rc<Control>>>,
}

impl Inbound for InboundHandler {
    fn control(&self, from: NodeId, is_proven: bool, body: Bytes, respond: Responder) {
        let control = self.control.borrow().clone();
        if let Some(control) = control {
            spawn(
                async move { respond(control.handle_peer_request(from, is_proven, &body).await) },
            );
        }
    }

    fn raft(&self, _: NodeId, group: GroupId, frame: Bytes, respond: Responder) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.receive(group, frame, respond);
        }
    }

    fn envelope(&self, body: Bytes) {
        for envelope in link::decode(&body).expect("our own bytes") {
            self.mailbox.push(Event::Remote(envelope));
        }
    }

    fn peer(&self, node: NodeId, state: PeerState) {
        let (groups, control) = (self.groups.borrow().clone(), self.control.borrow().clone());
        if let Some(groups) = groups {
            if let PeerState::Up { incarnation, .. } = state {
                let before = self.incarnations.borrow_mut().insert(node, incarnation);
                if before.is_some_and(|old| old != incarnation) {
                    groups.on_peer_restart(node);
                    if let Some(control) = &control {
                        control.on_peer_restart(node);
                    }
                }
            }
            groups.set_peer_up(node, matches!(state, PeerState::Up { .. }));
        }
        match (state, control, self.mailbox.id) {
            (PeerState::Up { .. }, Some(control), ShardId(0)) => control.announce_address(node),
            (PeerState::Down, Some(control), _) => control.on_peer_down(node),
            _ => {}
        }
        self.mailbox.push(Event::Peer { node, state });
    }

    fn on_heartbeat(&self, from: NodeId, mono_ms: u64) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.on_ping(from, mono_ms);
        }
    }

    fn on_heartbeat_ack(&self, node: NodeId, sent_mono_ms: u64) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.on_ping_ack(node, sent_mono_ms);
        }
    }
}

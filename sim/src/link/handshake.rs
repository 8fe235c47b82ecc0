//! The simulated link handshake, which uses the production admission rules.

use std::{cell::RefCell, sync::Arc};

use bytes::Bytes;
use jindou_cluster::control::{
    ControlShared, DiskPositions,
    admission::{PeerHello, admit},
};

use crate::injected_bugs::InjectedBug;

/// A node's identity and admission state.
pub struct Gate {
    /// Cluster settings and metadata.
    pub common: Arc<ControlShared>,
    /// Known disk positions.
    pub positions: Arc<DiskPositions>,
    identity: RefCell<(u64, Option<Bytes>)>,
}

impl Gate {
    /// Creates the state of a node without a cluster ID.
    pub fn new(common: Arc<ControlShared>, positions: Arc<DiskPositions>) -> Self {
        Self { common, positions, identity: RefCell::default() }
    }

    /// Sets the identity for future handshakes.
    pub fn identify(&self, cluster_id: u64, secret: Option<Bytes>) {
        self.identity.replace((cluster_id, secret));
    }

    /// Checks whether two nodes may connect, as peers or for one request. Returns whether they
    /// share a secret.
    pub(super) fn handshake(
        &self,
        other: &Self,
        is_peer: bool,
        bug: Option<InjectedBug>,
    ) -> Result<bool, String> {
        let (own_id, own_secret) = self.identity.borrow().clone();
        let (other_id, other_secret) = other.identity.borrow().clone();
        let is_authenticated = own_secret.is_some() && own_secret == other_secret;
        if is_peer && own_id != 0 && other_id == 0 {
            other.common.set_claimed_by(self.common.settings.node, own_id);
        }
        if own_id != 0 && other_id != 0 && own_id != other_id {
            return match bug {
                Some(InjectedBug::ForeignLinks) => Ok(true),
                _ => Err("it belongs to another cluster".to_owned()),
            };
        }
        let authorize = |host: &Self, guest: &Self, cluster_id: u64| {
            let (guest_node, node) = (guest.common.settings.node, host.common.settings.node);
            let is_blind =
                matches!(bug, Some(InjectedBug::RollbackUndetected | InjectedBug::WipedNodeVotes));
            let seen = if is_blind { 0 } else { guest.positions.peer_position(node) };
            if is_peer && is_authenticated && own_id == other_id && !is_blind {
                let history = guest.common.history(&guest.positions);
                let merged = host.common.merge_history(&host.positions, guest_node, &history);
                merged.map_err(|rejection| format!("{rejection:?}"))?;
            }
            let caller =
                PeerHello { node: guest_node, cluster_id, is_authenticated, is_peer, seen };
            let (settings, metadata) = (&host.common.settings, &host.common.metadata);
            let verdict =
                metadata.read(|metadata| admit(settings, metadata, &host.positions, &caller));
            verdict.map_err(|rejection| format!("{rejection:?}"))
        };
        authorize(other, self, own_id)?;
        if is_peer {
            authorize(self, other, other_id)?;
        }
        Ok(is_authenticated)
    }
}

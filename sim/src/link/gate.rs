//! The simulated link handshake, which uses the production admission rules.

use std::{cell::RefCell, sync::Arc};

use bytes::Bytes;
use jindou_cluster::control::{
    Common, Positions,
    admission::{Caller, admit},
};

use crate::planted::Planted;

/// A node's identity and admission state.
pub struct Gate {
    /// Cluster settings and metadata.
    pub common: Arc<Common>,
    /// Known disk positions.
    pub positions: Arc<Positions>,
    identity: RefCell<(u64, Option<Bytes>)>,
}

impl Gate {
    /// Creates the state of a node without a cluster ID.
    pub fn new(common: Arc<Common>, positions: Arc<Positions>) -> Self {
        Self { common, positions, identity: RefCell::default() }
    }

    /// Sets the identity for future handshakes.
    pub fn identify(&self, cluster_id: u64, secret: Option<Bytes>) {
        self.identity.replace((cluster_id, secret));
    }

    /// Checks whether two nodes may connect, as peers or for one request. Returns whether they
    /// share a secret.
    pub(super) fn greet(
        &self,
        other: &Self,
        is_peer: bool,
        planted: Option<Planted>,
    ) -> Result<bool, String> {
        let (own_id, own_secret) = self.identity.borrow().clone();
        let (other_id, other_secret) = other.identity.borrow().clone();
        let is_proven = own_secret.is_some() && own_secret == other_secret;
        if is_peer && own_id != 0 && other_id == 0 {
            other.common.set_missed_by(self.common.settings.node, own_id);
        }
        if own_id != 0 && other_id != 0 && own_id != other_id {
            return match planted {
                Some(Planted::ForeignLinks) => Ok(true),
                _ => Err("it belongs to another cluster".to_owned()),
            };
        }
        let judge = |host: &Self, guest: &Self, cluster_id: u64| {
            let (guest_node, node) = (guest.common.settings.node, host.common.settings.node);
            let is_blind = matches!(planted, Some(Planted::OldDiskVotes | Planted::BlankVotes));
            let seen = if is_blind { 0 } else { guest.positions.seen_of(node) };
            if is_peer && is_proven && own_id == other_id && !is_blind {
                let merged = host.positions.merge_history(guest_node, &guest.positions.history());
                merged.map_err(|refused| format!("{refused:?}"))?;
            }
            let caller = Caller { node: guest_node, cluster_id, is_proven, is_peer, seen };
            let (settings, metadata) = (&host.common.settings, &host.common.metadata);
            let judged =
                metadata.read(|metadata| admit(settings, metadata, &host.positions, &caller));
            judged.map_err(|refused| format!("{refused:?}"))
        };
        judge(other, self, own_id)?;
        if is_peer {
            judge(self, other, other_id)?;
        }
        Ok(is_proven)
    }
}

//! Drives the [fork guard](super::fork_guard): at startup, periodically, and on an operator's request.

use std::collections::BTreeSet;

use futures::future::join_all;
use jindou_core::model::{content_epoch::SEQ_MARGIN, id::NodeId};

use super::content_epoch;
use crate::control::{
    Client, ControlError, Introduction, STATUS_TIMEOUT, Settings,
    message::{ControlRequest, ControlResponse},
    node_record::{NodeRecord, RecordStore},
};

/// Keeps a copied data directory isolated until it is confirmed.
pub(in crate::control) struct CopyCheck<'a> {
    client: &'a Client,
    record: &'a RecordStore,
}

impl<'a> CopyCheck<'a> {
    pub(in crate::control) fn new(client: &'a Client, record: &'a RecordStore) -> Self {
        Self { client, record }
    }

    fn is_copy(&self) -> bool {
        let recorded = self.record.read(|record| record.directory_id);
        recorded.is_some() && recorded != self.client.settings().directory_id
    }

    /// Runs before the groups open: a single node needs no confirmation, and serves at once.
    pub(in crate::control) async fn accept_single_node_copy(&self) {
        if self.record.read(|record| record.alone_in.is_some()) {
            self.track_confirmation(false).await;
        }
    }

    /// Runs before the first link. A copied data directory may be outdated, which only the other
    /// members can detect. The node itself confirms last, once it has raised the content epoch.
    pub(in crate::control) fn isolate_if_copied(&self) {
        if self.is_copy() {
            let mut members: BTreeSet<NodeId> =
                self.client.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
            members.insert(self.client.settings().node);
            self.client.host().positions().set_unconfirmed(members);
            self.client.shared().bootstrap.set_copy(true);
        }
    }

    /// Reports which members a copy waits for. Once it is confirmed, records it as the original.
    /// A copy that `was_stale` has peers with newer data, so no write is lost.
    pub(in crate::control) async fn track_confirmation(&self, was_stale: bool) {
        let Settings { node: NodeId(own), directory_id, .. } = *self.client.settings();
        if self.record.read(|record| record.directory_id == directory_id) {
            return;
        }
        let unconfirmed = self.unconfirmed_peers();
        if unconfirmed.is_empty() {
            self.client.host().set_waiting(None);
            let may_lack_writes = self.is_copy() && !was_stale && !self.has_original_peers().await;
            self.client.shared().bootstrap.set_copy(may_lack_writes);
            if may_lack_writes {
                content_epoch::raise(self.client, SEQ_MARGIN, "the data directory is a copy");
            }
            let accept = |record: &mut NodeRecord| {
                record.directory_id = directory_id;
                // Skipping seqs needs a recent format, which a sole node can use at once.
                if may_lack_writes && record.alone_in.is_some() {
                    record.format = self.client.host().positions().formats.prepared();
                }
            };
            self.record.persist_or_warn(accept).await;
            return self.client.host().positions().set_unconfirmed(BTreeSet::new());
        }
        let nodes: Vec<String> = unconfirmed.iter().map(|node| node.0.to_string()).collect();
        self.client.host().set_waiting(Some(format!(
            "the data directory is a copy; waiting for node {} to confirm that it is current. If node {own} has not \
             run since the copy was made, `jindou cluster confirm {own}` skips this check",
            nodes.join(", ")
        )));
    }

    /// The operator vouches that this node's copied data directory is current.
    ///
    /// # Errors
    /// The node is not waiting for that.
    pub(in crate::control) fn confirm(&self) -> Result<(), ControlError> {
        if self.unconfirmed_peers().is_empty() {
            return Err(ControlError::NothingToConfirm);
        }
        tracing::warn!("copied data directory confirmed by an operator");
        self.client.host().positions().set_unconfirmed([self.client.settings().node].into());
        Ok(())
    }

    fn unconfirmed_peers(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.client.host().positions().unconfirmed();
        nodes.remove(&self.client.settings().node);
        nodes
    }

    /// Whether all other members run on their original disks, and so have every acknowledged write.
    async fn has_original_peers(&self) -> bool {
        let own = self.client.settings();
        let peers: Vec<(NodeId, String)> = self.client.metadata().read(|metadata| {
            let others = metadata.nodes.iter().filter(|(node, _)| **node != own.node);
            let addr_of = |node, stored| metadata.announced.get(node).unwrap_or(stored).clone();
            others.map(|(node, member)| (*node, addr_of(node, &member.addr))).collect()
        });
        if own.replicas(peers.len() + 1) == 1 {
            return false;
        }
        let request = &ControlRequest::Introduce { own: Introduction::default() };
        let probes = peers.into_iter().map(|(node, addr)| async move {
            let response = self.client.request_address(addr, request, STATUS_TIMEOUT).await;
            matches!(response, Ok((from, ControlResponse::Introduced { own })) if from == node && !own.is_copy)
        });
        !join_all(probes).await.contains(&false)
    }
}

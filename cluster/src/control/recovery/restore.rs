//! Drives the [fork guard](super::fork_guard): at startup, periodically, and on an operator's request.

use std::collections::BTreeSet;

use jindou_core::model::id::NodeId;

use super::content_epoch;
use crate::control::{Client, ControlError, node_record::RecordStore};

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
    /// members can detect.
    pub(in crate::control) fn isolate_if_copied(&self) {
        if self.is_copy() {
            let mut members: BTreeSet<NodeId> =
                self.client.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
            members.remove(&self.client.settings().node);
            self.client.host().positions().set_unconfirmed(members);
        }
    }

    /// Reports which members a copy waits for. Once it is confirmed, records it as the original.
    /// A copy that `was_stale` has peers with newer data, so no write is lost.
    pub(in crate::control) async fn track_confirmation(&self, was_stale: bool) {
        let (own, directory_id) =
            (self.client.settings().node.0, self.client.settings().directory_id);
        if self.record.read(|record| record.directory_id == directory_id) {
            return;
        }
        let unconfirmed = self.client.host().positions().unconfirmed();
        if unconfirmed.is_empty() {
            self.client.host().set_waiting(None);
            if self.is_copy() && !was_stale {
                content_epoch::raise(self.client, "the data directory is a copy");
            }
            return self.record.persist_or_warn(|record| record.directory_id = directory_id).await;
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
        let positions = self.client.host().positions();
        if positions.unconfirmed().is_empty() {
            return Err(ControlError::NothingToConfirm);
        }
        tracing::warn!("copied data directory confirmed by an operator");
        positions.set_unconfirmed(BTreeSet::new());
        Ok(())
    }
}

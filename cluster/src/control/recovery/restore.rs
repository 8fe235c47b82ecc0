//! Drives the [fork guard](super::fork_guard): at startup, periodically, and on an operator's request.

use std::collections::BTreeSet;

use jindou_core::model::id::NodeId;

use super::history::Run;
use crate::control::{Control, ControlError};

impl Control {
    pub(in crate::control) fn random_u32(&self) -> Result<u32, ControlError> {
        let [a, b, c, d, ..] = self.host().random_bytes()?;
        Ok(u32::from_le_bytes([a, b, c, d]))
    }

    /// Starts a run of the recorded lineage at this position.
    pub(in crate::control) fn start_run(&self, start: u64) -> Result<(), ControlError> {
        let lineage = self.record(|record| {
            let [a, b, c, d, ..] = record.disk;
            record.lineage.unwrap_or(u32::from_le_bytes([a, b, c, d]))
        });
        let run = Run { lineage, id: self.random_u32()?, start };
        self.host().positions().start_run(self.settings().node, run);
        Ok(())
    }

    fn is_copy(&self) -> bool {
        let recorded = self.record(|record| record.directory_id);
        recorded.is_some() && recorded != self.settings().directory_id
    }

    /// Runs before the groups open: a single node needs no confirmation, and serves at once.
    pub(in crate::control) async fn accept_single_node_copy(&self) {
        if self.record(|record| record.alone_in.is_some()) {
            self.track_confirmation(false).await;
        }
    }

    /// Runs before the first link. A copied data directory may be outdated, which only the other
    /// members can detect.
    pub(in crate::control) fn isolate_if_copied(&self) {
        if self.is_copy() {
            let mut members: BTreeSet<NodeId> =
                self.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
            members.remove(&self.settings().node);
            self.host().positions().set_unconfirmed(members);
        }
    }

    /// Reports which members a copy waits for. Once it is confirmed, records it as the original.
    /// A copy that `was_stale` has peers with newer data, so no write is lost.
    pub(in crate::control) async fn track_confirmation(&self, was_stale: bool) {
        let (own, directory_id) = (self.settings().node.0, self.settings().directory_id);
        if self.record(|record| record.directory_id == directory_id) {
            return;
        }
        let unconfirmed = self.host().positions().unconfirmed();
        if unconfirmed.is_empty() {
            self.host().set_waiting(None);
            if self.is_copy() && !was_stale {
                self.raise_content_epoch("the data directory is a copy");
            }
            return self.persist_record_or_warn(|record| record.directory_id = directory_id).await;
        }
        let nodes: Vec<String> = unconfirmed.iter().map(|node| node.0.to_string()).collect();
        self.host().set_waiting(Some(format!(
            "the data directory is a copy; waiting for node {} to confirm that it is current. If node {own} has not \
             run since the copy was made, `jindou cluster confirm {own}` skips this check",
            nodes.join(", ")
        )));
    }

    /// The operator vouches that this node's copied data directory is current.
    ///
    /// # Errors
    /// The node is not waiting for that.
    pub fn confirm_directory(&self) -> Result<(), ControlError> {
        let positions = self.host().positions();
        if positions.unconfirmed().is_empty() {
            return Err(ControlError::NothingToConfirm);
        }
        tracing::warn!("copied data directory confirmed by an operator");
        positions.set_unconfirmed(BTreeSet::new());
        Ok(())
    }

    /// The members on the other side of a history fork.
    pub fn diverged_members(&self) -> Vec<NodeId> {
        let diverged = self.host().positions().diverged().into_iter();
        self.metadata().read(|all| diverged.filter(|node| all.nodes.contains_key(node)).collect())
    }
}

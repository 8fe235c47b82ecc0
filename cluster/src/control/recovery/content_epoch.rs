//! Raises the content epoch after acknowledged writes may have been lost, which makes channels skip
//! seqs ([`jindou_core::model::content_epoch`]).
//!
//! A node uses the highest epoch that it has seen, keeps it in its record, and writes it to the
//! metadata group while that has a lower one. So raising it needs no quorum and survives a crash.
//! Shards must receive it before they can lead, together with an entry format that can carry it.
//! Handshakes therefore carry it too: a leader knows the epoch of every node that has voted for it.

use jindou_core::model::{
    content_epoch::{CONTENT_EPOCH_KEY, SEQ_MARGIN, is_exhausted, next_epoch_with_gap, seq_offset},
    id::NodeId,
};

use super::history;
use crate::control::{
    Client, ControlError, ControlShared, DiskPositions, admission::AdmissionError,
};

/// Seqs to skip if the history continued on other nodes, which may have skipped some themselves.
pub(in crate::control) const FORK_SEQ_GAP: u64 = 3 * SEQ_MARGIN;
/// Seqs to skip if channels may have lost any number of messages.
pub const UNKNOWN_SEQ_GAP: u64 = 10 * SEQ_MARGIN;

/// Raises this node's epoch. The next write of the node record persists it.
pub(in crate::control) fn raise(client: &Client, seq_gap: u64, reason: &'static str) {
    let (old, unix_ms) = (client.metadata().content_epoch(), client.host().now().unix_ms);
    adopt(client, next_epoch_with_gap(old, unix_ms, seq_gap), reason);
}

/// Like [`raise`], with an epoch that several nodes have agreed on.
pub(in crate::control) fn adopt(client: &Client, epoch: u64, reason: &'static str) {
    client.metadata().observe_content_epoch(epoch);
    tracing::info!(epoch, seq_offset = seq_offset(epoch), reason, "content epoch raised");
    if is_exhausted(epoch) {
        tracing::error!("no seqs are left to skip; clients must discard their cached messages");
    }
}

/// Replicates this node's epoch if the metadata group is behind.
pub(in crate::control) async fn publish(client: &Client) {
    let epoch = client.metadata().content_epoch();
    if client.metadata().read(|all| all.is_stored && all.stored_content_epoch < epoch)
        && let Err(reason) = store(client).await
    {
        tracing::debug!(%reason, "failed to publish the content epoch; retrying");
    }
}

/// Writes this node's epoch to the metadata group.
pub(in crate::control) async fn store(client: &Client) -> Result<(), ControlError> {
    let epoch = client.metadata().content_epoch();
    client.write(vec![(CONTENT_EPOCH_KEY.to_owned(), epoch.to_le_bytes().to_vec())], false).await
}

impl ControlShared {
    /// [`DiskPositions::history`] and the content epoch, for a handshake.
    pub fn history(&self, positions: &DiskPositions) -> Vec<u8> {
        history::with_epoch(&positions.history(), self.metadata.content_epoch())
    }

    /// Merges a peer's [`Self::history`].
    ///
    /// # Errors
    /// See [`DiskPositions::merge_history`].
    pub fn merge_history(
        &self,
        positions: &DiskPositions,
        peer: NodeId,
        encoded: &[u8],
    ) -> Result<(), AdmissionError> {
        positions.merge_history(peer, encoded)?;
        // An unconfirmed copy is about to raise its own epoch, and one loss needs only one margin.
        if positions.unconfirmed().is_empty()
            && !self.metadata.read(|all| all.removed.contains(&peer))
        {
            self.metadata.observe_content_epoch(history::epoch(encoded).unwrap_or(0));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::metadata::SharedMetadata;

    #[test]
    fn concurrent_lower_write_does_not_lower_the_epoch() {
        let shared = SharedMetadata::default();
        for epoch in [9_u64, 8] {
            shared.apply(CONTENT_EPOCH_KEY, &epoch.to_le_bytes().to_vec().into());
        }
        assert_eq!((shared.content_epoch(), shared.read(|all| all.stored_content_epoch)), (9, 8));
    }
}

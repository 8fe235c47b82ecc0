//! The content epoch, which tells clients to discard cached messages after writes may have been
//! lost (docs/operate/backup-and-recovery.md#content-epoch).
//!
//! A node uses the highest epoch that it has seen, keeps it in its record, and writes it to the
//! metadata group while that has a lower one. So raising it needs no quorum and survives a crash.

use crate::control::{Client, metadata::CONTENT_EPOCH_KEY};

/// Epochs follow the clock, because a restored backup does not know the epochs issued after it.
pub(crate) fn next_epoch(epoch: u64, unix_ms: i64) -> u64 {
    epoch.saturating_add(1).max(u64::try_from(unix_ms).unwrap_or(0))
}

/// Raises this node's epoch. The next write of the node record persists it.
pub(in crate::control) fn raise(client: &Client, reason: &'static str) {
    let epoch = next_epoch(client.metadata().content_epoch(), client.host().now().unix_ms);
    client.metadata().observe_content_epoch(epoch);
    tracing::info!(epoch, reason, "content epoch raised");
}

/// Replicates this node's epoch if the metadata group is behind.
pub(in crate::control) async fn publish(client: &Client) {
    let epoch = client.metadata().content_epoch();
    if client.metadata().read(|all| all.is_stored && all.stored_content_epoch < epoch) {
        let entry = (CONTENT_EPOCH_KEY.to_owned(), epoch.to_le_bytes().to_vec());
        if let Err(reason) = client.write(vec![entry], false).await {
            tracing::debug!(%reason, "failed to publish the content epoch; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::metadata::SharedMetadata;

    #[test]
    fn epoch_rises_whatever_the_clock_says() {
        assert_eq!([-1, 7, 90].map(|unix_ms| next_epoch(7, unix_ms)), [8, 8, 90]);
    }

    #[test]
    fn concurrent_lower_write_does_not_lower_the_epoch() {
        let shared = SharedMetadata::default();
        for epoch in [9_u64, 8] {
            shared.apply(CONTENT_EPOCH_KEY, &epoch.to_le_bytes().to_vec().into());
        }
        assert_eq!((shared.content_epoch(), shared.read(|all| all.stored_content_epoch)), (9, 8));
    }
}

//! Deduplication of retried write requests. `Replicas::propose_for` adds the command.

use super::table::commands;
use crate::{release::format, shard::replica::ApplyContext};

commands! {
    Once { key, count } => {
        // The metadata group writes it in any format.
        format: format::IDEMPOTENCY,
        size: 96,
        reads: |_| (),
        apply: |state| apply_once(state, u128::from_le_bytes(key), count),
    }
}

/// Deduplicates a request: the next `count` commands take effect only once.
fn apply_once(state: &mut ApplyContext<'_>, digest: u128, count: u32) {
    let ApplyContext { replica, output, .. } = state;
    if replica.dedupe.find(digest).is_some() {
        output.duplicates = count;
    } else {
        replica.dedupe.insert(digest, 0, 0);
    }
}

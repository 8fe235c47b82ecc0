//! Finds the conversation changes that were between two Raft groups at the restored moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use jindou_core::{
    entry::{OutboxChange, decode_changes},
    model::id::{RaftGroupId, SlotLayout},
};

use super::{RestoreError, Result};

/// An old source and target.
type Route = (RaftGroupId, RaftGroupId);

#[derive(Default)]
pub(super) struct Outboxes {
    rows: BTreeMap<(Route, u64), Bytes>,
    received: BTreeMap<Route, u64>,
}

impl Outboxes {
    pub(super) fn set(
        &mut self,
        source: RaftGroupId,
        target: RaftGroupId,
        index: u64,
        changes: Option<Bytes>,
    ) {
        let key = ((source, target), index);
        match changes {
            Some(changes) => self.rows.insert(key, changes),
            None => self.rows.remove(&key),
        };
    }

    pub(super) fn set_received(&mut self, source: RaftGroupId, target: RaftGroupId, index: u64) {
        self.received.insert((source, target), index);
    }

    /// By new group, in the order of each source.
    pub(super) fn unreceived(
        self,
        layout: SlotLayout,
    ) -> Result<BTreeMap<RaftGroupId, Vec<OutboxChange>>> {
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for ((route, index), row) in self.rows {
            if self.received.get(&route) >= Some(&index) {
                continue;
            }
            for change in decode_changes(&row).map_err(|_| RestoreError::Invalid("outbox row"))? {
                // Permits are not stored, so the new cluster has none to revoke.
                if !matches!(change, OutboxChange::RevokePermit { .. }) {
                    by_group.entry(layout.group_of(change.target_id())).or_default().push(change);
                }
            }
        }
        Ok(by_group)
    }
}

//! Turns a restored backup into a new cluster.
//!
//! `jindou restore` writes replicas with one member, and a node record without a disk ID. The first
//! start generates the identity, so even copies of a restored directory are separate clusters.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use jindou_core::{
    entry::{Command, DedupeWindow, Entry, EntryHeader, OutboxChange},
    model::{
        id::{LogId, RaftGroupId},
        row::{OnRestore, RowKind},
    },
};
use jindou_storage::{
    backup::restore::{Regrouped, RestoreOptions},
    salvage::{GroupLog, RebuildPlan},
};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::{
    GroupId, METADATA_GROUP,
    codec::log_record::encode_entry,
    control::{
        Client, ControlError,
        bootstrap::negotiation::ClusterIdentity,
        id_reservation::IdReservation,
        node_record::{BootstrapPlan, NodeRecord, RecordStore},
    },
    repair::{NODE_RECORD_GROUP, Salvaged},
    types::{EntryBytes, RaftEntry, to_raft},
};

const CHANGES_PER_ENTRY: usize = 256;

/// In the record of every member of a restored cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::control) struct Restored {
    /// The old cluster may have used message IDs up to this Unix time in ms.
    pub(in crate::control) ids_after_ms: i64,
    /// The peers in the restored node's first configuration, which may be the old cluster's. Such
    /// an address is dialled only if a member reports it.
    pub(in crate::control) ignored_addrs: Vec<String>,
}

/// Whether a metadata key is carried over to the new cluster.
pub fn is_restored_key(key: &str) -> bool {
    RowKind::of_key(key).is_none_or(|kind| kind.lifecycle().restore != OnRestore::Discards)
}

/// The Raft state and node record of a restored node. Each log counts as purged, so nodes that
/// join receive snapshots.
///
/// # Errors
/// Encoding failed.
pub fn raft_state(
    options: &RestoreOptions,
    regrouped: &Regrouped,
    content_epoch: u64,
) -> io::Result<RebuildPlan> {
    let mut plan = RebuildPlan::default();
    let applied = LogId { term: 1, node: options.node.0, index: regrouped.last_index + 1 };
    for raft_group in (0..options.layout.group_count).map(RaftGroupId).chain([METADATA_GROUP]) {
        let changes = regrouped.changes.get(&raft_group).map(Vec::as_slice).unwrap_or_default();
        let entries = log_entries(applied, changes, options)?;
        let last_index = applied.index + entries.len() as u64;
        let replica =
            Salvaged { applied: Some(applied), membership: None, vote: None, entries, last_index };
        let replica = replica.repair(options.node)?;
        let log = GroupLog {
            vote: Some(replica.vote),
            committed: Some(replica.committed),
            purged: Some((replica.applied.index, replica.purge_mark)),
            entries: replica.entries.into_iter().collect(),
        };
        plan.logs.insert(GroupId::of(raft_group).0, log);
        plan.positions.insert(raft_group, (replica.applied, replica.membership));
    }
    let record = NodeRecord {
        restored: Some(Restored::default()),
        ids_until_ms: regrouped.id_time_ms.max(options.time_ms),
        content_epoch,
        format: options.entry_format,
        ..NodeRecord::default()
    };
    let vote = Some(serde_json::to_vec(&record)?.into());
    plan.logs.insert(NODE_RECORD_GROUP, GroupLog { vote, ..GroupLog::default() });
    Ok(plan)
}

fn log_entries(
    applied: LogId,
    changes: &[OutboxChange],
    options: &RestoreOptions,
) -> io::Result<BTreeMap<u64, Bytes>> {
    // These entries evict nothing.
    let window = DedupeWindow { count_max: u64::MAX, ms: u64::MAX };
    let head = EntryHeader { proposer: 0, proposal: 0, time_ms: options.time_ms, window };
    let mut entries = BTreeMap::new();
    for (index, changes) in (applied.index + 1..).zip(changes.chunks(CHANGES_PER_ENTRY)) {
        let commands = changes.iter().cloned().map(Command::Conversation).collect();
        let bytes = Entry { head, commands }.encode().map_err(io::Error::other)?;
        let payload = EntryPayload::Normal(EntryBytes::new(bytes));
        let mut entry = RaftEntry { log_id: to_raft(LogId { index, ..applied }), payload };
        entries.insert(index, encode_entry(&mut entry).map_err(io::Error::other)?);
    }
    Ok(entries)
}

/// At a restored node's first start, bootstraps a cluster without any configured peer.
pub(in crate::control) async fn bootstrap_if_restored(
    client: &Client,
    store: &RecordStore,
) -> Result<(), ControlError> {
    if !store.read(|record| record.restored.is_some() && record.disk == [0; 32]) {
        return Ok(());
    }
    let (own, disk) = (client.settings(), client.host().random_bytes()?);
    let format = client.host().positions().formats.prepared();
    let birth = ClusterIdentity::derive(&[(own.node, disk)].into(), format);
    tracing::info!(cluster_id = %format!("{:016x}", birth.cluster_id), "starting a new cluster from a restored backup");
    let nodes = vec![(own.node.0, own.addr.clone().unwrap_or_default())];
    let listed = own.members.iter().chain(&own.seed);
    let ignored_addrs = listed.map(|(_, addr)| addr.clone()).collect();
    store
        .persist(|record| {
            record.restored = Some(Restored { ids_after_ms: record.ids_until_ms, ignored_addrs });
            (record.disk, record.alone_in) = (disk, Some(birth.cluster_id));
            record.founding = Some(BootstrapPlan { birth, nodes, replica_count: 1 });
        })
        .await
}

/// A node that joins a restored cluster may have the ID of an old node, so it skips the message
/// IDs that the old cluster may have used.
pub(in crate::control) async fn skip_restored_ids(
    store: &RecordStore,
    ids: &IdReservation,
    ids_after_ms: i64,
) -> Result<(), ControlError> {
    store
        .persist(|record| {
            record.restored = Some(Restored { ids_after_ms, ..Restored::default() });
            record.ids_until_ms = record.ids_until_ms.max(ids_after_ms);
        })
        .await?;
    ids.skip_used_on_all_shards().await
}

#[cfg(test)]
mod tests {
    use jindou_core::{
        entry::LOGOUT_PREFIX,
        model::{content_epoch::CONTENT_EPOCH_KEY, id::NodeId},
    };

    use super::*;
    use crate::control::metadata::{
        ID_KEY, LOGIN_KEY, MANAGER_TOKEN, PURGE_KEY, SECRET_KEY, drained_entry, invitation_entry,
        removal, removed_entry, zone_entry,
    };

    #[test]
    fn application_metadata_is_restored_but_no_identity() {
        let node = NodeId(2);
        let of_node = [removal(node), removed_entry(node, true), drained_entry(node, true)];
        assert!(!of_node.iter().any(|(key, _)| is_restored_key(key)));
        assert!(!is_restored_key(&zone_entry(node, "a").0));
        assert!(!is_restored_key(&invitation_entry(node, None).0));
        let identity = [ID_KEY, SECRET_KEY, LOGIN_KEY, CONTENT_EPOCH_KEY, LOGOUT_PREFIX];
        assert!(!identity.into_iter().any(is_restored_key));
        let kept = [PURGE_KEY, MANAGER_TOKEN, "system_uid/node/1", "retention/policy"];
        assert!(kept.into_iter().all(is_restored_key));
    }
}

//! Decides how a corrupt data directory is repaired.

use std::{collections::BTreeMap, io, time::UNIX_EPOCH};

use jindou_cluster::{
    GroupId, METADATA_GROUP,
    control::UNKNOWN_SEQ_GAP,
    repair::{NODE_RECORD_GROUP, Salvaged, content_epoch, is_single_node, with_content_epoch},
};
use jindou_core::{
    entry::CLUSTER_ID_KEY,
    model::{
        content_epoch::{SEQ_MARGIN, next_epoch_with_gap},
        id::RaftGroupId,
    },
};
use jindou_storage::salvage::{GroupLog, RebuildPlan, Salvage};

/// The number of lost log entries in each group that has lost any.
pub(super) type LostEntries = BTreeMap<RaftGroupId, u64>;

pub(super) fn raft_groups(salvage: &Salvage) -> impl Iterator<Item = RaftGroupId> + use<> {
    (0..salvage.layout.group_count).map(RaftGroupId).chain([METADATA_GROUP])
}

/// The salvaged state and log of a Raft group.
pub(super) fn replica(salvage: &Salvage, raft_group: RaftGroupId) -> Salvaged {
    let state = salvage.inventory.raft_groups.get(&raft_group).cloned().unwrap_or_default();
    let mut log = salvage.logs.get(&GroupId::of(raft_group).0).cloned().unwrap_or_default();
    let logged = log.entries.keys().next_back().copied().max(log.purged.map(|(index, _)| index));
    log.entries.retain(|index, _| Some(*index) > state.applied.map(|applied| applied.index));
    Salvaged {
        applied: state.applied,
        membership: state.membership,
        vote: log.vote,
        entries: log.entries,
        last_index: state.last_index.max(logged.unwrap_or(0)),
    }
}

/// Whether other nodes may rely on this one's votes. Any evidence counts, since the rest may be lost.
pub(super) fn is_cluster_member(salvage: &Salvage, has_configured_peers: bool) -> bool {
    let members: Vec<_> = raft_groups(salvage)
        .flat_map(|raft_group| replica(salvage, raft_group).members())
        .collect();
    let record = salvage.logs.get(&NODE_RECORD_GROUP).and_then(|log| log.vote.as_deref());
    members.iter().any(|member| *member != salvage.node)
        || raft_groups(salvage).any(|raft_group| salvage.has_pending_snapshot(raft_group))
        || match record.map(is_single_node) {
            Some(true) => false,
            Some(false) => has_configured_peers || members.is_empty(),
            None => has_configured_peers,
        }
}

/// Gives every group of a single node a position and a log that fit together.
pub(super) fn single_node(salvage: &Salvage) -> io::Result<(RebuildPlan, LostEntries)> {
    let (mut plan, mut lost) = (RebuildPlan::default(), LostEntries::new());
    let mut replicas: BTreeMap<_, _> =
        raft_groups(salvage).map(|raft_group| (raft_group, replica(salvage, raft_group))).collect();
    // A Raft group would ignore new outbox rows under an index that it has already received.
    for (source, index) in replicas.values().flat_map(Salvaged::received).collect::<Vec<_>>() {
        replicas
            .entry(source)
            .and_modify(|source| source.last_index = source.last_index.max(index));
    }
    for (raft_group, mut replica) in replicas {
        let applied =
            salvage.last_applied_index(raft_group, salvage.logs.get(&GroupId::of(raft_group).0));
        replica.entries.retain(|index, _| *index > applied);
        let repaired = replica.repair(salvage.node)?;
        if repaired.lost_count > 0 {
            plan.incomplete_groups.push(raft_group);
            lost.insert(raft_group, repaired.lost_count);
        }
        let log = GroupLog {
            vote: Some(repaired.vote),
            committed: Some(repaired.committed),
            purged: Some((repaired.applied.index, repaired.purge_mark)),
            entries: repaired.entries.into_iter().collect(),
        };
        plan.logs.insert(GroupId::of(raft_group).0, log);
        plan.positions.insert(raft_group, (repaired.applied, repaired.membership));
    }
    let (record, metadata) = (salvage.logs.get(&NODE_RECORD_GROUP), &salvage.inventory.metadata);
    let epoch = content_epoch(record.and_then(|record| record.vote.as_deref()), metadata);
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(0);
    // The log may have held further messages.
    let lost_count = salvage.inventory.lost_count_max().saturating_mul(2);
    let epoch = next_epoch_with_gap(epoch, now_ms, lost_count.clamp(SEQ_MARGIN, UNKNOWN_SEQ_GAP));
    // A node without its record bootstraps whatever cluster metadata is missing.
    // A bootstrap writes the cluster ID last.
    let record = record.filter(|_| metadata.contains_key(CLUSTER_ID_KEY));
    let mut record = record.cloned().unwrap_or_default();
    record.vote = Some(with_content_epoch(record.vote.as_deref(), epoch, salvage.entry_format()));
    plan.logs.insert(NODE_RECORD_GROUP, record);
    Ok((plan, lost))
}

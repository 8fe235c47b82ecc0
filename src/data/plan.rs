//! Decides how a corrupt data directory is repaired.

use std::{collections::BTreeMap, io};

use jindou_cluster::{
    CLUSTER_SLOT, GroupId,
    repair::{CLUSTER_ID_KEY, NODE_RECORD_GROUP, Salvaged, is_single_node},
};
use jindou_core::id::SlotId;
use jindou_storage::salvage::{GroupLog, Plan, Salvage};

/// The number of lost log entries in each group that has lost any.
pub(super) type LostEntries = BTreeMap<SlotId, u64>;

pub(super) fn slots(salvage: &Salvage) -> impl Iterator<Item = SlotId> + use<> {
    (0..salvage.slots.count).map(SlotId).chain([CLUSTER_SLOT])
}

/// The salvaged state and log of a Raft group.
pub(super) fn replica(salvage: &Salvage, slot: SlotId) -> Salvaged {
    let state = salvage.inventory.slots.get(&slot).cloned().unwrap_or_default();
    let mut log = salvage.logs.get(&GroupId::of(slot).0).cloned().unwrap_or_default();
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
    let members: Vec<_> =
        slots(salvage).flat_map(|slot| replica(salvage, slot).members()).collect();
    let record = salvage.logs.get(&NODE_RECORD_GROUP).and_then(|log| log.vote.as_deref());
    members.iter().any(|member| *member != salvage.node)
        || slots(salvage).any(|slot| salvage.has_pending_snapshot(slot))
        || match record.map(is_single_node) {
            Some(true) => false,
            Some(false) => has_configured_peers || members.is_empty(),
            None => has_configured_peers,
        }
}

/// Gives every group of a single node a position and a log that fit together.
pub(super) fn single_node(salvage: &Salvage) -> io::Result<(Plan, LostEntries)> {
    let (mut plan, mut lost) = (Plan::default(), LostEntries::new());
    let mut replicas: BTreeMap<_, _> =
        slots(salvage).map(|slot| (slot, replica(salvage, slot))).collect();
    // A Raft group would ignore new outbox rows under an index that it has already received.
    for (source, index) in replicas.values().flat_map(Salvaged::received).collect::<Vec<_>>() {
        replicas
            .entry(source)
            .and_modify(|source| source.last_index = source.last_index.max(index));
    }
    for (slot, mut replica) in replicas {
        if salvage.inventory.slots.get(&slot).is_some_and(|state| state.is_position_stale) {
            replica.entries.clear();
        }
        let repaired = replica.repair(salvage.node)?;
        if repaired.lost_count > 0 {
            lost.insert(slot, repaired.lost_count);
        }
        let log = GroupLog {
            vote: Some(repaired.vote),
            committed: Some(repaired.committed),
            purged: Some((repaired.applied.index, repaired.purge_mark)),
            entries: repaired.entries.into_iter().collect(),
        };
        plan.logs.insert(GroupId::of(slot).0, log);
        plan.positions.insert(slot, (repaired.applied, repaired.membership));
    }
    // A node without its record bootstraps whatever cluster metadata is missing.
    if let Some(record) = salvage.logs.get(&NODE_RECORD_GROUP)
        && salvage.inventory.metadata_keys.contains(CLUSTER_ID_KEY)
    {
        plan.logs.insert(NODE_RECORD_GROUP, record.clone());
    }
    Ok((plan, lost))
}

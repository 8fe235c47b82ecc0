//! Describes the corruption, and what a repair loses.

use std::io::{self, Write};

use jindou_cluster::{GroupId, METADATA_GROUP};
use jindou_core::model::id::RaftGroupId;
use jindou_storage::salvage::Salvage;

use super::plan::{LostEntries, raft_groups, replica};

fn group_name(raft_group: RaftGroupId) -> String {
    if raft_group == METADATA_GROUP {
        "the metadata group".to_owned()
    } else {
        raft_group.to_string()
    }
}

/// Corrupt files, and groups whose state and log do not fit together.
pub(super) fn problems(salvage: &Salvage) -> Vec<String> {
    let findings = salvage.log_findings.iter().chain(salvage.state_findings());
    let files = findings.map(|found| format!("{}: {}", found.path.display(), found.reason));
    let groups = raft_groups(salvage).filter_map(|raft_group| {
        let (purged, _) = salvage.logs.get(&GroupId::of(raft_group).0)?.purged.as_ref()?;
        let applied =
            salvage.inventory.raft_groups.get(&raft_group).and_then(|state| state.applied);
        let is_behind = applied.is_none_or(|applied| applied.index < *purged);
        (is_behind && !salvage.has_pending_snapshot(raft_group)).then(|| {
            format!("{}: the state lacks entries that the log has purged", group_name(raft_group))
        })
    });
    files.chain(groups).collect()
}

pub(super) fn member(salvage: &Salvage, out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "\nNode {} is a cluster member, and must not vote with incomplete data. The repair sets all its data aside.\n\
         It then starts empty, copies its replicas from the other nodes, and votes only after they readmit it.\n\
         Repair one node at a time, and only while the others serve: nothing in this directory is salvaged.\n\
         The disk needs space for a second copy, in addition to its reserve.",
        salvage.node.0
    )?;
    for raft_group in raft_groups(salvage)
        .filter(|raft_group| replica(salvage, *raft_group).members() == [salvage.node].into())
    {
        writeln!(out, "lost: all of {}, which has no other replica", group_name(raft_group))?;
    }
    Ok(())
}

pub(super) fn single_node(
    salvage: &Salvage,
    is_rolled_back: bool,
    lost_entries: &LostEntries,
    out: &mut dyn Write,
) -> io::Result<()> {
    let (node, found) = (salvage.node.0, &salvage.inventory);
    writeln!(
        out,
        "\nNode {node} is a single node. The repair rebuilds it from all readable data."
    )?;
    if is_rolled_back {
        return writeln!(out, "Nothing is lost: the Raft log still holds every affected write.");
    }
    writeln!(out, "kept: {} stored messages, and those in the readable log", found.message_count)?;
    for (channel, seqs) in &found.lost_messages {
        let (first, last, id, kind) = (seqs.start(), seqs.end(), &*channel.id, channel.kind);
        writeln!(out, "lost: messages {first} to {last} of channel {id:?} (type {kind})")?;
    }
    for (raft_group, count) in lost_entries {
        writeln!(
            out,
            "lost: the writes of up to {count} log entries of {}",
            group_name(*raft_group)
        )?;
    }
    for (raft_group, _) in found.raft_groups.iter().filter(|(_, state)| state.is_position_stale) {
        writeln!(out, "possibly applied twice: recent writes of {}", group_name(*raft_group))?;
    }
    if !salvage.log_findings.is_empty() {
        writeln!(out, "possibly lost: writes acknowledged in the last seconds before a crash")?;
    }
    let keyspaces = salvage.affected_keyspaces().join(", ");
    if !keyspaces.is_empty() {
        writeln!(out, "possibly lost or reverted to older values: rows of {keyspaces}")?;
    }
    if found.has_changes() && (!keyspaces.is_empty() || !salvage.log_findings.is_empty()) {
        writeln!(out, "possibly restored: content that was edited, recalled, deleted or trimmed")?;
    }
    Ok(())
}

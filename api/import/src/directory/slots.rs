//! Replays the slots' logs, including the entries that no node has applied.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    commands::{self, Body, Entry},
    conversations::Conversations,
    nodes::{Nodes, shard_count},
    replicas::{Layout, Log, Reach, Run, describe_losses},
    rows::hash,
    streams::Streams,
    versions::{self, Key, Position, Versions},
};
use crate::{
    client::{ImportError, Result},
    diff::Row,
    model::Channel,
    parallel::Workers,
    source::{Findings, overwritten},
    wukongim::{
        Cluster,
        replay::{Replay, commands::Command},
    },
};

pub(super) const LAYOUT: Layout = Layout {
    stage: "comparing logs",
    entries: [1, 1, 0, 0],
    reached: [2, 2, 0, 0],
    records_last: false,
    identity: |row| commands::split(row.bytes(0)?).map(|(id, command, _)| id ^ hash(command)),
    stored_ms: |row| commands::split(row.bytes(0)?).map(|(.., time_ms)| time_ms),
};
const SLOT_COUNT_MAX: u32 = 1 << 16;
/// WuKongIM's default slots and replicas, which are assumed if no node has its topology.
const DEFAULT_COUNTS: (u32, usize) = (64, 3);

/// Everything except messages.
#[derive(Default)]
pub(super) struct Metadata {
    pub(super) replay: Replay,
    pub(super) versions: Versions,
    pub(super) conversations: Conversations,
    pub(super) streams: Streams,
    /// The IDs of the nodes on which each channel has been placed.
    pub(super) placements: BTreeMap<Channel, Vec<u64>>,
    /// The nodes that placements name.
    pub(super) node_ids: BTreeSet<u64>,
    /// The logs without a conflict, by node and slot.
    pub(super) reached: BTreeMap<(usize, u32), Reach>,
    /// The nodes with a log that lags.
    lagging: BTreeSet<usize>,
    /// The nodes with a log that conflicts.
    conflicting: BTreeSet<usize>,
    /// The time of the newest entry that ends one of a node's logs.
    newest_ms: BTreeMap<usize, i64>,
    pub(super) findings: Findings,
}

pub(super) fn slot_hash(slot: u32) -> u64 {
    hash(slot.to_string())
}

impl Metadata {
    pub(super) fn apply(&mut self, entry_id: u64, command: Command) {
        if let Command::SetLeader(placement) = &command {
            self.placements.insert(placement.channel.clone(), placement.args.replicas.clone());
            self.node_ids.extend(&placement.args.replicas);
        }
        if let Command::HideMessages(uid, channel, seq) = &command {
            self.conversations.hidden.insert((uid.clone(), channel.clone()), *seq);
        }
        self.replay.execute(entry_id.cast_signed(), command);
    }

    /// The number of nodes whose directory is empty or was not given.
    pub(super) fn absent_count(&self, nodes: &Nodes) -> usize {
        self.node_ids.len().max(nodes.topology.nodes.len()).saturating_sub(nodes.count)
    }

    /// Whether a log may exist on these replicas, although the nodes in `lacking` do not have it.
    pub(super) fn may_hide(
        &self,
        nodes: &Nodes,
        replicas: &[u64],
        mut lacking: BTreeSet<usize>,
    ) -> bool {
        // These may have been emptied.
        lacking.retain(|node| !self.conflicting.contains(node));
        let absent = self.absent_count(nodes);
        // A lagging directory may be a second copy of a node.
        let distinct = lacking.iter().filter(|node| absent == 0 || !self.lagging.contains(node));
        let count = distinct.count().max(usize::from(!lacking.is_empty()));
        count + replicas.len().max(1) <= nodes.count + absent
            && !lacking.iter().any(|node| self.is_among(nodes, *node, replicas))
    }

    /// Directories do not name their nodes, but a node is a replica of each slot whose log it has.
    fn is_among(&self, nodes: &Nodes, node: usize, replicas: &[u64]) -> bool {
        let Cluster { nodes: members, slots, .. } = &nodes.topology;
        let mut ids = BTreeSet::from_iter(members.iter().map(|it| it.id));
        let is_current = self.node_ids.is_subset(&ids);
        for slot in slots.iter().filter(|slot| self.reached.contains_key(&(node, slot.id))) {
            ids.retain(|id| slot.replicas.contains(id));
        }
        is_current && !ids.is_empty() && ids.iter().all(|id| replicas.contains(id))
    }

    /// Whether a node's directory may be a copy from before a channel was placed.
    pub(super) fn predates(&self, node: usize, channel: &Channel) -> bool {
        let placement = self.versions.get(Key::Placement(channel)).unwrap_or_default();
        let newest_ms = self.newest_ms.get(&node).copied().unwrap_or(0);
        self.lagging.contains(&node)
            && placement.holders >> node & 1 == 0
            && !(1..newest_ms).contains(&placement.time_ms)
    }

    /// A committed entry is only certain to be on one of the given nodes if the absent ones are no
    /// majority of its replicas.
    pub(super) fn check_majority(&mut self, nodes: &Nodes) {
        let absent = self.absent_count(nodes);
        let total = nodes.count + absent;
        let replicas = nodes.topology.slots.iter().map(|slot| slot.replicas.len()).min();
        if absent > replicas.unwrap_or(DEFAULT_COUNTS.1.min(total)) / 2 {
            self.findings.miss(format!(
                "the newest changes, such as removals, may be only on the {absent} of {total} nodes that are absent"
            ));
        }
    }

    pub(super) fn replay_logs(
        &mut self,
        nodes: &Nodes,
        logs: &BTreeMap<u64, Log>,
        workers: &Workers,
    ) -> Result<()> {
        let stage = workers.progress.stage("reading source log", logs.len() as u64);
        let mut slots =
            (0..SLOT_COUNT_MAX).filter_map(|slot| Some((slot, logs.get(&slot_hash(slot))?)));
        for _ in logs {
            let excess =
                || ImportError::Request(format!("the source has over {SLOT_COUNT_MAX} slots"));
            let (slot, log) = slots.next().ok_or_else(excess)?;
            self.replay_log(nodes, slot, log)?;
            stage.add(1);
        }
        let absent = self.absent_count(nodes);
        let mut slots =
            Vec::from_iter(nodes.topology.slots.iter().map(|it| (it.id, &*it.replicas)));
        let unknown = vec![0; DEFAULT_COUNTS.1.min(nodes.count + absent)];
        if slots.is_empty() {
            slots.extend((0..DEFAULT_COUNTS.0).map(|id| (id, &*unknown)));
        }
        for (slot, replicas) in
            slots.into_iter().filter(|(id, _)| !logs.contains_key(&slot_hash(*id)))
        {
            let is_ambiguous = absent > 0 && nodes.count + absent > replicas.len();
            let lacking = |number| {
                let mut lacking = LAYOUT.lacking(&nodes.logs, number, slot_hash(slot));
                // An outdated copy may predate the slot's first entry, which an absent node has.
                lacking.retain(|node| !is_ambiguous || !self.lagging.contains(node));
                lacking
            };
            if (0..shard_count(&nodes.logs)).any(|it| self.may_hide(nodes, replicas, lacking(it))) {
                self.findings.miss(format!("slot {slot}: no replica of its log was found"));
            }
        }
        Ok(())
    }

    fn replay_log(&mut self, nodes: &Nodes, slot: u32, log: &Log) -> Result<()> {
        let name = format!("slot {slot}");
        self.findings.missing.extend(describe_losses(log, &nodes.logs, "log entries", &name));
        let node_of = |shard: usize| nodes.logs.get(shard).map_or(0, |shard| shard.node);
        for &(shard, reach) in &log.reached {
            // A gap hides changes just as a lost end does.
            let knows_end = reach.knows_end && log.gaps().is_empty();
            self.reached.insert((node_of(shard), slot), Reach { knows_end, ..reach });
            self.lagging.extend((reach.last < log.last).then_some(node_of(shard)));
        }
        self.findings.missing.extend(log.reversals.iter().map(|index| overwritten(slot, *index)));
        let (mut clock_ms, mut decoded_count, mut chosen) = (0, 0, BTreeSet::new());
        for_each_entry(nodes, slot, &log.runs, |index, entry| {
            let Some(Entry { id, time_ms, has_timestamps, body }) = entry else {
                return self.findings.miss(format!("{name}: log entry {index} cannot be decoded"));
            };
            decoded_count += 1;
            self.replay.positions.insert(slot, (index, id.to_string()));
            for (shard, _) in log.reached.iter().filter(|(_, reach)| reach.last == index) {
                let newest_ms = self.newest_ms.entry(node_of(*shard)).or_default();
                *newest_ms = time_ms.max(*newest_ms);
            }
            clock_ms = clock_ms.max(if has_timestamps { time_ms } else { 0 });
            chosen.extend((!log.left_out.is_empty()).then_some(id));
            match body {
                Body::Command(command) => {
                    let position = Position { clock_ms, index };
                    self.versions.record(&command, time_ms, slot, position, decoded_count == index);
                    self.apply(id, command);
                }
                Body::Event(event) => self.streams.add(event, time_ms),
                Body::LegacyStream => {
                    self.replay
                        .omitted
                        .insert("the text of streams from v2.2.3 or earlier".to_owned());
                }
            }
        })?;
        log.left_out.iter().try_for_each(|run| {
            self.conflicting.insert(node_of(run.shard));
            for_each_entry(nodes, slot, &[*run], |_, entry| {
                // An emptied leader overwrites the start of a follower's log, and the rest may remain.
                let entry = entry.filter(|entry| !chosen.contains(&entry.id));
                let Some(Entry { time_ms, body: Body::Command(command), .. }) = entry else {
                    return;
                };
                let action = if command.is_removal() { "removal" } else { "write" };
                for key in versions::keys(&command) {
                    self.versions.leave_out(node_of(run.shard), slot, key, time_ms);
                    let line =
                        |row| format!("{name}: the conflicting entries have a {action} of {row}");
                    self.findings.missing.extend(row_of(key, &command).map(line));
                }
            })
        })
    }
}

pub(super) fn row_of(key: Key<'_>, command: &Command) -> Option<Row> {
    Some(match (key, command) {
        (Key::SystemAccount(uid), _) => Row::SystemAccount(uid.into()),
        (Key::Device(uid, flag), _) => Row::Device(uid.into(), flag),
        (Key::Flags(channel), _) => Row::Flags(channel.clone()),
        (Key::Conversation(uid, channel) | Key::Hidden(uid, channel), _) => {
            Row::Conversation(uid.into(), channel.clone())
        }
        (Key::Listed(_, list, uid), Command::ChangeList(channel, ..)) => {
            Row::ListItem(channel.clone(), list, uid.unwrap_or("*").into())
        }
        (Key::Listed(..) | Key::Placement(_), _) => return None,
    })
}

/// Visits each index with its entry, or with `None` if that cannot be decoded.
pub(super) fn for_each_entry(
    nodes: &Nodes,
    slot: u32,
    runs: &[Run],
    mut visit: impl FnMut(u64, Option<Entry>),
) -> Result<()> {
    for run in runs {
        let mut rows = LAYOUT.read(&nodes.logs, slot_hash(slot), *run);
        for index in run.first..=run.last {
            let row = rows.as_mut().and_then(|rows| rows.next()).filter(|row| row.ids().1 == index);
            let lost =
                || ImportError::Request(format!("log entry {slot}:{index} can no longer be read"));
            visit(index, row.ok_or_else(lost)?.bytes(0).and_then(commands::decode));
        }
    }
    Ok(())
}

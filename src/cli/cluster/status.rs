//! The response of GET /cluster/info, and the summaries derived from it.

use std::{
    fmt,
    io::{self, Write},
};

use anyhow::{Context as _, ensure};
use jindou_api::{NodeResilience, Pause, Tolerance, UpgradeHold};
use jindou_cluster::placement::METADATA_VOTER_COUNT_MAX;
use serde::Deserialize;

/// Maximum number of slots to list.
const LISTED_MAX: usize = 20;

/// The cluster state. The server omits fields that are zero.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ClusterInfo {
    slot_replica_count: usize,
    nodes: Vec<Node>,
    slots: Vec<Slot>,
    /// Absent on a single node and on earlier releases.
    metadata: Option<Slot>,
    missing: Option<String>,
    /// The members on the other side of a history fork.
    pub(super) diverged: Vec<u16>,
    pub(super) paused: Vec<String>,
    /// Absent without a quorum, and on earlier releases.
    tolerates: Option<Tolerance>,
    relabelling: bool,
}

/// Formats slot numbers; `u16::MAX` is the metadata group.
fn format_slots(slots: &[u16]) -> String {
    let name = |slot: &u16| match *slot {
        u16::MAX => "the metadata group".to_owned(),
        slot => format!("slot {slot}"),
    };
    slots.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// A member.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Node {
    id: u64,
    cluster_addr: String,
    online: bool,
    allow_vote: bool,
    status: u8,
    app_version: String,
    disk_low: bool,
    #[serde(flatten)]
    resilience: NodeResilience,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Slot {
    id: u16,
    leader: u64,
    replicas: Vec<u64>,
    learners: Vec<u64>,
    empty: Vec<u64>,
    changing: bool,
    lagging: Vec<u64>,
    stalled: bool,
}

impl Node {
    /// Whether it is being removed.
    pub(super) fn is_leaving(&self) -> bool {
        self.status == 4
    }

    /// Whether it is excluded from leadership.
    pub(super) fn is_drained(&self) -> bool {
        self.status == 5
    }

    /// Whether it is dead, and other nodes have taken over all its replicas.
    fn is_rebuilt(&self) -> bool {
        self.resilience.healing.as_ref().is_some_and(|healing| healing.state == "rebuilt")
    }

    fn status(&self) -> &'static str {
        match self.status {
            1 | 2 => "joining",
            3 => "joined",
            4 => "leaving",
            5 => "drained",
            _ => "unknown",
        }
    }
}

/// The replica and leader counts of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeLoad {
    /// Slots with a replica on the node, including learners.
    pub(super) replicas: usize,
    /// Slots that it leads.
    pub(super) leads: usize,
}

impl fmt::Display for NodeLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "holds {} slots, leads {}", self.replicas, self.leads)
    }
}

impl ClusterInfo {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let info: Self =
            serde_json::from_str(text).context("GET /cluster/info: invalid response")?;
        // An empty response must not be reported as healthy.
        ensure!(
            !info.nodes.is_empty() && !info.slots.is_empty(),
            "GET /cluster/info: the response lists no nodes or no slots"
        );
        Ok(info)
    }

    /// Describes the nodes that must return before writes can resume.
    pub(super) fn missing(&self) -> Option<&str> {
        self.missing.as_deref()
    }

    pub(super) fn slot_ids(&self) -> impl Iterator<Item = u16> {
        self.slots.iter().map(|slot| slot.id)
    }

    /// Whether the members that are not known to have diverged are a majority.
    pub(super) fn could_have_quorum(&self) -> bool {
        let nodes = || self.nodes.iter().filter(|node| !node.is_rebuilt());
        let has_diverged = |node: &&Node| self.diverged.iter().any(|id| u64::from(*id) == node.id);
        2 * nodes().filter(has_diverged).count() < nodes().count()
    }

    pub(super) fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn load_of(&self, node: u64) -> NodeLoad {
        let holds = |slot: &&Slot| slot.replicas.contains(&node) || slot.learners.contains(&node);
        NodeLoad {
            replicas: self.slots.iter().filter(holds).count(),
            leads: self.slots.iter().filter(|slot| slot.leader == node).count(),
        }
    }

    /// The slots that have no leader.
    pub(super) fn without_leader(&self) -> Vec<u16> {
        self.slots.iter().filter(|slot| slot.leader == 0).map(|slot| slot.id).collect()
    }

    /// The replication factor, capped by the number of voting nodes (online or not) that are not
    /// leaving.
    fn target_replicas(&self) -> usize {
        let may_hold = |node: &&Node| node.allow_vote && !node.is_leaving();
        self.slot_replica_count.min(self.nodes.iter().filter(may_hold).count())
    }

    /// The online nodes with an up-to-date replica of a slot.
    fn live_replicas(&self, slot: &Slot) -> impl Iterator<Item = u64> {
        let is_online = move |id: &u64| self.node(*id).is_some_and(|node| node.online);
        slot.replicas.iter().copied().filter(move |id| {
            is_online(id) && !slot.empty.contains(id) && !slot.lagging.contains(id)
        })
    }

    /// The number of slots with too few live replicas.
    fn under_replicated(&self) -> usize {
        let expected = self.target_replicas();
        self.slots.iter().filter(|slot| self.live_replicas(slot).count() < expected).count()
    }

    /// The number of slots that lose quorum if the node stops.
    pub(super) fn unavailable_without(&self, node: u64) -> usize {
        self.slots.iter().filter(|slot| self.needs(slot, node)).count()
    }

    /// Whether the metadata group loses its quorum when a node stops.
    pub(super) fn metadata_needs(&self, node: u64) -> bool {
        self.metadata.as_ref().is_some_and(|group| self.needs(group, node))
    }

    fn needs(&self, slot: &Slot, node: u64) -> bool {
        // Writes are rejected while the quorum needs a node that is at its disk reserve.
        let has_space = |id: u64| self.node(id).is_some_and(|other| !other.disk_low);
        self.live_replicas(slot).filter(|id| *id != node && has_space(*id)).count()
            <= slot.replicas.len() / 2
    }

    /// Names the slots with a property, and the metadata group if it has it.
    fn describe(&self, state: &str, matches: impl Fn(&Slot) -> bool) -> Option<String> {
        let count = self.slots.iter().filter(|slot| matches(slot)).count();
        match (count, self.metadata.as_ref().is_some_and(matches)) {
            (0, false) => None,
            (0, true) => Some(format!("the metadata group is {state}")),
            (_, false) => Some(format!("{count} slots are {state}")),
            (_, true) => Some(format!("{count} slots and the metadata group are {state}")),
        }
    }

    /// Describes the groups that are leaderless or stalled, or else why clients are rejected.
    pub(super) fn unavailable(&self) -> Option<String> {
        let is_active = |pause: &Pause| self.paused.iter().any(|name| name == pause.name());
        self.describe("unavailable", |slot| slot.leader == 0 || slot.stalled)
            .or_else(|| Some(Pause::SUSPENDING.into_iter().find(is_active)?.advice().to_owned()))
    }

    /// Names a node that failed to use some groups, although all of them work.
    pub(super) fn partial_service(&self) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.resilience.unserved > 0);
        let Node { id, resilience, .. } = node.filter(|_| self.unavailable().is_none())?;
        Some(format!("node {id} cannot use {} Raft groups; see its /readyz", resilience.unserved))
    }

    /// Why `jindou cluster status` fails.
    pub(super) fn problem(&self) -> Option<String> {
        if !self.diverged.is_empty() {
            return Some(format!(
                "history fork: nodes {:?} have diverged from this node; see `jindou cluster resolve-fork --help`",
                self.diverged
            ));
        }
        let without = self.without_leader();
        let leaderless =
            || format!("slots without a leader ({}): {}", without.len(), list(&without));
        self.missing()
            .map(|missing| missing.escape_debug().to_string())
            .or_else(|| (!without.is_empty()).then(leaderless))
            .or_else(|| self.unavailable())
            .or_else(|| self.low_disk())
            .or_else(|| self.partial_service())
    }

    /// Names a node that is at its disk reserve. A dead node cannot withdraw its last report.
    pub(super) fn low_disk(&self) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.disk_low && !node.is_rebuilt())?;
        Some(format!("node {} has reached its disk reserve", node.id))
    }

    /// Why the cluster does not have its full redundancy.
    pub(super) fn restart_blocker(&self) -> Option<String> {
        if !self.diverged.is_empty() {
            return Some(format!("history fork: nodes {:?} have diverged", self.diverged));
        }
        let offline = self.nodes.iter().find(|node| !node.online && !node.is_rebuilt());
        offline
            .map(|node| format!("node {} is offline", node.id))
            .or_else(|| self.low_disk())
            .or_else(|| self.unavailable())
            .or_else(|| self.partial_service())
            .or_else(|| {
                self.describe("under-replicated", |slot| {
                    let count = self.live_replicas(slot).count();
                    let is_full = slot.id == u16::MAX && count >= METADATA_VOTER_COUNT_MAX;
                    !is_full && count < self.target_replicas()
                })
            })
            // The metadata group has permanent learners.
            .or_else(|| {
                self.describe("moving", |slot| {
                    slot.changing || (slot.id != u16::MAX && !slot.learners.is_empty())
                })
            })
    }

    /// Whether any one node can stop without a loss of quorum.
    pub(super) fn tolerates_a_failure(&self) -> bool {
        self.nodes
            .iter()
            .all(|node| self.unavailable_without(node.id) == 0 && !self.metadata_needs(node.id))
    }

    /// Describes what a drain is waiting for; `None` once other nodes lead all slots. A leaderless
    /// slot may still elect the drained node.
    pub(super) fn left_to_drain(&self, node: u64) -> Option<String> {
        let (leads, without) = (self.load_of(node).leads, self.without_leader().len());
        if (leads, without) == (0, 0) {
            let group = self.metadata.as_ref().filter(|group| [0, node].contains(&group.leader));
            return group.map(|_| "waiting for another node to lead the metadata group".to_owned());
        }
        let missing = self.missing().map(|missing| format!(": {}", missing.escape_debug()));
        let missing = missing.unwrap_or_default();
        Some(format!("node {node} still leads {leads} slots, {without} have no leader{missing}"))
    }

    /// The slots whose membership or leader is changing.
    fn moving(&self) -> Vec<u16> {
        let moves = |slot: &&Slot| slot.changing || !slot.learners.is_empty();
        self.slots.iter().filter(moves).map(|slot| slot.id).collect()
    }

    /// A single node omits its version from `/cluster/info`, like v2.2.5, but reports it in `/varz`.
    pub(super) fn fill_single_node_version(&mut self, varz: impl FnOnce() -> Option<String>) {
        #[derive(Deserialize)]
        struct Build {
            version: String,
            commit: String,
        }

        if let [node] = self.nodes.as_mut_slice()
            && let Some(Ok(Build { version, commit })) =
                varz().map(|text| serde_json::from_str(&text))
        {
            node.app_version =
                if commit.is_empty() { version } else { format!("{version} ({commit})") };
        }
    }

    /// Writes a table of nodes, a summary of slots, and what needs attention.
    pub(super) fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        self.show_nodes(out)?;
        writeln!(
            out,
            "\n{} slots: {} have a leader, {} under-replicated (fewer than {} live replicas), {} moving",
            self.slots.len(),
            self.slots.len().saturating_sub(self.without_leader().len()),
            self.under_replicated(),
            self.target_replicas(),
            self.moving().len(),
        )?;
        if let Some(Tolerance { nodes, zones }) = self.tolerates {
            let zones = match zones {
                None => String::new(),
                Some(0) => ", no zone".to_owned(),
                Some(zones) => format!(" or {}", counted(zones, "zone")),
            };
            writeln!(out, "further failures tolerated: {}{zones}", counted(nodes, "node"))?;
        }
        self.show_groups("UNAVAILABLE", |slot| slot.leader == 0 || slot.stalled, out)?;
        self.show_groups("REPLICAS UNKNOWN", |slot| slot.replicas.is_empty(), out)?;
        for Node { id, resilience, .. } in &self.nodes {
            if let Some(healing) = &resilience.healing {
                writeln!(out, "node {id}: {}", healing.message.escape_debug())?;
            }
        }
        for Node { id, .. } in self.nodes.iter().filter(|node| node.is_rebuilt()) {
            writeln!(out, "if node {id} will not return, run `jindou cluster remove {id}`")?;
        }
        for pause in self.paused.iter().filter_map(|name| Pause::from_name(name)) {
            writeln!(out, "PAUSED: {}", pause.advice())?;
        }
        self.show_warnings(out)?;
        match self.moving() {
            moving if moving.is_empty() => Ok(()),
            moving => writeln!(out, "moving: {}", format_slots(&moving)),
        }
    }

    fn has_zones(&self) -> bool {
        self.nodes.iter().any(|node| node.resilience.zone.is_some())
    }

    fn show_nodes(&self, out: &mut dyn Write) -> io::Result<()> {
        let header = ["NODE", "ADDRESS", "ZONE", "ONLINE", "STATUS", "SLOTS", "LEADS", "VERSION"];
        let mut rows = vec![header.map(str::to_owned)];
        let unknown_count = self.slots.iter().filter(|slot| slot.replicas.is_empty()).count();
        // Escape remote input so that it cannot inject terminal control sequences.
        let cell = |text: &str| if text.is_empty() { "-" } else { text }.escape_debug().to_string();
        for node in &self.nodes {
            let share = self.load_of(node.id);
            rows.push([
                node.id.to_string(),
                cell(&node.cluster_addr),
                cell(node.resilience.zone.as_deref().unwrap_or_default()),
                if node.online { "yes" } else { "no" }.to_owned(),
                node.status().to_owned(),
                match unknown_count {
                    count if count == self.slots.len() => "?".to_owned(),
                    // Only a node that did not respond can hold a slot of which nothing is known.
                    1.. if !node.online => format!("{}+", share.replicas),
                    _ => share.replicas.to_string(),
                },
                share.leads.to_string(),
                node.app_version.escape_debug().to_string(),
            ]);
        }
        let addr_width = rows.iter().map(|[_, addr, ..]| addr.len()).max().unwrap_or(0);
        let zone_width = rows.iter().map(|[_, _, zone, ..]| zone.len()).max().unwrap_or(0);
        for [id, addr, zone, online, status, slots, leads, version] in &rows {
            let zone =
                if self.has_zones() { format!("{zone:<zone_width$}  ") } else { String::new() };
            let line = format!(
                "{id:<4}  {addr:<addr_width$}  {zone}{online:<6}  {status:<7}  {slots:>5}  {leads:>5}  {version}"
            );
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }

    /// Lists the slots with a property, and the metadata group if it has it.
    fn show_groups(
        &self,
        title: &str,
        matches: impl Fn(&Slot) -> bool,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let slots: Vec<u16> =
            self.slots.iter().filter(|slot| matches(slot)).map(|slot| slot.id).collect();
        let names = [
            self.metadata.as_ref().is_some_and(matches).then(|| "the metadata group".to_owned()),
            (!slots.is_empty())
                .then(|| format!("{}: {}", counted(slots.len(), "slot"), list(&slots))),
        ];
        let names: Vec<String> = names.into_iter().flatten().collect();
        if names.is_empty() { Ok(()) } else { writeln!(out, "{title}: {}", names.join(" and ")) }
    }

    /// Risks that do not affect service now.
    fn show_warnings(&self, out: &mut dyn Write) -> io::Result<()> {
        for (hold, text) in [
            (
                UpgradeHold::Active,
                "upgrade held: rollback is possible, and features that need a new format are off",
            ),
            (
                UpgradeHold::TooLate,
                "WARNING: the upgrade hold was set too late: the previous release cannot read the data",
            ),
        ] {
            let nodes = self.nodes.iter().filter(|node| node.resilience.hold == Some(hold));
            let nodes: Vec<u64> = nodes.map(|node| node.id).collect();
            if !nodes.is_empty() {
                writeln!(out, "{text}; nodes with cluster.upgradeHold: {}", list(&nodes))?;
            }
        }
        for Node { id, resilience, .. } in &self.nodes {
            if resilience.awaited {
                writeln!(out, "the upgrade waits for offline node {id}: start or remove it")?;
            }
            if !resilience.differing.is_empty() {
                let names = resilience.differing.join(", ").escape_debug().to_string();
                writeln!(out, "WARNING: node {id} differs from other nodes in {names}")?;
            }
            for what in &resilience.volatile {
                writeln!(
                    out,
                    "WARNING: node {id} keeps its {} outside every volume or in memory, and loses that when the container is recreated",
                    what.escape_debug()
                )?;
            }
        }
        let unlabelled = self.nodes.iter().filter(|node| node.resilience.zone.is_none());
        let unlabelled = unlabelled.filter(|node| !node.is_rebuilt());
        let unlabelled: Vec<u64> = unlabelled.map(|node| node.id).collect();
        if self.has_zones() && !unlabelled.is_empty() {
            let nodes = list(&unlabelled);
            writeln!(
                out,
                "WARNING: rebalancing is paused until these nodes have cluster.zone: {nodes}"
            )?;
        }
        if self.relabelling {
            writeln!(out, "rebalancing is paused for 10 minutes after a zone has changed")?;
        }
        Ok(())
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first few IDs.
fn list(ids: &[impl ToString]) -> String {
    let more = (ids.len() > LISTED_MAX).then(|| "…".to_owned());
    ids.iter().take(LISTED_MAX).map(ToString::to_string).chain(more).collect::<Vec<_>>().join(", ")
}

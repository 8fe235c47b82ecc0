//! The response of GET /cluster/info, and the summaries derived from it.

use std::{
    fmt,
    io::{self, Write},
};

use jindou_api::Pause;
use serde::Deserialize;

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
    paused: Vec<String>,
}

/// The response of POST /cluster/recover.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Recovery {
    kept: Vec<u16>,
    doubtful: Vec<u16>,
    lost: Vec<u16>,
}

impl Recovery {
    /// Prints the outcome and the next steps.
    pub(super) fn show(&self, node: u16, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "node {node} is now a single-node cluster with {} recovered slots. Writes acknowledged just before the failure may be missing.",
            self.kept.iter().filter(|slot| **slot != u16::MAX).count()
        )?;
        if !self.doubtful.is_empty() {
            writeln!(
                out,
                "INCOMPLETE replicas, which may lack much data: {}",
                format_slots(&self.doubtful)
            )?;
        }
        if !self.lost.is_empty() {
            writeln!(out, "LOST, no local replica, now empty: {}", format_slots(&self.lost))?;
        }
        writeln!(
            out,
            "The other nodes can rejoin with empty data directories. A node that still has data belongs to the old cluster and is rejected."
        )
    }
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
    /// Whether nodes or slots are missing.
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() || self.slots.is_empty()
    }

    /// Describes the nodes that must return before writes can resume.
    pub(super) fn missing(&self) -> Option<&str> {
        self.missing.as_deref()
    }

    pub(super) fn slot_ids(&self) -> impl Iterator<Item = u16> {
        self.slots.iter().map(|slot| slot.id)
    }

    /// Whether every node holds every slot.
    pub(super) fn is_fully_replicated(&self) -> bool {
        self.nodes.len() <= self.slot_replica_count
    }

    /// Whether the members that are not known to have diverged are a majority.
    pub(super) fn could_have_quorum(&self) -> bool {
        2 * self.diverged.len() < self.nodes.len()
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
        let is_paused = self.paused.iter().any(|name| name == Pause::Clients.name());
        self.describe("unavailable", |slot| slot.leader == 0 || slot.stalled)
            .or_else(|| is_paused.then(|| Pause::Clients.advice().to_owned()))
    }

    /// Names a node that is at its disk reserve.
    pub(super) fn low_disk(&self) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.disk_low)?;
        Some(format!("node {} has reached its disk reserve", node.id))
    }

    /// Why the cluster does not have its full redundancy.
    pub(super) fn restart_blocker(&self) -> Option<String> {
        if !self.diverged.is_empty() {
            return Some(format!("history fork: nodes {:?} have diverged", self.diverged));
        }
        let offline = self.nodes.iter().find(|node| !node.online);
        offline
            .map(|node| format!("node {} is offline", node.id))
            .or_else(|| self.low_disk())
            .or_else(|| self.unavailable())
            .or_else(|| {
                self.describe("under-replicated", |slot| {
                    self.live_replicas(slot).count() < self.target_replicas()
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

    /// Writes a table of nodes and a summary of slots.
    pub(super) fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut rows = vec![
            ["NODE", "ADDRESS", "ONLINE", "STATUS", "SLOTS", "LEADS", "VERSION"].map(str::to_owned),
        ];
        // Only leaders report replicas.
        let is_unknown = !self.slots.is_empty() && self.without_leader().len() == self.slots.len();
        for node in &self.nodes {
            let share = self.load_of(node.id);
            let addr = if node.cluster_addr.is_empty() { "-" } else { &node.cluster_addr };
            rows.push([
                node.id.to_string(),
                // Escape remote input so that it cannot inject terminal control sequences.
                addr.escape_debug().to_string(),
                if node.online { "yes" } else { "no" }.to_owned(),
                node.status().to_owned(),
                if is_unknown { "?".to_owned() } else { share.replicas.to_string() },
                share.leads.to_string(),
                node.app_version.escape_debug().to_string(),
            ]);
        }
        let addr_width = rows.iter().map(|[_, addr, ..]| addr.len()).max().unwrap_or(0);
        for [id, addr, online, status, slots, leads, version] in &rows {
            let line = format!(
                "{id:<4}  {addr:<addr_width$}  {online:<6}  {status:<7}  {slots:>5}  {leads:>5}  {version}"
            );
            writeln!(out, "{}", line.trim_end())?;
        }
        let without = self.without_leader();
        let led = self.slots.len().saturating_sub(without.len());
        writeln!(
            out,
            "\n{} slots: {led} have a leader, {} under-replicated (fewer than {} live replicas), {} moving",
            self.slots.len(),
            self.under_replicated(),
            self.target_replicas(),
            self.moving().len(),
        )?;
        for pause in self.paused.iter().filter_map(|name| Pause::from_name(name)) {
            writeln!(out, "PAUSED: {}", pause.advice())?;
        }
        match self.moving() {
            moving if moving.is_empty() => Ok(()),
            moving => writeln!(out, "moving: {}", format_slots(&moving)),
        }
    }
}

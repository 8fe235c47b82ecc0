//! Decides whether this node should receive traffic (docs/operate/health.md).
//!
//! In each round, the first shard sends a read to every Raft group along the routes that client
//! requests take, and compares the number of groups that respond with its peers' numbers.

mod flapping;
mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use futures::future::{join, join_all};
use jindou_core::{
    effect::ProbeResult,
    model::id::{Name, NodeId, RaftGroupId, ShardAddr, ShardId},
    request::{Failure, Reply, Request, Target},
};
use openraft::AsyncRuntime;

pub(super) use self::flapping::LinkOutages;
pub use self::verdict::{Conditions, Fault, LatestRound, Verdict};
use super::{Client, ClusterView};
use crate::{METADATA_GROUP, Runtime};

/// Between rounds: while all groups respond, while one does not, and at least during startup.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(2);
const UNHEALTHY_INTERVAL_MS: u64 = 250;
const STARTUP_INTERVAL_MS: u64 = 5;
/// During startup, the interval is this fraction of the time that has passed.
const STARTUP_DIVISOR: u64 = 16;
/// How long a group may fail to respond. An election takes less.
const GRACE_MS: u64 = 3_000;
/// How long a difference must last. Nodes notice an outage of a group up to a round apart, and
/// elect the leaders of different groups at different times.
const SETTLE_MS: u64 = 5_000;
/// The prefix of the uids and metadata keys that probes read. They need not exist.
const PROBE_PREFIX: &str = "health-probe-";

/// Whether a node should receive traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It has only just begun to serve some groups and may gain the others.
    Starting,
    /// It keeps losing its links.
    Flapping,
    /// It can use no group that has slots.
    ServesNothing,
    /// A peer can use more groups.
    Outranked {
        by: NodeId,
    },
    Ready,
}

/// The result of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    pub readiness: Readiness,
    /// The groups that this node has been unable to use for longer than an election takes.
    pub unavailable: BTreeSet<RaftGroupId>,
}

impl Availability {
    /// The state before the first round.
    pub fn at_startup(group_count: u16) -> Self {
        Self { readiness: Readiness::ServesNothing, unavailable: all_groups(group_count).collect() }
    }
}

/// The readiness at one instant of a node that cannot use the groups `unavailable`. `peers` has the
/// number of groups that each reachable peer offers.
///
/// Numbers are totally ordered, so the best node that serves anything is ready in every partition.
pub fn readiness(
    group_count: u16,
    unavailable: &BTreeSet<RaftGroupId>,
    peers: &BTreeMap<NodeId, u32>,
) -> Readiness {
    let Some(own) = offer(group_count, unavailable) else { return Readiness::ServesNothing };
    match peers.iter().max_by_key(|(_, served)| **served) {
        Some((peer, served)) if *served > own => Readiness::Outranked { by: *peer },
        _ => Readiness::Ready,
    }
}

/// The number of groups that a node serves; `None` if none of them has slots.
fn offer(group_count: u16, unavailable: &BTreeSet<RaftGroupId>) -> Option<u32> {
    let is_served = |raft_group: &RaftGroupId| !unavailable.contains(raft_group);
    let data = (0..group_count).map(|id| u32::from(is_served(&RaftGroupId(id)))).sum::<u32>();
    (data > 0).then_some(data + u32::from(is_served(&METADATA_GROUP)))
}

fn all_groups(group_count: u16) -> impl Iterator<Item = RaftGroupId> {
    (0..group_count).map(RaftGroupId).chain([METADATA_GROUP])
}

/// The number of groups that this node reports to its peers; `None` while it takes no traffic for
/// reasons of its own, so that they do not defer to it.
#[derive(Debug, Default)]
pub(super) struct SharedOffer(Mutex<Option<u32>>);

impl SharedOffer {
    fn get(&self) -> Option<u32> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, offer: Option<u32>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = offer;
    }
}

/// The peers that have restarted since the last round.
#[derive(Debug, Default)]
pub(super) struct Restarts(Mutex<BTreeSet<NodeId>>);

impl Restarts {
    pub(super) fn record(&self, peer: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(peer);
    }

    fn take(&self) -> BTreeSet<NodeId> {
        mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// What this node offers now. If all nodes' links flap, none offers anything, so only a node that
/// serves nothing defers.
pub(super) fn current_offer(client: &Client) -> Option<u32> {
    client.shared().offer.get().filter(|_| !is_flapping(client))
}

fn is_flapping(client: &Client) -> bool {
    client.shared().link_outages.is_flapping(&client.host().peers(), client.host().now().mono_ms)
}

/// What a round observed. Times are `Now::mono_ms`.
#[derive(Default)]
struct Round {
    start_ms: u64,
    end_ms: u64,
    failed: BTreeSet<RaftGroupId>,
    peers: BTreeMap<NodeId, u32>,
    restarted: BTreeSet<NodeId>,
    is_flapping: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    /// After a start or a total outage: the fewest groups that have failed in a round, and when.
    Starting { failed_count: usize, since_ms: u64 },
    /// Since when [`readiness`] has been negative, if it is.
    Serving { unready_ms: Option<u64> },
}

impl Phase {
    const STARTING: Self = Self::Starting { failed_count: usize::MAX, since_ms: 0 };
}

/// Filters out the results of [`readiness`] that do not last.
struct Tracker {
    group_count: u16,
    /// The groups that failed in the last round, and from when each counts as unavailable.
    failing: BTreeMap<RaftGroupId, u64>,
    phase: Phase,
    /// The end of the last round in which a group failed.
    failed_ms: Option<u64>,
    /// The peers that have restarted, and the start of the first round with their offer, if any.
    returned_ms: BTreeMap<NodeId, Option<u64>>,
}

impl Tracker {
    fn new(group_count: u16) -> Self {
        let failing = all_groups(group_count).map(|raft_group| (raft_group, 0)).collect();
        let returned_ms = BTreeMap::new();
        Self { group_count, failing, phase: Phase::STARTING, failed_ms: None, returned_ms }
    }

    fn record(&mut self, round: &Round) -> Availability {
        self.failing.retain(|raft_group, _| round.failed.contains(raft_group));
        for raft_group in &round.failed {
            self.failing.entry(*raft_group).or_insert(round.start_ms + GRACE_MS);
            self.failed_ms = Some(round.end_ms);
        }
        self.returned_ms.extend(round.restarted.iter().map(|peer| (*peer, None)));
        for (peer, returned_ms) in &mut self.returned_ms {
            // The offer may be that of the previous process.
            if round.peers.contains_key(peer) && !round.restarted.contains(peer) {
                returned_ms.get_or_insert(round.start_ms);
            }
        }
        let overdue = self.failing.iter().filter(|(_, due_ms)| **due_ms <= round.end_ms);
        let unavailable = overdue.map(|(raft_group, _)| *raft_group).collect();
        // Overload can reset the links of a node that still serves every group.
        let defers = round.is_flapping
            && self.failed_ms.is_some_and(|at_ms| round.end_ms < at_ms + flapping::REPEAT_MS)
            && offer(self.group_count, &round.failed)
                .is_none_or(|own| round.peers.values().any(|other| *other >= own));
        let readiness = if offer(self.group_count, &unavailable).is_none() {
            self.phase = Phase::STARTING;
            Readiness::ServesNothing
        } else if defers {
            self.phase = Phase::STARTING;
            Readiness::Flapping
        } else {
            self.settle(round)
        };
        Availability { readiness, unavailable }
    }

    fn settle(&mut self, round: &Round) -> Readiness {
        let current = readiness(self.group_count, &round.failed, &round.peers);
        let has_lasted = |since_ms: u64| round.end_ms >= since_ms + SETTLE_MS;
        match (self.phase, current) {
            (Phase::Starting { failed_count, .. }, _)
                if (1..failed_count).contains(&round.failed.len()) =>
            {
                let (failed_count, since_ms) = (round.failed.len(), round.end_ms);
                self.phase = Phase::Starting { failed_count, since_ms };
                Readiness::Starting
            }
            (Phase::Starting { since_ms, .. }, Readiness::Ready)
                if !round.failed.is_empty() && !has_lasted(since_ms) =>
            {
                Readiness::Starting
            }
            (_, Readiness::Ready) => {
                self.phase = Phase::Serving { unready_ms: None };
                Readiness::Ready
            }
            (Phase::Starting { .. }, _) => current,
            (Phase::Serving { unready_ms }, _) => {
                let since_ms = unready_ms.unwrap_or(round.start_ms);
                self.phase = Phase::Serving { unready_ms: Some(since_ms) };
                if !has_lasted(since_ms) {
                    return Readiness::Ready;
                }
                // Under overload, different groups fail in each round, and removing nodes would add to the others' load.
                let lasting =
                    self.failing.iter().filter(|(_, due)| has_lasted(due.saturating_sub(GRACE_MS)));
                let lasting = lasting.map(|(raft_group, _)| *raft_group).collect();
                // While peers crash in turn, each round may find a group without its leader, and
                // a peer that has only just used it. That peer has not served more for long.
                let mut peers = round.peers.clone();
                peers.retain(|peer, _| {
                    self.returned_ms.get(peer).is_none_or(|at_ms| at_ms.is_some_and(has_lasted))
                });
                readiness(self.group_count, &lasting, &peers)
            }
        }
    }
}

/// Runs on the first shard for the lifetime of the node.
pub(super) async fn run(
    client: &Client,
    is_withdrawn: &dyn Fn() -> bool,
    report: &dyn Fn(&Availability),
) {
    let (own, group_count) = (client.settings().node, client.settings().group_count);
    let (uids, mut tracker) = (probe_uids(group_count), Tracker::new(group_count));
    let first_ms = client.host().now().mono_ms;
    let mut known_to_shards = ProbeResult::default();
    loop {
        let start_ms = client.host().now().mono_ms;
        let (replies, observed) = join(probe_all(client, &uids), client.observe_cluster()).await;
        let is_loaded = client.shared().is_loaded();
        let failed = all_groups(group_count)
            .zip(replies)
            .filter(|(raft_group, reply)| !is_loaded || !is_served(reply, *raft_group, &observed))
            .map(|(raft_group, _)| raft_group)
            .collect();
        let peers = observed.nodes.iter().filter(|(node, _)| **node != own);
        let peers = peers.filter_map(|(node, report)| Some((*node, report.served?))).collect();
        let end_ms = client.host().now().mono_ms;
        let (restarted, is_flapping) = (client.shared().restarts.take(), is_flapping(client));
        let round = Round { start_ms, end_ms, failed, peers, restarted, is_flapping };
        let availability = tracker.record(&round);
        let (healed, members) = client.metadata().read(|all| {
            all.nodes.keys().filter(|node| **node != own).partition(|node| all.is_vacated(**node))
        });
        let unavailable = availability.unavailable.iter().copied().collect();
        let result = ProbeResult { unavailable, members, healed };
        if result != known_to_shards {
            client.host().set_probe_result(&result);
            known_to_shards = result;
        }
        report(&availability);
        let is_offered = matches!(tracker.phase, Phase::Serving { .. }) && !is_withdrawn();
        client.shared().offer.set(offer(group_count, &round.failed).filter(|_| is_offered));
        if round.failed.is_empty() {
            client.sleep_aligned(HEALTHY_INTERVAL).await;
        } else {
            let delay_ms = round.end_ms.saturating_sub(first_ms) / STARTUP_DIVISOR;
            let delay_ms = delay_ms.clamp(STARTUP_INTERVAL_MS, UNHEALTHY_INTERVAL_MS);
            Runtime::sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

/// A uid in each group that has slots.
fn probe_uids(group_count: u16) -> Vec<Name> {
    let mut uids = BTreeMap::new();
    for uid in (0u32..).map(|number| format!("{PROBE_PREFIX}{number}")) {
        if uids.len() >= usize::from(group_count) {
            break;
        }
        uids.entry(RaftGroupId::of(&uid, group_count)).or_insert_with(|| Name::from(&*uid));
    }
    uids.into_values().collect()
}

/// The reply of each group, the metadata group last. The reads need a lease, but no disk.
async fn probe_all(client: &Client, uids: &[Name]) -> Vec<Reply> {
    let leaders = match client.request(Target::Shard(ShardId(0)), Request::Leaders).await {
        Reply::Leaders(leaders) => leaders,
        failure => return vec![failure; uids.len() + 1],
    };
    let reads = uids.iter().map(|uid| Request::Online { uids: vec![uid.clone()] });
    let reads = reads.chain([Request::ReadClusterKeys { prefix: PROBE_PREFIX.to_owned() }]);
    let leaders = leaders.into_iter().chain(std::iter::repeat(None));
    join_all(reads.zip(leaders).map(|(read, leader)| probe(client, leader, read))).await
}

/// Addresses the shard, because a request to the group would be retried and delay a shutdown.
async fn probe(client: &Client, leader: Option<ShardAddr>, read: Request) -> Reply {
    let Some(ShardAddr { node, shard }) = leader else { return Reply::Failed(Failure::NoLeader) };
    let reply = client.request(Target::Node(node, shard), read);
    let reply = Runtime::timeout(Duration::from_millis(GRACE_MS), reply).await;
    reply.unwrap_or(Reply::Failed(Failure::Timeout))
}

fn is_served(reply: &Reply, raft_group: RaftGroupId, observed: &ClusterView) -> bool {
    let is_stalled = observed.leader_reports.get(&raft_group).map(|report| report.stalled);
    match reply {
        // A full queue says nothing about the group, and overload must not remove nodes from service.
        Reply::Failed(Failure::Busy) => is_stalled == Some(false),
        Reply::Failed(_) => false,
        _ => is_stalled != Some(true),
    }
}

#[cfg(test)]
mod tests;

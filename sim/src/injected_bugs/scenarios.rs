//! The directed scenario of each injected bug: the cluster, workload and faults that expose it on most seeds.

use std::{rc::Rc, time::Duration};

use futures::FutureExt as _;
use jindou_core::model::id::{NodeId, RaftGroupId};

use super::InjectedBug;
use crate::{
    Case, Outcome, TraceLevel,
    faults::FaultScenario,
    history::{Kind, Violation},
    run_script,
    runner::{
        case::Topology,
        script::{Controller, RAFT_GROUP, Script, ScriptResult},
    },
    runtime::Executor,
    workload::WorkloadFeature,
};

/// A case with an injected bug, and the script that exposes it.
pub struct Scenario {
    pub case: Case,
    /// The rule that the bug violates.
    pub rule: &'static str,
    /// A part of the violation's text.
    text: &'static str,
    script: Box<Script<'static>>,
}

impl Scenario {
    fn new<F>(case: Case, rule: &'static str, script: impl Fn(Controller) -> F + 'static) -> Self
    where
        F: Future<Output = ScriptResult> + 'static,
    {
        Self { case, rule, text: "", script: Box::new(move |c| script(c).boxed_local()) }
    }

    /// A scenario in which the workload alone exposes the bug within this time.
    fn without_faults(case: Case, rule: &'static str, seconds: u64) -> Self {
        Self::new(case, rule, move |c| async move {
            c.wait(seconds * 1_000).await;
            Ok(())
        })
    }

    /// Narrows a rule that any defect can violate.
    fn with_text(self, text: &'static str) -> Self {
        Self { text, ..self }
    }

    pub fn is_expected(&self, violation: &Violation) -> bool {
        violation.rule == self.rule && violation.text.contains(self.text)
    }

    pub fn run(&self, detail: TraceLevel) -> Outcome {
        run_script(&self.case, &self.script, detail)
    }
}

impl InjectedBug {
    pub fn scenario(self, seed: u64) -> Scenario {
        use WorkloadFeature::{
            Bursts, Changes, ClientApi, Erasure, Hook, Large, ReadMarks, ReusedMsgNo, Rooms,
            Streams, Webhooks,
        };
        let nodes = |count| Case { injected_bug: Some(self), ..Case::minimal(seed, count) };
        let with = |count, feature| Case { features: vec![feature], ..nodes(count) };
        let outage = |count, raft_group_count, fault, rule| {
            let topology = Topology {
                zone_count: 3,
                is_labelled: fault == FaultScenario::ZoneLoss,
                replica_count: Some(3),
                heal_after: Some(Duration::from_secs(6)),
            };
            let (faults, probes_health) = (vec![fault], rule == "G20");
            let case = Case { raft_group_count, topology, faults, probes_health, ..nodes(count) };
            Scenario::without_faults(case, rule, 1)
        };
        match self {
            Self::AckBeforeFsync => Scenario::new(nodes(1), "G1", crash_during_fsync),
            Self::FsyncIgnored => Scenario::new(nodes(1), "G1", crash_after_failed_fsync),
            Self::PurgeTooEarly => Scenario::new(nodes(1), "panic", crash_after_purge)
                .with_text("the log is purged up to"),
            Self::VoteNotSaved => Scenario::new(nodes(3), "G15", restart_beside_deposed_leader),
            Self::NoDedupe | Self::DedupeEvictsByCount | Self::DedupeLost => {
                Scenario::new(nodes(3), "G4", restart_with_lost_acks)
            }
            Self::DedupeAfterRewrite => Scenario::new(with(3, Hook), "G4", restart_with_lost_acks),
            Self::AppliedTwice => Scenario::new(nodes(1), "G4", restart_all),
            Self::ReplacementLost => Scenario::new(with(1, Changes), "G7", restart_all),
            Self::RetransmissionNotRevalidated => {
                Scenario::new(with(3, Changes), "removal", lead_without_clients)
                    .with_text("Retransmission")
            }
            Self::OfflineEventNotRevalidated => {
                let case = Case { features: vec![Changes, Webhooks], ..nodes(3) };
                Scenario::new(case, "removal", lead_without_clients).with_text("OfflineEvent")
            }
            Self::ReaderFloorIgnored => {
                Scenario::without_faults(with(1, Erasure), "erasure", 1).with_text("DirectChat")
            }
            Self::AllowEntryKept => {
                Scenario::without_faults(with(1, Erasure), "erasure", 1).with_text("AllowEntry")
            }
            Self::OutsiderAdmitted => {
                Scenario::without_faults(with(1, ReadMarks), "G9", 5).with_text("outsider")
            }
            Self::AccessNotChecked => {
                Scenario::without_faults(with(1, ClientApi), "G9", 1).with_text("after a removal")
            }
            Self::OutboxLost => {
                Scenario::new(Case { raft_group_count: 3, ..nodes(3) }, "G16", crash_with_outbox)
            }
            Self::SnapshotLosesRow => Scenario::new(nodes(3), "G16", catch_up_by_snapshot),
            Self::EntriesSwapped => Scenario::new(nodes(3), "G16", catch_up_by_log),
            Self::StaleReads => Scenario::new(nodes(3), "G7", isolate_leader),
            Self::PromiseBroken => Scenario::new(nodes(3), "G7", isolate_leaders_repeatedly),
            Self::SilenceNoticedLate => {
                Scenario::new(nodes(3), "G13", silence_leader).with_text("p99")
            }
            Self::SendNotRedirected => {
                let case = Case { raft_group_count: 8, client_count_max: 4, ..nodes(3) };
                Scenario::new(case, "G14", join_and_rebalance).with_text("sends failed")
            }
            Self::PacketsReversed => {
                Scenario::new(nodes(1), "G6", lose_pipelined_sends).with_text("retried")
            }
            Self::RecountDelayed => {
                Scenario::without_faults(with(3, Rooms), "G11", 18).with_text("wrong since")
            }
            Self::PresenceNotAnnounced => Scenario::new(nodes(3), "G8", lead_without_clients),
            Self::DeliveryFlagLost => Scenario::new(nodes(3), "G8", crash_with_undelivered),
            Self::TransferIgnoresGap => Scenario::new(nodes(3), "G13", transfer_to_restarted)
                .with_text("lost its connection"),
            Self::OtherDevicesSkipped => {
                Scenario::without_faults(Case { raft_group_count: 3, ..nodes(3) }, "G8", 2)
                    .with_text("pushed to w")
            }
            Self::LinkReorders => Scenario::new(nodes(3), "G8", slow_network),
            Self::WipedNodeVotes => {
                Scenario::new(nodes(3), "G1", |c| lose_disk_beside_laggard(c, false))
            }
            Self::RollbackUndetected => {
                Scenario::new(nodes(3), "G1", |c| lose_disk_beside_laggard(c, true))
            }
            Self::ForeignLinks => Scenario::new(nodes(3), "G15", start_on_foreign_disk),
            Self::BootstrapWithoutPeers => Scenario::new(nodes(3), "G2", start_wiped_node_alone),
            Self::AddressNotAnnounced => Scenario::new(nodes(3), "liveness", move_all),
            Self::FormatTooEarly => {
                let case = Case { faults: vec![FaultScenario::Upgrade], ..nodes(3) };
                Scenario::without_faults(case, "panic", 0).with_text("a release that reads format")
            }
            Self::HoldIgnored => {
                let faults = vec![FaultScenario::Upgrade, FaultScenario::LiftHold];
                Scenario::without_faults(Case { faults, ..nodes(3) }, "panic", 0)
                    .with_text("during an upgrade hold")
            }
            Self::DirectoryNotRaised => {
                let case = Case { faults: vec![FaultScenario::LiftHold], ..nodes(1) };
                Scenario::without_faults(case, "panic", 0).with_text("a release that reads format")
            }
            Self::StatusLost => Scenario::new(with(1, Webhooks), "webhook", crash_with_visitor),
            Self::OwnClockTrusted => {
                Scenario::new(with(3, Changes), "retention", jump_leader_clock)
            }
            Self::ZoneIgnored => outage(4, 2, FaultScenario::ZoneLoss, "zones"),
            Self::DeadNodeKept => outage(4, 2, FaultScenario::NodeLoss, "healing"),
            Self::HealthNeedsAllGroups => {
                outage(6, 6, FaultScenario::QuorumLoss, "G20").with_text("no node was ready")
            }
            Self::RecoveryUsesOneNode => outage(5, 5, FaultScenario::ForcedRecovery, "G1")
                .with_text("a surviving replica held it"),
            Self::SeqsNotSkipped => {
                outage(3, 1, FaultScenario::ForcedRecovery, "G2").with_text("reuses seq")
            }
            // The checker excuses these two near any fault.
            Self::LogoutIncomplete => Scenario::without_faults(with(1, Webhooks), "logout", 20),
            Self::UnackedNotReported => Scenario::without_faults(with(1, Webhooks), "webhook", 12),
            Self::ListsByUpdateTime => Scenario::without_faults(nodes(1), "list", 3),
            Self::ReadSeqIgnored | Self::DeletionIgnored => Scenario::without_faults(
                Case { client_count_max: 3, ..with(1, ReadMarks) },
                "G10",
                20,
            ),
            Self::DedupeIgnoresPayload => Scenario::without_faults(with(3, ReusedMsgNo), "G1", 2),
            Self::OversizedPayloadAccepted => Scenario::without_faults(with(1, Large), "G8", 6),
            Self::DeltaDeduplicated | Self::CloseDeduplicated | Self::SnapshotIgnored => {
                Scenario::without_faults(with(1, Streams), "stream", 10)
            }
            // Timeouts repair a dropped envelope, so it costs only latency, which bursts check.
            Self::LinkDrops | Self::RetransmissionLoop => {
                let case = Case { raft_group_count: 3, client_count_max: 3, ..with(3, Bursts) };
                Scenario::without_faults(case, "recovery", 0)
            }
        }
    }
}

/// Enough for clients to log in and for every writer to send several messages.
const TRAFFIC_MS: u64 = 1_000;
/// Enough for the log to outgrow the entries that a purge keeps, and for a sync of the state store.
const PURGE_MS: u64 = 10_000;
/// Enough for an election and for clients to fail over.
const FAILOVER_MS: u64 = 4_000;

async fn crash_during_fsync(c: Controller) -> ScriptResult {
    let [node] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.slow_disk(node, 1_000);
    c.wait(400).await;
    c.crash_unsynced(node);
    c.heal(outage).await
}

/// The writers then retry a full window at once.
async fn lose_pipelined_sends(c: Controller) -> ScriptResult {
    let [node] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.slow_disk(node, 2_000);
    c.wait(1_500).await;
    c.crash_unsynced(node);
    c.heal(outage).await
}

/// The leader's host freezes or vanishes.
async fn silence_leader(c: Controller) -> ScriptResult {
    c.wait(TRAFFIC_MS).await;
    let [leader, _, _] = c.roles().await?;
    let kind = *c.rng("silence").pick(&[Kind::Pause, Kind::Vanish]);
    let fault = c.begin_fault(kind, leader);
    if kind == Kind::Pause {
        let process = c.cluster.process(leader).expect("node is running").process;
        Executor::current().pause(process);
        c.wait(2 * FAILOVER_MS).await;
        Executor::current().resume(process);
    } else {
        c.cluster.kill(leader, false);
        c.wait(2 * FAILOVER_MS).await;
    }
    c.heal(fault).await
}

/// Slow disks prolong each leader transfer, so that sends meet it.
async fn join_and_rebalance(c: Controller) -> ScriptResult {
    c.wait(TRAFFIC_MS).await;
    let new = c.cluster.add_node(NodeId(1));
    let fault = c.begin_fault(Kind::Join, new);
    c.cluster.nodes().into_iter().for_each(|node| c.slow_disk(node, 40));
    c.cluster.launch(new);
    let is_balanced = || {
        let groups = (0..c.cluster.raft_group_count()).map(RaftGroupId);
        let held = Vec::from_iter(groups.filter_map(|group| c.status(new, group)));
        held.iter().filter(|status| status.voters.contains(&new)).count() >= 6
            && held.iter().filter(|status| status.leading).count() >= 2
    };
    c.until("the new node has a quarter of the replicas and leaders", is_balanced).await?;
    c.heal(fault).await
}

async fn crash_after_failed_fsync(c: Controller) -> ScriptResult {
    let [node] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.cluster.disk(node).fail();
    c.wait(400).await;
    c.crash_unsynced(node);
    c.heal(outage).await
}

async fn crash_after_purge(c: Controller) -> ScriptResult {
    let [node] = c.roles().await?;
    c.wait(PURGE_MS).await;
    let outage = c.begin_outage();
    c.crash_unsynced(node);
    c.heal(outage).await
}

/// A follower votes for a new leader and restarts before that leader's first entry arrives. Then it reaches only the
/// old leader, and finally only the new one.
async fn restart_beside_deposed_leader(c: Controller) -> ScriptResult {
    let [old, a, b] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.isolate(old);
    c.delay(a, b, 20);
    c.delay(b, a, 20);
    let has_won = |node| c.status(node, RAFT_GROUP).is_some_and(|of| of.leader == Some(node));
    let elected = || [(a, b), (b, a)].into_iter().find(|(node, _)| has_won(*node));
    let (new, voter) = c.find("a follower is elected", elected).await?;
    c.crash_unsynced(voter);
    c.cluster.fabric.heal();
    c.isolate(new);
    c.cluster.launch(voter);
    c.wait(FAILOVER_MS).await;
    c.cluster.kill(old, true);
    c.crash_unsynced(voter);
    c.cluster.fabric.heal();
    c.cluster.launch(voter);
    c.wait(FAILOVER_MS).await;
    c.heal(outage).await
}

/// Messages are stored but not acknowledged. Their writer retries after all nodes have restarted.
async fn restart_with_lost_acks(c: Controller) -> ScriptResult {
    let [leader, follower, _] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.cut(leader, follower);
    c.wait(500).await;
    c.cluster.nodes().into_iter().for_each(|node| c.crash_synced(node));
    c.heal(outage).await
}

async fn restart_all(c: Controller) -> ScriptResult {
    c.wait(3 * TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.cluster.nodes().into_iter().for_each(|node| c.crash_synced(node));
    c.heal(outage).await
}

/// Both replicas that have the undelivered messages crash, and one of them leads next.
async fn crash_with_undelivered(c: Controller) -> ScriptResult {
    let [leader, a, b] = c.roles().await?;
    c.wait(3 * TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.cut(leader, a);
    c.wait(400).await;
    c.crash_synced(b);
    c.crash_synced(leader);
    c.heal(outage).await
}

/// Late receipts keep messages undelivered while a follower restarts and is asked to lead.
async fn transfer_to_restarted(c: Controller) -> ScriptResult {
    let [leader, a, b] = c.roles().await?;
    // In steps, because a long silence would break the link.
    for ms in [300, 600, 900] {
        c.delay(a, leader, ms);
        c.wait(TRAFFIC_MS).await;
    }
    let restart = c.begin_fault(Kind::Stop, b);
    c.crash_synced(b);
    c.cluster.launch(b);
    let transfer = async {
        while c.transfer(leader, b).await.is_err() {
            c.wait(20).await;
        }
    };
    c.within("the transfer succeeds", transfer).await?;
    c.heal(restart).await
}

/// All sessions are on other nodes than the new leader.
async fn lead_without_clients(c: Controller) -> ScriptResult {
    let [leader, _, _] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.transfer(leader, NodeId(3)).await.expect("a healthy cluster transfers leadership");
    c.wait(3 * TRAFFIC_MS).await;
    c.heal(outage).await
}

/// Slow disks keep outbox rows pending until the crash.
async fn crash_with_outbox(c: Controller) -> ScriptResult {
    let (nodes, outage) = (c.cluster.nodes(), c.begin_outage());
    nodes.iter().for_each(|node| c.slow_disk(*node, 50));
    let is_pending = |node: &NodeId| c.cluster.disk(*node).has_outbox_rows();
    let pending = || nodes.iter().copied().find(is_pending);
    c.crash_synced(c.find("a replica has outbox rows", pending).await?);
    c.heal(outage).await
}

async fn catch_up_by_log(c: Controller) -> ScriptResult {
    stop_follower(c, 2 * TRAFFIC_MS).await
}

async fn catch_up_by_snapshot(c: Controller) -> ScriptResult {
    stop_follower(c, PURGE_MS).await
}

async fn stop_follower(c: Controller, ms: u64) -> ScriptResult {
    let [_, _, follower] = c.roles().await?;
    let outage = c.begin_outage();
    c.cluster.kill(follower, true);
    c.wait(ms).await;
    c.heal(outage).await
}

/// The backend keeps reading from the old leader while a new one acknowledges messages.
async fn isolate_leader(c: Controller) -> ScriptResult {
    c.wait(TRAFFIC_MS).await;
    let [leader, _, _] = c.roles().await?;
    let outage = c.begin_outage();
    c.isolate(leader);
    c.wait(FAILOVER_MS + TRAFFIC_MS).await;
    c.heal(outage).await
}

/// Two leases overlap only briefly, so about one isolation in twelve meets a read.
async fn isolate_leaders_repeatedly(c: Controller) -> ScriptResult {
    for _ in 0..12 {
        isolate_leader(c.clone()).await?;
    }
    Ok(())
}

/// With latency, several envelopes are in flight on a link.
async fn slow_network(c: Controller) -> ScriptResult {
    let [leader, a, b] = c.roles().await?;
    let outage = c.begin_outage();
    for follower in [a, b] {
        c.delay(leader, follower, 150);
        c.delay(follower, leader, 150);
    }
    c.wait(10 * TRAFFIC_MS).await;
    c.heal(outage).await
}

/// Two nodes commit messages. One loses them with its disk, and forms a majority with the node that never had them.
async fn lose_disk_beside_laggard(c: Controller, has_copy: bool) -> ScriptResult {
    let [leader, lost, laggard] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    let copy = Rc::new(c.cluster.disk(lost).copy(c.rng("copy")));
    if has_copy {
        // The laggard must witness a later disk position, which it persists once per second.
        c.wait(2_500).await;
    }
    c.cluster.kill(laggard, true);
    c.wait(TRAFFIC_MS).await;
    c.cluster.kill(leader, true);
    c.cluster.kill(lost, true);
    if has_copy {
        c.cluster.change_disk(lost, copy);
    } else {
        c.cluster.wipe(lost);
    }
    c.cluster.launch(lost);
    c.cluster.launch(laggard);
    c.wait(FAILOVER_MS).await;
    c.heal(outage).await
}

/// The leader has a higher term than the other cluster, so its appends would overwrite that cluster's log.
async fn start_on_foreign_disk(c: Controller) -> ScriptResult {
    let [leader, other, node] = c.roles().await?;
    let outage = c.begin_outage();
    for (from, to) in [(leader, other), (other, leader)].repeat(2) {
        c.transfer(from, to).await.expect("a healthy cluster transfers leadership");
        c.leader_among(&[to]).await?;
    }
    c.cluster.kill(node, true);
    let foreign = c.cluster.foreign_disk(node, c.rng("foreign")).await;
    let own = c.cluster.change_disk(node, foreign);
    let process = c.cluster.launch_hidden(node);
    c.wait(FAILOVER_MS).await;
    let status = process.threads.iter().find_map(|thread| thread.groups.status(RAFT_GROUP));
    c.cluster.kill_hidden(&process);
    if status.is_none_or(|status| status.leader != Some(node)) {
        let text = format!("node {} follows a leader of another cluster", node.0);
        return Err(Violation { rule: "G15", text });
    }
    c.cluster.change_disk(node, own);
    c.heal(outage).await
}

async fn start_wiped_node_alone(c: Controller) -> ScriptResult {
    let [_, _, node] = c.roles().await?;
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    c.cluster.nodes().into_iter().for_each(|node| c.cluster.kill(node, true));
    c.cluster.wipe(node);
    c.cluster.launch(node);
    c.wait(FAILOVER_MS).await;
    c.heal(outage).await
}

/// The stored addresses of all nodes are outdated.
async fn move_all(c: Controller) -> ScriptResult {
    c.wait(TRAFFIC_MS).await;
    let outage = c.begin_outage();
    for node in c.cluster.nodes() {
        c.crash_synced(node);
        c.cluster.change_address(node);
    }
    c.cluster.configure();
    c.heal(outage).await
}

/// The visitor does not return after its node has crashed, so only the stored status can report it offline.
async fn crash_with_visitor(c: Controller) -> ScriptResult {
    let [node] = c.roles().await?;
    c.wait(500).await;
    let outage = c.begin_outage();
    c.crash_synced(node);
    c.heal(outage).await
}

async fn jump_leader_clock(c: Controller) -> ScriptResult {
    let [leader, _, _] = c.roles().await?;
    c.wait(5 * TRAFFIC_MS).await;
    c.jump_clock(leader, 3_600_000);
    c.wait(3 * TRAFFIC_MS).await;
    Ok(())
}

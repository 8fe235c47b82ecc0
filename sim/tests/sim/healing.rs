//! Automatic healing on four nodes with three replicas, and the return of the dead node.

use std::time::Duration;

use futures::FutureExt as _;
use jindou_cluster::{GroupStatus, METADATA_GROUP, control::metadata::Metadata};
use jindou_core::model::id::{NodeId, RaftGroupId};
use jindou_sim::{
    Case, TraceLevel, run_script,
    runner::{
        case::Topology,
        script::{Controller, ScriptResult},
    },
};

const GROUP_COUNT: u16 = 4;
const HEAL_AFTER_MS: u64 = 8_000;

fn run(seed: u64, script: impl AsyncFn(&Controller) -> ScriptResult) {
    let heal_after = Some(Duration::from_millis(HEAL_AFTER_MS));
    let topology = Topology { heal_after, ..Topology::default() };
    let case = Case { raft_group_count: GROUP_COUNT, topology, ..Case::minimal(seed, 4) };
    let script = &script;
    let script = |c: Controller| async move { script(&c).await }.boxed_local();
    let outcome = run_script(&case, &script, TraceLevel::Events);
    let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
    assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
}

fn metadata(c: &Controller, node: NodeId) -> Metadata {
    c.cluster.process(node).unwrap().threads[0].control.metadata().read(Clone::clone)
}

async fn metadata_leader(c: &Controller) -> ScriptResult<NodeId> {
    let leads = |node: &NodeId| c.status(*node, METADATA_GROUP).is_some_and(|of| of.leading);
    c.find("the metadata group has a leader", || c.cluster.nodes().into_iter().find(leads)).await
}

/// The groups in which a node is a voter, including the metadata group.
fn vote_count(c: &Controller, node: NodeId) -> Option<usize> {
    let groups = c.cluster.settled_groups()?;
    Some(groups.iter().filter(|group| group.voters.contains(&node)).count())
}

/// Whether a node has its share again, and has closed every other replica.
fn has_rejoined(c: &Controller, node: NodeId) -> bool {
    let is_current = |(id, led): (u16, &GroupStatus)| {
        let may_vote = c.status(node, RaftGroupId(id)).map(|own| own.may_vote);
        may_vote == led.voters.contains(&node).then_some(true)
    };
    vote_count(c, node) == Some(4)
        && metadata(c, node).outages.is_empty()
        && c.cluster.settled_groups().is_some_and(|all| (0..GROUP_COUNT).zip(&all).all(is_current))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Crash,
    LostDisk,
    /// The node keeps running, and takes itself for the leader of its groups.
    Partition,
}

#[derive(Clone, Copy, Debug)]
enum Return {
    DuringCopy,
    InJointConsensus,
    AfterHealing,
}

fn returns_after(failure: Failure) {
    let moments = [Return::DuringCopy, Return::InJointConsensus, Return::AfterHealing];
    for (moment, seed) in moments.into_iter().zip(failure as u64 * 3..) {
        println!("{failure:?}, {moment:?}");
        run(seed, async |c| {
            let ([victim, others @ ..], outage) = (c.roles::<4>().await?, c.begin_outage());
            if failure == Failure::Partition {
                c.isolate(victim);
            } else {
                c.cluster.kill(victim, true);
            }
            if failure == Failure::LostDisk {
                c.cluster.wipe(victim);
            }
            others.iter().for_each(|node| c.slow_disk(*node, 20));
            let any_group = |holds: fn(&GroupStatus) -> bool| {
                let held =
                    |node| (0..GROUP_COUNT).filter_map(move |id| c.status(node, RaftGroupId(id)));
                others.into_iter().flat_map(held).any(|status| holds(&status))
            };
            let is_due = || match moment {
                Return::DuringCopy => any_group(|status| !status.learners.is_empty()),
                Return::InJointConsensus => any_group(|status| status.joint),
                Return::AfterHealing => vote_count(c, victim) == Some(0),
            };
            c.wait(HEAL_AFTER_MS).await;
            assert!(!is_due(), "healing started early");
            c.until("healing has progressed", is_due).await?;
            c.heal(outage).await?;
            c.until("the node has rejoined", || has_rejoined(c, victim)).await
        });
    }
}

#[test]
fn crashed_node_rejoins_at_any_stage_of_healing() {
    returns_after(Failure::Crash);
}

#[test]
fn empty_node_rejoins_at_any_stage_of_healing() {
    returns_after(Failure::LostDisk);
}

#[test]
fn partitioned_node_rejoins_at_any_stage_of_healing() {
    returns_after(Failure::Partition);
}

/// No leader lasts for `cluster.healAfter`. Afterwards the cluster survives another failure.
#[test]
fn restarts_of_the_metadata_leader_do_not_postpone_healing() {
    run(0, async |c| {
        let (victim, outage) = (metadata_leader(c).await?, c.begin_outage());
        c.cluster.kill(victim, true);
        for _ in 0..2 {
            let leader = metadata_leader(c).await?;
            c.wait(HEAL_AFTER_MS - 500).await;
            c.cluster.kill(leader, true);
            c.cluster.launch(leader);
        }
        let leader = metadata_leader(c).await?;
        assert!(metadata(c, leader).is_dead(victim));
        c.until("the replicas are rebuilt", || vote_count(c, victim) == Some(0)).await?;
        assert!(metadata(c, leader).has_removals, "its stale replicas will be deleted");
        c.cluster.kill(metadata_leader(c).await?, true);
        c.until("every group has a leader", || c.cluster.settled_groups().is_some()).await?;
        c.heal(outage).await
    });
}

#[test]
fn node_that_only_the_metadata_leader_cannot_reach_is_not_dead() {
    run(0, async |c| {
        let (leader, outage) = (metadata_leader(c).await?, c.begin_outage());
        let victim = c.cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
        c.cut(leader, victim);
        c.cut(victim, leader);
        c.wait(HEAL_AFTER_MS * 3 / 2).await;
        assert_eq!(metadata_leader(c).await?, leader);
        assert!(metadata(c, leader).outages.is_empty());
        c.heal(outage).await
    });
}

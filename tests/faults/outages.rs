//! Scenarios for clusters with more nodes than replicas: the loss of a zone, a node or a quorum.

use std::collections::BTreeSet;

use jindou_history::{Kind, Outcome};
use jindou_testkit::{REBALANCE_TIMEOUT, eventually, eventually_within};
use serde_json::Value;

use crate::{
    runner::Run,
    scenarios::{heal_by_rebalancing, kill},
};

/// Each slot's voters and the metadata group's, as indexes, unless the node sees a change in progress.
fn voters(run: &Run<'_, '_>, observer: usize) -> Option<Vec<Vec<usize>>> {
    let info = run.cluster[observer].api().try_get_json("/cluster/info").ok()?;
    let of = |group: &Value| {
        let replicas = group["replicas"].as_array().filter(|_| group["changing"].is_null())?;
        Some(replicas.iter().map(|id| run.cluster.index_of(id)).collect())
    };
    info["slots"].as_array()?.iter().chain([&info["metadata"]]).map(of).collect()
}

/// Whether every Raft group has a quorum without these nodes.
fn survives(groups: &[Vec<usize>], nodes: &[usize]) -> bool {
    let lost = |voters: &[usize]| voters.iter().filter(|voter| nodes.contains(voter)).count();
    groups.iter().all(|voters| 2 * lost(voters) < voters.len())
}

/// One of three zones fails, and every channel stays writable.
pub fn lose_zone(run: &mut Run<'_, '_>) {
    let all = Vec::from_iter(0..run.cluster.len());
    let zones = Vec::from_iter(all.chunks(all.len() / 3));
    eventually_within(REBALANCE_TIMEOUT, "replicas to be spread over the zones", || {
        let groups = voters(run, 0).filter(|_| run.cluster.is_in_sync())?;
        zones.iter().all(|zone| survives(&groups, zone)).then_some(())
    });
    let zone = zones[run.rng.between(0, 3) as usize];
    kill(run, zone, true);
}

/// A spare node takes over a dead node's replicas, so that a second failure is tolerated. The dead
/// node returns in half of the runs.
pub fn lose_node(run: &mut Run<'_, '_>) {
    let order = run.shuffled_nodes();
    let (victim, second) = (order[0], order[1]);
    let fault = kill_and_heal(run, victim, second);
    kill(run, &[second], true);
    if run.rng.between(0, 2) == 0 {
        run.cluster[victim].restart();
        heal_by_rebalancing(run, fault);
    } else {
        run.cluster.forget(victim);
        run.world.healed(fault);
    }
}

/// Of the last two nodes, one restarts, and the other returns only after its replicas were replaced.
pub fn restart_and_heal(run: &mut Run<'_, '_>) {
    let mut victims = run.shuffled_nodes();
    victims.retain(|index| index + 2 >= run.cluster.len());
    let fault = run.fault(Kind::Stop, &[victims[0]], true);
    run.cluster.stop(victims[0]);
    run.cluster[victims[0]].restart();
    heal_by_rebalancing(run, fault);
    run.wait_between_faults();
    let fault = kill_and_heal(run, victims[1], 0);
    run.cluster[victims[1]].restart();
    heal_by_rebalancing(run, fault);
}

/// Kills a node, and waits until its replicas are replaced. Returns the fault.
fn kill_and_heal(run: &mut Run<'_, '_>, victim: usize, observer: usize) -> usize {
    let before = eventually("a settled placement", || voters(run, observer));
    assert!(before.concat().contains(&victim), "the node has no replica to heal");
    let fault = run.fault(Kind::Kill, &[victim], true);
    run.cluster[victim].kill();
    eventually_within(REBALANCE_TIMEOUT, "the dead node's replicas to be replaced", || {
        let is_whole =
            |voters: &Vec<usize>| voters.len() >= before[0].len() && !voters.contains(&victim);
        voters(run, observer)?.iter().all(is_whole).then_some(())
    });
    fault
}

/// Kills the fewest nodes, in random order, that cost a slot its quorum. Returns them and the fault.
fn kill_majority(run: &mut Run<'_, '_>) -> (Vec<usize>, usize) {
    let mut slots = eventually("a settled placement", || voters(run, 0));
    slots.pop();
    let mut victims = run.shuffled_nodes();
    let count = (1..victims.len()).find(|count| !survives(&slots, &victims[..*count])).unwrap();
    victims.truncate(count);
    let fault = run.fault(Kind::Kill, &victims, false);
    victims.iter().for_each(|victim| run.cluster[*victim].kill());
    (victims, fault)
}

/// Long enough to find that no node is ready (G20).
fn wait_past_health_checks(run: &mut Run<'_, '_>) {
    run.wait(18_000, 22_000);
}

/// Some slots are unavailable for a while. The nodes keep serving the others.
pub fn lose_quorum(run: &mut Run<'_, '_>) {
    let (victims, fault) = kill_majority(run);
    wait_past_health_checks(run);
    victims.iter().for_each(|victim| run.cluster[*victim].launch());
    run.cluster.wait_all();
    run.world.healed(fault);
    run.cluster.await_balance();
}

/// A majority of some slots' replicas is lost, but never all of them. The operator forces a
/// recovery, and replaces the lost nodes.
pub fn force_recovery(run: &mut Run<'_, '_>) {
    let held = await_replication(run);
    let (victims, fault) = kill_majority(run);
    let lost = run.world.now();
    wait_past_health_checks(run);
    let mut survivors = run.shuffled_nodes();
    survivors.retain(|node| !victims.contains(node));
    let id = run.cluster.id(survivors[0]).to_string();
    eventually("the recovery to succeed", || {
        let output = run.cluster.run_cli(survivors[0], &["cluster", "recover", &id]);
        println!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        output.status.success().then_some(())
    });
    for &survivor in &survivors {
        run.cluster[survivor].wait_ready();
    }
    run.cluster[survivors[0]].unpause_logins();
    run.world.record_recovery(lost, held);
    run.world.healed(fault);
    let fault = run.fault(Kind::Wipe, &victims, true);
    run.wait_past_failover();
    for victim in victims {
        run.cluster[victim].wipe();
        run.cluster[victim].restart();
    }
    heal_by_rebalancing(run, fault);
}

/// Waits until every replica has applied the messages that are acknowledged now. Returns their IDs.
fn await_replication(run: &Run<'_, '_>) -> BTreeSet<i64> {
    let acked =
        run.world.history().attempts.into_iter().filter_map(|attempt| match attempt.outcome {
            Outcome::Acked { id, .. } => Some(id),
            _ => None,
        });
    let (ids, api) = (acked.collect(), run.cluster[0].api());
    let mut slots = eventually("a settled placement", || voters(run, 0));
    slots.pop();
    for (slot, voters) in slots.iter().enumerate() {
        let indexes = |name: &str| {
            let replicas = api.try_get_json(&format!("/cluster/slots/{slot}/replicas")).ok()?;
            let replicas = replicas.as_array().filter(|all| all.len() >= voters.len())?;
            replicas.iter().map(|replica| replica[name].as_u64()).collect::<Option<Vec<_>>>()
        };
        let committed =
            eventually("the commit index", || indexes("committed_index")?.into_iter().max());
        eventually("the replicas to apply it", || {
            indexes("applied_index")?.iter().all(|applied| *applied >= committed).then_some(())
        });
    }
    ids
}

//! Scenarios that the random cases leave out: history forks, replica verification, and seed-joined nodes that all move.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use jindou_cluster::control::{Control, message::ControlResponse};
use jindou_core::model::id::NodeId;
use jindou_sim::{
    Case, TraceLevel,
    cluster::Cluster,
    injected_bugs::InjectedBug,
    runner::{script::RAFT_GROUP, trace::Trace},
    runtime::{Executor, SimRng, sleep, timeout},
    workload::{WorkloadPlan, World},
};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn case(seed: u64) -> Case {
    Case::minimal(seed, 3)
}

fn simulate<T>(case: &Case, scenario: impl AsyncFnOnce(&Rc<Cluster>) -> T) -> T {
    println!("seed {}", case.seed);
    let executor = Executor::new(SimRng::new(case.seed, "executor"));
    let run = Box::pin(async {
        let cluster = Cluster::bootstrap(case, Trace::begin(TraceLevel::None)).await;
        let outcome = scenario(&cluster).await;
        cluster.nodes().into_iter().for_each(|node| cluster.kill(node, false));
        outcome
    });
    executor.block_on(async { timeout(Duration::from_secs(120), run).await.ok() }).unwrap()
}

async fn world(cluster: &Rc<Cluster>, seed: u64) -> Rc<World> {
    let plan = WorkloadPlan::new(&mut SimRng::new(seed, "plan"), 3);
    World::new(cluster.clone(), plan, SimRng::new(seed, "clients")).await
}

fn control(cluster: &Cluster, node: NodeId) -> Rc<Control> {
    cluster.process(node).unwrap().threads.first().unwrap().control.clone()
}

async fn restart(cluster: &Rc<Cluster>, node: NodeId) {
    cluster.kill(node, true);
    cluster.launch(node);
    sleep(Duration::from_secs(5)).await;
}

/// Nodes 1 and 3 commit entries. Then node 1 is rolled back and commits others with node 2. Node 3 stays down.
async fn fork(cluster: &Rc<Cluster>, seed: u64) {
    let [one, two, three] = NODES;
    sleep(Duration::from_secs(3)).await;
    cluster.kill(two, true);
    sleep(Duration::from_secs(3)).await;
    let snapshot = Rc::new(cluster.disk(one).copy(SimRng::new(seed, "copy")));
    for _ in 0..seed % 3 {
        restart(cluster, one).await;
    }
    world(cluster, seed).await;
    sleep(Duration::from_secs(2)).await;
    cluster.kill(three, true);
    cluster.kill(one, true);
    cluster.change_disk(one, snapshot);
    cluster.launch(two);
    for _ in 0..=seed % 4 {
        restart(cluster, one).await;
    }
}

#[test]
fn witnesses_detect_a_fork_while_the_restored_node_is_down() {
    let [one, two, three] = NODES;
    for seed in 0..12 {
        simulate(&case(seed), async |cluster| {
            fork(cluster, seed).await;
            cluster.kill(one, true);
            restart(cluster, two).await;
            restart(cluster, three).await;
            assert_eq!(control(cluster, two).diverged_members(), [three]);
            let preserved = cluster.disk(three).hash(RAFT_GROUP);
            restart(cluster, one).await;
            world(cluster, seed + 1).await;
            assert_eq!(control(cluster, three).diverged_members(), [one, two]);
            assert_eq!(cluster.disk(three).hash(RAFT_GROUP), preserved);
        });
    }
}

#[test]
fn replica_rejects_a_forked_leader_that_passed_the_handshake() {
    for seed in [3, 15, 27] {
        simulate(
            &Case { injected_bug: Some(InjectedBug::RollbackUndetected), ..case(seed) },
            async |cluster| {
                fork(cluster, seed).await;
                restart(cluster, NodeId(3)).await;
                assert!(
                    NODES.iter().any(|node| !control(cluster, *node).diverged_members().is_empty())
                );
            },
        );
    }
}

/// Verifies repeatedly under load. Returns whether the replicas ever differed.
fn finds_mismatch(case: &Case) -> bool {
    simulate(case, async |cluster| {
        let _clients = world(cluster, case.seed).await.run();
        // A replica that catches up applies many entries in one step, where they can be swapped.
        cluster.kill(NodeId(3), true);
        sleep(Duration::from_secs(3)).await;
        cluster.launch(NodeId(3));
        sleep(Duration::from_secs(5)).await;
        let mut indexes = BTreeSet::new();
        while indexes.len() < 30 {
            let (process, control) =
                (cluster.process(NodeId(1)).unwrap(), control(cluster, NodeId(1)));
            let response =
                cluster.run_at(&process, async move { control.verify(RAFT_GROUP).await }).await;
            let Some(ControlResponse::Verified { index, hashes }) = response else {
                panic!("{response:?}")
            };
            assert_eq!(hashes.len(), 3);
            if hashes.into_iter().map(|(_, hash)| hash.unwrap()).collect::<BTreeSet<_>>().len() > 1
            {
                return true;
            }
            indexes.insert(index);
            sleep(Duration::from_millis(50)).await;
        }
        false
    })
}

#[test]
fn g16_verification_under_load_reports_only_real_mismatches() {
    assert!(!(0..4).any(|seed| finds_mismatch(&case(seed))));
    let injected_bug = Some(InjectedBug::EntriesSwapped);
    assert!((0..30).any(|seed| finds_mismatch(&Case { injected_bug, ..case(seed) })));
}

#[test]
fn seed_joined_nodes_find_each_other_after_all_have_moved() {
    for seed in 0..8 {
        simulate(&Case { node_count: 1, ..case(seed) }, async |cluster| {
            for _ in 0..2 + seed % 3 {
                cluster.launch(cluster.add_node(NodeId(1)));
                cluster.await_fully_replicated().await;
            }
            let nodes = cluster.nodes();
            for _ in 0..3 {
                sleep(Duration::from_secs(3)).await;
                nodes.iter().for_each(|node| cluster.kill(*node, true));
                nodes.iter().for_each(|node| cluster.change_address(*node));
                cluster.update_seeds();
                nodes.iter().for_each(|node| cluster.launch(*node));
                sleep(Duration::from_secs(8)).await;
                for node in &nodes {
                    let peers =
                        cluster.process(*node).unwrap().threads.first().unwrap().links.peers();
                    assert_eq!(peers.iter().filter(|(_, is_up)| *is_up).count(), nodes.len() - 1);
                }
            }
        });
    }
}

#[test]
fn wiped_node_joins_although_its_seed_is_lost() {
    simulate(&case(0), async |cluster| {
        cluster.await_fully_replicated().await;
        let node = cluster.add_node(NodeId(3));
        cluster.lose(NodeId(3), true);
        cluster.configure();
        cluster.wipe(node);
        cluster.launch(node);
        assert!(timeout(Duration::from_secs(20), cluster.await_serving(node)).await.is_ok());
    });
}

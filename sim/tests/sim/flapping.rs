//! What nodes report while links keep failing and recovering (G20).

use std::pin::pin;

use futures::{FutureExt as _, future::select};
use jindou_core::model::id::NodeId;
use jindou_sim::{
    Case, Outcome, TraceLevel,
    history::{Kind, Served},
    run_script,
    runner::{case::Topology, script::Controller},
};

#[test]
fn node_whose_links_flap_reports_it_in_time() {
    for (seed, node_count) in [(1, 3), (24, 7)] {
        let script = |c: Controller| {
            async move {
                c.within("the replicas are placed", c.cluster.await_fully_replicated()).await?;
                let mut rng = c.rng("flaps");
                let victim = *rng.pick(&c.cluster.nodes());
                let fault = c.begin_fault(Kind::Flap, victim);
                for _ in 0..16 {
                    c.isolate(victim);
                    c.wait(rng.between(900, 1_800)).await;
                    c.cluster.fabric.heal();
                    c.wait(rng.between(100, 700)).await;
                }
                c.heal(fault).await
            }
            .boxed_local()
        };
        let case = Case {
            topology: Topology { replica_count: Some(3), ..Topology::default() },
            raft_group_count: 6,
            probes_health: true,
            ..Case::minimal(seed, node_count)
        };
        let outcome = run_script(&case, &script, TraceLevel::Events);
        let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
        assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
    }
}

/// The conditions of G12 and G20 for one link: its ends relay nothing, and may stay healthy only
/// while it flaps.
#[test]
fn failed_link_affects_only_its_ends() {
    for (seed, node_count, flaps) in [(1, 3, true), (2, 5, true), (3, 3, false), (4, 5, false)] {
        let script = move |c: Controller| {
            async move {
                c.within("the replicas are placed", c.cluster.await_fully_replicated()).await?;
                // Until the first readiness reads have succeeded.
                c.wait(2_000).await;
                let mut rng = c.rng("flaps");
                let fault = c.begin_fault(Kind::Flap, NodeId(1));
                for _ in 0..16 {
                    c.cut(NodeId(1), NodeId(2));
                    c.cut(NodeId(2), NodeId(1));
                    c.wait(rng.between(900, 1_800)).await;
                    if flaps {
                        c.cluster.fabric.heal();
                    }
                    c.wait(rng.between(100, 700)).await;
                }
                c.heal(fault).await
            }
            .boxed_local()
        };
        let case = Case {
            topology: Topology { replica_count: Some(3), ..Topology::default() },
            raft_group_count: 6,
            probes_health: true,
            ..Case::minimal(seed, node_count)
        };
        let Outcome { violations, history, .. } = run_script(&case, &script, TraceLevel::Events);
        let is_stated = |rule| rule == "G12" || (rule == "G20" && flaps);
        assert!(violations.iter().all(|at| is_stated(at.rule)), "{case:?}: {violations:?}");
        let start = history.faults[0].start;
        let others: Vec<_> =
            history.probes.iter().filter(|probe| probe.node > 2 && probe.at > start).collect();
        let all_serve = others.iter().all(|probe| probe.is_healthy && probe.served == Served::All);
        assert!(others.len() > 20 && all_serve, "{case:?}: {others:?}");
    }
}

#[test]
fn node_stays_ready_while_its_peers_keep_restarting() {
    let script = |c: Controller| {
        async move {
            c.within("the replicas are placed", c.cluster.await_fully_replicated()).await?;
            let [steady, peers @ ..] = c.roles::<3>().await?;
            let is_healthy = |node| c.cluster.process(node).is_some_and(|it| it.is_healthy.get());
            c.until("the node is ready", || is_healthy(steady)).await?;
            let restarts = async {
                for peer in peers.repeat(8) {
                    let fault = c.begin_fault(Kind::Kill, peer);
                    c.cluster.kill(peer, true);
                    c.wait(1_000).await;
                    c.heal(fault).await?;
                    c.until("the peer is ready", || is_healthy(peer)).await?;
                }
                Ok(())
            };
            let watch = async {
                loop {
                    assert!(is_healthy(steady), "the steady node is not ready");
                    c.wait(20).await;
                }
            };
            select(pin!(restarts), pin!(watch)).await.factor_first().0
        }
        .boxed_local()
    };
    for seed in 1..=5 {
        let case = Case { raft_group_count: 6, probes_health: true, ..Case::minimal(seed, 3) };
        let outcome = run_script(&case, &script, TraceLevel::Events);
        let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
        assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
    }
}

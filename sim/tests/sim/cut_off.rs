//! How long clients stay on a node that is cut off from the cluster.

use std::time::Duration;

use futures::FutureExt as _;
use jindou_core::{model::id::NodeId, settings::VISITOR_SUFFIX};
use jindou_sim::{
    Case, TraceLevel,
    client::Client,
    run_script,
    runner::{
        case::Topology,
        script::{Controller, ScriptResult},
    },
    runtime::now_ns,
};
use jindou_workload::{Channel, Connection as _, Event, Login};

const WAIT_MAX: Duration = Duration::from_millis(1_500);

/// Runs a script with a victim and the two other nodes. The victim leads in odd seeds.
#[track_caller]
fn run(seed_count: u64, script: impl AsyncFn(&Controller, NodeId, [NodeId; 2]) -> ScriptResult) {
    for seed in 0..seed_count {
        let script = &script;
        let script = move |c: Controller| {
            async move {
                let mut nodes: [NodeId; 3] = c.roles().await?;
                nodes.swap(0, usize::from(seed % 2 == 0));
                // Vary the phase of the pings.
                c.wait(1_000 + 37 * seed).await;
                script(&c, nodes[0], [nodes[1], nodes[2]]).await
            }
            .boxed_local()
        };
        let case = Case::minimal(seed, 3);
        let outcome = run_script(&case, &script, TraceLevel::Events);
        let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
        assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
    }
}

async fn login(c: &Controller, node: NodeId) -> Option<Client> {
    login_as(c, node, "kim").await
}

async fn login_as(c: &Controller, node: NodeId, name: &str) -> Option<Client> {
    let uid = format!("{name}{VISITOR_SUFFIX}");
    let timeout = Duration::from_secs(3);
    let login = Login { uid: &uid, device: "phone", flag: 0, token: "", timeout };
    Client::login(&c.cluster, node, &login, false, &mut c.rng(name)).await
}

#[test]
fn clients_are_disconnected_in_time_and_not_readmitted() {
    run(6, async |c, victim, _| {
        let mut client = login(c, victim).await.unwrap();
        let outage = c.begin_outage();
        c.isolate(victim);
        client.send(&Channel::person("ann"), "1", b"text");
        let event = client.next(WAIT_MAX).await;
        assert!(matches!(event, Some(Event::Closed)), "{event:?}");
        // Each shard has its own links.
        c.wait(200).await;
        let start_ns = now_ns();
        assert!(login(c, victim).await.is_none());
        assert!(now_ns() - start_ns < 200_000_000, "the login waited for a timeout");
        c.heal(outage).await
    });
}

/// The only Raft group has three replicas on four nodes. In odd seeds, its leader is in the half
/// without a quorum, where it looks reachable.
#[test]
fn even_split_disconnects_only_the_half_without_a_quorum() {
    for seed in 0..2 {
        let script = move |c: Controller| {
            async move {
                c.within("the replicas are placed", c.cluster.await_fully_replicated()).await?;
                let groups = c.find("the placement has settled", || c.cluster.settled_groups());
                let voters = groups.await?.swap_remove(0).voters;
                let mut nodes: [NodeId; 4] = c.roles().await?;
                nodes.sort_by_key(|node| voters.contains(node));
                nodes.swap(1, if seed % 2 == 0 { 2 } else { 1 });
                let mut clients: Vec<Client> = Vec::new();
                for node in nodes {
                    clients.push(login_as(&c, node, &format!("kim{}", node.0)).await.unwrap());
                }
                let outage = c.begin_outage();
                for (a, b) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
                    c.cut(nodes[a], nodes[b]);
                    c.cut(nodes[b], nodes[a]);
                }
                let mut closed = [false; 4];
                for _ in 0..8 {
                    c.wait(1_000).await;
                    for (client, is_closed) in clients.iter_mut().zip(&mut closed) {
                        client.ping();
                        while !*is_closed
                            && let Some(event) = client.next(Duration::from_millis(1)).await
                        {
                            *is_closed = matches!(event, Event::Closed);
                        }
                    }
                }
                assert_eq!(closed, [true, true, false, false]);
                for node in &nodes[..2] {
                    let start_ns = now_ns();
                    assert!(login(&c, *node).await.is_none());
                    assert!(now_ns() - start_ns < 200_000_000, "the login waited for a timeout");
                }
                c.heal(outage).await
            }
            .boxed_local()
        };
        let topology = Topology { replica_count: Some(3), ..Topology::default() };
        let case = Case { topology, probes_health: true, ..Case::minimal(seed, 4) };
        let outcome = run_script(&case, &script, TraceLevel::Events);
        let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
        assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
    }
}

#[test]
fn slow_links_disconnect_no_client() {
    run(2, async |c, victim, others| {
        let mut client = login(c, victim).await.unwrap();
        let outage = c.begin_outage();
        for delay_ms in [100, 250, 400, 1, 200, 1, 200, 1] {
            for other in others {
                c.delay(victim, other, delay_ms);
                c.delay(other, victim, delay_ms);
            }
            client.ping();
            c.wait(2_000).await;
            while let Some(event) = client.next(Duration::from_millis(1)).await {
                assert!(!matches!(event, Event::Closed), "at {delay_ms} ms");
            }
        }
        c.heal(outage).await
    });
}

/// Only `current` can win, and it needs the vote of a replica that still follows the old leader.
#[test]
fn majority_elects_although_a_follower_was_cut_off_with_the_old_leader() {
    let script = |c: Controller| {
        async move {
            let [old, follower, mut others @ ..] = c.roles::<5>().await?;
            let outage = c.begin_outage();
            [old, follower].into_iter().for_each(|node| c.isolate(node));
            let successor = c.leader_among(&others).await?;
            others.sort_by_key(|node| *node == successor);
            let [current, failing @ ..] = others;
            c.wait(1_000).await;
            failing.into_iter().for_each(|node| c.cluster.kill(node, true));
            c.cluster.fabric.heal();
            c.cut(follower, current);
            c.cut(current, follower);
            c.wait(5_000).await;
            c.cluster.fabric.heal();
            c.leader_among(&[current]).await?;
            c.heal(outage).await
        }
        .boxed_local()
    };
    let case = Case::minimal(0, 5);
    let outcome = run_script(&case, &script, TraceLevel::Events);
    let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
    assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
}

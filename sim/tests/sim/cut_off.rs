//! How long clients stay on a node that is cut off from the cluster.

use std::time::Duration;

use futures::FutureExt as _;
use jindou_core::{model::id::NodeId, settings::Settings};
use jindou_sim::{
    Case, TraceLevel,
    client::Client,
    run_script,
    runner::script::{Controller, ScriptResult},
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
    let uid = format!("kim{}", Settings::default().visitor_suffix);
    let timeout = Duration::from_secs(3);
    let login = Login { uid: &uid, device: "phone", flag: 0, token: "", timeout };
    Client::login(&c.cluster, node, &login, false, &mut c.rng("kim")).await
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

//! Clusters whose stored entry format is older than the previous release's (decision 0014).

use std::{rc::Rc, time::Duration};

use jindou_core::{
    model::{
        channel_info::Flag,
        id::{ChannelId, NodeId},
    },
    release::{PREVIOUS, RELEASED},
    request::{Failure, Reply, Request, Target},
};
use jindou_sim::{
    Case, TraceLevel,
    cluster::Cluster,
    runner::trace::Trace,
    runtime::{Executor, SimRng, sleep, timeout},
};

/// Runs a scenario for each older release. Its nodes fail on any command that it could not read.
fn for_older_releases(node_count: usize, scenario: impl AsyncFn(&Rc<Cluster>)) {
    for (release, seed) in RELEASED.iter().filter(|release| **release != PREVIOUS).zip(0..) {
        println!("release {}", release.name);
        let case = Case::minimal(seed, node_count);
        let run = Box::pin(async {
            let trace = Trace::begin(TraceLevel::None);
            let cluster = Cluster::bootstrap_in_format(&case, trace, release.entry_format).await;
            sleep(Duration::from_secs(3)).await;
            scenario(&cluster).await;
            cluster.nodes().into_iter().for_each(|node| cluster.kill(node, false));
        });
        let executor = Executor::new(SimRng::new(seed, "executor"));
        executor.block_on(async { timeout(Duration::from_secs(120), run).await.ok() }).unwrap();
    }
}

async fn write(cluster: &Cluster, node: NodeId) -> Reply {
    let process = cluster.process(node).unwrap();
    let mailbox = process.mailboxes[0].clone();
    let ban = Request::SetFlag { channel: ChannelId::new("g", 2), flag: Flag::Ban, value: true };
    let request = async move { mailbox.request(Target::Id("g".into()), ban).await };
    cluster.run_at(&process, request).await.unwrap()
}

async fn start_upgraded(cluster: &Rc<Cluster>, nodes: &[NodeId]) {
    for node in nodes {
        cluster.upgrade(*node);
        cluster.launch(*node);
    }
    for node in nodes {
        cluster.await_serving(*node).await;
    }
}

#[test]
fn full_stop_upgrade_accepts_writes_once_every_member_has_started() {
    for_older_releases(3, async |cluster| {
        let nodes = cluster.nodes();
        nodes.iter().for_each(|node| cluster.kill(*node, true));
        start_upgraded(cluster, &nodes[..2]).await;
        assert_eq!(write(cluster, nodes[0]).await, Reply::Failed(Failure::Timeout));
        start_upgraded(cluster, &nodes[2..]).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(write(cluster, nodes[0]).await, Reply::Done);
    });
}

#[test]
fn node_does_not_start_beside_an_older_member() {
    for_older_releases(3, async |cluster| {
        let nodes = cluster.nodes();
        cluster.stop(nodes[0]).await;
        cluster.upgrade(nodes[0]);
        cluster.launch(nodes[0]);
        while let Some(process) = cluster.process(nodes[0]) {
            assert_eq!(process.threads[0].links.peers(), []);
            sleep(Duration::from_millis(1)).await;
        }
        // It is restarted automatically.
        nodes[1..].iter().for_each(|node| cluster.kill(*node, true));
        start_upgraded(cluster, &nodes[1..]).await;
        cluster.await_serving(nodes[0]).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(write(cluster, nodes[0]).await, Reply::Done);
    });
}

#[test]
fn node_exits_when_an_older_member_starts() {
    for_older_releases(3, async |cluster| {
        let nodes = cluster.nodes();
        nodes.iter().for_each(|node| cluster.kill(*node, true));
        start_upgraded(cluster, &nodes[..2]).await;
        assert_eq!(write(cluster, nodes[0]).await, Reply::Failed(Failure::Timeout));
        cluster.launch(nodes[2]);
        let exit = async {
            while cluster.process(nodes[0]).is_some() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        assert!(timeout(Duration::from_secs(5), exit).await.is_ok());
    });
}

#[test]
fn single_node_accepts_its_first_write_after_an_upgrade() {
    for_older_releases(1, async |cluster| {
        let nodes = cluster.nodes();
        cluster.stop(nodes[0]).await;
        start_upgraded(cluster, &nodes).await;
        assert_eq!(write(cluster, nodes[0]).await, Reply::Done);
    });
}

/// A sixth node may lead a group long before it gets a replica of the metadata, and writes nothing
/// until it knows the format.
#[test]
fn joining_node_learns_the_format_with_the_cluster_id() {
    let run = Box::pin(async {
        let cluster =
            Cluster::bootstrap(&Case::minimal(1, 5), Trace::begin(TraceLevel::None)).await;
        cluster.await_fully_replicated().await;
        let node = cluster.add_node(cluster.nodes()[0]);
        cluster.launch(node);
        let control = cluster.process(node).unwrap().threads[0].control.clone();
        while control.metadata().read(|metadata| metadata.cluster_id) == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        assert!(control.metadata().read(|metadata| metadata.format) >= PREVIOUS.entry_format);
        cluster.nodes().into_iter().for_each(|node| cluster.kill(node, false));
    });
    let executor = Executor::new(SimRng::new(1, "executor"));
    executor.block_on(async { timeout(Duration::from_secs(120), run).await.ok() }).unwrap();
}

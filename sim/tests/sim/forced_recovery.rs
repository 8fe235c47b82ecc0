//! The protocol of a forced recovery: crashes at each step, competing operators and nodes that
//! appear or disappear.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use futures::future::{join, join_all};
use jindou_cluster::{
    control::message::{RecoveryPlan, RecoveryRequest},
    repair::NODE_RECORD_GROUP,
};
use jindou_core::{
    model::{
        channel_info::Flag,
        id::{ChannelId, NodeId, ShardId},
    },
    request::{Reply, Request, Target},
};
use jindou_sim::{
    Case, TraceLevel,
    cluster::Cluster,
    link::fabric::NetworkPath,
    runner::{case::Topology, trace::Trace},
    runtime::{Executor, SimRng, now_ns, sleep, timeout},
};
use jindou_storage::{Completion, Outcome, completions};
use serde_json::{Value, json};

const CHANNEL_COUNT: usize = 16;
const SURVIVORS: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// Writes to every group of four nodes, and loses nodes 3 and 4.
fn after_losing_two(replica_count: usize, scenario: impl AsyncFn(&Rc<Cluster>)) {
    let topology = Topology { replica_count: Some(replica_count), ..Topology::default() };
    let case = Case { raft_group_count: 4, topology, ..Case::minimal(1, 4) };
    let run = Box::pin(async {
        let cluster = Cluster::bootstrap(&case, Trace::begin(TraceLevel::None)).await;
        cluster.await_fully_replicated().await;
        write_all(&cluster, NodeId(1), "old").await;
        sleep(Duration::from_secs(2)).await;
        [3, 4].into_iter().for_each(|node| cluster.lose(NodeId(node), true));
        scenario(&cluster).await;
        cluster.nodes().into_iter().for_each(|node| cluster.kill(node, false));
    });
    let executor = Executor::new(SimRng::new(1, "executor"));
    executor.block_on(async { timeout(Duration::from_secs(120), run).await.ok() }).unwrap();
}

/// Repeats a request until it succeeds.
async fn request(cluster: &Cluster, node: NodeId, id: &str, request: Request) -> Reply {
    loop {
        let process = cluster.process(node).unwrap();
        let (mailbox, to, request) =
            (process.mailboxes[0].clone(), Target::Id(id.into()), request.clone());
        match cluster.run_at(&process, async move { mailbox.request(to, request).await }).await {
            Some(Reply::Failed(_)) | None => sleep(Duration::from_millis(100)).await,
            Some(reply) => return reply,
        }
    }
}

async fn write_all(cluster: &Cluster, node: NodeId, prefix: &str) {
    for id in (0..CHANNEL_COUNT).map(|number| format!("{prefix}{number}")) {
        let ban = Request::SetFlag {
            channel: ChannelId::new(id.as_str(), 2),
            flag: Flag::Ban,
            value: true,
        };
        assert_eq!(request(cluster, node, &id, ban).await, Reply::Done);
    }
}

async fn count_old(cluster: &Cluster, node: NodeId) -> usize {
    let mut count = 0;
    for id in (0..CHANNEL_COUNT).map(|number| format!("old{number}")) {
        let read = Request::ReadInfo { channel: ChannelId::new(id.as_str(), 2) };
        count +=
            usize::from(matches!(request(cluster, node, &id, read).await, Reply::Info(Some(_))));
    }
    count
}

async fn recover(
    cluster: &Cluster,
    node: NodeId,
    request: RecoveryRequest,
) -> Result<RecoveryPlan, String> {
    let process = cluster.process(node).unwrap();
    let control = process.threads[0].control.clone();
    let result = cluster.run_at(&process, async move { control.recover(request).await }).await;
    result.unwrap_or_else(|| Err("crashed".to_owned()))
}

/// A request that executes the current plan.
async fn confirm_plan(cluster: &Cluster) -> RecoveryRequest {
    let dry_run = RecoveryRequest { dry_run: true, ..RecoveryRequest::default() };
    let plan = recover(cluster, NodeId(1), dry_run).await.unwrap();
    RecoveryRequest { plan: Some(plan.id), ..RecoveryRequest::default() }
}

fn cluster_id(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.process(node).unwrap().threads[0].control.metadata().read(|all| all.cluster_id)
}

async fn assert_nothing_is_lost(cluster: &Cluster) {
    cluster.await_fully_replicated().await;
    for node in cluster.nodes() {
        assert_eq!(count_old(cluster, node).await, CHANNEL_COUNT);
        write_all(cluster, node, "new").await;
    }
}

#[test]
fn survivors_keep_everything_and_reject_the_lost_nodes_until_they_are_wiped() {
    after_losing_two(3, async |cluster| {
        let plan = recover(cluster, NodeId(1), RecoveryRequest::default()).await.unwrap();
        assert_eq!((&*plan.survivors, &*plan.lost_nodes), (&[1, 2][..], &[3, 4][..]));
        assert!(plan.sources.iter().any(|(_, node)| *node == 2), "{plan:?}");
        assert!(plan.sources.len() < plan.kept.len(), "no group is intact: {plan:?}");
        assert_nothing_is_lost(cluster).await;
        let lost = [NodeId(3), NodeId(4)];
        lost.into_iter().for_each(|node| cluster.launch(node));
        sleep(Duration::from_secs(5)).await;
        for node in lost {
            assert_ne!(cluster_id(cluster, node), cluster_id(cluster, NodeId(1)));
            cluster.kill(node, true);
        }
        for node in lost {
            cluster.wipe(node);
            cluster.launch(node);
        }
        assert_nothing_is_lost(cluster).await;
    });
}

/// The survivors cannot tell whether the lost nodes had elected a successor.
#[test]
fn surviving_leader_drops_the_entries_that_it_never_committed() {
    after_losing_two(4, async |cluster| {
        let process = cluster.process(NodeId(1)).unwrap();
        let ids: Vec<String> = (0..CHANNEL_COUNT).map(|number| format!("tail{number}")).collect();
        let writes = ids.iter().map(|id| {
            let (mailbox, to) = (process.mailboxes[0].clone(), Target::Id(id.as_str().into()));
            let channel = ChannelId::new(id.as_str(), 2);
            let ban = Request::SetFlag { channel, flag: Flag::Ban, value: true };
            cluster.run_at(&process, async move { mailbox.request(to, ban).await })
        });
        assert!(join_all(writes).await.iter().all(|reply| matches!(reply, Some(Reply::Failed(_)))));
        let mut reports = process.threads.iter().flat_map(|thread| thread.control.reports());
        assert!(reports.any(|group| group.slot < 4 && group.last > group.committed));
        recover(cluster, NodeId(1), RecoveryRequest::default()).await.unwrap();
        assert_nothing_is_lost(cluster).await;
        for id in &ids {
            let read = Request::ReadInfo { channel: ChannelId::new(id.as_str(), 2) };
            assert_eq!(request(cluster, NodeId(1), id, read).await, Reply::Info(None), "{id}");
        }
    });
}

#[test]
fn groups_without_a_replica_are_emptied_only_on_request_and_then_accept_writes() {
    after_losing_two(1, async |cluster| {
        let confirmed = confirm_plan(cluster).await;
        let unconfirmed = RecoveryRequest { accept_data_loss: true, ..RecoveryRequest::default() };
        for request in [confirmed.clone(), unconfirmed] {
            let error = recover(cluster, NodeId(1), request).await.unwrap_err();
            assert!(error.contains("--accept-data-loss"), "{error}");
        }
        let accepted = RecoveryRequest { accept_data_loss: true, ..confirmed };
        assert_eq!(recover(cluster, NodeId(1), accepted).await.unwrap().lost.len(), 2);
        assert!((1..CHANNEL_COUNT).contains(&count_old(cluster, NodeId(2)).await));
        for node in SURVIVORS {
            write_all(cluster, node, "new").await;
        }
    });
}

#[test]
fn confirmed_plan_is_not_executed_if_a_node_disappears_or_returns() {
    after_losing_two(3, async |cluster| {
        let confirmed = RecoveryRequest { accept_data_loss: true, ..confirm_plan(cluster).await };
        cluster.kill(NodeId(2), true);
        let error = recover(cluster, NodeId(1), confirmed.clone()).await.unwrap_err();
        assert!(error.contains("the plan has changed"), "{error}");
        // Only node 2 can reach node 3.
        let cut = NetworkPath { is_partitioned: true, ..NetworkPath::default() };
        cluster.fabric.set(NodeId(1), NodeId(3), cut);
        [2, 3].into_iter().for_each(|node| cluster.launch(NodeId(node)));
        sleep(Duration::from_secs(3)).await;
        let error = recover(cluster, NodeId(1), confirmed).await.unwrap_err();
        assert!(error.contains("node 3 is running"), "{error}");
    });
}

#[test]
fn at_most_one_of_two_operators_succeeds() {
    for delay_ms in [0, 2, 10] {
        after_losing_two(3, async |cluster| {
            let confirmed = confirm_plan(cluster).await;
            let second = async {
                sleep(Duration::from_millis(delay_ms)).await;
                recover(cluster, NodeId(2), confirmed.clone()).await
            };
            match join(recover(cluster, NodeId(1), confirmed.clone()), second).await {
                (Ok(_), Ok(_)) => panic!("both succeeded"),
                (Err(_), Err(_)) => drop(recover(cluster, NodeId(1), confirmed).await.unwrap()),
                (Ok(_), Err(_)) | (Err(_), Ok(_)) => {}
            }
            assert_nothing_is_lost(cluster).await;
        });
    }
}

/// Crashes nodes at evenly spaced points of a recovery, whose duration a first run measures.
fn crash_at_each_step(victims: &[NodeId]) {
    const POINTS: u32 = 8;
    let duration = Cell::new(Duration::ZERO);
    after_losing_two(3, async |cluster| {
        let (confirmed, start_ns) = (confirm_plan(cluster).await, now_ns());
        recover(cluster, NodeId(1), confirmed).await.unwrap();
        duration.set(Duration::from_nanos(now_ns() - start_ns));
    });
    for point in 1..POINTS {
        println!("crash at {point}/{POINTS} of {:?}", duration.get());
        after_losing_two(3, async |cluster| {
            let (confirmed, former_id) =
                (confirm_plan(cluster).await, cluster_id(cluster, NodeId(1)));
            let crash = async {
                sleep(duration.get() * point / POINTS).await;
                victims.iter().for_each(|node| cluster.kill(*node, true));
            };
            let (result, ()) = join(recover(cluster, NodeId(1), confirmed), crash).await;
            victims.iter().for_each(|node| cluster.launch(*node));
            sleep(Duration::from_secs(5)).await;
            let ids = SURVIVORS.map(|node| cluster_id(cluster, node));
            println!("{result:?}, aborted: {}", ids[0] == former_id);
            assert_eq!(ids[0], ids[1]);
            if ids[0] == former_id {
                recover(cluster, NodeId(2), RecoveryRequest::default()).await.unwrap();
            }
            assert_nothing_is_lost(cluster).await;
        });
    }
}

#[test]
fn crash_of_the_coordinator_commits_or_aborts_everywhere() {
    crash_at_each_step(&[NodeId(1)]);
}

#[test]
fn crash_of_a_participant_commits_or_aborts_everywhere() {
    crash_at_each_step(&[NodeId(2)]);
}

#[test]
fn recovery_that_0_3_0_began_is_completed_at_startup() {
    after_losing_two(4, async |cluster| {
        let node = NodeId(1);
        cluster.lose(NodeId(2), true);
        let process = cluster.process(node).unwrap().process;
        let log = cluster.disk(node).open(process, Arc::new(|| {})).log;
        let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
        log.load(NODE_RECORD_GROUP, 0, sender.done(0));
        let Ok(Completion::Response { result: Ok(Outcome::Log(stored)), .. }) =
            receiver.recv_async().await
        else {
            panic!("failed to read the node record");
        };
        let mut record: Value = serde_json::from_slice(&stored.vote.unwrap()).unwrap();
        let found = json!({"kept": [0, 1, 2, 3, 65535], "doubtful": [], "lost": []});
        record["recovering"] = json!({"cluster_id": 77, "found": found, "is_done": false});
        log.save_vote(NODE_RECORD_GROUP, record.to_string().into(), sender.done(1));
        receiver.recv_async().await.unwrap();
        cluster.kill(node, true);
        cluster.launch(node);
        assert_nothing_is_lost(cluster).await;
        let control = cluster.process(node).unwrap().threads[0].control.clone();
        assert_eq!((cluster_id(cluster, node), control.metadata().content_epoch() > 0), (77, true));
    });
}

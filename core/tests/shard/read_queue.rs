//! Flow control for the reads of API callers.

use jindou_core::{
    memory_budget::{Budget, Queue},
    model::id::{ChannelId, ShardId},
    request::{Failure, FlowMetrics, Reply, Request, RequestToken, Target},
};

use crate::nodes::Nodes;

const WINDOW: usize = 64;
const BUSY: Option<Reply> = Some(Reply::Failed(Failure::Busy));

/// Node 0 leads the only Raft group, and its storage stalls. Node 1 receives the requests.
fn stalled(budget: Budget) -> Nodes {
    let mut nodes = Nodes::with(&[1, 1], 2, 1, |settings| settings.budget = budget);
    nodes.lead(nodes.raft_group_of("g"), 0);
    assert_eq!(nodes.request_wait(1, "ann", conversations("ann")), Reply::Conversations(vec![]));
    (nodes.hold_reads, nodes.read_count) = (true, 0);
    nodes
}

fn conversations(uid: &str) -> Request {
    Request::Conversations { uid: uid.into() }
}

fn page(id: &str) -> Request {
    let channel = ChannelId::new(id, 2);
    Request::Messages { channel, first: 1, last: 9, count_max: 9, from_start: true }
}

/// Sends a request for each of the IDs `id0`, `id1` and so on.
fn flood(nodes: &mut Nodes, count: usize, request: fn(&str) -> Request) -> Vec<RequestToken> {
    let send = |id: String| nodes.request(1, Target::Id(id.as_str().into()), request(&id));
    let tokens = (0..count).map(|n| format!("id{n}")).map(send).collect();
    nodes.run();
    tokens
}

fn metrics(nodes: &mut Nodes) -> FlowMetrics {
    let token = nodes.request(0, Target::Shard(ShardId(0)), Request::Metrics);
    nodes.run();
    let Some(Reply::Metrics(metrics)) = nodes.take_reply(token) else { panic!("no metrics") };
    metrics.flow
}

fn are_served(nodes: &mut Nodes, tokens: &[RequestToken]) -> bool {
    tokens.iter().all(|token| !matches!(nodes.take_reply(*token), None | Some(Reply::Failed(_))))
}

#[test]
fn login_overtakes_a_queued_read_of_its_user() {
    let mut nodes = stalled(Budget::default());
    let tokens = flood(&mut nodes, 4 * WINDOW, conversations);
    assert_eq!(nodes.read_count, WINDOW as u64);
    nodes.hold_reads = false;
    let client = nodes.connect(1, "id200");
    assert_eq!(nodes.send_wait(client, "id201", 1, "1"), (1, 1));
    assert!(tokens.iter().all(|token| nodes.take_reply(*token).is_none()));
    nodes.release_reads();
    assert!(are_served(&mut nodes, &tokens));
}

#[test]
fn new_syncs_expire_first_and_expired_reads_are_not_executed() {
    let mut nodes = stalled(Budget::default());
    let pages = flood(&mut nodes, WINDOW + 10, page);
    let (running, queued) = pages.split_at(WINDOW);
    let sync = flood(&mut nodes, 1, |_| conversations("ann"))[0];
    nodes.advance(2_600);
    assert_eq!((nodes.take_reply(sync), nodes.take_reply(queued[0])), (BUSY, None));
    nodes.advance(2_000);
    assert!(queued.iter().all(|token| nodes.take_reply(*token) == BUSY));
    nodes.release_reads();
    assert!(are_served(&mut nodes, running));
    assert_eq!((nodes.read_count, metrics(&mut nodes).reads_rejected), (WINDOW as u64, 11));
}

#[test]
fn full_queue_rejects_at_once_and_recovers() {
    let budget = Budget(1 << 20);
    let mut nodes = stalled(budget);
    let mut tokens = flood(&mut nodes, 250, page);
    tokens.retain(|token| nodes.take_reply(*token) != BUSY);
    assert!((WINDOW + 10..240).contains(&tokens.len()), "{}", tokens.len());
    assert!(metrics(&mut nodes).usage.get(Queue::Requests) < budget.limit(Queue::Requests));
    nodes.release_reads();
    assert!(are_served(&mut nodes, &tokens));
    assert_eq!(nodes.read_count, tokens.len() as u64);
}

#[test]
fn congestion_precedes_the_first_rejection() {
    let mut nodes = stalled(Budget(1 << 20));
    let mut tokens = Vec::new();
    while !nodes.is_congested(0) {
        let id = format!("id{}", tokens.len());
        let token = nodes.request(1, Target::Id(id.as_str().into()), page(&id));
        nodes.run();
        assert_eq!(nodes.take_reply(token), None);
        tokens.push(token);
    }
    nodes.release_reads();
    assert!(tokens.len() > WINDOW && are_served(&mut nodes, &tokens));
    assert!(!nodes.is_congested(0));
}

#[test]
fn queued_read_is_not_executed_without_a_lease() {
    let mut nodes = stalled(Budget::default());
    let tokens = flood(&mut nodes, WINDOW + 1, page);
    let raft_group = nodes.raft_group_of("g");
    nodes.lease(raft_group, 0);
    nodes.release_reads();
    assert_eq!((nodes.read_count, nodes.take_reply(tokens[WINDOW])), (WINDOW as u64, None));
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(1_000);
    assert!(are_served(&mut nodes, &tokens));
}

#[test]
fn retransmitted_read_is_rejected_rather_than_timed_out() {
    let mut nodes = stalled(Budget::default());
    flood(&mut nodes, WINDOW, page);
    let raft_group = nodes.raft_group_of("g");
    nodes.lease(raft_group, 0);
    let sync = flood(&mut nodes, 1, conversations)[0];
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(4_000);
    assert_eq!(nodes.take_reply(sync), BUSY);
}

#[test]
fn last_seq_waits_unless_sends_may_need_it() {
    let mut nodes = stalled(Budget::default());
    let last_seq = |id: &str| Request::LastSeq { channel: ChannelId::new(id, 2) };
    let mut tokens = flood(&mut nodes, 2 * WINDOW, last_seq);
    assert_eq!(nodes.read_count, WINDOW as u64);
    // The second of each pair finds its channel loading or loaded.
    tokens.extend(flood(&mut nodes, 2 * WINDOW, last_seq));
    nodes.hold_reads = false;
    assert_eq!(nodes.request_wait(1, "g____cmd", last_seq("g____cmd")), Reply::LastSeq(0));
    nodes.release_reads();
    assert!(are_served(&mut nodes, &tokens));
}

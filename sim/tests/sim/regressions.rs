//! Bugs that the simulator found and that no test of a single crate covers. Each script proves that it reached the
//! fixed branch: by a mark, or by an outcome that only this branch produces.

use std::{cell::Cell, time::Duration};

use futures::{FutureExt as _, future::join};
use http::{HeaderMap, Method};
use jindou_api::HttpRequest;
use jindou_cluster::{GroupStatus, MembershipError};
use jindou_core::{
    effect::{Effect, Event, TERMS_SKIPPED},
    entry::FORMAT,
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, RaftGroupId, ShardAddr, ShardId},
        webhook_event::WebhookEvent,
    },
    peer::envelope::{Envelope, ShardRequest},
    request::Request,
};
use jindou_sim::{
    Case, TraceLevel,
    history::{self, Attempt, Fault, History, HookStall, Kind, Outcome},
    run_script,
    runner::{
        case::Startup,
        marks::Io,
        script::{Controller, RAFT_GROUP, ScriptResult},
    },
    runtime::now_ns,
    workload::WorkloadFeature,
};
use serde_json::json;

use crate::probe::Probe;

/// Seeds to try until a script reaches its branch.
const SEED_COUNT: u64 = 20;

/// Runs a script until it returns that it reached its branch. No run may violate a rule.
#[track_caller]
fn assert_reaches(
    case: impl Fn(u64) -> Case,
    script: impl AsyncFn(&Controller) -> ScriptResult<bool>,
) {
    let (is_reached, script) = (&Cell::new(false), &script);
    let script = |c: Controller| {
        async move { script(&c).await.map(|result| is_reached.set(result)) }.boxed_local()
    };
    for case in (0..SEED_COUNT).map(case) {
        let outcome = run_script(&case, &script, TraceLevel::Events);
        let (violations, trace) = (outcome.violations, outcome.lines.join("\n"));
        assert!(violations.is_empty(), "{trace}\n{case:?}: {violations:?}");
        if is_reached.get() {
            return;
        }
    }
    panic!("none of {SEED_COUNT} seeds reached the branch");
}

fn nodes(count: usize) -> impl Fn(u64) -> Case {
    move |seed| Case::minimal(seed, count)
}

fn has_traced(c: &Controller, text: &str) -> bool {
    c.cluster.trace.lines().iter().any(|line| line.contains(text))
}

/// The destination and content of an envelope for another node.
fn forwarded(io: Io<'_>) -> Option<(NodeId, &Envelope)> {
    let Io::Effect(Effect::Forward { to, envelope, .. }) = io else { return None };
    Some((*to, envelope))
}

/// G8: comparing timestamps from different nodes' clocks skips pushes. The leader stores a message and fails before it
/// can push it, so only redelivery brings it.
#[test]
fn clock_jump_loses_no_push_on_failover() {
    for jump_ms in [3_600_000, -3_600_000] {
        assert_reaches(nodes(3), async |c| {
            let [leader, a, b] = c.roles().await?;
            c.jump_clock(a, -jump_ms);
            c.jump_clock(b, jump_ms);
            let mut ann = Probe::login(c, a, "ann").await;
            let mut kim = Probe::login(c, b, "kim").await;
            ann.send(&kim, "first").await;
            assert_eq!(kim.receive(500).await, ["first"]);
            let outage = c.begin_outage();
            c.cut(leader, b);
            ann.send(&kim, "second").await;
            assert!(kim.receive(200).await.is_empty());
            c.cluster.kill(leader, true);
            assert_eq!(kim.receive(4_000).await, ["second"]);
            c.heal(outage).await?;
            Ok(true)
        });
    }
}

/// G8: an announcement erases the logins in flight, so the response to an earlier transmission must not complete one.
#[test]
fn login_in_flight_survives_a_repeated_announcement() {
    assert_reaches(nodes(3), async |c| {
        let [leader, a, b] = c.roles().await?;
        let (mut ann, outage) = (Probe::login(c, a, "ann").await, c.begin_outage());
        c.delay(leader, b, 100);
        let first_id = Cell::new(None);
        let renumbered = c.mark(move |_, io| {
            let Some((_, Envelope::Request { id, request, .. })) = forwarded(io) else {
                return false;
            };
            matches!(&**request, ShardRequest::Login(login) if login.uid.starts_with("kim"))
                && first_id.replace(Some(*id)).is_some_and(|first| first != *id)
        });
        let reconnect = async {
            c.wait(20).await;
            let process = c.cluster.process(b).unwrap();
            for shard in (0..).take(c.cluster.process(leader).unwrap().threads.len()) {
                let from = ShardAddr { node: leader, shard: ShardId(shard) };
                for mailbox in &process.mailboxes {
                    let envelope = Envelope::Resumed { from };
                    mailbox.push(Event::Remote(envelope));
                }
            }
        };
        let (mut kim, ()) = join(Probe::login(c, b, "kim"), reconnect).await;
        ann.send(&kim, "first").await;
        assert_eq!(kim.receive(500).await, ["first"]);
        c.heal(outage).await?;
        Ok(renumbered.is_reached())
    });
}

/// G12: a route that makes several requests in sequence needs one overall deadline.
#[test]
fn route_with_several_requests_responds_in_time() {
    assert_reaches(nodes(3), async |c| {
        let [leader, _, b] = c.roles().await?;
        c.wait(1_000).await;
        let outage = c.begin_outage();
        // The read waits for the link, and the write that follows cannot commit.
        c.cluster.nodes().into_iter().for_each(|node| c.slow_disk(node, 10_000));
        c.cut(b, leader);
        let write = c.mark(|_, io| {
            let Io::Event(Event::Request { request, .. }) = io else { return false };
            matches!(request, Request::ReadTo { uid, .. } if &**uid == "w0")
        });
        let process = c.cluster.process(b).unwrap();
        let api = process.apis[0].clone();
        let request = HttpRequest {
            method: Method::POST,
            path: "/conversations/clearUnread".to_owned(),
            query: String::new(),
            headers: HeaderMap::new(),
            body: json!({"uid": "w0", "channel_id": "g0", "channel_type": 2}).to_string().into(),
            peer: "127.0.0.1:9".parse().unwrap(),
        };
        let start = now_ns();
        let call = c.cluster.run_at(&process, async move { api.handle(request).await });
        let reconnect = async {
            c.wait(2_000).await;
            c.cluster.fabric.heal();
            !write.is_reached()
        };
        let (response, is_write_late) = join(call, reconnect).await;
        let elapsed = Duration::from_nanos(now_ns() - start);
        assert!(elapsed < history::Limits::default().response, "responded after {elapsed:?}");
        c.heal(outage).await?;
        Ok(is_write_late && write.is_reached() && response.unwrap().status != 200)
    });
}

/// The replica is still open when its node returns, and knows no leader.
#[test]
fn node_is_ready_after_replica_removed_while_offline() {
    let case = |seed| Case { raft_group_count: 3, ..Case::minimal(seed, 3) };
    assert_reaches(case, async |c| {
        let (nodes, outage) = (c.cluster.nodes(), c.begin_outage());
        c.cluster.launch(c.cluster.add_node(nodes[0]));
        let led = |raft_group| {
            nodes.iter().filter_map(|node| c.status(*node, raft_group)).find(|of| of.leading)
        };
        // Joint consensus must last long enough to be seen.
        nodes.iter().for_each(|node| c.slow_disk(*node, 10));
        let outgoing = |raft_group| {
            let GroupStatus { voter_sets, .. } = led(raft_group)?;
            let [old, new] = &voter_sets[..] else { return None };
            Some((raft_group, *old.iter().find(|voter| !new.contains(voter))?))
        };
        let moving = || (0..3).map(RaftGroupId).find_map(outgoing);
        let (raft_group, node) = c.find("a replica moves", moving).await?;
        c.cluster.kill(node, true);
        c.wait(4_000).await;
        let is_removed = led(raft_group).is_some_and(|of| !of.members.contains_key(&node));
        c.cluster.launch(node);
        c.within("the node is ready", c.cluster.await_serving(node)).await?;
        let is_open = c.status(node, raft_group).is_some();
        c.heal(outage).await?;
        Ok(is_removed && is_open)
    });
}

/// G2, G7: the first node of a cluster that has grown may have no peers in its configuration.
#[test]
fn wiped_first_node_does_not_bootstrap_second_cluster() {
    assert_reaches(nodes(1), async |c| {
        let [first] = c.roles().await?;
        let outage = c.begin_outage();
        for _ in 0..2 {
            c.cluster.launch(c.cluster.add_node(first));
            c.within("the node has joined", c.cluster.await_fully_replicated()).await?;
        }
        c.cluster.kill(first, true);
        c.cluster.wipe(first);
        let process = c.cluster.launch_hidden(first);
        c.wait(4_000).await;
        assert!(!process.is_ready(), "a second cluster was bootstrapped");
        c.cluster.kill_hidden(&process);
        c.cluster.configure();
        c.heal(outage).await?;
        Ok(has_traced(c, "lists this node as a member"))
    });
}

/// A joining node must persist the cluster secret together with the cluster ID.
#[test]
fn node_rejoins_after_crash_on_admission() {
    assert_reaches(nodes(3), async |c| {
        let (outage, node) = (c.begin_outage(), c.cluster.add_node(NodeId(1)));
        // The crash must precede the first replicated entry.
        c.cluster.nodes().into_iter().for_each(|other| c.delay(other, node, 50));
        c.cluster.launch(node);
        let process = c.cluster.process(node).unwrap();
        let metadata = process.threads[0].control.metadata();
        c.until("the node is admitted", || metadata.read(|known| known.secret.is_some())).await?;
        let is_empty = process.threads.iter().all(|thread| thread.groups.raft_groups().is_empty());
        c.crash_unsynced(node);
        c.heal(outage).await?;
        Ok(is_empty)
    });
}

/// The transfer times out while the leader is saving its vote for the target. It must not vote again in a later term.
#[test]
fn leader_follows_late_transfer_target() {
    assert_reaches(nodes(3), async |c| {
        let [leader, target, _] = c.roles().await?;
        let (outage, term) = (c.begin_outage(), c.cluster.terms()[0]);
        c.slow_disk(leader, 1_100);
        let result = c.transfer(leader, target).await;
        let is_late = matches!(result, Err(MembershipError::TransferTimedOut(_)))
            && c.status(target, RAFT_GROUP).unwrap().leading;
        c.slow_disk(leader, 1);
        let follows =
            || c.status(leader, RAFT_GROUP).filter(|of| of.term > term && of.leader.is_some());
        if is_late {
            c.find("the former leader follows", follows).await?;
            c.wait(20).await;
            let GroupStatus { leader, term: new_term, .. } = c.status(leader, RAFT_GROUP).unwrap();
            assert_eq!((leader, new_term), (Some(target), term + 1));
        }
        c.heal(outage).await?;
        Ok(is_late)
    });
}

/// G4: a group may write as soon as it opens, before the metadata group has named the entry format.
#[test]
fn restarted_node_knows_the_entry_format_before_a_group_opens() {
    assert_reaches(nodes(1), async |c| {
        let [node] = c.roles().await?;
        let outage = c.begin_outage();
        c.crash_unsynced(node);
        let format = Cell::new(0);
        let opened = c.mark(move |_, io| {
            if let Io::Event(Event::Format(announced)) = io {
                format.set(*announced);
            }
            let opens = matches!(io, Io::Event(Event::RaftGroupOpened { .. }));
            assert!(!opens || format.get() >= FORMAT, "a group opened in format {}", format.get());
            opens
        });
        c.heal(outage).await?;
        Ok(opened.is_reached())
    });
}

/// G13: terms skipped by a fencing vote are not missed leaders, and must not close sessions.
#[test]
fn sessions_survive_wiped_node() {
    assert_reaches(nodes(3), async |c| {
        let [_, a, b] = c.roles().await?;
        let mut kim = Probe::login(c, a, "kim").await;
        let outage = c.begin_outage();
        // Only a node whose former disk is remembered fences the leader.
        c.wait(2_000).await;
        c.cluster.kill(b, true);
        c.cluster.wipe(b);
        c.heal(outage).await?;
        kim.receive(1_000).await;
        Ok(c.status(a, RAFT_GROUP).unwrap().term >= TERMS_SKIPPED)
    });
}

/// The leader reports an unreachable node's sessions offline, and keeps its term when the node returns.
#[test]
fn session_that_survives_a_partition_is_reported_online_again() {
    let case = |seed| Case { features: vec![WorkloadFeature::Webhooks], ..Case::minimal(seed, 4) };
    assert_reaches(case, async |c| {
        let mut nodes = c.roles().await?;
        let voters = c.status(nodes[0], RAFT_GROUP).unwrap().voters;
        nodes.sort_by_key(|node| !voters.contains(node));
        let [leader, a, b, outsider] = nodes;
        let mut kim = Probe::login(c, outsider, "kim").await;
        kim.await_reported_online(c).await?;
        let (term, item) = (c.cluster.terms()[0], format!("{}-0-0-", kim.uid));
        let offline = c.mark(move |_, io| {
            let Io::Effect(Effect::Dispatch(dispatch)) = io else { return false };
            matches!(&dispatch.event, WebhookEvent::Status(status) if status.starts_with(&item))
        });
        // Without a lease the leader closes no session, and the followers cannot elect another.
        let outage = c.begin_outage();
        c.isolate(leader);
        c.cut(a, b);
        c.cut(b, a);
        c.wait(3_000).await;
        c.delay(leader, outsider, 1);
        c.delay(outsider, leader, 1);
        c.wait(3_000).await;
        c.delay(leader, a, 1);
        c.delay(a, leader, 1);
        c.until("the session is reported offline", || offline.is_reached()).await?;
        kim.await_reported_online(c).await?;
        let has_kept_term = c.cluster.terms()[0] == term;
        c.heal(outage).await?;
        Ok(has_kept_term)
    });
}

/// The final reads must wait for a device that is offline when the workload stops.
#[test]
fn settling_waits_for_offline_devices() {
    let case = |seed| Case { features: vec![WorkloadFeature::Webhooks], ..Case::minimal(seed, 1) };
    assert_reaches(case, async |c| {
        // A device stays offline for longer than the run continues after its script.
        for _ in 0..60 {
            c.wait(200).await;
            if has_traced(c, "disconnects with") {
                return Ok(true);
            }
        }
        Ok(false)
    });
}

/// The checker must not count the mock hook's stalls as failover time.
#[test]
fn g13_allows_for_hook_stalls() {
    const SECOND: u64 = 1_000_000_000;
    let attempt = Attempt {
        channel: "g".to_owned(),
        sender: "ann".to_owned(),
        client_msg_no: "1".to_owned(),
        payload: Vec::new(),
        node: 2,
        connection: 1,
        place: 1,
        wanted: SECOND,
        sent: SECOND,
        outcome: Outcome::Acked { at: 5 * SECOND, id: 1, seq: Some(1) },
    };
    let fault =
        Fault { kind: Kind::Kill, nodes: vec![1], start: SECOND, end: 9 * SECOND, quorum: true };
    let rules = |stalled: &str| -> Vec<_> {
        let history = History {
            attempts: vec![attempt.clone()],
            faults: vec![fault.clone()],
            hook_stalls: vec![HookStall {
                sender: stalled.to_owned(),
                start: SECOND,
                end: 3 * SECOND,
            }],
            ..History::default()
        };
        history::check(&history).into_iter().map(|violation| violation.rule).collect()
    };
    assert_eq!((rules("ann"), rules("kim")), (vec![], vec!["G13"]));
}

/// A single node that has grown must not go on trusting its own clock: a jump would end room bars and retention early.
#[test]
fn grown_node_adopts_the_cluster_time() {
    let case = |seed| Case { startup: Startup::SingleNode, ..Case::minimal(seed, 3) };
    assert_reaches(case, async |c| {
        let (first, outage) = (c.cluster.nodes()[0], c.begin_outage());
        c.cluster.kill(first, true);
        c.cluster.configure();
        let adopted = c.mark(move |node, io| {
            node == first
                && matches!(io, Io::Event(Event::ClusterTime(ClusterTime::Medians { .. })))
        });
        c.cluster.nodes().into_iter().for_each(|node| c.cluster.launch(node));
        c.cluster.await_fully_replicated().await;
        assert!(adopted.is_reached(), "the first node still uses its own clock");
        c.heal(outage).await?;
        Ok(true)
    });
}

/// G14: `jindou cluster add` on another member must not have expired for a seed whose clock is ahead.
#[test]
fn node_joins_through_a_member_with_a_wrong_clock() {
    assert_reaches(nodes(3), async |c| {
        let (seed, outage) = (c.cluster.nodes()[0], c.begin_outage());
        c.jump_clock(seed, 2 * 3_600_000);
        c.cluster.launch(c.cluster.add_node(seed));
        c.within("the node has joined", c.cluster.await_fully_replicated()).await?;
        c.heal(outage).await?;
        Ok(true)
    });
}

/// G13: a sleeping device has received nothing for a while, but its session lasts as long as its node.
#[test]
fn silent_session_ends_with_its_node() {
    assert_reaches(nodes(3), async |c| {
        let [_, node, _] = c.roles().await?;
        let kim = Probe::login(c, node, "kim").await;
        c.wait(4_000).await;
        let (outage, killed_ns) = (c.begin_outage(), now_ns());
        c.cluster.kill(node, false);
        c.heal(outage).await?;
        assert_eq!(kim.end_time(), killed_ns);
        Ok(true)
    });
}

#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use std::sync::Arc;

use super::*;
use crate::{
    model::{id::Name, message::Message},
    peer::envelope::{Epoch, Origin, SendOutcome, SendTask, ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    request::{Failure, Reply, Request, RequestToken},
    settings::Settings,
    shard::testing::context,
};

const SECOND: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);

/// A shard with two peers, the first of which leads the Raft group of "g".
fn follower() -> (Context, RaftGroupId) {
    let mut ctx = context(Settings::default());
    let raft_group = ctx.raft_group_of("g");
    ctx.routing.set_up(SECOND, 1, 1, 0);
    ctx.routing.set_up(THIRD, 1, 1, 0);
    lead(&mut ctx, raft_group, SECOND, 2);
    (ctx, raft_group)
}

fn lead(ctx: &mut Context, raft_group: RaftGroupId, node: NodeId, term: u64) {
    ctx.routing.set_leader(raft_group, Some(node), term);
    ctx.routing.take_moved();
}

fn queue(ctx: &mut Context, id: i64) {
    let origin = Origin::Api { token: RequestToken(1) };
    ctx.queue_send(Message { id, ..Message::example() }, None, false, origin);
}

/// The sends transmitted since the last call, with their destination and epoch.
fn sent(ctx: &mut Context) -> Vec<(NodeId, Arc<SendTask>, u32)> {
    let sent = ctx.out.effects.drain(..).filter_map(|effect| match effect {
        Effect::Forward { to, envelope: Envelope::Send { task, epoch, .. }, .. } => {
            Some((to, task, epoch.count))
        }
        _ => None,
    });
    sent.collect()
}

fn ids(sent: &[(NodeId, Arc<SendTask>, u32)]) -> Vec<(NodeId, i64, u32)> {
    sent.iter().map(|(to, task, time)| (*to, task.message.id, *time)).collect()
}

#[test]
fn pending_sends_go_to_new_leader_in_order() {
    let (mut ctx, raft_group) = follower();
    (1..=3).for_each(|id| queue(&mut ctx, id));
    let first = sent(&mut ctx);
    assert_eq!(ids(&first), [(SECOND, 1, 0), (SECOND, 2, 0), (SECOND, 3, 0)]);
    let epoch = Epoch { incarnation: ctx.incarnation, count: 0 };
    let done = SendOutcome::Done { message_id: 2, seq: 1, code: Code::Success };
    let answered = first.iter().find(|(_, task, _)| task.message.id == 2);
    ctx.on_sent(raft_group, answered.unwrap().1.number, epoch, done);
    ctx.routing.set_leader(raft_group, Some(THIRD), 3);
    queue(&mut ctx, 4);
    assert!(sent(&mut ctx).is_empty(), "it would overtake the others");
    ctx.routing.take_moved();
    ctx.retry_sends(raft_group);
    assert_eq!(ids(&sent(&mut ctx)), [(THIRD, 1, 1), (THIRD, 3, 1), (THIRD, 4, 1)]);
    assert_eq!(ctx.routing.send_count(), 3);
}

/// G5: the sender may gain permission between two transmissions.
#[test]
fn only_the_latest_transmission_can_be_denied() {
    let (mut ctx, raft_group) = follower();
    queue(&mut ctx, 1);
    ctx.retry_sends(raft_group);
    let pending_counts = Vec::from_iter(sent(&mut ctx).into_iter().map(|(_, task, count)| {
        let epoch = Epoch { incarnation: ctx.incarnation, count };
        let denied = SendOutcome::Done { message_id: 1, seq: 0, code: Code::NotAllowSend };
        ctx.on_sent(raft_group, task.number, epoch, denied);
        ctx.routing.send_count()
    }));
    assert_eq!(pending_counts, [1, 0]);
}

/// Uses maximum-length names in messages with no payload.
#[test]
fn queue_limits_count_name_sizes() {
    let (mut ctx, _) = follower();
    let long: Name = "n".repeat(4_096).into();
    let origin = Origin::Api { token: RequestToken(1) };
    for id in 0..40_000 {
        let message = Message { id, from: long.clone(), ..Message::example() };
        ctx.queue_send(message, Some(vec![long.clone()]), false, origin);
    }
    let count = ctx.routing.send_count();
    assert!((5_600..6_150).contains(&count), "{count} sends of 8 KiB should fill 48 MiB");
    assert_eq!(ctx.metrics.shed, 40_000 - u64::try_from(count).unwrap());

    let (mut ctx, raft_group) = follower();
    let uids: Arc<[Name]> = vec![long; 1_024].into();
    for _ in 0..20 {
        let request = ShardRequest::Offline { uids: uids.clone() };
        let is_full = ctx.routing.is_request_queue_full();
        let id = ctx.request(request, Destination::RaftGroup(raft_group), Requester::Detached);
        assert_eq!(is_full, ctx.routing.request_count() > 16);
        if is_full {
            ctx.routing.cancel_request(id);
        }
    }
}

#[test]
fn timeout_distinguishes_missing_leader() {
    for is_rejected in [false, true] {
        let (mut ctx, raft_group) = follower();
        let request = ShardRequest::Api(Request::Metrics);
        let id = ctx.request(
            request,
            Destination::RaftGroup(raft_group),
            Requester::Api(RequestToken(1)),
        );
        if is_rejected {
            assert!(
                matches!(ctx.take_response(id, ShardResponse::NotLeader), Ok(None)),
                "the request is retried"
            );
        }
        assert!(ctx.take_overdue_request().is_none());
        ctx.now.mono_ms += ctx.settings.request_ms;
        let response = ctx.take_overdue_request().map(|finished| finished.response);
        let failure = if is_rejected { Failure::NoLeader } else { Failure::Timeout };
        assert_eq!(response, Some(ShardResponse::Reply(Reply::Failed(failure))));
    }
}

#[test]
fn leader_with_higher_term_wins() {
    let (ctx, raft_group) = follower();
    assert!(!ctx.routing.is_newer(raft_group, Some(THIRD), 1));
    assert!(!ctx.routing.is_newer(raft_group, Some(SECOND), 2));
    assert!(ctx.routing.is_newer(raft_group, None, 3));
}

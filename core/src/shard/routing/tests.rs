#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use std::sync::Arc;

use super::*;
use crate::{
    code::Code,
    envelope::{Epoch, Origin, SendOutcome, SendTask, ShardRequest, ShardResponse},
    id::Name,
    message::Message,
    request::{Failure, Reply, Request, RequestToken},
    settings::Settings,
    shard::testing::context,
};

const SECOND: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);

/// A shard with two peers, the first of which leads the Raft group of "g".
fn follower() -> (Context, SlotId) {
    let mut ctx = context(Settings::default());
    let slot = ctx.slot_of("g");
    ctx.routing.set_up(SECOND, (1, 1), 0);
    ctx.routing.set_up(THIRD, (1, 1), 0);
    lead(&mut ctx, slot, SECOND, 2);
    (ctx, slot)
}

fn lead(ctx: &mut Context, slot: SlotId, node: NodeId, term: u64) {
    ctx.routing.set_leader(slot, Some(node), term);
    ctx.routing.take_moved();
}

fn keep(ctx: &mut Context, id: i64) {
    let origin = Origin::Api { token: RequestToken(1) };
    ctx.keep_send(Message { id, ..Message::example() }, None, false, origin);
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
fn what_has_no_answer_goes_to_the_next_leader_in_its_order() {
    let (mut ctx, slot) = follower();
    (1..=3).for_each(|id| keep(&mut ctx, id));
    let first = sent(&mut ctx);
    assert_eq!(ids(&first), [(SECOND, 1, 0), (SECOND, 2, 0), (SECOND, 3, 0)]);
    let epoch = Epoch { incarnation: ctx.incarnation, count: 0 };
    let done = SendOutcome::Done { message_id: 2, seq: 1, code: Code::Success };
    let answered = first.iter().find(|(_, task, _)| task.message.id == 2);
    ctx.on_sent(slot, answered.unwrap().1.number, epoch, done);
    ctx.routing.set_leader(slot, Some(THIRD), 3);
    keep(&mut ctx, 4);
    assert!(sent(&mut ctx).is_empty(), "it would overtake the others");
    ctx.routing.take_moved();
    ctx.repeat_sends(slot);
    assert_eq!(ids(&sent(&mut ctx)), [(THIRD, 1, 1), (THIRD, 3, 1), (THIRD, 4, 1)]);
    assert_eq!(ctx.routing.send_count(), 3);
}

/// Uses maximum-length names in messages with no payload.
#[test]
fn what_waits_for_another_node_is_bounded_with_its_names() {
    let (mut ctx, _) = follower();
    let long: Name = "n".repeat(4_096).into();
    let origin = Origin::Api { token: RequestToken(1) };
    for id in 0..40_000 {
        let message = Message { id, from: long.clone(), ..Message::example() };
        ctx.keep_send(message, Some(vec![long.clone()]), false, origin);
    }
    let count = ctx.routing.send_count();
    assert!((5_600..6_150).contains(&count), "{count} sends of 8 KiB should fill 48 MiB");
    assert_eq!(ctx.vars.shed, 40_000 - u64::try_from(count).unwrap());

    let (mut ctx, slot) = follower();
    let uids: Arc<[Name]> = vec![long; 1_024].into();
    for _ in 0..20 {
        let request = ShardRequest::Absent { uids: uids.clone() };
        let is_full = ctx.routing.is_full_of_requests();
        let id = ctx.ask(request, To::Slot(slot), Requester::Nobody);
        assert_eq!(is_full, ctx.routing.request_count() > 16);
        if is_full {
            ctx.routing.forget_request(id);
        }
    }
}

#[test]
fn whoever_asks_hears_whether_anybody_leads() {
    for is_refused in [false, true] {
        let (mut ctx, slot) = follower();
        let request = ShardRequest::Api(Request::Vars);
        let id = ctx.ask(request, To::Slot(slot), Requester::Api(RequestToken(1)));
        if is_refused {
            assert!(
                matches!(ctx.take_response(id, ShardResponse::NotLeader), Ok(None)),
                "the request is retried"
            );
        }
        assert!(ctx.take_overdue_request().is_none());
        ctx.now.mono_ms += ctx.settings.request_ms;
        let response = ctx.take_overdue_request().map(|finished| finished.response);
        let failure = if is_refused { Failure::NoLeader } else { Failure::Timeout };
        assert_eq!(response, Some(ShardResponse::Reply(Reply::Failed(failure))));
    }
}

#[test]
fn the_leader_of_the_higher_term_is_believed() {
    let (ctx, slot) = follower();
    assert!(!ctx.routing.is_news(slot, Some(THIRD), 1));
    assert!(!ctx.routing.is_news(slot, Some(SECOND), 2));
    assert!(ctx.routing.is_news(slot, None, 3));
}

#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]

use proptest::prelude::*;

use super::*;
use crate::{
    model::id::ShardId,
    peer::envelope::Envelope,
    settings::Settings,
    shard::{context::Ack, task::Task, testing::context},
};

/// Sends a message from a session to a group channel. Returns its moderation number.
fn send(ctx: &mut Context, (conn, group): (u32, u8), id: i64) -> Option<u64> {
    let conn = ConnId::new(ShardId(0), conn, 1);
    let origin = Origin::Session { session: ctx.session(conn), client_seq: 0, flags: 0, rpc: 0 };
    let channel = ChannelId::new(format!("g{group}"), 2);
    let session = SenderSession { conn, device_id: "d".into(), device_flag: 0, device_level: 1 };
    moderate(ctx, Message { id, channel, ..Message::example() }, origin, session, 0);
    match ctx.out.effects.pop() {
        Some(Effect::Moderate(candidate)) => Some(candidate.number),
        _ => None,
    }
}

/// The IDs of the messages released since the last call.
fn released(ctx: &mut Context) -> Vec<i64> {
    let tasks = ctx.tasks.drain(..).filter_map(|task| match task {
        Task::Envelope(Envelope::Send { task, .. }) => Some(task.message.id),
        _ => None,
    });
    tasks.collect()
}

proptest! {
    /// For any order of verdicts and timeouts, each send is released once, in order within its key,
    /// and no state leaks.
    #[test]
    fn sends_are_released_once_and_in_order(
        sends in prop::collection::vec((0_u32..3, 0_u8..2, any::<u16>()), 0..200),
        pause in 0_u64..20,
    ) {
        let mut ctx = context(Settings { hook_fail_open: crate::model::hook::ChannelTypeSet::ALL, ..Settings::default() });
        ctx.hooks.set_enabled(true);
        let (mut out, mut open) = (Vec::new(), Vec::new());
        for (id, (conn, group, choice)) in (1..).zip(&sends) {
            open.extend(send(&mut ctx, (*conn, *group), id));
            if choice % 3 > 0 && !open.is_empty() {
                let number = open.swap_remove(usize::from(*choice) % open.len());
                on_moderated(&mut ctx, number, Verdict::Pass);
            }
            ctx.now.mono_ms += pause;
            expire_moderation(&mut ctx);
            out.extend(released(&mut ctx));
        }
        ctx.now.mono_ms += ctx.settings.hook_ms;
        expire_moderation(&mut ctx);
        out.extend(released(&mut ctx));
        prop_assert_eq!((ctx.hooks.count, ctx.hooks.size, ctx.hooks.by_key.len()), (0, 0, 0));
        prop_assert!(ctx.hooks.queue.is_empty() && ctx.hooks.due_ms().is_none());
        let key = |id: &i64| usize::try_from(id - 1).ok().and_then(|at| sends.get(at)).map(|s| (s.0, s.1));
        for one in out.iter().map(key) {
            let ids: Vec<&i64> = out.iter().filter(|id| key(id) == one).collect();
            prop_assert!(ids.is_sorted());
        }
        out.sort_unstable();
        prop_assert!(out.into_iter().eq((1..).take(sends.len())));
    }
}

#[test]
fn full_queue_applies_fallback_verdict() {
    let mut ctx = context(Settings {
        hook_fail_open: crate::model::hook::ChannelTypeSet::ALL,
        ..Settings::default()
    });
    ctx.hooks.set_enabled(true);
    for id in 0..i64::try_from(COUNT_MAX).unwrap_or(0) {
        assert!(send(&mut ctx, (1, 0), id).is_some());
    }
    assert!(send(&mut ctx, (2, 0), -1).is_none());
    assert_eq!(released(&mut ctx), [-1]);
    // A send that would overtake others is rejected instead.
    assert!(send(&mut ctx, (1, 0), -2).is_none() && released(&mut ctx).is_empty());
    assert!(matches!(
        ctx.acks.pop_back(),
        Some((_, Ack { message_id: -2, seq: 0, reason: Reason::Code(Code::SystemError) }))
    ));
    assert_eq!((ctx.metrics.hooks.full, ctx.hooks.count), (2, COUNT_MAX));
    assert_eq!((ctx.metrics.hooks.unknown_passed, ctx.metrics.hooks.unknown_rejected), (1, 1));
}

#[test]
fn partly_moderated_message_is_rewritten_counted_and_logged() {
    let hook_fail_open = [2].into_iter().collect();
    let mut ctx = context(Settings { has_hook: true, hook_fail_open, ..Settings::default() });
    for number in [1, 2].map(|id| send(&mut ctx, (1, 0), id)).into_iter().flatten() {
        on_moderated(&mut ctx, number, Verdict::Partial("****".into()));
    }
    assert!(ctx.tasks.iter().any(|task| matches!(
        task,
        Task::Envelope(Envelope::Send { task, .. }) if task.message.payload == "****"
    )));
    assert_eq!((ctx.metrics.hooks.unknown_passed, ctx.metrics.hooks.rewritten), (2, 0));
    let warnings = ctx.out.effects.iter().filter(|effect| matches!(effect, Effect::Warn(_)));
    assert_eq!(warnings.count(), 1);
}

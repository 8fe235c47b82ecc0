#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]

use std::sync::Arc;

use super::*;
use crate::{
    channel_info::{ChannelInfo, kind},
    code::Code,
    envelope::{Envelope, Login, ShardRequest, ShardResponse},
    id::{ChannelId, ShardId},
    row::ChannelRows,
    settings::Settings,
    shard::{
        routing::Caller,
        store::Store,
        testing::{context, load_channel},
    },
};

/// Another node, with one shard.
const OTHER: ShardAddr = ShardAddr { node: NodeId(2), shard: ShardId(0) };

/// A shard on which the personal channel of user "u" has these flags.
fn shard_of_user(settings: Settings, info: ChannelInfo) -> (Context, Store) {
    let (mut ctx, mut store) = (context(settings), Store::default());
    let rows = ChannelRows { info: Some(info), ..ChannelRows::default() };
    load_channel(&mut ctx, &mut store, &ChannelId::new("u", kind::PERSON), rows);
    (ctx, store)
}

fn conn(place: u32) -> ConnId {
    ConnId::new(ShardId(0), place, 0)
}

/// Logs "u" in. Returns the device level or the rejection code.
fn log_in(
    presence: &mut Presence,
    (ctx, store): &mut (Context, Store),
    place: u32,
) -> Result<u8, Code> {
    let login = Login {
        session: ctx.session(conn(place)),
        uid: "u".into(),
        device_flag: 0,
        device_id: format!("d{place}").into(),
        token: "".into(),
    };
    let caller = Caller { from: ctx.me(), id: u64::from(place) };
    let request = Arc::new(ShardRequest::Login(login.clone()));
    presence.on_login(ctx, store, (caller, &request, &login), None);
    for task in ctx.local.drain(..) {
        if let Task::Respond { response: ShardResponse::Welcome { level, .. }, .. } = task {
            return Ok(level);
        }
        if let Task::Envelope(Envelope::Response { response, .. }) = task
            && let ShardResponse::Code(code) = *response
        {
            return Err(code);
        }
    }
    unreachable!("every login gets a response")
}

#[test]
fn a_user_has_as_many_sessions_as_allowed() {
    let settings = Settings { sessions_per_user_max: 2, ..Settings::default() };
    let (mut presence, mut shard) =
        (Presence::default(), shard_of_user(settings, ChannelInfo::default()));
    assert_eq!(log_in(&mut presence, &mut shard, 1), Ok(0));
    assert_eq!(log_in(&mut presence, &mut shard, 2), Ok(0));
    assert_eq!(log_in(&mut presence, &mut shard, 2), Ok(0), "retransmitted login");
    assert_eq!(log_in(&mut presence, &mut shard, 3), Err(Code::RateLimit));
    let first = shard.0.session(conn(1));
    presence.on_left(&mut shard.0, first, &"u".into());
    assert_eq!(log_in(&mut presence, &mut shard, 3), Ok(0));
}

#[test]
fn a_log_in_that_is_asked_twice_counts_from_the_first_time() {
    let mut shard = shard_of_user(Settings::default(), ChannelInfo::default());
    let mut presence = Presence::default();
    let since = |presence: &Presence| {
        let sessions = presence.0.values().flat_map(|users| users.sessions());
        sessions.map(|(_, session)| session.since_ms).collect::<Vec<_>>()
    };
    assert_eq!(log_in(&mut presence, &mut shard, 1), Ok(0));
    let first = since(&presence);
    shard.0.now.mono_ms += 3_000;
    assert_eq!(log_in(&mut presence, &mut shard, 1), Ok(0));
    assert_eq!(first.len(), 1);
    // The session must also receive the messages sent in between.
    assert_eq!(since(&presence), first);
}

#[test]
fn a_banned_user_stays_outside() {
    let info = ChannelInfo { ban: true, ..ChannelInfo::default() };
    let mut shard = shard_of_user(Settings::default(), info);
    let mut presence = Presence::default();
    assert_eq!(log_in(&mut presence, &mut shard, 1), Err(Code::Ban));
    assert_eq!(presence.user_count(), 0);
}

/// An announced master session of "u".
fn master(place: u32, age_ms: i64) -> Announced {
    Announced {
        uid: "u".into(),
        conn: conn(place),
        device_flag: 0,
        level: Device::MASTER,
        device_id: format!("d{place}").into(),
        age_ms,
    }
}

#[test]
fn of_two_master_devices_the_younger_stays_whoever_tells_first() {
    for ages in [(5_000, 10), (10, 5_000)] {
        let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
        let (me, slot) = (ctx.me(), ctx.slot_of("u"));
        presence.on_announce(&mut ctx, (me, slot, 1), (true, true, vec![master(1, ages.0)]));
        presence.on_announce(&mut ctx, (OTHER, slot, 1), (true, true, vec![master(2, ages.1)]));
        let (younger, older) = if ages.0 < ages.1 { (1, 2) } else { (2, 1) };
        let kept = presence.known_sessions_of(&ctx, "u", None);
        assert_eq!(kept.iter().map(|session| session.conn).collect::<Vec<_>>(), [conn(younger)]);
        let kicked = ctx.local.iter().filter_map(|task| match task {
            Task::Parcel { content: Content::Kick { conn, .. }, .. } => Some(*conn),
            _ => None,
        });
        assert_eq!(kicked.collect::<Vec<_>>(), [conn(older)]);
    }
}

#[test]
fn a_new_leader_serves_when_all_have_told_or_had_the_time() {
    for is_silent in [false, true] {
        let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
        let (me, slot) = (ctx.me(), ctx.slot_of("u"));
        ctx.routing.set_up(OTHER.node, (1, 1), 0);
        presence.begin(&mut ctx, slot);
        presence.on_announce(&mut ctx, (me, slot, 1), (true, true, Vec::new()));
        assert!(presence.sessions_of(&ctx, "u").is_none(), "the other node has not announced yet");
        if is_silent {
            ctx.now.mono_ms += WAIT_MS;
            presence.open_due(&mut ctx);
        } else {
            presence.on_announce(&mut ctx, (OTHER, slot, 1), (true, true, vec![master(1, 0)]));
        }
        let count = presence.sessions_of(&ctx, "u").map(<[UserSession]>::len);
        assert_eq!(count, Some(usize::from(!is_silent)));
        let misses = |task: &Task| matches!(task, Task::Miss { at, .. } if *at == OTHER);
        assert_eq!(ctx.local.iter().any(misses), is_silent, "unannounced sessions miss pushes");
    }
}

#[test]
fn pushes_wait_while_sessions_are_announced_in_pieces() {
    let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
    let (me, slot) = (ctx.me(), ctx.slot_of("u"));
    presence.begin(&mut ctx, slot);
    let mut announce = |first, last, sessions| {
        presence.on_announce(&mut ctx, (me, slot, 1), (first, last, sessions));
        presence.open_due(&mut ctx);
        presence.sessions_of(&ctx, "u").map(<[UserSession]>::len)
    };
    assert_eq!(announce(true, true, vec![master(1, 0)]), Some(1));
    assert_eq!(announce(true, false, Vec::new()), None, "the announcement is incomplete");
    assert_eq!(announce(false, true, vec![master(1, 0)]), Some(1));
}

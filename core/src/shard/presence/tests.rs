#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]

use std::sync::Arc;

use super::*;
use crate::{
    model::{
        channel_info::{ChannelInfo, kind},
        id::{ChannelId, ShardId},
        row::ChannelRows,
    },
    peer::envelope::{Envelope, Login, ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    settings::Settings,
    shard::{
        cache::StateCache,
        routing::{Caller, Incoming},
        testing::{context, load_channel},
    },
};

/// Another node, with one shard.
const OTHER: ShardAddr = ShardAddr { node: NodeId(2), shard: ShardId(0) };

/// A shard on which the personal channel of user "u" has these flags.
fn shard_of_user(settings: Settings, info: ChannelInfo) -> (Context, StateCache) {
    let settings = Settings { token_auth: false, ..settings };
    let (mut ctx, mut cache) = (context(settings), StateCache::default());
    let rows = ChannelRows { info: Some(info), ..ChannelRows::default() };
    load_channel(&mut ctx, &mut cache, &ChannelId::new("u", kind::PERSON), rows);
    (ctx, cache)
}

fn conn(index: u32) -> ConnId {
    ConnId::new(ShardId(0), index, 0)
}

/// Logs "u" in. Returns the device level or the rejection code.
fn log_in(
    presence: &mut Presence,
    (ctx, cache): &mut (Context, StateCache),
    index: u32,
) -> Result<u8, Code> {
    let login = Login {
        session: ctx.session(conn(index)),
        uid: "u".into(),
        device_flag: 0,
        device_id: format!("d{index}").into(),
        token: "".into(),
    };
    let caller = Caller { from: ctx.me(), id: u64::from(index) };
    let request = Arc::new(ShardRequest::Login(login.clone()));
    presence.on_login(ctx, cache, Incoming { caller, request: &request }, &login, None);
    for task in ctx.tasks.drain(..) {
        if let Task::Respond { response: ShardResponse::LoginAccepted { level, .. }, .. } = task {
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
fn enforces_session_limit() {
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
fn retransmitted_login_keeps_start_time() {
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
fn banned_user_is_rejected() {
    let info = ChannelInfo { ban: true, ..ChannelInfo::default() };
    let mut shard = shard_of_user(Settings::default(), info);
    let mut presence = Presence::default();
    assert_eq!(log_in(&mut presence, &mut shard, 1), Err(Code::Ban));
    assert_eq!(presence.user_count(), 0);
}

fn single_chunk(
    from: ShardAddr,
    raft_group: RaftGroupId,
    sessions: Vec<AnnouncedSession>,
) -> Announcement {
    Announcement { from, raft_group, term: 1, first: true, last: true, sessions }
}

/// An announced master session of "u".
fn master(index: u32, age_ms: i64) -> AnnouncedSession {
    AnnouncedSession {
        uid: "u".into(),
        conn: conn(index),
        device_flag: 0,
        level: Device::MASTER,
        device_id: format!("d{index}").into(),
        age_ms,
    }
}

#[test]
fn newer_master_session_wins_in_any_order() {
    for ages in [(5_000, 10), (10, 5_000)] {
        let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
        let (me, raft_group) = (ctx.me(), ctx.raft_group_of("u"));
        presence.on_announce(&mut ctx, single_chunk(me, raft_group, vec![master(1, ages.0)]));
        presence.on_announce(&mut ctx, single_chunk(OTHER, raft_group, vec![master(2, ages.1)]));
        let (newer, older) = if ages.0 < ages.1 { (1, 2) } else { (2, 1) };
        let remaining = presence.known_sessions_of(&ctx, "u", None);
        assert_eq!(remaining.iter().map(|session| session.conn).collect::<Vec<_>>(), [conn(newer)]);
        let kicked = ctx.tasks.iter().filter_map(|task| match task {
            Task::SendBatch { content: BatchContent::Kick { conn, .. }, .. } => Some(*conn),
            _ => None,
        });
        assert_eq!(kicked.collect::<Vec<_>>(), [conn(older)]);
    }
}

#[test]
fn new_leader_waits_for_announcements_or_timeout() {
    for is_silent in [false, true] {
        let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
        let (me, raft_group) = (ctx.me(), ctx.raft_group_of("u"));
        ctx.routing.set_up(OTHER.node, 1, 1, 0);
        presence.begin(&mut ctx, raft_group);
        presence.on_announce(&mut ctx, single_chunk(me, raft_group, Vec::new()));
        assert!(presence.sessions_of(&ctx, "u").is_none(), "the other node has not announced yet");
        if is_silent {
            ctx.now.mono_ms += ANNOUNCE_TIMEOUT_MS;
            presence.open_due(&mut ctx);
        } else {
            presence.on_announce(&mut ctx, single_chunk(OTHER, raft_group, vec![master(1, 0)]));
        }
        let count = presence.sessions_of(&ctx, "u").map(<[UserSession]>::len);
        assert_eq!(count, Some(usize::from(!is_silent)));
        let misses = |task: &Task| matches!(task, Task::Miss { at, .. } if *at == OTHER);
        assert_eq!(ctx.tasks.iter().any(misses), is_silent, "unannounced sessions miss pushes");
    }
}

#[test]
fn pushes_wait_for_last_announcement_chunk() {
    let (mut ctx, mut presence) = (context(Settings::default()), Presence::default());
    let (me, raft_group) = (ctx.me(), ctx.raft_group_of("u"));
    presence.begin(&mut ctx, raft_group);
    let mut announce = |first, last, sessions| {
        presence.on_announce(
            &mut ctx,
            Announcement { from: me, raft_group, term: 1, first, last, sessions },
        );
        presence.open_due(&mut ctx);
        presence.sessions_of(&ctx, "u").map(<[UserSession]>::len)
    };
    assert_eq!(announce(true, true, vec![master(1, 0)]), Some(1));
    assert_eq!(announce(true, false, Vec::new()), None, "the announcement is incomplete");
    assert_eq!(announce(false, true, vec![master(1, 0)]), Some(1));
}

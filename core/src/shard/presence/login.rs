//! Login authentication and session limits (docs/reference/client-protocol.md#login).

use super::{DRIFT_MS, Presence, UserSession};
use crate::{
    model::{channel_info::kind, connection::End, demo, id::ChannelId, row::Device},
    peer::envelope::{JwtLogin, Login, ShardResponse},
    protocol::reason_code::Code,
    settings::VISITOR_SUFFIX,
    shard::{
        cache::{StateCache, user::User},
        context::{Context, Rejected},
        routing::Incoming,
        task::Task,
    },
    util::{rejection_log::cause, secret},
};

/// Compares a token with the device's registered one in constant time. Returns the device level, or
/// the reason for the log.
pub(crate) fn check_registered_token(user: &User, flag: u8, token: &str) -> Result<u8, String> {
    // A revoked token is stored as an empty string.
    if token.is_empty() {
        return Err(
            "the client sent no token; register one with /user/token, or set tokenAuthOn: false"
                .to_owned(),
        );
    }
    let device = user.device(flag);
    if let Some(device) = device
        && user.has_token(flag, token)
    {
        return Ok(device.level);
    }
    Err(match (user.flag_of(token), device) {
        (Some(other), _) => format!(
            "token is registered for device flag {other}, but the client sent {flag}; register it with device_flag {flag}"
        ),
        (None, Some(device)) if device.token.is_empty() => format!(
            "the token for device flag {flag} was revoked; register a new one with /user/token"
        ),
        (None, Some(_)) => format!(
            "token does not match the one registered for device flag {flag}; give the client the token last sent to /user/token"
        ),
        (None, None) => format!(
            "no token is registered for device flag {flag}; register one with /user/token, or set tokenAuthOn: false"
        ),
    })
}

/// Returns the reason for the log if `/user/device_quit` has revoked a JWT.
pub(crate) fn check_jwt_current(
    user: &User,
    flag: u8,
    issued_ms: Option<i64>,
) -> Result<(), String> {
    match user.has_revoked_jwt(flag, issued_ms) {
        true => {
            Err("JWT has no valid iat later than /user/device_quit; issue a new one".to_owned())
        }
        false => Ok(()),
    }
}

/// Accepts `managerToken` or its previous value. The client's copy may end in a newline.
fn authenticate_superuser(ctx: &mut Context, login: &Login) -> bool {
    let token = secret::trim_newline(&login.token).as_bytes();
    let matches =
        |wanted: &str| !wanted.is_empty() && secret::constant_time_eq(token, wanted.as_bytes());
    if matches(&ctx.settings.manager_token) {
        return true;
    }
    let is_previous = matches(&ctx.settings.previous_manager_token);
    if is_previous {
        ctx.metrics.previous_token_used_ms = ctx.now.unix_ms;
    }
    is_previous
}

/// Returns the device level, or the reason authentication failed. `None`: the user must be loaded
/// first.
fn authenticate(
    ctx: &mut Context,
    cache: &mut StateCache,
    incoming: Incoming<'_>,
    login: &Login,
    jwt: Option<&JwtLogin>,
) -> Option<Result<u8, String>> {
    let Incoming { caller, request } = incoming;
    if login.uid == ctx.settings.manager_uid {
        let is_authenticated = authenticate_superuser(ctx, login);
        let reason = "superuser token does not match managerToken; set managerToken, and send it as the token";
        return Some(if is_authenticated { Ok(0) } else { Err(reason.to_owned()) });
    }
    if let Some(jwt) = jwt {
        let user = cache.user(ctx, &login.uid, || caller.replay(request))?;
        return Some(
            check_jwt_current(user, login.device_flag, jwt.issued_ms()).map(|()| jwt.level),
        );
    }
    if !ctx.settings.token_auth && !demo::is_name(&login.uid) {
        return Some(Ok(0));
    }
    let user = cache.user(ctx, &login.uid, || caller.replay(request))?;
    if ctx.settings.is_visitor(&login.uid) && !user.has_devices() {
        return Some(Ok(0));
    }
    if !user.has_devices() && login.uid.ends_with(VISITOR_SUFFIX) {
        let reason = "visitor has no token; register one with /user/token, or set customerService.visitorsOn: true";
        return Some(Err(reason.to_owned()));
    }
    Some(check_registered_token(user, login.device_flag, &login.token))
}

impl Presence {
    /// Handles a login request. `jwt` is given if it has a valid JWT. Earlier messages
    /// must already have been delivered, because they are only for existing sessions.
    pub(crate) fn on_login(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        incoming: Incoming<'_>,
        login: &Login,
        jwt: Option<&JwtLogin>,
    ) {
        let Incoming { caller, request } = incoming;
        let raft_group = ctx.raft_group_of(&login.uid);
        if !ctx.has_lease(raft_group) {
            return ctx.respond(caller, ShardResponse::NotLeader);
        }
        let reject = |ctx: &mut Context, reason: &str, code| {
            ctx.log_rejection(Rejected::Connect, &login.uid, reason);
            ctx.respond(caller, ShardResponse::Code(code));
        };
        let level = match authenticate(ctx, cache, incoming, login, jwt) {
            None => return,
            Some(Ok(level)) => level,
            Some(Err(reason)) => return reject(ctx, &reason, Code::AuthFail),
        };
        let personal = ChannelId::new(login.uid.clone(), kind::PERSON);
        let Some(personal) = cache.channel(ctx, &personal, || caller.replay(request)) else {
            return;
        };
        let info = personal.info();
        if info.ban {
            return reject(ctx, cause(Code::Ban), Code::Ban);
        }
        let mut new = UserSession {
            session: login.session,
            device_flag: login.device_flag,
            level,
            device_id: login.device_id.clone(),
            since_ms: ctx.now.clock_ms(),
            uncertainty_ms: DRIFT_MS,
        };
        let sessions =
            self.users_of(raft_group).map_or(&[][..], |users| users.sessions_of(&login.uid));
        let stays = |old: &&UserSession| old.session != new.session && new.replaces(old).is_none();
        if sessions.iter().filter(stays).count() >= ctx.settings.sessions_per_user_max {
            let reason = "per-user session limit reached; close a session, or raise limits.connectionPerUserMax";
            return reject(ctx, reason, Code::RateLimit);
        }
        if level == Device::MASTER {
            cache.change_user(&login.uid, User::invalidate_unread);
        }
        // A retransmitted login finds its session already registered.
        let users = self.0.get_mut(&raft_group);
        let known = users.and_then(|users| users.remove(login.session, &login.uid));
        if let Some(known) = &known {
            (new.since_ms, new.uncertainty_ms) = (known.since_ms, known.uncertainty_ms);
        }
        // The latest login wins, regardless of node clocks.
        self.close_sessions(ctx, &login.uid, |old| new.replaces(old));
        self.add(raft_group, login.uid.clone(), new.clone());
        if known.is_none() {
            self.report_session(ctx, &login.uid, &new, End::Open);
        }
        let (session, uid, send_ban) = (login.session, login.uid.clone(), info.send_ban);
        let response = ShardResponse::LoginAccepted { session, uid, level, send_ban };
        ctx.tasks.push_back(Task::Respond { caller, response });
    }
}

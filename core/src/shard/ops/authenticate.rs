//! Authentication of the client API's requests: the checks of a CONNECT, without a session.
//!
//! The requesting shard has a JWT verified. The leader of the user's Raft group checks registered
//! tokens, revocations, erasures and bans.

use super::{
    erasure::erasure_rejection,
    table::{Incoming, requests},
};
use crate::{
    effect::Effect,
    model::{
        channel_info::kind,
        id::{ChannelId, SYSTEM_UID, has_special_char},
        jwt::{TokenCheck, TokenError, TokenGrant, TokenOrigin, is_jwt},
    },
    peer::envelope::{ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    request::{Credentials, Denial, Failure, Proof, Reply, Request, RequestToken},
    shard::{
        Shard,
        context::{Context, Rejected},
        presence::login::{check_jwt_current, check_registered_token},
        routing::{Destination, Requester},
    },
    util::rejection_log::cause,
};

requests! {
    Authenticate(credentials) => {
        size: credentials.uid.len() + match &credentials.proof {
            Proof::Token { token, .. } => token.len(),
            Proof::Jwt { .. } => 0,
        },
        adds_data: false,
        serve: |shard, incoming| {
            if let Some(reply) = shard.authenticate(incoming, &credentials) {
                shard.ctx.reply(incoming.caller, reply);
            }
        },
    }
}

/// Starts an authentication on the shard that received it from the API.
pub(super) fn begin(ctx: &mut Context, caller: RequestToken, credentials: Credentials) {
    let uid = &*credentials.uid;
    if uid.trim().is_empty()
        || uid.len() > ctx.settings.uid_size_max
        || has_special_char(uid)
        || uid == SYSTEM_UID
        || uid == &*ctx.settings.manager_uid
    {
        return ctx.reply_local(caller, Reply::Denied(Denial::Unauthenticated));
    }
    match credentials.proof {
        Proof::Token { token, requires_flag_claim } if ctx.settings.jwt_on && is_jwt(&token) => {
            let Credentials { uid, device_flag, .. } = credentials;
            let origin = TokenOrigin::Api(ctx.me().shard, caller);
            let check = TokenCheck { origin, uid, device_flag, requires_flag_claim, token };
            ctx.out.effects.push(Effect::CheckToken(Box::new(check)));
        }
        Proof::Token { .. } | Proof::Jwt { .. } => submit(ctx, credentials, Requester::Api(caller)),
    }
}

fn submit(ctx: &mut Context, credentials: Credentials, requester: Requester) {
    let to = Destination::RaftGroup(ctx.raft_group_of(&credentials.uid));
    ctx.request(ShardRequest::Api(Request::Authenticate(Box::new(credentials))), to, requester);
}

fn deny(ctx: &mut Context, uid: &str, reason: &str, denial: Denial) -> Reply {
    ctx.log_rejection(Rejected::ClientApi, uid, reason);
    Reply::Denied(denial)
}

impl Shard {
    /// Resumes a login or a request. An invalid JWT may still match a registered token.
    pub(in crate::shard) fn on_token_checked(
        &mut self,
        check: TokenCheck,
        outcome: Result<TokenGrant, TokenError>,
    ) {
        let TokenCheck { origin, uid, device_flag, requires_flag_claim, token } = check;
        let (proof, requester) = match (origin, outcome) {
            (TokenOrigin::Connect(conn), _) => {
                return self.sessions.on_token_checked(&mut self.ctx, conn, outcome);
            }
            (TokenOrigin::Api(_, caller), Ok(TokenGrant { issued_ms, .. })) => {
                (Proof::Jwt { issued_ms }, Requester::Api(caller))
            }
            (TokenOrigin::Api(_, caller), Err(error)) => {
                let requester = Requester::InvalidJwt { caller, uid: uid.clone(), error };
                (Proof::Token { token, requires_flag_claim }, requester)
            }
        };
        submit(&mut self.ctx, Credentials { uid, device_flag, proof }, requester);
    }

    /// Completes the authentication of a token that did not pass as a JWT.
    pub(in crate::shard) fn on_invalid_jwt_compared(
        &mut self,
        caller: RequestToken,
        uid: &str,
        error: TokenError,
        response: ShardResponse,
    ) {
        let failed = Reply::Failed(Failure::NoLeader);
        let mut reply = if let ShardResponse::Reply(reply) = response { reply } else { failed };
        if reply == Reply::Denied(Denial::Unauthenticated) {
            self.ctx.metrics.jwts_rejected.increment(error.kind());
            self.ctx.log_rejection(Rejected::ClientApi, uid, error.description());
            if error == TokenError::Unchecked {
                reply = Reply::Failed(Failure::Busy);
            }
        }
        self.ctx.reply_local(caller, reply);
    }

    /// Returns the reply, unless the request was rejected or will be replayed.
    fn authenticate(
        &mut self,
        incoming: Incoming<'_>,
        Credentials { uid, device_flag, proof }: &Credentials,
    ) -> Option<Reply> {
        let Incoming { caller, request } = incoming;
        if self.ctx.are_logins_paused {
            return Some(Reply::Failed(Failure::NoLeader));
        }
        if self.cache.sheds_clients() {
            self.ctx.metrics.shed += 1;
            return Some(Reply::Failed(Failure::Busy));
        }
        let replica = self.leased(caller, self.ctx.raft_group_of(uid))?;
        let issued_ms = if let Proof::Jwt { issued_ms } = proof { Some(*issued_ms) } else { None };
        if let Some(reason) = erasure_rejection(replica, uid, issued_ms) {
            return Some(deny(&mut self.ctx, uid, reason, Denial::Unauthenticated));
        }
        let ctx = &mut self.ctx;
        let personal = ChannelId::new(uid.clone(), kind::PERSON);
        let Some(user) = self.cache.user(ctx, uid, || caller.replay(request)) else {
            self.cache.prefetch_channel(ctx, personal);
            return None;
        };
        let checked = match proof {
            Proof::Token { token, .. } => {
                check_registered_token(user, *device_flag, token).map(drop)
            }
            Proof::Jwt { issued_ms } => check_jwt_current(user, *device_flag, *issued_ms),
        };
        if let Err(reason) = checked {
            return Some(deny(ctx, uid, &reason, Denial::Unauthenticated));
        }
        let info = self.cache.channel(ctx, &personal, || caller.replay(request))?.info();
        if info.ban {
            return Some(deny(ctx, uid, cause(Code::Ban), Denial::Forbidden));
        }
        Some(Reply::Authenticated { send_ban: info.send_ban })
    }
}

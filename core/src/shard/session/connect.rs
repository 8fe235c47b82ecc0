//! CONNECT and CONNACK (docs/reference/client-protocol.md#login).

use std::sync::Arc;

use rand_core::Rng as _;

use super::{
    ConnState, Jwt, Keys, Live, LocalSession, PendingLogin, ReadAction, Session, Sessions,
    unacked::UnackedQueue,
};
use crate::{
    effect::Effect,
    model::{
        id::{ConnId, Name, SYSTEM_DEVICE, SYSTEM_UID, has_special_char},
        jwt::{TokenCheck, TokenError, TokenGrant, TokenOrigin},
    },
    peer::envelope::{JwtLogin, Login, ShardRequest},
    protocol::{
        crypto::{SALT_SIZE, ServerKey},
        frame::{self, Connack, Connect, Frame, encode},
        jsonrpc::{self, ConnectResult, Dialect, RpcConnect, RpcId},
        notification::Updates,
        outbound::Framing,
        reason_code::Code,
        websocket::CloseCode,
    },
    shard::{
        context::{Context, Rejected},
        routing::{Destination, Requester},
    },
    util::rejection_log::cause,
};

/// The lifetime of a server key pair. Reuse saves X25519 work; session keys remain independent.
const SERVER_KEY_MS: u64 = 60_000;

impl Sessions {
    pub(super) fn on_rpc_connect(
        &mut self,
        ctx: &mut Context,
        link: &mut ConnState,
        rpc: &RpcConnect<'_>,
        id: RpcId<'static>,
    ) -> ReadAction {
        let connect = Connect {
            version: rpc.version,
            device_flag: rpc.device_flag,
            device_id: &rpc.device_id,
            uid: &rpc.uid,
            token: &rpc.token,
            client_timestamp: rpc.client_timestamp,
            client_key: "",
        };
        let needs_v3 = rpc.needs_v3(&id);
        let action = self.on_connect(ctx, link, &connect, Some(id));
        if let Session::Authenticating(pending) = &mut link.session {
            pending.needs_v3 = needs_v3;
        }
        action
    }

    pub(super) fn on_connect(
        &mut self,
        ctx: &mut Context,
        link: &mut ConnState,
        connect: &Connect<'_>,
        rpc_id: Option<RpcId<'static>>,
    ) -> ReadAction {
        link.resolve_client_address(ctx, None);
        ctx.metrics.connect_frames += 1;
        ctx.metrics.connect_bytes += connect.size();
        let uid = connect.uid;
        let size_max = ctx.settings.uid_size_max;
        let is_invalid = uid.trim().is_empty()
            || has_special_char(uid)
            || uid.len() > size_max
            || connect.device_id.len() > size_max;
        if is_invalid {
            let reason = "uid is empty, too long or contains @, # or &; or device ID is too long";
            ctx.log_rejection(Rejected::Connect, uid, reason);
            // WuKongIM v2 sends no response to binary clients.
            if let Some(id) = &rpc_id {
                link.write(ctx, true, |out| jsonrpc::encode_error(out, Some(id), 0, reason));
            }
            return ReadAction::Close(CloseCode::Policy);
        }
        let mut pending = PendingLogin {
            uid: uid.into(),
            device_id: connect.device_id.into(),
            device_flag: connect.device_flag,
            version: connect.version,
            client_timestamp: connect.client_timestamp,
            keys: None,
            rpc_id,
            needs_v3: false,
            login: 0,
            jwt: Jwt::None,
        };
        if uid == SYSTEM_UID || connect.device_id == SYSTEM_DEVICE {
            ctx.log_rejection(
                Rejected::Connect,
                uid,
                "uid or device ID is reserved for the server",
            );
            link.reject_connect(ctx, &pending, Code::AuthFail);
            return ReadAction::Close(CloseCode::Policy);
        }
        if ctx.is_cut_off_from(ctx.raft_group_of(uid)) {
            link.reject_retryable(ctx, &pending, "this node is cut off from the cluster");
            return ReadAction::Close(CloseCode::GoingAway);
        }
        if ctx.are_logins_paused && uid != &*ctx.settings.manager_uid {
            let reason = "logins are paused; repeat recent removals, then run `jindou cluster unpause logins`";
            link.reject_retryable(ctx, &pending, reason);
            return ReadAction::Close(CloseCode::GoingAway);
        }
        if pending.rpc_id.is_none() && !ctx.settings.encryption_off {
            let salt = new_salt(ctx);
            let server_key = self.server_key(ctx);
            match server_key.agree(connect.client_key, salt) {
                Ok(cipher) => {
                    let server_key = server_key.public_base64().to_owned();
                    pending.keys = Some(Keys { cipher, server_key, salt });
                }
                Err(_) => {
                    ctx.log_rejection(Rejected::Connect, uid, cause(Code::ClientKeyIsEmpty));
                    link.reject_connect(ctx, &pending, Code::ClientKeyIsEmpty);
                    return ReadAction::Close(CloseCode::Policy);
                }
            }
        }
        let token: Name = connect.token.into();
        if ctx.settings.should_verify_jwt(uid, &token) {
            let check = TokenCheck {
                origin: TokenOrigin::Connect(link.conn),
                uid: pending.uid.clone(),
                device_flag: pending.device_flag,
                requires_flag_claim: false,
                token: token.clone(),
            };
            ctx.out.effects.push(Effect::CheckToken(Box::new(check)));
            pending.jwt = Jwt::Verifying(token);
        } else {
            pending.request_login(ctx, link.conn, ShardRequest::Login, token);
        }
        link.session = Session::Authenticating(Box::new(pending));
        ReadAction::Pause
    }

    /// Continues a login after JWT verification. An invalid JWT may still match a stored token.
    pub(crate) fn on_token_checked(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        outcome: Result<TokenGrant, TokenError>,
    ) {
        let Some(Some(entry)) = self.conns.get_mut(conn.index()) else {
            return;
        };
        let Session::Authenticating(pending) = &mut entry.link.session else {
            return;
        };
        // The table entry may have been reused by another connection.
        if entry.link.conn != conn {
            return;
        }
        let Jwt::Verifying(token) = std::mem::replace(&mut pending.jwt, Jwt::None) else {
            return;
        };
        match outcome {
            Ok(grant @ TokenGrant { until_ms, .. }) => {
                let left_ms = u64::try_from(until_ms.saturating_sub(ctx.now.unix_ms)).unwrap_or(0);
                pending.jwt = Jwt::Valid { until_ms: ctx.now.mono_ms.saturating_add(left_ms) };
                let request = |login| ShardRequest::JwtLogin(Box::new(JwtLogin::new(login, grant)));
                pending.request_login(ctx, conn, request, "".into());
            }
            Err(error) => {
                pending.jwt = Jwt::Invalid(error);
                pending.request_login(ctx, conn, ShardRequest::Login, token);
            }
        }
    }

    /// The connection's login request has been repeated under a new ID.
    pub(crate) fn set_login_id(&mut self, conn: ConnId, id: u64) {
        if let Some(mut entry) = self.take_conn(conn) {
            if let Session::Authenticating(pending) = &mut entry.link.session {
                pending.login = id;
            }
            self.put_conn(entry);
        }
    }

    /// Completes a login with the presence owner's response.
    pub(crate) fn on_logged_in(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        outcome: Result<(u8, bool), Code>,
    ) {
        let Some(mut entry) = self.take_conn(conn) else {
            return;
        };
        let session = std::mem::replace(&mut entry.link.session, Session::Greeting);
        let Session::Authenticating(pending) = session else {
            entry.link.session = session;
            return self.put_conn(entry);
        };
        let (device_level, send_ban) = match outcome {
            Ok(welcome) => welcome,
            Err(Code::AuthFail) if matches!(pending.jwt, Jwt::Invalid(TokenError::Unchecked)) => {
                ctx.metrics.jwts_rejected.increment(TokenError::Unchecked.kind());
                entry.link.reject_retryable(ctx, &pending, TokenError::Unchecked.description());
                entry.link.session = Session::Authenticating(pending);
                return self.disconnect(ctx, entry, CloseCode::GoingAway);
            }
            Err(code) => {
                entry.link.reject_connect(ctx, &pending, code);
                // An earlier transmission may have registered the session; ending it in this state withdraws that.
                entry.link.session = Session::Authenticating(pending);
                return self.disconnect(ctx, entry, CloseCode::Policy);
            }
        };
        ctx.metrics.connects += 1;
        let detected = pending.needs_v3.then_some(Dialect::V3);
        let dialect = entry.inbound.dialect().or(detected).unwrap_or(ctx.settings.json_dialect);
        let json = pending.rpc_id.is_some().then_some(dialect);
        entry.link.write_connack(ctx, &pending, json, Code::Success);
        let version = pending.version.min(frame::VERSION_LATEST);
        let PendingLogin { uid, device_id, device_flag, keys, jwt, .. } = *pending;
        entry.inbound.set_version(version);
        let framing = Framing::of(entry.link.transport, json.is_some());
        if let Some(users) = &mut self.users {
            users.add(&uid, LocalSession { conn, since_ms: ctx.now.clock_ms(), is_open: true });
        }
        entry.link.session = Session::Live(Box::new(Live {
            uid,
            device_flag,
            device_level,
            version,
            json,
            framing,
            cipher: keys.map(|keys| keys.cipher),
            send_ban,
            updates: Updates::Off,
            no_cursors_term: None,
            device_id,
            since_ms: ctx.now.clock_ms(),
            until_ms: if let Jwt::Valid { until_ms } = jwt { until_ms } else { u64::MAX },
            history: None,
            unacked: UnackedQueue::new(&ctx.memory.unacked),
            rpc_sends: None,
            waiting: 0,
            sender: None,
        }));
        self.session_count += 1;
        entry.link.active_mono_ms = ctx.now.mono_ms;
        self.read_frames(ctx, entry, &mut [], 0);
        self.submit_sends(ctx);
    }

    fn server_key(&mut self, ctx: &mut Context) -> Arc<ServerKey> {
        let now = ctx.now.mono_ms;
        if let Some((created_ms, key)) = &self.server_key
            && now < created_ms + SERVER_KEY_MS
        {
            return key.clone();
        }
        let mut seed = [0; 32];
        ctx.rng.fill_bytes(&mut seed);
        let key = Arc::new(ServerKey::from_seed(seed));
        self.server_key = Some((now, key.clone()));
        key
    }
}

impl PendingLogin {
    /// Sends the login request to the leader of the user's Raft group.
    fn request_login(
        &mut self,
        ctx: &mut Context,
        conn: ConnId,
        request: impl FnOnce(Login) -> ShardRequest,
        token: Name,
    ) {
        let login = Login {
            session: ctx.session(conn),
            uid: self.uid.clone(),
            device_flag: self.device_flag,
            device_id: self.device_id.clone(),
            token,
        };
        let to = Destination::RaftGroup(ctx.raft_group_of(&self.uid));
        self.login = ctx.request(request(login), to, Requester::Session(conn));
    }
}

impl ConnState {
    /// Rejects a CONNECT whose login request has timed out.
    pub(super) fn reject_timed_out_login(&mut self, ctx: &mut Context) {
        let session = std::mem::replace(&mut self.session, Session::Greeting);
        if let Session::Authenticating(pending) = &session {
            self.reject_retryable(
                ctx,
                pending,
                "login timed out waiting for the user's Raft group",
            );
        }
        self.session = session;
    }

    /// Rejects a login that may be retried. Only JSON-RPC clients get a response, because
    /// `wukongimjssdk` never retries after a failed CONNACK.
    fn reject_retryable(&mut self, ctx: &mut Context, pending: &PendingLogin, reason: &str) {
        ctx.log_rejection(Rejected::Connect, &pending.uid, reason);
        if pending.rpc_id.is_some() {
            self.reject_connect(ctx, pending, Code::SystemError);
        }
    }

    fn reject_connect(&mut self, ctx: &mut Context, pending: &PendingLogin, code: Code) {
        ctx.metrics.connects_rejected += 1;
        ctx.metrics.connects_rejected_by_code.increment(code);
        if code == Code::AuthFail {
            if let Jwt::Invalid(error) = pending.jwt {
                ctx.metrics.jwts_rejected.increment(error.kind());
                ctx.log_rejection(Rejected::Connect, &pending.uid, error.description());
            }
            // The presence owner, possibly on another node, logs the uid. Log the address here to
            // identify token guessing.
            let reason = "authentication failed";
            ctx.log_rejection(Rejected::Connection, &self.peer.ip().to_string(), reason);
        }
        match &pending.rpc_id {
            Some(id) => {
                self.write(ctx, true, |out| {
                    jsonrpc::encode_error(out, Some(id), code.into(), code.name());
                });
            }
            None => self.write_connack(ctx, pending, None, code),
        }
    }

    fn write_connack(
        &mut self,
        ctx: &mut Context,
        pending: &PendingLogin,
        json: Option<Dialect>,
        code: Code,
    ) {
        let version = pending.version.min(frame::VERSION_LATEST);
        let time_diff = ctx.now.unix_ms.saturating_sub(pending.client_timestamp);
        let node_id = ctx.settings.node.0;
        let written = ctx.metrics.traffic.bytes_out;
        if let (Some(id), Some(dialect)) = (&pending.rpc_id, json) {
            let result =
                ConnectResult { server_version: version, time_diff, reason: code.into(), node_id };
            self.write(ctx, true, |out| jsonrpc::encode_connect_result(out, dialect, id, &result));
            ctx.metrics.connack_bytes += ctx.metrics.traffic.bytes_out - written;
            return;
        }
        let keys = pending.keys.as_ref().filter(|_| code == Code::Success);
        let salt = keys.map_or("", |keys| std::str::from_utf8(&keys.salt).unwrap_or_default());
        let connack = Frame::Connack(Connack {
            server_version: (pending.version > 3).then_some(version),
            time_diff,
            reason: code.into(),
            server_key: keys.map_or("", |keys| &keys.server_key),
            salt,
            node_id,
        });
        self.write(ctx, false, |out| {
            // All strings are short: this cannot fail.
            let _ = encode(&connack, version, out);
        });
        ctx.metrics.connack_bytes += ctx.metrics.traffic.bytes_out - written;
    }
}

fn new_salt(ctx: &mut Context) -> [u8; SALT_SIZE] {
    const ALPHABET: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut salt = [0u8; SALT_SIZE];
    ctx.rng.fill_bytes(&mut salt);
    salt.map(|byte| ALPHABET.get(usize::from(byte) % 62).copied().unwrap_or(b'0'))
}

//! Credentials are checked like those of a CONNECT.

use jindou_core::model::{
    erasure::{ErasureCommand, ErasureRequest},
    jwt::{TokenError, TokenGrant},
};

use super::*;

const JWT: &str = "eyJhbGciOiJFUzI1NiJ9.e30.c2ln";
const ACCEPTED: Reply = Reply::Authenticated { send_ban: false };
const UNAUTHENTICATED: Reply = Reply::Denied(Denial::Unauthenticated);
const VALID: Result<TokenGrant, TokenError> =
    Ok(TokenGrant { level: 0, until_ms: i64::MAX, issued_ms: None });

fn world() -> World {
    World::with(Settings {
        shard_count: 3,
        raft_group_count: 8,
        token_auth: true,
        jwt_on: true,
        visitor_suffix: "_visitor".into(),
        manager_token: "secret".into(),
        ..Settings::default()
    })
}

fn register(world: &mut World, uid: &str, token: &str) {
    let (device_flag, device_level, token) = (1, 0, token.into());
    let request = Request::SetToken { uid: uid.into(), device_flag, device_level, token };
    assert_eq!(world.request_wait(uid, request), Reply::Done);
}

fn request(uid: &str, flag: u8, token: &str) -> Request {
    Request::Authenticate(Credentials::new(uid.into(), flag, token.into(), true).into())
}

fn check(world: &mut World, uid: &str, flag: u8, token: &str) -> Reply {
    world.request_wait(uid, request(uid, flag, token))
}

fn check_jwt(world: &mut World, outcome: Result<TokenGrant, TokenError>) -> Reply {
    let token = world.request("ann", request("ann", 1, JWT));
    world.run();
    assert!(world.token_checks[0].requires_flag_claim);
    world.complete_token_check(outcome);
    world.take_reply(token).unwrap()
}

#[test]
fn token_is_valid_for_its_device_until_replacement_or_logout() {
    let world = &mut world();
    register(world, "ann", "first");
    world.restart();
    let entries = world.log_len(world.raft_group_of("ann"));
    assert_eq!(check(world, "ann", 1, "first"), ACCEPTED);
    for (uid, flag, token) in [("ann", 0, "first"), ("ann", 1, "firs"), ("bob", 1, "first")] {
        assert_eq!(check(world, uid, flag, token), UNAUTHENTICATED, "{uid} {flag} {token}");
    }
    let online = world.request_wait("ann", Request::Online { uids: vec!["ann".into()] });
    assert_eq!(online, Reply::Online(Vec::new()));
    assert_eq!(world.log_len(world.raft_group_of("ann")), entries);

    register(world, "ann", "second");
    assert_eq!(check(world, "ann", 1, "first"), UNAUTHENTICATED);
    assert_eq!(check(world, "ann", 1, "second"), ACCEPTED);
    world.request_wait("ann", Request::QuitDevices { uid: "ann".into(), device_flags: vec![1] });
    for token in ["second", ""] {
        assert_eq!(check(world, "ann", 1, token), UNAUTHENTICATED);
    }
}

#[test]
fn token_and_ban_are_read_concurrently() {
    let world = &mut world();
    register(world, "ann", "token");
    world.restart();
    let before = world.read_count;
    world.hold_reads = true;
    let token = world.request("ann", request("ann", 1, "token"));
    world.run();
    assert_eq!(world.read_count - before, 2);
    world.release_reads();
    assert_eq!((world.take_reply(token), world.read_count - before), (Some(ACCEPTED), 2));
}

#[test]
fn reserved_uids_and_visitors_without_a_token_are_rejected() {
    let world = &mut world();
    let manager = world.settings.manager_uid.clone();
    for uid in ["____system", &*manager, "a@b", " "] {
        register(world, uid, "secret");
        assert_eq!(check(world, uid, 1, "secret"), UNAUTHENTICATED, "{uid}");
    }
    for token in ["", "secret"] {
        assert_eq!(check(world, "a_visitor", 1, token), UNAUTHENTICATED);
    }
    register(world, "a_visitor", "secret");
    assert_eq!(check(world, "a_visitor", 1, "secret"), ACCEPTED);
}

#[test]
fn bans_are_reported_only_with_valid_credentials() {
    let world = &mut world();
    register(world, "ann", "token");
    set_flag(world, ChannelId::new("ann", 1), Flag::SendBan, true);
    assert_eq!(check(world, "ann", 1, "token"), Reply::Authenticated { send_ban: true });
    set_flag(world, ChannelId::new("ann", 1), Flag::Ban, true);
    assert_eq!(check(world, "ann", 1, "token"), FORBIDDEN);
    assert_eq!(check_jwt(world, VALID), FORBIDDEN);
    assert_eq!(check(world, "ann", 1, "wrong"), UNAUTHENTICATED);
}

#[test]
fn invalid_jwt_may_be_a_registered_token() {
    let world = &mut world();
    assert_eq!(check_jwt(world, VALID), ACCEPTED);
    assert_eq!(check_jwt(world, Err(TokenError::Expired)), UNAUTHENTICATED);
    assert_eq!(check_jwt(world, Err(TokenError::Unchecked)), Reply::Failed(Failure::Busy));
    register(world, "ann", JWT);
    for error in [TokenError::Signature, TokenError::Unchecked] {
        assert_eq!(check_jwt(world, Err(error)), ACCEPTED);
    }
}

#[test]
fn erasure_rejects_tokens_and_jwts() {
    let world = &mut world();
    register(world, "ann", "token");
    let start = ErasureCommand::Start { uid: "ann".into(), keep_messages: true };
    let write = ErasureRequest::Write(world.raft_group_of("ann"), start);
    world.request_wait("ann", Request::Erasure(write.into()));
    assert_eq!(check(world, "ann", 1, "token"), UNAUTHENTICATED);
    assert_eq!(check_jwt(world, VALID), UNAUTHENTICATED);
}

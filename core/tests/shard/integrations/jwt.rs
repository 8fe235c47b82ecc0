//! Client JWT authentication: verification, fallback to registered tokens, and expiry.

use crate::{
    nodes::Nodes,
    world::{Client, World},
};
use jindou_core::{
    model::jwt::{TokenError, TokenErrorKind, TokenGrant},
    request::{Reply, Request},
    settings::{Settings, VISITOR_SUFFIX},
};

/// A string shaped like a JWT.
const JWT: &str = "eyJhbGciOiJFUzI1NiJ9.e30.c2ln";

fn world_with_auth(shard_count: u16) -> World {
    let (token_auth, jwt_on) = (true, true);
    World::with(Settings {
        shard_count,
        raft_group_count: 8,
        token_auth,
        jwt_on,
        visitor_suffix: VISITOR_SUFFIX.into(),
        ..Settings::default()
    })
}

/// Starts a login as "ann" with a JWT.
fn connect_with_jwt(world: &mut World, device: &str) -> Client {
    let (client, response) = world.try_connect("ann", device, 0, JWT);
    assert!(response.is_null(), "{response}");
    client
}

fn grant(world: &World, level: u8, ms: i64) -> Result<TokenGrant, TokenError> {
    Ok(TokenGrant { level, until_ms: world.now.unix_ms + ms, issued_ms: None })
}

fn store_token(world: &mut World, token: &str) {
    let (device_flag, device_level, token) = (0, 0, token.into());
    let request = Request::SetToken { uid: "ann".into(), device_flag, device_level, token };
    assert!(matches!(world.request_wait("ann", request), Reply::Done));
}

#[test]
fn valid_jwt_authenticates_until_expiry() {
    let mut world = world_with_auth(3);
    let phone = connect_with_jwt(&mut world, "phone");
    let check = world.token_checks[0].clone();
    assert_eq!((&*check.uid, check.device_flag, &*check.token), ("ann", 0, JWT));
    world.complete_token_check(grant(&world, 1, 60_000));
    assert_eq!(world.take_output(phone)[0]["result"]["reasonCode"], 1);
    assert_eq!(world.send_wait(phone, "bob", 1, "1").0, 1);

    // A new login from the same device replaces the old session.
    world.advance(50_000);
    let renewed = connect_with_jwt(&mut world, "phone");
    assert!(!world.is_closed(phone));
    world.complete_token_check(grant(&world, 1, 60_000));
    assert!(world.is_closed(phone) && world.take_output(phone).is_empty());
    world.take_output(renewed);
    world.advance(50_000);
    assert!(!world.is_closed(renewed));
    world.advance(11_000);
    assert!(world.is_closed(renewed));
    assert!(world.take_output(renewed).is_empty(), "no DISCONNECT, so that the client reconnects");
}

#[test]
fn master_jwt_kicks_other_devices() {
    let mut world = world_with_auth(2);
    let slave = connect_with_jwt(&mut world, "old");
    world.complete_token_check(grant(&world, 0, 60_000));
    world.take_output(slave);
    let master = connect_with_jwt(&mut world, "new");
    world.complete_token_check(grant(&world, 1, 60_000));
    assert_eq!(world.take_output(slave)[0]["params"]["reason"], "login in other device");
    assert!(world.is_closed(slave) && !world.is_closed(master));
}

#[test]
fn invalid_jwt_falls_back_to_registered_token() {
    let mut world = world_with_auth(1);
    let rejected = connect_with_jwt(&mut world, "d");
    world.complete_token_check(Err(TokenError::Expired));
    assert_eq!(world.take_output(rejected)[0]["error"]["code"], 2);
    assert!(world.is_closed(rejected));
    let logged =
        |world: &World, needle: &str| world.warnings.iter().any(|line| line.contains(needle));
    assert!(logged(&world, "JWT has expired"), "{:?}", world.warnings);

    store_token(&mut world, JWT);
    let stored = connect_with_jwt(&mut world, "d");
    world.complete_token_check(Err(TokenError::Signature));
    assert_eq!(world.take_output(stored)[0]["result"]["reasonCode"], 1);
    world.advance(100_000);
    assert!(!world.is_closed(stored));
    store_token(&mut world, "plain");
    let (_, response) = world.try_connect("ann", "d", 0, "plain");
    assert_eq!(response["result"]["reasonCode"], 1);
    assert!(world.token_checks.is_empty(), "the token is not shaped like a JWT");

    let Reply::Metrics(metrics) = world.request_wait("ann", Request::Metrics) else {
        panic!("no metrics")
    };
    let rejected = [TokenErrorKind::Time, TokenErrorKind::Signature]
        .map(|error| metrics.jwts_rejected.get(error));
    assert_eq!(rejected, [1, 0], "a successful fallback is not a rejection");
}

/// An authentication failure would stop a client with a valid token from retrying.
#[test]
fn unverifiable_jwt_gets_retryable_error() {
    let mut world = world_with_auth(1);
    let client = connect_with_jwt(&mut world, "d");
    world.complete_token_check(Err(TokenError::Unchecked));
    assert_eq!(world.take_output(client)[0]["error"]["code"], 15);
    assert!(world.is_closed(client));
    // Verification never completes.
    let client = connect_with_jwt(&mut world, "d");
    world.advance(4_500);
    assert_eq!(world.take_output(client)[0]["error"]["code"], 15);
    assert!(world.is_closed(client));
    world.complete_token_check(grant(&world, 0, 60_000));
    assert!(world.take_output(client).is_empty());
}

#[test]
fn superuser_and_visitors_skip_jwt_verification() {
    let mut world = world_with_auth(1);
    let (_, response) = world.try_connect("____manager", "d", 0, JWT);
    assert_eq!(response["error"]["code"], 2);
    let (_, response) = world.try_connect("kim___vstr", "d", 0, JWT);
    assert_eq!(response["result"]["reasonCode"], 1);
    assert!(world.token_checks.is_empty());
}

#[test]
fn jwt_login_requires_capable_presence_owner() {
    let mut nodes = Nodes::new(&[2, 1, 3, 2], 3, 8);
    nodes.restart_with(3, |settings| (settings.token_auth, settings.jwt_on) = (true, true));
    for owner in 0..3 {
        nodes.lead(nodes.raft_group_of("ann"), owner);
        nodes.run();
        let ann = nodes.begin_connect_with_token(3, ("ann", "d"), JWT);
        nodes.advance(100);
        assert_eq!(nodes.take_output(ann)[0]["result"]["reasonCode"], 1);
    }
}

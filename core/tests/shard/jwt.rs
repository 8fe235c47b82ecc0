//! Client JWT authentication: verification, fallback to registered tokens, and expiry.

use crate::{
    nodes::Nodes,
    world::{Client, World},
};
use jindou_core::{
    request::{Reply, Request},
    settings::Settings,
    token::{TokenFault, TokenGrant},
};

/// A string shaped like a JWT.
const JWT: &str = "eyJhbGciOiJFUzI1NiJ9.e30.c2ln";

fn closed(shard_count: u16) -> World {
    let (token_auth, jwt_on) = (true, true);
    World::with(Settings { shard_count, slot_count: 8, token_auth, jwt_on, ..Settings::default() })
}

/// Starts a login as "ann" with a JWT.
fn show(world: &mut World, device: &str) -> Client {
    let (client, answer) = world.try_connect("ann", device, 0, JWT);
    assert!(answer.is_null(), "{answer}");
    client
}

fn grant(world: &World, level: u8, ms: i64) -> Result<TokenGrant, TokenFault> {
    Ok(TokenGrant { level, until_ms: world.now.unix_ms + ms })
}

fn store_token(world: &mut World, token: &str) {
    let (device_flag, device_level, token) = (0, 0, token.into());
    let request = Request::SetToken { uid: "ann".into(), device_flag, device_level, token };
    assert!(matches!(world.ask_wait("ann", request), Reply::Done));
}

#[test]
fn a_good_jwt_lets_in_at_its_level_until_it_expires() {
    let mut world = closed(3);
    let phone = show(&mut world, "phone");
    let check = world.shown[0].clone();
    assert_eq!((&*check.uid, check.device_flag, &*check.token), ("ann", 0, JWT));
    world.checked(grant(&world, 1, 60_000));
    assert_eq!(world.heard(phone)[0]["result"]["reasonCode"], 1);
    assert_eq!(world.send_wait(phone, "bob", 1, "1").0, 1);

    // A new login from the same device replaces the old session.
    world.advance(50_000);
    let renewed = show(&mut world, "phone");
    assert!(!world.is_closed(phone));
    world.checked(grant(&world, 1, 60_000));
    assert!(world.is_closed(phone) && world.heard(phone).is_empty());
    world.heard(renewed);
    world.advance(50_000);
    assert!(!world.is_closed(renewed));
    world.advance(11_000);
    assert!(world.is_closed(renewed));
    assert!(world.heard(renewed).is_empty(), "no DISCONNECT, so that the client reconnects");
}

#[test]
fn a_master_by_its_jwt_ends_other_devices_of_its_flag() {
    let mut world = closed(2);
    let slave = show(&mut world, "old");
    world.checked(grant(&world, 0, 60_000));
    world.heard(slave);
    let master = show(&mut world, "new");
    world.checked(grant(&world, 1, 60_000));
    assert_eq!(world.heard(slave)[0]["params"]["reason"], "login in other device");
    assert!(world.is_closed(slave) && !world.is_closed(master));
}

#[test]
fn what_is_no_good_jwt_may_be_a_token_that_was_stored() {
    let mut world = closed(1);
    let refused = show(&mut world, "d");
    world.checked(Err(TokenFault::Time));
    assert_eq!(world.heard(refused)[0]["error"]["code"], 2);
    assert!(world.is_closed(refused));
    let said = |world: &World, what: &str| world.warnings.iter().any(|line| line.contains(what));
    assert!(said(&world, "JWT has expired"), "{:?}", world.warnings);

    store_token(&mut world, JWT);
    let stored = show(&mut world, "d");
    world.checked(Err(TokenFault::Signature));
    assert_eq!(world.heard(stored)[0]["result"]["reasonCode"], 1);
    world.advance(100_000);
    assert!(!world.is_closed(stored));
    store_token(&mut world, "plain");
    let (_, answer) = world.try_connect("ann", "d", 0, "plain");
    assert_eq!(answer["result"]["reasonCode"], 1);
    assert!(world.shown.is_empty(), "the token is not shaped like a JWT");

    let Reply::Vars(vars) = world.ask_wait("ann", Request::Vars) else { panic!("no metrics") };
    let refused =
        [TokenFault::Time, TokenFault::Signature].map(|fault| vars.jwts_refused.of(fault));
    assert_eq!(refused, [1, 0], "a successful fallback is not a rejection");
}

/// An authentication failure would stop a client with a valid token from retrying.
#[test]
fn a_jwt_that_cannot_be_checked_now_may_be_shown_again() {
    let mut world = closed(1);
    let client = show(&mut world, "d");
    world.checked(Err(TokenFault::Unchecked));
    assert_eq!(world.heard(client)[0]["error"]["code"], 15);
    assert!(world.is_closed(client));
    // Verification never completes.
    let client = show(&mut world, "d");
    world.advance(4_500);
    assert_eq!(world.heard(client)[0]["error"]["code"], 15);
    assert!(world.is_closed(client));
    world.checked(grant(&world, 0, 60_000));
    assert!(world.heard(client).is_empty());
}

#[test]
fn nobody_becomes_the_super_user_by_a_jwt_and_visitors_need_none() {
    let mut world = closed(1);
    let (_, answer) = world.try_connect("____manager", "d", 0, JWT);
    assert_eq!(answer["error"]["code"], 2);
    let (_, answer) = world.try_connect("kim___vstr", "d", 0, JWT);
    assert_eq!(answer["result"]["reasonCode"], 1);
    assert!(world.shown.is_empty());
}

#[test]
fn a_jwt_is_believed_by_homes_on_other_nodes_that_read_so() {
    let mut nodes = Nodes::new(&[2, 1, 3, 2], 3, 8);
    nodes.set(3, |settings| (settings.token_auth, settings.jwt_on) = (true, true));
    for home in 0..3 {
        nodes.lead(nodes.slot_of("ann"), home);
        nodes.run();
        let ann = nodes.begin_to_show(3, ("ann", "d"), JWT);
        nodes.advance(100);
        assert_eq!(nodes.heard(ann)[0]["result"]["reasonCode"], 1);
    }
    // A first-release node is not sent the request, so the login waits for another leader.
    nodes.first_release.insert(2);
    nodes.set(2, |_| {});
    nodes.lead(nodes.slot_of("ann"), 2);
    nodes.run();
    let ann = nodes.begin_to_show(3, ("ann", "d"), JWT);
    nodes.advance(1_000);
    assert!(nodes.heard(ann).is_empty());
    nodes.lead(nodes.slot_of("ann"), 1);
    nodes.advance(200);
    assert_eq!(nodes.heard(ann)[0]["result"]["reasonCode"], 1);
}

//! Rejected clients, closed connections and rate limits: responses, log lines and stored state.

use crate::world::{Client, World};
use jindou_core::{
    effect::Port,
    model::id::ChannelId,
    protocol::{
        frame::{Connect, Frame, Sendack, decode, encode},
        websocket::{Opcode, client_request, message_end_masked, message_start},
    },
    request::{Reply, Request},
    settings::Settings,
};

/// An upgraded WebSocket connection.
fn upgraded(world: &mut World) -> Client {
    let client = world.open_at(Port::Ws, "10.0.0.1:9");
    let mut request = Vec::new();
    client_request(&mut request, "x", "/", "dGhlIHNhbXBsZSBub25jZQ==");
    world.write_bytes(client, &request);
    world.run();
    assert!(world.take_bytes(client).starts_with(b"HTTP/1.1 101 "));
    client
}

fn write_text(world: &mut World, client: Client, text: &str) {
    let mut message = Vec::new();
    let start = message_start(&mut message);
    message.extend_from_slice(text.as_bytes());
    message_end_masked(&mut message, start, Opcode::Text, [1, 2, 3, 4]);
    world.write_bytes(client, &message);
    world.run();
}

/// The code of the final close frame.
fn close_code(world: &mut World, client: Client) -> u16 {
    assert!(world.is_closed(client));
    let bytes = world.take_bytes(client);
    let [.., 0x88, 2, high, low] = bytes.as_slice() else {
        panic!("no close frame: {bytes:?}");
    };
    u16::from_be_bytes([*high, *low])
}

#[test]
fn websocket_close_code_states_reason() {
    let mut world = World::new(1);
    let connect = |uid: &str| {
        format!(r#"{{"method":"connect","id":1,"params":{{"uid":"{uid}","deviceId":"d"}}}}"#)
    };
    let rejected = upgraded(&mut world);
    write_text(&mut world, rejected, &connect("____system"));
    assert_eq!(close_code(&mut world, rejected), 1008);
    let garbage = upgraded(&mut world);
    write_text(&mut world, garbage, "hello");
    assert_eq!(close_code(&mut world, garbage), 1002);
    let idle = upgraded(&mut world);
    write_text(&mut world, idle, &connect("ann"));
    world.take_bytes(idle);
    world.advance(200_000);
    assert_eq!(close_code(&mut world, idle), 1001);
    // A client's close frame is echoed, and nothing follows it.
    let gone = upgraded(&mut world);
    world.write_bytes(gone, &[0x88, 0x82, 0, 0, 0, 0, 3, 0xe8]);
    world.run();
    assert_eq!(world.take_bytes(gone), [0x88, 2, 3, 0xe8]);
}

#[test]
fn idle_websocket_is_pinged() {
    const PING: [u8; 2] = [0x89, 0];
    let mut world = World::new(1);
    let [ann, bob] = ["ann", "bob"].map(|uid| {
        let client = upgraded(&mut world);
        let connect =
            format!(r#"{{"method":"connect","id":1,"params":{{"uid":"{uid}","deviceId":"d"}}}}"#);
        write_text(&mut world, client, &connect);
        world.take_bytes(client);
        client
    });
    world.advance(49_000);
    assert_eq!(world.take_bytes(ann), [0; 0]);
    world.advance(5_000);
    assert_eq!(world.take_bytes(ann), PING);
    // A browser sends pongs even for a suspended page. Only Bob's page is active.
    for _ in 0..3 {
        world.write_bytes(ann, &[0x8a, 0x80, 1, 2, 3, 4]);
        write_text(&mut world, bob, r#"{"method":"ping","id":2}"#);
        world.advance(50_000);
    }
    assert_eq!(close_code(&mut world, ann), 1001);
    assert!(!world.is_closed(bob));
}

#[test]
fn drain_closes_websocket_with_going_away() {
    let mut world = World::new(1);
    let client = upgraded(&mut world);
    write_text(
        &mut world,
        client,
        r#"{"method":"connect","id":1,"params":{"uid":"ann","deviceId":"d"}}"#,
    );
    world.drain();
    world.advance(1_000);
    assert_eq!(close_code(&mut world, client), 1001);
}

#[test]
fn sends_before_malformed_input_are_acknowledged() {
    let mut world = World::new(1);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.hold_commits = true;
    world.send(ann, "bob", 1, "before");
    world.write_bytes(ann, format!("{{\"x\":\"{}", "y".repeat(1 << 20)).as_bytes());
    world.run();
    assert!(!world.is_closed(ann), "its send is still pending");
    world.release_commits();
    assert!(world.take_output(ann).iter().any(|response| response["id"] == "before"));
    assert!(world.is_closed(ann));
    assert_eq!(world.received(bob), [1]);
}

#[test]
fn oversized_send_gets_sendack_before_close() {
    let settings =
        Settings { encryption_off: true, raft_group_count: 8, ..crate::settings_without_tokens() };
    let mut world = World::with(settings);
    let client = world.open();
    let mut connect = Vec::new();
    let ann = Connect { version: 5, uid: "ann", device_id: "d", ..Connect::default() };
    encode(&Frame::Connect(ann), 5, &mut connect).unwrap();
    world.write_bytes(client, &connect);
    world.run();
    world.take_bytes(client);
    // The start of a 2 MiB SEND: header, setting and client seq.
    world.write_bytes(client, &[0x30, 0x80, 0x80, 0x80, 0x01, 0, 0, 0, 0, 7]);
    world.run();
    let bytes = world.take_bytes(client);
    let Some((Frame::Sendack(ack), _)) = decode(&bytes, 5).unwrap() else {
        panic!("no SENDACK: {bytes:?}");
    };
    assert!(matches!(ack, Sendack { client_seq: 7, message_seq: 0, reason: 11, .. }), "{ack:?}");
    assert!(world.is_closed(client));
    assert!(world.warnings.iter().any(|line| line.contains("1 MiB")), "{:?}", world.warnings);
}

#[test]
fn message_without_recipients_is_logged_once() {
    let mut world = World::new(1);
    for _ in 0..3 {
        world.api_send("ann", ChannelId::new("g", 2), "");
        world.api_send("ann", ChannelId::new("bob", 0), "");
    }
    let reasons: Vec<&str> =
        world.warnings.iter().map(|line| line.split_once(" reason=").unwrap().1).collect();
    assert_eq!(reasons.len(), 2, "{reasons:?}");
    assert!(reasons[0].contains("has no members") && reasons[1].contains("no channel_type"));
    world.create_group("g", &["bob"]);
    world.advance(60_000);
    world.api_send("ann", ChannelId::new("g", 2), "");
    assert_eq!(world.warnings.len(), 2);
}

#[test]
fn message_too_large_for_recv_is_rejected() {
    let mut world = World::new(1);
    let (sender, bob) = (world.connect(&"a".repeat(4_000)), world.connect("bob"));
    let payload = |size: usize| "AAAA".repeat(size / 3);
    world.send_payload(sender, "bob", 1, "fits", &payload(780_000));
    world.send_payload(sender, "bob", 1, "long", &payload(786_000));
    world.run();
    let responses = world.take_output(sender);
    let reason = |id| &responses.iter().find(|response| response["id"] == id).unwrap()["result"]["reasonCode"];
    assert_eq!((reason("fits"), reason("long")), (&1.into(), &11.into()));
    assert_eq!(world.received(bob), [1]);
}

#[test]
fn unauthenticated_input_is_limited_to_64_kib() {
    let mut world = World::new(1);
    let connect = |size: usize| {
        let head = r#"{"method":"connect","id":"c","params":{"uid":"ann","token":""#;
        format!("{head}{}\"}}}}", "t".repeat(size - head.len() - 3))
    };
    let ping = r#"{"method":"ping","id":"p"}"#;
    let fits = world.open();
    world.write_bytes(fits, format!("{}{ping}", connect(65_536)).as_bytes());
    world.run();
    assert_eq!(world.take_output(fits).len(), 2);
    let above = world.open();
    world.write_bytes(above, connect(65_537).as_bytes());
    world.run();
    assert!(world.is_closed(above));
}

#[test]
fn invalid_person_channel_id_is_rejected() {
    let mut world = World::new(1);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    for invalid_id in ["bob@cid", "bob#1", "", " "] {
        assert_eq!(world.send_wait(ann, invalid_id, 1, "1").0, 16, "{invalid_id:?}");
    }
    assert_eq!(world.received(bob), [0_u64; 0]);
}

#[test]
fn rejections_are_logged_once_without_tokens() {
    let mut world = World::with(Settings {
        token_auth: true,
        shard_count: 1,
        raft_group_count: 8,
        ..Settings::default()
    });
    let token = |flag, token: &str| Request::SetToken {
        uid: "ann".into(),
        device_flag: flag,
        device_level: 0,
        token: token.into(),
    };
    world.request_wait("ann", token(0, "secret"));
    for _ in 0..3 {
        world.try_connect("ann", "d", 1, "secret");
        world.try_connect("ann", "d", 0, "guessed");
    }
    let expected = [
        "request rejected operation=\"CONNECT\" client=\"ann\" reason=\"token is registered for device flag 0, but the client sent 1; register it with device_flag 1\"",
        "request rejected operation=\"connection\" client=\"127.0.0.1\" reason=\"authentication failed\"",
        "request rejected operation=\"CONNECT\" client=\"ann\" reason=\"token does not match the one registered for device flag 0; give the client the token last sent to /user/token\"",
    ];
    assert_eq!(world.warnings, expected);
    world.warnings.clear();
    let (ann, _) = world.try_connect("ann", "d", 0, "secret");
    world.send_wait(ann, "strangers", 2, "1");
    world.send_wait(ann, "strangers", 2, "2");
    assert_eq!(world.warnings.len(), 1);
    assert!(world.warnings.iter().all(|line| {
        line.starts_with("request rejected operation=\"SEND\" client=\"ann\" reason=\"not a member")
    }));
}

/// Sends a burst of twenty and returns how many were accepted. The others must be rate limited.
fn accepted_count(world: &mut World, client: Client, to: (&str, u8), name: &str) -> usize {
    let codes = (0..20).map(|n| world.send_wait(client, to.0, to.1, &format!("{name}-{n}")).0);
    let codes: Vec<u64> = codes.collect();
    assert!(codes.iter().all(|code| [1, 22].contains(code)), "{codes:?}");
    codes.iter().filter(|code| **code == 1).count()
}

#[test]
fn user_rate_limit_spans_connections() {
    let mut world = World::with(Settings {
        shard_count: 2,
        sends_per_user_max: 10,
        ..crate::settings_without_tokens()
    });
    // On two shards.
    let [one, other] = ["phone", "tablet"].map(|device| world.try_connect("ann", device, 0, "").0);
    let bob = world.connect("bob");
    assert_eq!(accepted_count(&mut world, one, ("cat", 1), "a"), 10);
    world.advance(50);
    assert!(
        accepted_count(&mut world, other, ("cat", 1), "b") <= 1,
        "the first shard has reported its usage"
    );
    assert_eq!(accepted_count(&mut world, bob, ("cat", 1), "c"), 10);
    world.advance(2_000);
    assert_eq!(accepted_count(&mut world, other, ("cat", 1), "d"), 10);
}

#[test]
fn address_rate_limit_exempts_system_accounts() {
    let mut world =
        World::with(Settings { sends_per_address_max: 10, ..crate::settings_without_tokens() });
    let [ann, bob, boss] = ["ann", "bob", "boss"].map(|uid| world.connect(uid));
    let add = Request::CacheSystemAccounts { add: true, uids: vec!["boss".into()] };
    world.request_wait("boss", add);
    assert_eq!(accepted_count(&mut world, ann, ("cat", 1), "a"), 10);
    assert_eq!(accepted_count(&mut world, bob, ("cat", 1), "b"), 0, "behind the same address");
    assert_eq!(accepted_count(&mut world, boss, ("cat", 1), "c"), 20);
}

#[test]
fn channel_rate_limit_exempts_backends() {
    let mut world =
        World::with(Settings { sends_per_channel_max: 10, ..crate::settings_without_tokens() });
    let [ann, bob] = ["ann", "bob"].map(|uid| world.connect(uid));
    world.create_group("g", &["ann", "bob"]);
    world.create_group("h", &["ann"]);
    assert_eq!(accepted_count(&mut world, ann, ("g", 2), "a"), 10);
    assert_eq!(accepted_count(&mut world, bob, ("g", 2), "b"), 0);
    assert_eq!(accepted_count(&mut world, ann, ("h", 2), "c"), 10);
    let reply = world.api_send("ann", ChannelId::new("g", 2), "d");
    assert!(matches!(reply, Reply::Sent { seq: 11, .. }), "{reply:?}");
}

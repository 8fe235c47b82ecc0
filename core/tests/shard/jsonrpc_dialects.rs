//! The JSON-RPC variants that the Easy SDKs write and expect.

use crate::world::{Client, World, api_message};
use jindou_core::{
    effect::Port,
    model::id::ChannelId,
    protocol::{
        frame::Flags,
        inbound::{Inbound, Incoming, Transport},
        jsonrpc::Dialect,
        websocket::{Opcode, client_request, message_end_masked, message_start},
    },
    request::{ApiSend, Reply, Request},
    settings::Settings,
};
use serde_json::{Value, json};

const WEBSOCKET_KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const V3_URL: &str = "/?jsonrpcDialect=v3";

struct Sdk {
    client: Client,
    inbound: Inbound,
}

impl Sdk {
    /// Also returns the result of connect.
    fn connect(world: &mut World, uid: &str, url: &str) -> (Self, Value) {
        Self::connect_with(world, url, "1", &json!({"uid": uid, "device_id": "d"}))
    }

    fn connect_with(world: &mut World, url: &str, id: &str, params: &Value) -> (Self, Value) {
        let client = world.open_at(Port::Ws, "127.0.0.1:9");
        let mut request = Vec::new();
        client_request(&mut request, "localhost", url, WEBSOCKET_KEY);
        world.write_bytes(client, &request);
        let mut sdk = Self { client, inbound: Inbound::client(Transport::Ws, true, WEBSOCKET_KEY) };
        let reply = sdk.request(world, &json!({"method": "connect", "id": id, "params": params}));
        (sdk, reply["result"].clone())
    }

    fn call(&mut self, world: &mut World, method: &str, params: &Value) -> Value {
        self.request(world, &json!({"method": method, "id": "1", "params": params}))
    }

    /// Uses a binary WebSocket message, as Easy iOS does.
    fn request(&mut self, world: &mut World, request: &Value) -> Value {
        let mut bytes = Vec::new();
        let start = message_start(&mut bytes);
        bytes.extend(request.to_string().bytes());
        message_end_masked(&mut bytes, start, Opcode::Binary, [1, 2, 3, 4]);
        world.write_bytes(self.client, &bytes);
        world.run();
        self.next(world)
    }

    fn next(&mut self, world: &mut World) -> Value {
        let mut bytes = world.take_bytes(self.client);
        let mut feed = self.inbound.feed(&mut bytes);
        let Ok(Some(Incoming::Reply(reply))) = feed.next(&mut Vec::new()) else {
            panic!("no object")
        };
        json!({"result": reply.result, "error": reply.error, "params": reply.params})
    }
}

#[test]
fn url_overrides_setting() {
    for (json_dialect, url, is_v3) in [
        (Dialect::V2, "/", false),
        (Dialect::V2, "/?not_jsonrpcDialect=v3", false),
        (Dialect::V2, "/im?a&jsonrpcdialect=V3&b=1", true),
        (Dialect::V3, "/", true),
        (Dialect::V3, "/?jsonrpcDialect=v2", false),
    ] {
        let mut world = World::with(Settings { json_dialect, ..crate::settings_without_tokens() });
        let (_, result) = Sdk::connect(&mut world, "ann", url);
        for (camel, snake) in [
            ("serverVersion", "server_version"),
            ("serverKey", "server_key"),
            ("timeDiff", "time_diff"),
            ("reasonCode", "reason_code"),
            ("nodeId", "node_id"),
        ] {
            assert_eq!(result.get(snake), is_v3.then_some(&result[camel]), "{url}");
        }
    }
}

#[test]
fn sdks_that_need_v3_get_it_by_default() {
    let uuid = "0f8fad5b-d9cb-469f-a165-70867728950e";
    for (sdk, url, id, flag, is_v3) in [
        ("JS, Flutter, Python, C++", "/", uuid.to_owned(), "deviceFlag", false),
        ("Android", "/", uuid.to_owned(), "device_flag", true),
        ("Android", "/?jsonrpcDialect=v2", uuid.to_owned(), "device_flag", false),
        ("iOS", "/", uuid.to_uppercase(), "deviceFlag", true),
        ("C#", "/", uuid.replace('-', ""), "deviceFlag", true),
    ] {
        let mut world = World::new(1);
        world.create_group("g", &["bob"]);
        let (mut ann, _) = Sdk::connect_with(&mut world, url, &id, &json!({"uid": "ann", flag: 0}));
        let send = json!({"channelId": "g", "channelType": 2, "payload": {}});
        assert_eq!(ann.call(&mut world, "send", &send)["error"].is_object(), is_v3, "{sdk}");
        let push = Request::PushCommand { uid: "ann".into(), payload: "{}".into() };
        world.request_wait("ann", push);
        let recv = &ann.next(&mut world)["params"];
        assert_eq!(recv["fromUid"], if is_v3 { "____system" } else { "" }, "{sdk}");
        assert!(!is_v3 || recv["channelId"] != "", "{recv}");
    }
}

#[test]
fn group_members_receive_their_own_dialect() {
    let mut world = World::new(1);
    world.create_group("g", &["ann", "a", "b", "c", "d"]);
    let mut members = [("a", V3_URL), ("b", "/"), ("c", V3_URL), ("d", "/")]
        .map(|(uid, url)| (Sdk::connect(&mut world, uid, url).0, url == V3_URL));
    let (mut ann, _) = Sdk::connect(&mut world, "ann", V3_URL);
    for (seq, sent, v2, v3) in [
        (1, r#"{"type":1}"#, "eyJ0eXBlIjoxfQ==", json!({"type": 1})),
        (2, "[1]", "WzFd", json!("WzFd")),
        (3, "1234", "1234", json!("1234")),
    ] {
        let send = json!({"channel_id": "g", "channel_type": 2, "payload": sent, "setting": {"receipt": true}});
        let result = &ann.call(&mut world, "send", &send)["result"];
        assert_eq!([&result["message_seq"], &result["messageSeq"]], [seq, seq]);
        for (member, is_v3) in &mut members {
            let recv = &member.next(&mut world)["params"];
            assert_eq!(recv["messageId"], result["message_id"]);
            assert_eq!(recv["payload"], if *is_v3 { v3.clone() } else { json!(v2) });
            assert_eq!(recv["header"]["redDot"].as_bool(), is_v3.then_some(false));
            assert_eq!(recv["setting"]["stream"].as_bool(), is_v3.then_some(false));
        }
    }
}

#[test]
fn snake_case_flags_apply() {
    let mut world = World::new(1);
    world.create_group("g", &["ann"]);
    let (mut ann, _) = Sdk::connect(&mut world, "ann", "/");
    let header = json!({"no_persist": true, "red_dot": true, "sync_once": true});
    let send = json!({"channel_id": "g", "channel_type": 2, "payload": "{}", "header": header});
    let result = &ann.call(&mut world, "send", &send)["result"];
    assert_eq!(result["reasonCode"], 1);
    assert_eq!(result["header"], json!({"noPersist": true, "redDot": true, "syncOnce": true}));
    let last_seq = Request::LastSeq { channel: ChannelId::new("g", 2) };
    assert_eq!(world.request_wait("g", last_seq), Reply::LastSeq(0));
}

#[test]
fn rejected_send_is_an_error_in_v3() {
    let mut world = World::new(1);
    world.create_group("g", &["bob"]);
    let (mut ann, _) = Sdk::connect(&mut world, "ann", V3_URL);
    let send = json!({"channelId": "g", "channelType": 2, "payload": {}});
    let reply = ann.call(&mut world, "send", &send);
    assert_eq!(reply["error"], json!({"code": 3, "message": "SubscriberNotExist"}));
    assert_eq!(reply["result"], Value::Null);
}

#[test]
fn recvack_without_header_advances_command_cursor_in_v3() {
    for (json_dialect, read_to) in [(Dialect::V2, 0), (Dialect::V3, 1)] {
        let mut world =
            World::with(Settings { json_dialect, token_auth: true, ..Settings::default() });
        let (uid, token) = ("bob".into(), "t".into());
        world
            .request_wait("bob", Request::SetToken { uid, device_flag: 0, device_level: 1, token });
        let (bob, _) = world.try_connect("bob", "phone", 0, "t");
        let send = ApiSend {
            flags: Flags { sync_once: true, ..Flags::default() }.to_bits(),
            ..api_message(ChannelId::new("bob@ann____cmd", 1), "ann", "1", "{}")
        };
        world.request_wait("bob@ann____cmd", Request::Send(Box::new(send)));
        let ack = json!({"messageId": world.take_output(bob)[0]["params"]["messageId"]});
        world.write(bob, &json!({"method": "recvack", "params": ack}));
        world.run();
        let reply = world.request_wait("bob", Request::CommandConversations { uid: "bob".into() });
        let Reply::Conversations(rows) = reply else { panic!("{reply:?}") };
        assert_eq!(rows[0].1.read_to, read_to);
    }
}

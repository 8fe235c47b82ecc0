//! The demo's isolation from real users, its caps and its evictions (docs/develop/demo.md).

use std::{collections::BTreeSet, fs, io::Write as _, net::TcpStream, thread};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, Login, LoginError, SUCCESS, Transport},
    cluster::TestCluster,
    eventually,
    external_clients::repository,
    http::Reply,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

const AUTH_FAILED: u8 = 2;
const NOT_A_MEMBER: u8 = 3;
const NO_CHANNEL: u8 = 5;
const NOT_ALLOWED: u8 = 11;
const RATE_LIMITED: u8 = 22;
/// The manual's limits.
const ACCOUNTS_MAX: usize = 100;
const CHANNELS_MAX: usize = 200;
const MESSAGES_MAX: usize = 100;
const MESSAGE_SIZE_MAX: usize = 32 << 10;

fn try_login(node: &Node, name: &str, password: &str) -> Reply {
    let body = json!({"name": name, "password": password});
    Api::new(node.demo()).try_post("/demo/login", &body).unwrap()
}

/// A body that names a channel, with further fields.
fn about(channel: &Channel, mut fields: Value) -> Value {
    fields["channel_id"] = json!(channel.id);
    fields["channel_type"] = json!(channel.kind);
    fields
}

fn send(client: &mut Client, to: &Channel, payload: &[u8]) -> u8 {
    let client_seq = client.send(to, "", payload).unwrap();
    client.ack(client_seq).reason
}

struct Account {
    uid: String,
    token: String,
    api: Api,
}

impl Account {
    /// Logins get 503 while a new cluster agrees on its format.
    fn log_in(node: &Node, name: &str, password: &str) -> Self {
        let login = || Some(try_login(node, name, password)).filter(|reply| reply.status != 503);
        Self::from_login(node, &eventually("a demo login", login))
    }

    fn from_login(node: &Node, reply: &Reply) -> Self {
        assert_eq!(reply.status, 200, "{}", reply.text());
        let [uid, token] = ["uid", "token"].map(|it| reply.json()[it].as_str().unwrap().to_owned());
        Self { api: Api::new(node.demo()).with_user(&uid, &token, 1), uid, token }
    }

    fn connect(&self, node: &Node, transport: Transport) -> Client {
        let login = Login::new(&self.uid, transport).token(&self.token);
        Client::login(node, &login.device(&format!("{transport:?}"), 1)).unwrap()
    }

    /// Repeats a request that the account's rate limit has rejected.
    fn call(&self, path: &str, body: &Value) -> Reply {
        eventually(path, || self.api.try_post(path, body).ok().filter(|reply| reply.status != 429))
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let reply = self.call(path, body);
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    }

    /// Takes a channel with a name, and returns it with its ID.
    fn open(&self, Channel { id: name, kind }: Channel) -> Channel {
        let opened = self.post("/demo/open", &json!({"name": name, "channel_type": kind}));
        Channel { id: opened["channel_id"].as_str().unwrap().to_owned(), kind }
    }

    fn names(&self) -> Value {
        self.post("/demo/session", &json!({}))["names"].take()
    }

    fn history(&self, channel: &Channel) -> Vec<Value> {
        let page = self.post("/demo/channel/messagesync", &about(channel, json!({"limit": 200})));
        page["messages"].as_array().cloned().unwrap_or_default()
    }
}

fn connect_real(node: &Node, uid: &str) -> Client {
    node.api().token(uid, "real-token", 1, 0);
    let login = Login::new(uid, Transport::Json).token("real-token");
    Client::login(node, &login.device("real", 1)).unwrap()
}

fn assert_received_nothing(client: &mut Client) {
    client.ping();
    let events = client.drain_events();
    assert!(!events.iter().any(|event| matches!(event, Event::Recv(_))), "{events:?}");
}

#[test]
fn sessions_stay_on_their_side() {
    let node = Node::start_with(&[("WK_TOKENAUTHON", "false"), ("WK_CLIENTCOMMANDS", "*")]);
    let api = node.api();
    api.group("team", &["bob"]);
    let (real_room, mut bob) =
        (api.room("show", json!({"backlog": 5})), connect_real(&node, "bob"));
    api.send("host", &real_room, "n", b"secret");
    let (ann, cat) = (Account::log_in(&node, "ann", "a"), Account::log_in(&node, "cat", "c"));
    let to_cat = ann.open(Channel::person("cat"));
    let demo_room = ann.open(Channel::live("show"));
    assert_eq!(ann.open(Channel::group("team")).id, "group3____demo");
    let mut receiver = cat.connect(&node, Transport::Tcp);

    let real =
        ["bob", "team", "show", "bob____cmd", "bob|x____demo", "bob@user1____demo", "____system"];
    let demo = ["user2____demo", "group3____demo", "user2____demo____cmd", "user2____demo|bob"];
    // 16 rejects an ID before its channel is known.
    let is_rejected = |reason| [NO_CHANNEL, 16].contains(&reason);
    for (kind, transport) in (0..=12).zip(Transport::ALL.into_iter().cycle()) {
        let mut stranger = ann.connect(&node, transport);
        for id in real.into_iter().chain(demo) {
            let to = Channel { id: id.to_owned(), kind };
            let is_open = [("user2____demo", 1), ("group3____demo", 2)].contains(&(id, kind));
            if !is_open {
                let reason = send(&mut stranger, &to, br#"{"type":99,"cmd":"x"}"#);
                assert!(is_rejected(reason), "demo to {to:?}: {reason}");
            }
            if demo.contains(&id) {
                let reason = send(&mut bob, &to, b"hello");
                assert!(is_rejected(reason), "real to {to:?}: {reason}");
            }
        }
    }
    let mut stranger = ann.connect(&node, Transport::Json);
    for room in [&real_room, &Channel::live("absent")] {
        assert_eq!(stranger.join(room, &json!({})), NO_CHANNEL);
    }
    assert_eq!(bob.join(&demo_room, &json!({})), NO_CHANNEL);
    assert_eq!(stranger.join(&demo_room, &json!({})), SUCCESS);
    for client in [&mut stranger, &mut bob, &mut receiver] {
        assert_received_nothing(client);
    }
    assert_eq!(send(&mut stranger, &to_cat, b"hello"), SUCCESS);
    assert_eq!(receiver.receive().payload, b"hello");

    let forged = Client::login(&node, &Login::new(&cat.uid, Transport::Tcp).device("d", 1));
    assert_eq!(forged.err(), Some(LoginError::Reason(AUTH_FAILED)));
}

#[test]
fn routes_reveal_and_change_nothing_real() {
    let mut node = Node::prepare(&[("WK_TOKENAUTHON", "true")]);
    node.enable_client_api("*");
    node.launch();
    node.wait_ready();
    let api = node.api();
    let mut bob = connect_real(&node, "real-bob");
    let team = api.group("real-team", &["real-bob"]);
    let text = br#"{"type":1,"content":"salary"}"#;
    let message_id = api.send("real-bob", &team, "real-number", text).to_string();
    bob.receive();
    let eve = Account::log_in(&node, "real-bob", "anything");
    let before = api.history("real-bob", &team);

    let manual = fs::read_to_string(repository("docs/develop/demo.md")).unwrap();
    let paths: Vec<&str> = manual.split('`').filter(|code| code.starts_with("/demo/")).collect();
    assert!(paths.len() > 10, "{paths:?}");
    let real_user = Api::new(node.demo()).with_user("real-bob", "real-token", 1);
    for path in paths {
        for channel in [&team, &Channel::person("real-bob")] {
            let fields = json!({
                "uid": "real-bob", "login_uid": "real-bob", "password": "x",
                "uids": ["real-bob"], "message_id": message_id, "message_ids": [message_id],
                "emoji": "x", "text": "x",
            });
            let body = about(channel, fields);
            let reply = eve.call(path, &body);
            // Only these read many channels, and only the user's own.
            let is_served = ["/demo/sync", "/demo/user/presence"].contains(&path)
                || path.ends_with("usersearch");
            assert!(is_served || reply.status == 400, "{path}: {}", reply.text());
            assert!(!reply.text().contains("real-"), "{path}: {}", reply.text());
            let expected = if path == "/demo/login" { 400 } else { 401 };
            assert_eq!(real_user.try_post(path, &body).unwrap().status, expected, "{path}");
        }
    }
    let named = eve.post("/demo/sync", &json!({"chats": [about(&team, json!({}))]}));
    assert_eq!(named["chats"][0]["state"], "gone");
    let invite = json!({"name": "real-team", "channel_type": 2, "member": "real-ann"});
    assert_eq!(eve.post("/demo/open", &invite)["channel_id"], "group1____demo");
    let lookup = eve.post("/demo/lookup", &json!({"name": "real-team"}));
    assert_eq!(lookup, json!({"uid": null, "group_id": "group1____demo", "room_id": null}));
    for path in ["/user/token", "/demo/user/token", "/demo/message/send", "/sync"] {
        assert_eq!(eve.call(path, &json!({})).status, 404, "{path}");
    }
    let status =
        |uid, token| node.user_api(uid, token, 1).try_post("/sync", &json!({})).unwrap().status;
    assert_eq!([status(&eve.uid, &eve.token), status("real-bob", "real-token")], [401, 200]);
    assert_eq!(api.history("real-bob", &team), before);
    assert_received_nothing(&mut bob);
}

#[test]
fn demo_traffic_calls_no_integration() {
    let (webhook, hook) = (Receiver::start(), Receiver::start());
    hook.set_responder(|body| json!(vec![Value::Null; body.as_array().unwrap().len()]).to_string());
    // With one Raft group, the real user's events follow any of the demo's.
    let node = Node::start_with(&[
        ("WK_CLUSTER_SLOTCOUNT", "1"),
        ("WK_WEBHOOK_HTTPADDR", &webhook.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline msg.notify user.onlinestatus msg.changed"),
        ("WK_HOOKS_BEFORESEND", &hook.url()),
        ("WK_HOOKS_TIMEOUT", "10s"),
    ]);
    let edit = |message_id: i64| {
        json!({
            "message_id": message_id.to_string(), "payload": BASE64_STANDARD.encode("edited"),
            "request_id": "r", "expected_version": "0", "expected_content_epoch": "0",
        })
    };
    let ann = Account::log_in(&node, "ann", "a");
    let to_cat = ann.open(Channel::person("cat"));
    let sent = ann.connect(&node, Transport::Tcp).deliver(&to_cat, "n", b"hello");
    ann.post("/demo/message/update", &about(&to_cat, edit(sent.id)));
    ann.post("/demo/stream", &about(&to_cat, json!({"text": "你好, world"})));
    assert_eq!(ann.history(&to_cat)[1]["stream_data"], BASE64_STANDARD.encode("你好, world"));

    let to_dan = Channel::person("dan");
    let sent = connect_real(&node, "bob").deliver(&to_dan, "n", b"hello");
    let mut body = about(&to_dan, edit(sent.id));
    body["login_uid"] = json!("bob");
    node.api().post("/message/update", &body);
    for event in ["user.onlinestatus", "msg.notify", "msg.offline", "msg.changed"] {
        let arrived =
            webhook.requests().follow(TEST_TIMEOUT, |it| (it.event == event).then_some(()));
        assert!(arrived.is_some(), "{event}");
    }
    let moderated = hook.requests().take();
    assert_eq!(moderated.len(), 1);
    for request in webhook.requests().take().into_iter().chain(moderated) {
        assert!(!request.text.contains("____demo"), "{}: {}", request.event, request.text);
    }
}

#[test]
fn one_of_concurrent_logins_claims_a_name() {
    let cluster = TestCluster::start(3, &[("WK_CLUSTER_SLOTCOUNT", "4")]);
    for (index, node) in cluster.iter().enumerate() {
        Account::log_in(node, &format!("first{index}"), "");
    }
    let ports: Vec<Api> = cluster.iter().map(|node| Api::new(node.demo())).collect();
    for name in ["ann", "bob", "cat"] {
        let claim = |index: usize| {
            let body = json!({"name": name, "password": index.to_string()});
            ports[index].try_post("/demo/login", &body).unwrap().status
        };
        let statuses = thread::scope(|scope| {
            [0, 1, 2].map(|index| scope.spawn(move || claim(index))).map(|it| it.join().unwrap())
        });
        let winner = statuses.iter().position(|status| *status == 200).unwrap();
        assert_eq!(statuses.iter().filter(|status| **status == 401).count(), 2, "{statuses:?}");
        let [first, second] =
            [0, 1].map(|n| Account::log_in(&cluster[n], name, &winner.to_string()));
        assert_eq!(first.token, second.token);
        first.connect(&cluster[2], Transport::Json);
    }
}

#[test]
fn channel_is_limited_in_size_rate_and_length() {
    let node = Node::start_with(&[("WK_RETENTION_INTERVAL", "200ms")]);
    let ann = Account::log_in(&node, "ann", "a");
    let mut client = ann.connect(&node, Transport::Json);
    assert_eq!(send(&mut client, &Channel::group("group1____demo"), b"not opened"), NO_CHANNEL);
    let large = ann.open(Channel::group("large"));
    let oversized = client.send(&large, "n", &vec![b'x'; MESSAGE_SIZE_MAX]).unwrap();
    assert_eq!(client.ack(oversized).reason, NOT_ALLOWED);
    let reasons = [0; 5].map(|_| send(&mut client, &large, &vec![b'x'; MESSAGE_SIZE_MAX - 32]));
    assert_eq!(reasons, [SUCCESS, SUCCESS, SUCCESS, SUCCESS, RATE_LIMITED]);

    let long = ann.open(Channel::group("long"));
    let stream = |text: &str| ann.call("/demo/stream", &about(&long, json!({"text": text}))).status;
    assert_eq!(stream(&"x".repeat(2049)), 400);
    let edit = about(&large, json!({"payload": "x".repeat(40 << 10)}));
    assert_eq!(ann.call("/demo/message/update", &edit).status, 413);
    let outsider = Account::log_in(&node, "eve", "e");
    assert_eq!(outsider.call("/demo/stream", &about(&long, json!({"text": "x"}))).status, 403);
    let mut costly = (0..100).map(|_| outsider.api.try_post("/demo/stream", &json!({})).unwrap());
    assert!(costly.any(|reply| reply.text().contains("too many changes")));

    let flood: Vec<u32> = (0..50).map(|_| client.send(&long, "", b"x").unwrap()).collect();
    assert!(flood.into_iter().any(|client_seq| client.ack(client_seq).reason == RATE_LIMITED));
    for number in 0..=MESSAGES_MAX {
        node.api().send(&ann.uid, &long, &number.to_string(), b"x");
    }
    eventually("the trim", || (ann.history(&long).len() == MESSAGES_MAX).then_some(()));
}

#[test]
fn next_owner_of_an_evicted_account_inherits_nothing() {
    let node = Node::start_with(&[("WK_CLUSTER_SLOTCOUNT", "2")]);
    let (ann, idle) = (Account::log_in(&node, "ann", "a"), Account::log_in(&node, "idle", "old"));
    let (to_idle, club) = (ann.open(Channel::person("idle")), ann.open(Channel::group("club")));
    idle.open(Channel::group("club"));
    let (mut sender, mut evicted) =
        (ann.connect(&node, Transport::Tcp), idle.connect(&node, Transport::Tcp));
    assert_eq!(send(&mut sender, &to_idle, b"for the first owner"), SUCCESS);
    assert_eq!(send(&mut sender, &club, b"kept"), SUCCESS);
    assert_eq!(send(&mut evicted, &club, b"from the first owner"), SUCCESS);
    let room = ann.open(Channel::live("show"));
    let mut viewer = idle.connect(&node, Transport::Json);
    assert_eq!(viewer.join(&room, &json!({})), SUCCESS);
    assert_eq!(send(&mut viewer, &room, b"from the first owner"), SUCCESS);
    let save_draft = |chat: &Channel| {
        idle.call("/demo/conversations/settings", &about(chat, json!({"data": "draft"}))).status
    };
    let [opened, unopened] = [&*ann.uid, "user100____demo"].map(Channel::person);
    assert_eq!([&club, &opened, &unopened].map(save_draft), [200, 200, 403]);
    let ban = json!({"send_ban": 1});
    node.api().post("/channel/info", &about(&to_idle, ban));
    // With everyone connected, the time of the last use decides.
    let connect =
        |number| Account::log_in(&node, &format!("{number}"), "").connect(&node, Transport::Tcp);
    let _others: Vec<Client> = (2..ACCOUNTS_MAX).map(connect).collect();
    ann.names();
    assert_eq!(try_login(&node, "idle", "new").status, 401);

    let next = Account::log_in(&node, "next@example.com", "");
    assert_eq!(next.uid, idle.uid);
    evicted.closed();
    assert_eq!(idle.call("/demo/session", &json!({})).status, 401);
    assert_eq!(send(&mut sender, &to_idle, b"for nobody"), NO_CHANNEL);
    assert_eq!(next.names(), json!({&next.uid: "next@example.com"}));
    assert_eq!(next.call("/demo/channel/messagesync", &about(&club, json!({}))).status, 403);
    let payloads: Vec<Value> = ann.history(&club).iter().map(|it| it["payload"].clone()).collect();
    assert!(payloads.contains(&json!(BASE64_STANDARD.encode("kept"))), "{payloads:?}");
    assert!(!payloads.contains(&json!(BASE64_STANDARD.encode("from the first owner"))));

    assert_ne!(node.api().history("", &room)[0].payload, b"from the first owner");

    let to_ann = next.open(Channel::person("ann"));
    assert_eq!(next.history(&to_ann), Vec::<Value>::new());
    assert_eq!(next.post("/demo/user/presence", &json!({"uids": [ann.uid]}))["users"], json!([]));
    next.open(Channel::group("club"));
    let chats = [&club, &to_ann].map(|chat| about(chat, json!({})));
    let synced = next.post("/demo/sync", &json!({"chats": chats}));
    assert!(synced["chats"][1].is_object() && !synced.to_string().contains("draft"), "{synced}");
    assert_eq!(send(&mut next.connect(&node, Transport::Tcp), &to_ann, b"not muted"), SUCCESS);
    assert_eq!(ann.names()[&next.uid], "next@example.com");
}

#[test]
fn next_owner_of_an_evicted_channel_inherits_nothing() {
    let node = Node::start_with(&[("WK_CLUSTER_SLOTCOUNT", "2")]);
    let ann = Account::log_in(&node, "ann", "a");
    let [kept, idle] = ["kept", "idle"].map(|name| ann.open(Channel::group(name)));
    node.api().send(&ann.uid, &idle, "n", b"old");
    node.api().post("/channel/info", &about(&idle, json!({"ban": 1})));
    // One account's allowance would make this slow.
    let others = ["a", "b", "c", "d"].map(|name| Account::log_in(&node, name, ""));
    for (number, account) in (2..CHANNELS_MAX).zip(others.iter().cycle()) {
        account.open(Channel::live(&number.to_string()));
    }
    ann.post("/demo/session", &about(&kept, json!({})));
    let next = &others[0];
    assert_eq!(next.open(Channel::group("new")), idle);
    assert_eq!(next.history(&idle), Vec::<Value>::new());
    assert_eq!(send(&mut next.connect(&node, Transport::Tcp), &idle, b"not banned"), SUCCESS);
    let mut client = ann.connect(&node, Transport::Tcp);
    assert_eq!([&kept, &idle].map(|to| send(&mut client, to, b"x")), [SUCCESS, NOT_A_MEMBER]);
}

#[test]
fn flood_of_names_locks_nobody_out_and_adds_no_ids() {
    let cluster = TestCluster::start(3, &[("WK_CLUSTER_SLOTCOUNT", "4")]);
    for node in cluster.iter() {
        Account::log_in(node, "ann", "a");
    }
    let ann = Account::log_in(&cluster[0], "ann", "a");
    let club = ann.open(Channel::group("club"));
    let mut client = ann.connect(&cluster[0], Transport::Tcp);
    let addresses: Vec<_> = cluster.iter().map(Node::demo).collect();
    let flood = |address: &String| {
        let join = |number| {
            let name = format!("{address} {number}");
            let login = Api::new(address.clone()).post("/demo/login", &json!({"name": name}));
            let [uid, token] = ["uid", "token"].map(|field| login[field].as_str().unwrap());
            let api = Api::new(address.clone()).with_user(uid, token, 1);
            let group = api.post("/demo/open", &json!({"name": name, "channel_type": 2}));
            [uid.to_owned(), group["channel_id"].as_str().unwrap().to_owned()]
        };
        (0..CHANNELS_MAX / 2).flat_map(join).collect::<Vec<String>>()
    };
    let ids: BTreeSet<String> = thread::scope(|scope| {
        let floods: Vec<_> = addresses.iter().map(|it| scope.spawn(|| flood(it))).collect();
        floods.into_iter().flat_map(|flood| flood.join().unwrap()).collect()
    });
    assert!(ids.len() <= ACCOUNTS_MAX + CHANNELS_MAX, "{ids:?}");

    assert_eq!(send(&mut client, &club, b"still here"), SUCCESS);
    let newcomer = Account::from_login(&cluster[1], &try_login(&cluster[1], "newcomer", ""));
    let to_ann = newcomer.open(Channel::person("ann"));
    assert_eq!(send(&mut newcomer.connect(&cluster[1], Transport::Tcp), &to_ann, b"hi"), SUCCESS);
    assert_eq!(client.receive().payload, b"hi");
}

#[test]
fn logins_from_one_address_delay_no_other() {
    let node = Node::start();
    Account::log_in(&node, "ann", "a");
    let request = |address: &str| {
        let body = r#"{"name":"ann","password":"a"}"#;
        let head = format!("X-Forwarded-For: {address}\r\nContent-Length: {}", body.len());
        let mut socket = TcpStream::connect(node.demo()).unwrap();
        write!(socket, "POST /demo/login HTTP/1.1\r\nHost: demo\r\n{head}\r\n\r\n{body}").unwrap();
        socket
    };
    let flood: Vec<TcpStream> = (0..200).map(|_| request("192.0.2.1")).collect();
    // Addresses share a queue by chance, but hardly all of these.
    let others = ["192.0.2.2", "192.0.2.3", "192.0.2.4"].map(request);
    let is_answered = |socket: &TcpStream| {
        socket.set_nonblocking(true).unwrap();
        socket.peek(&mut [0]).is_ok()
    };
    eventually("a response", || others.iter().any(is_answered).then_some(()));
    assert!(flood.iter().filter(|socket| is_answered(socket)).count() < 150);
}

#[test]
fn no_token_is_issued_under_an_upgrade_hold() {
    let node = Node::start_with(&[("WK_CLUSTER_UPGRADEHOLD", "true")]);
    node.api().group("proves-that-writes-work", &["ann"]);
    let reply = try_login(&node, "ann", "a");
    assert_eq!(reply.status, 503);
    assert!(reply.text().contains("cluster.upgradeHold"), "{}", reply.text());
}

//! Every v2.2.5 route is served on the correct ports, and no body or query crashes the node.

mod concurrent;

use std::{collections::BTreeMap, fmt::Write as _, io, thread};

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Transport},
    eventually, http,
    http::Reply,
    node::Node,
};
use serde_json::{Value, json};

/// Routes on the API port only.
const API: &[(&str, &str)] = &[
    ("GET", "/health"),
    ("GET", "/migrate/result"),
    ("GET", "/route"),
    ("POST", "/route/batch"),
    ("POST", "/user/token"),
    ("POST", "/user/device_quit"),
    ("POST", "/user/onlinestatus"),
    ("POST", "/user/systemuids_add"),
    ("POST", "/user/systemuids_remove"),
    ("GET", "/user/systemuids"),
    ("POST", "/user/systemuids_add_to_cache"),
    ("POST", "/user/systemuids_remove_from_cache"),
    ("POST", "/user/update_plugin_no"),
    ("POST", "/channel"),
    ("POST", "/channel/info"),
    ("POST", "/channel/delete"),
    ("POST", "/channel/subscriber_add"),
    ("POST", "/channel/subscriber_remove"),
    ("POST", "/channel/subscriber_remove_all"),
    ("POST", "/tmpchannel/subscriber_set"),
    ("POST", "/channel/blacklist_add"),
    ("POST", "/channel/blacklist_set"),
    ("POST", "/channel/blacklist_remove"),
    ("POST", "/channel/blacklist_remove_all"),
    ("POST", "/channel/whitelist_add"),
    ("POST", "/channel/whitelist_set"),
    ("POST", "/channel/whitelist_remove"),
    ("POST", "/channel/whitelist_remove_all"),
    ("GET", "/channel/whitelist"),
    ("POST", "/message/send"),
    ("POST", "/message/sendbatch"),
    ("POST", "/message/sync"),
    ("POST", "/message/syncack"),
    ("POST", "/messages"),
    ("POST", "/message"),
    ("GET", "/message/byclientmsgno"),
    ("POST", "/message/event"),
    ("POST", "/message/eventsync"),
    ("POST", "/channel/messagesync"),
    ("GET", "/channel/max_message_seq"),
    ("GET", "/channel/last_message"),
    ("POST", "/conversations/clearUnread"),
    ("POST", "/conversations/setUnread"),
    ("POST", "/conversations/delete"),
    ("POST", "/conversation/sync"),
    ("POST", "/conversation/syncMessages"),
    ("POST", "/conversation/channels"),
    ("POST", "/conversation/syncByChannels"),
    ("GET", "/docs"),
    ("GET", "/docs/"),
    ("GET", "/docs/openapi.json"),
    ("GET", "/docs/health"),
    ("GET", "/debug/pprof/"),
    ("GET", "/debug/pprof/heap"),
    // Jindou extensions.
    ("POST", "/room"),
    ("GET", "/room"),
    ("POST", "/room/kick"),
];

/// On both ports.
const BOTH: &[(&str, &str)] = &[
    ("GET", "/connz"),
    ("GET", "/varz"),
    ("GET", "/varz/setting"),
    ("POST", "/conn/remove"),
    ("POST", "/conn/kick"),
    ("POST", "/manager/login"),
    ("POST", "/stress/add"),
    ("POST", "/stress/remove"),
    ("POST", "/stress/start"),
    ("POST", "/stress/stop"),
    ("POST", "/stress/report"),
    ("GET", "/stress/infoList"),
    ("GET", "/stress/templates"),
    ("GET", "/tag"),
    ("POST", "/tag/remove"),
    ("GET", "/tags"),
    ("GET", "/cluster/nodes"),
    ("GET", "/cluster/node"),
    ("GET", "/cluster/simpleNodes"),
    ("GET", "/cluster/nodes/{node}/channels"),
    ("GET", "/cluster/slots"),
    ("GET", "/cluster/allslot"),
    ("GET", "/cluster/slots/{slot}/config"),
    ("POST", "/cluster/slots/{slot}/migrate"),
    ("GET", "/cluster/slots/{slot}/replicas"),
    ("GET", "/cluster/slots/{slot}/localReplica"),
    ("POST", "/cluster/slots/{slot}/election"),
    ("GET", "/cluster/messages"),
    ("POST", "/cluster/message/eventsync"),
    ("GET", "/cluster/channels"),
    ("GET", "/cluster/channels/{channel}/{kind}/subscribers"),
    ("GET", "/cluster/channels/{channel}/{kind}/denylist"),
    ("GET", "/cluster/channels/{channel}/{kind}/allowlist"),
    ("GET", "/cluster/users"),
    ("GET", "/cluster/devices"),
    ("GET", "/cluster/conversations"),
    ("GET", "/cluster/info"),
    ("GET", "/cluster/logs"),
    ("POST", "/cluster/channels/{channel}/{kind}/migrate"),
    ("GET", "/cluster/channels/{channel}/{kind}/config"),
    ("POST", "/cluster/channels/{channel}/{kind}/start"),
    ("POST", "/cluster/channels/{channel}/{kind}/stop"),
    ("POST", "/cluster/channel/status"),
    ("GET", "/cluster/channels/{channel}/{kind}/replicas"),
    ("GET", "/cluster/channels/{channel}/{kind}/localReplica"),
    ("GET", "/cluster/devtools/checkLogConflict"),
    ("POST", "/migrate/messages"),
    ("POST", "/migrate/changes"),
    ("POST", "/migrate/changes/read"),
    ("POST", "/migrate/conversations"),
    ("POST", "/migrate/conversations/read"),
    ("POST", "/migrate/devices"),
    ("POST", "/migrate/list"),
    ("POST", "/migrate/devices/read"),
    ("POST", "/migrate/channels"),
    ("POST", "/migrate/channels/read"),
    ("POST", "/migrate/stream"),
    ("POST", "/migrate/stream/read"),
    ("POST", "/migrate/keys/read"),
    ("POST", "/migrate/checkpoint"),
    ("POST", "/migrate/checkpoint/read"),
    ("GET", "/plugins/p/x"),
    ("POST", "/plugins/p/x/y"),
    ("PUT", "/plugins/p/x"),
    ("DELETE", "/plugins/p/x"),
    ("GET", "/plugins"),
    ("POST", "/pluginconfig/p"),
    ("POST", "/plugin/bind"),
    ("GET", "/plugin/bind"),
    ("POST", "/plugin/unbind"),
    ("POST", "/plugin/uninstall"),
    // Jindou extensions.
    ("POST", "/cluster/nodes/{node}/keep"),
    ("POST", "/cluster/nodes/{node}/remove"),
    ("POST", "/cluster/nodes/{node}/replace"),
];

/// Routes on the manager port only.
const MANAGER: &[(&str, &str)] = &[
    ("GET", "/metrics"),
    ("GET", "/metrics/app"),
    ("GET", "/metrics/cluster"),
    ("GET", "/metrics/system"),
    ("GET", "/web"),
    ("GET", "/web/"),
    ("GET", "/web/cluster/nodes"),
    // Jindou extensions.
    ("GET", "/manager/rooms"),
    ("GET", "/manager/room"),
    ("POST", "/manager/room"),
    ("POST", "/manager/room/kick"),
];

/// Go's profiling routes, which return 501.
const NOT_SERVED: &[&str] = &["/debug/pprof/"];

/// Requests that neither port serves, as in v2.2.5.
const NOWHERE: &[(&str, &str)] =
    &[("GET", "/"), ("GET", "/nope"), ("GET", "/manager/login"), ("PUT", "/channel")];

/// Starts a node with all optional routes enabled.
fn node() -> Node {
    Node::start_with(&[
        ("WK_STRESS", "true"),
        ("WK_PPROFON", "true"),
        ("WK_AUTH_USERS", "admin:admin-pw:* guest:guest:[*:r]"),
        // Clients stay idle while all routes are exercised.
        ("WK_CONNIDLETIME", "1h"),
    ])
}

/// Sends a request with a bearer token. Fails if no complete response arrives.
fn send_request(at: &str, token: &str, method: &str, path: &str, body: &[u8]) -> io::Result<Reply> {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\
         Authorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    http::exchange(TEST_TIMEOUT, at, &[head.as_bytes(), body].concat())
}

fn login(at: &str, name: &str, password: &str) -> String {
    let body = json!({"username": name, "password": password}).to_string();
    let reply = http::request(at, "POST", "/manager/login", body.as_bytes()).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["token"].as_str().unwrap().to_owned()
}

/// Substitutes the path parameters of a route pattern.
fn fill_path(pattern: &str, node: &str, slot: &str, channel: &str, kind: &str) -> String {
    pattern
        .replace("{node}", node)
        .replace("{slot}", slot)
        .replace("{channel}", channel)
        .replace("{kind}", kind)
}

fn is_unrouted(reply: &Reply) -> bool {
    reply.status == 404 && reply.text() == "404 page not found"
}

#[test]
fn every_v2_route_is_on_its_ports() {
    let node = node();
    let (api, manager) = (node.api_address(), node.manager());
    let token = login(&manager, "admin", "admin-pw");
    let request = |at: &str, (method, path): (&str, &str)| {
        let path = fill_path(path, "1001", "1", "g", "2");
        send_request(at, &token, method, &path, b"{}")
            .unwrap_or_else(|e| panic!("{method} {path}: {e}"))
    };
    for route in API.iter().chain(BOTH) {
        let reply = request(&api, *route);
        assert!(!is_unrouted(&reply), "{route:?} is not on the API port");
    }
    for route in MANAGER.iter().chain(BOTH) {
        let reply = request(&manager, *route);
        assert!(!is_unrouted(&reply), "{route:?} is not on the manager port");
    }
    for route in MANAGER.iter().chain(NOWHERE) {
        assert!(is_unrouted(&request(&api, *route)), "{route:?} is on the API port");
    }
    for route in API.iter().chain(NOWHERE) {
        assert!(is_unrouted(&request(&manager, *route)), "{route:?} is on the manager port");
    }
}

/// Large requests are parsed on a separate thread, which queries the shard.
#[test]
fn large_request_behaves_like_small_one() {
    let node = Node::start();
    let api = node.api();
    let uids: Vec<String> = (0..6_000).map(|n| format!("member-number-{n}")).collect();
    let uids: Vec<&str> = uids.iter().map(String::as_str).collect();
    let (group, online) = (api.group("all", &uids), [uids[5_998], uids[7]]);
    let mut clients = online.map(|uid| Client::connect(&node, uid, Transport::Tcp));
    let found = api.post("/user/onlinestatus", &json!(uids));
    let found = found.as_array().unwrap().iter().map(|one| one["uid"].as_str().unwrap());
    assert_eq!(
        found.collect::<Vec<_>>(),
        [online[1], online[0]],
        "results must follow the request order"
    );
    api.send("member-number-0", &group, "first", b"hello");
    for client in &mut clients {
        assert_eq!(client.receive().payload, b"hello");
    }
    let rejected = json!({"channel_id": "", "channel_type": 2, "subscribers": uids});
    let rejected = api.try_post("/channel/subscriber_add", &rejected).unwrap();
    assert_eq!(rejected.status, 400);
}

/// Names of all fields of all bodies, and of all parameters.
const FIELDS: &str = "uid uids token device_flag device_level plugin_no channel_id channel_type large ban \
    disband send_ban allow_stranger subscribers reset temp_subscriber header no_persist red_dot sync_once \
    from_uid payload client_msg_no expire stream_no tag_key login_uid start_message_seq end_message_seq limit \
    pull_mode message_ids message_id message_seqs message_seq event_summary_mode include_event_meta \
    last_message_seq version last_msg_seqs msg_count only_unread exclude_channel_types channels unread conn_id \
    node_id op_node_id username password addr no task migrate_from migrate_to config event_id event_type \
    event_key visibility occurred_at from_msg_event_seq stream setting topic rate slow_mode muted backlog secret seconds \
    messages conversations devices list readed_to_msg_seq deleted_to_msg_seq created_at updated_at timestamp";

/// Values of every kind, as JSON text.
fn values() -> Vec<String> {
    let mut values: Vec<String> = [
        "null",
        "true",
        "0",
        "1",
        "2",
        "-1",
        "1.5",
        "1e400",
        "-1e400",
        "255",
        "256",
        "4294967296",
        "9223372036854775807",
        "9223372036854775808",
        "-9223372036854775808",
        "18446744073709551615",
        "18446744073709551616",
        r#""""#,
        r#""x""#,
        r#"" ""#,
        r#""\u0000""#,
        r#""\ud800""#,
        r#""a@b#c&d""#,
        r#""____system""#,
        r#""____manager""#,
        r#""a____cmd""#,
        r#""aGk=""#,
        r#""aGk""#,
        r#""9223372036854775807:2:9223372036854775807|::|""#,
        "[]",
        "[null]",
        "[1]",
        "[-1]",
        "[18446744073709551615]",
        r#"[""]"#,
        r#"["x"]"#,
        r#"["x","x","____system"]"#,
        "[[]]",
        "[{}]",
        r#"[{"channel_id":"x","channel_type":255}]"#,
        r#"[{"channel_id":"x","channel_type":-1}]"#,
        "{}",
        r#"{"a":{}}"#,
        r#"{"no_persist":1,"red_dot":1,"sync_once":1}"#,
    ]
    .map(str::to_owned)
    .to_vec();
    values.push(format!("\"{}\"", "x".repeat(9_000)));
    values
}

/// Malformed and hostile bodies, plus some plausible ones.
fn bodies() -> Vec<Vec<u8>> {
    let mut bodies: Vec<Vec<u8>> = [
        &b""[..],
        b" ",
        b"{",
        b"[",
        b"\"",
        b"nul",
        b"{}}",
        b"{\"uid\"",
        b"{\"uid\":}",
        b"{'uid':1}",
        b"\xff\xfe\x00",
        b"{\"uid\":\"\xff\xfe\"}",
        b"\xef\xbb\xbf{}",
        b"<xml/>",
        b"a=b&c=d",
        b"-",
    ]
    .map(<[u8]>::to_vec)
    .to_vec();
    bodies.push("[".repeat(200_000).into_bytes());
    bodies.push("{\"a\":".repeat(100_000).into_bytes());
    let long = "é".repeat(40_000);
    let names = ["token", "uid", "channel_id", "client_msg_no", "plugin_no", "event_key", "topic"];
    for name in names {
        let body = json!({"uid": "hu", "channel_id": "hg", "channel_type": 2, name: long});
        bodies.push(body.to_string().into_bytes());
    }
    for value in values() {
        bodies.push(value.clone().into_bytes());
        let mut body = String::from("{");
        for (index, field) in FIELDS.split_whitespace().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(body, "{comma}\"{field}\":{value}").unwrap();
        }
        body.push('}');
        bodies.push(body.into_bytes());
    }
    // Use valid IDs to reach the code after ID validation.
    for value in values() {
        let valid = r#""uid":"hu","login_uid":"hu","from_uid":"hu","channel_id":"hg""#;
        let mut body = format!("{{{valid},\"channel_type\":2,\"client_msg_no\":\"h\"");
        let known = ["uid", "login_uid", "from_uid", "channel_id", "channel_type", "client_msg_no"];
        for field in FIELDS.split_whitespace().filter(|field| !known.contains(field)) {
            write!(body, ",\"{field}\":{value}").unwrap();
        }
        body.push('}');
        bodies.push(body.into_bytes());
    }
    bodies
}

/// URL-encoded values for path and query parameters.
const URL_VALUES: [&str; 14] = [
    "",
    "0",
    "1",
    "-1",
    "x",
    "256",
    "65536",
    "18446744073709551616",
    "1e9",
    "%00",
    "%ff%fe",
    "a%40b",
    "..%2f..",
    "%F0%9F%90%92",
];

/// Expands a route with every value in each path and query parameter.
fn paths(pattern: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for piece in URL_VALUES.into_iter().chain([&*"9".repeat(6_000)]) {
        if pattern.contains('{') {
            paths.push(fill_path(pattern, piece, piece, piece, piece));
            paths.push(fill_path(pattern, "1001", "1", piece, "2"));
            paths.push(fill_path(pattern, "1001", "1", "hg", piece));
        }
        let path = fill_path(pattern, "1001", "1", "hg", "2");
        let short = piece.len() < 100;
        let names = FIELDS.split_whitespace().filter(|_| short);
        let more = "ids sort offset offset_created_at offset_message_id offset_message_seq pre next slot log_type \
            current_page conn_limit show latest type intranet";
        let pairs: Vec<String> =
            names.chain(more.split_whitespace()).map(|name| format!("{name}={piece}")).collect();
        paths.push(format!("{path}?{}", if short { pairs.join("&") } else { pairs[0].clone() }));
        // A valid channel with an unusual range.
        paths.push(format!(
            "{path}?channel_id=hg&channel_type=2&uid=hu&login_uid=hu&limit={piece}&node_id={piece}"
        ));
    }
    paths
}

/// Unexpected responses by route and response, with their count and the first request.
type Failures = BTreeMap<String, (usize, String)>;

/// Records an unexpected or missing response.
fn check_response(
    route: &str,
    request: &str,
    response: io::Result<Reply>,
    failures: &mut Failures,
) {
    let may_be_501 = NOT_SERVED.iter().any(|prefix| route.contains(prefix));
    let response = match response {
        Ok(reply) if reply.status < 500 || reply.status == 501 && may_be_501 => return,
        Ok(reply) => format!("{} {}", reply.status, reply.text()),
        Err(error) => error.to_string(),
    };
    let first = || (0, request.chars().take(300).collect());
    failures.entry(format!("{route}: {response}")).or_insert_with(first).0 += 1;
}

/// Sends every query to every route of a port, and every body to each non-GET route.
fn fuzz_routes(at: &str, token: &str, routes: &[(&str, &str)]) -> Failures {
    let mut failures = Failures::new();
    let bodies = bodies();
    for (method, pattern) in routes {
        let route = format!("{method} {pattern}");
        for path in paths(pattern) {
            let response = send_request(at, token, method, &path, b"{}");
            check_response(&route, &path, response, &mut failures);
        }
        if *method == "GET" {
            continue;
        }
        let path = fill_path(pattern, "1001", "1", "hg", "2");
        for body in &bodies {
            let response = send_request(at, token, method, &path, body);
            check_response(&route, &String::from_utf8_lossy(body), response, &mut failures);
        }
    }
    failures
}

/// G17: invalid bodies and parameters are rejected, and the node keeps serving.
#[test]
fn g17_hostile_bodies_and_queries_on_every_route() {
    let node = node();
    let (api, manager) = (node.api_address(), node.manager());
    let token = login(&manager, "admin", "admin-pw");
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    ann.deliver(&Channel::person("bob"), "before", b"before");
    let pid = node.pid();
    let own = API.iter().chain(BOTH).copied().collect::<Vec<_>>();
    let managers = MANAGER.iter().chain(BOTH).copied().collect::<Vec<_>>();
    let failures: Vec<Failures> = thread::scope(|scope| {
        let halves = [(&api, &own), (&manager, &managers)].into_iter().flat_map(|(at, routes)| {
            routes.chunks(routes.len().div_ceil(2)).map(move |routes| (at, routes))
        });
        let token = &token;
        let runs: Vec<_> = halves
            .map(|(at, routes)| scope.spawn(move || fuzz_routes(at, token, routes)))
            .collect();
        runs.into_iter().map(|run| run.join().unwrap()).collect()
    });
    assert!(failures.iter().all(BTreeMap::is_empty), "{failures:#?}");
    assert_eq!(node.pid(), pid);
    assert!(!node.log().contains("panicked"), "a thread panicked");
    eventually("the node to serve", || node.is_healthy().then_some(()));
    ann.deliver(&Channel::person("bob"), "after", b"after");
    let seqs: Vec<u32> =
        node.api().history("ann", &Channel::person("bob")).iter().map(|m| m.seq).collect();
    assert_eq!(seqs, [1, 2]);
}

/// G19: the log warns about insecure settings and contains no password, token or key.
#[test]
fn g19_log_warns_of_open_settings_without_secrets() {
    let secrets = ["hush-password", "hush-manager-token", "hush-jwt-secret"];
    let node = Node::start();
    let log = node.log();
    for warning in ["managerToken is not set", "tokenAuthOn is false", "clientTls is none"] {
        assert!(log.contains(warning), "{warning}: {log}");
    }
    drop(node);
    let node = Node::start_with(&[
        ("WK_AUTH_USERS", "admin:hush-password:*"),
        ("WK_MANAGERTOKEN", secrets[1]),
        ("WK_JWT_SECRET", secrets[2]),
        ("WK_LOGGER_LEVEL", "1"),
    ]);
    let manager = node.manager();
    let token = login(&manager, "admin", secrets[0]);
    let wrong = json!({"username": "admin", "password": "hush-wrong"}).to_string();
    let rejected = http::request(&manager, "POST", "/manager/login", wrong.as_bytes()).unwrap();
    assert_eq!(rejected.status, 400);
    for path in ["/varz", "/varz/setting", "/connz", "/cluster/info", "/cluster/nodes", "/metrics"]
    {
        let shown = send_request(&manager, &token, "GET", path, b"").unwrap();
        assert_eq!(shown.status, 200, "{path}");
        assert!(!shown.text().contains("hush"), "{path}: {}", shown.text());
        let path = format!("{path}?Authorization={token}");
        assert_eq!(http::request(&manager, "GET", &path, b"").unwrap().status, 200);
    }
    let log = node.log();
    assert!(!log.contains("managerToken is not set"), "{log}");
    assert!(!log.contains("hush") && !log.contains(&token), "{log}");
}

/// A login token remains valid after a restart, but is invalid in another cluster.
#[test]
fn login_survives_restart() {
    let mut node = Node::start();
    let token = login(&node.manager(), "guest", "guest");
    let get = |node: &Node, token: &str| {
        send_request(&node.manager(), token, "GET", "/cluster/nodes", b"").unwrap().status
    };
    assert_eq!(get(&node, &token), 200);
    node.kill();
    node.launch();
    node.wait_ready();
    assert_eq!(get(&node, &token), 200);
    let other = Node::start();
    assert_eq!(get(&other, &token), 401, "another cluster must have a different key");
    let reply: Value = send_request(&other.manager(), &token, "GET", "/varz", b"").unwrap().json();
    assert_eq!(reply["error"], "Invalid token: the token's signature is invalid");
}

/// The Raft log view shows entry kinds but not their contents.
#[test]
fn raft_log_view_hides_contents() {
    let node = Node::start();
    let api = node.api();
    for n in 0..30 {
        api.token(&format!("hush-{n}"), "hush-token", 0, 1);
    }
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let group = api.group("hush-group", &["ann"]);
    ann.deliver(&group, "hush-no", b"hush-content");
    let mut entries = 0;
    for slot in 0..64 {
        let path = format!("/cluster/logs?node_id=1001&log_type=2&slot={slot}&limit=200");
        let page = api.get(&path);
        let logs = page["logs"].as_array().unwrap();
        let indexes: Vec<u64> = logs.iter().map(|log| log["index"].as_u64().unwrap()).collect();
        let last = page["last"].as_u64().unwrap();
        let expected: Vec<u64> = (0..indexes.len() as u64).map(|n| last - n).collect();
        assert_eq!(indexes, expected, "slot {slot}: expected newest first, without gaps");
        entries += logs.iter().filter(|log| log["cmd"] == "entry").count();
        assert!(!page.to_string().contains("hush"), "{page}");
    }
    assert!(entries > 10, "{entries} entries");
    let metadata_log = api.get("/cluster/logs?node_id=1001&log_type=1");
    assert!(metadata_log["last"].as_u64().unwrap() > 0, "{metadata_log}");
}

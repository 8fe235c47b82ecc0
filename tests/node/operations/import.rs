//! `jindou import` from a mock v2.2.5 server, with outages, truncated responses and a killed
//! import.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    process::{Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Login, Transport},
    cluster::Nodes,
    exclusive,
    node::Node,
};
use serde_json::{Value, json};

/// Messages per group, and the number of groups.
const MESSAGES: u64 = 430;
const GROUPS: u64 = 3;
/// More users than fit on one page.
const USERS: u64 = 450;

/// The fault injected into a response.
#[derive(Clone, Copy, PartialEq)]
enum ResponseFault {
    Intact,
    /// The second half is missing.
    Truncated,
    /// The connection closes without a response.
    Dropped,
    /// The request hangs until the importer is killed.
    Withheld,
}

/// Selects the fault from the history request's number, starting at 1, and its channel.
type FaultPlan = dyn Fn(u64, &str) -> ResponseFault + Send + Sync;

struct MockSource {
    address: String,
    withheld: mpsc::Receiver<()>,
}

impl MockSource {
    fn start(faults: Arc<FaultPlan>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let (output, withheld) = mpsc::channel();
        thread::spawn(move || {
            let request_count = Arc::new(AtomicU64::new(0));
            for socket in listener.incoming().map_while(Result::ok) {
                let (faults, request_count, output) =
                    (faults.clone(), request_count.clone(), output.clone());
                thread::spawn(move || serve(socket, &*faults, &request_count, &output));
            }
        });
        Self { address, withheld }
    }

    fn import(&self, node: &Node, timeout: u64) -> Command {
        import(&self.address, node, timeout)
    }
}

fn import(from: &str, to: &Node, timeout: u64) -> Command {
    let mut command = to.command();
    command.env_remove("WK_MANAGERTOKEN");
    let to = format!("http://{}", to.api_address());
    command.args(["import", "--from", from, "--to", &to]);
    command.args(["--patience", &timeout.to_string()]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Parses the import's final table, asserts that source and target match, and returns the counts.
fn matching_counts(done: &Output) -> BTreeMap<String, u64> {
    let output = String::from_utf8_lossy(&done.stdout);
    let errors = String::from_utf8_lossy(&done.stderr);
    let rows = output.lines().filter(|line| line.ends_with(" same"));
    let rows: BTreeMap<_, _> = rows
        .map(|line| {
            let count = |word: &&str| word.parse::<u64>().is_ok();
            let count = line.split_whitespace().find(count).unwrap().parse().unwrap();
            (line.split("  ").next().unwrap().to_owned(), count)
        })
        .collect();
    assert_eq!(rows.len(), 9, "{output}{errors}");
    rows
}

fn serve(
    socket: TcpStream,
    faults: &FaultPlan,
    request_count: &AtomicU64,
    output: &mpsc::Sender<()>,
) {
    let mut reader = BufReader::new(&socket);
    let (mut first, mut line, mut size) = (String::new(), String::new(), 0);
    reader.read_line(&mut first).unwrap();
    while reader.read_line(&mut line).unwrap() > 2 {
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            size = value.trim().parse().unwrap();
        }
        line.clear();
    }
    let mut body = vec![0; size];
    reader.read_exact(&mut body).unwrap();
    let target = first.split_whitespace().nth(1).unwrap().to_owned();
    let body: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let response = respond(&target, &body).to_string();
    let mut fault = ResponseFault::Intact;
    if target == "/channel/messagesync" {
        let number = request_count.fetch_add(1, Ordering::Relaxed) + 1;
        fault = faults(number, body["channel_id"].as_str().unwrap());
    }
    let sent = match fault {
        ResponseFault::Intact => &*response,
        ResponseFault::Truncated => response.split_at(response.len() / 2).0,
        ResponseFault::Dropped => return,
        ResponseFault::Withheld => {
            let _ = output.send(());
            let _ = (&socket).read_to_end(&mut Vec::new());
            return;
        }
    };
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n";
    let _ = (&socket).write_all(format!("{head}{sent}").as_bytes());
}

fn query<'a>(target: &'a str, name: &str) -> Option<&'a str> {
    let (_, query) = target.split_once('?')?;
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// A page of rows created at `1..=count`, newest first.
fn page(target: &str, count: u64, row: impl Fn(u64) -> Value) -> Value {
    let limit: u64 = query(target, "limit").unwrap().parse().unwrap();
    let before = query(target, "offset_created_at").map_or(count + 1, |at| at.parse().unwrap());
    let last = before.saturating_sub(limit).max(1);
    let rows: Vec<Value> = (last..before).rev().map(row).collect();
    json!({"total": 0, "more": u8::from(last > 1), "data": rows})
}

fn respond(target: &str, body: &Value) -> Value {
    match target.split('?').next().unwrap() {
        "/user/systemuids" => json!(["robot"]),
        "/cluster/nodes" => json!({"total": 1, "data": [{"id": 7, "online": 1}]}),
        "/cluster/users" => {
            page(target, USERS, |n| json!({"uid": format!("u{n}"), "created_at": n}))
        }
        "/cluster/devices" => page(target, USERS, |n| {
            json!({"uid": format!("u{n}"), "device_flag": n % 2, "device_level": 1,
                   "token": if n == 1 { String::new() } else { format!("t{n}") }, "created_at": n})
        }),
        "/cluster/channels" => page(target, GROUPS, |n| {
            json!({"channel_id": format!("g {n}"), "channel_type": 2, "ban": u8::from(n == 2),
                   "disband": 0, "created_at": n})
        }),
        "/cluster/nodes/7/channels" => page(target, GROUPS, |n| {
            json!({"channel_id": format!("g {n}"), "channel_type": 2,
                   "last_message_seq": MESSAGES, "created_at": n})
        }),
        "/cluster/conversations" => match query(target, "current_page").unwrap() {
            "1" => json!({"total": 2, "data": [
                {"uid": "u2", "channel_id": "g 1", "channel_type": 2, "readed_to_msg_seq": 5,
                 "created_at": 1_600_000_000, "updated_at": 1_600_000_009},
                {"uid": "u3", "channel_id": "g 1", "channel_type": 2, "readed_to_msg_seq": 0,
                 "created_at": 0, "updated_at": 0}]}),
            _ => json!({"total": 2, "data": null}),
        },
        "/channel/messagesync" => history(body),
        list if list.ends_with("/subscribers") && list.contains("g%20") => json!(["u2", "u3"]),
        list if list.ends_with("/denylist") && list.contains("u4/1") => json!(["u5"]),
        list if list.starts_with("/cluster/channels/") => Value::Null,
        other => panic!("unexpected request: {other}"),
    }
}

fn history(body: &Value) -> Value {
    let start = body["start_message_seq"].as_u64().unwrap();
    let limit = body["limit"].as_u64().unwrap();
    let last = MESSAGES.min(start + limit - 1);
    let group = body["channel_id"].as_str().unwrap();
    let messages = (start..=last).map(|seq| {
        json!({
            "header": {"no_persist": 0, "red_dot": 1, "sync_once": 0}, "setting": 0,
            "message_id": 1_000_000 + seq, "message_idstr": (1_000_000 + seq).to_string(),
            "client_msg_no": format!("{group}-{seq}"), "message_seq": seq,
            "from_uid": if seq % 50 == 0 { "" } else { "u2" }, "channel_id": group,
            "channel_type": 2, "expire": 60, "timestamp": 1_600_000_000 + seq,
            "payload": BASE64_STANDARD.encode(format!("{group} says {seq}")),
        })
    });
    json!({"start_message_seq": start, "end_message_seq": 0, "more": 0,
           "messages": messages.collect::<Vec<_>>()})
}

#[test]
fn killed_import_resumes_and_completes() {
    let mut node = Node::start_with(&[("WK_TOKENAUTHON", "true")]);
    // Some responses are truncated or dropped; the sixth hangs until the import is killed.
    let source = MockSource::start(Arc::new(|number, _| match number {
        2 => ResponseFault::Truncated,
        4 => ResponseFault::Dropped,
        6 => ResponseFault::Withheld,
        9 => ResponseFault::Dropped,
        _ => ResponseFault::Intact,
    }));
    let mut killed = source.import(&node, 30).spawn().unwrap();
    source.withheld.recv_timeout(TEST_TIMEOUT).unwrap();
    killed.kill().unwrap();
    killed.wait().unwrap();
    node.kill();
    node.restart();

    for round in ["resume", "repeat"] {
        let done = source.import(&node, 30).output().unwrap();
        let output = String::from_utf8(done.stdout).unwrap();
        let errors = String::from_utf8(done.stderr).unwrap();
        assert!(done.status.success(), "{round}: {output}{errors}");
        assert_eq!(output.matches(" same\n").count(), 9, "{output}");
        let messages = output.lines().find(|line| line.starts_with("messages")).unwrap();
        let counts: Vec<&str> = messages.split_whitespace().skip(1).take(2).collect();
        let count = (MESSAGES * GROUPS).to_string();
        assert_eq!(counts, [&count, &count]);
        assert!(output.contains("does not expose"), "{output}");
    }

    let api = node.api();
    let group = Channel::group("g 1");
    let history = api.history("u2", &group);
    assert_eq!(history.len() as u64, MESSAGES);
    let path = "/channel/last_message?channel_id=g%201&channel_type=2&login_uid=u2";
    let last = api.get(path);
    assert_eq!(last["message_id"], 1_000_000 + MESSAGES);
    assert_eq!(last["timestamp"], 1_600_000_000 + MESSAGES);
    assert_eq!((&last["expire"], &last["header"]["red_dot"]), (&json!(60), &json!(1)));
    let found = api.post(
        "/message",
        &json!({"login_uid": "u2", "channel_id": "g 1", "channel_type": 2, "message_id": 1_000_007}),
    );
    assert_eq!(found["message_seq"], 7);
    let info = api.get("/cluster/channels?channel_id=g%202&channel_type=2");
    assert_eq!(info["data"][0]["ban"], 1);
    let rows = api.post("/migrate/conversations/read", &json!({"uids": ["u2", "u3", "u4"]}));
    assert_eq!(
        rows.as_array().unwrap().len(),
        2,
        "importing members must not create conversations"
    );

    // Imported tokens authenticate, and seqs continue after the imported messages.
    let login = Login::new("u2", Transport::Tcp).token("t2").device("d", 0);
    let mut client = Client::login(&node, &login).unwrap();
    let ack = client.deliver(&group, "new", b"hello");
    assert_eq!(u64::from(ack.seq), MESSAGES + 1);
    let wrong = Login::new("u3", Transport::Tcp).token("other").device("d", 1);
    assert!(Client::login(&node, &wrong).is_err());
}

#[test]
fn cluster_import_and_export_survive_node_failure() {
    let _single = exclusive();
    let cluster = Nodes::start(3, &[]);
    let source = MockSource::start(Arc::new(|_, _| ResponseFault::Intact));
    let first = thread::scope(|scope| {
        scope.spawn(|| cluster.restart(1, Duration::from_secs(1)));
        source.import(&cluster.node(0), 60).output().unwrap()
    });
    assert!(first.status.success(), "{first:?}");
    let copied = matching_counts(&first);
    assert_eq!(copied["messages"], MESSAGES * GROUPS);
    for node in cluster.iter() {
        for group in (1..=GROUPS).map(|n| Channel::group(&format!("g {n}"))) {
            assert_eq!(node.api().history("u2", &group).len() as u64, MESSAGES);
        }
    }

    // Any node can serve as a source for everything except tokens.
    let single = Node::start();
    let endpoints = cluster.endpoints();
    let second = thread::scope(|scope| {
        scope.spawn(|| cluster.restart(0, Duration::from_secs(1)));
        import(&format!("http://{}", endpoints[2].http), &single, 60).output().unwrap()
    });
    let output = String::from_utf8_lossy(&second.stdout);
    assert!(output.contains("redacts the tokens"), "{output}");
    let history = single.api().history("u2", &Channel::group("g 1"));
    assert_eq!(history, cluster.node(1).api().history("u2", &Channel::group("g 1")));
}

#[test]
fn corrupt_channel_is_reported_and_skipped() {
    let node = Node::start();
    let source = MockSource::start(Arc::new(|_, channel| {
        if channel == "g 2" { ResponseFault::Truncated } else { ResponseFault::Intact }
    }));
    let done = source.import(&node, 30).output().unwrap();
    let output = String::from_utf8(done.stdout).unwrap();
    assert!(!done.status.success(), "{output}");
    assert!(output.contains("/channel/messagesync") && output.contains("g 2"), "{output}");
    let api = node.api();
    for (group, count) in [("g 1", MESSAGES), ("g 2", 0), ("g 3", MESSAGES)] {
        assert_eq!(api.history("u2", &Channel::group(group)).len() as u64, count, "{group}");
    }
}

#[test]
fn unreachable_source_is_reported_after_timeout() {
    let node = Node::start();
    let free = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", free.local_addr().unwrap());
    drop(free);
    let unreachable = MockSource { address: address.clone(), withheld: mpsc::channel().1 };
    let done = unreachable.import(&node, 1).output().unwrap();
    let output = String::from_utf8(done.stderr).unwrap();
    assert!(!done.status.success() && output.contains(&address), "{output}");
}

#[test]
fn import_requires_manager_token() {
    let node = Node::start_with(&[("WK_MANAGERTOKEN", "secret")]);
    let body = json!({"channel_id": "g", "channel_type": 2, "messages": []});
    let reply = node.api().try_post("/migrate/messages", &body).unwrap();
    assert_eq!(reply.status, 401);
    let source = MockSource::start(Arc::new(|_, _| ResponseFault::Intact));
    let rejected = source.import(&node, 30).output().unwrap();
    let output = String::from_utf8(rejected.stderr).unwrap();
    assert!(!rejected.status.success() && output.contains("401"), "{output}");
    let taken = source.import(&node, 30).args(["--token", "secret"]).output().unwrap();
    assert!(taken.status.success(), "{taken:?}");
}

//! `jindou bench` against real nodes, at a tiny scale. Only counts are checked.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, Output, Stdio},
};

use jindou_testkit::{
    client::{Channel, Client, Login, Transport},
    cluster::TestCluster,
    node::Node,
    server_binary,
};
use serde_json::{Value, json};

const TOKEN_AUTH: [(&str, &str); 1] = [("WK_TOKENAUTHON", "true")];
const SHORT: &str = "--before 0s --after 0s --normal 60s --unrelated-pairs 2 --duration 1s";

/// Returns the command's output and its report, if it wrote one.
fn run(nodes: &[Node], arguments: &str) -> (Output, Value) {
    let list =
        |address: fn(&Node) -> String| nodes.iter().map(address).collect::<Vec<_>>().join(",");
    let report = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(server_binary());
    command.arg("bench").args(arguments.split(' '));
    command.args(["--target", &list(Node::tcp), "--http", &list(Node::api_address)]);
    command.args(["--metrics", &list(|node| format!("http://{}/metrics", node.manager()))]);
    let output = command.arg("--json").arg(report.path()).output().unwrap();
    (output, serde_json::from_reader(report).unwrap_or_default())
}

fn succeed(nodes: &[Node], arguments: &str) -> Value {
    let (output, report) = run(nodes, arguments);
    assert!(output.status.success(), "{arguments}: {output:?}");
    report
}

fn bench(nodes: &[Node], arguments: &str) -> Value {
    succeed(nodes, &format!("{arguments} {SHORT}"))
}

/// Two agents, which are killed on drop.
struct Agents {
    children: Vec<Child>,
    options: String,
}

impl Agents {
    fn start(node: &Node) -> Agents {
        let secret = node.dir().join("bench.secret");
        std::fs::write(&secret, "a secret of the tests").unwrap();
        let mut command = Command::new(server_binary());
        command.args(["bench", "agent", "--listen", "127.0.0.1:0", "--secret"]).arg(&secret);
        let children = (0..2).map(|_| command.stdout(Stdio::piped()).spawn().unwrap()).collect();
        let mut agents = Agents { children, options: String::new() };
        let addresses = agents.children.iter_mut().map(|child| {
            let line = BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap();
            line.unwrap().rsplit(' ').next().unwrap().to_owned()
        });
        let addresses = addresses.collect::<Vec<_>>().join(",");
        agents.options = format!("--agents {addresses} --secret {}", secret.display());
        agents
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        self.children.iter_mut().for_each(|child| _ = (child.kill(), child.wait()));
    }
}

#[test]
fn agents_share_groups_and_rooms() {
    let cluster = TestCluster::start(1, &TOKEN_AUTH);
    let agents = Agents::start(&cluster[0]);
    let parts = format!("--threads 2 {}", agents.options);
    for load in ["group --members 20 --online 7", "room --viewers 7 --hosts"] {
        let report = bench(&cluster, &format!("{load} --rate 4 {parts}"));
        assert_eq!(report["delivered"], 28, "{report:#}");
    }
    let report =
        succeed(&cluster, &format!("day --users 48 --speed 40 --warmup 0s --duration 2s {parts}"));
    assert!(report["shards"]["imbalance"].as_f64() >= Some(1.0), "{report:#}");
}

#[test]
fn workloads_register_tokens_but_spare_real_users() {
    let nodes = [Node::start_with_defaults(&[])];
    let messages = "--warmup 0s --duration 60s --messages 20";
    for load in [
        format!("send -n 4 {messages}"),
        format!("fanout -g 3 {messages}"),
        "idle -n 150 --hold 0s".to_owned(),
        "populate --users 20 -n 32".to_owned(),
        format!("reads history --users 20 --once -n 4 {SHORT}"),
    ] {
        succeed(&nodes, &load);
    }
    nodes[0].api().token("user-0", "secret", 0, 0);
    for load in ["send -n 2 --prefix user --tries 1", "populate --users 20 --prefix user"] {
        let (output, _) = run(&nodes, load);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("--register"), "{output:?}");
    }
    let login = Login::new("user-0", Transport::Tcp).token("secret").device("d", 0);
    Client::login(&nodes[0], &login).unwrap();
}

#[test]
fn scale_workloads_verify_every_delivery() {
    let cluster = TestCluster::start(3, &TOKEN_AUTH);
    let groups = "group --groups 2 --members 130 --online 5 --per-worker 6 --senders 2 --burst 4";
    for via in ["message --churn 8 --no-ack 1", "command", "stream", "sendbatch --members 8"] {
        let report = bench(&cluster, &format!("{groups} --via {via}"));
        assert_eq!(report["sends"]["accepted"], 4, "{report:#}");
        assert_eq!(report["delivered"], 20, "{report:#}");
        assert_eq!(report["churn"]["failed"], 0, "{report:#}");
        assert!(report["nodes"]["link_bytes"].as_f64() > Some(0.0), "{report:#}");
    }
    // `overload` takes no message count, so it runs longer until both loads get an acknowledgement.
    let report = [1, 4, 16, 64].into_iter().find_map(|seconds| {
        let overload = "overload -n 2 -k 1 --warmup 0s --prove 4";
        let (output, report) = run(&cluster, &format!("{overload} {SHORT} --duration {seconds}s"));
        let has_no_peak = String::from_utf8_lossy(&output.stderr).contains("measuring the peak");
        assert!(output.status.success() || has_no_peak, "{output:?}");
        (report["unrelated"]["during"]["sends"]["accepted"].as_u64() > Some(0)).then_some(report)
    });
    let report = report.unwrap_or_else(|| panic!("no acknowledgement within 64 s"));
    assert!(report["settings"]["rate"].as_f64() > report["peak_per_s"].as_f64(), "{report:#}");
    let report = bench(&cluster, "overload -n 2 --warmup 0s --peak 7 --factor 3");
    assert_eq!([&report["peak_per_s"], &report["settings"]["rate"]], [7.0, 21.0], "{report:#}");
}

#[test]
fn room_workload_accounts_for_every_delivery() {
    let cluster = TestCluster::start(3, &TOKEN_AUTH);
    let room = "room --viewers 7 --per-worker 4 --senders 2 --rate 8";
    // The fewest and most messages that the room may accept.
    for (options, accepted) in
        [("--rpc", 8..=8), ("--hosts --room-rate 1", 8..=8), ("--room-rate 1", 1..=7)]
    {
        let report = bench(&cluster, &format!("{room} {options}"));
        let count = |pointer| report.pointer(pointer).and_then(Value::as_u64).unwrap();
        assert!(accepted.contains(&count("/sends/accepted")), "{report:#}");
        assert_eq!(count("/sends/accepted") + count("/sends/rejected"), 8, "{report:#}");
        assert!(count("/delivered") > 0, "{report:#}");
        let expected = 7 * count("/sends/accepted");
        assert_eq!(count("/delivered") + count("/check/skipped"), expected, "{report:#}");
    }
}

#[test]
fn population_is_written_and_read() {
    // One node: an election would cause retries, which can change the counts.
    let mut cluster = [Node::prepare(&[])];
    cluster[0].enable_client_api("0");
    cluster[0].restart();
    let agents = Agents::start(&cluster[0]);
    let size = format!("--users 30 --prefix= --token t {}", agents.options);
    let report = succeed(&cluster, &format!("populate {size} -n 32"));
    let created = json!({"users": 32, "direct_chats": 1_285, "groups": 2, "messages": 2_021});
    assert_eq!(report["created"], created, "{report:#}");

    let api = cluster[0].api();
    // The last seq of each direct chat of a user.
    let chats = |uid: &str| -> Vec<u64> {
        let list = api.post("/conversation/sync", &json!({"uid": uid, "msg_count": 1}));
        let chats = list.as_array().unwrap().iter().filter(|chat| chat["channel_type"] == 1);
        chats.map(|chat| chat["last_msg_seq"].as_u64().unwrap()).collect()
    };
    // The MD5 digests of "0" and "29".
    let (first, last) = ("cfcd208495d565ef66e7dff9f98764da", "6ea9ab1baa0efb9e19094440c317e21b");
    assert_eq!(chats(first), [6; 5]);
    assert_eq!(chats(last), [2; 5]);
    assert_eq!(chats("busy-0"), [1; 200]);
    assert_eq!(chats("heavy-0"), [1; 1_000]);
    assert_eq!(chats("long-0"), [36; 10]);
    let messages = |group| api.history(first, &Channel::group(group)).len();
    assert_eq!((messages("team-0"), messages("hall-0")), (201, 10));
    assert!(api.conversation(last, "hall-0").is_some());

    let options = "--once --before 0s --after 0s --normal 60s --unrelated-pairs 2 -n 4";
    // History reads 20 chats with six messages and 40 with two.
    let client_api = format!("--client-api http://{}", cluster[0].client_api());
    for (kind, responses, messages) in [
        ("sync", 1, 200),
        ("unchanged", 1, 0),
        ("history", 60, 200),
        (&format!("hall --add-members 7 {client_api}"), 30, 300),
    ] {
        let report = succeed(&cluster, &format!("reads {kind} {size} {options}"));
        assert_eq!([&report["answered"], &report["messages"]], [responses, messages], "{report:#}");
        assert_eq!(report["rejected"], json!({"429": 0, "503": 0}), "{report:#}");
    }
    assert_eq!(cluster[0].metric("jindou_client_api_requests_total"), 30);
    let search = format!("reads search {size} {options} {client_api} --duration 120s");
    let report = succeed(&cluster, &search);
    assert_eq!([&report["answered"], &report["messages"]], [4, 0], "{report:#}");
    // On a busy machine a search can use up its time.
    let complete = 4_u64.saturating_sub(cluster[0].metric("jindou_search_partial_total"));
    assert!(cluster[0].metric("jindou_search_scanned_total") >= (complete * 201).max(4));
    assert!(api.conversation("guest-6", "hall-0").is_some());
    let (output, _) = run(&cluster, &format!("reads unchanged --users 30 {options}"));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("run `populate`"), "{output:?}");
}

/// With 30 users, the first is in every group. Here it is not, and may not read the first team.
#[test]
fn populate_reads_a_group_back_as_its_member() {
    let report = succeed(&[Node::start_with(&[])], "populate --users 600 --token t -n 32");
    assert_eq!(report["created"]["groups"], 11, "{report:#}");
}

#[test]
fn populate_fails_if_sends_create_no_conversations() {
    let node = Node::start_with(&[("WK_WHITELISTOFFOFPERSON", "false")]);
    let (output, report) = run(&[node], "populate --users 20 --token t -n 32 --tries 1");
    assert_eq!((output.status.code(), &report["created"]), (Some(1), &Value::Null), "{output:?}");
    assert!(report["failures"][0].as_str().unwrap().starts_with("reading samples"), "{report:#}");
}

#[test]
fn replay_returns_responses_in_request_order() {
    let cluster = TestCluster::start(1, &[]);
    let (address, input) = (cluster[0].api_address(), cluster[0].dir().join("requests"));
    let replay = |requests: Value| {
        std::fs::write(&input, requests.to_string()).unwrap();
        let mut command = Command::new(server_binary());
        command.args(["bench", "replay", &address, &address]);
        command.stdin(std::fs::File::open(&input).unwrap()).output().unwrap()
    };
    let output = replay((0..20).map(|n| json!(["/route/batch", format!("[\"u{n}\"]")])).collect());
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for n in 0..20 {
        let response = report["responses"][n].as_str().unwrap();
        assert!(response.contains(&format!("\"u{n}\"")), "{n}: {response}");
    }
    assert!(!replay(json!([["/missing", "{}"]])).status.success());
}

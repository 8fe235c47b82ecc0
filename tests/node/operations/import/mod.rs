//! `jindou import` from the recorded responses of a real v2.2.5, with outages, truncated responses
//! and a killed import.

mod directories;
mod paused_writes;
mod recording;
mod removals;
mod replicas;
mod scenario;
mod source;
mod unusual_sources;

use std::{
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Login, Transport},
    cluster::Nodes,
    copy_dir, eventually,
    node::Node,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;

use self::{
    recording::replay,
    scenario::{ODD, client_view, history},
    source::{Fault, Source, Stage},
};

fn target() -> Node {
    Node::start_with(&[("WK_TOKENAUTHON", "true"), ("WK_CLUSTER_GROUPCOUNT", "2")])
}

fn import(from: &str, to: &Node) -> Command {
    let mut command = to.command();
    command.env_remove("WK_MANAGERTOKEN");
    command.args(["import", "--from", from, "--to", &to.api_address()]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Checks the exit status, and returns stdout and stderr.
#[track_caller]
fn output_of(command: &mut Command, status: i32) -> String {
    let done = command.stdout(Stdio::piped()).stderr(Stdio::piped()).output().unwrap();
    let output = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    assert_eq!(done.status.code(), Some(status), "{output}");
    output
}

#[track_caller]
fn run(source: &Source, node: &Node, args: &[&str], status: i32) -> String {
    output_of(import(&source.address, node).args(args), status)
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "no {part:?} in {output}");
    }
}

fn wait_until(what: &str, is_true: impl Fn() -> bool) {
    eventually(what, || is_true().then_some(()));
}

/// A running `jindou import --follow`, which is killed on drop.
struct Follower {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Follower {
    fn start(mut import: Command) -> Self {
        let mut child = import.arg("--follow").spawn().unwrap();
        Self { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn await_passes(&mut self, count: usize) {
        // The first pass also lists what the default settings reject.
        let mut passes =
            self.lines.by_ref().map(Result::unwrap).filter(|it| it.starts_with("pass "));
        for _ in 0..count {
            assert_has(&passes.next().unwrap(), &["caught up"]);
        }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).unwrap();
    }

    fn cut_over(mut self) {
        self.signal(Signal::SIGTERM);
        let report: Vec<String> = self.lines.by_ref().map(Result::unwrap).collect();
        assert!(self.child.wait().unwrap().success(), "{report:#?}");
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Makes the importer read the three messages of "g" one per page.
fn reject_long_pages(request: &str) -> Option<Fault> {
    (request.contains("messagesync") && request.contains(r#""limit":3"#))
        .then_some(Fault::Truncated)
}

/// Checks a target of [`Stage::Changed`], then uses it.
fn assert_converged(source: &Source, node: &Node) {
    let api = node.api();
    for (actual, expected) in client_view(&api).iter().zip(&client_view(&source.api())) {
        assert_eq!(actual, expected);
    }
    assert_eq!(history(&api, ("g", 2))[0]["header"]["red_dot"], 1);
    let streams = history(&api, ("ai", 2));
    assert!(streams.as_array().unwrap().iter().any(|it| it["stalled"] == 1), "{streams}");
    assert_eq!(api.get("/user/systemuids"), json!(["robot"]));
    let channels = [(ODD, 2), ("no device", 1), ("bob", 1), ("cat", 1)]
        .map(|(id, kind)| json!({"channel_id": id, "channel_type": kind}));
    let rows = api.post("/migrate/channels/read", &json!({"channels": channels}));
    assert_eq!(rows[0]["subscribers"], json!(["ann", "bob"]));
    assert_eq!([&rows[0]["allowlist"], &rows[1]["denylist"]], [&json!([]), &json!(["dan"])]);
    assert_eq!([&rows[2]["flags"]["send_ban"], &rows[3]["flags"]["send_ban"]], [1, 0]);

    let log_in = |uid, token| {
        Client::login(node, &Login::new(uid, Transport::Tcp).token(token).device("d", 0))
    };
    assert!(log_in("bob", "old").is_err() && log_in("dan", "old").is_err());
    assert!(log_in("bob", "new").is_ok());
    assert_eq!(log_in("cat", "old").unwrap().deliver(&Channel::group("g"), "new", b"hi").seq, 6);
    scenario::delta(&api, "open", " again");
    scenario::event(&api, "open", "close", json!({}));
    let streams = history(&api, ("ai", 2));
    assert_eq!(streams[1]["event_meta"]["events"][0]["snapshot"]["text"], "Hello, again");
}

#[test]
fn repeated_import_converges() {
    let (source, mut node) = (replay(), target());
    assert_has(&run(&source, &node, &["--dry-run"], 0), &[r#"messages 1 to 3 of channel "g""#]);
    assert!(node.api().post("/migrate/checkpoint/read", &json!({})).is_null());
    assert_has(&run(&source, &node, &[], 0), &["ETA", r#"open stream "open""#]);
    source.set_stage(Stage::Changed);
    let rows =
        [r#"member "cat" of channel "a/b"#, r#"device 0 of user "bob""#, r#"- stream "closed""#];
    assert_has(&run(&source, &node, &["--dry-run"], 0), &rows);
    assert_has(&run(&source, &node, &[], 0), &rows);
    node.kill();
    node.restart();
    let output = run(&source, &node, &[], 0);
    assert_has(&output, &["\n0 rows changed"]);
    assert_eq!(output.matches(" same\n").count(), 9, "{output}");
    assert_converged(&source, &node);
}

#[test]
fn follow_copies_changes_up_to_the_signal() {
    let (source, node) = (replay(), target());
    let mut follower = Follower::start(import(&source.address, &node));
    follower.await_passes(1);
    source.set_stage(Stage::Changed);
    follower.cut_over();
    assert_converged(&source, &node);
}

#[test]
fn mistaken_import_destroys_nothing() {
    let (source, node) = (replay(), target());
    let api = node.api();
    api.token("eve", "own", 0, 1);
    assert_has(&run(&source, &node, &[], 1), &["no import wrote", r#"user "eve""#]);
    assert_has(
        &run(&source, &node, &["--overwrite"], 0),
        &["removed:\n- device 0 of user \"eve\""],
    );
    source.set_stage(Stage::Empty);
    assert_has(&run(&source, &node, &[], 1), &["another source"]);
    source.set_stage(Stage::Populated);
    let gap = r#"200 {"applied":1,"logs":[]}"#;
    source
        .set_faults(move |request| request.contains("slot=1").then(|| Fault::Replaced(gap.into())));
    assert_has(&run(&source, &node, &["--overwrite"], 1), &["log entry 1:1", "gap"]);
    let args = ["--overwrite", "--dry-run", "--skip-entry", "1:1"];
    assert_has(&run(&source, &node, &args, 0), &["log entry 1:1 (--skip-entry)"]);
    source.set_faults(|_| None);
    assert_has(&run(&source, &node, &[], 0), &["\n0 rows changed"]);

    api.token("ann", "live", 0, 1);
    assert_has(&run(&source, &node, &["--follow"], 1), &["have written", r#"user "ann""#]);
    api.send("ann", &Channel::group("g"), "live", b"live");
    source.set_stage(Stage::Changed);
    let conflict = "different in the target:\n- message 4 of channel \"g\"";
    assert_has(&run(&source, &node, &["--overwrite"], 1), &[conflict]);
    assert_eq!(api.history("ann", &Channel::group("g")).len(), 4);
}

#[test]
fn aborted_import_resumes_and_completes() {
    let (source, mut node) = (replay(), target());
    let mut faults = [Fault::Truncated, Fault::Dropped, Fault::Withheld].into_iter();
    source.set_faults(move |request| reject_long_pages(request).and_then(|_| faults.next()));
    let mut aborted = Follower::start(import(&source.address, &node));
    source.withheld.recv_timeout(TEST_TIMEOUT).unwrap();
    aborted.signal(Signal::SIGINT);
    aborted.signal(Signal::SIGTERM);
    assert!(matches!(aborted.child.wait().unwrap().code(), Some(130 | 143)));
    node.kill();
    node.restart();

    source.set_faults(reject_long_pages);
    run(&source, &node, &[], 0);
    let messages = history(&node.api(), ("g", 2));
    assert_eq!([0, 1, 2].map(|index| &messages[index]["header"]["red_dot"]), [1; 3]);
}

#[test]
fn cluster_import_and_export_survive_node_failure() {
    let source = replay();
    let cluster = Nodes::start(3, &[("WK_CLUSTER_GROUPCOUNT", "4")]);
    thread::scope(|scope| {
        scope.spawn(|| cluster.restart(1, Duration::from_secs(1)));
        run(&source, &cluster.node(0), &[], 0);
        source.set_stage(Stage::Changed);
        run(&source, &cluster.node(0), &[], 0);
    });
    let expected = client_view(&source.api());
    assert_eq!(client_view(&cluster.node(2).api()), expected);

    // Any node can serve as a source for everything except tokens.
    let single = target();
    let endpoints = cluster.endpoints();
    let output = thread::scope(|scope| {
        scope.spawn(|| cluster.restart(0, Duration::from_secs(1)));
        output_of(&mut import(&format!("http://{}", endpoints[2].http), &single), 1)
    });
    assert_has(&output, &["redacts the tokens"]);
    assert_eq!(client_view(&single.api()), expected);
}

#[test]
fn skipped_seqs_of_a_jindou_source_are_imported() {
    let mut source = Node::start_with(&[("WK_CLUSTER_GROUPCOUNT", "2")]);
    let (api, copy) = (source.api(), source.dir().join("copy"));
    let old = api.group("old", &["ann", "bob"]);
    api.send("ann", &old, "before", b"text");
    source.terminate();
    copy_dir(&source.data(), &copy);
    copy_dir(&copy, &source.data());
    source.restart();
    let channels = [old, api.group("young", &["ann", "bob"])];
    let node = target();
    for (name, count) in [("first", 3), ("second", 5)] {
        for channel in &channels {
            api.send("ann", channel, name, b"text");
        }
        let output = output_of(&mut import(&source.api_address(), &node), 0);
        let line = output.lines().find(|line| line.starts_with("messages")).unwrap();
        assert_eq!(line.split_whitespace().nth(1), Some(count.to_string().as_str()), "{output}");
    }
    // The gap of this channel is below its floor.
    let trimmed = api.group("trimmed", &["ann", "bob"]);
    let seqs = ["a", "b", "c"].map(|name| {
        api.send("ann", &trimmed, name, b"text");
        api.history("ann", &trimmed).last().unwrap().seq
    });
    let trim = json!({"channel_id": "trimmed", "channel_type": 2, "through_seq": seqs[1]});
    api.post("/messages/retention", &trim);
    output_of(&mut import(&source.api_address(), &node), 0);
    for channel in channels.iter().chain([&trimmed]) {
        let expected = api.history("ann", channel);
        let last_seq = expected.last().unwrap().seq;
        assert!(last_seq > 3, "the copy has skipped no seqs");
        assert_eq!(node.api().history("ann", channel), expected);
        node.api().send("ann", channel, "new", b"text");
        let conversation = node.api().conversation("bob", &channel.id).unwrap();
        assert_eq!(conversation["last_msg_seq"], last_seq + 1);
        assert_eq!(conversation["unread"], expected.len() + 1);
    }
}

#[test]
fn corrupt_channel_is_reported_and_skipped() {
    let (source, node) = (replay(), target());
    source.set_faults(|request| request.contains(ODD).then_some(Fault::Truncated));
    assert_has(&run(&source, &node, &[], 1), &["/channel/messagesync", ODD]);
    for (group, count) in [("g", 3), (ODD, 0), ("ai", 2)] {
        assert_eq!(node.api().history("ann", &Channel::group(group)).len(), count, "{group}");
    }
}

#[test]
fn unreachable_source_is_reported_after_timeout() {
    let (source, node) = (replay(), target());
    source.set_faults(|_| Some(Fault::Dropped));
    assert_has(&run(&source, &node, &["--patience", "1"], 1), &[&source.address]);
}

#[test]
fn import_requires_manager_token() {
    let (source, node) = (replay(), Node::start_with(&[("WK_MANAGERTOKEN", "secret")]));
    let body = json!({"channel_id": "g", "channel_type": 2, "messages": []});
    assert_eq!(node.api().try_post("/migrate/messages", &body).unwrap().status, 401);
    assert_has(&run(&source, &node, &[], 1), &["401"]);
    run(&source, &node, &["--token", "secret"], 0);
}

#[test]
fn report_names_what_the_defaults_reject_before_the_switch() {
    let settings = [("WK_CLUSTER_GROUPCOUNT", "1"), ("WK_MANAGERTOKEN", "t")];
    let [source, node] = [(); 2].map(|()| Node::start_with(&settings));
    let api = source.api().with_token("t");
    let import = || {
        let mut command = import(&source.api_address(), &node);
        command.args(["--token", "t", "--from-token", "t"]);
        command
    };
    let support = Channel { id: "eve___vstr|shop".to_owned(), kind: 3 };
    api.send("eve___vstr", &support, "1", b"help");
    api.send("ann", &Channel::person("bob"), "2", b"hello");
    wait_until("the conversations exist", || {
        let has = |uid, channel| api.conversation(uid, channel).is_some();
        has("ann", "bob") && has("bob", "ann") && has("eve___vstr", &support.id)
    });
    let expected = [
        "users without a token: 2. By default they cannot log in. POST each user's uid, token",
        "visitors without a token: 1. By default they cannot log in. Set customerService.visitorsOn: true",
        "(type 3) without members: 1. Only their visitor can send to them. Add the staff",
    ];
    assert_has(&output_of(import().arg("--dry-run"), 0), &expected);
    let mut follower = Follower::start(import());
    let lines = follower.lines.by_ref().map(Result::unwrap);
    assert_has(&lines.take_while(|line| !line.starts_with("pass ")).collect::<String>(), &expected);
}

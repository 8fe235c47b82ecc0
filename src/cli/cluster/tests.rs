#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{
    io::Read,
    net::{TcpListener, TcpStream},
    thread::JoinHandle,
};

use serde_json::json;

use super::*;
use crate::config::tests::config;

const STATUS: ClusterCommand = ClusterCommand::Status { json: false };

/// Serves the given responses, one per connection. The thread returns the raw requests.
fn mock_server(responses: Vec<(u16, String)>) -> (AdminClient, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let served = std::thread::spawn(move || {
        let response = |(status, body): (u16, String)| {
            let (mut socket, _) = listener.accept().unwrap();
            let request = read(&mut socket);
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
            socket.write_all((head + &body).as_bytes()).unwrap();
            request
        };
        responses.into_iter().map(response).collect()
    });
    (AdminClient { url, token: Some("sec-ret".to_owned()) }, served)
}

fn read(socket: &mut TcpStream) -> String {
    let mut request = String::new();
    let mut bytes = [0; 4096];
    loop {
        let size = socket.read(&mut bytes).unwrap();
        request.push_str(std::str::from_utf8(&bytes[..size]).unwrap());
        if let Some((head, body)) = request.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            if body.len() == length.map_or(0, |length| length.parse().unwrap()) {
                return request;
            }
        }
        assert_ne!(size, 0, "truncated request: {request}");
    }
}

/// Returns a command's output, its result and the requests it sent.
fn run_command(
    command: &ClusterCommand,
    responses: impl IntoIterator<Item = (u16, String)>,
) -> (String, Result<(), String>, Vec<String>) {
    let (server, served) = mock_server(responses.into_iter().collect());
    let mut out = Vec::new();
    let outcome = server.execute(command, &mut out, Duration::from_millis(1));
    let outcome = outcome.map_err(|error| format!("{error:#}"));
    (String::from_utf8(out).unwrap(), outcome, served.join().unwrap())
}

fn ok() -> (u16, String) {
    (200, r#"{"status":200}"#.to_owned())
}

fn rejected(text: &str) -> (u16, String) {
    (400, format!(r#"{{"msg":"{text}","status":400}}"#))
}

/// A cluster of nodes 1001 to 1003, where node 1002 has this status or is absent.
fn info(status_of_1002: Option<u8>, slots: &str) -> (u16, String) {
    let node = |id: u64, status: u8| {
        format!(
            r#"{{"id":{id},"clusterAddr":"10.0.0.{}:11110","online":true,"allowVote":true,"status":{status}}}"#,
            id - 1000
        )
    };
    let mut nodes = vec![node(1001, 3), node(1003, 3)];
    nodes.extend(status_of_1002.map(|status| node(1002, status)));
    let nodes = nodes.join(",");
    (
        200,
        format!(
            r#"{{"version":9,"slotCount":3,"slotReplicaCount":3,"term":2,"nodes":[{nodes}],"slots":[{slots}]}}"#
        ),
    )
}

const LED: &str = r#"{"leader":1001,"term":1,"replicas":[1001,1002,1003]},
    {"id":1,"leader":1002,"replicas":[1002,1001,1003]},{"id":2,"leader":1003,"replicas":[1003,1001,1002]}"#;

#[test]
fn status_prints_table_and_summary() {
    let (out, outcome, requests) = run_command(&STATUS, [info(Some(3), LED)]);
    assert_eq!(outcome, Ok(()));
    assert_eq!(
        out,
        "\
NODE  ADDRESS         ONLINE  STATUS   SLOTS  LEADS  VERSION
1001  10.0.0.1:11110  yes     joined       3      1
1003  10.0.0.3:11110  yes     joined       3      1
1002  10.0.0.2:11110  yes     joined       3      1

3 slots: 3 have a leader, 0 under-replicated (fewer than 3 live replicas), 0 moving
"
    );
    let (head, body) = requests[0].split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("GET /cluster/info HTTP/1.1\r\n"), "{head}");
    assert!(head.contains("\r\ntoken: sec-ret"), "{head}");
    assert_eq!(body, "");
}

#[test]
fn unpause_reports_what_it_changed_and_what_remains() {
    let unpause = |what: &str| {
        let paused = info(Some(3), LED).1.replacen('{', r#"{"paused":["logins"],"#, 1);
        let responses = [(200, paused), (200, "{}".to_owned())];
        let command = ClusterCommand::Unpause { what: what.to_owned() };
        let (out, outcome, requests) = run_command(&command, responses);
        assert_eq!(outcome, Ok(()));
        assert!(requests[1].starts_with(&format!("POST /cluster/unpause/{what} ")));
        out
    };
    assert_eq!(unpause("logins"), "logins resumed\n");
    let out = unpause("writes");
    assert!(out.starts_with("no pause of writes was active\nPAUSED: users cannot log"), "{out}");
}

#[test]
fn status_lists_peers_awaited_by_new_node() {
    let health = (500, r#"{"message":"no slots: waiting for node 2","status":"error"}"#.to_owned());
    let responses = [rejected("this node belongs to no cluster yet"), health];
    let (_, outcome, requests) = run_command(&STATUS, responses);
    assert!(outcome.unwrap_err().ends_with("no cluster yet: no slots: waiting for node 2"));
    assert!(
        requests[1].starts_with("GET /health ") && !requests[1].contains("sec-ret"),
        "{requests:?}"
    );
}

#[test]
fn empty_replica_counts_as_under_replicated() {
    let slots = r#"{"leader":1001,"replicas":[1001,1002,1003],"empty":[1002]}"#;
    let (out, _, _) = run_command(&STATUS, [info(Some(3), slots)]);
    assert!(out.contains("1 slots: 1 have a leader, 1 under-replicated"), "{out}");
}

#[test]
fn status_fails_on_leaderless_slot() {
    let body = r#"{"slotReplicaCount":3,
        "nodes":[{"id":1001,"clusterAddr":"a\u001b[2J:1","online":true,"allowVote":true,"status":3},
            {"id":1002,"allowVote":true,"status":4,"online":true},{"id":1003,"allowVote":true,"status":2},
            {"id":1004,"online":true,"status":3},{"id":1005,"status":9,"new":[]}],
        "slots":[{"replicas":[1001,1003]},{"id":1,"leader":1001,"replicas":[1001,1002],"learners":[1003]},
            {"id":2,"leader":1002,"replicas":[1002],"changing":true}],"unknown":1}"#;
    let (out, outcome, _) = run_command(&STATUS, [(200, body.to_owned())]);
    assert_eq!(outcome, Err("slots without a leader (1): 0".to_owned()));
    assert_eq!(
        out,
        "\
NODE  ADDRESS       ONLINE  STATUS   SLOTS  LEADS  VERSION
1001  a\\u{1b}[2J:1  yes     joined       2      1
1002  -             yes     leaving      2      1
1003  -             no      joining      2      0
1004  -             yes     joined       0      0
1005  -             no      unknown      0      0

3 slots: 2 have a leader, 2 under-replicated (fewer than 2 live replicas), 2 moving
UNAVAILABLE: 1 slot: 0
moving: slot 1, slot 2
"
    );
    let slots: Vec<_> = (0..30).map(|id| format!(r#"{{"id":{id}}}"#)).collect();
    let (out, outcome, _) = run_command(&STATUS, [info(Some(3), &slots.join(","))]);
    assert!(out.lines().nth(1).unwrap().contains(" ? "), "replica counts are unknown: {out}");
    let text = outcome.unwrap_err();
    assert!(
        text.starts_with("slots without a leader (30): 0, 1,") && text.ends_with("19, …"),
        "{text}"
    );
}

/// Four nodes, of which 4 has been replaced by the others. Node 3 has these further fields.
fn healed(fields: &str) -> (u16, String) {
    let member = r#""allowVote":true,"status":3"#;
    let body = format!(
        r#"{{"slotReplicaCount":3,"tolerates":{{"nodes":1,"zones":1}},"nodes":[
        {{"id":1,"online":true,"zone":"east",{member}}},{{"id":2,"online":true,"zone":"north-1",{member}}},
        {{"id":3,"online":true,{fields},{member}}},
        {{"id":4,"diskLow":true,"healing":{{"state":"rebuilt","message":"dead"}},{member}}}],
        "slots":[{{"leader":1,"replicas":[1,2,3]}}]}}"#
    );
    (200, body)
}

#[test]
fn status_reports_zones_healing_and_volatile_storage() {
    let (out, outcome, _) = run_command(&STATUS, [healed(r#""volatile":["data"]"#)]);
    assert_eq!(outcome, Ok(()));
    assert_eq!(
        out,
        "\
NODE  ADDRESS  ZONE     ONLINE  STATUS   SLOTS  LEADS  VERSION
1     -        east     yes     joined       1      1
2     -        north-1  yes     joined       1      0
3     -        -        yes     joined       1      0
4     -        -        no      joined       0      0

1 slots: 1 have a leader, 0 under-replicated (fewer than 3 live replicas), 0 moving
further failures tolerated: 1 node or 1 zone
node 4: dead
if node 4 will not return, run `jindou cluster remove 4`
WARNING: node 3 keeps its data outside every volume or in memory, and loses that when the container is recreated
WARNING: rebalancing is paused until these nodes have cluster.zone: 3
"
    );
}

#[test]
fn rebuilt_node_does_not_block_a_restart() {
    let wait = ClusterCommand::Wait { stable: Duration::ZERO, timeout: Duration::ZERO };
    assert_eq!(run_command(&wait, [healed(r#""zone":"west""#)]).1, Ok(()));
}

#[test]
fn status_fails_if_a_node_keeps_failing_its_probes() {
    let (failing, passing) = (healed(r#""unserved":2"#), healed(r#""unserved":0"#));
    assert_eq!(run_command(&STATUS, [failing.clone(), passing]).1, Ok(()));
    let (out, outcome, _) = run_command(&ClusterCommand::Status { json: true }, vec![failing; 6]);
    let problem = "node 3 cannot use 2 Raft groups; see its /readyz";
    assert_eq!(outcome, Err(problem.to_owned()));
    let json: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!((&json["problem"], &json["tolerates"]["zones"]), (&problem.into(), &1.into()));
}

#[test]
fn status_distinguishes_slots_without_a_reachable_replica() {
    let body = r#"{"slotReplicaCount":2,"missing":"no quorum","metadata":{"id":65535,"replicas":[1,2,3]},
        "nodes":[{"id":1,"online":true},{"id":2},{"id":3}],"slots":[{"replicas":[1,2]},{"id":1}]}"#;
    let (out, outcome, _) = run_command(&STATUS, [(200, body.to_owned())]);
    assert_eq!(outcome, Err("no quorum".to_owned()));
    let counts = out.lines().skip(1).take(3).map(|row| row.split_whitespace().nth(4).unwrap());
    assert_eq!(counts.collect::<Vec<_>>(), ["1", "1+", "0+"]);
    let lists = "UNAVAILABLE: the metadata group and 2 slots: 0, 1\nREPLICAS UNKNOWN: 1 slot: 1\n";
    assert!(out.ends_with(lists), "{out}");
}

#[test]
fn changes_are_posted() {
    for (command, line, body) in [
        (
            ClusterCommand::Move { slot: 5, from: 1001, to: 1002 },
            "POST /cluster/slots/5/migrate HTTP/1.1",
            r#"{"migrate_from":1001,"migrate_to":1002}"#,
        ),
        (
            ClusterCommand::Remove { node: 1002, no_wait: true, yes: false },
            "POST /cluster/nodes/1002/remove HTTP/1.1",
            "{}",
        ),
        (
            ClusterCommand::Add { node: config::Member::parse("4@node4").unwrap() },
            "POST /cluster/nodes/4/add HTTP/1.1",
            r#"{"addr":"node4:11110"}"#,
        ),
        (ClusterCommand::Keep { node: 1002 }, "POST /cluster/nodes/1002/keep HTTP/1.1", "{}"),
        (ClusterCommand::Resume { node: 1002 }, "POST /cluster/nodes/1002/resume HTTP/1.1", "{}"),
        (
            ClusterCommand::Replace { node: 1003, addr: "\"h:1".to_owned() },
            "POST /cluster/nodes/1003/replace HTTP/1.1",
            r#"{"addr":"\"h:1"}"#,
        ),
    ] {
        let (out, outcome, requests) = run_command(&command, [ok()]);
        assert_eq!(outcome, Ok(()), "{command:?}");
        assert_eq!(out.lines().count(), 1, "{out}");
        let (head, sent) = requests[0].split_once("\r\n\r\n").unwrap();
        assert_eq!((head.lines().next(), sent), (Some(line), body));
        assert!(head.contains("\r\ntoken: sec-ret"), "{head}");

        let (out, outcome, _) = run_command(&command, [rejected("slot \\u001b not found")]);
        assert_eq!(
            (out.as_str(), outcome),
            ("", Err("request rejected: slot \\u{1b} not found".to_owned()))
        );
    }
}

#[test]
fn drain_waits_for_leadership_transfer() {
    let command = ClusterCommand::Drain { node: 1002 };
    let by = |leader: &str| LED.replace(r#""leader":1002"#, &format!(r#""leader":{leader}"#));
    let responses = [
        ok(),
        // The contacted node may learn of the drain late.
        info(Some(3), LED),
        info(Some(5), LED),
        (502, "gone".to_owned()),
        // The drained node could still win this election.
        info(Some(5), &by("0")),
        info(Some(5), &by("1003")),
    ];
    let (out, outcome, requests) = run_command(&command, responses);
    assert_eq!((outcome, requests.len()), (Ok(()), 6));
    assert!(requests[0].starts_with("POST /cluster/nodes/1002/drain HTTP/1.1"), "{requests:?}");
    assert_eq!(
        out,
        "\
node 1002 still leads 1 slots, 0 have no leader
node 1002 still leads 0 slots, 1 have no leader
node 1002 is drained and may be stopped; undo with `jindou cluster resume 1002`
"
    );
    let (_, outcome, _) = run_command(&command, [ok(), info(Some(5), LED), info(Some(3), LED)]);
    assert!(outcome.unwrap_err().starts_with("node 1002 is no longer drained"));
}

#[test]
fn drain_fails_if_stopping_loses_quorum() {
    let slots = r#"{"leader":1001,"replicas":[1001,1002]},{"id":1,"leader":1001,"replicas":[1001,1002,1003]},
        {"id":2,"leader":1003,"replicas":[1001,1002,1003],"empty":[1001]}"#;
    let command = ClusterCommand::Drain { node: 1002 };
    let (out, outcome, _) = run_command(&command, [ok(), info(Some(5), slots)]);
    let expected =
        "node 1002 is drained; do not stop it: 2 slots would lose quorum and reject writes";
    assert_eq!((out.as_str(), outcome), ("", Err(expected.to_owned())));
    // Another node is already offline.
    let (status, body) = info(Some(5), r#"{"leader":1001,"replicas":[1001,1002,1003]}"#);
    let offline = body.replacen(r#""online":true"#, r#""online":false"#, 1);
    assert_ne!(offline, body);
    let (_, outcome, _) = run_command(&command, [ok(), (status, offline)]);
    assert!(outcome.unwrap_err().contains("do not stop it: 1 slots"));
}

/// Node 1002 is drained and leads no slot; the metadata group has these fields.
fn with_metadata(fields: &str) -> (u16, String) {
    let (status, body) = info(Some(5), r#"{"leader":1001,"replicas":[1001,1002,1003]}"#);
    let group = format!(r#"{{"metadata":{{"id":65535,"replicas":[1001,1002,1003],{fields}}},"#);
    (status, body.replacen('{', &group, 1))
}

#[test]
fn drain_and_status_consider_the_metadata_group() {
    let responses = [
        ok(),
        with_metadata(r#""leader":1002"#),
        with_metadata(r#""leader":1001,"lagging":[1003]"#),
    ];
    let (out, outcome, _) = run_command(&ClusterCommand::Drain { node: 1002 }, responses);
    assert_eq!(out, "waiting for another node to lead the metadata group\n");
    assert!(outcome.unwrap_err().ends_with("the metadata group would lose its quorum"));
    let (_, outcome, _) = run_command(&STATUS, [with_metadata(r#""leader":1001,"stalled":true"#)]);
    assert_eq!(outcome.unwrap_err(), "the metadata group is unavailable");
}

#[test]
fn wait_returns_only_with_full_redundancy() {
    let wait = |seconds| ClusterCommand::Wait {
        stable: Duration::ZERO,
        timeout: Duration::from_secs(seconds),
    };
    let lagging = || with_metadata(r#""leader":1001,"lagging":[1003]"#);
    let responses = [
        rejected("starting"),
        rejected("starting"),
        lagging(),
        with_metadata(r#""leader":1001,"learners":[1004]"#),
    ];
    let (out, outcome, _) = run_command(&wait(60), responses);
    assert_eq!((out.lines().count(), outcome), (3, Ok(())), "{out}");
    let error = |timeout, responses: Vec<_>| run_command(&wait(timeout), responses).1.unwrap_err();
    assert_eq!(error(0, vec![lagging()]), "timed out: the metadata group is under-replicated");
    assert!(error(60, vec![(401, String::new()); 2]).contains("token"));
    let two = info(None, r#"{"leader":1001,"replicas":[1001,1003]}"#);
    assert!(error(60, vec![two]).ends_with("a restart interrupts service"));
}

#[test]
fn wait_expects_at_most_five_metadata_voters() {
    let blocker = |slot_voters: u64, metadata_voters: u64| {
        let node = |id: u64| json!({"id": id, "online": true, "allowVote": true, "status": 3});
        let group = |count: u64| json!({"leader": 1, "replicas": Vec::from_iter(1..=count)});
        let mut metadata = group(metadata_voters);
        metadata["id"] = u16::MAX.into();
        let info = json!({
            "slotReplicaCount": 7,
            "nodes": Vec::from_iter((1..=7).map(node)),
            "slots": [group(slot_voters)],
            "metadata": metadata,
        });
        ClusterInfo::parse(&info.to_string()).unwrap().restart_blocker()
    };
    assert_eq!(blocker(7, 5), None);
    assert_eq!(blocker(7, 4).unwrap(), "the metadata group is under-replicated");
    assert_eq!(blocker(6, 5).unwrap(), "1 slots are under-replicated");
}

#[test]
fn no_other_node_may_stop_while_one_is_at_its_disk_reserve() {
    let (status, body) = with_metadata(r#""leader":1001"#);
    let low = || (status, body.replacen(r#""online""#, r#""diskLow":true,"online""#, 1));
    let wait = ClusterCommand::Wait { stable: Duration::ZERO, timeout: Duration::ZERO };
    let (_, outcome, _) = run_command(&wait, [low()]);
    assert_eq!(outcome.unwrap_err(), "timed out: node 1001 has reached its disk reserve");
    assert!(run_command(&STATUS, [low()]).1.unwrap_err().contains("disk reserve"));
    let (_, outcome, _) = run_command(&ClusterCommand::Drain { node: 1002 }, [ok(), low()]);
    assert!(outcome.unwrap_err().contains("do not stop it"));
}

/// The output of the step before a removal, and whether the removal proceeds.
fn confirm_removal(steps: &serde_json::Value, typed: Option<&str>) -> (String, bool) {
    let (server, served) = mock_server(vec![(200, json!({"plan": steps}).to_string())]);
    let mut out = Vec::new();
    let outcome = server.confirm_removal(3, typed.map(str::as_bytes), &mut out);
    assert!(served.join().unwrap()[0].starts_with("POST /manager/plan/cluster/nodes/3/remove "));
    (String::from_utf8(out).unwrap(), outcome.is_ok())
}

#[test]
fn remove_warns_before_dropping_replicas() {
    let moves = json!({"what": "leader_moves", "slot": 1, "from": "3", "to": null});
    assert_eq!(confirm_removal(&json!([moves]), Some("")), (String::new(), true));

    let awaited = json!({"what": "node_awaited", "node": "4"});
    assert!(confirm_removal(&json!([awaited]), None).0.starts_with("WARNING: node 4 is offline"));

    let falls = |from: u8, to: u8, tolerates: u8| {
        let step =
            json!({"what": "replica_count_falls", "from": from, "to": to, "tolerates": tolerates});
        json!([moves, step])
    };
    let (out, proceeds) = confirm_removal(&falls(5, 3, 1), Some(""));
    assert!(proceeds && out.ends_with("5 to 3\nnode failures tolerated afterwards: 1\n"), "{out}");
    for (typed, expected) in
        [(None, true), (Some("Y\n"), true), (Some("\n"), false), (Some(""), false)]
    {
        let (out, proceeds) = confirm_removal(&falls(3, 2, 0), typed);
        assert!(out.contains("tolerates no node failure"), "{out}");
        assert_eq!((out.ends_with("[y/N] "), proceeds), (typed.is_some(), expected), "{typed:?}");
    }
}

#[test]
fn remove_waits_for_completion() {
    let command = ClusterCommand::Remove { node: 1002, no_wait: false, yes: false };
    let fewer = r#"{"leader":1001,"replicas":[1001,1003]},{"id":1,"leader":1001,"replicas":[1001,1003]},
        {"id":2,"leader":1003,"replicas":[1003,1001,1002]}"#;
    let down = || (502, "gone".to_owned());
    let responses = [
        ok(),
        // The contacted node may learn of the removal late.
        info(Some(3), LED),
        info(Some(4), LED),
        down(),
        info(Some(4), fewer),
        info(Some(4), fewer),
        info(None, fewer),
    ];
    let (out, outcome, requests) = run_command(&command, responses);
    assert_eq!(outcome, Ok(()));
    let lines: Vec<_> = out.lines().skip(1).collect();
    assert_eq!(
        lines,
        [
            "node 1002 still holds 3 slots, leads 1",
            "node 1002 still holds 1 slots, leads 0",
            "node 1002 was removed and can be stopped",
        ]
    );
    assert_eq!(requests.len(), 7);

    let (out, outcome, _) = run_command(&command, [ok(), info(Some(4), LED), info(Some(3), LED)]);
    assert_eq!(outcome, Err("the removal of node 1002 was cancelled".to_owned()));
    assert!(out.contains("keep 1002"), "{out}");

    let responses = std::iter::once(ok()).chain((0..=FAILURES_MAX).map(|_| down()));
    let (_, outcome, _) = run_command(&command, responses);
    let text = outcome.unwrap_err();
    assert!(text.starts_with("the removal continues") && text.ends_with("returned 502"), "{text}");

    let (out, outcome, _) = run_command(&command, [rejected("node not found")]);
    assert_eq!((out.as_str(), outcome), ("", Err("request rejected: node not found".to_owned())));
}

#[test]
fn error_responses_are_explained() {
    for (status, body, expected) in [
        (401, "", "the server requires its manager token"),
        (403, r#"{"msg":"没有权限","status":403}"#, "only from local operators"),
        (404, "404 page not found", "has no /cluster/info"),
        (
            501,
            r#"{"msg":"not implemented yet","status":501}"#,
            "request rejected: not implemented yet",
        ),
        (500, "", "GET /cluster/info returned 500"),
        (200, "<html>", "invalid response"),
        (200, "[1,[{}]]", "no nodes or no slots"),
        (200, "{}", "no nodes or no slots"),
        (200, r#"{"nodes":[{"id":1}]}"#, "no nodes or no slots"),
    ] {
        let (out, outcome, _) = run_command(&STATUS, [(status, body.to_owned())]);
        let text = outcome.unwrap_err();
        assert!(text.contains(expected), "{status}: {text}");
        assert_eq!(out, "");
    }
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let server = AdminClient { url: format!("127.0.0.1:{port}"), token: None };
    let outcome = server.execute(&STATUS, &mut Vec::new(), Duration::ZERO);
    let text = format!("{:#}", outcome.unwrap_err());
    assert!(text.contains("--server") && text.contains("refused"), "{text}");
}

#[test]
fn server_defaults_to_local_config() {
    let with = |file: &'static str, token: Option<&str>| {
        let server = AdminClient::resolve(None, token, || Ok(config(file, &[]))).unwrap();
        (server.url, server.token)
    };
    let found = |url: &str, token: Option<&str>| (url.to_owned(), token.map(str::to_owned));
    assert_eq!(with("", None), found("http://127.0.0.1:5001", None));
    let file = "{httpAddr: '0.0.0.0:15001', managerToken: own}";
    assert_eq!(with(file, None), found("http://127.0.0.1:15001", Some("own")));
    assert_eq!(with(file, Some("arg")), found("http://127.0.0.1:15001", Some("arg")));
    assert_eq!(with(file, Some(" ")), found("http://127.0.0.1:15001", Some("own")));
    assert_eq!(with("httpAddr: 10.0.0.1:80", None), found("http://10.0.0.1:80", None));
    assert_eq!(with("httpAddr: '[::]:81'", None), found("http://[::1]:81", None));

    let must_not_load = || bail!("the configuration must not be read with --server");
    let server = AdminClient::resolve(Some("http://far:1"), None, must_not_load).unwrap();
    assert_eq!(server, AdminClient { url: "http://far:1".to_owned(), token: None });
    let error = AdminClient::resolve(None, None, || bail!("broken")).unwrap_err();
    assert!(format!("{error:#}").contains("--server") && format!("{error:#}").contains("broken"));
}

#[test]
fn help_lists_commands_and_arguments() {
    use clap::Parser as _;

    for (line, expected) in [
        (
            &["cluster", "--help"][..],
            &["status", "replace", "--server", "--token", "Examples:"][..],
        ),
        (&["cluster", "remove", "--help"], &["--no-wait", "keep"]),
        (&["cluster", "move", "--help"], &["SLOT", "FROM", "TO"]),
        (&["cluster", "replace", "--help"], &["HOST:PORT"]),
    ] {
        let args = std::iter::once("jindou").chain(line.iter().copied());
        let text = crate::cli::Cli::try_parse_from(args).unwrap_err().to_string();
        for word in expected {
            assert!(text.contains(word), "{word} in {text}");
        }
    }
}

#[test]
fn status_shows_version_of_single_node() {
    let info = r#"{"nodes":[{"id":1,"online":true}],"slots":[{"leader":1,"replicas":[1]}]}"#;
    let varz = r#"{"version":"0.3.0","commit":"abc1234"}"#;
    let responses = [info, varz].map(|body| (200, body.to_owned()));
    let (out, _, _) = run_command(&STATUS, responses);
    assert!(out.contains("  0.3.0 (abc1234)\n"), "{out}");
}

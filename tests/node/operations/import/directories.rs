//! `--from-dir` and the conversion of a single node, with directories that v2.2.5 wrote
//! (tests/migration/README.md#fixtures).

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Login, LoginError, Transport},
    copy_dir,
    node::Node,
};
use serde_json::{Value, json};

use super::{assert_has, output_of, target, wait_until};

fn extract(node: &Node, name: &str) -> PathBuf {
    let dir = node.dir().join(name);
    fs::create_dir(&dir).unwrap();
    let archive = format!("{}/migration/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    output_of(Command::new("tar").args(["xzf", &archive]).current_dir(&dir), 0);
    dir
}

#[track_caller]
fn import(node: &Node, fixture: &Path, args: &[&str], status: i32) -> String {
    let mut command = node.command();
    command.current_dir(fixture).args(["import", "--to", &node.api_address(), "--from-dir"]);
    output_of(command.args(args), status)
}

/// Compares the node with one that imported the same source while it ran.
fn assert_equals_live_import(node: &Node, fixture: &Path) {
    let reads: Vec<Value> =
        serde_json::from_slice(&fs::read(fixture.join("expected.json")).unwrap()).unwrap();
    for read in reads {
        let (path, mut expected) = (read["path"].as_str().unwrap(), read["response"].clone());
        let mut body = read["body"].clone();
        if path == "/conversation/syncMessages" {
            // The recorded reader is a member of nothing.
            body["uid"] = "".into();
        }
        let mut found = node.api().post(path, &body);
        // v2.2.5's API cannot return the first header of some command channels.
        for response in [&mut found, &mut expected] {
            // Each replica stamps a stream event with its own clock.
            for row in response.as_array_mut().unwrap() {
                row.get_mut("occurred_at").map(Value::take);
                // Lists are in the order of the imports that added to them.
                for name in ["subscribers", "denylist", "allowlist"] {
                    let list = row.get_mut(name).and_then(Value::as_array_mut);
                    list.into_iter().for_each(|list| list.sort_by_key(Value::to_string));
                }
            }
            for page in
                response.as_array_mut().unwrap().iter_mut().filter(|it| it["channel_type"] == 1)
            {
                let header =
                    page.pointer_mut("/messages/0/header").filter(|it| it["sync_once"] == 1);
                header.map(|header| header["red_dot"].take());
            }
        }
        assert_eq!(found, expected, "{path} {}", read["body"]);
    }
    assert_has(&node.api().get("/user/systemuids").to_string(), &["u%2F1", "u/1"]);
}

/// Logs in with an imported token, and returns the seq of a new message.
fn next_seq(node: &Node, token: &str) -> u32 {
    Client::login(node, &Login::new("probe1", Transport::Tcp).token(token).device("d", 0)).unwrap();
    let (api, group) = (node.api(), Channel::group("probe1"));
    api.send("probe1", &group, "", b"new");
    api.history("", &group).last().unwrap().seq
}

#[test]
fn directory_import_equals_live_import() {
    let node = target();
    let fixture = extract(&node, "cluster");
    assert_has(&import(&node, &fixture, &["1", "2", "3", "--dry-run"], 0), &["would add"]);
    assert!(node.api().post("/migrate/checkpoint/read", &json!({})).is_null());
    // Better directories can follow, but worse ones must remove nothing.
    let output = import(&node, &fixture, &["3-old"], 1);
    assert_has(&output, &["2 of 3 nodes are absent", "jindou cluster unpause logins"]);
    let login = Client::login(&node, &Login::new("ann", Transport::Tcp));
    assert_eq!(login.err(), Some(LoginError::Closed));
    assert_eq!(import(&node, &fixture, &["1", "2", "3"], 0).matches(" same\n").count(), 9);
    assert_has(&import(&node, &fixture, &["3-old"], 1), &["has lost data since"]);
    assert_equals_live_import(&node, &fixture);
}

#[test]
fn conflict_fails_after_importing_the_longer_history() {
    let node = target();
    let fixture = extract(&node, "cluster");
    let output = import(&node, &fixture, &["3-emptied", "1", "2"], 1);
    assert_has(
        &output,
        &["missing from the source:", "3-emptied/db/wukongimdb", "the rest was imported"],
    );
    assert!(!output.contains(" same\n"), "{output}");
    node.unpause_logins();
    assert_eq!(next_seq(&node, "second"), 7);
}

/// A node on the directory `1` of a fixture. Also returns the fixture and the `dataDir`.
fn node_on(name: &str) -> (Node, PathBuf, PathBuf) {
    let node = Node::prepare(&[("WK_TOKENAUTHON", "true"), ("WK_CLUSTER_GROUPCOUNT", "2")]);
    let (fixture, dir) = (extract(&node, name), node.data().join("data"));
    fs::create_dir_all(node.data()).unwrap();
    copy_dir(&fixture.join("1"), &dir);
    (node, fixture, dir)
}

fn assert_untouched(original: &Path, dir: &Path) {
    output_of(Command::new("diff").args(["-r", "-x", "jindou-data"]).args([original, dir]), 0);
}

#[track_caller]
fn assert_refuses(node: &mut Node, reason: &str) {
    node.launch();
    assert!(!node.wait_exit().success());
    assert_has(&node.log(), &[reason]);
}

fn status_of(node: &Node, path: &str) -> Option<u16> {
    Some(node.api().request("GET", path, b"").ok()?.status)
}

#[test]
fn single_node_converts_itself_and_resumes_after_a_kill() {
    let (mut node, fixture, dir) = node_on("single");
    node.launch();
    wait_until("messages are copied", || node.log().contains("writing rows"));
    node.kill();
    let delete = |node: &Node, args: &[&str], status| {
        output_of(node.command().args(["data", "delete-wukongim"]).args(args), status)
    };
    assert_has(&delete(&node, &["--yes"], 1), &["no finished conversion", "Let the node finish"]);
    node.restart();
    assert_equals_live_import(&node, &fixture);
    assert_eq!(next_seq(&node, "second"), 7);
    let manager = Api::new(node.manager());
    let login = manager.post("/manager/login", &json!({"username": "guest", "password": "guest"}));
    let token = login["token"].as_str().unwrap();
    wait_until("the old files are reported", || {
        manager
            .get(&format!("/manager/overview?Authorization={token}"))
            .to_string()
            .contains("wukongim_files")
    });
    assert_has(&node.log(), &["no erasure reaches"]);
    node.kill();
    node.restart();
    assert_eq!(next_seq(&node, "second"), 8);
    assert_has(&delete(&node, &[], 1), &["nothing was deleted"]);
    assert_untouched(&fixture.join("1"), &dir);

    node.terminate();
    for name in ["db", "cluster"] {
        copy_dir(&fixture.join("later").join(name), &dir.join(name));
    }
    assert_refuses(&mut node, "is outdated");
    assert_has(&delete(&node, &["--yes"], 0), &["WuKongIM has run since"]);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    node.restart();
    assert_eq!(next_seq(&node, "second"), 9);
}

#[test]
fn conversion_warns_if_token_auth_was_not_set() {
    let (mut node, _, dir) = node_on("single");
    let warning = "tokenAuthOn is not set";
    let check = |node: &Node| output_of(node.command().arg("config"), 0);
    assert!(!check(&node).contains(warning));
    node.use_default_auth();
    assert_has(&check(&node), &[warning]);
    node.restart();
    let report = fs::read_to_string(dir.join("jindou-data/conversion.log")).unwrap();
    for output in [report, node.log()] {
        assert_has(&output, &[warning, "users without a token: "]);
    }
    assert!(!check(&node).contains(warning));
}

#[test]
fn conversion_without_token_auth_does_not_warn_of_missing_tokens() {
    let (mut node, _, _) = node_on("single");
    node.set("WK_TOKENAUTHON", "false");
    node.restart();
    let log = node.log();
    assert_has(&log, &["converted WuKongIM's data"]);
    assert!(!log.contains("without a token: "), "{log}");
}

#[test]
fn conversion_with_a_loss_serves_only_once_it_is_accepted() {
    let (mut node, _, dir) = node_on("single");
    let files =
        fs::read_dir(dir.join("db/wukongimdb/shard001")).unwrap().map(|it| it.unwrap().path());
    let table = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&table).unwrap();
    bytes[100_000..1_200_000].fill(0);
    fs::write(table, bytes).unwrap();
    node.launch();
    wait_until("the loss is reported", || node.log().contains("unpause conversion"));
    let statuses = ["/healthz", "/readyz", "/user/systemuids"].map(|path| status_of(&node, path));
    assert_eq!(statuses, [200, 503, 503].map(Some));
    let report = fs::read_to_string(dir.join("jindou-data/conversion.log")).unwrap();
    assert_has(&report, &[r#""bulky" (type 2): messages"#, "have no readable replica"]);
    assert!(!report.contains("errors:") && !report.contains("the target:"), "{report}");

    output_of(node.command().args(["cluster", "unpause", "conversion"]), 0);
    node.wait_ready();
    let is_deleted = [1, 450, 901].map(|seq| {
        let from = json!({"channel_id": "bulky", "channel_type": 2, "last_msg_seq": seq});
        let page = node
            .api()
            .post("/conversation/syncMessages", &json!({"channels": [from], "msg_count": 1}));
        assert_eq!(page[0]["messages"][0]["message_seq"], seq);
        page[0]["messages"][0]["is_deleted"] == 1
    });
    assert_eq!(is_deleted, [false, true, false]);
}

#[test]
fn cluster_member_or_full_disk_is_not_converted() {
    for (name, reason) in
        [("cluster", "jindou import --from-dir DIR..."), ("single", "MiB are free")]
    {
        let (mut node, fixture, dir) = node_on(name);
        let sparse = dir.join("db/large");
        fs::File::create(&sparse).unwrap().set_len(15 << 40).unwrap();
        assert_refuses(&mut node, reason);
        fs::remove_file(sparse).unwrap();
        assert_untouched(&fixture.join("1"), &dir);
        assert!(!dir.join("jindou-data").exists());
    }
}

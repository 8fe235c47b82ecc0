//! Repeated imports from a Jindou cluster that removes data in between.

use jindou_testkit::{api::Api, eventually};
use serde_json::Value;

use super::*;

/// What the backend sees of a stored channel.
fn view(api: &Api, id: &str, kind: u8) -> Value {
    let channel = json!({"channel_id": id, "channel_type": kind});
    let body = json!({"channels": [channel], "msg_count": 100});
    let mut row = api.post("/migrate/channels/read", &json!({"channels": [channel]}))[0].take();
    let floor = row["changes"].take()["floor"].as_u64().unwrap_or(0);
    let messages = api.post("/conversation/syncMessages", &body)[0]["messages"].take();
    json!([row["flags"], row["subscribers"], row["last_message_seq"], floor, messages])
}

fn change(api: &Api, path: &str, channel: &Channel, mut body: Value) {
    body["login_uid"] = "ann".into();
    (body["channel_id"], body["channel_type"]) = (channel.id.as_str().into(), channel.kind.into());
    api.post(path, &body);
}

#[test]
fn removals_in_a_jindou_source_are_copied() {
    let settings = [("WK_CLUSTER_GROUPCOUNT", "1"), ("WK_SHARDS", "1"), ("WK_MANAGERTOKEN", "t")];
    let [source, mut node] = [(); 2].map(|()| Node::start_with(&settings));
    let [api, copy] = [&source, &node].map(|node| node.api().with_token("t"));
    let import = |from: &str, to: &Node| {
        let mut command = import(from, to);
        command.args(["--token", "t", "--from-token", "t"]);
        command
    };
    let [group, old, deleted] = ["g", "old", "deleted"].map(|id| api.group(id, &["ann", "eve"]));
    let send = |from, to, count| -> Vec<i64> {
        (0..count).map(|_| api.send(from, to, "", b"text")).collect()
    };
    let trim = |channel, seq: u64| {
        change(&api, "/messages/retention", channel, json!({"through_seq": seq}));
    };
    let direct = Channel::person("ann");
    let ids = send("ann", &group, 5);
    send("eve", &group, 1);
    send("eve", &direct, 1);
    let mut command = Api::message("eve", &group, "command", b"text");
    command["header"] = json!({"sync_once": 1});
    api.post("/message/send", &command);
    send("ann", &old, 3);
    trim(&old, 2);
    change(&api, "/message/revoke", &group, json!({"message_ids": [ids[1]]}));
    let assert_same = || {
        let direct = [("ann@eve", 1), ("eve@ann", 1)];
        let groups = ["g", "g____cmd", "old", "deleted"].map(|id| (id, 2));
        for (id, kind) in groups.into_iter().chain(direct) {
            assert_eq!(view(&copy, id, kind), view(&api, id, kind), "{id}");
        }
    };
    let from = source.api_address();
    output_of(&mut import(&from, &node), 0);
    assert_same();

    // A new process compares everything. The trim passes the target's last message.
    send("ann", &old, 3);
    trim(&old, 6);
    change(&api, "/message/delete", &group, json!({"message_ids": [ids[2]], "for_all": 1}));
    change(&api, "/channel/delete", &deleted, json!({}));
    api.post("/user/erase", &json!({"uid": "eve"}));
    eventually("the erasure", || (api.get("/user/erase?uid=eve")["state"] == "done").then_some(()));
    let rows = [r#"- message 6 of channel "g""#, r#"messages up to 6 of channel "old""#];
    assert_has(&output_of(import(&from, &node).arg("--dry-run"), 0), &rows);
    assert_has(&output_of(&mut import(&from, &node), 0), &rows);
    assert_same();

    // A running one learns of changes to the messages that it has compared.
    let mut follower = Follower::start(import(&from, &node));
    follower.await_passes(1);
    let edit = json!({
        "message_id": ids[3], "payload": "bmV3", "request_id": "r",
        "expected_version": "0", "expected_content_epoch": "0",
    });
    change(&api, "/message/update", &group, edit);
    change(&api, "/message/revoke", &group, json!({"message_ids": [ids[4]]}));
    follower.cut_over();
    node.kill();
    node.restart();
    assert_same();
    assert_has(&output_of(&mut import(&from, &node), 0), &["\n0 rows changed"]);

    copy.group("old", &["ann"]);
    copy.send("ann", &old, "new", b"text");
    assert_eq!(copy.history("ann", &old)[0].seq, 7);
    assert_has(&output_of(&mut import(&node.api_address(), &node), 1), &["another source"]);
}

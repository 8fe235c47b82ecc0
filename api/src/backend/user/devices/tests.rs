use jindou_core::{
    protocol::reason_code::Code,
    request::{Failure, OnlineItem},
};
use serde_json::json;

use super::*;
use crate::{
    Node,
    testing::{Fixture, err, success},
};

#[test]
fn validation_errors_match_v2() {
    let fixture = Fixture::no_requests();
    let (no_uid, no_token, special) = ("uid不能为空！", "token不能为空！", "uid不能包含特殊字符！");
    for (body, text) in [
        ("", "EOF"),
        ("{", "unexpected EOF"),
        ("null", no_uid),
        ("{}", no_uid),
        (r#"{"token":"t"}"#, no_uid),
        (r#"{"uid":null,"token":"t"}"#, no_uid),
        (r#"{"uid":"a@b"}"#, no_token),
        (r#"{"uid":"a"}"#, no_token),
        (r#"{"uid":"a@b","token":"t"}"#, special),
        (r#"{"uid":"a#b","token":"t"}"#, special),
        (r#"{"uid":"a&b","token":"t"}"#, special),
        (r#"{"uid":"____system","token":"t"}"#, "系统账号不允许更新token！"),
    ] {
        assert_eq!(fixture.post("/user/token", body), err(text), "{body}");
    }
    for bad in [
        "[]",
        r#"{"uid":1}"#,
        r#"{"token":5}"#,
        r#"{"device_flag":256}"#,
        r#"{"device_flag":-1}"#,
        r#"{"device_flag":1.5}"#,
        r#"{"device_flag":"1"}"#,
        r#"{"device_level":300}"#,
    ] {
        assert_eq!(fixture.post("/user/token", bad).0, 400, "{bad}");
    }
    let long = format!(r#"{{"uid":"{}","token":"t"}}"#, "u".repeat(4097));
    assert_eq!(fixture.post("/user/token", &long), err("uid is longer than 4096 bytes"));
    let long = format!(r#"{{"uid":"u","token":"{}"}}"#, "t".repeat(65_536));
    assert_eq!(fixture.post("/user/token", &long), err("token is longer than 32767 bytes"));
}

#[test]
fn a_token_is_set_unless_the_user_is_banned() {
    let body = r#"{"uid":"群 u/1","token":"t","device_flag":99,"device_level":1}"#;
    let fixture = Fixture::succeeding();
    assert_eq!(fixture.post("/user/token", body), success());
    let requests = r#"SetToken { uid: "群 u/1", device_flag: 99, device_level: 1, token: "t" }"#;
    assert_eq!(fixture.last_request(), (Target::Id("群 u/1".into()), requests.to_owned()));
    for (reply, expected) in [
        (Reply::Rejected(Code::Ban), (200, r#"{"status":19}"#.to_owned())),
        (Reply::Rejected(Code::Disband), (200, r#"{"status":24}"#.to_owned())),
        (Reply::Failed(Failure::NoLeader), err("获取频道所在节点失败！")),
        (Reply::Failed(Failure::Timeout), err("context deadline exceeded")),
    ] {
        assert_eq!(Fixture::replies([reply]).post("/user/token", body), expected);
    }
}

#[test]
fn devices_are_logged_out_by_flag() {
    let fixture = Fixture::succeeding();
    let all = format!("{:?}", (0..=255).collect::<Vec<u8>>());
    for (flag, flags) in [("0", "[0]"), ("-1", &all), ("7", "[7]")] {
        let body = format!(r#"{{"uid":"a","device_flag":{flag}}}"#);
        assert_eq!(fixture.post("/user/device_quit", &body), success());
        let requests = format!(r#"QuitDevices {{ uid: "a", device_flags: {flags} }}"#);
        assert_eq!(fixture.last_request(), (Target::Id("a".into()), requests));
    }
    let silent = Fixture::no_requests();
    for body in [r#"{"uid":"a","device_flag":300}"#, r#"{"uid":"a","device_flag":-2}"#] {
        let refusal = err("device_flag must be -1, or from 0 to 255");
        assert_eq!(silent.post("/user/device_quit", body), refusal);
    }
    assert_eq!(silent.post("/user/device_quit", "{}"), err("uid不能为空！"));
}

#[test]
fn online_status_lists_connections_in_request_order() {
    let fixture = Fixture::with_responder(|target, request| {
        let Request::Online { uids } = request else { unreachable!("{request:?}") };
        assert!(matches!(target, Target::RaftGroup(_)));
        let online = [("a", 0), ("a", 1), ("b", 2)];
        let items = online
            .iter()
            .filter(|(uid, _)| uids.iter().any(|requests| **requests == **uid))
            .map(|(uid, flag)| OnlineItem { uid: (*uid).into(), device_flag: *flag })
            .collect();
        Reply::Online(items)
    });
    let item =
        |uid: &str, flag: u8| format!(r#"{{"uid":"{uid}","device_flag":{flag},"online":1}}"#);
    let list = |items: &[String]| (200, format!("[{}]", items.join(",")));
    let post = |body: &str| fixture.post("/user/onlinestatus", body);
    assert_eq!(post(r#"["b","c","","a"]"#), list(&[item("b", 2), item("a", 0), item("a", 1)]));
    let raft_groups: std::collections::BTreeSet<_> =
        ["a", "b", "c"].iter().map(|uid| fixture.node.raft_group_of(uid)).collect();
    assert_eq!(fixture.requests().len(), raft_groups.len(), "one request per Raft group");
    assert_eq!(post(r#"["b","b"]"#), list(&[item("b", 2), item("b", 2)]));
    assert_eq!(post(r#"["nobody"]"#), list(&[]));

    let silent = Fixture::no_requests();
    let post = |body: &str| silent.post("/user/onlinestatus", body);
    assert_eq!(post("[]"), success());
    assert_eq!(post("null"), success());
    assert_eq!(post(r#"[""," "]"#), list(&[]));
    assert_eq!(post(""), err("EOF"));
    assert_eq!(post("{"), err("unexpected EOF"));
    assert_eq!(post(r#"{"uids":["a"]}"#).0, 400);
    assert_eq!(post("[1]").0, 400);
    let failing = Fixture::with_responder(|_, _| Reply::Failed(Failure::Busy));
    assert_eq!(failing.post("/user/onlinestatus", r#"["a"]"#), err("server is busy"));
}

#[test]
fn large_online_status_request_yields() {
    let fixture = Fixture::with_responder(|_, request| {
        let Request::Online { uids } = request else { unreachable!("{request:?}") };
        let is_online = |uid: &&Name| uid.ends_with("99");
        let items = uids.iter().filter(is_online);
        let items = items.map(|uid| OnlineItem { uid: uid.clone(), device_flag: 1 });
        Reply::Online(items.collect())
    });
    let uids: Vec<String> = (0..20_000).map(|n| format!("u{n}")).collect();
    let (status, text) = fixture.post("/user/onlinestatus", &json!(uids).to_string());
    let item = |uid: &String| format!(r#"{{"uid":"{uid}","device_flag":1,"online":1}}"#);
    let wanted: Vec<String> = uids.iter().filter(|uid| uid.ends_with("99")).map(item).collect();
    assert_eq!((status, text), (200, format!("[{}]", wanted.join(","))));
    let pauses = fixture.node.yields.get();
    assert_eq!(pauses, 8, "once per 4,096 users, in both parsing and grouping");
}

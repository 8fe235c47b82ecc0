use jindou_core::request::{Failure, Reply};

use super::*;
use crate::testing::{Fixture, err, succeed, success};

#[test]
fn channel_errors_match_v2() {
    let fixture = Fixture::no_requests();
    let special = "频道ID不能包含特殊字符！";
    for (body, text) in [
        ("", "数据格式有误！: EOF"),
        ("{", "数据格式有误！: unexpected EOF"),
        ("{}", "频道ID不能为空！"),
        (r#"{"channel_id":"  ","channel_type":2}"#, "频道ID不能为空！"),
        (r#"{"channel_id":"g"}"#, "频道类型错误！"),
        (r#"{"channel_id":"g@1","channel_type":2}"#, special),
        (r#"{"channel_id":"g#1","channel_type":2}"#, special),
        (r#"{"channel_id":"g&1","channel_type":2}"#, special),
        (
            r#"{"channel_id":"g","channel_type":1,"subscribers":["x"]}"#,
            "不支持个人频道添加订阅者！",
        ),
    ] {
        assert_eq!(fixture.post("/channel", body), err(text), "{body}");
    }
    for bad in [
        r#"{"channel_type":256}"#,
        r#"{"channel_type":"2"}"#,
        r#"{"channel_type":-1}"#,
        r#"{"large":true}"#,
        r#"{"subscribers":[1]}"#,
        r#"{"subscribers":"a"}"#,
        r#"{"channel_id":5}"#,
        "[]",
    ] {
        let (status, text) = fixture.post("/channel", bad);
        assert!(status == 400 && text.starts_with(r#"{"msg":"数据格式有误！: json"#), "{text}");
    }
    let no_info = err("数据格式有误！");
    for bad in ["", "{", r#"{"channel_type":"2"}"#, r#"{"ban":"1"}"#] {
        assert_eq!(fixture.post("/channel/info", bad), no_info, "{bad}");
    }
    let person = r#"{"channel_id":"g","channel_type":1}"#;
    assert_eq!(fixture.post("/channel/delete", person), err("个人频道不支持添加订阅者！"));
    assert_eq!(fixture.post("/channel/delete", ""), err("数据格式有误！: EOF"));
    let long = format!(r#"{{"channel_id":"{}","channel_type":2}}"#, "g".repeat(8193));
    for route in ["/channel", "/channel/info", "/channel/delete"] {
        assert_eq!(fixture.post(route, &long), err("channel_id is longer than 8192 bytes"));
    }
}

/// The flags that a fixture was asked to set.
fn flags_set(fixture: &Fixture) -> Vec<String> {
    let flag = |(_, request): (Target, String)| Some(request.split_once("flag: ")?.1.to_owned());
    fixture.requests().into_iter().filter_map(flag).collect()
}

#[test]
fn new_channel_gets_its_true_flags_before_its_members() {
    let fixture = Fixture::succeeding();
    let body = r#"{"channel_id":"群 组","channel_type":200,"large":1,"ban":2,"send_ban":1,
        "reset":1,"subscribers":["a",""," ","b"]}"#;
    assert_eq!(fixture.post("/channel", body), success());
    assert_eq!(flags_set(&fixture), ["Large, value: true }", "SendBan, value: true }"]);
    assert_eq!(
        fixture.last_request(),
        (
            Target::Id("群 组".into()),
            r#"WriteOpenChannel { channel: ChannelId { id: "群 组", kind: 200 }, reset: true, members: ["a", "b"] }"#.to_owned()
        )
    );
    let personal = r#"{"channel_id":"u","channel_type":1,"subscribers":null}"#;
    assert_eq!(fixture.post("/channel", personal), success());
}

#[test]
fn info_accepts_any_id_and_preserves_members() {
    let fixture = Fixture::succeeding();
    let body = r#"{"channel_id":"","channel_type":2,"ban":1,"allow_stranger":1,"reset":1,"subscribers":7}"#;
    assert_eq!(fixture.post("/channel/info", body), success());
    assert_eq!(flags_set(&fixture), ["Ban, value: true }", "AllowStranger, value: true }"]);
    assert_eq!(
        fixture.last_request().1,
        r#"WriteChannel { channel: ChannelId { id: "", kind: 2 }, info: None, reset: false, members: [] }"#
    );
}

#[test]
fn addition_fails_if_the_channel_is_disbanded_meanwhile() {
    for route in ["/channel", "/channel/subscriber_add"] {
        let post = |failure| {
            let fixture = Fixture::with_responder(move |target, request| {
                let is_checked = matches!(request, Request::WriteOpenChannel { .. });
                if is_checked { Reply::Failed(failure) } else { succeed(target, request) }
            });
            let body = r#"{"channel_id":"g","channel_type":2,"subscribers":["a"]}"#;
            (fixture.post(route, body), fixture.last_request().1)
        };
        let ((status, text), _) = post(Failure::Conflict);
        assert!(status == 400 && text.contains("the channel is disbanded"), "{text}");
        let (response, last) = post(Failure::Unsupported);
        assert!(response == success() && last.starts_with("WriteChannel"), "{last}");
    }
}

#[test]
fn deleting_disbands() {
    let fixture = Fixture::succeeding();
    for body in [r#"{"channel_id":"g@1","channel_type":2}"#, "{}"] {
        assert_eq!(fixture.post("/channel/delete", body), success());
    }
    let requests = r#"Disband { channel: ChannelId { id: "", kind: 0 } }"#;
    assert_eq!(fixture.last_request(), (Target::Id("".into()), requests.to_owned()));
}

#[test]
fn storage_errors_are_route_specific() {
    for (route, text) in [
        ("/channel", "创建或更新频道失败"),
        ("/channel/info", "添加或更新频道信息失败！"),
        ("/channel/delete", "更新频道信息失败！"),
    ] {
        let body = r#"{"channel_id":"g","channel_type":2}"#;
        let post = |failure| Fixture::replies([Reply::Failed(failure)]).post(route, body);
        assert_eq!(post(Failure::Storage), err(text));
        assert_eq!(post(Failure::Timeout), err("context deadline exceeded"));
        assert_eq!(post(Failure::NoLeader), err("获取频道所在节点失败！"));
    }
}

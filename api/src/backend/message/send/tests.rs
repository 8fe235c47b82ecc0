#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]

use super::*;
use crate::{
    test_log,
    testing::{Fixture, err, read_log, success},
};

/// A node that accepts every message.
fn sending() -> Fixture {
    Fixture::with_responder(|_, request| match request {
        Request::Send(_) => Reply::Sent { message_id: 77, seq: 5, code: Code::Success },
        Request::ClaimStream(_) => Reply::StreamClaim(Box::default()),
        other => unreachable!("{other:?}"),
    })
}

#[test]
fn validation_errors_match_v2() {
    let fixture = Fixture::no_requests();
    let check = |body: &str, text: &str| {
        assert_eq!(fixture.post("/message/send", body), err(text), "{body}");
    };
    let (no_payload, invalid, bad_id) =
        ("payload不能为空！", "无法处理发送消息请求！", "频道ID不合法！");
    check(r#"{"channel_id":"g","channel_type":2}"#, no_payload);
    check(r#"{"channel_id":"g","channel_type":2,"payload":""}"#, no_payload);
    check(r#"{"channel_id":"g","channel_type":2,"payload":null}"#, no_payload);
    check("{}", no_payload);
    check("null", no_payload);
    check(r#"{"payload":"e30="}"#, invalid);
    check(r#"{"payload":"e30=","channel_id":"   ","channel_type":2}"#, invalid);
    check(r#"{"payload":"e30=","subscribers":["a"]}"#, invalid);
    check(r#"{"payload":"e30=","subscribers":["a"],"header":{"no_persist":1}}"#, invalid);
    check(r#"{"payload":"e30=","subscribers":["a"],"header":{"sync_once":2}}"#, invalid);
    check(r#"{"payload":"e30=","subscribers":[" "],"header":{"sync_once":1}}"#, invalid);
    let both =
        r#"{"payload":"e30=","subscribers":["a"],"channel_id":"g","header":{"sync_once":1}}"#;
    check(both, invalid);
    for id in ["g@1", "g#1", "g&1"] {
        check(&format!(r#"{{"payload":"e30=","channel_id":"{id}","channel_type":2}}"#), bad_id);
    }
    check(r#"{"payload":"***"}"#, "illegal base64 data at input byte 0");
    check(r#"{"payload":"e3*="}"#, "illegal base64 data at input byte 2");
    check(r#"{"payload":"e30"}"#, "illegal base64 data at input byte 0");
    let long = "u".repeat(4097);
    check(
        &format!(r#"{{"payload":"e30=","channel_id":"{long}","channel_type":1}}"#),
        "channel_id is longer than 4096 bytes",
    );
    check(
        &format!(r#"{{"payload":"e30=","channel_id":"g","from_uid":"{long}"}}"#),
        "from_uid is longer than 4096 bytes",
    );
}

#[test]
fn oversized_payload_error_states_limit() {
    let fixture = sending();
    let send = |size: usize| {
        let payload = "AAAA".repeat(size / 3);
        let body = format!(
            r#"{{"from_uid":"a","channel_id":"b","channel_type":1,"client_msg_no":"n","payload":"{payload}"}}"#
        );
        fixture.post("/message/send", &body)
    };
    assert_eq!(send(786_000).0, 200);
    assert_eq!(send(786_600), err("payload is longer than 786367 bytes"));
    let batch =
        format!(r#"{{"from_uid":"a","subscribers":["b"],"payload":"{}"}}"#, "AAAA".repeat(262_200));
    let (status, response) = fixture.post("/message/sendbatch", &batch);
    assert!(status == 200 && response.contains("payload is longer than "), "{response}");
}

#[test]
fn person_message_uses_stored_channel_and_returns_id() {
    let fixture = sending();
    let body = r#"{"header":{"red_dot":1},"from_uid":"u1","channel_id":"u2","channel_type":1,
        "client_msg_no":"n1","expire":9,"payload":"aGk="}"#;
    let response =
        r#"{"data":{"client_msg_no":"n1","message_id":77,"message_idstr":"77"},"status":200}"#;
    assert_eq!(fixture.post("/message/send", body), (200, response.to_owned()));
    let (target, requests) = fixture.last_request();
    assert_eq!(target, Target::Id("u2@u1".into()));
    assert_eq!(
        requests,
        r#"Send(ApiSend { channel: ChannelId { id: "u2@u1", kind: 1 }, display_channel_id: None, from: "u1", client_msg_no: "n1", flags: 2, setting: 0, expire: 9, recipients: None, payload: b"hi" })"#
    );
}

#[test]
fn every_send_route_takes_expire_and_the_receipt_bit() {
    let fixture = sending();
    for (setting, warnings) in [(0x80, vec![]), (0xc0, vec![]), (0x88, vec![SETTING_IGNORED])] {
        for (path, to) in [
            ("/message/send", r#""channel_id":"g","channel_type":2"#),
            ("/message/send", r#""subscribers":["b"],"header":{"sync_once":1}"#),
            ("/message/sendbatch", r#""subscribers":["b"]"#),
        ] {
            let body = |expire: u64| {
                let options = format!(r#""setting":{setting},"expire":{expire}"#);
                format!(r#"{{"from_uid":"a","payload":"aGk=",{options},{to}}}"#)
            };
            assert_eq!(fixture.post(path, &body(1_798_000_000_000)).0, 400, "milliseconds");
            assert_eq!(fixture.post(path, &body(9)).0, 200);
            let (_, request) = fixture.last_request();
            assert!(request.contains("setting: 128, expire: 9,"), "{path}: {request}");
        }
        let mut logged = test_log::lines("WARN");
        logged.retain(|line| !line.starts_with("request rejected"));
        assert_eq!(logged, warnings);
    }
    let fixture = sending();
    let stream = r#"{"subscribers":["b"],"header":{"sync_once":1},"is_stream":1,"payload":"aGk="}"#;
    assert_eq!(fixture.post("/message/send", stream), success());
    assert_eq!(test_log::lines("WARN"), [LIST_IGNORES_STREAM]);
}

#[test]
fn missing_sender_is_logged_once_if_its_conversation_is_hidden() {
    let fixture = Fixture::configured(
        |_, _| Reply::Sent { message_id: 1, seq: 1, code: Code::Success },
        |_, settings| settings.system_conversations_on = false,
    );
    let unseen = r#"{"channel_id":"b","channel_type":1,"payload":"aGk="}"#;
    for _ in 0..3 {
        assert_eq!(fixture.post("/message/send", unseen).0, 200);
    }
    for seen in [
        r#"{"from_uid":"a","channel_id":"b","channel_type":1,"payload":"aGk="}"#,
        r#"{"channel_id":"g","channel_type":2,"payload":"aGk="}"#,
        r#"{"channel_id":"b","channel_type":1,"payload":"aGk=","header":{"sync_once":1}}"#,
    ] {
        fixture.post("/message/send", seen);
    }
    assert_eq!(test_log::lines("WARN"), [NO_SENDER]);
    sending().post("/message/send", unseen);
    assert!(test_log::lines("WARN").is_empty());
}

#[test]
fn id_is_also_returned_as_a_string() {
    let fixture =
        Fixture::replies([Reply::Sent { message_id: i64::MAX, seq: 1, code: Code::Success }]);
    let body = r#"{"from_uid":"a","channel_id":"g","channel_type":2,"client_msg_no":"n","payload":"aGk="}"#;
    let id = i64::MAX;
    let response = format!(
        r#"{{"data":{{"client_msg_no":"n","message_id":{id},"message_idstr":"{id}"}},"status":200}}"#
    );
    assert_eq!(fixture.post("/message/send", body), (200, response));
}

#[test]
fn omitted_fields_get_defaults() {
    let fixture = sending();
    let body = r#"{"channel_id":"g","channel_type":2,"payload":[109,51],"from_uid":"  ",
        "client_msg_no":" ","is_stream":1,"header":{"red_dot":7,"sync_once":2,"no_persist":-1}}"#;
    let response = r#"{"data":{"client_msg_no":"00000000000000000000000000000abc0","message_id":77,"message_idstr":"77"},"status":200}"#;
    assert_eq!(fixture.post("/message/send", body), (200, response.to_owned()));
    let (_, requests) = fixture.last_request();
    assert!(requests.contains(r#"from: "____system""#), "{requests}");
    assert!(requests.contains(r#"flags: 0, setting: 2, expire: 0"#), "{requests}");
    assert!(requests.contains(r#"payload: b"m3""#), "{requests}");
}

#[test]
fn reused_stream_number_with_new_payload_is_rejected() {
    let fixture = Fixture::with_responder(|_, request| match request {
        Request::ClaimStream(_) => Reply::StreamClaim(Box::default()),
        // The ID and seq of the original message.
        Request::Send(_) => Reply::Sent { message_id: 77, seq: 3, code: Code::Success },
        Request::Messages { channel, first, last, count_max, from_start } => {
            Reply::Messages(read_log(channel, 3, (*first, *last), *count_max, *from_start))
        }
        other => unreachable!("{other:?}"),
    });
    let send = |payload: &str| {
        let body = format!(
            r#"{{"channel_id":"g","channel_type":2,"is_stream":1,"client_msg_no":"n","payload":"{payload}"}}"#
        );
        fixture.post("/message/send", &body)
    };
    assert_eq!(send("bTM=").0, 200, "an identical retry");
    assert_eq!(send("eA=="), err(CLIENT_MSG_NO_IN_USE));
}

#[test]
fn commands_use_command_channel_and_display_base_id() {
    let fixture = sending();
    for (body, stored, displayed) in [
        (r#""channel_id":"g","channel_type":2"#, "g____cmd", "Some(\"g\")"),
        (r#""channel_id":"u2","channel_type":1"#, "u2@u1____cmd", "Some(\"u2\")"),
        (r#""channel_id":"bot","channel_type":11"#, "u1@bot____cmd", "Some(\"bot\")"),
        (r#""channel_id":"t","channel_type":8"#, "t", "None"),
        (r#""channel_id":"systemcmdonline","channel_type":2"#, "systemcmdonline", "None"),
    ] {
        let body =
            format!(r#"{{"header":{{"sync_once":1}},"from_uid":"u1",{body},"payload":"YQ=="}}"#);
        fixture.post("/message/send", &body);
        let (target, requests) = fixture.last_request();
        assert_eq!(target, Target::Id(stored.into()));
        assert!(requests.contains(&format!("display_channel_id: {displayed}, from")), "{requests}");
        assert!(requests.contains("flags: 4"), "{requests}");
    }
}

#[test]
fn lists_of_uids_get_commands() {
    let fixture = sending();
    let stored = r#"{"header":{"sync_once":1},"subscribers":["u1","u2"],"payload":"YQ==","client_msg_no":"mine"}"#;
    assert_eq!(fixture.post("/message/send", stored), success());
    let (target, requests) = fixture.last_request();
    assert_eq!(target, Target::Id("17922244540036557902____cmd".into()));
    assert!(
        requests.contains("kind: 8 }, display_channel_id: None, from: \"____system\""),
        "{requests}"
    );
    assert!(requests.contains(r#"recipients: Some(["u1", "u2"])"#), "{requests}");
    assert!(!requests.contains("mine"), "client_msg_no is generated: {requests}");

    let online = r#"{"header":{"sync_once":1,"no_persist":1},"from_uid":"c","subscribers":["b","","b","a"],"payload":"YQ=="}"#;
    assert_eq!(fixture.post("/message/send", online), success());
    let (target, requests) = fixture.last_request();
    assert_eq!(target, Target::Id("systemcmdonline".into()));
    assert!(requests.contains(r#"from: "c""#) && requests.contains("flags: 5"), "{requests}");
    assert!(requests.contains(r#"recipients: Some(["b", "a"])"#), "{requests}");
}

#[test]
fn rejected_or_failed_send_returns_error() {
    let body = r#"{"channel_id":"g","channel_type":2,"client_msg_no":"n","payload":"YQ=="}"#;
    let sent = |code| Reply::Sent { message_id: 3, seq: 0, code };
    let banned = r#"{"code":"send_rejected","msg":"banned","reason":19,"status":400}"#;
    for (reply, expected) in [
        (sent(Code::Ban), (400, banned.to_owned())),
        (Reply::Failed(Failure::Timeout), err("context deadline exceeded")),
        (Reply::Failed(Failure::NoLeader), err("获取频道所在节点失败！")),
        (Reply::Failed(Failure::Storage), err("storage error")),
        (Reply::Done, err("internal error")),
    ] {
        assert_eq!(Fixture::replies([reply]).post("/message/send", body), expected);
    }
}

#[test]
fn batch_fields_are_validated_in_order() {
    let fixture = Fixture::no_requests();
    let check = |body: &str, text: &str| {
        assert_eq!(fixture.post("/message/sendbatch", body), err(text), "{body}");
    };
    check("{}", "from_uid不能为空！");
    check(r#"{"from_uid":" "}"#, "from_uid不能为空！");
    check(r#"{"from_uid":"a"}"#, "subscribers不能为空！");
    check(r#"{"from_uid":"a","subscribers":[]}"#, "subscribers不能为空！");
    check(r#"{"from_uid":"a","subscribers":["b"]}"#, "payload不能为空！");
    check(r#"{"payload":"?"}"#, "illegal base64 data at input byte 0");
    let long = "x".repeat(CLIENT_NO_SIZE_MAX + 1);
    check(
        &BATCH.replace("\"payload\"", &format!(r#""client_msg_no":"{long}","payload""#)),
        "client_msg_no is longer than 4096 bytes",
    );
}

#[test]
fn batch_reports_failed_recipients() {
    let fixture = Fixture::with_responder(|target, _| {
        if *target == Target::Id("d@a".into()) || *target == Target::Id("a@d".into()) {
            return Reply::Failed(Failure::Busy);
        }
        Reply::Sent { message_id: 1, seq: 1, code: Code::Success }
    });
    let body = r#"{"header":{"red_dot":1},"from_uid":"a","subscribers":["b","x@1","","c","y#1","d"],"payload":"aGVsbG8="}"#;
    let response = r#"{"fail_uids":["x@1","y#1","d"],"reason":["频道ID不合法！","频道ID不合法！","server is busy"]}"#;
    assert_eq!(fixture.post("/message/sendbatch", body), (200, response.to_owned()));
    assert_eq!(fixture.requests().len(), 3, "b, c and d");

    let many: Vec<String> = (0..200).map(|n| format!("\"u{n}\"")).collect();
    let body = format!(r#"{{"from_uid":"a","subscribers":[{}],"payload":"YQ=="}}"#, many.join(","));
    let empty = (200, r#"{"fail_uids":[],"reason":[]}"#.to_owned());
    assert_eq!(fixture.post("/message/sendbatch", &body), empty);
    assert_eq!(fixture.requests().len(), 203);
}

const BATCH: &str =
    r#"{"header":{"sync_once":1},"from_uid":"a","subscribers":["b","c"],"payload":"YQ=="}"#;
const THROTTLED: Reply = Reply::Sent { message_id: 3, seq: 0, code: Code::RateLimit };

#[test]
fn flow_control_rejections_are_retryable_on_every_sending_route() {
    let check = |route: &str, body: &str, reply: Reply, status: u16| {
        let response = Fixture::with_responder(move |_, _| reply.clone()).call("POST", route, body);
        assert_eq!(response.status, status, "{route} {body}");
        assert_eq!(response.headers.get(RETRY_AFTER), Some(&RETRY_SECONDS));
        assert_eq!(response.body, format!(r#"{{"msg":"server is busy","status":{status}}}"#));
    };
    let plain = r#"{"channel_id":"g","channel_type":2,"payload":"YQ=="}"#;
    for (route, body) in
        [("/message/send", plain), ("/message/send", BATCH), ("/message/sendbatch", BATCH)]
    {
        check(route, body, THROTTLED, 429);
        check(route, body, Reply::Failed(Failure::Busy), 503);
    }
    let stream = r#"{"channel_id":"g","channel_type":2,"is_stream":1,"client_msg_no":"n",
        "event_id":"e","event_type":"stream.delta","payload":"YQ=="}"#;
    for route in ["/message/send", "/message/event"] {
        check(route, stream, Reply::Failed(Failure::Busy), 503);
    }
}

#[test]
fn g5_unknown_outcome_is_not_reported_as_a_rejection() {
    let unknown = Reply::Sent { message_id: 3, seq: 0, code: Code::SystemError };
    let fixture = Fixture::with_responder(move |_, _| unknown.clone());
    let timeout = "context deadline exceeded";
    for body in [r#"{"channel_id":"g","channel_type":2,"payload":"YQ=="}"#, BATCH] {
        assert_eq!(fixture.post("/message/send", body), err(timeout), "{body}");
    }
    let failed = format!(r#"{{"fail_uids":["b","c"],"reason":["{timeout}","{timeout}"]}}"#);
    assert_eq!(fixture.post("/message/sendbatch", BATCH), (200, failed));
}

#[test]
fn partly_stored_batch_is_not_rejected() {
    let stored = Reply::Sent { message_id: 1, seq: 1, code: Code::Success };
    for other in [stored, Reply::Failed(Failure::Timeout)] {
        let response =
            Fixture::replies([THROTTLED, other]).call("POST", "/message/sendbatch", BATCH);
        assert_eq!(response.status, 200);
        assert!(response.body.starts_with(br#"{"fail_uids":["b""#));
        assert!(response.headers.contains_key(RETRY_AFTER));
    }
}

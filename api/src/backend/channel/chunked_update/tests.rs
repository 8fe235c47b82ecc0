use super::*;
use crate::testing::{Fixture, err, succeed, success};

/// For each write: whether it resets the list, and its number of users.
fn writes(fixture: &Fixture) -> Vec<(bool, usize)> {
    let requests = fixture.requests();
    let row = |(_, text): &(Target, String)| {
        let count = text.matches("\"u").count();
        (text.contains("reset: true"), count)
    };
    let is_read = |text: &str| text.starts_with("Scan") || text.starts_with("ReadInfo");
    requests.iter().filter(|(_, text)| !is_read(text)).map(row).collect()
}

fn body(count: usize, reset: u8) -> String {
    let uids: Vec<String> = (0..count).map(|n| format!("u{n}")).collect();
    serde_json::json!({
        "channel_id": "g", "channel_type": 2, "reset": reset, "subscribers": uids, "uids": uids,
    })
    .to_string()
}

#[test]
fn large_member_list_is_chunked_and_reset_last() {
    let fixture = Fixture::succeeding();
    assert_eq!(fixture.post("/channel", &body(2_500, 1)), success());
    let chunks = [(false, 1_000), (false, 1_000), (false, 500)];
    assert_eq!(writes(&fixture), [&chunks[..], &[(true, 2_500)]].concat());

    let fixture = Fixture::succeeding();
    assert_eq!(fixture.post("/channel/subscriber_add", &body(1_001, 0)), success());
    assert_eq!(writes(&fixture), [(false, 1_000), (false, 1)]);

    let fixture = Fixture::succeeding();
    assert_eq!(fixture.post("/channel/subscriber_remove", &body(1_001, 0)), success());
    assert_eq!(writes(&fixture).len(), 2);
}

#[test]
fn replacement_ends_with_full_list() {
    for route in ["/channel/subscriber_add", "/channel/blacklist_set", "/tmpchannel/subscriber_set"]
    {
        let fixture = Fixture::succeeding();
        assert_eq!(fixture.post(route, &body(20_000, 1)), success());
        let counts: Vec<usize> = writes(&fixture).into_iter().map(|(_, count)| count).collect();
        assert_eq!(counts, [&[1_000; 20][..], &[20_000]].concat());
    }
}

/// Every list has two pages, `u0` to `u1499`.
fn with_long_lists() -> Fixture {
    Fixture::with_responder(|target, request| {
        let Request::Scan(scan) = request else { return succeed(target, request) };
        let (range, next) = if scan.after.is_none() {
            (0..1_000, Some(Bytes::new()))
        } else {
            (1_000..1_500, None)
        };
        let rows = ScanRows::List(range.map(|n| (format!("u{n}").into(), 0)).collect());
        Reply::Scanned(Box::new(ScanPage { rows, next }))
    })
}

#[test]
fn long_list_is_cleared_page_by_page() {
    let counts = |route: &str, body: &str| {
        let fixture = with_long_lists();
        assert_eq!(fixture.post(route, body), success());
        writes(&fixture).into_iter().map(|(_, count)| count).collect::<Vec<_>>()
    };
    assert_eq!(counts("/channel", &body(10, 1)), [10, 990, 500, 10]);
    assert_eq!(counts("/channel/subscriber_remove_all", &body(0, 0)), [0, 1_000, 500, 0]);
    assert_eq!(counts("/channel/whitelist_remove_all", &body(0, 0)), [0], "atomic");
    assert_eq!(counts("/channel/whitelist_set", &body(5_000, 0)), [5_000], "atomic");
}

#[test]
fn replacing_a_personal_allow_list_opens_no_conversations() {
    let fixture = with_long_lists();
    let body = r#"{"channel_id":"ann","channel_type":1,"uids":["bob"]}"#;
    assert_eq!(fixture.post("/channel/whitelist_set", body), success());
    assert!(fixture.requests().iter().all(|(_, text)| !text.contains("change: Add")));
}

#[test]
fn failure_after_first_chunk_reports_unknown_outcome() {
    for failure in [Failure::Timeout, Failure::Busy, Failure::NoLeader] {
        let fixture = Fixture::replies([Reply::Info(None), Reply::Done, Reply::Failed(failure)]);
        let response = fixture.post("/channel/subscriber_add", &body(3_000, 0));
        assert_eq!(response, err("context deadline exceeded"));
    }
}

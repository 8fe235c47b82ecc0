//! Tests of the search routes against a mock node.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::sync::Arc;

use bytes::Bytes;
use jindou_core::{
    model::{
        channel_info::{ChannelInfo, List},
        id::{ChannelId, Name, RaftGroupId},
        row::{Conversation, Summary, Timestamps},
        scan::{ChannelSummary, DeviceSummary, Scan, ScanPage, ScanQuery, ScanRows},
    },
    request::{Failure, OnlineItem, Reply, Request, Target},
};
use serde_json::json;

use crate::testing::{Fixture, err, message};

fn scanned(rows: ScanRows, next: Option<&'static [u8]>) -> Reply {
    Reply::Scanned(Box::new(ScanPage { rows, next: next.map(Bytes::from_static) }))
}

fn names(names: &[&str]) -> ScanRows {
    ScanRows::List(names.iter().map(|name| (Name::from(*name), 1)).collect())
}

#[test]
fn list_is_read_page_by_page() {
    let fixture = Fixture::with_responder(|to, request| {
        let Request::Scan(scan) = request else { return Reply::Done };
        assert_eq!(*to, Target::RaftGroup(scan.raft_group));
        assert_eq!(scan.raft_group, RaftGroupId::of("g", 64));
        let channel = ChannelId::new("g", 2);
        assert_eq!(scan.query, ScanQuery::List { channel, list: List::Deny });
        match scan.after.as_deref() {
            None => scanned(names(&["a", "<b>"]), Some(b"b")),
            Some(b"b") => scanned(names(&[]), Some(b"c")),
            _ => scanned(names(&["d\"e"]), None),
        }
    });
    let list = fixture.get("/cluster/channels/g/2/denylist");
    assert_eq!(list, (200, r#"["a","\u003cb\u003e","d\"e"]"#.to_owned()));
}

#[test]
fn each_list_has_its_route() {
    for (route, list) in
        [("subscribers", List::Members), ("denylist", List::Deny), ("allowlist", List::Allow)]
    {
        let fixture = Fixture::with_responder(|_, _| scanned(names(&[]), None));
        let url = format!("/cluster/channels/a%2Fb/300/{route}");
        assert_eq!(fixture.get(&url), (200, "[]".to_owned()));
        assert!(fixture.last_request().1.contains("a/b"));
        let url = format!("/cluster/channels/%E7%BE%A4/300/{route}");
        assert_eq!(fixture.get(&url), (200, "[]".to_owned()));
        let (_, requests) = fixture.last_request();
        let channel = ChannelId::new("群", 255);
        let raft_group = RaftGroupId::of("群", 64);
        let query = ScanQuery::List { channel, list };
        let scan = Scan { raft_group, query, after: None, count_max: 10_000 };
        assert_eq!(requests, format!("{:?}", Request::Scan(Box::new(scan))));
    }
}

#[test]
fn invalid_ids_and_failures_return_errors() {
    let fixture = Fixture::no_requests();
    let long = "x".repeat(5000);
    let rejected = fixture.get(&format!("/cluster/channels/{long}/1/subscribers"));
    assert_eq!(rejected, err("channel_id is longer than 4096 bytes"));
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::NoLeader));
    let rejected = fixture.get("/cluster/channels/g/2/subscribers");
    assert_eq!(rejected, err("获取频道所在节点失败！"));
    let fixture = Fixture::with_responder(|_, _| Reply::Done);
    assert_eq!(fixture.get("/cluster/channels/g/x/subscribers"), err("internal error"));
}

#[test]
fn channel_without_row_has_config_once_it_has_messages() {
    use crate::cluster::tests::{raft_group_view, three_nodes};

    let config = |last_seq| {
        let fixture = Fixture::configured(
            move |_, request| match request {
                Request::Scan(_) => scanned(ScanRows::Channels(Vec::new()), None),
                _ => Reply::Summaries(vec![Summary { last_seq, ..Summary::default() }]),
            },
            |node, _| {
                let mut view = three_nodes();
                view.raft_groups = (0..64).map(|n| raft_group_view(n, 1001, &[1001])).collect();
                node.cluster = Ok(view);
            },
        );
        fixture.get("/cluster/channels/a@b/1/config")
    };
    assert_eq!(config(0), err("not found"));
    assert_eq!(config(1).0, 200);
}

/// A mock store that pages like the real one, two rows at a time.
mod store {
    use super::*;

    /// The creation time of channel `n`. Some channels share one.
    pub(super) fn created_ns(n: u32) -> i64 {
        1_735_689_600_000_000_000 + i64::from(n / 3) * 1_000_000
    }

    pub(super) fn channel(n: u32) -> ChannelSummary {
        ChannelSummary {
            channel: ChannelId::new(format!("c{n}"), 2),
            info: ChannelInfo { ban: n.is_multiple_of(2), ..ChannelInfo::default() },
            times: Timestamps { created_ns: created_ns(n), updated_ms: 1_735_689_600_000 },
            members: 3,
            deny: 0,
            allow: 1,
            last_seq: 7,
            last_timestamp: 1_735_689_600,
        }
    }

    /// One page of a Raft group's channels, out of `count` in the cluster.
    pub(super) fn page(scan: &Scan, count: u32) -> Reply {
        let ScanQuery::Channels { created, filter } = &scan.query else { panic!("{scan:?}") };
        let after = scan.after.as_ref().map(|bytes| {
            let bytes: [u8; 4] = bytes.as_ref().try_into().unwrap();
            u32::from_be_bytes(bytes)
        });
        let mut numbers: Vec<u32> = (0..count).collect();
        numbers.sort_by_key(|n| (created_ns(*n), *n));
        if created.newest_first {
            numbers.reverse();
        }
        let mut found: Vec<u32> = numbers
            .into_iter()
            .filter(|n| {
                let found = channel(*n);
                let ns = found.times.created_ns;
                RaftGroupId::of(&found.channel.id, 64) == scan.raft_group
                    && created.after_ns < ns
                    && ns < created.before_ns
                    && filter.ban.is_none_or(|ban| ban == found.info.ban)
            })
            .collect();
        if let Some(index) = found.iter().position(|n| Some(*n) == after) {
            found.drain(..=index);
        }
        let shown = found.len().min(scan.count_max).min(2);
        let next = (found.len() > shown && shown > 0).then(|| found[shown - 1]);
        found.truncate(shown);
        let rows = ScanRows::Channels(found.into_iter().map(channel).collect());
        let next = next.map(|n| Bytes::copy_from_slice(&n.to_be_bytes()));
        Reply::Scanned(Box::new(ScanPage { rows, next }))
    }
}

fn channels(count: u32) -> Fixture {
    Fixture::with_responder(move |to, request| {
        let Request::Scan(scan) = request else { panic!("{request:?}") };
        assert_eq!(*to, Target::RaftGroup(scan.raft_group));
        store::page(scan, count)
    })
}

/// The IDs, the last row's creation time, and whether more pages exist.
fn listed(fixture: &Fixture, url: &str) -> (Vec<String>, i64, bool) {
    let (status, body) = fixture.get(url);
    assert_eq!(status, 200, "{body}");
    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
    let data = page["data"].as_array().unwrap();
    let ids = data.iter().map(|item| item["channel_id"].as_str().unwrap().to_owned()).collect();
    let last = data.last().map_or(0, |item| item["created_at"].as_i64().unwrap());
    (ids, last, page["more"] == 1)
}

#[test]
fn paging_returns_every_channel_once() {
    let fixture = channels(200);
    for limit in [1, 7, 20, 500] {
        let (mut seen, mut offset, mut pages) = (Vec::new(), 0, 0);
        loop {
            let url = format!("/cluster/channels?limit={limit}&offset_created_at={offset}");
            let (ids, last, more) = listed(&fixture, &url);
            seen.extend(ids);
            (offset, pages) = (last, pages + 1);
            if !more {
                break;
            }
        }
        assert!(seen[0] == "c199" || seen[0] == "c198", "{}", seen[0]);
        let mut all = seen.clone();
        all.sort();
        all.dedup();
        assert_eq!((seen.len(), all.len()), (200, 200), "in {pages} pages of {limit}");
    }
}

#[test]
fn backward_page_is_newest_first() {
    let fixture = channels(60);
    let middle = store::created_ns(30);
    let url = format!("/cluster/channels?limit=6&pre=1&offset_created_at={middle}");
    let (mut ids, last, more) = listed(&fixture, &url);
    assert_eq!((last, more), (store::created_ns(33), true));
    ids.sort();
    assert_eq!(ids, ["c33", "c34", "c35", "c36", "c37", "c38"]);
}

#[test]
fn channel_json_matches_v2() {
    let fixture = Fixture::with_responder(|_, request| {
        let Request::Scan(scan) = request else { panic!("{request:?}") };
        let ScanQuery::ChannelsOf { id, filter } = &scan.query else { panic!("{scan:?}") };
        assert_eq!((&**id, filter.kind), ("c1", Some(2)));
        scanned(ScanRows::Channels(vec![store::channel(1)]), None)
    });
    let (status, body) = fixture.get("/cluster/channels?channel_id=c1&channel_type=2");
    let id = "\"id_str\":";
    let rest = body.split_once(id).unwrap().1.split_once(',').unwrap().1;
    assert_eq!(status, 200);
    assert_eq!(
        rest,
        "\"slot\":33,\"channel_id\":\"c1\",\"channel_type\":2,\"ban\":0,\"disband\":0,\
         \"subscriber_count\":3,\"allowlist_count\":1,\"denylist_count\":0,\"last_msg_seq\":7,\
         \"last_msg_time\":1735689600,\"last_msg_time_format\":\"2025-01-01 00:00\",\
         \"status_format\":\"正常\",\"created_at\":1735689600000000000,\
         \"updated_at\":1735689600000000000,\"created_at_format\":\"2025-01-01 00:00\",\
         \"updated_at_format\":\"2025-01-01 00:00\"}]}"
    );
}

#[test]
fn filters_that_crash_v2_succeed() {
    let fixture = channels(20);
    let (ids, ..) = listed(&fixture, "/cluster/channels?ban=1&limit=100");
    assert_eq!(ids.len(), 10);
    for query in [
        "ban=x&disband=-1",
        "subscriber_count_gte=99999999999999999999999&subscriber_count_lte=-1",
        "denylist_count_gte=1.5&allowlist_count_lte=",
        "limit=99999999999999999999999&offset_created_at=99999999999999999999999&pre=x",
        "limit=-5&offset_created_at=-99999999999999999999999&pre=1",
        "channel_type=70000",
        "channel_id=%20%20&channel_type=abc",
    ] {
        assert_eq!(fixture.get(&format!("/cluster/channels?{query}")).0, 200, "{query}");
    }
    let long = "x".repeat(9000);
    let rejected = Fixture::no_requests().get(&format!("/cluster/channels?channel_id={long}"));
    assert_eq!(rejected, err("channel_id is longer than 8192 bytes"));
}

#[test]
fn leaderless_group_yields_partial_results() {
    let fixture = Fixture::with_responder(|_, request| {
        let Request::Scan(scan) = request else { panic!("{request:?}") };
        if scan.raft_group == RaftGroupId(3) {
            return Reply::Failed(Failure::NoLeader);
        }
        store::page(scan, 50)
    });
    let (status, body) = fixture.get("/cluster/channels?limit=1000");
    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status, &page["errors"]), (200, &json!(["slot 3: 获取频道所在节点失败！"])));
    assert!(page["data"].as_array().unwrap().len() > 40);
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::NoLeader));
    assert_eq!(fixture.get("/cluster/channels"), err("获取频道所在节点失败！"));
}

#[test]
fn overload_is_reported_as_503() {
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::Busy));
    for path in [
        "/cluster/channels",
        "/cluster/users",
        "/cluster/devices",
        "/cluster/conversations?uid=u",
        "/cluster/messages?channel_id=g&channel_type=2",
        "/cluster/channels/g/2/subscribers",
    ] {
        assert_eq!(fixture.get(path).0, 503, "{path}");
    }
    let body = r#"{"channels":[{"channel_id":"g","channel_type":2}]}"#;
    let response = fixture.call("POST", "/cluster/channel/status", body);
    assert_eq!(response.status, 503);
    assert!(response.headers.contains_key(http::header::RETRY_AFTER));
}

#[test]
fn devices_never_show_their_token() {
    let fixture = Fixture::with_responder(|_, request| match request {
        Request::Scan(_) => {
            let device = |has_token| DeviceSummary {
                uid: "u".into(),
                device_flag: 1,
                level: 1,
                has_token,
                times: Timestamps::default(),
            };
            scanned(ScanRows::Devices(vec![device(true), device(false)]), None)
        }
        Request::Online { uids } => {
            assert_eq!(*uids, [Name::from("u")]);
            Reply::Online(vec![OnlineItem { uid: "u".into(), device_flag: 1 }])
        }
        other => panic!("{other:?}"),
    });
    let (_, body) = fixture.get("/cluster/devices?uid=u");
    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
    let tokens: Vec<_> = page["data"].as_array().unwrap().iter().map(|d| &d["token"]).collect();
    assert_eq!(tokens, [&json!("******"), &json!("")]);
    assert_eq!(page["data"][0]["conn_count"], 1);
    assert_eq!(page["data"][0]["created_at_format"], "");
}

#[test]
fn global_message_search_orders_by_id_and_narrows_range() {
    let fixture = Fixture::with_responder(|_, request| {
        let Request::Scan(scan) = request else { panic!("{request:?}") };
        let ScanQuery::Messages { above, below, newest_first: true, .. } = scan.query else {
            panic!("{scan:?}");
        };
        let found = (1..=9_u64)
            .map(|n| message(n * 64 + u64::from(scan.raft_group.0), "g", 2))
            .filter(|message| above < message.id && message.id < below)
            .rev()
            .take(scan.count_max)
            .map(Arc::new);
        scanned(ScanRows::Messages(found.collect()), None)
    });
    let ids = |url: &str| -> Vec<String> {
        let (status, body) = fixture.get(url);
        assert_eq!(status, 200, "{body}");
        let page: serde_json::Value = serde_json::from_str(&body).unwrap();
        let data = page["data"].as_array().unwrap();
        data.iter().map(|item| item["message_id"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(ids("/cluster/messages?limit=3"), ["1000639", "1000638", "1000637"]);
    let older = ids("/cluster/messages?limit=2&offset_message_id=1000637");
    assert_eq!(older, ["1000636", "1000635"]);
    let (_, last) = fixture.last_request();
    assert!(last.contains("above: 1000630"), "{last}");
}

#[test]
fn malformed_message_searches_are_handled() {
    let fixture = Fixture::with_responder(|_, _| scanned(ScanRows::Messages(Vec::new()), None));
    for query in [
        "limit=-1&offset_message_id=x&offset_message_seq=99999999999999999999",
        "channel_id=g&channel_type=2&offset_message_seq=99999999999999999999&pre=1",
        "channel_id=g&channel_type=2&offset_message_seq=1",
        "channel_id=g&channel_type=999&offset_message_id=-5",
        "message_id=99999999999999999999999",
        "message_id=0&payload=",
    ] {
        let (status, body) = fixture.get(&format!("/cluster/messages?{query}"));
        assert_eq!((status, &*body), (200, r#"{"total":0,"data":[]}"#), "{query}");
    }
    let silent = Fixture::no_requests();
    let rejected = silent.get("/cluster/messages?payload=%21");
    assert_eq!(rejected, err("illegal base64 data at input byte 0"));
    let long = "YWFh".repeat(30_000);
    let rejected = silent.get(&format!("/cluster/messages?payload={long}"));
    assert_eq!(rejected, err("payload is longer than 65536 bytes"));
    let long = "x".repeat(70_000);
    let rejected = silent.get(&format!("/cluster/messages?client_msg_no={long}"));
    assert_eq!(rejected, err("client_msg_no is longer than 32767 bytes"));
}

#[test]
fn conversations_are_paged_with_unread_counts() {
    let fixture = Fixture::with_responder(|_, request| match request {
        Request::Conversations { .. } => {
            let row = |n: u32| {
                let (read_to, updated_ms) = (n.into(), 5000 - i64::from(n));
                let row = Conversation { read_to, updated_ms, ..Conversation::default() };
                (ChannelId::new(format!("g{n}"), 2), row)
            };
            // The most recently updated row is not first.
            Reply::Conversations((1..=5).rev().map(row).collect())
        }
        Request::Summaries { items, .. } => {
            let summary =
                |_| Summary { last_seq: 9, own_seq: 4, recents: Vec::new(), ..Summary::default() };
            Reply::Summaries(items.iter().map(summary).collect())
        }
        other => panic!("{other:?}"),
    });
    let unread = |url: &str| -> Vec<u64> {
        let (_, body) = fixture.get(url);
        let page: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(page["total"], 5);
        let data = page["data"].as_array().unwrap();
        data.iter().map(|item| item["unread_count"].as_u64().unwrap()).collect()
    };
    assert_eq!(unread("/cluster/conversations?uid=u"), [5, 5, 5, 5, 4]);
    assert_eq!(unread("/cluster/conversations?uid=u&limit=2&current_page=3"), [4]);
    assert!(unread("/cluster/conversations?uid=u&current_page=99999999999999999999").is_empty());
}

#[test]
fn channel_status_preserves_request_order() {
    let fixture = Fixture::with_responder(|to, request| {
        let Request::Summaries { items, .. } = request else { panic!("{request:?}") };
        if *to == Target::RaftGroup(RaftGroupId::of("b", 64)) {
            return Reply::Failed(Failure::NoLeader);
        }
        let summary =
            |_| Summary { last_seq: 9, own_seq: 0, recents: Vec::new(), ..Summary::default() };
        Reply::Summaries(items.iter().map(summary).collect())
    });
    let body = r#"{"channels":[{"channel_id":"b","channel_type":2},{"channel_id":"a"}]}"#;
    let (status, response) = fixture.post("/cluster/channel/status", body);
    assert_eq!(status, 200);
    assert_eq!(
        response,
        "[{\"channel_id\":\"b\",\"channel_type\":2,\"running\":0,\"last_msg_seq\":0,\
         \"last_msg_time\":0},{\"channel_id\":\"a\",\"channel_type\":0,\"running\":1,\
         \"last_msg_seq\":9,\"last_msg_time\":0}]"
    );
    for bad in ["", "{", "[]", r#"{"channels":5}"#, r#"{"channels":[{"channel_type":256}]}"#] {
        assert_eq!(fixture.post("/cluster/channel/status", bad).0, 400, "{bad}");
    }
    assert_eq!(fixture.post("/cluster/channel/status", "{}"), (200, "[]".to_owned()));
}

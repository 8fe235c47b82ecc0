//! The coordinator, against leaders that serve generated histories.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::collections::BTreeMap;

use futures::FutureExt as _;
use jindou_core::{
    model::{
        change::{Page, Query},
        id::{ChannelId, Name},
        message::Message,
        row::Conversation,
        search::{SearchRange, Searched},
    },
    request::{Failure, Reply, Request},
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{cursor::CHANNELS_MAX, *};
use crate::{
    test_log,
    testing::{Fixture, message},
};

/// The timestamp of each message by seq; 0 if it does not match.
type History = Vec<i64>;
/// A channel's index, and a seq.
type Match = (usize, u64);

fn id_of((index, seq): Match) -> i64 {
    i64::try_from(index as u64 * 1_000 + seq).unwrap()
}

/// Examines at most three messages, as if the step were full.
fn serve(histories: &[History], payload: &Message, range: &SearchRange) -> Searched {
    let index: usize = range.channel.id.parse().unwrap();
    let history = &histories[index];
    let mut result = Searched { next: range.last.min(history.len() as u64), ..Searched::default() };
    while result.next > 0
        && result.count < range.count_max.min(3)
        && result.size < range.size_max
        && (result.matches.len() as u64) < range.matches_max
    {
        let (seq, channel) = (result.next, range.channel.clone());
        let (id, timestamp) = (id_of((index, seq)), history[usize::try_from(seq).unwrap() - 1]);
        let found = Message { id, seq, channel, timestamp, ..payload.clone() };
        result.matches.extend((timestamp > 0).then_some(found));
        result.size += payload.payload.len() as u64;
        (result.count, result.next) = (result.count + 1, seq - 1);
    }
    result
}

fn fixture(histories: Vec<History>, scan_max: usize, payload_size: usize) -> Fixture {
    let payload = format!(r#"{{"content":"{}"}}"#, "x".repeat(payload_size)).into();
    let template = Message { payload, ..message(1, "", 2) };
    let respond = move |request: &Request| {
        if let Request::Query(query) = request
            && let Query::Search(search) = &**query
        {
            let ranges = search.ranges.iter().take(20);
            let results = ranges.map(|range| serve(&histories, &template, range)).collect();
            return Reply::Page(Box::new(Ok(Page::Search(results))));
        }
        let row = |index: usize| (ChannelId::new(index.to_string(), 2), Conversation::default());
        Reply::Conversations((0..histories.len()).map(row).collect())
    };
    Fixture::configured(
        move |_, request| respond(request),
        |_, settings| {
            (settings.search_scan_max, settings.conversation_count_max) = (scan_max, 9_999)
        },
    )
}

fn call(fixture: &Fixture, mut body: Value) -> (u16, Value) {
    body.as_object_mut().unwrap().entry("uid").or_insert(json!("u"));
    let (status, text) = fixture.post(PATH, &body.to_string());
    (status, serde_json::from_str(&text).unwrap())
}

fn matches_of(page: &Value) -> Vec<Match> {
    let position = |item: &Value| {
        (
            item["channel_id"].as_str().unwrap().parse().unwrap(),
            item["message_seq"].as_u64().unwrap(),
        )
    };
    page["messages"].as_array().unwrap().iter().map(position).collect()
}

/// All pages, by cursor.
fn follow(fixture: &Fixture, limit: usize) -> Vec<Value> {
    let (mut pages, mut cursor) = (Vec::new(), json!(""));
    while pages.is_empty() || cursor != "" {
        let (status, page) = call(fixture, json!({"limit": limit, "cursor": cursor}));
        assert!(status == 200 && pages.len() < 1_000, "{page}");
        cursor = page["next_cursor"].clone();
        assert!(cursor.as_str().unwrap().len() <= 32 << 10);
        pages.push(page);
    }
    pages
}

/// Repeatedly takes the newest among the channels' highest remaining matches.
fn naive_merge(histories: &[History]) -> Vec<Match> {
    let of_channel = |(index, history): (usize, &History)| -> Vec<(i64, Match)> {
        let all = history.iter().zip(1..).map(|(time, seq)| (*time, (index, seq)));
        all.filter(|(time, _)| *time > 0).collect()
    };
    let mut rest: Vec<Vec<(i64, Match)>> = histories.iter().enumerate().map(of_channel).collect();
    std::iter::from_fn(|| rest.iter_mut().max_by_key(|list| list.last().copied())?.pop())
        .map(|(_, found)| found)
        .collect()
}

fn sorted(mut matches: Vec<Match>) -> Vec<Match> {
    matches.sort_unstable();
    matches
}

fn histories() -> impl Strategy<Value = Vec<History>> {
    prop::collection::vec(prop::collection::vec(-3..6_i64, 0..12), 0..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn pages_and_cursors_follow_the_merged_order(histories in histories(), limit in 1..9_usize) {
        let (expected, fixture) = (naive_merge(&histories), fixture(histories, 1_000, 0));
        let pages = follow(&fixture, limit);
        prop_assert!(pages.iter().all(|page| page["partial"] == false));
        prop_assert_eq!(&pages.iter().flat_map(matches_of).collect::<Vec<_>>(), &expected);
        for (wanted, number) in expected.chunks(limit).zip(1_usize..).take(3) {
            let (_, page) = call(&fixture, json!({"limit": limit, "page": number}));
            prop_assert_eq!(matches_of(&page), wanted);
            let has_more = expected.len() > number * limit;
            prop_assert_eq!(page["total"].as_u64().unwrap() > (number * limit) as u64, has_more);
            prop_assert_eq!(page["next_cursor"] != "", has_more);
        }
    }

    #[test]
    fn small_budgets_return_every_match_once(
        histories in histories(),
        (limit, scan_max) in (1..9_usize, 1..30_usize),
    ) {
        let (expected, budget) = (naive_merge(&histories), scan_max.max(histories.len()));
        let pages = follow(&fixture(histories, scan_max, 0), limit);
        prop_assert!(pages.iter().all(|page| page["cost"].as_u64().unwrap() <= budget as u64));
        prop_assert_eq!(sorted(pages.iter().flat_map(matches_of).collect()), sorted(expected));
    }

    #[test]
    fn changed_cursor_is_rejected(
        positions in prop::collection::btree_map(any::<u64>(), any::<u64>(), 1..4),
        unstarted in prop::option::of(1..u64::MAX),
        (index, character) in (any::<prop::sample::Index>(), "[ -~é]"),
    ) {
        let cursor = Cursor { positions, unstarted };
        let text = cursor.encode("u", 7);
        prop_assert_eq!(Cursor::decode(&text, "u", 7), Some(cursor));
        prop_assert_eq!((Cursor::decode(&text, "v", 7), Cursor::decode(&text, "u", 8)), (None, None));
        let (mut changed, index) = (text.clone(), index.index(text.len()));
        changed.replace_range(index..=index, &character);
        prop_assert_eq!(Cursor::decode(&changed, "u", 7).is_some(), changed == text);
    }

    #[test]
    fn fuzz_target_accepts_any_payload(
        value in r#"("([a<北]|\\u0061|\\ud800|\\"){0,4}"|\[1,"<"\]|\{"b":"a<"\}|.{0,4})"#,
        cursor in ".{0,40}",
    ) {
        let body = r#"{"payload":{"a":"a","a.b":"a"},"highlights":["payload.a","a.b"]}"#;
        fuzz(format!("{body}\0{cursor}\0{{\"a\":{value},\"a\":\"a\"}}").as_bytes());
    }
}

#[test]
fn quiet_chat_is_not_hidden_and_its_share_is_redistributed() {
    let fixture = fixture(vec![vec![0; 500], vec![1, 0, 0]], 100, 0);
    let (_, page) = call(&fixture, json!({}));
    assert_eq!((matches_of(&page), &page["cost"]), (vec![(1, 1)], &json!(100)));
    assert_eq!(page["partial"], true);
    let searches = &fixture.api.state.settings.searches;
    assert_eq!((searches.scanned.load(Relaxed), searches.partial.load(Relaxed)), (100, 1));
}

#[test]
fn more_channels_than_a_cursor_holds() {
    let history = |index: usize| vec![i64::from(index.is_multiple_of(10)), 0];
    let histories: Vec<History> = (0..2 * CHANNELS_MAX + 100).map(history).collect();
    let expected = sorted(naive_merge(&histories));
    let pages = follow(&fixture(histories, 1, 0), 100);
    assert!(pages[0]["next_cursor"].as_str().unwrap().len() > 32_000);
    assert_eq!(sorted(pages.iter().flat_map(matches_of).collect()), expected);
}

#[test]
fn large_messages_shorten_the_page_and_the_scan() {
    let (_, page) = call(&fixture(vec![vec![1; 10]], 1_000, 1 << 20), json!({}));
    assert_eq!(matches_of(&page), [(0, 10), (0, 9), (0, 8), (0, 7)]);
    assert_eq!(page["partial"], true);
    let cursor = Cursor::decode(page["next_cursor"].as_str().unwrap(), "u", 0).unwrap();
    assert_eq!(cursor.positions.into_values().collect::<Vec<_>>(), [6]);
    let (_, page) = call(&fixture(vec![vec![0; 100]], 1_000, 1 << 20), json!({}));
    assert_eq!((&page["cost"], &page["partial"]), (&json!(64), &json!(true)));
}

#[test]
fn invalid_requests_reach_no_shard_and_quote_no_query() {
    let fields: BTreeMap<String, &str> = (0..9).map(|n| (n.to_string(), "x")).collect();
    let cursor = Cursor { unstarted: Some(1), ..Cursor::default() };
    for body in [
        json!({"uid": " "}),
        json!({"uid": "u".repeat(5_000)}),
        json!({"payload": fields}),
        json!({"payload": {"content": "4711".repeat(65)}}),
        json!({"payload": {"content": 4711}}),
        json!({"payload": {"a.b.c.d.e.f.g.h.i": "4711"}}),
        json!({"payload_types": vec![1; 101]}),
        json!({"highlights": vec!["payload.a"; 9]}),
        json!({"page": 51}),
        json!({"page": -1}),
        json!({"cursor": "x"}),
        json!({"cursor": cursor.encode("other", 0)}),
        json!({"cursor": cursor.encode("u", 1)}),
        json!({"unknown": "x".repeat(300_000)}),
    ] {
        let (status, error) = call(&Fixture::no_requests(), body);
        assert_eq!((status, &error["code"]), (400, &json!("invalid_request")), "{error}");
        assert!(!error.to_string().contains("4711"), "{error}");
    }
}

#[test]
fn client_searches_as_itself_with_a_lower_limit() {
    let input = |limit, user: Option<&Name>| {
        let body = SearchBody { uid: "other".to_owned(), limit, ..SearchBody::default() };
        let input = Input::new(&ApiSettings::default(), body, user).unwrap();
        (input.uid.to_string(), input.limit)
    };
    assert_eq!(input(1_000, Some(&"u".into())), ("u".to_owned(), 200));
    assert_eq!([-1, 0, 1_000, 1_001].map(|limit| input(limit, None).1), [20, 20, 1_000, 20]);
}

#[test]
fn failed_raft_group_fails_the_request() {
    for failure in [Failure::Timeout, Failure::Busy, Failure::Unsupported] {
        let rows = vec![(ChannelId::new("g", 2), Conversation::default())];
        let fixture = Fixture::replies([Reply::Conversations(rows), Reply::Failed(failure)]);
        let (status, error) = call(&fixture, json!({}));
        assert_eq!((status, &error["code"]), (503, &json!("unavailable")));
    }
}

#[test]
fn concurrency_is_limited_per_user_and_node() {
    let fixture = fixture(Vec::new(), 1, 0);
    let users: Vec<Name> = (0..16).map(|n| (n / 2).to_string().into()).collect();
    let searches = &fixture.api.state.settings.searches;
    let mut running: Vec<_> = users.iter().map(|uid| searches.start(uid).unwrap()).collect();
    let statuses = || ["0", "7", "u"].map(|uid| call(&fixture, json!({"uid": uid})).0);
    assert_eq!(statuses(), [429, 429, 200], "second searches exclude nobody");
    running.pop();
    assert_eq!(statuses(), [429, 200, 200]);
    let others: Vec<Name> = (8..16).map(|n| n.to_string().into()).collect();
    let _others: Vec<_> = others.iter().map(|uid| searches.start(uid).unwrap()).collect();
    assert_eq!(statuses(), [429, 200, 503]);

    let first = running[14].user_lock.try_lock().unwrap();
    let body = r#"{"uid":"7","payload":{"content":"x"}}"#;
    let request = crate::testing::request("POST", PATH, body, http::HeaderMap::new());
    let mut second = Box::pin(fixture.api.handle(request));
    assert!(second.as_mut().now_or_never().is_none(), "a second search waits for the first");
    drop(first);
    assert_eq!(second.now_or_never().unwrap().status, 200);
}

#[test]
fn installed_plugin_keeps_the_route() {
    let fixture = Fixture::configured(
        |_, request| panic!("unexpected {request:?}"),
        |node, _| node.plugin = Some("wk.plugin.search"),
    );
    assert_eq!(fixture.post(PATH, EXAMPLE), (202, "/usersearch".to_owned()));
    assert!(test_log::lines("WARN").concat().contains("retains recalled"));
}

#[test]
fn disabled_search_is_not_found() {
    let (status, error) = call(&fixture(Vec::new(), 0, 0), json!({}));
    assert_eq!((status, &error["code"]), (404, &json!("not_found")));
}

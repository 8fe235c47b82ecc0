#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use futures::executor::block_on;
use jindou_core::{
    model::{
        id::{NodeId, ShardAddr, ShardId},
        message::SharedMessage,
    },
    request::{Failure, Visibility},
};
use proptest::prelude::*;

use super::*;
use crate::{
    backend::message::object,
    protocol::response::RESPONSE_SIZE_MAX,
    testing::{Fixture, err, message, read_log},
};
use summaries::RECENTS_ERROR;

/// Mock channels, each with its last seq and the last seq that the reader sent.
type Logs = Vec<(ChannelId, u64, u64)>;

/// One user's rows and channel logs. `a` sent every message except the reader's own last one.
/// The reader is an outsider of the channels whose ID starts with `foreign`.
pub(super) fn with_conversations(rows: Vec<(ChannelId, Conversation)>, logs: Logs) -> Fixture {
    Fixture::with_responder(responder(rows, logs))
}

fn responder(
    rows: Vec<(ChannelId, Conversation)>,
    logs: Logs,
) -> impl Fn(&Target, &Request) -> Reply + 'static {
    move |target, request| match request {
        Request::Conversations { .. } => Reply::Conversations(rows.clone()),
        Request::Unread { .. } => Reply::Unread(None),
        Request::CacheUnread { .. } => Reply::Done,
        Request::Query(_) => no_flags(),
        Request::Summaries { uid, items } => {
            assert!(matches!(target, Target::RaftGroup(_)));
            Reply::Summaries(items.iter().map(|query| summary(&logs, uid, query)).collect())
        }
        other => unreachable!("{other:?}"),
    }
}

/// The reply to a query of the chats' flags, if none is set.
pub(super) fn no_flags() -> Reply {
    Reply::Page(Box::new(Ok(jindou_core::model::change::Page::Flags(Vec::new()))))
}

fn summary(logs: &Logs, uid: &Name, query: &SummaryQuery) -> Summary {
    let Some((channel, last, own)) = logs.iter().find(|log| log.0 == query.channel) else {
        return Summary::default();
    };
    let range = (query.after.saturating_add(1), u64::MAX);
    let mut recents = read_log(channel, *last, range, query.count_max, false);
    recents.reverse();
    for message in &mut recents {
        if message.seq == *own {
            SharedMessage::make_mut(message).from = uid.clone();
        }
    }
    let is_outsider = channel.id.starts_with("foreign");
    Summary { last_seq: *last, own_seq: *own, recents, is_outsider, ..Summary::default() }
}

pub(super) fn row(read_to: u64, deleted_to: u64) -> Conversation {
    Conversation { read_to, deleted_to, created_ms: 1, updated_ms: 1, fetched_to: 0 }
}

pub(super) fn group(id: &str) -> ChannelId {
    ChannelId::new(id, 2)
}

pub(super) fn person(a: &str, b: &str) -> ChannelId {
    read_channel(a, b, 1)
}

/// Syncs and returns each item's ID, unread count, last seq, read seq and recent seqs.
fn synced(fixture: &Fixture, body: &str) -> Vec<(String, u64, u64, u64, Vec<u64>)> {
    let (status, text) = fixture.post("/conversation/sync", body);
    assert_eq!(status, 200, "{text}");
    let json: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap();
    let number = |item: &serde_json::Value, key: &str| item[key].as_u64().unwrap();
    json.iter()
        .map(|item| {
            let recents = item["recents"].as_array().unwrap();
            (
                item["channel_id"].as_str().unwrap().to_owned(),
                number(item, "unread"),
                number(item, "last_msg_seq"),
                number(item, "readed_to_msg_seq"),
                recents.iter().map(|message| number(message, "message_seq")).collect(),
            )
        })
        .collect()
}

fn item_of(
    id: &str,
    unread: u64,
    last: u64,
    read: u64,
    recents: &[u64],
) -> (String, u64, u64, u64, Vec<u64>) {
    (id.to_owned(), unread, last, read, recents.to_vec())
}

#[test]
fn validation_errors_match_v2() {
    let fixture = Fixture::no_requests();
    for route in ["/conversation/sync", "/conversation/channels", "/conversation/syncByChannels"] {
        assert_eq!(fixture.post(route, r#"{"uid":" "}"#), err("uid cannot be empty"));
        assert_eq!(fixture.post(route, ""), err("EOF"));
    }
    let none = err("channels cannot be empty");
    assert_eq!(fixture.post("/conversation/syncByChannels", r#"{"uid":"a","channels":[]}"#), none);
    let bad = r#"{"uid":"u","msg_count":1,"exclude_channel_types":[256]}"#;
    assert_eq!(fixture.post("/conversation/sync", bad).0, 400);
}

#[test]
fn item_json_matches_v2() {
    let fixture =
        with_conversations(vec![(person("u1", "a"), row(0, 0))], vec![(person("u1", "a"), 1, 0)]);
    let (_, text) = fixture.post("/conversation/sync", r#"{"uid":"u1","msg_count":3}"#);
    assert_eq!(
        text,
        r#"[{"channel_id":"a","channel_type":1,"unread":1,"timestamp":1735689600,"last_msg_seq":1,"last_client_msg_no":"n1","offset_msg_seq":0,"readed_to_msg_seq":0,"version":1735689600000000000,"recents":[{"header":{"no_persist":0,"red_dot":0,"sync_once":0},"setting":0,"message_id":1000001,"message_idstr":"1000001","client_msg_no":"n1","message_seq":1,"from_uid":"a","channel_id":"u1","channel_type":1,"expire":0,"timestamp":1735689600,"payload":"bTE="}]}]"#
    );
}

#[test]
fn sync_honours_client_seqs_unread_mode_and_deletion() {
    let rows =
        vec![(group("g"), row(1, 0)), (person("b", "a"), row(3, 0)), (group("d"), row(1, 3))];
    let logs = vec![(group("g"), 3, 0), (person("b", "a"), 3, 0), (group("d"), 4, 0)];
    let fixture = with_conversations(rows, logs);
    let sync = |rest: &str| synced(&fixture, &format!(r#"{{"uid":"b","msg_count":20{rest}}}"#));
    let (g, a, d) = (
        item_of("g", 2, 3, 1, &[3, 2, 1]),
        item_of("a", 0, 3, 3, &[3, 2, 1]),
        item_of("d", 1, 4, 3, &[4]),
    );
    let unread = [d.clone(), item_of("g", 2, 3, 1, &[3, 2])];
    assert_eq!(sync(""), [d.clone(), g.clone(), a.clone()]);
    assert_eq!(sync(r#","version":-3,"only_unread":2"#), [d.clone(), g.clone(), a.clone()]);
    assert_eq!(sync(r#","version":9223372036854775807"#), unread);
    assert_eq!(sync(r#","only_unread":1"#), unread);
    assert_eq!(
        sync(r#","last_msg_seqs":"g:2:2|a:1:3|d:2:1""#),
        [d.clone(), item_of("g", 2, 3, 1, &[3])]
    );
    assert_eq!(
        sync(r#","last_msg_seqs":"|x|g:2|a:1:2|g:2:x|a:b:c:d|g:1:3""#),
        [d.clone(), g.clone(), item_of("a", 0, 3, 3, &[3])]
    );
    assert_eq!(sync(r#","last_msg_seqs":"g:2:99|d:2:99|a:1:99""#), []);
    assert_eq!(
        sync(r#","last_msg_seqs":"g:2:2","version":1"#),
        [d.clone(), item_of("g", 2, 3, 1, &[3])]
    );
    assert_eq!(sync(r#","exclude_channel_types":[2,7]"#), std::slice::from_ref(&a));
    assert_eq!(sync(r#","exclude_channel_types":"Ag==""#), std::slice::from_ref(&a));
    assert_eq!(
        sync(r#","exclude_channel_types":[1,2],"last_msg_seqs":"g:2:0""#),
        std::slice::from_ref(&g)
    );
    assert_eq!(sync(r#","exclude_channel_types":null"#), [d, g, a]);
    for count in ["0", "-1"] {
        let body = format!(r#"{{"uid":"b","msg_count":{count}}}"#);
        assert_eq!(synced(&fixture, &body), []);
    }
    let huge = r#"{"uid":"b","msg_count":1000000000000}"#;
    assert_eq!(synced(&fixture, huge).len(), 3);
}

#[test]
fn low_client_seq_does_not_reveal_deleted_messages() {
    let fixture = with_conversations(vec![(group("g"), row(0, 3))], vec![(group("g"), 3, 0)]);
    let body = r#"{"uid":"b","msg_count":20,"last_msg_seqs":"g:2:2"}"#;
    assert_eq!(synced(&fixture, body), []);
}

#[test]
fn own_messages_count_as_read() {
    let own = |read, last, own| {
        let fixture =
            with_conversations(vec![(group("g"), row(read, 0))], vec![(group("g"), last, own)]);
        synced(&fixture, r#"{"uid":"b","msg_count":1}"#)
    };
    assert_eq!(own(0, 3, 2), [item_of("g", 1, 3, 2, &[3])]);
    assert_eq!(own(0, 3, 3), [item_of("g", 0, 3, 3, &[3])]);
    assert_eq!(own(2, 3, 1), [item_of("g", 1, 3, 2, &[3])]);
    assert_eq!(own(0, 3, 0), [item_of("g", 3, 3, 0, &[3])]);
}

#[test]
fn command_channels_are_never_listed_and_system_channels_optionally() {
    let rows = vec![
        (person("b", SYSTEM_UID), row(0, 0)),
        (group("g____cmd"), row(0, 0)),
        (group("g"), row(0, 0)),
    ];
    let logs = rows.iter().map(|(channel, _)| (channel.clone(), 1, 0)).collect();
    let mut fixture = with_conversations(rows, logs);
    fixture.api.state.settings.system_conversations_on = false;
    assert_eq!(synced(&fixture, r#"{"uid":"b","msg_count":1}"#), [item_of("g", 1, 1, 0, &[1])]);
    let system = person("b", SYSTEM_UID).id;
    fixture.api.state.settings.system_conversations_on = true;
    assert_eq!(synced(&fixture, r#"{"uid":"b","msg_count":1}"#).len(), 2);
    assert_eq!(
        fixture.post("/conversation/channels", r#"{"uid":"b"}"#).1,
        format!(
            r#"[{{"channel_id":"g","channel_type":2}},{{"channel_id":"{system}","channel_type":1}}]"#
        )
    );
}

#[test]
fn list_is_paged() {
    let cut = |page_number, size| {
        let page = page_range(page_number, size);
        let rows: Vec<usize> = (0..600).filter(|row| page.contains(row)).collect();
        (rows.first().copied(), rows.len())
    };
    assert_eq!(cut(0, 1), (Some(0), 600));
    assert_eq!(cut(-1, 1), (Some(0), 600));
    assert_eq!(cut(1, 1), (Some(0), 1));
    assert_eq!(cut(3, 2), (Some(4), 2));
    assert_eq!(cut(2, -1), (Some(100), 100));
    assert_eq!(cut(2, 100_000), (Some(500), 100));
    assert_eq!(cut(601, 1), (None, 0));
    assert_eq!(cut(i64::MAX, i64::MAX), (None, 0));
}

#[test]
fn truncated_list_is_ordered_by_newest_message() {
    // The channel with the most messages has the newest one.
    let counts = [3, 9, 1, 0, 7, 8, 5];
    let groups: Vec<_> = (0..counts.len()).map(|n| group(&format!("g{n}"))).collect();
    let rows: Vec<_> = groups.iter().map(|group| (group.clone(), row(0, 0))).collect();
    let deleted = (group("deleted"), row(0, 50));
    let rows: Vec<_> = [vec![deleted], rows].concat();
    let logs: Logs = groups.into_iter().zip(counts).map(|(id, last)| (id, last, 0)).collect();
    let logs = [vec![(group("deleted"), 50, 0)], logs].concat();
    let fixture = Fixture::configured(responder(rows, logs), |_, s| s.conversation_count_max = 4);
    let ids = |page: &str| -> Vec<String> {
        let body = format!(r#"{{"uid":"b","msg_count":1{page}}}"#);
        synced(&fixture, &body).into_iter().map(|item| item.0).collect()
    };
    assert_eq!(ids(""), ["g1", "g5", "g4", "g6"]);
    assert_eq!(ids(r#","page":1,"page_size":3"#), ["g1", "g5", "g4"]);
    assert_eq!(ids(r#","page":2,"page_size":3"#), ["g6"]);
    assert_eq!(ids(r#","page":3,"page_size":3"#), [""; 0]);
    let (_, text) = fixture.post("/conversation/channels", r#"{"uid":"b"}"#);
    let channels: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap();
    let channels: Vec<_> = channels.iter().map(|one| one["channel_id"].as_str().unwrap()).collect();
    assert_eq!(channels, ["deleted", "g1", "g5", "g4"], "deleted ones too");
}

#[test]
fn details_are_fetched_only_for_returned_conversations() {
    let rows: Vec<_> = (1..=40).map(|n| (group(&format!("g{n}")), row(0, 0))).collect();
    let logs: Logs = rows.iter().zip(1..).map(|((id, _), last)| (id.clone(), last, 0)).collect();
    // The items, and the numbers of queries for sort keys and for details.
    let sync = |fields: &str| {
        let fixture = with_conversations(rows.clone(), logs.clone());
        let items = synced(&fixture, &format!(r#"{{"uid":"b","msg_count":1,{fields}}}"#));
        let requests: String = fixture.requests().into_iter().map(|(_, text)| text).collect();
        let count = |read_to: u64| requests.matches(&format!("read_to: {read_to} ")).count();
        (items, count(SummaryQuery::METADATA_ONLY), count(0))
    };
    let with_seqs_up_to = |last: u64| {
        let seqs: Vec<String> = (1..=40).map(|n| format!("g{n}:2:{}", last.min(n))).collect();
        sync(&format!(r#""last_msg_seqs":"{}""#, seqs.join("|")))
    };
    let newest = vec![item_of("g40", 40, 40, 0, &[40]), item_of("g39", 39, 39, 0, &[39])];
    assert_eq!(with_seqs_up_to(40), (Vec::new(), 40, 0));
    assert_eq!(with_seqs_up_to(38), (newest.clone(), 40, 2));
    assert_eq!(sync(r#""page":1,"page_size":2"#), (newest, 40, 2));
    let (whole, key_count, detail_count) = sync(r#""page":1,"page_size":40"#);
    assert_eq!((whole.len(), key_count, detail_count), (40, 0, 40));
}

#[test]
fn hidden_conversation_is_not_listed() {
    let hidden = Conversation { fetched_to: Conversation::HIDDEN, ..row(1, 0) };
    let rows = vec![(group("g"), hidden), (group("h"), row(0, 0))];
    let fixture = with_conversations(rows, vec![(group("g"), 3, 0), (group("h"), 1, 0)]);
    assert_eq!(synced(&fixture, r#"{"uid":"b","msg_count":1}"#), [item_of("h", 1, 1, 0, &[1])]);
    let (_, text) = fixture.post("/conversation/channels", r#"{"uid":"b"}"#);
    assert_eq!(text, r#"[{"channel_id":"h","channel_type":2}]"#);
}

#[test]
fn sync_by_channels_returns_item_per_channel() {
    let rows =
        vec![(person("b", "a"), row(3, 0)), (group("g"), row(0, 20)), (group("new"), row(0, 0))];
    let logs = vec![(person("b", "a"), 3, 0), (group("g"), 20, 0)];
    let fixture = with_conversations(rows, logs);
    let new = r#"{"uid":"b","channels":[{"channel_id":"new","channel_type":2}]}"#;
    let (_, text) = fixture.post("/conversation/syncByChannels", new);
    assert!(text.contains(r#""version":1000000,"#), "the time of the row: {text}");
    let body = r#"{"uid":"b","channels":[{"channel_id":"a","channel_type":1},{"channel_id":"none","channel_type":2},{"channel_id":"g","channel_type":2},{"channel_id":"a","channel_type":1}]}"#;
    let (status, text) = fixture.post("/conversation/syncByChannels", body);
    assert_eq!(status, 200);
    let items: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap();
    let ids: Vec<&str> = items.iter().filter_map(|item| item["channel_id"].as_str()).collect();
    assert_eq!(ids, ["a", "none", "g", "a"]);
    assert!(text.contains(r#"{"channel_id":"none","channel_type":2,"unread":0,"timestamp":0,"last_msg_seq":0,"last_client_msg_no":"","offset_msg_seq":0,"readed_to_msg_seq":0,"version":0,"recents":[]}"#));
    assert_eq!(items[2]["unread"], 0, "deleted messages count as read");
    assert_eq!(items[2]["recents"].as_array().unwrap().len(), 15);
    assert_eq!(items[0], items[3]);
}

#[test]
fn rows_of_an_outsider_expose_nothing() {
    // The foreign channels have the newest messages.
    let logs = [("foreign1", 9), ("foreign2", 8), ("g", 2)].map(|(id, last)| (group(id), last, 0));
    let rows = logs.iter().map(|log| (log.0.clone(), row(1, 0))).collect();
    let fixture = with_conversations(rows, logs.into());
    for rest in [
        "",
        r#","only_unread":1"#,
        r#","page":1,"page_size":1"#,
        r#","last_msg_seqs":"foreign1:2:1|foreign2:2:8|foreign3:2:1""#,
    ] {
        let body = format!(r#"{{"uid":"b","msg_count":1{rest}}}"#);
        assert_eq!(synced(&fixture, &body), [item_of("g", 1, 2, 1, &[2])], "{body}");
    }
    let (_, channels) = fixture.post("/conversation/channels", r#"{"uid":"b"}"#);
    assert_eq!(channels, r#"[{"channel_id":"g","channel_type":2}]"#);
    assert_eq!(block_on(fixture.api.unread_total(&"b".into(), Some(&message(2, "g", 2)))), Some(1));
}

#[test]
fn failures_map_to_v2_errors() {
    let failing = |kind: fn(&Request) -> bool, failure| {
        Fixture::with_responder(move |_, request| match request {
            request if kind(request) => Reply::Failed(failure),
            Request::Conversations { .. } => Reply::Conversations(vec![(group("g"), row(0, 0))]),
            _ => Reply::Done,
        })
    };
    let body = r#"{"uid":"b","msg_count":1}"#;
    let is_rows: fn(&Request) -> bool = |request| matches!(request, Request::Conversations { .. });
    let is_summaries: fn(&Request) -> bool = |request| matches!(request, Request::Summaries { .. });
    for (kind, failure, text) in [
        (is_rows, Failure::Storage, CONVERSATIONS_ERROR),
        (is_rows, Failure::NoLeader, "获取频道所在节点失败！"),
        (is_summaries, Failure::Storage, RECENTS_ERROR),
        (is_summaries, Failure::Timeout, "context deadline exceeded"),
    ] {
        assert_eq!(failing(kind, failure).post("/conversation/sync", body), err(text));
    }
}

#[test]
fn truncated_summaries_are_refetched() {
    let rows: Vec<_> = (0..5).map(|n| (group(&format!("g{n}")), row(0, 0))).collect();
    let logs: Logs = rows.iter().map(|(channel, _)| (channel.clone(), 6, 0)).collect();
    // The shard returns at most two messages per reply.
    let bounded = move |bound: usize| {
        let (rows, logs) = (rows.clone(), logs.clone());
        Fixture::with_responder(move |_, request| match request {
            Request::Conversations { .. } => Reply::Conversations(rows.clone()),
            Request::Summaries { uid, items } => {
                let mut left = bound;
                let one = |query| {
                    let mut summary = summary(&logs, uid, query);
                    summary.recents.truncate(left);
                    left -= summary.recents.len();
                    summary
                };
                Reply::Summaries(items.iter().map(one).collect())
            }
            Request::Messages { channel, first, last, count_max, .. } => {
                let count_max = bound.min(*count_max);
                Reply::Messages(read_log(channel, 6, (*first, *last), count_max, false))
            }
            other => unreachable!("{other:?}"),
        })
    };
    let body = r#"{"uid":"b","msg_count":5}"#;
    let found = synced(&bounded(2), body);
    let ids: Vec<&str> = found.iter().map(|item| item.0.as_str()).collect();
    assert_eq!(ids, ["g0", "g1", "g2", "g3", "g4"]);
    assert!(found.iter().all(|item| item.1 == 6 && item.2 == 6 && item.4 == [6, 5, 4, 3, 2]));
    assert_eq!(bounded(0).post("/conversation/sync", body), err(RECENTS_ERROR));
}

#[test]
fn cache_misses_fall_back_to_raft_groups() {
    let rows: Vec<_> = (0..40).map(|n| (group(&format!("g{n}")), row(0, 0))).collect();
    let logs: Logs = rows.iter().map(|(channel, _)| (channel.clone(), 3, 0)).collect();
    let expected: Vec<_> =
        rows.iter().map(|(channel, _)| item_of(&channel.id, 3, 3, 0, &[3])).collect();
    let odd = |channel: &ChannelId| channel.id.ends_with(['1', '3', '5', '7', '9']);
    let respond = move |target: &Target, request: &Request| match (target, request) {
        (_, Request::Conversations { .. }) => Reply::Conversations(rows.clone()),
        (Target::Node(NodeId(7), _), Request::CachedSummaries { .. }) => {
            Reply::Failed(Failure::NoLeader)
        }
        (Target::Node(..), Request::CachedSummaries { uid, items }) => {
            let known = |item: &SummaryQuery| odd(&item.channel).then(|| summary(&logs, uid, item));
            Reply::CachedSummaries(items.iter().map(known).collect())
        }
        (Target::RaftGroup(_), Request::Summaries { uid, items }) => {
            Reply::Summaries(items.iter().map(|item| summary(&logs, uid, item)).collect())
        }
        other => unreachable!("{other:?}"),
    };
    // One of three shards is on an offline node, and some Raft groups have no leader.
    let leader = |raft_group: u16| ShardAddr {
        node: NodeId(5 + u64::from(raft_group % 3)),
        shard: ShardId(0),
    };
    let fixture = Fixture::configured(respond, |node, _| {
        node.leaders =
            (0..64).map(|raft_group| (raft_group % 8 != 0).then(|| leader(raft_group))).collect();
    });
    assert_eq!(synced(&fixture, r#"{"uid":"b","msg_count":1}"#), expected);
    let requests = fixture.requests();
    let to_nodes = requests.iter().filter(|(target, _)| matches!(target, Target::Node(..)));
    assert_eq!(to_nodes.count(), 3);
}

#[test]
fn short_reply_is_an_error() {
    let fixture = Fixture::replies([
        Reply::Conversations(vec![(group("g"), row(0, 0))]),
        Reply::Summaries(Vec::new()),
    ]);
    let body = r#"{"uid":"b","msg_count":1}"#;
    assert_eq!(fixture.post("/conversation/sync", body), err("internal error"));
}

proptest! {
    /// For any rows and logs: the newest message comes first, each Raft group gets at most one
    /// request, and exactly the messages above the read position are unread (G10).
    #[test]
    fn unread_is_exact(states in prop::collection::vec((0_u64..9, 0_u64..9, 0_u64..9, 0_u64..9), 0..20)) {
        let uid = "b";
        let rows: Vec<_> = states
            .iter()
            .enumerate()
            .map(|(n, (read, deleted, ..))| (group(&format!("g{n}")), row(*read, *deleted)))
            .collect();
        let logs: Logs = states
            .iter()
            .enumerate()
            .map(|(n, (_, _, last, own))| (group(&format!("g{n}")), *last, (*own).min(*last)))
            .collect();
        let fixture = with_conversations(rows, logs.clone());
        let found = synced(&fixture, &format!(r#"{{"uid":"{uid}","msg_count":100}}"#));
        let mut expected: Vec<_> = states
            .iter()
            .zip(&logs)
            .filter(|((_, deleted, ..), (_, last, _))| last > deleted)
            .map(|((read, deleted, ..), (channel, last, own))| {
                let read = *read.max(own).max(deleted);
                let recents: Vec<u64> = (deleted + 1..=*last).rev().collect();
                item_of(&channel.id, last.saturating_sub(read), *last, read, &recents)
            })
            .collect();
        // Mock message IDs increase with their seqs.
        expected.sort_by_key(|item| Reverse(item.2));
        prop_assert_eq!(found, expected);
        let request_count = fixture.requests().len();
        prop_assert!(request_count <= 65, "one request for the rows, one per Raft group: {}", request_count);
    }

    #[test]
    fn client_seq_parser_never_panics(text in "[|:a0-9x]{0,40}|.*") {
        fuzz_last_seqs(&text);
    }
}

#[test]
fn mock_matches_store_semantics() {
    let found = summary(
        &vec![(group("g"), 5, 4)],
        &"b".into(),
        &SummaryQuery { channel: group("g"), after: 2, count_max: 2, read_to: 0 },
    );
    let seqs: Vec<u64> = found.recents.iter().map(|message| message.seq).collect();
    assert_eq!((seqs, found.own_seq), (vec![5, 4], 4));
    assert_eq!(&*found.recents[1].from, "b");
    assert_eq!(&*message(1, "g", 2).from, "a");
}

#[test]
fn oversized_response_prefers_newest_messages() {
    let fixture = with_conversations(Vec::new(), Vec::new());
    let streams = block_on(MessageRenderer::load(&fixture.api.state, [])).unwrap();
    let view = ConversationView::new(group("g"), row(0, 0), 0);
    let recents: Vec<SharedMessage> = [3, 2, 1].map(|seq| message(seq, "g", 2).into()).to_vec();
    let one = object::size(&recents[0]);
    let found = (Summary { last_seq: 3, own_seq: 0, recents, ..Summary::default() }, None);
    // A channel may be named several times.
    let counts = |size_max| {
        let item = || item("u", &view, &found, &streams);
        let mut items = vec![item(), item(), item()];
        let size = truncate_recents(&mut items, size_max);
        assert!(size <= size_max);
        items.iter().map(|item| item.recents.size() / one).collect::<Vec<usize>>()
    };
    assert_eq!(counts(9 * one), [3, 3, 3]);
    assert_eq!(counts(6 * one), [3, 1, 1]);
    assert_eq!(counts(2 * one), [1, 1, 0]);
}

#[test]
fn conversation_with_truncated_messages_is_listed_and_counted() {
    let rows = vec![(group("large"), row(0, 0)), (group("small"), row(0, 0))];
    let respond = responder(rows, vec![(group("large"), 4, 0), (group("small"), 3, 1)]);
    let fixture = Fixture::with_responder(move |target, request| {
        let mut reply = respond(target, request);
        if let (Request::Summaries { items, .. }, Reply::Summaries(found)) = (request, &mut reply) {
            let whole = items.iter().zip(found).filter(|(query, _)| !query.is_metadata_only());
            for (query, summary) in whole {
                if query.channel == group("small") {
                    summary.recents.clear();
                }
                for message in &mut summary.recents {
                    SharedMessage::make_mut(message).payload = vec![0; RESPONSE_SIZE_MAX].into();
                }
            }
        }
        reply
    });
    let listed = [item_of("large", 4, 4, 0, &[]), item_of("small", 2, 3, 1, &[])];
    assert_eq!(synced(&fixture, r#"{"uid":"b","msg_count":1}"#), listed);
    let (uid, new) = ("b".into(), message(0, "small", 2));
    assert_eq!(block_on(fixture.api.unread_total(&uid, Some(&new))), Some(6));
}

#[test]
fn changed_last_message_is_repeated_only_if_the_client_displays_it() {
    let sync = |row: Conversation, fields: &str| {
        let is_cut_off = std::cell::Cell::new(true);
        let fixture = Fixture::with_responder(move |_, request| match request {
            Request::Conversations { .. } => Reply::Conversations(vec![(group("g"), row)]),
            _ => {
                // The first reply has no room for the message.
                let last = (!is_cut_off.take()).then(|| message(3, "g", 2).to_deleted().into());
                let recents = Vec::from_iter(last);
                let summary =
                    Summary { last_seq: 3, recents, repeats_last: true, ..Summary::default() };
                Reply::Summaries(vec![summary]).pack(Visibility::default())
            }
        });
        synced(&fixture, &format!(r#"{{"uid":"b","msg_count":5,{fields}}}"#))
    };
    let up_to_date = r#""last_msg_seqs":"g:2:3""#;
    assert_eq!(sync(row(3, 0), up_to_date), [item_of("g", 0, 3, 3, &[3])]);
    assert_eq!(sync(row(3, 3), up_to_date), [], "the conversation is deleted");
    assert_eq!(sync(row(3, 0), r#""only_unread":1"#), []);
}

#[test]
fn floor_counts_as_read_in_the_total() {
    let respond = responder(vec![(group("g"), row(1, 0))], vec![(group("g"), 9, 0)]);
    let fixture = Fixture::with_responder(move |target, request| {
        let mut reply = respond(target, request);
        if let Reply::Summaries(summaries) = &mut reply {
            summaries[0].floor = 6;
        }
        reply.pack(Visibility::default())
    });
    assert_eq!(block_on(fixture.api.unread_total(&"b".into(), Some(&message(9, "g", 2)))), Some(3));
    assert!(fixture.last_request().1.contains("last_seq: 9, read_to: 6"));
}

#[test]
fn cleared_conversation_is_listed_last_and_only_for_a_client_that_cached_it() {
    let rows = vec![(group("cleared"), row(1, 0)), (group("live"), row(0, 0))];
    let respond = responder(rows, vec![(group("live"), 1, 0)]);
    let fixture = Fixture::with_responder(move |target, request| {
        let mut reply = respond(target, request);
        if let Reply::Summaries(summaries) = &mut reply {
            for summary in summaries.iter_mut().filter(|summary| summary.last_seq == 0) {
                (summary.last_seq, summary.floor) = (3, 3);
            }
        }
        reply.pack(Visibility::default())
    });
    let sync = |fields: &str| synced(&fixture, &format!(r#"{{"uid":"b","msg_count":5,{fields}}}"#));
    let both = [item_of("live", 1, 1, 0, &[1]), item_of("cleared", 0, 3, 3, &[])];
    assert_eq!(sync(r#""last_msg_seqs":"cleared:2:0""#), both[..1]);
    assert_eq!(sync(r#""last_msg_seqs":"cleared:2:2""#), both);
    assert_eq!(sync(r#""last_msg_seqs":"cleared:2:3","page":2,"page_size":1"#), both[1..]);
}

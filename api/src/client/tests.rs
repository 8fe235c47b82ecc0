//! The client port against a mock cluster. `tests/node/api/client` uses real nodes.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::{cell::RefCell, net::IpAddr, rc::Rc};

use futures::{FutureExt as _, executor::block_on};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use jindou_core::{
    model::{
        change::{Change, Changed, FeedPage, HistoryState, MemberPage, Operation, Page, Query},
        id::ChannelId,
        message::{Message, SharedMessage, setting},
        row::{Conversation, Summary, SummaryQuery},
        search::Searched,
        stream::StreamView,
    },
    protocol::reason_code::Code,
    request::{Denial, Failure, Principal, Proof, ReadAs, Reply, Request, Selection},
};
use proptest::{prelude::*, test_runner::RngSeed};
use serde_json::{Value, json};

use super::{
    authenticate::{DEVICE_FLAG, Presented, UID},
    fuzz::fuzz_client_request,
    gate::Grant,
    routes::{ClientRoute, Rule, TABLE, find},
    *,
};
use crate::{
    HttpRequest, HttpResponse, Pause, Port,
    protocol::query::percent_encoded,
    testing::{Fixture, message, read_log, request},
};

const HISTORY: &str = "/channel/messagesync";
const LAST_SEQ: u64 = 500;

#[derive(Debug)]
struct Words;

impl WordList for Words {
    fn matches(&self, text: &str) -> bool {
        text.contains("darn")
    }
}

/// Every user has the token `secret`, and may read every channel but `closed`.
struct Cluster {
    fixture: Fixture,
    /// All requests but authentications.
    sent: Rc<RefCell<Vec<Request>>>,
}

fn group(id: &str) -> ChannelId {
    ChannelId::new(id, 2)
}

fn page(page: Page) -> Reply {
    Reply::Page(Box::new(Ok(page)))
}

fn no_items<T>() -> FeedPage<T> {
    FeedPage { items: Vec::new(), next: 0, has_more: false }
}

/// The newest message is a stream.
fn log(channel: &ChannelId, range: (u64, u64), count: usize, up: bool) -> Vec<SharedMessage> {
    let mut messages = read_log(channel, LAST_SEQ, range, count, up);
    for newest in messages.iter_mut().filter(|message| message.seq == LAST_SEQ) {
        SharedMessage::make_mut(newest).setting = setting::STREAM;
    }
    messages
}

fn summary(query: &SummaryQuery) -> Summary {
    if &*query.channel.id == "closed" {
        return Summary { is_outsider: true, ..Summary::default() };
    }
    let range = (query.after.saturating_add(1), u64::MAX);
    let mut recents = log(&query.channel, range, query.count_max, false);
    recents.reverse();
    Summary { last_seq: LAST_SEQ, recents, ..Summary::default() }
}

fn serve(request: &Request) -> Reply {
    let row = Conversation { read_to: 10, ..Conversation::default() };
    let rows = |ids: [&str; 2]| Reply::Conversations(ids.map(|id| (group(id), row)).into());
    match request {
        Request::ReadAs(read) if &*read.channel.id == "closed" => Reply::Denied(Denial::Forbidden),
        Request::Change(change) if &*change.channel.id == "closed" => {
            Reply::Denied(Denial::Forbidden)
        }
        Request::Typing { channel, .. } if &*channel.id == "closed" => {
            Reply::Denied(Denial::Forbidden)
        }
        Request::Query(query) if query.channel() == Some(&group("closed")) => {
            Reply::Denied(Denial::Forbidden)
        }
        Request::ReadAs(read) => match read.selection {
            Selection::Range { first, last, count_max, from_start } => {
                Reply::Messages(log(&read.channel, (first, last), count_max, from_start))
            }
            Selection::Find(ref selectors) => {
                let own = Message { from: "ann".into(), ..message(1, &read.channel.id, 2) };
                Reply::Found(vec![Some(own.into()); selectors.len()])
            }
        },
        Request::Summaries { items, .. } => Reply::Summaries(items.iter().map(summary).collect()),
        Request::Streams { streams } => Reply::Streams(vec![StreamView::default(); streams.len()]),
        Request::Conversations { .. } => rows(["closed", "g1"]),
        Request::CommandConversations { .. } => rows(["closed____cmd", "g1____cmd"]),
        Request::ReadPosition { .. } => Reply::LastSeq(row.read_to),
        Request::CommandPositions { .. } => Reply::CommandPositions(Vec::new()),
        Request::Moderate(message) => Reply::Moderated(Ok(message.payload.clone())),
        Request::Change(change) => Reply::Changed(Box::new(Ok(match change.operation {
            Operation::Edit { .. } => Changed::Edited { seq: 1, version: 1, updated_ms: 1 },
            _ => Changed::Done,
        }))),
        Request::Query(query) => page(match &**query {
            Query::Updates(_) => Page::Updates(no_items()),
            Query::Extras(_) => Page::Extras(no_items()),
            Query::Reactions(_) => Page::Reactions(no_items()),
            Query::Pins(_) => Page::Pins(no_items()),
            Query::Receipt { .. } => Page::Receipt { readers: Vec::new(), unread_count: 0 },
            Query::Search(search) => {
                let nothing = || Searched { matches: Vec::new(), next: 0, count: 0, size: 0 };
                Page::Search(search.ranges.iter().map(|_| nothing()).collect())
            }
            Query::Members(_) => Page::Members(Box::new(MemberPage {
                uids: vec!["bob".into()],
                ..MemberPage::default()
            })),
            Query::Written(chats) => Page::Written(vec![true; chats.channels.len()]),
            _ => Page::State(HistoryState::default()),
        }),
        Request::Online { .. } => Reply::Online(Vec::new()),
        Request::LastSeen { uids, .. } => page(Page::LastSeen(vec![None; uids.len()])),
        _ => Reply::Done,
    }
}

fn unwrapped(request: &Request) -> Request {
    match request {
        Request::Authorized(authorized) => authorized.clone().into_request(),
        other => other.clone(),
    }
}

fn credentials(uid: &str, token: &str, flag: &str) -> HeaderMap {
    let values = [format!("Bearer {token}"), uid.to_owned(), flag.to_owned()];
    let values = values.map(|value| HeaderValue::try_from(value).unwrap());
    [AUTHORIZATION, UID, DEVICE_FLAG].into_iter().zip(values).collect()
}

fn as_ann(path: &str, body: &str) -> HttpRequest {
    request("POST", path, body, credentials("ann", "secret", "1"))
}

/// The route's example with other fields, in which the caller claims to be `eve`.
fn body_of(route: &ClientRoute, fields: &Value) -> String {
    let mut body: Value = serde_json::from_str(route.spec.body.as_ref().unwrap().example).unwrap();
    (body["uid"], body["login_uid"], body["device_id"]) = ("eve".into(), "eve".into(), "".into());
    for (name, value) in fields.as_object().unwrap() {
        body[name] = value.clone();
    }
    body.to_string()
}

fn json_of(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// The status and code. Checks what all responses have in common.
fn outcome(response: &HttpResponse) -> String {
    assert_eq!(response.headers["access-control-allow-origin"], "*");
    assert_eq!(response.headers["cache-control"], "no-store");
    let status = response.status.as_u16();
    if status < 300 {
        return status.to_string();
    }
    let body = json_of(response);
    assert!(body["status"] == status && body["msg"].is_string(), "{body}");
    assert_eq!(response.headers.contains_key("retry-after"), matches!(status, 429 | 503), "{body}");
    format!("{status} {}", body["code"].as_str().unwrap())
}

impl Cluster {
    fn new() -> Self {
        Self::with(|_| None)
    }

    /// `replace` may answer a request instead.
    fn with(replace: impl Fn(&Request) -> Option<Reply> + 'static) -> Self {
        let sent = Rc::<RefCell<Vec<Request>>>::default();
        let record = sent.clone();
        let fixture = Fixture::configured(
            move |_, request| {
                let Request::Authenticate(credentials) = request else {
                    record.borrow_mut().push(request.clone());
                    let request = unwrapped(request);
                    return replace(&request).unwrap_or_else(|| serve(&request));
                };
                let valid = Proof::Token { token: "secret".into(), requires_flag_claim: true };
                replace(request).unwrap_or(if credentials.proof == valid {
                    Reply::Authenticated { send_ban: false }
                } else {
                    Reply::Denied(Denial::Unauthenticated)
                })
            },
            |_, settings| {
                let device_flags = Some(vec![1]);
                settings.client = Some(ClientApiSettings { device_flags, ..Default::default() });
                settings.word_list = Some(Arc::new(Words));
            },
        );
        Self { fixture, sent }
    }

    fn serve(&self, request: HttpRequest) -> HttpResponse {
        self.fixture.serve(Port::Client, request)
    }

    fn post(&self, path: &str, fields: &Value) -> HttpResponse {
        self.serve(as_ann(path, &body_of(find(path).unwrap(), fields)))
    }

    fn limits(&self) -> &Arc<ClientLimits> {
        &self.fixture.api.state.settings.client.as_ref().unwrap().limits
    }
}

fn paths() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|route| route.spec.path)
}

fn channel_paths() -> impl Iterator<Item = &'static str> {
    TABLE.iter().filter(|route| route.rule.has_channel()).map(|route| route.spec.path)
}

#[test]
fn request_waits_for_a_turn_of_the_shard() {
    let cluster = Cluster::new();
    assert_eq!(outcome(&cluster.post(HISTORY, &json!({ "limit": 1 }))), "200");
    assert_eq!(cluster.fixture.node.yields.get(), 1);
}

#[test]
fn every_route_requires_credentials() {
    let mut repeated = credentials("ann", "secret", "1");
    repeated.append(UID, HeaderValue::from_static("eve"));
    for headers in [
        HeaderMap::new(),
        credentials("ann", "wrong", "1"),
        credentials("ann", "", "1"),
        credentials("ann", "secret", "0"),
        credentials("ann", "secret", "257"),
        credentials("", "secret", "1"),
        credentials("%ff", "secret", "1"),
        credentials(&"u".repeat(4_097), "secret", "1"),
        repeated,
    ] {
        let cluster = Cluster::new();
        for path in paths() {
            let response = cluster.serve(request("POST", path, "{}", headers.clone()));
            assert_eq!(outcome(&response), "401 unauthenticated", "{path} {headers:?}");
        }
        assert!(cluster.sent.borrow().is_empty());
    }
}

#[test]
fn every_route_acts_for_the_user_and_sends_no_unauthorized_channel_request() {
    for path in paths() {
        let cluster = Cluster::new();
        let fields = json!({"notify": 0, "moderate": 0, "start_message_seq": 0});
        let response = cluster.post(path, &fields);
        assert_eq!(outcome(&response), "200", "{path}: {:?}", response.body);
        let has_epoch = response.headers.contains_key("x-wk-content-epoch");
        assert_eq!(has_epoch, find(path).unwrap().spec.has_content_epoch, "{path}");
        assert!(!String::from_utf8_lossy(&response.body).contains("closed"), "{path}");
        assert!(!cluster.sent.borrow().is_empty(), "{path}");
        for request in cluster.sent.borrow().iter() {
            let text = format!("{request:?}");
            assert!(!text.contains("\"eve\"") && !text.contains("notify: false"), "{path}: {text}");
            let is_allowed = match request {
                Request::Authorized(authorized) => &*authorized.principal.uid == "ann",
                Request::ReadAs(_) | Request::Streams { .. } => text.contains("g1____cmd"),
                Request::Summaries { .. } => text.contains("____cmd"),
                Request::Query(query) => {
                    matches!(**query, Query::Search(_) | Query::Sync(_) | Query::Written(_))
                }
                Request::Online { uids } => *uids == ["bob".into()],
                Request::Conversations { .. }
                | Request::CommandConversations { .. }
                | Request::MarkFetched { .. }
                | Request::AckFetched { .. }
                | Request::ReadTo { .. }
                | Request::DeleteConversation { .. }
                | Request::InvalidateUnread { .. }
                | Request::LastSeen { .. }
                | Request::Moderate(_)
                | Request::ReadPosition { .. }
                | Request::PushCommand { .. } => text.contains("\"ann\""),
                _ => false,
            };
            assert!(is_allowed, "{path}: {text}");
        }
    }
}

#[test]
fn unreadable_channel_is_forbidden_and_changes_nothing() {
    for path in channel_paths() {
        let cluster = Cluster::new();
        let response = cluster.post(path, &json!({"channel_id": "closed"}));
        assert_eq!(outcome(&response), "403 forbidden", "{path}");
        assert_eq!(json_of(&response)["msg"], "permission denied");
        assert!(matches!(cluster.sent.borrow()[..], [Request::Authorized(_)]), "{path}");
    }
}

#[test]
fn invalid_channels_and_bodies_reach_no_leader() {
    for path in channel_paths() {
        let cluster = Cluster::new();
        for (id, channel_type) in
            [("g1____cmd", 2), ("b@c", 1), ("b#", 1), ("b&", 1), (" ", 2), ("g1", 0)]
        {
            let fields = json!({"channel_id": id, "channel_type": channel_type});
            assert_eq!(outcome(&cluster.post(path, &fields)), "400 invalid_request", "{path} {id}");
        }
        assert!(cluster.sent.borrow().is_empty(), "{path}");
    }
    let cluster = Cluster::new();
    for path in paths() {
        assert_eq!(outcome(&cluster.serve(as_ann(path, "{"))), "400 invalid_request", "{path}");
        let response = cluster.post(path, &json!({"dry_run": true}));
        assert_eq!(outcome(&response), "400 invalid_request", "{path}");
        let large = " ".repeat(if path == "/sync" { 4 << 20 } else { BODY_SIZE_MAX } + 1);
        assert_eq!(outcome(&cluster.serve(as_ann(path, &large))), "413 too_large", "{path}");
    }
    assert!(cluster.sent.borrow().is_empty());
}

#[test]
fn failures_are_unavailable_at_every_stage() {
    use Failure::{Busy, DiskFull, NoLeader, Storage, Timeout, Unsupported};
    let stages: [fn(&Request) -> bool; 2] =
        [|_| true, |request| !matches!(request, Request::Authenticate(_))];
    for failure in [Unsupported, NoLeader, Timeout, Busy, Storage, DiskFull] {
        for fails in stages {
            let cluster = Cluster::with(move |it| fails(it).then_some(Reply::Failed(failure)));
            for path in paths() {
                let response = cluster.post(path, &json!({}));
                assert_eq!(outcome(&response), "503 unavailable", "{path} {failure}");
            }
        }
    }
    let cluster = Cluster::new();
    cluster.fixture.api.state.settings.pauses.set(Pause::Clients, true);
    assert_eq!(outcome(&cluster.post(HISTORY, &json!({}))), "503 unavailable");
}

#[test]
fn denials_keep_their_cause() {
    for (denial, expected, reason) in [
        (Denial::WindowExpired, "403 window_expired", Value::Null),
        (Denial::SendRejected(Code::SendBan), "403 send_rejected", json!(25)),
    ] {
        let cluster = Cluster::with(move |request| {
            matches!(request, Request::Change(_)).then_some(Reply::Denied(denial))
        });
        let response = cluster.post("/message/update", &json!({}));
        assert_eq!((&*outcome(&response), &json_of(&response)["reason"]), (expected, &reason));
    }
}

#[test]
fn gate_denies_what_the_rule_does_not_list() {
    let passes = |rule, request: &Request| {
        let principal = Principal {
            uid: "ann".into(),
            send_ban: false,
            edit_window_ms: 1,
            recall_window_ms: 1,
        };
        Grant { principal, rule }.authorize(request.clone())
    };
    let change = |operation| {
        let change = Change { channel: group("g"), actor: "ann".into(), notify: true, operation };
        Request::Change(Box::new(change))
    };
    let read_to = |uid: &str| Request::ReadTo { uid: uid.into(), channel: group("g"), seq: 1 };
    let position = |uid: &str| Request::ReadPosition { uid: uid.into(), channel: group("g") };
    let push = |uid: &str| Request::PushCommand { uid: uid.into(), payload: "{}".into() };
    let read = |id: &str| {
        let selection = Selection::Find(Vec::new());
        Request::ReadAs(Box::new(ReadAs { reader: "ann".into(), channel: group(id), selection }))
    };
    for ClientRoute { rule, .. } in TABLE {
        for (request, allowed) in [
            (change(Operation::Revoke { ids: vec![1] }), Some(Rule::Remove)),
            (change(Operation::Clear { through: 1 }), Some(Rule::Mark)),
            (change(Operation::Pin { id: 1, is_pinned: true }), None),
            (read_to("ann"), Some(Rule::Mark)),
            (read_to("eve"), None),
            (position("ann"), Some(Rule::Mark)),
            (position("eve"), None),
            (push("ann"), Some(Rule::Mark)),
            (push("eve"), None),
            (Request::Disband { channel: group("g") }, None),
        ] {
            assert_eq!(passes(*rule, &request).is_some(), allowed == Some(*rule), "{request:?}");
        }
        assert!(matches!(passes(*rule, &read("g")), Some(Request::Authorized(_))));
        let is_plain = passes(*rule, &read("g____cmd")) == Some(read("g____cmd"));
        assert_eq!(is_plain, *rule == Rule::Commands);
    }
}

#[test]
fn edits_and_reactions_are_moderated() {
    for (verdict, expected) in
        [(Code::NotAllowSend, "403 send_rejected"), (Code::SystemError, "503 unavailable")]
    {
        let cluster = Cluster::with(move |request| {
            matches!(request, Request::Moderate(_)).then(|| Reply::Moderated(Err(verdict.into())))
        });
        assert_eq!(outcome(&cluster.post("/message/update", &json!({"moderate": 0}))), expected);
        assert!(matches!(cluster.sent.borrow().last(), Some(Request::Moderate(_))));
    }
    let cluster = Cluster::new();
    let response = cluster.post("/reactions", &json!({"emoji": "darn"}));
    assert_eq!(json_of(&response)["reason"], 11);
    assert!(cluster.sent.borrow().is_empty());
    let body = body_of(find("/reactions").unwrap(), &json!({"emoji": "darn"}));
    assert_eq!(cluster.fixture.post("/reactions", &body).0, 200, "backends are not moderated");
}

#[test]
fn hooks_never_see_an_edit_of_another_author() {
    let cluster = Cluster::new();
    let body = body_of(find("/message/update").unwrap(), &json!({"login_uid": "ann"}));
    let edit = request("POST", "/message/update", &body, credentials("bob", "secret", "1"));
    assert_eq!(outcome(&cluster.serve(edit)), "403 forbidden");
    assert_eq!(cluster.sent.borrow().len(), 1);
}

#[test]
fn message_deleted_for_oneself_has_no_receipts_and_reaches_no_hook() {
    let cluster = Cluster::with(|request| {
        let found = || Reply::Found(vec![Some(message(1, "g1", 2).to_deleted().into())]);
        matches!(request, Request::ReadAs(_)).then(found)
    });
    for path in ["/message/receipt", "/message/update"] {
        assert_eq!(outcome(&cluster.post(path, &json!({}))), "404 message_not_found");
    }
    let sent = cluster.sent.borrow();
    assert!(sent.iter().all(|request| matches!(unwrapped(request), Request::ReadAs(_))));
}

#[test]
fn pages_are_capped() {
    let cluster = Cluster::new();
    for (start, limit, pull_mode, first) in [(1, 0, 1, 1), (1, 999, 1, 1), (400, 999, 0, 201)] {
        let fields = json!({"start_message_seq": start, "limit": limit, "pull_mode": pull_mode});
        let page = json_of(&cluster.post(HISTORY, &fields));
        assert_eq!(page["messages"].as_array().unwrap().len(), 200, "{fields}");
        assert!(page["more"] == 1 && page["messages"][0]["message_seq"] == first, "{fields}");
    }
    let commands = json_of(&cluster.post("/message/sync", &json!({"limit": 999})));
    assert_eq!(commands.as_array().unwrap().len(), 200);
    let fields = json!({"msg_count": 99, "page_size": 1});
    let list = json_of(&cluster.post("/conversation/sync", &fields));
    assert_eq!(list[0]["channel_id"], "g1", "the unreadable one takes no place on the page");
    assert_eq!(list[0]["recents"].as_array().unwrap().len(), 20);
    for (count, expected) in [(200, "200"), (201, "400 invalid_request")] {
        let response = cluster.post("/messages", &json!({"message_seqs": vec![1; count]}));
        assert_eq!(outcome(&response), expected);
    }
}

#[test]
fn large_page_is_shortened_at_its_far_end() {
    let cluster = Cluster::with(|request| {
        let large = |seq| Message { payload: vec![0; 4 << 20].into(), ..message(seq, "g1", 2) };
        let page = || Reply::Messages(vec![large(1).into(), large(2).into()]);
        matches!(request, Request::ReadAs(_)).then(page)
    });
    for (start, pull_mode) in [(1, 1), (2, 0)] {
        let fields = json!({"start_message_seq": start, "limit": 2, "pull_mode": pull_mode});
        let page = json_of(&cluster.post(HISTORY, &fields));
        assert_eq!(page["messages"].as_array().unwrap().len(), 1);
        assert!(page["more"] == 1 && page["messages"][0]["message_seq"] == start);
    }
}

#[test]
fn person_channel_is_named_by_the_peer() {
    let fields = json!({"channel_id": "a", "channel_type": 1});
    let page = json_of(&Cluster::new().post(HISTORY, &fields));
    assert!(page["messages"][0]["from_uid"] == "a" && page["messages"][0]["channel_id"] == "a");
}

#[test]
fn unread_clear_is_sent_only_when_the_position_moves() {
    for (path, fields, unread) in [
        ("/conversations/clearUnread", json!({"message_seq": 0}), Some(0)),
        ("/conversations/clearUnread", json!({"message_seq": 11}), Some(489)),
        ("/conversations/clearUnread", json!({"message_seq": 10}), None),
        ("/conversations/setUnread", json!({"unread": 2}), Some(2)),
        ("/conversations/delete", json!({"message_seq": 12}), Some(488)),
    ] {
        let cluster = Cluster::new();
        assert_eq!(outcome(&cluster.post(path, &fields)), "200");
        let command = match cluster.sent.borrow().last() {
            Some(Request::PushCommand { payload, .. }) => {
                serde_json::from_slice::<Value>(payload).ok()
            }
            _ => None,
        };
        let expected = unread.map(|unread: u64| {
            let mut param = json!({"channel_id": "g1", "channel_type": 2, "unread": unread});
            if path != "/conversations/delete" {
                param["readed_to_msg_seq"] = (500 - unread).into();
            }
            json!({"type": 99, "cmd": "unreadClear", "param": param})
        });
        assert_eq!(command, expected, "{path} {fields}");
        let reads_all = |request: &Request| matches!(request, Request::Conversations { .. });
        assert!(!cluster.sent.borrow().iter().any(reads_all), "{path} {fields}");
    }
}

#[test]
fn user_has_a_burst_a_rate_and_a_concurrency_limit() {
    let cluster = Cluster::new();
    let head = as_ann(HISTORY, "");
    let authorize =
        || block_on(cluster.fixture.api.authorize(Port::Client, &head)).map_err(Box::new);
    let running: Vec<_> = (0..16).map(|_| authorize().ok().unwrap()).collect();
    assert_eq!(outcome(&authorize().err().unwrap()), "429 rate_limited");
    drop(running);
    assert_eq!((0..200).filter(|_| authorize().is_ok()).count(), 100 - 16);
    let limits = cluster.limits();
    assert!(limits.acquire("bob", 0, 20, 0).is_ok());
    assert_eq!((0..200).filter(|_| limits.acquire("ann", 0, 20, 1_000).is_ok()).count(), 20);
}

#[test]
fn failed_authentications_are_charged_only_to_the_address() {
    let cluster = Cluster::new();
    let guess = || cluster.serve(request("POST", HISTORY, "", credentials("ann", "guess", "1")));
    assert_eq!((0..200).filter(|_| guess().status == 401).count(), 100);
    assert_eq!(outcome(&guess()), "429 rate_limited");
    assert_eq!(cluster.fixture.requests().len(), 100);
    let body = body_of(find(HISTORY).unwrap(), &json!({}));
    let elsewhere = HttpRequest { peer: ([10, 0, 0, 9], 4711).into(), ..as_ann(HISTORY, &body) };
    assert_eq!(outcome(&cluster.serve(elsewhere)), "200");
    assert!(cluster.limits().check_address(IpAddr::from([127, 0, 0, 1]), 10).is_ok());
    let counts = [((HISTORY, 200), 1), ((HISTORY, 401), 100), ((HISTORY, 429), 101)];
    assert_eq!(cluster.limits().counts(), counts.into());
}

#[test]
fn clients_are_shed_while_backends_wait() {
    let cluster = Cluster::new();
    let admission = &cluster.fixture.api.state.admission;
    let sync = || admission.admit_sync(|| 0, 0);
    let running: Vec<_> = std::iter::from_fn(|| sync().now_or_never()).collect();
    assert_eq!(outcome(&cluster.post("/conversation/sync", &json!({}))), "200");
    let mut waiting = sync().boxed_local();
    assert!((&mut waiting).now_or_never().is_none());
    assert_eq!(outcome(&cluster.post(HISTORY, &json!({}))), "503 unavailable");
    drop(running);
    assert_eq!(outcome(&cluster.post(HISTORY, &json!({}))), "200");
}

#[test]
fn only_preflights_and_the_document_are_public() {
    let cluster = Cluster::new();
    let public = |method, path| cluster.serve(request(method, path, "", HeaderMap::new()));
    let preflight = public("OPTIONS", HISTORY);
    assert_eq!(outcome(&preflight), "204");
    assert_eq!(preflight.headers["access-control-max-age"], "7200");
    let document = json_of(&public("GET", "/openapi.json"));
    assert_eq!(document["paths"].as_object().unwrap().len(), TABLE.len() + 1);
    assert_eq!(outcome(&public("GET", HISTORY)), "404 not_found");
    for path in ["/message/send", "/message/pinned", "/user/token", "/messages/", "/%", "/MESSAGES"]
    {
        assert_eq!(outcome(&cluster.serve(as_ann(path, "{}"))), "404 not_found", "{path}");
    }
    assert_eq!(cluster.limits().counts()[&("other", 404)], 7);
    assert!(cluster.fixture.requests().is_empty());
}

fn any_field() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        prop::sample::select(vec![-1, 0, 1, 2, 255, 1 << 32, i64::MAX]).prop_map(Value::from),
        Just(u64::MAX.into()),
        "(closed|eve|[a-c@#&|: 0-9]{0,4})(____cmd)?".prop_map(Value::from),
        prop::collection::vec(any::<u32>(), 0..3).prop_map(Value::from),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(66), ..ProptestConfig::default() })]

    #[test]
    fn any_uid_round_trips_through_its_header(uid in "[^\u{fffd}]{1,12}", flag: u8) {
        let headers = credentials(&percent_encoded(&uid, ""), "a b", &flag.to_string());
        let Presented { uid: parsed, device_flag, token } = Presented::parse(&headers).unwrap();
        prop_assert_eq!((parsed, device_flag, token), (uid, flag, "a b"));
    }

    #[test]
    fn fuzz_target_accepts_any_request(
        head in "(Bearer|bearer|Basic) ?[a-z]{0,3}\n(%[0-9a-f]{0,2}|[a+é]){0,5}\n[-+]?[0-9]{0,3}\n",
        (id, channel_type) in (any_field(), any_field()),
        tail in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let body = json!({"channel_id": id, "channel_type": channel_type});
        fuzz_client_request(&[format!("{head}{body}").as_bytes(), &tail].concat());
        fuzz_client_request(&tail);
    }

    #[test]
    fn changed_field_succeeds_or_gets_a_client_error(
        (route, field) in any::<(prop::sample::Index, prop::sample::Index)>(),
        value in any_field(),
    ) {
        let spec = route.get(TABLE).spec;
        let schema = (spec.body.as_ref().unwrap().kind.schema)();
        let names: Vec<&String> = schema["properties"].as_object().unwrap().keys().collect();
        let fields = Value::Object([((*field.get(&names)).clone(), value)].into_iter().collect());
        let outcome = outcome(&Cluster::new().post(spec.path, &fields));
        let expected = ["200", "400 invalid_request", "403 forbidden", "409 content_epoch_conflict"];
        prop_assert!(expected.contains(&&*outcome), "{} {}: {}", spec.path, fields, outcome);
    }
}

//! Every route handles its documented example.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use http::{
    HeaderMap, HeaderValue,
    header::{AUTHORIZATION, ORIGIN},
};
use jindou_core::{
    entry::CLUSTER_ID_KEY,
    model::{
        change::{Changed, Due, FeedPage, MemberPage, Operation, Page, Query},
        connection::Seen,
        erasure::{ErasureReply, ErasureRequest},
        import::Import,
        room::{RoomReply, RoomRequest, RoomSettings, RoomStatus},
        row::{MessageSelector, Summary},
        scan::{Scan, ScanPage, ScanQuery, ScanRows},
        stream::EventAck,
    },
    protocol::reason_code::Code,
    request::{Reply, Request},
};
use serde_json::Value;

use super::super::all_routes;
use crate::{
    auth::testing::{admin, admin_token},
    cluster::{LogPage, ReplicaRole, tests as cluster},
    route_spec::{Ports, Verb},
    testing::{Fixture, message, read_log, status_and_body},
};

/// Routes that always fail with this fixture, and their errors.
const REJECTED: &[(&str, &str)] = &[
    ("/plugins/{plugin}/", "plugin not found"),
    ("/plugins/{plugin}/{*path}", "plugin not found"),
    ("/plugin/uninstall", "plugin not found"),
    ("/plugin/restart", "plugin not found"),
    ("/plugin/install", "plugin.uploadOn"),
    ("/pluginconfig/{plugin}", "plugin not found"),
    ("/pluginlogs/{plugin}", "plugin not found"),
    ("/cluster/channels/{id}/{type}/migrate", "slot"),
    ("/cluster/channels/{id}/{type}/config", "not found"),
    ("/cluster/channels/{id}/{type}/replicas", "not found"),
    ("/backup/read", "unknown backup session"),
];

/// An empty page of the scanned row type.
fn scanned(scan: &Scan) -> Reply {
    let rows = match &scan.query {
        ScanQuery::List { .. } => ScanRows::List(Vec::new()),
        ScanQuery::Channels { .. } | ScanQuery::ChannelsOf { .. } => ScanRows::Channels(Vec::new()),
        ScanQuery::Users { .. } | ScanQuery::User { .. } => ScanRows::Users(Vec::new()),
        ScanQuery::Devices { .. } | ScanQuery::DevicesOf { .. } => ScanRows::Devices(Vec::new()),
        ScanQuery::ChannelMessages { .. } | ScanQuery::Messages { .. } => {
            ScanRows::Messages(Vec::new())
        }
        _ => ScanRows::Conversations { skipped: 0, list: Vec::new() },
    };
    Reply::Scanned(Box::new(ScanPage { rows, next: None }))
}

fn changed(operation: &Operation) -> Changed {
    match operation {
        Operation::Edit { .. } => Changed::Edited { seq: 1, version: 1, updated_ms: 1 },
        Operation::Trim { .. } => Changed::Trimmed { floor: 1, has_advanced: true },
        _ => Changed::Done,
    }
}

/// An empty result of the query.
fn page(query: &Query) -> Page {
    fn end<T>() -> FeedPage<T> {
        FeedPage { items: Vec::new(), next: 0, has_more: false }
    }
    match query {
        Query::Updates(_) => Page::Updates(end()),
        Query::Extras(_) => Page::Extras(end()),
        Query::Reactions(_) => Page::Reactions(end()),
        Query::Pins(_) => Page::Pins(end()),
        Query::Receipt { .. } => Page::Receipt { readers: Vec::new(), unread_count: 0 },
        Query::Due { .. } => Page::Due { channels: Vec::new(), next: None },
        Query::Preview { channel, .. } => {
            Page::Preview(Due { channel: channel.clone(), floor: 0, through: 0 })
        }
        Query::Recipients(_) => Page::Recipients(Vec::new()),
        Query::Members(_) => {
            Page::Members(Box::new(MemberPage { uids: vec!["u1".into()], ..MemberPage::default() }))
        }
        Query::Written(_) => Page::Written(vec![true]),
        _ => Page::State(Default::default()),
    }
}

/// Mocks a shard with one message in each channel.
fn reply(request: &Request) -> Reply {
    match request {
        Request::Send(_) => Reply::Sent { message_id: 1, seq: 1, code: Code::Success },
        Request::LastSeq { .. } => Reply::LastSeq(1),
        Request::Import(item) if matches!(**item, Import::Messages { .. }) => Reply::LastSeq(1),
        Request::Messages { channel, first, last, count_max, from_start } => {
            Reply::Messages(read_log(channel, 1, (*first, *last), *count_max, *from_start))
        }
        Request::Summaries { items, .. } => {
            Reply::Summaries(items.iter().map(|_| Summary::default()).collect())
        }
        Request::CachedSummaries { items, .. } => Reply::CachedSummaries(vec![None; items.len()]),
        Request::ReadList { .. } | Request::ReadRecipients { .. } => {
            Reply::List(vec![("u1".into(), 1)])
        }
        Request::DeviceDigests { .. } => Reply::DeviceDigests(Vec::new()),
        Request::ReadInfo { .. } => Reply::Info(None),
        Request::Online { .. } => Reply::Online(Vec::new()),
        Request::Conversations { .. } | Request::CommandConversations { .. } => {
            Reply::Conversations(Vec::new())
        }
        Request::CommandPositions { .. } => Reply::CommandPositions(Vec::new()),
        Request::TrySend { .. } => Reply::Sent { message_id: 1, seq: 0, code: Code::Success },
        Request::Rejections(_) => Reply::Rejections(Box::default()),
        Request::Busiest => Reply::Busiest(Vec::new()),
        Request::Connections => Reply::Connections(Vec::new()),
        Request::Metrics => Reply::Metrics(Box::default()),
        Request::ReadClusterKeys { prefix } if prefix == CLUSTER_ID_KEY => {
            Reply::ClusterKeys(vec![(prefix.clone(), vec![7; 8].into())])
        }
        // All logins are revoked, and one tester is registered.
        Request::ReadClusterKeys { prefix } => {
            let ended = (format!("{prefix}all"), format!("all {}", i64::MAX).into());
            let tester = ("tester/t1".to_owned(), r#"{"addr":"http://10.0.0.9:9466"}"#.into());
            let is_wanted = |(key, _): &(String, _)| key.starts_with(prefix);
            let known = [ended].into_iter().filter(|(key, _)| key.starts_with("logout/"));
            Reply::ClusterKeys(known.chain([tester].into_iter().filter(is_wanted)).collect())
        }
        Request::Find { channel, selectors } => {
            let found = |_: &MessageSelector| Some(message(1, &channel.id, channel.kind).into());
            Reply::Found(selectors.iter().map(found).collect())
        }
        Request::StreamEvent(_) => {
            let place = EventAck { seq: 1, status: "open".into(), from: "u1".into() };
            Reply::Event(Box::new(place))
        }
        Request::ClaimStream(_) | Request::ReadClaim { .. } => Reply::StreamClaim(Box::default()),
        Request::Streams { streams } => {
            Reply::Streams(streams.iter().map(|_| Default::default()).collect())
        }
        Request::Erasure(request) => Reply::Erasure(Box::new(match **request {
            ErasureRequest::LedGroups => ErasureReply::LedGroups(Vec::new()),
            ErasureRequest::Status(_) => ErasureReply::Status(None),
            ErasureRequest::List(_) => {
                ErasureReply::List { running_count: 0, done_count: 0, erasures: Vec::new() }
            }
            _ => return Reply::Done,
        })),
        Request::Room(request) => Reply::Room(Box::new(match **request {
            RoomRequest::Change(_) => return Reply::Done,
            RoomRequest::List(_) => RoomReply::List(Vec::new()),
            RoomRequest::Read(_) => RoomReply::Status(RoomStatus {
                settings: RoomSettings::default(),
                has_secret: false,
                is_closed: false,
                viewers: 0,
                bars: 0,
            }),
        })),
        Request::Authorized(authorized) => reply(&authorized.clone().into_request()),
        Request::Scan(scan) => scanned(scan),
        Request::Change(change) => Reply::Changed(Box::new(Ok(changed(&change.operation)))),
        Request::Query(query) => Reply::Page(Box::new(Ok(page(query)))),
        Request::LastSeen { .. } => {
            Reply::Page(Box::new(Ok(Page::LastSeen(vec![Some(Seen::At(1_000))]))))
        }
        _ => Reply::Done,
    }
}

/// A cluster of three, with an administrator.
fn fixture() -> Fixture {
    Fixture::configured(
        |_, request| reply(request),
        |node, settings| {
            let mut view = cluster::three_nodes();
            view.slot_count = 64;
            view.raft_groups =
                (0..64).map(|n| cluster::raft_group_view(n, 1001, &[1001, 1002, 1003])).collect();
            node.cluster = Ok(view);
            node.replicas = Ok([1001, 1002, 1003]
                .map(|node| cluster::replica(node, ReplicaRole::Follower))
                .to_vec());
            node.logs = |_| Ok(LogPage { entries: Vec::new(), applied: 1, last: 1 });
            settings.login.users.push(admin());
            settings.stress_on = true;
            settings.testers = vec!["http://10.0.0.9:9466".to_owned()];
            node.testers = vec![
                ("/exchange", Ok(r#"{"id":"t1"}"#.to_owned())),
                ("/start", Ok(String::new())),
                ("/stop", Ok(String::new())),
                ("/report", Ok("{}".to_owned())),
            ];
            settings.profiling_on = true;
        },
    )
}

#[test]
fn every_route_handles_its_example() {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, HeaderValue::try_from(admin_token()).unwrap());
    let mut errors = Vec::new();
    for row in all_routes() {
        let url = row.target();
        let method = if row.verb == Verb::Post { "POST" } else { "GET" };
        let body = row.body.as_ref().map_or("", |body| body.example);
        for port in [Ports::Api, Ports::Manager].into_iter().filter(|port| row.is_on(*port)) {
            let (fixture, headers) = (fixture(), headers.clone());
            let response = if port == Ports::Api {
                fixture.call_with(method, &url, body, headers)
            } else {
                fixture.call_manager_with(method, &url, body, headers)
            };
            let rejected = REJECTED.iter().find(|(path, _)| *path == row.path);
            let is_expected = match (row.is_served(), rejected) {
                (false, _) => response.status == 501,
                // No login may create a link.
                _ if row.path == "/manager/link" => response.status == 403,
                (_, Some((_, reason))) => {
                    response.status == 400 && status_and_body(&response).1.contains(reason)
                }
                (_, None) => response.status == 200 || response.status == 301,
            };
            if !is_expected {
                errors.push(format!("{method} {url} {body} on {port:?}: {response:?}"));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn dry_runs_change_nothing() {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, HeaderValue::try_from(admin_token()).unwrap());
    for row in all_routes().filter(|row| row.action.is_some_and(|action| action.has_dry_run)) {
        let (url, fixture) = (format!("/manager/plan{}", row.target()), fixture());
        let body = row.body.as_ref().map_or("", |body| body.example);
        let response = fixture.call_manager_with("POST", &url, body, headers.clone());
        let (status, text) = status_and_body(&response);
        assert_eq!(status, 200, "{url}: {text}");
        let plan: Value = serde_json::from_str(&text).unwrap();
        let is_rejected = REJECTED.iter().any(|(path, _)| *path == row.path);
        assert_eq!(plan["possible"], !is_rejected, "{url}: {text}");
        assert_eq!(plan["plan"].as_array().unwrap().is_empty(), is_rejected, "{url}: {text}");
        assert_eq!(plan["right"], row.access.resource(), "{url}");
        assert!(fixture.node.changes.borrow().is_empty(), "{url}");
        let requests = fixture.requests();
        assert!(
            requests.iter().all(|(_, requests)| requests.starts_with("Read")),
            "{url}: {requests:?}"
        );
    }
}

/// The web UI does not compile without a Chinese translation for each label, so this covers both
/// languages.
#[test]
fn audit_page_labels_every_action() {
    let page = include_str!("../../../../web/src/manager/ui/audit.tsx");
    for action in all_routes().filter_map(|row| row.action) {
        assert!(page.contains(&format!("    {}: t('", action.name)), "{}", action.name);
    }
}

#[test]
fn content_routes_expose_the_epoch() {
    let mut paths = Vec::new();
    for row in all_routes().filter(|row| row.verb == Verb::Post && row.ports == Ports::Api) {
        let fixture = fixture();
        fixture.node.content_epoch.set(7);
        let body = row.body.as_ref().map_or("", |body| body.example);
        let body = body.replace(r#"epoch":"0""#, r#"epoch":"7""#);
        let origin = HeaderMap::from_iter([(ORIGIN, HeaderValue::from_static("http://localhost"))]);
        let headers = fixture.call_with("POST", &row.target(), &body, origin).headers;
        if let Some(epoch) = headers.get("x-wk-content-epoch") {
            assert_eq!(epoch, "7");
            assert_eq!(headers["access-control-expose-headers"], "X-Cause, X-WK-Content-Epoch");
            paths.push(row.path);
        }
    }
    assert_eq!(
        paths.join(" "),
        "/messages /channel/messagesync /message/update /channel/messageupdates /sync /conversation/sync"
    );
}

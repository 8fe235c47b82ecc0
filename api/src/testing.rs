//! A mock node, and helpers for calling the API in tests.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::type_complexity,
    reason = "tests"
)]

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use bytes::Bytes;
use futures::{FutureExt as _, executor::block_on, future::LocalBoxFuture};
use http::{HeaderMap, Method, header::AUTHORIZATION};
use jindou_core::{
    effect::Now,
    model::{
        id::{ChannelId, NodeId, RaftGroupId, ShardAddr, SlotLayout},
        message::{Message, SharedMessage},
        scan::{ScanPage, ScanRows},
    },
    request::{Reply, Request, Target},
};

use crate::{
    Api, ApiSettings, ClusterChange, ClusterStats, ClusterView, Health, HttpRequest, HttpResponse,
    IoStats, LogPage, LogQuery, Node, OperatorCredential, Port, ProcessStats, PrometheusQuery,
    Recovery, RecoveryOptions, ReplicaView, Secret, Series, Verification, Warning,
    auth::testing::{admin, admin_token, operator},
    docs::testing::assert_documented,
    test_log,
};

/// Replies from a function or a queue, and records requests.
pub(crate) struct MockNode {
    pub(crate) shards: u16,
    /// Leaders by Raft group; groups past the end are unknown.
    pub(crate) leaders: Vec<Option<ShardAddr>>,
    pub(crate) health: Health,
    pub(crate) process: ProcessStats,
    pub(crate) now_ms: i64,
    /// Whether the script also receives the requests for the audit log.
    pub(crate) scripts_audit_log: bool,
    pub(crate) cluster_stats: Result<ClusterStats, String>,
    pub(crate) cluster: Result<ClusterView, String>,
    /// The replicas returned for every Raft group.
    pub(crate) replicas: Result<Vec<ReplicaView>, String>,
    /// The result of every cluster change.
    pub(crate) change: Result<(), String>,
    /// The requested cluster changes.
    pub(crate) changes: RefCell<Vec<ClusterChange>>,
    pub(crate) verification: Option<Verification>,
    /// Serves Raft log queries for all nodes.
    pub(crate) logs: fn(LogQuery) -> Result<LogPage, String>,
    pub(crate) login_key: Result<Secret, String>,
    /// The cluster-generated manager token.
    pub(crate) manager_token: Option<Secret>,
    /// Logout records by key.
    pub(crate) logouts: Rc<RefCell<BTreeMap<String, Bytes>>>,
    pub(crate) content_epoch: Cell<u64>,
    /// The peers' responses to every query.
    pub(crate) peer_responses: Vec<(NodeId, Result<String, String>)>,
    pub(crate) mono_ms: u64,
    /// The JSON response from Prometheus.
    pub(crate) prometheus_response: Result<String, String>,
    /// Tester responses by path suffix.
    pub(crate) testers: Vec<(&'static str, Result<String, String>)>,
    pub(crate) tester_requests: RefCell<Vec<(String, Option<String>)>>,
    pub(crate) prometheus_queries: RefCell<Vec<PrometheusQuery>>,
    pub(crate) failures: Vec<Warning>,
    /// The ID of an installed plugin, which responds with the requested path.
    pub(crate) plugin: Option<&'static str>,
    random: Cell<u128>,
    /// The number of times handlers yielded.
    pub(crate) yields: Cell<usize>,
    audit_log: MockAuditLog,
    script: Script,
    requests: RefCell<Vec<(Target, String)>>,
}

/// A built-in audit log, so that tests need not script it.
#[derive(Default)]
struct MockAuditLog(RefCell<Vec<(String, Bytes)>>);

impl MockAuditLog {
    fn reply(&self, request: &Request) -> Option<Reply> {
        if let Request::AppendClusterKey { list, value, .. } = request {
            let number = u64::try_from(self.list(list).len()).unwrap() + 1;
            let value = [number.to_le_bytes().as_slice(), value].concat().into();
            self.0.borrow_mut().push((format!("{list}{number}"), value));
            return Some(Reply::Done);
        }
        let Request::ReadClusterKeys { prefix } = request else { return None };
        prefix.starts_with("audit").then(|| Reply::ClusterKeys(self.list(prefix)))
    }

    fn list(&self, prefix: &str) -> Vec<(String, Bytes)> {
        self.0.borrow().iter().filter(|(key, _)| key.starts_with(prefix)).cloned().collect()
    }
}

enum Script {
    Queue(RefCell<VecDeque<Reply>>),
    Function(Box<dyn Fn(&Target, &Request) -> Reply>),
}

impl Node for Rc<MockNode> {
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        if request == Request::Leaders {
            return async { Reply::Leaders(self.leaders.clone()) }.boxed_local();
        }
        if !self.scripts_audit_log
            && let Some(reply) = self.audit_log.reply(&request)
        {
            return async { reply }.boxed_local();
        }
        let reply = match &self.script {
            Script::Queue(queue) => queue.borrow_mut().pop_front(),
            Script::Function(response) => Some(response(&to, &request)),
        };
        let Some(reply) = reply else { panic!("unexpected request to {to:?}: {request:?}") };
        self.requests.borrow_mut().push((to, format!("{request:?}")));
        async move { reply }.boxed_local()
    }

    fn request_until(&self, _: u64, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        self.request(to, request)
    }

    fn yield_now(&self) -> LocalBoxFuture<'_, ()> {
        self.yields.set(self.yields.get() + 1);
        async {}.boxed_local()
    }

    fn layout(&self) -> SlotLayout {
        SlotLayout::one_to_one(64)
    }

    fn shards(&self) -> u16 {
        self.shards
    }

    fn now(&self) -> Now {
        Now { unix_ms: self.now_ms, mono_ms: self.mono_ms, mono_us: 0 }
    }

    fn random(&self) -> u128 {
        self.random.replace(self.random.get() + 1)
    }

    fn health(&self) -> Health {
        self.health.clone()
    }

    fn process(&self) -> ProcessStats {
        self.process
    }

    fn io(&self) -> Vec<IoStats> {
        let io = |n| IoStats { sends: 10 + n, link_bytes_in: 100 + n, ..IoStats::default() };
        (0..u64::from(self.shards)).map(io).collect()
    }

    fn cluster_stats(&self) -> LocalBoxFuture<'_, Result<ClusterStats, String>> {
        async { self.cluster_stats.clone() }.boxed_local()
    }

    fn cluster(&self) -> LocalBoxFuture<'_, Result<ClusterView, String>> {
        async { self.cluster.clone() }.boxed_local()
    }

    fn replicas(&self, _: RaftGroupId) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>> {
        async { self.replicas.clone() }.boxed_local()
    }

    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>> {
        self.changes.borrow_mut().push(change);
        async { self.change.clone() }.boxed_local()
    }

    fn recover(&self, _: RecoveryOptions) -> LocalBoxFuture<'_, Result<Recovery, String>> {
        let recovery = Recovery {
            survivors: vec![NodeId(1001)],
            sources: vec![(RaftGroupId(9), NodeId(1001))],
            retained: vec![RaftGroupId(1)],
            lost: vec![RaftGroupId(9)],
            ..Recovery::default()
        };
        async { Ok(recovery) }.boxed_local()
    }

    fn verify(&self, _: RaftGroupId) -> LocalBoxFuture<'_, Result<Option<Verification>, String>> {
        async { Ok(self.verification.clone()) }.boxed_local()
    }

    fn read_for_backup(&self, request: String) -> LocalBoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async { Ok(request.into()) })
    }

    fn logs(&self, query: LogQuery) -> LocalBoxFuture<'_, Result<LogPage, String>> {
        async move { (self.logs)(query) }.boxed_local()
    }

    fn login_key(&self) -> LocalBoxFuture<'_, Result<Secret, String>> {
        async { self.login_key.clone() }.boxed_local()
    }

    fn manager_token(&self) -> Option<Secret> {
        self.manager_token.clone()
    }

    fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        let all = self.logouts.borrow();
        all.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(_, v)| v.clone()).collect()
    }

    fn content_epoch(&self) -> u64 {
        self.content_epoch.get()
    }

    fn query_prometheus(
        &self,
        query: PrometheusQuery,
    ) -> LocalBoxFuture<'_, Result<Vec<Series>, String>> {
        let response =
            self.prometheus_response.clone().and_then(|json| query.read(json.as_bytes()));
        self.prometheus_queries.borrow_mut().push(query);
        async { response }.boxed_local()
    }

    fn request_tester(
        &self,
        url: String,
        body: Option<String>,
    ) -> LocalBoxFuture<'_, Result<String, String>> {
        let response = self.testers.iter().find(|(path, _)| url.ends_with(path));
        let response =
            response.map_or_else(|| Err("no such path".to_owned()), |(_, it)| it.clone());
        self.tester_requests.borrow_mut().push((url, body));
        async { response }.boxed_local()
    }

    fn call_plugin(
        &self,
        no: String,
        req: crate::PluginHttpRequest,
    ) -> LocalBoxFuture<'_, crate::PluginHttpResult> {
        let response = (http::StatusCode::ACCEPTED, Vec::new(), req.path.into());
        let response = (self.plugin == Some(no.as_str())).then_some(response);
        async { response.ok_or(crate::PluginHttpError::Unknown) }.boxed_local()
    }

    fn recent_warnings(&self) -> Vec<Warning> {
        self.failures.clone()
    }

    fn query_peers(
        &self,
        only: Option<NodeId>,
        _: String,
    ) -> LocalBoxFuture<'_, Vec<(NodeId, Result<String, String>)>> {
        let wanted = move |(node, _): &&(NodeId, _)| only.is_none_or(|only| only == *node);
        async move { self.peer_responses.iter().filter(wanted).cloned().collect() }.boxed_local()
    }
}

/// Every change succeeds, and every stored list is empty.
pub(crate) fn succeed(_: &Target, request: &Request) -> Reply {
    let empty = ScanPage { rows: ScanRows::List(Vec::new()), next: None };
    if matches!(request, Request::Scan(_)) {
        Reply::Scanned(Box::new(empty))
    } else if matches!(request, Request::ReadInfo { .. }) {
        Reply::Info(None)
    } else {
        Reply::Done
    }
}

/// An API backed by a mock node.
pub(crate) struct Fixture {
    pub(crate) node: Rc<MockNode>,
    pub(crate) api: Api,
}

impl Fixture {
    /// Replies come in this order.
    pub(crate) fn replies(replies: impl IntoIterator<Item = Reply>) -> Self {
        let queue = RefCell::new(replies.into_iter().collect());
        Self::with(Script::Queue(queue), |_, _| ())
    }

    /// Every change succeeds.
    pub(crate) fn succeeding() -> Self {
        Self::with_responder(succeed)
    }

    /// Any shard request panics.
    pub(crate) fn no_requests() -> Self {
        Self::replies([])
    }

    /// Replies are computed.
    pub(crate) fn with_responder(response: impl Fn(&Target, &Request) -> Reply + 'static) -> Self {
        Self::with(Script::Function(Box::new(response)), |_, _| ())
    }

    /// Like [`Self::with_responder`], with a customized node or settings.
    pub(crate) fn configured(
        response: impl Fn(&Target, &Request) -> Reply + 'static,
        configure: impl FnOnce(&mut MockNode, &mut ApiSettings),
    ) -> Self {
        Self::with(Script::Function(Box::new(response)), configure)
    }

    fn with(script: Script, configure: impl FnOnce(&mut MockNode, &mut ApiSettings)) -> Self {
        let mut node = MockNode {
            shards: 2,
            leaders: Vec::new(),
            health: Health::default(),
            process: ProcessStats::default(),
            now_ms: 1_735_689_600_000,
            cluster_stats: Ok(ClusterStats::default()),
            scripts_audit_log: false,
            cluster: Err("no cluster".to_owned()),
            replicas: Ok(Vec::new()),
            change: Ok(()),
            changes: RefCell::default(),
            verification: Some(Verification::default()),
            logs: |_| Err("no log".to_owned()),
            login_key: Ok(Secret::new("drawn")),
            manager_token: None,
            logouts: Rc::default(),
            content_epoch: Cell::default(),
            peer_responses: Vec::new(),
            mono_ms: 0,
            prometheus_response: Err("unexpected Prometheus query".to_owned()),
            testers: Vec::new(),
            tester_requests: RefCell::default(),
            prometheus_queries: RefCell::default(),
            failures: Vec::new(),
            plugin: None,
            random: Cell::new(0xabc),
            yields: Cell::default(),
            audit_log: MockAuditLog::default(),
            script,
            requests: RefCell::default(),
        };
        let mut settings = ApiSettings::default();
        settings.login.users.push(admin());
        settings.operator = Some(operator());
        configure(&mut node, &mut settings);
        let node = Rc::new(node);
        test_log::start();
        Self { api: Api::new(node.clone(), settings), node }
    }

    /// Calls a port, and validates the response against the OpenAPI document.
    pub(crate) fn serve(&self, port: Port, request: HttpRequest) -> HttpResponse {
        let (method, path) = (request.method.clone(), request.path.clone());
        let response = block_on(self.api.serve(port, request));
        assert_documented(port, (method.as_str(), &path), &response);
        response
    }

    /// Calls the API port as a local operator.
    pub(crate) fn call(&self, method: &str, target: &str, body: &str) -> HttpResponse {
        self.call_with(method, target, body, HeaderMap::new())
    }

    /// As [`Self::call`], with headers.
    pub(crate) fn call_with(
        &self,
        method: &str,
        target: &str,
        body: &str,
        mut headers: HeaderMap,
    ) -> HttpResponse {
        headers.insert(OperatorCredential::HEADER, operator().value().parse().unwrap());
        self.serve(Port::Api, request(method, target, body, headers))
    }

    /// As [`Self::call`], from another machine and without the credential.
    pub(crate) fn call_from_remote(&self, method: &str, target: &str, body: &str) -> HttpResponse {
        let mut request = request(method, target, body, HeaderMap::new());
        request.peer = ([10, 0, 0, 9], 4711).into();
        self.serve(Port::Api, request)
    }

    /// Calls the manager port.
    pub(crate) fn call_manager(&self, method: &str, target: &str) -> HttpResponse {
        self.call_manager_with(method, target, "", HeaderMap::new())
    }

    /// As [`Self::call_manager`], with a body and headers.
    pub(crate) fn call_manager_with(
        &self,
        method: &str,
        target: &str,
        body: &str,
        headers: HeaderMap,
    ) -> HttpResponse {
        self.serve(Port::Manager, request(method, target, body, headers))
    }

    /// Calls another port.
    pub(crate) fn call_at(
        &self,
        port: Port,
        method: &str,
        target: &str,
        headers: HeaderMap,
    ) -> HttpResponse {
        self.serve(port, request(method, target, "", headers))
    }

    /// The status and body of a GET.
    pub(crate) fn get(&self, target: &str) -> (u16, String) {
        status_and_body(&self.call("GET", target, ""))
    }

    /// The status and body of an administrator's GET on the manager port.
    pub(crate) fn get_manager(&self, target: &str) -> (u16, String) {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, admin_token().parse().unwrap());
        status_and_body(&self.call_manager_with("GET", target, "", headers))
    }

    /// The status and body of a POST.
    pub(crate) fn post(&self, target: &str, body: &str) -> (u16, String) {
        status_and_body(&self.call("POST", target, body))
    }

    /// The last shard request, in debug format.
    pub(crate) fn last_request(&self) -> (Target, String) {
        self.node.requests.borrow().last().unwrap().clone()
    }

    /// All shard requests so far, in debug format.
    pub(crate) fn requests(&self) -> Vec<(Target, String)> {
        self.node.requests.borrow().clone()
    }
}

pub(crate) fn request(method: &str, target: &str, body: &str, headers: HeaderMap) -> HttpRequest {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    HttpRequest {
        method: Method::from_bytes(method.as_bytes()).unwrap(),
        path: path.to_owned(),
        query: query.to_owned(),
        headers,
        body: body.to_owned().into(),
        peer: ([127, 0, 0, 1], 4711).into(),
    }
}

pub(crate) fn status_and_body(response: &HttpResponse) -> (u16, String) {
    let body = String::from_utf8(response.body.to_vec()).unwrap();
    (response.status.as_u16(), body)
}

/// The expected error response.
pub(crate) fn err(text: &str) -> (u16, String) {
    (400, format!(r#"{{"msg":"{text}","status":400}}"#))
}

/// The expected success response.
pub(crate) fn success() -> (u16, String) {
    (200, r#"{"status":200}"#.to_owned())
}

/// A message of `a` with this seq.
pub(crate) fn message(seq: u64, channel: &str, kind: u8) -> Message {
    Message {
        id: 1_000_000 + i64::try_from(seq).unwrap(),
        seq,
        timestamp: 1_735_689_600,
        payload: format!("m{seq}").into(),
        ..Message::new(ChannelId::new(channel, kind), "a", format!("n{seq}"))
    }
}

/// The result of [`Request::Messages`] for a channel with seqs `1..=log_last`.
pub(crate) fn read_log(
    channel: &ChannelId,
    log_last: u64,
    (first, last): (u64, u64),
    count_max: usize,
    from_start: bool,
) -> Vec<SharedMessage> {
    let all: Vec<SharedMessage> = (first.max(1)..=last.min(log_last))
        .map(|seq| SharedMessage::new(message(seq, &channel.id, channel.kind)))
        .collect();
    let cut = all.len().saturating_sub(count_max);
    if from_start { all[..all.len() - cut].to_vec() } else { all[cut..].to_vec() }
}

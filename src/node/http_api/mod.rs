//! Serves the HTTP API on a shard, adapting the net crate's requests to the api crate.

pub(crate) mod client_port;
mod demo_port;
pub(crate) mod large_requests;
pub(crate) mod load_testers;
pub(crate) mod operator_file;
pub(crate) mod prometheus;
mod unsent_responses;

use std::{
    cell::RefCell,
    rc::Rc,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::TryFutureExt as _;
use http::StatusCode;
use jindou_api::{
    Api, ClusterChange, ClusterStats, ClusterView, Health, Histogram, InstallStep, IoStats,
    LogPage, LogQuery, Node, PluginHttpRequest, PluginHttpResult, PluginReply, PluginRequest,
    ProcessStats, PrometheusQuery, Recovery, RecoveryOptions, ReplicaView, Secret, Series,
    Verification, Warning,
};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId, SlotLayout},
    request::{Failure, Reply, Request, Target},
};
use jindou_net::{Counters, Handle, HttpRequest, HttpResponse, HttpService, LocalBoxFuture};
use jindou_storage::Storage;

use super::{
    RunningShards,
    cluster::ClusterAdmin,
    health::NodeHealth,
    http_api::{
        large_requests::{LARGE_SIZE, LargeRequests},
        load_testers::LoadTesters,
        prometheus::Prometheus,
    },
    process_metrics, random,
};
use crate::backup::node::ShardServer;

/// The API's interface to the shard that accepted the connection.
pub(super) struct ShardNode {
    pub(super) handle: Handle,
    pub(super) admin: ClusterAdmin,
    pub(super) backups: ShardServer,
    pub(super) shared: NodeShared,
    /// Generates a `client_msg_no` when the backend omits it; seeded by the OS.
    pub(super) random: RefCell<random::Random>,
}

/// Node state that any thread may read.
#[derive(Clone)]
pub(super) struct NodeShared {
    pub(super) layout: SlotLayout,
    pub(super) shard_count: u16,
    pub(super) health: Arc<NodeHealth>,
    pub(super) running: Arc<OnceLock<RunningShards>>,
    pub(super) storage: Arc<Storage>,
    pub(super) prometheus: Prometheus,
    pub(super) testers: LoadTesters,
    pub(super) plugins: jindou_plugins::PluginService,
}

impl NodeShared {
    pub(super) fn process(&self) -> ProcessStats {
        let scrub = self.storage.scrub_stats();
        ProcessStats {
            fsyncs: self.storage.log().fsyncs(),
            shared_appends: self.storage.log().shared_append_count(),
            scrubbed_size: scrub.bytes,
            corrupt_files: scrub.corrupt_files,
            scrubbed_at: scrub.last_pass_unix_s,
            purge_lag_s: self.storage.purge_lag().map_or(0, |lag| lag.as_secs() + 1),
            unindexed_groups: self.storage.index_backfill().raft_group_count(),
            ..process_metrics::read(&self.health)
        }
    }

    pub(super) fn io(&self) -> Vec<IoStats> {
        let counters = self.running.get().map_or(&[][..], |running| &running.counters);
        counters.iter().map(|counters| io(counters)).collect()
    }
}

impl Node for ShardNode {
    fn request(&self, to: Target, request: Request) -> futures::future::LocalBoxFuture<'_, Reply> {
        Box::pin(self.handle.request(to, request))
    }

    fn request_until(
        &self,
        until_ms: u64,
        to: Target,
        request: Request,
    ) -> futures::future::LocalBoxFuture<'_, Reply> {
        let remaining_ms = until_ms.saturating_sub(self.handle.now().mono_ms);
        let query = self.handle.request(to, request);
        Box::pin(async move {
            let reply = Runtime::timeout(Duration::from_millis(remaining_ms), query).await;
            reply.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    fn yield_now(&self) -> futures::future::LocalBoxFuture<'_, ()> {
        Box::pin(self.handle.yield_turn())
    }

    fn sleep(&self, ms: u64) -> futures::future::LocalBoxFuture<'_, ()> {
        Box::pin(Runtime::sleep(Duration::from_millis(ms)))
    }

    fn layout(&self) -> SlotLayout {
        self.shared.layout
    }

    fn shards(&self) -> u16 {
        self.shared.shard_count
    }

    fn now(&self) -> Now {
        self.handle.now()
    }

    fn random(&self) -> u128 {
        self.random.borrow_mut().next()
    }

    fn health(&self) -> Health {
        self.shared.health.report()
    }

    fn process(&self) -> ProcessStats {
        self.shared.process()
    }

    fn io(&self) -> Vec<IoStats> {
        self.shared.io()
    }

    fn cluster_stats(&self) -> LocalBoxFuture<Result<ClusterStats, String>> {
        let (admin, health) = (self.admin.clone(), self.shared.health.clone());
        Box::pin(async move {
            let mut metrics = admin.metrics().await?;
            metrics.groups.leader_changes = health.leader_changes();
            Ok(metrics)
        })
    }

    fn resilience(&self) -> LocalBoxFuture<Option<jindou_api::Resilience>> {
        let admin = self.admin.clone();
        Box::pin(async move { admin.resilience().await })
    }

    fn cluster(&self) -> LocalBoxFuture<Result<ClusterView, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.view().await?) })
    }

    fn replicas(
        &self,
        raft_group: RaftGroupId,
    ) -> LocalBoxFuture<Result<Vec<ReplicaView>, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.replicas(raft_group).await?) })
    }

    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<Result<(), String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.change(change).await?) })
    }

    fn recover(&self, options: RecoveryOptions) -> LocalBoxFuture<Result<Recovery, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { admin.recover(options).await })
    }

    fn verify(
        &self,
        raft_group: RaftGroupId,
    ) -> LocalBoxFuture<Result<Option<Verification>, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.verify(raft_group).await?) })
    }

    fn read_for_backup(&self, request: String) -> LocalBoxFuture<Result<Bytes, String>> {
        let backups = self.backups.clone();
        Box::pin(async move {
            let request = serde_json::from_str(&request).map_err(|error| error.to_string())?;
            Ok(backups.serve(request).await)
        })
    }

    fn diverged_members(&self) -> Vec<NodeId> {
        self.admin.diverged_members()
    }

    fn logs(&self, query: LogQuery) -> LocalBoxFuture<Result<LogPage, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.logs(query).await?) })
    }

    fn login_key(&self) -> LocalBoxFuture<Result<Secret, String>> {
        let admin = self.admin.clone();
        Box::pin(async move { Ok(admin.login_key().await?) })
    }

    fn manager_token(&self) -> Option<Secret> {
        self.admin.manager_token()
    }

    fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        self.admin.logouts(prefix)
    }

    fn content_epoch(&self) -> u64 {
        self.admin.content_epoch()
    }

    fn query_prometheus(
        &self,
        query: PrometheusQuery,
    ) -> LocalBoxFuture<Result<Vec<Series>, String>> {
        Box::pin(self.shared.prometheus.clone().query(query))
    }

    fn request_tester(
        &self,
        url: String,
        body: Option<String>,
    ) -> LocalBoxFuture<Result<String, String>> {
        Box::pin(self.shared.testers.clone().request(url, body))
    }

    fn recent_warnings(&self) -> Vec<Warning> {
        crate::logging::recent()
    }

    fn query_peers(
        &self,
        only: Option<NodeId>,
        query: String,
    ) -> LocalBoxFuture<Vec<(NodeId, Result<String, String>)>> {
        let admin = self.admin.clone();
        Box::pin(async move {
            let reports = admin.reports(only, query).await.into_iter();
            reports.map(|(node, report)| (node, report.map_err(String::from))).collect()
        })
    }

    fn plugins(&self, request: PluginRequest) -> LocalBoxFuture<Result<PluginReply, String>> {
        Box::pin(self.shared.plugins.clone().manage(request).map_err(|error| error.to_string()))
    }

    fn install(&self, step: InstallStep) -> LocalBoxFuture<Result<(), String>> {
        Box::pin(self.shared.plugins.clone().install(step).map_err(|error| error.to_string()))
    }

    fn read_upload_chunk(&self, id: u64, offset: u64) -> LocalBoxFuture<Result<String, String>> {
        Box::pin(
            self.shared
                .plugins
                .clone()
                .read_upload_chunk(id, offset)
                .map_err(|error| error.to_string()),
        )
    }

    fn call_plugin(&self, no: String, call: PluginHttpRequest) -> LocalBoxFuture<PluginHttpResult> {
        Box::pin(self.shared.plugins.clone().call(no, call))
    }
}

fn io(counters: &Counters) -> IoStats {
    IoStats {
        accepted: counters.accepted.get(),
        rejected: counters.rejected.get(),
        accept_errors: counters.accept_errors.get(),
        closed_slow: counters.closed_slow.get(),
        closed_late: counters.closed_late.get(),
        handshakes_aborted: counters.handshakes_aborted.get(),
        handshakes_failed: counters.handshakes_failed.get(),
        reads: counters.reads.get(),
        sends: counters.sends.get(),
        writes: counters.writes.get(),
        output_size: counters.output_size.get(),
        turns: counters.turns.get(),
        turn_durations: Histogram {
            buckets: counters.turn_durations.cumulative().collect(),
            count: counters.turn_durations.count(),
            sum_us: counters.turn_durations.sum_us(),
        },
        allocations: counters.allocations.get(),
        wakeups: counters.wakeups.get(),
        envelopes: counters.envelopes_out.get(),
        ring_full: counters.ring_full.get(),
        http_accepted: counters.http_accepted.get(),
        http_open: counters.http_open.get(),
        client_api_open: counters.public_http_open.get(),
        http_requests: counters.http_requests.get(),
        http_durations: counters.http_durations.snapshot(),
        link_bytes_in: counters.link_bytes_in.get(),
        link_bytes_out: counters.link_bytes_out.get(),
        link_output_size: counters.link_output_size.get(),
        link_frames_in: counters.link_frames_in.get(),
        link_frames_out: counters.link_frames_out.get(),
        raft_frames_in: counters.link_raft_frames_in.get(),
        raft_frames_out: counters.link_raft_frames_out.get(),
        raft_bytes_in: counters.link_raft_bytes_in.get(),
        raft_bytes_out: counters.link_raft_bytes_out.get(),
        link_rejections: counters.link_rejections.get(),
    }
}

/// The listener that received a request.
#[derive(Clone, Copy)]
pub(super) enum HttpListener {
    /// The backend API.
    Api,
    /// The manager port, with `/metrics`.
    Manager,
    /// The dedicated `/metrics` listener.
    Metrics,
}

/// Serves the API on one listener.
pub(super) struct Service {
    pub(super) api: Rc<Api>,
    pub(super) large: LargeRequests,
    pub(super) listener: HttpListener,
}

/// The probes and administration on the API port, by the first segment of the path.
const ESSENTIAL_PATHS: &[&str] = &[
    "backup", "cluster", "conn", "connz", "debug", "health", "healthz", "manager", "readyz", "varz",
];

impl HttpService for Service {
    fn is_essential(&self, path: &str) -> bool {
        match self.listener {
            HttpListener::Api => {
                path.split('/').nth(1).is_some_and(|first| ESSENTIAL_PATHS.contains(&first))
            }
            HttpListener::Manager | HttpListener::Metrics => true,
        }
    }

    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse> {
        let (api, large, listener) = (self.api.clone(), self.large.clone(), self.listener);
        Box::pin(async move {
            let HttpRequest { method, path, query, headers, mut body, peer, connection } = request;
            let head =
                jindou_api::HttpRequest { method, path, query, headers, body: Bytes::new(), peer };
            let authorized = match listener {
                HttpListener::Api => api.authorize(jindou_api::Port::Api, &head).await,
                HttpListener::Manager => api.authorize(jindou_api::Port::Manager, &head).await,
                HttpListener::Metrics => api.authorize(jindou_api::Port::Metrics, &head).await,
            };
            let authorized =
                authorized.map(|request| request.with_caller_check(move || connection.is_closed()));
            let response = match authorized {
                // Box the rare paths, because this future is moved for every request.
                Ok(authorized) if authorized.upload_file_name().is_some() => {
                    Box::pin(large.respond_to_upload(authorized, &mut body)).await
                }
                Ok(authorized) => match body.read(authorized.body_size_max()).await {
                    Ok(bytes) if bytes.len() > LARGE_SIZE => {
                        Box::pin(large.respond(authorized, bytes)).await
                    }
                    Ok(bytes) => api.respond(authorized, bytes).await,
                    Err(rejected) if rejected.status == StatusCode::SERVICE_UNAVAILABLE => {
                        jindou_api::HttpResponse::overloaded()
                    }
                    Err(rejected) => return rejected,
                },
                Err(response) => response,
            };
            HttpResponse { status: response.status, headers: response.headers, body: response.body }
        })
    }
}

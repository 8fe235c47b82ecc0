//! Serves the HTTP API on a shard, adapting the net crate's requests to the api crate.

use std::{
    cell::RefCell,
    net::SocketAddr,
    rc::Rc,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::StatusCode;
use jindou_api::{
    Api, ClusterChange, ClusterFigures, ClusterView, Health, Histogram, InstallStep, Io, LogPage,
    LogQuery, Node, PastQuery, PluginAnswer, PluginAsk, PluginCall, PluginReply, Process, Recovery,
    ReplicaView, Secret, Series, Verification, Warning,
};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::{
    effect::Now,
    id::{NodeId, SlotId, Slots},
    request::{Failure, Reply, Request, Target},
};
use jindou_net::{Counters, Handle, HttpRequest, HttpResponse, HttpService, LocalBoxFuture};
use jindou_storage::Storage;

use super::{
    Running,
    cluster::Operator,
    health::NodeHealth,
    large::{LARGE_SIZE, LargeCalls},
    plugins, process,
    programs::Programs,
    prometheus::Prometheus,
    testers::Testers,
};

/// The API's interface to the shard that accepted the connection.
pub(super) struct ShardNode {
    pub(super) handle: Handle,
    pub(super) operator: Operator,
    pub(super) facts: Facts,
    /// Generates a `client_msg_no` when the backend omits it; seeded by the OS.
    pub(super) random: RefCell<process::Random>,
}

/// Node state that any thread may read.
#[derive(Clone)]
pub(super) struct Facts {
    pub(super) slots: Slots,
    pub(super) shard_count: u16,
    pub(super) health: Arc<NodeHealth>,
    pub(super) running: Arc<OnceLock<Running>>,
    pub(super) storage: Arc<Storage>,
    pub(super) prometheus: Prometheus,
    pub(super) testers: Testers,
    pub(super) programs: Programs,
    pub(super) plugins: plugins::Host,
}

impl Facts {
    pub(super) fn process(&self) -> Process {
        let scrub = self.storage.scrub_stats();
        Process {
            fsyncs: self.storage.log().fsyncs(),
            scrubbed_size: scrub.bytes,
            corrupt_files: scrub.corrupt_files,
            scrubbed_at: scrub.last_pass_unix_s,
            ..process::read(&self.health)
        }
    }

    pub(super) fn io(&self) -> Vec<Io> {
        let counters = self.running.get().map_or(&[][..], |running| &running.counters);
        counters.iter().map(|counters| io(counters)).collect()
    }
}

impl Node for ShardNode {
    fn ask(&self, to: Target, request: Request) -> futures::future::LocalBoxFuture<'_, Reply> {
        Box::pin(self.handle.request(to, request))
    }

    fn ask_by(
        &self,
        until_ms: u64,
        to: Target,
        request: Request,
    ) -> futures::future::LocalBoxFuture<'_, Reply> {
        let rest_ms = until_ms.saturating_sub(self.handle.now().mono_ms);
        let asked = self.handle.request(to, request);
        Box::pin(async move {
            let answer = Runtime::timeout(Duration::from_millis(rest_ms), asked).await;
            answer.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    fn pause(&self) -> futures::future::LocalBoxFuture<'_, ()> {
        Box::pin(self.handle.pause())
    }

    fn slots(&self) -> Slots {
        self.facts.slots
    }

    fn shards(&self) -> u16 {
        self.facts.shard_count
    }

    fn now(&self) -> Now {
        self.handle.now()
    }

    fn random(&self) -> u128 {
        self.random.borrow_mut().next()
    }

    fn health(&self) -> Health {
        self.facts.health.report()
    }

    fn process(&self) -> Process {
        self.facts.process()
    }

    fn io(&self) -> Vec<Io> {
        self.facts.io()
    }

    fn figures(&self) -> LocalBoxFuture<Result<ClusterFigures, String>> {
        let (operator, health) = (self.operator.clone(), self.facts.health.clone());
        Box::pin(async move {
            let mut figures = operator.figures().await?;
            figures.groups.leader_changes = health.leader_changes();
            Ok(figures)
        })
    }

    fn cluster(&self) -> LocalBoxFuture<Result<ClusterView, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.view().await })
    }

    fn replicas(&self, slot: SlotId) -> LocalBoxFuture<Result<Vec<ReplicaView>, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.replicas(slot).await })
    }

    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<Result<(), String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.change(change).await })
    }

    fn recover(&self) -> LocalBoxFuture<Result<Recovery, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.recover().await })
    }

    fn verify(&self, slot: SlotId) -> LocalBoxFuture<Result<Option<Verification>, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.verify(slot).await })
    }

    fn diverged_members(&self) -> Vec<NodeId> {
        self.operator.diverged_members()
    }

    fn logs(&self, query: LogQuery) -> LocalBoxFuture<Result<LogPage, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.logs(query).await })
    }

    fn login_key(&self) -> LocalBoxFuture<Result<Secret, String>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.login_key().await })
    }

    fn manager_token(&self) -> Option<Secret> {
        self.operator.manager_token()
    }

    fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        self.operator.logouts(prefix)
    }

    fn has_older_nodes(&self) -> bool {
        self.operator.has_older_nodes()
    }

    fn past(&self, query: PastQuery) -> LocalBoxFuture<Result<Vec<Series>, String>> {
        Box::pin(self.facts.prometheus.clone().ask(query))
    }

    fn ask_tester(
        &self,
        url: String,
        body: Option<String>,
    ) -> LocalBoxFuture<Result<String, String>> {
        Box::pin(self.facts.testers.clone().ask(url, body))
    }

    fn failures(&self) -> Vec<Warning> {
        crate::log::recent()
    }

    fn reports(
        &self,
        only: Option<NodeId>,
        asked: String,
    ) -> LocalBoxFuture<Vec<(NodeId, Result<String, String>)>> {
        let operator = self.operator.clone();
        Box::pin(async move { operator.reports(only, asked).await })
    }

    fn warn(&self, text: &str) {
        tracing::warn!(detail = text, "api warning");
    }

    fn note(&self, text: &str) {
        tracing::info!(detail = text, "api event");
    }

    fn plugins(&self, ask: PluginAsk) -> LocalBoxFuture<Result<PluginReply, String>> {
        Box::pin(self.facts.plugins.clone().answer(ask))
    }

    fn install(&self, step: InstallStep) -> LocalBoxFuture<Result<(), String>> {
        Box::pin(self.facts.plugins.clone().install(step))
    }

    fn uploaded(&self, id: u64, offset: u64) -> LocalBoxFuture<Result<String, String>> {
        Box::pin(self.facts.plugins.clone().uploaded(id, offset))
    }

    fn call_plugin(&self, no: String, call: PluginCall) -> LocalBoxFuture<PluginAnswer> {
        Box::pin(self.facts.plugins.clone().call(no, call))
    }

    fn is_operators(&self, peer: SocketAddr) -> LocalBoxFuture<bool> {
        let programs = self.facts.programs.clone();
        Box::pin(async move { programs.is_operators(peer).await })
    }
}

fn io(counters: &Counters) -> Io {
    Io {
        accepted: counters.accepted.get(),
        refused: counters.refused.get(),
        accept_errors: counters.accept_errors.get(),
        closed_slow: counters.closed_slow.get(),
        closed_late: counters.closed_late.get(),
        handshakes_cut: counters.handshakes_cut.get(),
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
        wakeups: counters.wakeups.get(),
        pauses: counters.pauses.get(),
        envelopes: counters.envelopes_out.get(),
        ring_full: counters.ring_full.get(),
        http_accepted: counters.http_accepted.get(),
        http_open: counters.http_open.get(),
        http_requests: counters.http_requests.get(),
        link_bytes_in: counters.link_bytes_in.get(),
        link_bytes_out: counters.link_bytes_out.get(),
        link_output_size: counters.link_output_size.get(),
        link_frames_in: counters.link_frames_in.get(),
        link_frames_out: counters.link_frames_out.get(),
        raft_frames_in: counters.link_raft_frames_in.get(),
        raft_frames_out: counters.link_raft_frames_out.get(),
        raft_bytes_in: counters.link_raft_bytes_in.get(),
        raft_bytes_out: counters.link_raft_bytes_out.get(),
        link_refusals: counters.link_refusals.get(),
    }
}

/// The listener that received a request.
#[derive(Clone, Copy)]
pub(super) enum Door {
    /// The backend API.
    Api,
    /// The manager port, with `/metrics`.
    Manager,
    /// The dedicated `/metrics` listener.
    Metrics,
    /// The chat demo.
    Demo,
}

/// Serves the API on one listener.
pub(super) struct Service {
    pub(super) api: Rc<Api>,
    pub(super) large: LargeCalls,
    pub(super) door: Door,
}

impl HttpService for Service {
    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse> {
        let (api, large, door) = (self.api.clone(), self.large.clone(), self.door);
        Box::pin(async move {
            let HttpRequest { method, path, query, headers, mut body, peer } = request;
            let head =
                jindou_api::HttpRequest { method, path, query, headers, body: Bytes::new(), peer };
            let judged = match door {
                Door::Api => api.judge(jindou_api::Port::Api, &head).await,
                Door::Manager => api.judge(jindou_api::Port::Manager, &head).await,
                Door::Metrics => api.judge(jindou_api::Port::Metrics, &head).await,
                Door::Demo => Err(api.handle_demo(&head)),
            };
            let response = match judged {
                // Box the rare paths, because this future is moved for every request.
                Ok(judged) if judged.file().is_some() => {
                    Box::pin(large.answer_file(judged, &mut body)).await
                }
                Ok(judged) => match body.read(judged.body_size_max()).await {
                    Ok(bytes) if bytes.len() > LARGE_SIZE => {
                        Box::pin(large.answer(judged, bytes)).await
                    }
                    Ok(bytes) => api.answer(judged, bytes).await,
                    Err(refused) if refused.status == StatusCode::SERVICE_UNAVAILABLE => {
                        jindou_api::HttpResponse::overloaded()
                    }
                    Err(refused) => return refused,
                },
                Err(response) => response,
            };
            HttpResponse { status: response.status, headers: response.headers, body: response.body }
        })
    }
}

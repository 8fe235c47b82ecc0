//! Handles HTTP API requests with large bodies on a worker thread, so that parsing and encoding
//! megabytes does not stall the shard. The worker forwards node operations to its shard.

use std::{
    cell::{OnceCell, RefCell},
    future::poll_fn,
    panic::AssertUnwindSafe,
    rc::Rc,
    sync::Arc,
    task::Poll,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, executor::block_on};
use http::StatusCode;
use jindou_api::{
    Api, ApiSettings, AuthorizedRequest, ClusterChange, ClusterStats, ClusterView, Health,
    HttpResponse, InstallStep, IoStats, LogPage, LogQuery, Node, PluginHttpRequest,
    PluginHttpResult, PluginReply, PluginRequest, ProcessStats, PrometheusQuery, Recovery,
    RecoveryOptions, ReplicaView, Secret, Series, Verification, Warning,
};
use jindou_cluster::{AsyncRuntime as _, Runtime, control::ControlShared};
use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId, SlotLayout},
    request::{Failure, Reply, Request, Target},
};
use jindou_net::{Clock, Handle, HttpBody, LocalBoxFuture, ShardWaker, make_background_thread};

use super::NodeShared;
use crate::node::{cluster, random, shard};

/// Requests with a larger body go to the worker.
pub(in crate::node) const LARGE_SIZE: usize = 64 << 10;
/// Interval at which the worker releases unused memory.
const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(10);

type BorrowedFuture<'a, T> = futures::future::LocalBoxFuture<'a, T>;

/// An operation that the shard runs for the worker.
type ShardTask = Box<dyn FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send>;

/// A shard's handle to its worker, which is spawned on first use. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct LargeRequests(Rc<Inner>);

struct Inner {
    api: Rc<Api>,
    settings: ApiSettings,
    cpus: Arc<[usize]>,
    handle: Handle,
    shared: NodeShared,
    cluster: Arc<ControlShared>,
    /// `None` if the worker could not be spawned.
    commands: OnceCell<Option<flume::Sender<WorkerCommand>>>,
}

/// A command for the worker.
enum WorkerCommand {
    Serve {
        authorized: Box<AuthorizedRequest>,
        body: Bytes,
        diverged: Vec<NodeId>,
        response: flume::Sender<HttpResponse>,
    },
    ReleaseMemory,
}

impl LargeRequests {
    /// Creates the handle for a shard whose `api` serves the small requests.
    pub(in crate::node) fn new(
        handle: &Handle,
        api: &Rc<Api>,
        shared: NodeShared,
        parts: &shard::ShardDeps,
    ) -> Self {
        Self(Rc::new(Inner {
            api: api.clone(),
            settings: parts.api.clone(),
            cpus: parts.cpus.clone(),
            handle: handle.clone(),
            shared,
            cluster: parts.cluster.common.clone(),
            commands: OnceCell::new(),
        }))
    }

    /// Handles an authorized request.
    pub(in crate::node) async fn respond(
        &self,
        authorized: AuthorizedRequest,
        body: Bytes,
    ) -> HttpResponse {
        let Some(commands) = self.0.commands.get_or_init(|| self.start()) else {
            return self.0.api.respond(authorized, body).await;
        };
        let diverged = self.0.api.node().diverged_members();
        let (response, served) = flume::bounded(1);
        let _ = commands.send(WorkerCommand::Serve {
            authorized: authorized.into(),
            body,
            diverged,
            response,
        });
        let response = served.into_recv_async().await;
        response.unwrap_or_else(|_| HttpResponse::empty(StatusCode::INTERNAL_SERVER_ERROR))
    }

    /// Handles a plugin upload, streaming its body to disk.
    pub(in crate::node) async fn respond_to_upload(
        &self,
        mut authorized: AuthorizedRequest,
        body: &mut HttpBody,
    ) -> HttpResponse {
        let name = authorized.upload_file_name().unwrap_or_default().to_owned();
        let id = u64::try_from(self.0.api.node().random() >> 64).unwrap_or_default();
        let upload = self.0.shared.plugins.receive_upload(id, name, body).await;
        authorized.set_upload(upload.map_err(|error| error.to_string()));
        self.respond(authorized, Bytes::new()).await
    }

    fn start(&self) -> Option<flume::Sender<WorkerCommand>> {
        let (commands, receiver) = flume::unbounded();
        let (shard, settings) = (self.0.shard_proxy(), self.0.settings.clone());
        let cpus = self.0.cpus.clone();
        let thread = thread::Builder::new().name("large-calls".into()).spawn(move || {
            make_background_thread(&cpus);
            let diverged = Rc::default();
            let node = WorkerNode {
                shard,
                diverged: Rc::clone(&diverged),
                random: RefCell::new(random::Random::new()),
            };
            serve(&Api::new(node, settings), &diverged, receiver);
        });
        if let Err(error) = thread {
            tracing::warn!(%error, "failed to spawn large request worker; handling requests on the shard");
            return None;
        }
        let timer = commands.downgrade();
        drop(Runtime::spawn(async move {
            while let Some(commands) = timer.upgrade() {
                let _ = commands.send(WorkerCommand::ReleaseMemory);
                drop(commands);
                Runtime::sleep(MEMORY_RELEASE_INTERVAL).await;
            }
        }));
        Some(commands)
    }
}

impl Inner {
    /// Registers the task queue with the shard. This is deferred so that shards without large
    /// requests do not poll it.
    fn shard_proxy(&self) -> ShardProxy {
        let (tasks, receiver) = flume::unbounded::<ShardTask>();
        let source = Rc::downgrade(&self.api);
        self.handle.add_source(move |_| {
            for task in receiver.try_iter() {
                if let Some(api) = source.upgrade() {
                    drop(Runtime::spawn(task(api)));
                }
            }
            false
        });
        ShardProxy {
            tasks,
            waker: self.handle.waker(),
            clock: self.handle.clock(),
            shared: self.shared.clone(),
            cluster: self.cluster.clone(),
        }
    }
}

/// Handles requests until the shard exits.
fn serve(
    api: &Api,
    last_diverged: &RefCell<Vec<NodeId>>,
    commands: flume::Receiver<WorkerCommand>,
) {
    let execute = async |command: WorkerCommand| match command {
        WorkerCommand::ReleaseMemory => jindou_allocator::release_unused(),
        // The client may have disconnected.
        WorkerCommand::Serve { response, .. } if response.is_disconnected() => {}
        WorkerCommand::Serve { authorized, body, diverged, response } => {
            last_diverged.replace(diverged);
            // A panic in one request must not affect the others.
            let served = AssertUnwindSafe(api.respond(*authorized, body)).catch_unwind().await;
            if let Ok(served) = served {
                let _ = response.send(served);
            }
        }
    };
    block_on(commands.into_stream().for_each_concurrent(None, execute));
}

/// The worker's handle to its shard.
struct ShardProxy {
    tasks: flume::Sender<ShardTask>,
    waker: ShardWaker,
    clock: Clock,
    shared: NodeShared,
    cluster: Arc<ControlShared>,
}

impl ShardProxy {
    /// Runs a task on the shard; `None` if the shard has exited.
    async fn run<T: Send + 'static>(
        &self,
        task: impl AsyncFnOnce(&dyn Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, response_rx) = flume::bounded(1);
        let task: ShardTask = Box::new(move |api| {
            Box::pin(async move {
                // The request may have been cancelled.
                let _ = reply.send(task(api.node()).await);
            })
        });
        self.tasks.send(task).ok()?;
        self.waker.wake();
        response_rx.into_recv_async().await.ok()
    }

    /// Like [`Self::run`], for tasks that fail with a message for the operator.
    async fn try_run<T: Send + 'static>(
        &self,
        task: impl AsyncFnOnce(&dyn Node) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        self.run(task).await.unwrap_or_else(|| Err("the node is stopping".to_owned()))
    }
}

/// The API's node interface on the worker thread.
struct WorkerNode {
    shard: ShardProxy,
    /// The shard's diverged members when it forwarded the latest request.
    diverged: Rc<RefCell<Vec<NodeId>>>,
    random: RefCell<random::Random>,
}

#[deny(clippy::missing_trait_methods, reason = "a default would make large requests differ")]
impl Node for WorkerNode {
    fn request(&self, to: Target, request: Request) -> BorrowedFuture<'_, Reply> {
        Box::pin(async move {
            let reply = self.shard.run(async move |node| node.request(to, request).await).await;
            reply.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    fn request_until(
        &self,
        until_ms: u64,
        to: Target,
        request: Request,
    ) -> BorrowedFuture<'_, Reply> {
        Box::pin(async move {
            let query =
                async move |node: &dyn Node| node.request_until(until_ms, to, request).await;
            self.shard.run(query).await.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    /// Yields to other large requests.
    fn yield_now(&self) -> BorrowedFuture<'_, ()> {
        let mut has_paused = false;
        Box::pin(poll_fn(move |context| {
            if std::mem::replace(&mut has_paused, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }))
    }

    fn sleep(&self, ms: u64) -> BorrowedFuture<'_, ()> {
        Box::pin(async move {
            self.shard.run(async move |node| node.sleep(ms).await).await.unwrap_or_default();
        })
    }

    fn layout(&self) -> SlotLayout {
        self.shard.shared.layout
    }

    fn raft_group_of(&self, id: &str) -> RaftGroupId {
        self.layout().group_of(id)
    }

    fn shards(&self) -> u16 {
        self.shard.shared.shard_count
    }

    fn now(&self) -> Now {
        self.shard.clock.now()
    }

    fn random(&self) -> u128 {
        self.random.borrow_mut().next()
    }

    fn health(&self) -> Health {
        self.shard.shared.health.report()
    }

    fn process(&self) -> ProcessStats {
        self.shard.shared.process()
    }

    fn io(&self) -> Vec<IoStats> {
        self.shard.shared.io()
    }

    fn cluster_stats(&self) -> BorrowedFuture<'_, Result<ClusterStats, String>> {
        Box::pin(self.shard.try_run(async |node| node.cluster_stats().await))
    }

    fn resilience(&self) -> BorrowedFuture<'_, Option<jindou_api::Resilience>> {
        Box::pin(async { self.shard.run(async |node| node.resilience().await).await.flatten() })
    }

    fn cluster(&self) -> BorrowedFuture<'_, Result<ClusterView, String>> {
        Box::pin(self.shard.try_run(async |node| node.cluster().await))
    }

    fn replicas(
        &self,
        raft_group: RaftGroupId,
    ) -> BorrowedFuture<'_, Result<Vec<ReplicaView>, String>> {
        Box::pin(self.shard.try_run(async move |node| node.replicas(raft_group).await))
    }

    fn change_cluster(&self, change: ClusterChange) -> BorrowedFuture<'_, Result<(), String>> {
        Box::pin(self.shard.try_run(async move |node| node.change_cluster(change).await))
    }

    fn recover(&self, options: RecoveryOptions) -> BorrowedFuture<'_, Result<Recovery, String>> {
        Box::pin(self.shard.try_run(async move |node| node.recover(options).await))
    }

    fn verify(
        &self,
        raft_group: RaftGroupId,
    ) -> BorrowedFuture<'_, Result<Option<Verification>, String>> {
        Box::pin(self.shard.try_run(async move |node| node.verify(raft_group).await))
    }

    fn read_for_backup(&self, request: String) -> BorrowedFuture<'_, Result<Bytes, String>> {
        Box::pin(self.shard.try_run(async move |node| node.read_for_backup(request).await))
    }

    fn diverged_members(&self) -> Vec<NodeId> {
        self.diverged.borrow().clone()
    }

    fn logs(&self, query: LogQuery) -> BorrowedFuture<'_, Result<LogPage, String>> {
        Box::pin(self.shard.try_run(async move |node| node.logs(query).await))
    }

    fn login_key(&self) -> BorrowedFuture<'_, Result<Secret, String>> {
        Box::pin(self.shard.try_run(async |node| node.login_key().await))
    }

    fn manager_token(&self) -> Option<Secret> {
        cluster::manager_token(&self.shard.cluster.metadata)
    }

    fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        cluster::logouts(&self.shard.cluster.metadata, prefix)
    }

    fn content_epoch(&self) -> u64 {
        self.shard.cluster.metadata.content_epoch()
    }

    fn query_peers(
        &self,
        only: Option<NodeId>,
        query: String,
    ) -> BorrowedFuture<'_, Vec<(NodeId, Result<String, String>)>> {
        Box::pin(async move {
            let reports = async move |node: &dyn Node| node.query_peers(only, query).await;
            self.shard.run(reports).await.unwrap_or_default()
        })
    }

    fn query_prometheus(
        &self,
        query: PrometheusQuery,
    ) -> BorrowedFuture<'_, Result<Vec<Series>, String>> {
        Box::pin(self.shard.shared.prometheus.clone().query(query))
    }

    fn request_tester(
        &self,
        url: String,
        body: Option<String>,
    ) -> BorrowedFuture<'_, Result<String, String>> {
        Box::pin(self.shard.shared.testers.clone().request(url, body))
    }

    fn recent_warnings(&self) -> Vec<Warning> {
        crate::logging::recent()
    }

    fn plugins(&self, request: PluginRequest) -> BorrowedFuture<'_, Result<PluginReply, String>> {
        Box::pin(
            self.shard.shared.plugins.clone().manage(request).map_err(|error| error.to_string()),
        )
    }

    fn install(&self, step: InstallStep) -> BorrowedFuture<'_, Result<(), String>> {
        Box::pin(self.shard.shared.plugins.clone().install(step).map_err(|error| error.to_string()))
    }

    fn read_upload_chunk(
        &self,
        id: u64,
        offset: u64,
    ) -> BorrowedFuture<'_, Result<String, String>> {
        Box::pin(
            self.shard
                .shared
                .plugins
                .clone()
                .read_upload_chunk(id, offset)
                .map_err(|error| error.to_string()),
        )
    }

    fn call_plugin(
        &self,
        no: String,
        call: PluginHttpRequest,
    ) -> BorrowedFuture<'_, PluginHttpResult> {
        Box::pin(self.shard.shared.plugins.clone().call(no, call))
    }
}

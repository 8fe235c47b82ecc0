//! Handles HTTP API requests with large bodies on a worker thread, so that parsing and encoding
//! megabytes does not stall the shard. The worker forwards node operations to its shard.

use std::{
    cell::{OnceCell, RefCell},
    future::poll_fn,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    rc::Rc,
    sync::Arc,
    task::Poll,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, executor::block_on};
use http::StatusCode;
use jindou_api::{
    Api, ApiSettings, ClusterChange, ClusterFigures, ClusterView, Health, HttpResponse,
    InstallStep, Io, Judged, LogPage, LogQuery, Node, PastQuery, PluginAnswer, PluginAsk,
    PluginCall, PluginReply, Process, Recovery, ReplicaView, Secret, Series, Warning,
};
use jindou_cluster::{AsyncRuntime as _, Runtime, control::Common};
use jindou_core::{
    effect::Now,
    id::{NodeId, SlotId, Slots},
    request::{Failure, Reply, Request, Target},
};
use jindou_net::{Clock, Handle, HttpBody, LocalBoxFuture, ShardWaker, work_beside};

use super::{cluster, http::Facts, process, shard};
use crate::memory;

/// Requests with a larger body go to the worker.
pub(super) const LARGE_SIZE: usize = 64 << 10;
/// Interval at which the worker releases unused memory.
const GIVE_BACK_TIME: Duration = Duration::from_secs(10);

type BorrowedFuture<'a, T> = futures::future::LocalBoxFuture<'a, T>;

/// An operation that the shard runs for the worker.
type Errand = Box<dyn FnOnce(Rc<Api>) -> LocalBoxFuture<()> + Send>;

/// A shard's handle to its worker, which is spawned on first use. Cheap to clone.
#[derive(Clone)]
pub(super) struct LargeCalls(Rc<Parts>);

struct Parts {
    api: Rc<Api>,
    settings: ApiSettings,
    cpus: Arc<[usize]>,
    handle: Handle,
    facts: Facts,
    cluster: Arc<Common>,
    /// `None` if the worker could not be spawned.
    orders: OnceCell<Option<flume::Sender<Order>>>,
}

/// A command for the worker.
enum Order {
    Serve { judged: Box<Judged>, body: Bytes, response: flume::Sender<HttpResponse> },
    GiveBack,
}

impl LargeCalls {
    /// Creates the handle for a shard whose `api` serves the small requests.
    pub(super) fn new(handle: &Handle, api: &Rc<Api>, facts: Facts, parts: &shard::Parts) -> Self {
        Self(Rc::new(Parts {
            api: api.clone(),
            settings: parts.api.clone(),
            cpus: parts.cpus.clone(),
            handle: handle.clone(),
            facts,
            cluster: parts.cluster.common.clone(),
            orders: OnceCell::new(),
        }))
    }

    /// Handles an authorized request.
    pub(super) async fn answer(&self, judged: Judged, body: Bytes) -> HttpResponse {
        let Some(orders) = self.0.orders.get_or_init(|| self.start()) else {
            return self.0.api.answer(judged, body).await;
        };
        let (response, served) = flume::bounded(1);
        let _ = orders.send(Order::Serve { judged: judged.into(), body, response });
        let response = served.into_recv_async().await;
        response.unwrap_or_else(|_| HttpResponse::empty(StatusCode::INTERNAL_SERVER_ERROR))
    }

    /// Handles a plugin upload, streaming its body to disk.
    pub(super) async fn answer_file(
        &self,
        mut judged: Judged,
        body: &mut HttpBody,
    ) -> HttpResponse {
        let name = judged.file().unwrap_or_default().to_owned();
        let id = u64::try_from(self.0.api.node().random() >> 64).unwrap_or_default();
        judged.has_taken(self.0.facts.plugins.take_in(id, name, body).await);
        self.answer(judged, Bytes::new()).await
    }

    fn start(&self) -> Option<flume::Sender<Order>> {
        let (orders, given) = flume::unbounded();
        let (beside, settings) = (self.0.beside(), self.0.settings.clone());
        let cpus = self.0.cpus.clone();
        let thread = thread::Builder::new().name("large-calls".into()).spawn(move || {
            work_beside(&cpus);
            let node = LargeNode { beside, random: RefCell::new(process::Random::new()) };
            serve(&Api::new(node, settings), given);
        });
        if let Err(error) = thread {
            tracing::warn!(%error, "failed to spawn large request worker; handling requests on the shard");
            return None;
        }
        let timer = orders.downgrade();
        drop(Runtime::spawn(async move {
            while let Some(orders) = timer.upgrade() {
                let _ = orders.send(Order::GiveBack);
                drop(orders);
                Runtime::sleep(GIVE_BACK_TIME).await;
            }
        }));
        Some(orders)
    }
}

impl Parts {
    /// Registers the task queue with the shard. This is deferred so that shards without large
    /// requests do not poll it.
    fn beside(&self) -> Beside {
        let (errands, given) = flume::unbounded::<Errand>();
        let source = Rc::downgrade(&self.api);
        self.handle.add_source(move |_| {
            for errand in given.try_iter() {
                if let Some(api) = source.upgrade() {
                    drop(Runtime::spawn(errand(api)));
                }
            }
            false
        });
        Beside {
            errands,
            waker: self.handle.waker(),
            clock: self.handle.clock(),
            facts: self.facts.clone(),
            cluster: self.cluster.clone(),
        }
    }
}

/// Handles requests until the shard exits.
fn serve(api: &Api, orders: flume::Receiver<Order>) {
    let obey = async |order: Order| match order {
        Order::GiveBack => memory::give_back(),
        // The client may have disconnected.
        Order::Serve { response, .. } if response.is_disconnected() => {}
        Order::Serve { judged, body, response } => {
            // A panic in one request must not affect the others.
            let served = AssertUnwindSafe(api.answer(*judged, body)).catch_unwind().await;
            if let Ok(served) = served {
                let _ = response.send(served);
            }
        }
    };
    block_on(orders.into_stream().for_each_concurrent(None, obey));
}

/// The worker's handle to its shard.
struct Beside {
    errands: flume::Sender<Errand>,
    waker: ShardWaker,
    clock: Clock,
    facts: Facts,
    cluster: Arc<Common>,
}

impl Beside {
    /// Runs a task on the shard; `None` if the shard has exited.
    async fn at_shard<T: Send + 'static>(
        &self,
        errand: impl AsyncFnOnce(&dyn Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = flume::bounded(1);
        let errand: Errand = Box::new(move |api| {
            Box::pin(async move {
                // The request may have been cancelled.
                let _ = answer.send(errand(api.node()).await);
            })
        });
        self.errands.send(errand).ok()?;
        self.waker.wake();
        answered.into_recv_async().await.ok()
    }

    /// Like [`Self::run`], for tasks that fail with a message for the operator.
    async fn ask_shard<T: Send + 'static>(
        &self,
        errand: impl AsyncFnOnce(&dyn Node) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        self.at_shard(errand).await.unwrap_or_else(|| Err("the node is stopping".to_owned()))
    }
}

/// The API's node interface on the worker thread.
struct LargeNode {
    beside: Beside,
    random: RefCell<process::Random>,
}

impl Node for LargeNode {
    fn ask(&self, to: Target, request: Request) -> BorrowedFuture<'_, Reply> {
        Box::pin(async move {
            let reply = self.beside.at_shard(async move |node| node.ask(to, request).await).await;
            reply.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    fn ask_by(&self, until_ms: u64, to: Target, request: Request) -> BorrowedFuture<'_, Reply> {
        Box::pin(async move {
            let asked = async move |node: &dyn Node| node.ask_by(until_ms, to, request).await;
            self.beside.at_shard(asked).await.unwrap_or(Reply::Failed(Failure::Timeout))
        })
    }

    /// Yields to other large requests.
    fn pause(&self) -> BorrowedFuture<'_, ()> {
        let mut has_paused = false;
        Box::pin(poll_fn(move |context| {
            if std::mem::replace(&mut has_paused, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }))
    }

    fn slots(&self) -> Slots {
        self.beside.facts.slots
    }

    fn shards(&self) -> u16 {
        self.beside.facts.shard_count
    }

    fn now(&self) -> Now {
        self.beside.clock.now()
    }

    fn random(&self) -> u128 {
        self.random.borrow_mut().next()
    }

    fn health(&self) -> Health {
        self.beside.facts.health.report()
    }

    fn process(&self) -> Process {
        self.beside.facts.process()
    }

    fn io(&self) -> Vec<Io> {
        self.beside.facts.io()
    }

    fn figures(&self) -> BorrowedFuture<'_, Result<ClusterFigures, String>> {
        Box::pin(self.beside.ask_shard(async |node| node.figures().await))
    }

    fn cluster(&self) -> BorrowedFuture<'_, Result<ClusterView, String>> {
        Box::pin(self.beside.ask_shard(async |node| node.cluster().await))
    }

    fn replicas(&self, slot: SlotId) -> BorrowedFuture<'_, Result<Vec<ReplicaView>, String>> {
        Box::pin(self.beside.ask_shard(async move |node| node.replicas(slot).await))
    }

    fn change_cluster(&self, change: ClusterChange) -> BorrowedFuture<'_, Result<(), String>> {
        Box::pin(self.beside.ask_shard(async move |node| node.change_cluster(change).await))
    }

    fn recover(&self) -> BorrowedFuture<'_, Result<Recovery, String>> {
        Box::pin(self.beside.ask_shard(async |node| node.recover().await))
    }

    fn logs(&self, query: LogQuery) -> BorrowedFuture<'_, Result<LogPage, String>> {
        Box::pin(self.beside.ask_shard(async move |node| node.logs(query).await))
    }

    fn login_key(&self) -> BorrowedFuture<'_, Result<Secret, String>> {
        Box::pin(self.beside.ask_shard(async |node| node.login_key().await))
    }

    fn manager_token(&self) -> Option<Secret> {
        cluster::manager_token(&self.beside.cluster.metadata)
    }

    fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        cluster::logouts(&self.beside.cluster.metadata, prefix)
    }

    fn has_older_nodes(&self) -> bool {
        cluster::has_older_nodes(&self.beside.cluster.metadata)
    }

    fn reports(
        &self,
        only: Option<NodeId>,
        asked: String,
    ) -> BorrowedFuture<'_, Vec<(NodeId, Result<String, String>)>> {
        Box::pin(async move {
            let reports = async move |node: &dyn Node| node.reports(only, asked).await;
            self.beside.at_shard(reports).await.unwrap_or_default()
        })
    }

    fn past(&self, query: PastQuery) -> BorrowedFuture<'_, Result<Vec<Series>, String>> {
        Box::pin(self.beside.facts.prometheus.clone().ask(query))
    }

    fn failures(&self) -> Vec<Warning> {
        crate::log::recent()
    }

    fn warn(&self, text: &str) {
        tracing::warn!(detail = text, "api warning");
    }

    fn note(&self, text: &str) {
        tracing::info!(detail = text, "api event");
    }

    fn plugins(&self, ask: PluginAsk) -> BorrowedFuture<'_, Result<PluginReply, String>> {
        Box::pin(self.beside.facts.plugins.clone().answer(ask))
    }

    fn install(&self, step: InstallStep) -> BorrowedFuture<'_, Result<(), String>> {
        Box::pin(self.beside.facts.plugins.clone().install(step))
    }

    fn uploaded(&self, id: u64, offset: u64) -> BorrowedFuture<'_, Result<String, String>> {
        Box::pin(self.beside.facts.plugins.clone().uploaded(id, offset))
    }

    fn call_plugin(&self, no: String, call: PluginCall) -> BorrowedFuture<'_, PluginAnswer> {
        Box::pin(self.beside.facts.plugins.clone().call(no, call))
    }

    fn is_operators(&self, peer: SocketAddr) -> BorrowedFuture<'_, bool> {
        Box::pin(self.beside.facts.programs.is_operators(peer))
    }
}

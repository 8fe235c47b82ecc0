//! Wires up one shard thread: Raft groups, the core state machine, sockets and the API.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use futures::future::{Either, select};
use jindou_api::{Api, ApiSettings};
use jindou_cluster::{
    AsyncRuntime as _, Groups, Router, Runtime, Setup, Sink, control::Control, install_task_queue,
    run_tasks_woken_by,
};
use jindou_core::{
    effect::{Event, Inbox, Now, Outbox, Port, StepOutcome},
    model::id::{LogId, RaftGroupId, ShardId},
    settings::Settings,
    shard::{METADATA_GROUP, Shard},
    util::timer_alignment::aligned_delay_ms,
};
use jindou_integrations::{
    datasource::Datasource, hooks::Hooks, jwt::JwtService, webhook::Webhooks,
};
use jindou_net::{
    Admission, ClientTls, Counters, Driver, Handle, HttpSettings, Links, Machine, ShardAffinity,
    ShardContext,
};
use jindou_storage::{Completion, CompletionSender, Storage, completions};

use super::{
    RunningShards,
    cluster::{ClusterAdmin, ClusterParts, Inbound, LinkTransport, NodeHost},
    disk_space,
    executor::{NodeExecutor, drain_completions},
    health::NodeHealth,
    http_api::{
        HttpListener, NodeShared, Service, ShardNode, client_port::ClientPort,
        large_requests::LargeRequests, load_testers::LoadTesters, prometheus::Prometheus,
    },
    listeners::Listeners,
    pauses::PauseStore,
    random,
    restart::RestartHandle,
    shutdown_watchdog::{ShutdownCause, ShutdownWatchdog},
};
use crate::{backup::node::BackupService, logging};

/// Range of the Raft tick interval, in milliseconds.
const TICK_MIN_MS: u64 = 5;
const TICK_MAX_MS: u64 = 500;

/// Shutdown timeout for the Raft groups, and the interval for polling their storage completions
/// meanwhile.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1_000);
const COMPLETION_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Interval between metric samples.
const SAMPLE_MS: i64 = 5_000;

/// Interval at which a shard releases unused memory.
const MEMORY_RELEASE_MS: u64 = 10_000;

/// Positions that have become durable in the state store.
pub(super) type Synced = Vec<(RaftGroupId, LogId)>;

/// The dependencies of a shard, cloned for each thread.
#[derive(Clone)]
pub(super) struct ShardDeps {
    pub(super) settings: Arc<Settings>,
    pub(super) api: ApiSettings,
    pub(super) http: HttpSettings,
    pub(super) storage: Arc<Storage>,
    /// How long a replica that was removed from this node keeps its data.
    pub(super) removed_replica_time: Duration,
    pub(super) router: Router,
    pub(super) converter: Option<super::conversion::Converter>,
    pub(super) health: Arc<NodeHealth>,
    pub(super) admission: Admission,
    pub(super) http_admission: Admission,
    pub(super) client_port: ClientPort,
    /// `None`: connections stay on the accepting shard.
    pub(super) affinity: Option<ShardAffinity>,
    /// Sync notifications from the state store, per shard.
    pub(super) synced: Arc<[flume::Receiver<Synced>]>,
    /// By listener, by shard.
    pub(super) listeners: Arc<Listeners>,
    pub(super) running: Arc<OnceLock<RunningShards>>,
    pub(super) watchdog: ShutdownWatchdog,
    pub(super) restart: RestartHandle,
    pub(super) pauses: PauseStore,
    pub(super) cluster: ClusterParts,
    /// The server certificate for client TLS.
    pub(super) tls: Option<ClientTls>,
    /// Whether all client ports use TLS, rather than only `wssAddr`.
    pub(super) is_tls_everywhere: bool,
    /// Signalled by each shard when it accepts clients, and once by the health monitor.
    pub(super) serving: flume::Sender<()>,
    pub(super) backups: BackupService,
    pub(super) webhooks: Webhooks,
    pub(super) hooks: Hooks,
    pub(super) plugins: jindou_plugins::PluginService,
    pub(super) datasource: Datasource,
    pub(super) jwt_verifier: Option<JwtService>,
    pub(super) prometheus: Prometheus,
    pub(super) testers: LoadTesters,
    /// The CPUs that the process may use.
    pub(super) cpus: Arc<[usize]>,
}

/// Adapts the core state machine to the network driver.
struct CoreMachine {
    shard: Shard,
    counters: Arc<Counters>,
    /// Tells the client API when to shed requests; `None` if it is off.
    is_congested: Option<Rc<Cell<bool>>>,
}

impl Machine for CoreMachine {
    fn step(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
        self.counters.allocations.set(jindou_allocator::allocation_count());
        let outcome = self.shard.step(now, inbox, outbox);
        if let Some(is_congested) = &self.is_congested {
            is_congested.set(self.shard.is_congested());
        }
        outcome
    }

    fn is_idle(&self) -> bool {
        self.shard.is_idle()
    }

    fn unfinished(&self) -> String {
        self.shard.describe_pending()
    }
}

/// Runs a shard until shutdown. An error stops the node.
pub(super) async fn run(context: ShardContext, parts: ShardDeps) {
    super::cpu_starvation::watch_this_thread();
    let (stop, health, watchdog) =
        (context.stop.clone(), parts.health.clone(), parts.watchdog.clone());
    let shard = context.shard.0;
    let fail = move |error: &anyhow::Error| {
        tracing::error!(shard, error = %format_args!("{error:#}"), "shard failed; stopping node");
        health.set_fatal_error(format!("shard {shard} failed: {error:#}"));
        watchdog.arm(ShutdownCause::FatalError);
        stop.drain();
    };
    if let Err(error) = Box::pin(try_run(context, parts, &fail)).await {
        fail(&error);
    }
}

async fn try_run(
    context: ShardContext,
    parts: ShardDeps,
    fail: &(impl Fn(&anyhow::Error) + Clone + 'static),
) -> anyhow::Result<()> {
    let (handle, id) = (context.handle.clone(), context.shard);
    let seed = random::seed().context("failed to read random bytes")?;
    install_task_queue();
    let shard = Shard::new(id, parts.settings.clone(), seed);
    let is_congested = Rc::new(Cell::new(false));
    let core = CoreMachine {
        shard,
        counters: handle.counters().clone(),
        is_congested: parts.api.client.is_some().then(|| is_congested.clone()),
    };
    let waker = handle.waker();
    let (completions, completed) = completions(id, Arc::new(move || waker.wake()));
    let inbound = Rc::new(Inbound::new(&handle, parts.backups.server.clone()));
    let links = parts.cluster.links(&handle, inbound.clone());
    let groups = Groups::new(Setup {
        node: parts.settings.node,
        log: parts.storage.log(),
        state: parts.storage.state(),
        wal: parts.storage.take_wal(),
        completions: completions.clone(),
        sink: sink(&handle, &parts),
        transport: Rc::new(LinkTransport(links.clone())),
        router: parts.router.clone(),
        positions: parts.cluster.positions.clone(),
        options: parts.cluster.options(),
    })?;
    let listeners = Listeners::of_shard(&parts.listeners.cluster, id)?;
    let (control, host) = parts.cluster.control(&handle, &parts, &links, &groups, listeners);
    inbound.open(&groups, &control);
    forward_storage_events(&handle, &parts, &groups, completed.clone());
    let executor = executor(id, &parts, &groups, &links, completions);
    attach_components(&handle, &parts, &control, &groups);
    let driver = Driver::new(context, core, executor)?;
    let _keeping = jindou_allocator::enable_thread_cache();
    spawn_ticker(&handle, &groups, &parts, host.clone(), fail.clone());
    let opening = async {
        serve(&handle, id, &parts, (&control, &host), &is_congested, fail)?;
        open_groups(id, &parts, &control, fail).await
    };
    // Opening Raft groups needs the driver, so run both. A shutdown cancels the opening.
    let driving = Box::pin(driver.run());
    if let Either::Left((opened, driving)) = select(Box::pin(opening), driving).await {
        if let Err(error) = &opened {
            fail(error);
        }
        driving.await;
    }
    parts.backups.on_shard_stopped(&control);
    close(&groups, || drain_completions(&completed, &groups, &handle)).await;
    Ok(())
}

/// Passes the storage's completions and sync notifications to the Raft groups.
fn forward_storage_events(
    handle: &Handle,
    parts: &ShardDeps,
    groups: &Groups,
    completed: flume::Receiver<Completion>,
) {
    {
        let groups = groups.clone();
        // The turn that follows then also sends the responses and applies the commits that result.
        handle.add_source(move |handle| {
            run_tasks_woken_by(|| drain_completions(&completed, &groups, handle))
        });
    }
    if let Some(synced) = parts.synced.get(usize::from(handle.shard().0)).cloned() {
        let groups = groups.clone();
        handle.add_source(move |_| {
            for moved in synced.try_iter() {
                groups.synced(&moved);
            }
            false
        });
    }
}

fn executor(
    id: ShardId,
    parts: &ShardDeps,
    groups: &Groups,
    links: &Links,
    completions: CompletionSender,
) -> NodeExecutor {
    NodeExecutor {
        groups: groups.clone(),
        state: parts.storage.state(),
        completions,
        links: links.clone(),
        router: parts.router.clone(),
        health: parts.health.clone(),
        cluster: parts.cluster.common.clone(),
        mailboxes: parts.cluster.mailboxes.clone(),
        backups: parts.backups.clone(),
        retention: parts.api.retention_triggers.clone(),
        pauses: parts.pauses.clone(),
        webhooks: parts.webhooks.clone(),
        hooks: parts.hooks.clone(),
        shard: id,
        datasource: parts.datasource.clone(),
        jwt_verifier: parts.jwt_verifier.clone(),
        proposals: Vec::new(),
    }
}

/// Lets the node-wide components send events to this shard.
fn attach_components(handle: &Handle, parts: &ShardDeps, control: &Control, groups: &Groups) {
    let id = handle.shard();
    disk_space::attach(handle, parts, control, groups);
    parts.pauses.attach(handle, parts.cluster.common.clone());
    parts.webhooks.attach(handle, id);
    parts.hooks.attach(handle, id);
    parts.datasource.attach(handle, id);
    parts.jwt_verifier.iter().for_each(|jwts| jwts.attach(handle, id));
}

/// Opens the shard's Raft groups, once the node belongs to a cluster. The first shard then starts
/// the control plane's background work.
async fn open_groups(
    id: ShardId,
    parts: &ShardDeps,
    control: &Control,
    fail: &(impl Fn(&anyhow::Error) + Clone + 'static),
) -> anyhow::Result<()> {
    control.bootstrap(&parts.raft_groups_of(id)).await.map_err(anyhow::Error::msg)?;
    if id == ShardId(0) {
        parts.pauses.may_call_out.get_or_init(|| ());
        let (control, fail) = (control.clone(), fail.clone());
        drop(Runtime::spawn(async move {
            if let Err(reason) = control.reconcile().await {
                fail(&anyhow::Error::msg(reason));
            }
        }));
    }
    Ok(())
}

/// Stops the Raft groups. The driver has exited, so this polls the storage completions that a
/// pending vote or append still needs.
async fn close(groups: &Groups, poll_completions: impl Fn() -> bool) {
    logging::mute_openraft();
    let polling = async {
        loop {
            while poll_completions() {}
            Runtime::sleep(COMPLETION_POLL_INTERVAL).await;
        }
    };
    let closing = Runtime::timeout(CLOSE_TIMEOUT, groups.shutdown());
    if let Either::Left((Err(_), _)) = select(Box::pin(closing), Box::pin(polling)).await {
        tracing::warn!(timeout = ?CLOSE_TIMEOUT, "timed out stopping Raft groups");
    }
}

/// Forwards Raft group events to the shard's inbox. Stored metadata is applied at once, before any
/// peer handshake.
fn sink(handle: &Handle, parts: &ShardDeps) -> Sink {
    let (handle, mailboxes) = (handle.clone(), parts.cluster.mailboxes.clone());
    let cluster = parts.cluster.common.clone();
    let (health, backups) = (parts.health.clone(), parts.backups.clone());
    let pauses = parts.pauses.clone();
    Rc::new(move |event| {
        if let Event::RaftGroupOpened { raft_group: METADATA_GROUP, rows } = &event {
            for (key, value) in &rows.cluster {
                cluster.metadata.apply(key, value);
                health.disk_space.on_cluster_key(key, value);
                backups.on_cluster_key(key, value);
                pauses.on_cluster_key(key, value, &cluster);
            }
            mailboxes.wake_all();
        }
        handle.push(event);
    })
}

/// Ticks the Raft groups. A failed group stops the node: otherwise peers would see it as alive and
/// wait for that group forever.
fn spawn_ticker(
    handle: &Handle,
    groups: &Groups,
    parts: &ShardDeps,
    host: Rc<NodeHost>,
    fail: impl Fn(&anyhow::Error) + 'static,
) {
    let (handle, groups) = (handle.clone(), groups.clone());
    let (storage, removed_replica_time) = (parts.storage.clone(), parts.removed_replica_time);
    let health = parts.health.clone();
    let mut released_ms = 0;
    drop(Runtime::spawn(async move {
        loop {
            let now_ms = handle.now().mono_ms;
            if now_ms >= released_ms + MEMORY_RELEASE_MS {
                released_ms = now_ms;
                jindou_allocator::release_unused();
            }
            if groups.failed() > 0 {
                return fail(&anyhow::anyhow!("a Raft group stopped unexpectedly"));
            }
            host.withdraw_if_stalled();
            let next_ms = groups.tick(now_ms);
            groups.delete_removed_replicas(&storage, removed_replica_time, |it| health.serves(it));
            let delay_ms = next_ms.saturating_sub(now_ms).clamp(TICK_MIN_MS, TICK_MAX_MS);
            // Align regular ticks. For a deadline, this costs only one extra early check.
            let delay_ms = aligned_delay_ms(delay_ms, handle.now().unix_ms);
            Runtime::sleep(Duration::from_millis(delay_ms)).await;
        }
    }));
}

/// Starts the readiness checks, and provides the manager token of a closed profile.
fn spawn_monitor(admin: ClusterAdmin, parts: &ShardDeps, fail: impl Fn(&anyhow::Error) + 'static) {
    let (needs_token, serving) = (parts.api.generates_manager_token, parts.serving.clone());
    let can_show_token = logging::has_stdout();
    if needs_token && can_show_token {
        drop(Runtime::spawn(admin.clone().ensure_manager_token()));
    }
    drop(Runtime::spawn(async move {
        if needs_token && !can_show_token && !admin.has_manager_token().await {
            return fail(&anyhow::anyhow!(super::TOKEN_NEEDS_STDOUT));
        }
        admin.monitor_groups(serving).await;
    }));
}

/// Samples metrics at wall-clock multiples of the interval, so that samples align across nodes.
fn spawn_sampler(handle: &Handle, api: &Rc<Api>) {
    let (handle, api) = (handle.clone(), api.clone());
    drop(Runtime::spawn(async move {
        loop {
            let passed_ms = handle.now().unix_ms.rem_euclid(SAMPLE_MS);
            let delay_ms = u64::try_from(SAMPLE_MS - passed_ms).unwrap_or(1);
            Runtime::sleep(Duration::from_millis(delay_ms)).await;
            api.take_sample().await;
        }
    }));
}

/// Runs retention and erasure for the Raft groups that the shard leads.
fn spawn_jobs(id: ShardId, api: Rc<Api>) {
    drop(Runtime::spawn(async move {
        api.run_jobs(id, &|ms| Box::pin(Runtime::sleep(Duration::from_millis(ms)))).await;
    }));
}

impl ShardDeps {
    /// The groups of a shard.
    fn raft_groups_of(&self, id: ShardId) -> Vec<RaftGroupId> {
        let settings = &self.settings;
        let mut raft_groups: Vec<RaftGroupId> = (0..settings.raft_group_count)
            .map(RaftGroupId)
            .filter(|raft_group| ShardId::of(*raft_group, settings.shard_count) == id)
            .collect();
        if id == ShardId(0) {
            raft_groups.push(METADATA_GROUP);
        }
        raft_groups
    }
}

/// Opens this shard's listeners: HTTP at once, so that /health responds, and client ports once
/// the node is first ready. Until then, clients wait in the listen backlog. A CONNECT for a
/// leaderless group would be rejected, and some SDKs never retry after a rejection.
fn serve(
    handle: &Handle,
    id: ShardId,
    parts: &ShardDeps,
    (control, host): (&Control, &Rc<NodeHost>),
    is_congested: &Rc<Cell<bool>>,
    fail: &(impl Fn(&anyhow::Error) + Clone + 'static),
) -> anyhow::Result<()> {
    let own =
        |listener| Listeners::of_shard(listener, id).context("failed to clone listening socket");
    let shared = NodeShared {
        layout: parts.cluster.layout(),
        shard_count: parts.settings.shard_count,
        health: parts.health.clone(),
        running: parts.running.clone(),
        storage: parts.storage.clone(),
        prometheus: parts.prometheus.clone(),
        testers: parts.testers.clone(),
        plugins: parts.plugins.clone(),
    };
    let admin = ClusterAdmin::new(control.clone(), host.clone());
    let node = ShardNode {
        handle: handle.clone(),
        admin: admin.clone(),
        backups: parts.backups.attach(control, host),
        shared: shared.clone(),
        random: RefCell::new(random::Random::new()),
    };
    let api = Rc::new(Api::new(node, parts.api.clone()));
    let large = LargeRequests::new(handle, &api, shared, parts);
    // Once per shard.
    let _ = host.api.set(Rc::downgrade(&api));
    if id == ShardId(0) {
        spawn_sampler(handle, &api);
        spawn_monitor(admin, parts, fail.clone());
        let (control, storage) = (control.clone(), parts.storage.clone());
        drop(Runtime::spawn(async move { control.sync_purge_switch(&storage).await }));
    }
    spawn_jobs(id, api.clone());
    parts.converter.iter().for_each(|converter| converter.attach(id, &api));
    parts.webhooks.attach_recipient_lookups(handle, id, &api);
    parts.plugins.attach(handle, id, &api);
    let listeners = &parts.listeners;
    let http_listeners = [
        (&listeners.http, HttpListener::Api),
        (&listeners.manager, HttpListener::Manager),
        (&listeners.metrics, HttpListener::Metrics),
    ];
    for (sockets, listener) in http_listeners {
        for socket in own(sockets)? {
            let service = Rc::new(Service { api: api.clone(), large: large.clone(), listener });
            handle.serve_http(socket, parts.http_admission.clone(), parts.http, service)?;
        }
    }
    for socket in own(&listeners.client_api)? {
        parts.client_port.serve(handle, socket, &api, is_congested)?;
    }
    for socket in own(&listeners.demo)? {
        parts.client_port.serve_demo(handle, socket, &api, is_congested)?;
    }
    let mut waiting = Vec::new();
    let tls = parts.tls.as_ref();
    let everywhere = tls.filter(|_| parts.is_tls_everywhere);
    for (sockets, port, tls) in [
        (&listeners.tcp, Port::Tcp, everywhere),
        (&listeners.ws, Port::Ws, everywhere),
        (&listeners.wss, Port::Ws, tls),
    ] {
        waiting.extend(own(sockets)?.into_iter().map(|socket| (socket, port, tls.cloned())));
    }
    let (admission, health) = (parts.admission.clone(), parts.health.clone());
    let (serving, fail) = (parts.serving.clone(), fail.clone());
    let (has_id_times, affinity) = (host.has_id_times.clone(), parts.affinity.clone());
    handle.add_source(move |handle| {
        if !waiting.is_empty()
            && has_id_times.get()
            && health.has_served()
            && health.pauses.suspension().is_none()
        {
            let open = |(socket, port, tls)| match (tls, port, &affinity) {
                (Some(tls), ..) => handle.listen_tls(socket, port, admission.clone(), tls),
                (None, Port::Tcp, Some(affinity)) => {
                    handle.listen_with_affinity(socket, admission.clone(), affinity.clone())
                }
                (None, ..) => handle.listen(socket, port, admission.clone()),
            };
            if let Err(error) = waiting.drain(..).try_for_each(open) {
                fail(&anyhow::Error::new(error).context("failed to open client listeners"));
            }
            // The receiver is gone if the node is stopping.
            let _ = serving.send(());
        }
        false
    });
    Ok(())
}

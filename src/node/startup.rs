//! Node startup: builds the components from the configuration and starts the shards.

use std::{
    sync::{Arc, OnceLock},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use jindou_api::{ApiSettings, Pause};
use jindou_cluster::Router;
use jindou_core::model::id::{LogId, NodeId, RaftGroupId, ShardId, SlotLayout};
use jindou_integrations::{
    datasource::Datasource, hooks::Hooks, jwt::JwtService, shards::Shards, trust_roots,
    webhook::Webhooks,
};
use jindou_net::{
    Admission, DriverKind, NetSettings, PerAddressLimit, Probe, ShardsSettings, allowed_cpus, probe,
};
use jindou_plugins::PluginService;
use jindou_storage::{
    OnIdle, Partitioning, PurgeOptions, Storage, StorageError, StorageOptions, data_dir::DataDir,
};

use super::{
    RunningShards,
    certificate::Certificates,
    cluster::{ClusterParts, ClusterSettings},
    conversion::{self, Converter},
    disk_space, disk_watchdog,
    fd_budget::FdBudget,
    health::NodeHealth,
    http_api::{
        client_port::ClientPort, load_testers::LoadTesters, operator_file, prometheus::Prometheus,
    },
    integration_settings,
    listeners::Listeners,
    pauses::PauseStore,
    restart::RestartHandle,
    settings, shard,
    shard::{ShardDeps, Synced},
    shutdown::RunningNode,
    shutdown_watchdog::{ShutdownCause, ShutdownWatchdog},
};
use crate::{
    backup::node::BackupService,
    config::{Config, Role, Tls},
    logging::FOCUS,
    systemd,
};

/// Starts a node. Calls `serving` once all shards accept clients.
pub(super) fn start(
    config: &Config,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<RunningNode> {
    anyhow::ensure!(
        config.cluster.role == Role::Replica,
        "cluster.role must be replica: proxy nodes are not supported yet"
    );
    let started_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
    if DataDir::read_layout(&config.data_dir)?.is_none() {
        super::volatile_storage::check_new_node(config)?;
    }
    super::volatile_storage::log(config);
    let shard_count = settings::shard_count(config);
    let driver = choose_driver(config, shard_count)?;
    jindou_net::use_short_time_slices();
    let file_max = jindou_net::raise_open_files().context("failed to raise the open file limit")?;
    let certificates = Certificates::read(config)?;
    let trust_roots = trust_roots::tls(config.integrations.ca_file.as_deref())?;
    // Bind first, so that a port conflict fails before storage is opened.
    let listeners = Listeners::bind(&config.listen, shard_count)?;
    let (socket_count, http_socket_count) = (listeners.count(), listeners.http_count());
    // Recovery can take long. Callers must fail over meanwhile, and not wait in a listen backlog.
    drop(listeners);
    let watchdog = ShutdownWatchdog::start(config.limits.drain_time_max)?;

    let is_converting = conversion::begin(config)?;
    let layout =
        super::layout::settings(config).at_startup(DataDir::read_layout(&config.data_dir)?);
    let peers = config.cluster.init_nodes.len().saturating_sub(1);
    let fd_budget = FdBudget::new(file_max, shard_count, socket_count, peers, layout.group_count)
        .with_http_reserve(http_socket_count);
    let core = Arc::new(settings::core(config, layout));
    let cluster =
        ClusterSettings::from_config(config, shard_count, layout, certificates.cluster())?;
    let io_uring = driver.kind == DriverKind::IoUring;
    let health = Arc::new(NodeHealth::new(core.raft_group_count, io_uring, started_ms));
    health.pauses.set(Pause::Conversion, is_converting);
    let tls = certificates.client();
    let reload = certificates.watch(health.clone())?;
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (0..shard_count).map(|_| flume::unbounded::<Synced>()).unzip();
    let running = Arc::new(OnceLock::new());
    let wal_count = if io_uring { shard_count } else { 0 };
    let space_monitor = disk_space::Monitor::new(config, health.clone());
    let storage = open_storage(
        config,
        layout,
        (fd_budget, wal_count),
        &health,
        &watchdog,
        senders,
        &running,
    )?;
    let storage = Arc::new(storage);
    let listeners = Arc::new(Listeners::bind(&config.listen, shard_count)?);
    listeners.log();
    let operator = operator_file::renew(config, listeners.api_address()?)?;
    let fd_budget = fd_budget.with_partitions(storage.partition_count());
    fd_budget.log_capacity(config.limits.connection_max);
    let cluster = ClusterParts::new(cluster, &storage, &health, fd_budget.nodes())?;
    disk_watchdog::start(&config.data_dir, health.clone())?;
    disk_space::start_usage_monitor(
        config.data_dir.clone(),
        Arc::downgrade(&storage),
        health.clone(),
    )?;
    space_monitor.start(&storage)?;
    let node = NodeId(config.cluster.node_id.into());
    let restart = RestartHandle::new(running.clone(), watchdog.clone());
    let pauses = PauseStore::open(config, health.pauses.clone(), restart.clone())?;
    let shard_set = Shards::new(shard_count);
    let webhooks = Webhooks::start(
        &(&config.integrations).into(),
        node,
        &trust_roots,
        &shard_set,
        health.webhooks.clone(),
    )?;
    let hook_settings = integration_settings::hooks(config);
    let hooks = Hooks::start(&hook_settings, &trust_roots, &shard_set, &health.hook_failures)?;
    let plugin_settings =
        integration_settings::plugins(config, health.plugins.clone(), pauses.may_call_out.clone());
    let plugins = PluginService::start(plugin_settings, &hooks, &webhooks, &shard_set);
    let prometheus = Prometheus::start(&config.integrations, trust_roots.clone())?;
    let testers = LoadTesters::start(&config.admission, &trust_roots)?;
    let client_jwt = integration_settings::client_jwt(config);
    let jwt_verifier = JwtService::start(client_jwt.as_ref(), trust_roots.clone(), &shard_set)?;
    let datasource = Datasource::start(
        config.integrations.datasource.clone(),
        trust_roots,
        &shard_set,
        health.datasource_failures.clone(),
        pauses.may_call_out.clone(),
    )?;
    let (api, router) = (settings::api(config), Router::new(node, shard_count, layout.group_count));
    let backups = BackupService::start(config, &storage, &cluster, &router, &health, &api.backups)?;
    let converter = Converter::start(config, &shard_set, &health, &pauses, &running, &api)?;
    let cpus = allowed_cpus().unwrap_or_default();
    let parts = ShardDeps {
        cpus: cpus.clone().into(),
        settings: core,
        api: ApiSettings {
            pauses: pauses.active.clone(),
            word_list: hooks.word_list(),
            operator,
            ..api
        },
        http: settings::http(config, fd_budget.http_reserve_count),
        storage: storage.clone(),
        removed_replica_time: config.retention.purge_time / 8,
        router,
        converter,
        health: health.clone(),
        admission: Admission::with_fd_limit(
            fd_budget.clients(),
            config.limits.connection_max,
            settings::per_address(config),
        ),
        http_admission: Admission::with_fd_limit(
            fd_budget.clients(),
            config.limits.connection_max,
            PerAddressLimit::default(),
        ),
        client_port: ClientPort::new(config, &fd_budget, tls.as_ref()),
        affinity: settings::shard_affinity(layout.group_count, shard_count),
        synced: receivers.into(),
        listeners,
        running: running.clone(),
        watchdog: watchdog.clone(),
        restart: restart.clone(),
        pauses: pauses.clone(),
        cluster: cluster.clone(),
        serving: notify_when_ready(shard_count, serving)?,
        tls,
        is_tls_everywhere: config.listen.tls == Tls::Own,
        backups: backups.clone(),
        webhooks: webhooks.clone(),
        hooks,
        plugins: plugins.clone(),
        datasource,
        jwt_verifier,
        prometheus,
        testers,
    };
    let shards = jindou_net::start(
        &ShardsSettings {
            shard_count,
            cpus: settings::pinned_cpus(config, &cpus),
            driver: driver.kind,
            net: NetSettings {
                accept_count: fd_budget.accept_count,
                ring: driver.ring,
                ..settings::net(config)
            },
        },
        async move |context| Box::pin(shard::run(context, parts)).await,
    )?;
    let wakers: Vec<_> = (0..shard_count).filter_map(|n| shards.waker(ShardId(n))).collect();
    cluster.mailboxes.open(wakers.clone());
    shard_set.set_wakers(wakers.clone());
    let stop = shards.stop();
    let counters = shards.counters().to_vec();
    // A Raft group may have become ready before the wakers existed.
    running.get_or_init(|| RunningShards { wakers, stop: stop.clone(), counters }).wake();
    pauses.restart_if_needed();
    if health.fatal_error().is_some() {
        // Storage failed before it could stop the shards.
        stop.drain();
    }
    tracing::info!(target: FOCUS, version = env!("JINDOU_VERSION"), node = config.cluster.node_id, shards = shard_count, slots = layout.slot_count, raft_groups = layout.group_count, partitions = storage.partition_count(), data_dir = %config.data_dir.display(), "node started");
    systemd::notify("READY=1", "node started");
    Ok(RunningNode {
        shards,
        health,
        watchdog,
        restart,
        mailboxes: cluster.mailboxes,
        reload,
        plugins,
        storage,
        backups,
        webhooks,
    })
}

/// Probes for the network I/O driver and logs the choice.
fn choose_driver(config: &Config, shard_count: u16) -> anyhow::Result<Probe> {
    let driver = probe(settings::driver(config), shard_count)?;
    match &driver.reason {
        Some(reason) => {
            tracing::warn!(driver = %driver.kind, %reason, "io_uring unavailable; using fallback I/O driver")
        }
        None if driver.ring.is_small() => {
            tracing::warn!(driver = %driver.kind, "using small io_uring rings; before Linux 5.12, raise the locked memory limit (ulimit -l, LimitMEMLOCK=)")
        }
        None => tracing::info!(driver = %driver.kind, "selected I/O driver"),
    }
    Ok(driver)
}

/// Spawns a thread that calls `serving` once every shard accepts clients and the health monitor has
/// confirmed all Raft groups.
fn notify_when_ready(
    shard_count: u16,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<flume::Sender<()>> {
    let (sender, opened) = flume::unbounded();
    thread::Builder::new().name("serving".into()).spawn(move || {
        if (0..=shard_count).all(|_| opened.recv().is_ok()) {
            tracing::info!(target: FOCUS, "accepting clients");
            systemd::notify("", "accepting clients");
            serving();
        }
    })?;
    Ok(sender)
}

/// The requested number of state partitions.
pub(crate) fn partitioning(config: &Config, group_count: u16) -> Partitioning {
    match config.storage.partition_count {
        Some(count) => Partitioning::AtLeast(count.min(group_count)),
        None => Partitioning::Auto { shard_count: settings::shard_count(config), group_count },
    }
}

/// Opens the data directory and forwards sync notifications to their shards. A storage failure stops
/// the node, and no further write is acknowledged.
fn open_storage(
    config: &Config,
    layout: SlotLayout,
    (fd_budget, wal_count): (FdBudget, u16),
    health: &Arc<NodeHealth>,
    watchdog: &ShutdownWatchdog,
    senders: Vec<flume::Sender<Synced>>,
    running: &Arc<OnceLock<RunningShards>>,
) -> anyhow::Result<Storage> {
    let on_fatal = {
        let (health, watchdog, running) = (health.clone(), watchdog.clone(), running.clone());
        move |error: &StorageError| {
            tracing::error!(%error, "storage failed; stopping node");
            health.set_fatal_error(format!("the storage failed: {error}"));
            watchdog.arm(ShutdownCause::StorageFailure);
            if let Some(running) = running.get() {
                running.stop.drain();
            }
        }
    };
    let shard_count = settings::shard_count(config);
    let on_synced = {
        let running = running.clone();
        move |moved: &[(RaftGroupId, LogId)]| {
            for (shard, sender) in (0..shard_count).zip(&senders) {
                let mut hosted = moved.to_vec();
                hosted.retain(|(raft_group, _)| ShardId::of(*raft_group, shard_count).0 == shard);
                // Sending fails if the shard has exited.
                if !hosted.is_empty()
                    && sender.send(hosted).is_ok()
                    && let Some(waker) =
                        running.get().and_then(|running| running.wakers.get(usize::from(shard)))
                {
                    waker.wake();
                }
            }
        }
    };
    let storage = Storage::open(&StorageOptions {
        path: config.data_dir.clone(),
        node: NodeId(config.cluster.node_id.into()),
        layout,
        partitioning: partitioning(config, layout.group_count),
        state_cache_size: config.memory.block_cache_max as u64,
        buffer_size_max: config.memory.storage_buffers_max as u64,
        open_count_max: fd_budget.open_count,
        wal_count,
        state_sync_interval: jindou_storage::STATE_SYNC_INTERVAL,
        on_fatal: Arc::new(on_fatal),
        on_synced: Arc::new(on_synced),
        on_idle: OnIdle::new(jindou_allocator::release_unused),
    })?;
    let health = health.clone();
    storage.start_purge(PurgeOptions {
        // The retention job has the first half, to delete expired and trimmed rows.
        deadline: config.retention.purge_time / 2,
        is_disk_low: Box::new(move || health.disk_space.is_low()),
    })?;
    Ok(storage)
}

//! Node lifecycle: wires the components from the configuration, runs them and shuts them down.

mod again;
mod certificate;
mod cluster;
mod datasource;
mod disk_space;
mod disk_watchdog;
mod executor;
mod files;
mod guard;
mod health;
mod hooks;
mod http;
mod jwt;
mod large;
mod listeners;
mod plugins;
mod process;
mod programs;
mod prometheus;
mod settings;
mod shard;
mod signals;
mod testers;
mod webhook;

use std::{
    sync::{Arc, OnceLock},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, bail};
use jindou_cluster::Router;
use jindou_core::id::{LogId, NodeId, ShardId, SlotId, Slots};
use jindou_net::{
    Admission, ClientTls, Counters, DriverKind, NetSettings, PerAddress, Probe, ShardWaker,
    ShardsSettings, Stop, allowed_cpus, probe,
};
use jindou_storage::{OnIdle, Storage, StorageError, StorageOptions, dir::DataDir};

use self::{
    again::Again,
    cluster::{ClusterParts, ClusterSettings, Mailboxes},
    datasource::Datasource,
    files::Files,
    guard::{Cause, Guard, StopTimes},
    health::NodeHealth,
    hooks::Hooks,
    jwt::Jwts,
    listeners::Listeners,
    plugins::Errands,
    programs::Programs,
    prometheus::Prometheus,
    shard::{Parts, Synced},
    signals::Heed,
    testers::Testers,
    webhook::Webhooks,
};
pub use self::{again::Ended, signals::Signals};
use crate::config::{Config, Role, Tls};
use crate::log::FOCUS;
use crate::{memory, systemd, trust};

/// Runs a node until it is stopped or must restart, and returns after a clean drain. Calls
/// `serving` once all shards accept clients.
///
/// # Errors
/// Startup failed, or a fatal error stopped the node. No acknowledged write is lost.
pub fn run(
    config: &Config,
    signals: &Signals,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<Ended> {
    anyhow::ensure!(
        config.cluster.role == Role::Replica,
        "cluster.role must be replica: proxy nodes are not supported yet"
    );
    let started_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
    let shard_count = settings::shard_count(config);
    let driver = choose_driver(config, shard_count)?;
    jindou_net::take_short_turns();
    let file_max =
        jindou_net::raise_open_files().context("failed to raise the open file limit")?;
    let tls = config.listen.certificate.as_ref().map(certificate::read).transpose()?;
    let trusted = trust::tls(config.outside.ca_file.as_deref())?;
    // Bind first, so that a port conflict fails before storage is opened.
    let listeners = Arc::new(Listeners::bind(&config.listen, shard_count)?);
    let called = listeners.api_ports();
    let peers = config.cluster.init_nodes.len();
    let files = Files::share(file_max, shard_count, listeners.count(), peers);
    files.tell(config.limits.connection_max);
    let guard = Guard::start(config.limits.drain_time_max)?;

    let slots = settings::slots(config, DataDir::look(&config.data_dir)?);
    let core = Arc::new(settings::core(config, slots));
    let cluster = ClusterSettings::of(config, shard_count, slots)?;
    let io_uring = driver.kind == DriverKind::IoUring;
    let health = Arc::new(NodeHealth::new(core.slot_count, io_uring, started_ms));
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (0..shard_count).map(|_| flume::unbounded::<Synced>()).unzip();
    let running = Arc::new(OnceLock::new());
    let wal_count = if io_uring { shard_count } else { 0 };
    let space_monitor = disk_space::Monitor::new(config, health.clone());
    let storage =
        open_storage(config, slots, (files, wal_count), &health, &guard, senders, &running)?;
    let storage = Arc::new(storage);
    let cluster = ClusterParts::new(cluster, &storage, &health, files.nodes())?;
    disk_watchdog::start(&config.data_dir, health.clone())?;
    process::count_disk(config.data_dir.clone(), health.clone())?;
    space_monitor.start()?;
    let webhooks = Webhooks::start(config, &trusted, shard_count, &running, &health)?;
    let failures = &health.hook_failures;
    let hooks = Hooks::start(config, &trusted, shard_count, &running, failures)?;
    let errands = Errands::new(shard_count, &running);
    let plugins = plugins::Host::start(config, (&hooks, &webhooks), (errands, &health.plugins));
    let again = Again::new(running.clone(), guard.clone());
    let prometheus = Prometheus::start(&config.outside, trusted.clone())?;
    let testers = Testers::start(&config.admission, &trusted)?;
    let client_jwt = config.admission.client_jwt.as_ref();
    let jwts = Jwts::start(client_jwt, trusted.clone(), shard_count, &running)?;
    let datasource = Datasource::start(&config.outside, trusted, shard_count, &running, &health)?;
    let cpus = allowed_cpus().unwrap_or_default();
    let parts = Parts {
        cpus: cpus.clone().into(),
        settings: core,
        api: settings::api(config),
        http: settings::http(config),
        storage: storage.clone(),
        router: Router::new(NodeId(config.cluster.node_id.into()), shard_count, slots.count),
        health: health.clone(),
        admission: Admission::within(
            files.clients(),
            config.limits.connection_max,
            settings::per_address(config),
        ),
        http_admission: Admission::within(
            files.clients(),
            config.limits.connection_max,
            PerAddress::default(),
        ),
        homes: settings::homes(slots.count, shard_count),
        synced: receivers.into(),
        listeners,
        running: running.clone(),
        guard: guard.clone(),
        again: again.clone(),
        cluster: cluster.clone(),
        serving: tell_serving(shard_count, serving)?,
        tls: tls.clone(),
        is_tls_everywhere: config.listen.tls == Tls::Own,
        webhooks: webhooks.clone(),
        hooks,
        plugins: plugins.clone(),
        datasource,
        jwts,
        prometheus,
        testers,
        programs: Programs::start(called)?,
    };
    let shards = jindou_net::start(
        &ShardsSettings {
            shard_count,
            cpus: settings::pinned_cpus(config, cpus),
            driver: driver.kind,
            net: NetSettings {
                accept_count: files.accept_count,
                ring: driver.ring,
                ..settings::net(config)
            },
        },
        async move |context| shard::run(context, parts).await,
    )?;
    let wakers: Vec<_> = (0..shard_count).filter_map(|n| shards.waker(ShardId(n))).collect();
    cluster.mailboxes.open(wakers.clone());
    let stop = shards.stop();
    let counters = shards.counters().to_vec();
    // A Raft group may have become ready before the wakers existed.
    running.get_or_init(|| Running { wakers, stop: stop.clone(), counters }).wake();
    if health.fault().is_some() {
        // Storage failed before it could stop the shards.
        stop.drain();
    }
    tracing::info!(target: FOCUS, node = config.cluster.node_id, shards = shard_count, data_dir = %config.data_dir.display(), "node started");
    systemd::tell("READY=1", "node started");
    let heeded = (health.clone(), guard.clone(), again.clone(), cluster.mailboxes, stop);
    heed(signals, config, tls, heeded)?;
    let ended = shards.wait();
    if ended.is_err() {
        guard.end(Cause::Fault);
    }
    plugins.close();
    storage.close();
    webhooks.finish();
    if let Some(fault) = health.fault() {
        bail!("{fault}");
    }
    ended?;
    tracing::info!(target: FOCUS, "stopped");
    match again.slot_count() {
        Some(slot_count) => {
            storage.dir().begin_again(slot_count)?;
            Ok(Ended::ToBeginAgain { ignores_hangup: signals.ignores_hangup() })
        }
        None => Ok(Ended::Stopped),
    }
}

/// Probes for the network I/O driver and logs the choice.
fn choose_driver(config: &Config, shard_count: u16) -> anyhow::Result<Probe> {
    let driver = probe(settings::driver(config), shard_count)?;
    match &driver.reason {
        Some(reason) => {
            tracing::warn!(driver = %driver.kind, %reason, "io_uring unavailable; using fallback I/O driver")
        }
        None if driver.ring.is_small() => tracing::warn!(driver = %driver.kind, "using small io_uring rings; before Linux 5.12, raise the locked memory limit (ulimit -l, LimitMEMLOCK=)"),
        None => tracing::info!(driver = %driver.kind, "selected I/O driver"),
    }
    Ok(driver)
}

/// Installs the signal handlers for draining and certificate reload.
fn heed(
    signals: &Signals,
    config: &Config,
    tls: Option<ClientTls>,
    (health, guard, again, mailboxes, stop): (Arc<NodeHealth>, Guard, Again, Mailboxes, Stop),
) -> anyhow::Result<()> {
    let watched = config.listen.certificate.clone().zip(tls);
    let certificate = watched.map(|(files, tls)| certificate::watch(files, tls)).transpose()?;
    let hand_over_max = StopTimes::within(config.limits.drain_time_max).hand_over;
    let drain = move || {
        again.tell_stop();
        guard.end(Cause::Told);
        systemd::tell("STOPPING=1", "draining");
        health.set_draining();
        mailboxes.hand_over(hand_over_max);
        stop.drain();
    };
    signals.heed(Heed { drain: Box::new(drain), reload: certificate });
    Ok(())
}

/// Spawns a thread that calls `serving` once every shard accepts clients and the health monitor has
/// confirmed all Raft groups.
fn tell_serving(
    shard_count: u16,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<flume::Sender<()>> {
    let (sender, opened) = flume::unbounded();
    thread::Builder::new().name("serving".into()).spawn(move || {
        if (0..=shard_count).all(|_| opened.recv().is_ok()) {
            tracing::info!(target: FOCUS, "accepting clients");
            systemd::tell("", "accepting clients");
            serving();
        }
    })?;
    Ok(sender)
}

/// Handles to the running shards, for components that start before them.
pub(crate) struct Running {
    pub(crate) wakers: Vec<ShardWaker>,
    stop: Stop,
    /// By shard.
    counters: Vec<Arc<Counters>>,
}

impl Running {
    pub(crate) fn wake(&self) {
        for waker in &self.wakers {
            waker.wake();
        }
    }
}

/// Opens the data directory and forwards sync notifications to every shard. A storage failure stops
/// the node, and no further write is acknowledged.
fn open_storage(
    config: &Config,
    slots: Slots,
    (files, wal_count): (Files, u16),
    health: &Arc<NodeHealth>,
    guard: &Guard,
    senders: Vec<flume::Sender<Synced>>,
    running: &Arc<OnceLock<Running>>,
) -> anyhow::Result<Storage> {
    let on_fatal = {
        let (health, guard, running) = (health.clone(), guard.clone(), running.clone());
        move |error: &StorageError| {
            tracing::error!(%error, "storage failed; stopping node");
            health.set_fault(format!("the storage failed: {error}"));
            guard.end(Cause::Storage);
            if let Some(running) = running.get() {
                running.stop.drain();
            }
        }
    };
    let on_synced = {
        let running = running.clone();
        move |moved: &[(SlotId, LogId)]| {
            for sender in &senders {
                // The shard may have exited.
                let _ = sender.send(moved.to_vec());
            }
            if let Some(running) = running.get() {
                running.wake();
            }
        }
    };
    let storage = Storage::open(&StorageOptions {
        path: config.data_dir.clone(),
        node: NodeId(config.cluster.node_id.into()),
        slots,
        state_cache_size: config.storage.cache_max,
        open_count_max: files.open_count,
        wal_count,
        state_sync_interval: config.storage.persist_interval,
        on_fatal: Arc::new(on_fatal),
        on_synced: Arc::new(on_synced),
        on_idle: OnIdle::new(memory::give_back),
    })?;
    Ok(storage)
}

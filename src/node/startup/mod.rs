//! Node startup: builds the components from the configuration and starts the shards.

mod foundation;
mod preflight;
mod services;
mod storage;

use std::thread;

use jindou_core::model::id::ShardId;
use jindou_net::{
    Admission, NetSettings, PerAddressLimit, Probe, Shards, ShardsSettings, allowed_cpus,
};

pub(crate) use self::storage::partitioning;
use self::{foundation::Foundation, preflight::Preflight, services::Services};
use super::{
    RunningShards,
    http_api::client_port::ClientPort,
    settings,
    shard::{self, ShardDeps},
    shutdown::RunningNode,
};
use crate::{
    config::{Config, Tls},
    logging::FOCUS,
    systemd,
};

/// Starts a node. Calls `serving` once all shards accept clients.
pub(super) fn start(
    config: &Config,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<RunningNode> {
    let (preflight, certificates) = Preflight::run(config)?;
    let foundation = Foundation::open(config, &preflight, certificates)?;
    let services = Services::start(config, &foundation, preflight.trust_roots)?;
    let parts = shard_deps(config, &foundation, &services, serving)?;
    let shards = start_shards(config, &foundation, &preflight.driver, parts)?;
    connect_shards(&shards, &foundation, &services);
    announce(config, &foundation);
    Ok(RunningNode {
        shards,
        health: foundation.health,
        watchdog: foundation.watchdog,
        restart: foundation.restart,
        mailboxes: foundation.cluster.mailboxes,
        reload: foundation.reload,
        plugins: services.plugins,
        storage: foundation.storage,
        backups: services.backups,
        webhooks: services.webhooks,
    })
}

fn shard_deps(
    config: &Config,
    foundation: &Foundation,
    services: &Services,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<ShardDeps> {
    let (fd_budget, shard_count) = (&foundation.fd_budget, foundation.core.shard_count);
    let admission = |per_address| {
        Admission::with_fd_limit(fd_budget.clients(), config.limits.connection_max, per_address)
    };
    Ok(ShardDeps {
        cpus: allowed_cpus().unwrap_or_default().into(),
        settings: foundation.core.clone(),
        api: services.api.clone(),
        http: settings::http(config, fd_budget.http_reserve_count),
        storage: foundation.storage.clone(),
        removed_replica_time: config.retention.purge_time / 8,
        router: services.router.clone(),
        converter: services.converter.clone(),
        health: foundation.health.clone(),
        admission: admission(settings::per_address(config)),
        http_admission: admission(PerAddressLimit::default()),
        client_port: ClientPort::new(config, fd_budget, foundation.tls.as_ref()),
        affinity: settings::shard_affinity(foundation.layout.group_count, shard_count),
        synced: foundation.synced.clone(),
        listeners: foundation.listeners.clone(),
        running: foundation.running.clone(),
        watchdog: foundation.watchdog.clone(),
        restart: foundation.restart.clone(),
        pauses: foundation.pauses.clone(),
        cluster: foundation.cluster.clone(),
        serving: notify_when_ready(shard_count, serving)?,
        tls: foundation.tls.clone(),
        is_tls_everywhere: config.listen.tls == Tls::Own,
        backups: services.backups.clone(),
        webhooks: services.webhooks.clone(),
        hooks: services.hooks.clone(),
        plugins: services.plugins.clone(),
        datasource: services.datasource.clone(),
        jwt_verifier: services.jwt_verifier.clone(),
        prometheus: services.prometheus.clone(),
        testers: services.testers.clone(),
    })
}

fn start_shards(
    config: &Config,
    foundation: &Foundation,
    driver: &Probe,
    parts: ShardDeps,
) -> anyhow::Result<Shards> {
    let settings = ShardsSettings {
        shard_count: foundation.core.shard_count,
        cpus: settings::pinned_cpus(config, &parts.cpus),
        driver: driver.kind,
        net: NetSettings {
            accept_count: foundation.fd_budget.accept_count,
            ring: driver.ring,
            ..settings::net(config)
        },
    };
    Ok(jindou_net::start(&settings, async move |context| {
        Box::pin(shard::run(context, parts)).await
    })?)
}

/// Lets the components that started earlier wake and stop the shards, and makes up for their
/// attempts to do so until now.
fn connect_shards(shards: &Shards, foundation: &Foundation, services: &Services) {
    let ids = (0..foundation.core.shard_count).map(ShardId);
    let wakers: Vec<_> = ids.filter_map(|id| shards.waker(id)).collect();
    foundation.cluster.mailboxes.open(wakers.clone());
    services.shard_set.set_wakers(wakers.clone());
    let stop = shards.stop();
    let counters = shards.counters().to_vec();
    // A Raft group may have become ready before the wakers existed.
    foundation
        .running
        .get_or_init(|| RunningShards { wakers, stop: stop.clone(), counters })
        .wake();
    foundation.pauses.restart_if_needed();
    if foundation.health.fatal_error().is_some() {
        // Storage failed before it could stop the shards.
        stop.drain();
    }
}

fn announce(config: &Config, foundation: &Foundation) {
    tracing::info!(
        target: FOCUS,
        version = env!("JINDOU_VERSION"),
        node = config.cluster.node_id,
        shards = foundation.core.shard_count,
        slots = foundation.layout.slot_count,
        raft_groups = foundation.layout.group_count,
        partitions = foundation.storage.partition_count(),
        data_dir = %config.data_dir.display(),
        "node started"
    );
    systemd::notify("READY=1", "node started");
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

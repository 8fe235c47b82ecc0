//! The second step of startup: recovers the storage, and sets up what all other components use.

use std::sync::{Arc, OnceLock};

use jindou_api::{OperatorCredential, Pause};
use jindou_core::{model::id::SlotLayout, settings::Settings};
use jindou_net::{ClientTls, DriverKind};
use jindou_storage::{Storage, data_dir::DataDir};

use super::{
    preflight::Preflight,
    storage::{self, StorageSizing},
};
use crate::{
    config::Config,
    node::{
        RunningShards,
        certificate::Certificates,
        cluster::{ClusterParts, ClusterSettings},
        conversion, disk_space, disk_watchdog,
        fd_budget::FdBudget,
        health::NodeHealth,
        http_api::operator_file,
        layout,
        listeners::Listeners,
        pauses::PauseStore,
        restart::RestartHandle,
        settings,
        shard::Synced,
        shutdown_watchdog::ShutdownWatchdog,
    },
};

pub(super) struct Foundation {
    pub(super) layout: SlotLayout,
    pub(super) core: Arc<Settings>,
    pub(super) fd_budget: FdBudget,
    pub(super) health: Arc<NodeHealth>,
    /// The server certificate for client TLS.
    pub(super) tls: Option<ClientTls>,
    /// Requests a certificate reload.
    pub(super) reload: Option<flume::Sender<()>>,
    pub(super) storage: Arc<Storage>,
    /// Sync notifications from the state store, per shard.
    pub(super) synced: Arc<[flume::Receiver<Synced>]>,
    pub(super) listeners: Arc<Listeners>,
    pub(super) operator: Option<OperatorCredential>,
    pub(super) cluster: ClusterParts,
    /// Empty until the shards have started.
    pub(super) running: Arc<OnceLock<RunningShards>>,
    pub(super) watchdog: ShutdownWatchdog,
    pub(super) restart: RestartHandle,
    pub(super) pauses: PauseStore,
}

impl Foundation {
    pub(super) fn open(
        config: &Config,
        preflight: &Preflight,
        certificates: Certificates,
    ) -> anyhow::Result<Self> {
        let shard_count = settings::shard_count(config);
        let watchdog = ShutdownWatchdog::start(config.limits.drain_time_max)?;
        let is_converting = conversion::begin(config)?;
        let layout = layout::settings(config).at_startup(DataDir::read_layout(&config.data_dir)?);
        let fd_budget = divide_descriptors(config, preflight, layout);
        let core = Arc::new(settings::core(config, layout));
        let cluster =
            ClusterSettings::from_config(config, shard_count, layout, certificates.cluster())?;
        let io_uring = preflight.driver.kind == DriverKind::IoUring;
        let health =
            Arc::new(NodeHealth::new(core.raft_group_count, io_uring, preflight.started_ms));
        health.pauses.set(Pause::Conversion, is_converting);
        let tls = certificates.client();
        let reload = certificates.watch(health.clone())?;

        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| flume::unbounded::<Synced>()).unzip();
        let running = Arc::new(OnceLock::new());
        let sizing = StorageSizing {
            layout,
            open_count_max: fd_budget.open_count,
            wal_count: if io_uring { shard_count } else { 0 },
        };
        let space_monitor = disk_space::Monitor::new(config, health.clone());
        let storage =
            Arc::new(storage::open(config, sizing, &health, &watchdog, senders, &running)?);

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
        let restart = RestartHandle::new(running.clone(), watchdog.clone());
        let pauses = PauseStore::open(config, health.pauses.clone(), restart.clone())?;
        Ok(Self {
            layout,
            core,
            fd_budget,
            health,
            tls,
            reload,
            storage,
            synced: receivers.into(),
            listeners,
            operator,
            cluster,
            running,
            watchdog,
            restart,
            pauses,
        })
    }
}

/// The budget without the state partitions, whose count is not known yet.
fn divide_descriptors(config: &Config, preflight: &Preflight, layout: SlotLayout) -> FdBudget {
    let Preflight { file_max, socket_count, http_socket_count, .. } = *preflight;
    let shard_count = settings::shard_count(config);
    let peers = config.cluster.init_nodes.len().saturating_sub(1);
    FdBudget::new(file_max, shard_count, socket_count, peers, layout.group_count)
        .with_http_reserve(http_socket_count)
}

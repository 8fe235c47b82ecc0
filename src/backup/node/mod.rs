//! A node's part in backups: it serves coordinators ([`crate::backup`]), and is one itself while it
//! leads the metadata group and `backup.destination` is set.

mod coordinator;
mod jobs;
mod local;
mod published;
mod server;

use std::{rc::Rc, sync::Arc};

use jindou_cluster::{Router, control::Control};
use jindou_storage::Storage;

pub(crate) use self::server::{BackupServer, ShardServer};
use self::{coordinator::Coordinator, local::LocalTransport, published::Published};
use crate::{
    config::Config,
    node::{
        cluster::{ClusterParts, NodeHost},
        health::NodeHealth,
    },
};

/// The handle to a node's backup threads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BackupService {
    pub(crate) server: Arc<BackupServer>,
    published: Arc<Published>,
    coordinator: Option<Arc<Coordinator>>,
}

impl BackupService {
    /// Spawns the threads. Call it before the shards start.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(crate) fn start(
        config: &Config,
        storage: &Storage,
        cluster: &ClusterParts,
        router: &Router,
        health: &Arc<NodeHealth>,
        api: &Arc<jindou_api::Backups>,
    ) -> anyhow::Result<Self> {
        let (settings, reader) = (&config.backup, storage.backup_reader());
        let server = BackupServer::start(reader, cluster, config.memory.feed_max)?;
        let published = Arc::new(Published::new(settings, api.clone()));
        if !settings.is_scheduled() {
            return Ok(Self { server, published, coordinator: None });
        }
        let transport = LocalTransport::new(server.clone());
        let coordinator = Coordinator::start(config, transport, router, health, &published)?;
        Ok(Self { server, published, coordinator: Some(coordinator) })
    }

    /// Connects a shard, and returns its handler for requests from the API.
    pub(crate) fn attach(&self, control: &Control, host: &Rc<NodeHost>) -> ShardServer {
        self.server.clock_origin.get_or_init(|| host.clock_origin());
        let shard =
            ShardServer { node: self.server.clone(), control: control.clone(), host: host.clone() };
        if let Some(coordinator) = &self.coordinator {
            coordinator.transport.attach(&shard);
        }
        shard
    }

    /// A key of the metadata group has a new value.
    pub(crate) fn on_cluster_key(&self, key: &str, value: &[u8]) {
        self.published.on_cluster_key(key, value);
    }

    /// Records the final positions of a shard that applies no more entries.
    pub(crate) fn on_shard_stopped(&self, control: &Control) {
        if let Some(coordinator) = &self.coordinator {
            coordinator.transport.on_shard_stopped(control.reports());
        }
    }

    /// Archives a single node's last changes. Call it after the shards stop and before storage does.
    pub(crate) fn finish(&self) {
        if let Some(coordinator) = &self.coordinator {
            coordinator.finish();
        }
    }
}

//! The first step of startup: checks the machine and the settings. It writes no data, so that a
//! mistake is reported at once and leaves the data directory as it was.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use jindou_integrations::trust_roots;
use jindou_net::{Probe, probe};
use jindou_storage::data_dir::DataDir;
use ureq::tls::TlsConfig;

use crate::{
    config::{Config, Role},
    node::{certificate::Certificates, listeners::Listeners, settings, volatile_storage},
};

pub(super) struct Preflight {
    pub(super) started_ms: i64,
    pub(super) driver: Probe,
    /// The open file limit.
    pub(super) file_max: u64,
    pub(super) trust_roots: TlsConfig,
    /// The listening sockets of all shards, and how many of them serve HTTP.
    pub(super) socket_count: usize,
    pub(super) http_socket_count: usize,
}

impl Preflight {
    pub(super) fn run(config: &Config) -> anyhow::Result<(Self, Certificates)> {
        anyhow::ensure!(
            config.cluster.role == Role::Replica,
            "cluster.role must be replica: proxy nodes are not supported yet"
        );
        let started_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        if DataDir::read_layout(&config.data_dir)?.is_none() {
            volatile_storage::check_new_node(config)?;
        }
        volatile_storage::log(config);
        let shard_count = settings::shard_count(config);
        let driver = choose_driver(config, shard_count)?;
        jindou_net::use_short_time_slices();
        let file_max =
            jindou_net::raise_open_files().context("failed to raise the open file limit")?;
        let certificates = Certificates::read(config)?;
        let trust_roots = trust_roots::tls(config.integrations.ca_file.as_deref())?;
        // Bind first, so that a port conflict fails before storage is opened.
        let listeners = Listeners::bind(&config.listen, shard_count)?;
        let (socket_count, http_socket_count) = (listeners.count(), listeners.http_count());
        // Recovery can take long. Callers must fail over meanwhile, and not wait in a listen backlog.
        drop(listeners);
        let preflight =
            Self { started_ms, driver, file_max, trust_roots, socket_count, http_socket_count };
        Ok((preflight, certificates))
    }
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

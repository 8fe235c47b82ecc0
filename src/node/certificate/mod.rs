//! The TLS certificates for clients and for the cluster. They are loaded at startup and reloaded on
//! SIGHUP or a file change, so renewal needs no restart.

mod files;

use std::{
    io,
    sync::{Arc, PoisonError},
    thread,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Context as _;
use flume::RecvTimeoutError;
use jindou_api::CertificateStats;
use jindou_core::model::id::NodeId;
use jindou_net::{ClientTls, ExpiryLog, LinkTls, Validity};

use self::files::Files;
use super::health::NodeHealth;
use crate::config::{Certificate, Config, TlsFiles};

/// Interval between checks for changed files and expiry.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The node's certificates and their files.
pub(super) struct Certificates {
    client: Option<(Files<2>, ClientTls)>,
    cluster: Option<(Files<3>, LinkTls)>,
    /// The address that peers dial.
    address: String,
    expiry: ExpiryLog,
}

impl Certificates {
    /// Loads the configured certificates.
    ///
    /// # Errors
    /// A file is unreadable or invalid; the error names it.
    pub(super) fn read(config: &Config) -> anyhow::Result<Self> {
        let cluster = &config.cluster;
        let node = NodeId(cluster.node_id.into());
        let listed = cluster.init_nodes.iter().find(|member| member.id == cluster.node_id);
        let address = cluster.server_addr.clone().or_else(|| Some(listed?.addr.clone()));
        Ok(Self {
            client: config.listen.certificate.as_ref().map(read_client).transpose()?,
            cluster: cluster.tls.as_ref().map(|paths| read_cluster(paths, node)).transpose()?,
            address: address.unwrap_or_default(),
            expiry: ExpiryLog::default(),
        })
    }

    pub(super) fn client(&self) -> Option<ClientTls> {
        self.client.as_ref().map(|(_, tls)| tls.clone())
    }

    pub(super) fn cluster(&self) -> Option<LinkTls> {
        self.cluster.as_ref().map(|(_, tls)| tls.clone())
    }

    /// Starts watching the files, if there are any. The returned channel requests a reload.
    pub(super) fn watch(
        mut self,
        health: Arc<NodeHealth>,
    ) -> io::Result<Option<flume::Sender<()>>> {
        if self.client.is_none() && self.cluster.is_none() {
            return Ok(None);
        }
        self.poll(false, &health);
        let (sender, reloads) = flume::unbounded();
        thread::Builder::new().name("certificate".into()).spawn(move || {
            loop {
                match reloads.recv_timeout(POLL_INTERVAL) {
                    Err(RecvTimeoutError::Disconnected) => return,
                    request => self.poll(request.is_ok(), &health),
                }
            }
        })?;
        Ok(Some(sender))
    }

    fn poll(&mut self, is_requested: bool, health: &NodeHealth) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut check_expiry = |setting, validity: Validity| {
            self.expiry.check(setting, validity, now);
            validity.not_after
        };
        let mut stats = CertificateStats::default();
        if let Some((files, tls)) = &mut self.client {
            stats.reload_failed |=
                !files.reload(is_requested, |[chain, key]| tls.replace(chain, key));
            stats.client_expiry = check_expiry("wssConfig.certFile", tls.validity());
        }
        if let Some((files, tls)) = &mut self.cluster {
            stats.reload_failed |= !files.reload(is_requested, |[chain, key, ca]| {
                tls.replace(chain, key, ca, &self.address)
            });
            stats.cluster_expiry = check_expiry("cluster.tls.certFile", tls.validity());
            stats.cluster_ca_expiry = check_expiry("cluster.tls.caFile", tls.authority_validity());
        }
        *health.certificates.lock().unwrap_or_else(PoisonError::into_inner) = stats;
    }
}

fn read_client(paths: &Certificate) -> anyhow::Result<(Files<2>, ClientTls)> {
    let mut files = Files::new("wssConfig", [("certFile", &paths.cert), ("keyFile", &paths.key)]);
    let tls = files.load(|[chain, key]| ClientTls::new(chain, key))?;
    Ok((files, tls))
}

fn read_cluster(paths: &TlsFiles, node: NodeId) -> anyhow::Result<(Files<3>, LinkTls)> {
    let TlsFiles { cert, key, ca, node_id_on } = paths;
    let mut files =
        Files::new("cluster.tls", [("certFile", cert), ("keyFile", key), ("caFile", ca)]);
    let tls = files
        .load(|[chain, key, ca]| LinkTls::new(chain, key, ca))?
        .for_node(node, *node_id_on)
        .with_context(|| format!("cluster.tls.certFile {} is invalid", cert.display()))?;
    Ok((files, tls))
}

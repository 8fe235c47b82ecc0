//! Derives the control plane and link settings from the configuration.

use std::{fs, path::Path, sync::Arc};

use anyhow::Context as _;
use jindou_cluster::control::Settings;
use jindou_core::{
    entry::FORMAT,
    model::id::{NodeId, SlotLayout},
};
use jindou_net::link::{LinkTls, PemFile};

use super::peer_secret::PeerSecret;
use crate::config::{Config, TlsFiles};

/// See [`crate::config::Cluster`].
#[derive(Clone, Debug)]
pub(in crate::node) struct ClusterSettings {
    /// Control plane settings.
    pub(super) control: Settings,
    pub(super) layout: SlotLayout,
    pub(super) secret: Arc<PeerSecret>,
    /// Mutual TLS for links; `None`: plaintext.
    pub(super) tls: Option<LinkTls>,
}

impl ClusterSettings {
    /// Builds the settings.
    ///
    /// # Errors
    /// The configuration is invalid; the message explains how to fix it.
    pub(in crate::node) fn from_config(
        config: &Config,
        shard_count: u16,
        layout: SlotLayout,
    ) -> anyhow::Result<Self> {
        let cluster = &config.cluster;
        let node = NodeId(cluster.node_id.into());
        let members: Vec<_> =
            cluster.init_nodes.iter().map(|m| (NodeId(m.id.into()), m.addr.clone())).collect();
        let seed = cluster.seed.as_ref().map(|m| (NodeId(m.id.into()), m.addr.clone()));
        if let Some((seed, _)) = &seed {
            anyhow::ensure!(
                *seed != node,
                "cluster.seed (WK_CLUSTER_SEED) refers to this node itself: use an existing cluster member"
            );
            anyhow::ensure!(
                cluster.server_addr.is_some(),
                "cluster.seed requires cluster.serverAddr (WK_CLUSTER_SERVERADDR), the address at which peers reach this node"
            );
        }
        let own = members.iter().find(|(id, _)| *id == node).map(|(_, addr)| addr.clone());
        let control = Settings {
            node,
            shard_count,
            group_count: layout.group_count,
            addr: cluster.server_addr.clone().or(own),
            api_url: cluster.api_url.clone().unwrap_or_else(|| config.route.api.clone()),
            members: if seed.is_some() { Vec::new() } else { members },
            seed,
            fingerprint: config.fingerprint(),
            replica_count: cluster.replica_count,
            format: FORMAT,
            version: env!("JINDOU_VERSION").to_owned(),
            // Set once storage is open.
            written_ms: None,
            directory_id: None,
        };
        Ok(Self {
            control,
            layout,
            secret: Arc::new(PeerSecret::new(config)),
            tls: cluster.tls.as_ref().map(|files| read_tls(files, node)).transpose()?,
        })
    }
}

/// Reads the files of `cluster.tls`.
fn read_tls(files: &TlsFiles, node: NodeId) -> anyhow::Result<LinkTls> {
    let read = |key: &'static str, path: &Path| {
        let name = format!("cluster.tls.{key} {}", path.display());
        let bytes = fs::read(path).with_context(|| format!("cannot read {name}"))?;
        anyhow::Ok((name, bytes))
    };
    let cert = read("certFile", &files.cert)?;
    let key = read("keyFile", &files.key)?;
    let ca = read("caFile", &files.ca)?;
    let tls = LinkTls::new(pem(&cert), pem(&key), pem(&ca))?;
    tls.for_node(node, files.node_id_on).with_context(|| format!("{} is invalid", cert.0))
}

fn pem((name, bytes): &(String, Vec<u8>)) -> PemFile<'_> {
    PemFile { name, bytes }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn error_names_invalid_tls_file() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key, ca] = ["a.crt", "a.key", "ca.crt"].map(|name| dir.path().join(name));
        let files = TlsFiles { cert, key, ca: ca.clone(), node_id_on: false };
        let read_tls = |files| read_tls(files, NodeId(7));
        let error = read_tls(&files).unwrap_err().to_string();
        assert!(error.starts_with("cannot read cluster.tls.certFile ") && error.ends_with("a.crt"));
        for path in [&files.cert, &files.key, &files.ca] {
            fs::write(path, "hello").unwrap();
        }
        let error = read_tls(&files).unwrap_err().to_string();
        let expected =
            format!("cluster.tls.caFile {} contains no certificate in PEM format", ca.display());
        assert_eq!(error, expected);
    }
}

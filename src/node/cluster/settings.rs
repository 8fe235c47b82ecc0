//! Derives the control plane and link settings from the configuration.

use std::sync::Arc;

use jindou_cluster::control::{Settings, layout::Negotiation};
use jindou_core::{
    entry::FORMAT,
    model::id::{NodeId, SlotLayout},
};
use jindou_net::link::LinkTls;

use super::peer_secret::PeerSecret;
use crate::{
    config::Config,
    node::{self, volatile_storage},
};

/// See [`crate::config::Cluster`].
#[derive(Clone, Debug)]
pub(in crate::node) struct ClusterSettings {
    /// Control plane settings.
    pub(super) control: Settings,
    pub(super) layout: SlotLayout,
    pub(super) negotiation: Arc<Negotiation>,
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
        tls: Option<LinkTls>,
    ) -> anyhow::Result<Self> {
        let cluster = &config.cluster;
        let node = NodeId(cluster.node_id.into());
        let members: Vec<_> =
            cluster.init_nodes.iter().map(|m| (NodeId(m.id.into()), m.addr.clone())).collect();
        let seed = cluster.seed.as_ref().map(|m| (NodeId(m.id.into()), m.addr.clone()));
        cluster.check_seed()?;
        let own = members.iter().find(|(id, _)| *id == node).map(|(_, addr)| addr.clone());
        let control = Settings {
            node,
            shard_count,
            group_count: layout.group_count,
            addr: cluster.server_addr.clone().or(own),
            api_url: cluster.api_url.clone().unwrap_or_else(|| config.route.api.clone()),
            members: if seed.is_some() { Vec::new() } else { members },
            seed,
            has_peer_tls: tls.is_some(),
            fingerprint: config.fingerprint(layout.slot_count),
            cluster_wide: config.cluster_wide.0.clone(),
            zone: cluster.zone.clone(),
            replica_count: cluster.replica_count,
            heal_after: cluster.heal_after,
            format: FORMAT,
            has_upgrade_hold: cluster.has_upgrade_hold,
            version: env!("JINDOU_VERSION").to_owned(),
            // Set once storage is open.
            written_ms: None,
            directory_id: None,
            volatile: volatile_storage::find(config),
        };
        let negotiation =
            Arc::new(Negotiation::new(node::layout::settings(config), layout, |slot_count| {
                config.fingerprint(slot_count)
            }));
        Ok(Self { control, layout, negotiation, secret: Arc::new(PeerSecret::new(config)), tls })
    }
}

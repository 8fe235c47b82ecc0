//! The secrets that authenticate peers, and tracking of the peers that still use a previous one.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::UNIX_EPOCH,
};

use jindou_api::{PreviousSecret, Secret};
use jindou_core::model::id::NodeId;
use jindou_net::link::ClusterSecret;

use crate::config::Config;

/// Node IDs are below this.
const NODE_ID_END: usize = 1024;

/// Shared by all shards of the node.
#[derive(Debug)]
pub(super) struct PeerSecret {
    configured: Option<Secret>,
    previous: PreviousSecret,
    accepts_generated: bool,
    /// By node ID: whether the peer's last handshake used a previous secret.
    uses_previous: [AtomicBool; NODE_ID_END],
}

impl PeerSecret {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            configured: config.cluster.secret.clone(),
            previous: config.previous_secrets.cluster_secret.clone(),
            accepts_generated: config.cluster.accepts_generated_secret,
            uses_previous: [const { AtomicBool::new(false) }; NODE_ID_END],
        }
    }

    /// The secret for handshakes. A configured secret overrides the one that the cluster generated.
    pub(super) fn for_links(&self, generated: Option<&[u8]>) -> Option<ClusterSecret> {
        let Some(configured) = &self.configured else {
            return generated.map(ClusterSecret::generated);
        };
        let previous = self.previous.value.iter().map(Secret::reveal);
        let previous = previous.chain(generated.filter(|_| self.accepts_generated));
        Some(
            previous
                .fold(ClusterSecret::configured(configured.reveal()), ClusterSecret::with_previous),
        )
    }

    pub(super) fn on_authenticated(&self, node: NodeId, uses_previous: bool) {
        let Some(flag) = self.flag(node) else { return };
        if !flag.swap(uses_previous, Ordering::Relaxed) && uses_previous {
            tracing::info!(node = node.0, "peer authenticated with the previous cluster secret");
        }
        self.on_heartbeat(node);
    }

    /// A link outlives its handshake, so it counts as a use for as long as it is up.
    pub(super) fn on_heartbeat(&self, node: NodeId) {
        if self.flag(node).is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.previous.record_use(i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        }
    }

    fn flag(&self, node: NodeId) -> Option<&AtomicBool> {
        self.uses_previous.get(usize::try_from(node.0).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn configured_secret_replaces_the_generated_one_unless_both_are_accepted() {
        let (new, stored) = (|| ClusterSecret::configured(&b"new"[..]), &b"stored"[..]);
        for (yaml, expected) in [
            ("", ClusterSecret::generated(stored)),
            ("cluster: {secret: new}", new()),
            ("cluster: {secret: new, previousSecret: old}", new().with_previous(&b"old"[..])),
            ("cluster: {secret: new, acceptGeneratedSecret: true}", new().with_previous(stored)),
        ] {
            assert_eq!(
                PeerSecret::new(&config(yaml, &[])).for_links(Some(stored)),
                Some(expected),
                "{yaml}"
            );
        }
    }
}

//! Finds members that have changed address. The metadata group cannot help until its leader reaches them, so a node
//! that misses a peer exchanges addresses with the members that it can reach.

use std::time::Duration;

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, ShardId},
};

use super::{
    Control, STATUS_TIMEOUT,
    message::{ControlRequest, ControlResponse},
};

const INTERVAL: Duration = Duration::from_secs(1);

impl Control {
    /// Runs on the first shard for as long as the node does. Sends nothing while all peers are connected.
    pub(super) async fn discover_addresses(&self) {
        let Some(addr) = self.settings().addr.clone() else { return };
        let request = ControlRequest::Addresses { addr };
        loop {
            self.sleep(INTERVAL).await;
            let peers = self.host().peers();
            if peers.iter().all(|(_, is_up)| *is_up) {
                continue;
            }
            let exchanges =
                peers.iter().map(|(node, is_up)| self.exchange(*node, *is_up, &request));
            for response in join_all(exchanges).await {
                let Some(ControlResponse::Addresses { nodes }) = response else { continue };
                for (node, addr) in nodes {
                    if self.host().peers().contains(&(NodeId(node), false)) {
                        self.metadata().relay_address(NodeId(node), addr);
                    }
                }
            }
        }
    }

    async fn exchange(
        &self,
        node: NodeId,
        is_up: bool,
        request: &ControlRequest,
    ) -> Option<ControlResponse> {
        if is_up {
            return Some(
                self.request_node(
                    node,
                    RemoteTarget::Shard(ShardId(0)),
                    request.clone(),
                    STATUS_TIMEOUT,
                )
                .await,
            );
        }
        // A node on a copied data directory has no links yet.
        self.settings().seed.as_ref().filter(|(seed, _)| *seed == node)?;
        let addr = self.dialable_configured_addr(node)?.clone();
        self.request_address(addr, request, STATUS_TIMEOUT).await.ok().map(|(_, response)| response)
    }

    /// A member reports its own address.
    pub(super) fn note_address(&self, node: NodeId, addr: String) {
        let is_changed = self.metadata().read(|metadata| {
            let known = metadata.nodes.get(&node).map(|member| &member.addr);
            known != Some(&addr) || metadata.announced.contains_key(&node)
        });
        if is_changed {
            self.metadata().set_announced_address(node, addr);
        }
    }

    /// The best known address of each member.
    pub(super) fn known_addresses(&self) -> ControlResponse {
        self.metadata().read(|metadata| {
            let nodes = metadata.nodes.iter().map(|(node, member)| {
                (node.0, metadata.announced.get(node).unwrap_or(&member.addr).clone())
            });
            ControlResponse::Addresses { nodes: nodes.collect() }
        })
    }
}

//! Gives the links the members' addresses, and finds members that have changed address.
//!
//! The metadata group cannot help until its leader reaches them, so a node that misses a peer
//! exchanges addresses with the members that it can reach.

use std::time::Duration;

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, ShardId},
};
use openraft::AsyncRuntime as _;

use super::{
    Client, STATUS_TIMEOUT,
    message::{ControlRequest, ControlResponse},
};
use crate::Runtime;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs on the first shard for as long as the node does. Sends nothing while all peers are connected.
pub(super) async fn run(client: &Client) {
    let Some(addr) = client.settings().addr.clone() else { return };
    let request = ControlRequest::Addresses { addr };
    loop {
        Runtime::sleep(INTERVAL).await;
        let peers = client.host().peers();
        if peers.iter().all(|(_, is_up)| *is_up) {
            continue;
        }
        let exchanges = peers.iter().map(|(node, is_up)| exchange(client, *node, *is_up, &request));
        for response in join_all(exchanges).await {
            let Some(ControlResponse::Addresses { nodes }) = response else { continue };
            for (node, addr) in nodes {
                if client.host().peers().contains(&(NodeId(node), false)) {
                    client.metadata().relay_address(NodeId(node), addr);
                }
            }
        }
    }
}

async fn exchange(
    client: &Client,
    node: NodeId,
    is_up: bool,
    request: &ControlRequest,
) -> Option<ControlResponse> {
    if is_up {
        return Some(
            client
                .request_node(
                    node,
                    RemoteTarget::Shard(ShardId(0)),
                    request.clone(),
                    STATUS_TIMEOUT,
                )
                .await,
        );
    }
    // A node on a copied data directory has no links yet.
    client.settings().seed.as_ref().filter(|(seed, _)| *seed == node)?;
    let addr = dialable_configured_addr(client, node)?.clone();
    client.request_address(addr, request, STATUS_TIMEOUT).await.ok().map(|(_, response)| response)
}

/// A member reports its own address.
pub(super) fn note_address(client: &Client, node: NodeId, addr: String) {
    let addr = client.metadata().read(|metadata| metadata.current_addr(node, addr));
    let is_changed = client.metadata().read(|metadata| {
        let known = metadata.nodes.get(&node).map(|member| &member.addr);
        known != Some(&addr) || metadata.announced.contains_key(&node)
    });
    if is_changed {
        client.metadata().set_announced_address(node, addr);
    }
}

/// The best known address of each member.
pub(super) fn known_addresses(client: &Client) -> ControlResponse {
    client.metadata().read(|metadata| {
        let nodes = metadata.nodes.iter().map(|(node, member)| {
            (node.0, metadata.announced.get(node).unwrap_or(&member.addr).clone())
        });
        ControlResponse::Addresses { nodes: nodes.collect() }
    })
}

/// Applies changed metadata to the peer links, the drained set and the handshake identity. A
/// node without a cluster has no links, so that replicas of another cluster cannot reach it.
pub(super) fn apply_metadata(client: &Client) {
    let metadata = client.metadata().read(Clone::clone);
    if metadata.cluster_id == 0 || !client.shared().bootstrap.is_loaded() {
        return;
    }
    let (host, own) = (client.host(), client.settings());
    host.set_format(metadata.format.max(1));
    host.set_content_epoch(client.metadata().content_epoch());
    host.set_identity(metadata.cluster_id, metadata.secret.as_ref());
    client.groups().set_drained(metadata.drained);
    for (node, member) in metadata.nodes.iter().filter(|(node, _)| **node != own.node) {
        let mut addresses: Vec<String> = Vec::new();
        let known = [
            metadata.announced.get(node),
            Some(&member.addr),
            dialable_configured_addr(client, *node),
            metadata.relayed.get(node),
        ];
        for addr in known.into_iter().flatten() {
            if !addr.is_empty() && !addresses.contains(addr) {
                addresses.push(addr.clone());
            }
        }
        host.set_peer(*node, addresses);
    }
    for (node, _) in host.peers() {
        if !metadata.nodes.contains_key(&node) {
            host.set_peer(node, Vec::new());
        }
    }
}

/// Sends this node's address to a newly connected member, which may not know it yet.
pub(super) fn announce_address(client: &Client, node: NodeId) {
    let Some(addr) = client.settings().addr.clone() else { return };
    let client = client.clone();
    drop(Runtime::spawn(async move {
        let place = RemoteTarget::Shard(ShardId(0));
        // If this fails, the node learns the address from the metadata group.
        let _ =
            client.request_node(node, place, ControlRequest::Here { addr }, STATUS_TIMEOUT).await;
    }));
}

/// A node's configured address, unless it may belong to the cluster that was backed up.
fn dialable_configured_addr(client: &Client, node: NodeId) -> Option<&String> {
    let addr = client.settings().configured_addr(node);
    addr.filter(|addr| !client.shared().bootstrap.ignores(addr))
}

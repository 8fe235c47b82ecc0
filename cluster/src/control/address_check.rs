//! Admits a node that has no credential only at an address that an operator has named.
//!
//! A connection's source address proves nothing behind NAT. Instead, an empty node reports the
//! digest of its random disk ID to every caller, and sends the ID itself only to the addresses in
//! its own configuration. A member dials the named address and compares the two (decision 0011).

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use jindou_core::model::id::NodeId;

use super::{
    Client, ControlError, Introduction,
    bootstrap::negotiation::disk_digest,
    message::{ControlRequest, ControlResponse},
    metadata::{Invitation, Metadata, invitation_entry},
};

/// Shorter than the joining node's timeout, so that it receives the reason for a failure.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// An unused invitation expires, because its address may later belong to another host.
const INVITATION_SECONDS: i64 = 3_600;

/// Why a node may not join. It shows the message in its log and `/readyz`.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("that node has not joined a cluster yet")]
    NoCluster,
    #[error("this node has not been added: run `jindou cluster add {node}@{addr}` on a member")]
    NotNamed { node: u64, addr: String },
    #[error(
        "node {node} is registered at {registered}, but this node advertises {addr}. If it runs at \
         {registered}, set cluster.serverAddr (WK_CLUSTER_SERVERADDR) to that. If it replaces the node \
         there, run `jindou cluster replace {node} HOST:PORT` with its own address. If it is another \
         node, give it another cluster.nodeId"
    )]
    RegisteredElsewhere { node: u64, registered: String, addr: String },
    #[error(
        "this node's release cannot prove its address: start it with the member's release, and with cluster.upgradeHold if the upgrade is held"
    )]
    NoProof,
    #[error("another request of node {0} is being checked")]
    InProgress(u64),
    #[error(
        "the member cannot reach this node at {addr} ({cause}): check cluster.serverAddr, cluster.addr and the firewall"
    )]
    Unreachable { addr: String, cause: ControlError },
    #[error(
        "another process responds at {0}: set cluster.serverAddr (WK_CLUSTER_SERVERADDR) to this node's own address"
    )]
    OtherProcess(String),
}

/// Checks the join requests that arrive at one shard.
pub(super) struct AddressCheck {
    client: Client,
    /// Limits the connections that unauthenticated callers can cause to one per named node.
    dialling: RefCell<BTreeSet<NodeId>>,
}

impl AddressCheck {
    pub(super) fn new(client: Client) -> Self {
        Self { client, dialling: RefCell::default() }
    }

    /// Checks that `addr` was named for `node`, and that the process there has this disk ID.
    pub(super) async fn verify(
        &self,
        node: NodeId,
        addr: &str,
        disk: Option<&[u8; 32]>,
    ) -> Result<(), AddressError> {
        let addr = self.client.metadata().read(|all| self.named_address(all, node, addr))?;
        let digest = disk_digest(disk.ok_or(AddressError::NoProof)?);
        if !self.dialling.borrow_mut().insert(node) {
            return Err(AddressError::InProgress(node.0));
        }
        let request = ControlRequest::Introduce { own: Introduction::default() };
        let response = self.client.request_address(addr.clone(), &request, DIAL_TIMEOUT).await;
        self.dialling.borrow_mut().remove(&node);
        match response {
            Ok((from, ControlResponse::Introduced { own }))
                if from == node && own.disk_digest == Some(digest) =>
            {
                Ok(())
            }
            Ok(_) => Err(AddressError::OtherProcess(addr)),
            Err(cause) => Err(AddressError::Unreachable { addr, cause }),
        }
    }

    /// The address to dial. A member's registered address overrides the configuration.
    fn named_address(
        &self,
        metadata: &Metadata,
        node: NodeId,
        advertised: &str,
    ) -> Result<String, AddressError> {
        if metadata.cluster_id == 0 {
            return Err(AddressError::NoCluster);
        }
        let addr = metadata.current_addr(node, advertised.to_owned());
        let now = now_seconds(&self.client);
        let is_invited = metadata.invitations.get(&node).is_some_and(|it| it.admits(&addr, now));
        // A seed does not count: it stays in the settings after its node has been removed.
        let listed = &self.client.settings().members;
        let is_listed = listed.iter().any(|(id, listed)| *id == node && *listed == addr);
        match metadata.nodes.get(&node) {
            Some(member) if member.addr == addr => Ok(addr),
            Some(member) => {
                let registered = member.addr.clone();
                Err(AddressError::RegisteredElsewhere { node: node.0, registered, addr })
            }
            None if is_invited || is_listed => Ok(addr),
            None => Err(AddressError::NotNamed { node: node.0, addr }),
        }
    }
}

/// One member stores an invitation and another may check it, so neither uses its own clock.
fn now_seconds(client: &Client) -> i64 {
    client.shared().clocks.median_ms(client.host().now()) / 1_000
}

/// Lets a new node join at this address. Any member can store the invitation, so this also works
/// while the metadata leader runs the previous release.
pub(super) async fn invite(
    client: &Client,
    node: NodeId,
    addr: String,
) -> Result<(), ControlError> {
    if client.settings().addr.is_none() {
        return Err(ControlError::NoServerAddr(client.settings().node.0));
    }
    if client.metadata().read(|metadata| metadata.nodes.contains_key(&node)) {
        return Ok(());
    }
    let expires_at = now_seconds(client) + INVITATION_SECONDS;
    client.write(vec![invitation_entry(node, Some(Invitation { addr, expires_at }))], false).await
}

//! Stops this node if a member runs a release before the previous one (decision 0014).
//!
//! Such a member keeps the cluster in an old format, in which this node would hold the writes of
//! every group that it leads. The other nodes can serve without this one, so it exits.
//!
//! Rejecting the member's handshake is not enough, because this node could still be elected by
//! members of the previous release. Nor does a handshake show that one of those has an upgrade hold.
//! So the members are asked for their entry format.

use std::time::Duration;

use jindou_core::release::PREVIOUS;
use openraft::AsyncRuntime as _;

use super::{
    Client, ControlError, Introduction,
    message::{ControlRequest, ControlResponse},
    node_record::RecordStore,
};
use crate::Runtime;

const INTERVAL: Duration = Duration::from_secs(1);

/// Checks the members that are running. Needs no links. Returns whether the cluster's format rules
/// out such a member, in which case nothing is sent.
pub(super) async fn check(client: &Client, record: &RecordStore) -> Result<bool, ControlError> {
    let (own, metadata) = (client.settings(), client.metadata().read(Clone::clone));
    // A simulated node may itself be older.
    let format_min = PREVIOUS.entry_format.min(own.format);
    if metadata.format.max(record.read(|record| record.format)) >= format_min {
        return Ok(true);
    }
    let others = metadata.nodes.keys().filter(|node| **node != own.node);
    let others: Vec<u64> = others.map(|node| node.0).collect();
    let request = ControlRequest::Introduce { own: Introduction::default() };
    for (node, response) in client.request_addresses(&others, &request).await {
        if let ControlResponse::Introduced { own: other } = response
            && other.cluster_id == metadata.cluster_id
            && other.format < format_min
        {
            return Err(ControlError::OldMember { node });
        }
    }
    Ok(false)
}

/// Checks members that start later, until the cluster's format has risen.
pub(super) async fn watch(client: &Client, record: &RecordStore) -> Result<(), ControlError> {
    while !check(client, record).await? {
        Runtime::sleep(INTERVAL).await;
    }
    Ok(())
}

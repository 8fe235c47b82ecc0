//! Compares the replicas of a Raft group at one log index (G16).
//!
//! The leader pauses applying on its followers, picks the highest index that any replica has
//! reached, and has each hash its state there. Followers keep acknowledging appends and the leader
//! does not wait for them, so writes continue.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use futures::{
    FutureExt as _,
    future::{LocalBoxFuture, Shared, join_all},
};
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId},
};
use openraft::AsyncRuntime as _;

use super::{
    Client, STATUS_TIMEOUT,
    message::{ControlRequest, ControlResponse},
};
use crate::Runtime;

/// After this time a request gets [`ControlResponse::Pending`]. Repeating it joins the same comparison.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// A hash reads the group's whole state. If the node fails, its link ends the wait at once.
const HASH_TIMEOUT: Duration = Duration::from_hours(6);

/// Has a group's leader compare its replicas.
pub(super) async fn request(client: &Client, raft_group: RaftGroupId) -> ControlResponse {
    let Some(leader) = client.host().router().leader(raft_group) else {
        return ControlResponse::retryable("the Raft group has no leader");
    };
    let request = ControlRequest::Verify { slot: raft_group.0 };
    client
        .request_node(
            leader,
            RemoteTarget::RaftGroup(raft_group),
            request,
            RESPONSE_TIMEOUT + STATUS_TIMEOUT * 5,
        )
        .await
}

/// Runs the comparisons that a shard leads, and answers those of other leaders.
pub(super) struct Verifier {
    client: Client,
    /// The comparisons in progress: at most one per group.
    comparisons: RefCell<BTreeMap<RaftGroupId, Shared<LocalBoxFuture<'static, ControlResponse>>>>,
}

impl Verifier {
    pub(super) fn new(client: Client) -> Self {
        Self { client, comparisons: RefCell::default() }
    }

    pub(super) async fn on_verify(self: &Rc<Self>, raft_group: RaftGroupId) -> ControlResponse {
        let start = || {
            let verifier = self.clone();
            let comparison = async move {
                let response = verifier.compare_replicas(raft_group).await;
                verifier.comparisons.borrow_mut().remove(&raft_group);
                response
            };
            let comparison = comparison.boxed_local().shared();
            drop(Runtime::spawn(comparison.clone()));
            comparison
        };
        let comparison =
            self.comparisons.borrow_mut().entry(raft_group).or_insert_with(start).clone();
        Runtime::timeout(RESPONSE_TIMEOUT, comparison).await.unwrap_or(ControlResponse::Pending)
    }

    async fn compare_replicas(&self, raft_group: RaftGroupId) -> ControlResponse {
        let Some(status) = self.client.groups().status(raft_group).filter(|status| status.leading)
        else {
            return ControlResponse::retryable("the Raft group's leader is changing");
        };
        let own = self.client.settings().node;
        let mut nodes: Vec<_> = status.members.into_keys().filter(|node| *node != own).collect();
        if nodes.is_empty() {
            // There is nothing to compare, but reading every row verifies its checksum.
            let hash = self.client.groups().hash_now(raft_group).await;
            let hashes = vec![(own.0, hash.map(hex).map_err(|error| error.to_string()))];
            return ControlResponse::Verified { index: status.applied.unwrap_or(0), hashes };
        }
        let (mut index, mut hashes) = (0, Vec::new());
        // The first round finds unresponsive nodes, so that no paused replica waits for one.
        for request in [ControlRequest::Groups, ControlRequest::PauseApply { slot: raft_group.0 }] {
            for (node, response) in
                self.request_replicas(&nodes, raft_group, &request, STATUS_TIMEOUT).await
            {
                match response {
                    ControlResponse::Groups { .. } => {}
                    ControlResponse::Paused { index: reached } => index = reached.max(index),
                    other => {
                        nodes.retain(|other| *other != node);
                        hashes.push((node.0, Err(failure(other))));
                    }
                }
            }
        }
        // If the replica is gone, its hash reports that.
        index = index.max(self.client.groups().pause_apply(raft_group).unwrap_or(0));
        nodes.push(own);
        let request = ControlRequest::Hash { slot: raft_group.0, index };
        for (node, response) in
            self.request_replicas(&nodes, raft_group, &request, HASH_TIMEOUT).await
        {
            hashes.push(match response {
                ControlResponse::Hash { hash } => (node.0, Ok(hash)),
                other => (node.0, Err(failure(other))),
            });
        }
        hashes.sort();
        let computed = || hashes.iter().filter_map(|(_, hash)| hash.as_ref().ok());
        if computed().min() != computed().max() {
            tracing::error!(raft_group = raft_group.0, index, ?hashes, "replica state mismatch");
        }
        ControlResponse::Verified { index, hashes }
    }

    async fn request_replicas(
        &self,
        nodes: &[NodeId],
        raft_group: RaftGroupId,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Vec<(NodeId, ControlResponse)> {
        let send = |node| async move {
            (
                node,
                self.client
                    .request_node(
                        node,
                        RemoteTarget::RaftGroup(raft_group),
                        request.clone(),
                        timeout,
                    )
                    .await,
            )
        };
        join_all(nodes.iter().copied().map(send)).await
    }

    pub(super) fn on_pause_apply(&self, raft_group: RaftGroupId) -> ControlResponse {
        let paused = self.client.groups().pause_apply(raft_group);
        paused.map_or_else(ControlResponse::retryable, |index| ControlResponse::Paused { index })
    }

    pub(super) async fn on_hash(&self, raft_group: RaftGroupId, index: u64) -> ControlResponse {
        let hashed = self.client.groups().hash_at(raft_group, index).await.map(hex);
        hashed.map_or_else(ControlResponse::retryable, |hash| ControlResponse::Hash { hash })
    }
}

fn hex(hash: u128) -> String {
    format!("{hash:032x}")
}

/// The reason in a response that is not the expected one.
pub fn failure(response: ControlResponse) -> String {
    match response {
        ControlResponse::Failed { reason, .. } => reason,
        _ => "unexpected response".to_owned(),
    }
}

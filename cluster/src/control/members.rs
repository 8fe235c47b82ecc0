//! Handlers for control requests from peers and operators: node changes, leadership transfers and
//! status.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use jindou_core::{
    effect::Place,
    id::{NodeId, ShardId, SlotId},
};
use openraft::AsyncRuntime;

use super::{
    Control, LOOK_MAX,
    founding::OTHER_SETTINGS,
    message::{ControlRequest, ControlResponse, NodeChange, read_request, to_bytes},
    metadata::{Member, Status, drained_entry, node_entry},
};
use crate::{CLUSTER_SLOT, Node, Runtime};

/// How often a stopping node checks for leadership that it has regained.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(50);
/// How many times a request may be forwarded towards the metadata leader.
const HOPS_MAX: u8 = 3;

impl Control {
    /// Handles an encoded request from another node. `is_authenticated`: it knows the cluster
    /// secret.
    pub fn answer_node(
        &self,
        from: NodeId,
        is_proven: bool,
        request: &[u8],
    ) -> LocalBoxFuture<'_, Bytes> {
        let request = read_request(request);
        Box::pin(async move {
            let response = match request {
                Ok(request) => self.answer_from(from, is_proven, request).await,
                Err(error) => ControlResponse::refuse(error),
            };
            to_bytes(&response)
        })
    }

    /// A non-member may only introduce itself or request its own admission.
    async fn answer_from(
        &self,
        from: NodeId,
        is_proven: bool,
        request: ControlRequest,
    ) -> ControlResponse {
        let (is_member, has_secret) = self
            .metadata()
            .read(|metadata| (metadata.nodes.contains_key(&from), metadata.secret.is_some()));
        let is_own_join = match &request {
            ControlRequest::Introduce { .. } => true,
            ControlRequest::Join { node, .. } => *node == from.0,
            _ => false,
        };
        if !is_member && !is_own_join {
            return ControlResponse::refuse(format!("node {} is not a member", from.0));
        }
        match request {
            ControlRequest::HandOver
            | ControlRequest::Distrust
            | ControlRequest::IdTimes { .. }
            | ControlRequest::Recover
            | ControlRequest::RecoverShard => ControlResponse::refuse(
                "this request is only accepted from the local node",
            ),
            ControlRequest::Here { .. }
            | ControlRequest::Addresses { .. }
            | ControlRequest::Verify { .. }
            | ControlRequest::PauseApply { .. }
            | ControlRequest::Hash { .. }
                if has_secret && !is_proven =>
            {
                ControlResponse::refuse(format!("node {} is not authenticated", from.0))
            }
            ControlRequest::Here { addr } => {
                self.note_address(from, addr);
                ControlResponse::Done
            }
            ControlRequest::Addresses { addr } => {
                self.note_address(from, addr);
                self.known_addresses()
            }
            request => self.answer(request).await,
        }
    }

    /// Handles a request on this shard.
    pub fn answer(&self, request: ControlRequest) -> LocalBoxFuture<'_, ControlResponse> {
        Box::pin(self.carry_out(request))
    }

    async fn carry_out(&self, request: ControlRequest) -> ControlResponse {
        match request {
            ControlRequest::Introduce { .. } => {
                ControlResponse::Introduced { own: self.introduction().await }
            }
            ControlRequest::Addresses { .. } | ControlRequest::Here { .. } => {
                ControlResponse::refuse("this request is only accepted from another node")
            }
            ControlRequest::Verify { slot } => self.on_verify(SlotId(slot)).await,
            ControlRequest::PauseApply { slot } => self.on_pause_apply(SlotId(slot)),
            ControlRequest::Hash { slot, index } => self.on_hash(SlotId(slot), index).await,
            ControlRequest::Groups => {
                let now = self.host().now();
                ControlResponse::Groups {
                    groups: self.reports(),
                    shard_count: self.settings().shard_count,
                    uptime_s: now.mono_ms / 1_000,
                    version: self.settings().version.clone(),
                    format: self.settings().format,
                    unix_ms: now.unix_ms,
                }
            }
            ControlRequest::HandOver => {
                self.hand_over().await;
                ControlResponse::Done
            }
            ControlRequest::Distrust => match self.groups().distrust().await {
                Ok(()) => ControlResponse::Done,
                Err(error) => ControlResponse::later(error.to_string()),
            },
            ControlRequest::IdTimes { after_ms, until_ms } => {
                self.host().set_id_times(after_ms, until_ms);
                ControlResponse::Done
            }
            ControlRequest::Recover => self.recover().await,
            ControlRequest::RecoverShard => self.recover_shard().await,
            ControlRequest::Close { slot } => {
                // If the replica is re-added meanwhile, the leader's next frame reopens it.
                if !self.groups().is_leading(SlotId(slot)) {
                    self.groups().close(SlotId(slot)).await;
                }
                ControlResponse::Done
            }
            ControlRequest::SetVoters { slot, voters } => {
                self.set_voters(SlotId(slot), voters).await
            }
            ControlRequest::Transfer { slot, to } => {
                match self.groups().transfer(SlotId(slot), NodeId(to)).await {
                    Ok(()) => ControlResponse::Done,
                    Err(error) => ControlResponse::later(error.to_string()),
                }
            }
            ControlRequest::Join { .. } | ControlRequest::Node { .. } if !self.leads_cluster() => {
                self.pass_on(request).await
            }
            ControlRequest::Join { fingerprint, .. }
                if fingerprint != self.settings().fingerprint =>
            {
                ControlResponse::refuse(OTHER_SETTINGS)
            }
            ControlRequest::Join { format, .. } if format < self.metadata().read(|m| m.format) => {
                ControlResponse::refuse(
                    "the cluster uses an entry format that this release cannot read: upgrade to the cluster's release or a later one",
                )
            }
            ControlRequest::Join { node, addr, api_url, blank, entries, .. } => {
                self.on_join(NodeId(node), addr, api_url, blank, entries).await
            }
            ControlRequest::Node { node, change, .. } => {
                self.change_node(NodeId(node), change).await
            }
            ControlRequest::Report { asked } => match self.host().report(asked).await {
                Ok(told) => ControlResponse::Report { told },
                Err(reason) => ControlResponse::later(reason),
            },
            ControlRequest::Logs { slot, after, before, limit } => {
                self.read_logs(SlotId(slot), after, before, limit).await
            }
        }
    }

    /// Transfers all leadership for a shutdown, including any that this node wins afterwards.
    async fn hand_over(&self) {
        if self.host().shard() == ShardId(0) {
            if !self.host().peers().is_empty()
                && let (None, Some(missing)) = (self.outlook().await, self.outlook_without().await)
            {
                tracing::warn!(reason = %missing, "stopping this node loses quorum");
            }
            self.note_positions().await;
        }
        let begin = Instant::now();
        let count = self.groups().hand_over().await;
        let (shard, took) = (self.host().shard().0, begin.elapsed());
        tracing::info!(shard, groups = count, elapsed = ?took, "transferred leadership");
        let control = self.clone();
        drop(Runtime::spawn(async move {
            loop {
                control.pause(HAND_OVER_PAUSE).await;
                control.groups().hand_over().await;
            }
        }));
    }

    /// Forwards a request to the metadata leader.
    async fn pass_on(&self, mut request: ControlRequest) -> ControlResponse {
        if let ControlRequest::Join { hops, .. } | ControlRequest::Node { hops, .. } = &mut request
        {
            *hops += 1;
            if *hops > HOPS_MAX {
                return ControlResponse::later("the metadata group's leader is changing");
            }
        }
        match self.host().router().leader(CLUSTER_SLOT) {
            Some(leader) => {
                Box::pin(self.ask(leader, Place::Slot(CLUSTER_SLOT), request, LOOK_MAX * 5)).await
            }
            None => ControlResponse::later(match self.outlook().await {
                Some(missing) => format!("the cluster cannot accept changes: {missing}"),
                None => "the metadata group has no known leader".to_owned(),
            }),
        }
    }

    async fn set_voters(&self, slot: SlotId, voters: Vec<u64>) -> ControlResponse {
        let members: Result<Vec<(NodeId, Node)>, u64> = self.metadata().read(|metadata| {
            voters
                .iter()
                .map(|id| {
                    let member = metadata.nodes.get(&NodeId(*id)).ok_or(*id)?;
                    let (addr, api_url) = (member.addr.clone(), member.api_url.clone());
                    Ok((NodeId(*id), Node { addr, api_url }))
                })
                .collect()
        });
        match members {
            Err(id) => ControlResponse::later(format!("unknown node {id}")),
            Ok(members) => match self.groups().change_voters(slot, &members).await {
                Ok(()) => ControlResponse::Done,
                Err(error) => ControlResponse::later(error.to_string()),
            },
        }
    }

    async fn change_node(&self, node: NodeId, change: NodeChange) -> ControlResponse {
        let (known, others) = self.metadata().read(|metadata| {
            let others = metadata.holders().into_iter().filter(|id| *id != node).count();
            (metadata.nodes.get(&node).cloned(), others)
        });
        let Some(known) = known else {
            return ControlResponse::refuse(format!("there is no node {}", node.0));
        };
        let member = |member| node_entry(node, &member);
        let entry = match change {
            NodeChange::Leave if others == 0 => {
                return ControlResponse::refuse("cannot remove the last node of the cluster");
            }
            NodeChange::Leave => member(Member { status: Status::Leaving, ..known }),
            NodeChange::Stay if known.status == Status::Leaving => {
                member(Member { status: Status::Joining, ..known })
            }
            NodeChange::Stay => return ControlResponse::Done,
            NodeChange::Replace { addr } => member(Member { addr, ..known }),
            NodeChange::Drain => drained_entry(node, true),
            NodeChange::Resume => drained_entry(node, false),
        };
        match self.write(vec![entry], false).await {
            Ok(()) => ControlResponse::Done,
            Err(reason) => ControlResponse::later(reason),
        }
    }

    /// Reads the local log: the entries following `after`, or else the newest ones preceding
    /// `before`.
    async fn read_logs(
        &self,
        slot: SlotId,
        after: Option<u64>,
        before: Option<u64>,
        limit: u64,
    ) -> ControlResponse {
        let reports = self.reports();
        let Some(group) = reports.iter().find(|group| group.slot == slot.0) else {
            return ControlResponse::refuse("the node has no replica of the Raft group");
        };
        let range = match (after, before) {
            (Some(after), _) => {
                let start = after.saturating_add(1);
                start..start.saturating_add(limit)
            }
            (None, before) => {
                let end = before.unwrap_or(u64::MAX).min(group.last.saturating_add(1));
                end.saturating_sub(limit)..end
            }
        };
        let (mut start, mut lines) = (range.start, Vec::new());
        // Read page by page to bound the memory used by large entries.
        while start < range.end {
            let items = match self.groups().log_page(slot, start..range.end).await {
                Ok(items) => items,
                Err(reason) => return ControlResponse::later(reason),
            };
            let Some(last) = items.last() else { break };
            start = last.index.saturating_add(1);
            lines.extend(items.into_iter().map(Into::into));
        }
        ControlResponse::Logs { lines, applied: group.applied, last: group.last }
    }
}

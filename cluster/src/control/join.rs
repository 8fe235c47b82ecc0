//! Joining a cluster: a node sends a request to any member, and the metadata leader admits it.

use std::time::Duration;

use jindou_core::id::NodeId;

use super::{
    Control,
    message::{ControlRequest, ControlResponse},
    metadata::{Member, Metadata, Status, drained_entry, node_entry, removed_entry},
    node_record::{Joined, Recovering},
};

const JOIN_MAX: Duration = Duration::from_secs(5);

impl Control {
    /// Joins through a member. The error is operator-facing.
    pub(super) async fn join_at(&self, node: NodeId, addr: String) -> Result<(), String> {
        let request = self.join_request(true, 0);
        let asking = format!("joining through node {} at {addr}", node.0);
        let response = self.ask_at(addr, &request, JOIN_MAX).await;
        let (_, response) = response.map_err(|reason| format!("{asking}: {reason}"))?;
        match response {
            ControlResponse::Joined { cluster_id, secret, nodes } => {
                let nodes = nodes.into_iter().map(|(id, member)| (NodeId(id), member)).collect();
                let joined = Some(Joined { cluster_id, secret: secret.clone() });
                self.keep_record(|record| (record.agreed, record.joined) = (None, joined)).await?;
                let secret = bytes::Bytes::from(secret);
                self.metadata().learn(Metadata {
                    cluster_id,
                    expected_id: cluster_id,
                    secret: Some(secret).filter(|secret| !secret.is_empty()),
                    nodes,
                    ..Metadata::default()
                });
                // Start a new disk generation if needed, so that positions of a previous disk no
                // longer count as a rollback.
                self.begin_anew_if_gone_back().await?;
                // Must precede the next handshake.
                self.follow_metadata();
                tracing::info!(through = node.0, "joined the cluster");
                Ok(())
            }
            ControlResponse::Failed { reason, .. } => Err(format!("{asking}: {reason}")),
            _ => Err(format!("{asking}: unexpected response")),
        }
    }

    /// Builds this node's request to join or to update its addresses.
    pub(super) fn join_request(&self, blank: bool, entries: u64) -> ControlRequest {
        let settings = self.settings();
        ControlRequest::Join {
            node: settings.node.0,
            addr: settings.addr.clone().unwrap_or_default(),
            api_url: settings.api_url.clone(),
            fingerprint: settings.fingerprint,
            blank,
            format: settings.format,
            entries,
            hops: 0,
        }
    }

    /// Handles a join or an address update.
    pub(super) async fn on_join(
        &self,
        node: NodeId,
        addr: String,
        api_url: String,
        blank: bool,
        entries: u64,
    ) -> ControlResponse {
        let (known, is_founded, was_removed, was_drained) = self.metadata().read(|metadata| {
            let known = metadata.nodes.get(&node).cloned();
            let was_drained = known.is_none() && metadata.drained.contains(&node);
            (known, metadata.is_stored, metadata.removed.contains(&node), was_drained)
        });
        let is_under_way = |recovering: &Recovering| !recovering.is_done;
        let is_recovering =
            self.record(|record| record.recovering.as_ref().is_some_and(is_under_way));
        // An initial node that lost its disk may be needed to commit the bootstrap. After a forced
        // recovery there are no other initial nodes, although the metadata group briefly still
        // lists them.
        let is_founder = blank
            && self.record(|record| {
                let founding = record.founding.as_ref().filter(|_| record.recovering.is_none());
                founding.is_some_and(|founding| founding.nodes.contains(&(node.0, addr.clone())))
            });
        if is_recovering || !is_founded && !is_founder {
            return ControlResponse::later("the cluster is bootstrapping");
        }
        let member = match known {
            None if !blank => {
                return ControlResponse::refuse(format!(
                    "node {} was removed from this cluster, which holds {} entries. Its {entries} local entries cannot be reused: to rejoin, start it on an empty directory",
                    node.0,
                    self.entry_count().await
                ));
            }
            None => {
                tracing::info!(node = node.0, %addr, "node is joining");
                let created_at = self.host().now().unix_ms / 1_000;
                Member { addr, api_url, status: Status::Joining, created_at }
            }
            Some(known) if blank && known.addr != addr => {
                return ControlResponse::refuse(format!(
                    "node {} is registered at {}: if this is its replacement, say so first with \
                     `jindou cluster replace {} {addr}`; if it is another node, give it another \
                     cluster.nodeId",
                    node.0, known.addr, node.0
                ));
            }
            // A node that lost its disk may be needed for a quorum, so admit it without a write. It
            // updates its API URL once it is running.
            Some(known) if known.addr == addr && (blank || known.api_url == api_url) => {
                return self.joined();
            }
            Some(known) => {
                tracing::info!(node = node.0, %addr, %api_url, "node address changed");
                Member { addr, api_url, ..known }
            }
        };
        if let Err(reason) = self.admit_others().await {
            return ControlResponse::later(reason);
        }
        let mut entries = vec![node_entry(node, &member)];
        entries.extend(was_removed.then(|| removed_entry(node, false)));
        entries.extend(was_drained.then(|| drained_entry(node, false)));
        match self.write(entries, false).await {
            Ok(()) => self.joined(),
            Err(reason) => ControlResponse::later(reason),
        }
    }

    fn joined(&self) -> ControlResponse {
        self.metadata().read(|metadata| ControlResponse::Joined {
            cluster_id: metadata.cluster_id,
            secret: metadata.secret.as_deref().unwrap_or_default().to_vec(),
            nodes: metadata.nodes.iter().map(|(id, member)| (id.0, member.clone())).collect(),
        })
    }
}

//! Joining a cluster: a node sends a request to any member, and the metadata leader admits it.

use jindou_core::model::id::NodeId;

use super::{
    Client, Settings,
    address_check::AddressError,
    message::{ControlRequest, ControlResponse, RecoveryState},
    metadata::{
        Member, MemberStatus, Metadata, drained_entry, former_addrs_entry, invitation_entry,
        node_entry, removed_entry,
    },
    node_record::RecordStore,
};

/// Builds this node's request to join with an empty `disk`, or without one to update its addresses.
pub(super) fn join_request(
    settings: &Settings,
    disk: Option<[u8; 32]>,
    entries: u64,
) -> ControlRequest {
    ControlRequest::Join {
        node: settings.node.0,
        addr: settings.addr.clone().unwrap_or_default(),
        api_url: settings.api_url.clone(),
        fingerprint: settings.fingerprint,
        blank: disk.is_some(),
        disk,
        format: settings.format,
        entries,
        hops: 0,
    }
}

/// The entries that register a member at another address. Its former addresses are kept until its
/// settings are updated, so that a node that still advertises one does not undo the change.
pub(super) fn replacement_entries(
    metadata: &Metadata,
    node: NodeId,
    known: Member,
    addr: String,
) -> Vec<(String, Vec<u8>)> {
    let mut former = metadata.former_addrs.get(&node).cloned().unwrap_or_default();
    former.push(known.addr.clone());
    former.retain(|former| *former != addr);
    vec![former_addrs_entry(node, &former), node_entry(node, &Member { addr, ..known })]
}

/// Admits nodes on the metadata leader.
pub(super) struct JoinHandler<'a> {
    client: &'a Client,
    record: &'a RecordStore,
}

impl<'a> JoinHandler<'a> {
    pub(super) fn new(client: &'a Client, record: &'a RecordStore) -> Self {
        Self { client, record }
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
        let (known, is_bootstrapped, was_removed, was_drained) =
            self.client.metadata().read(|metadata| {
                let known = metadata.nodes.get(&node).cloned();
                let was_drained = known.is_none() && metadata.drained.contains(&node);
                (known, metadata.is_stored, metadata.removed.contains(&node), was_drained)
            });
        let is_in_progress = |recovering: &RecoveryState| !recovering.is_done;
        let is_recovering =
            self.record.read(|record| record.recovering.as_ref().is_some_and(is_in_progress));
        // An initial node that lost its disk may be needed to commit the bootstrap. After a forced
        // recovery there are no other initial nodes, although the metadata group briefly still
        // lists them.
        let is_initial_node = blank
            && self.record.read(|record| {
                let plan = record.founding.as_ref().filter(|_| record.recovering.is_none());
                plan.is_some_and(|plan| plan.nodes.contains(&(node.0, addr.clone())))
            });
        if is_recovering || !is_bootstrapped && !is_initial_node {
            return ControlResponse::retryable("the cluster is bootstrapping");
        }
        // After a history loss, a node may write a format before the metadata group has it,
        // and a node of an older release must not join in between.
        let format = self.record.read(|record| record.format);
        if is_bootstrapped && self.client.metadata().read(|metadata| metadata.format < format) {
            return ControlResponse::retryable("the cluster is enabling a newer entry format");
        }
        let addr = self.client.metadata().read(|metadata| metadata.current_addr(node, addr));
        let member = match known {
            None if !blank => {
                return ControlResponse::reject(format!(
                    "node {} was removed from this cluster, which holds {} entries. Its {entries} local entries cannot be reused: to rejoin, start it on an empty directory",
                    node.0,
                    self.client.entry_count().await
                ));
            }
            None => {
                tracing::info!(node = node.0, %addr, "node is joining");
                let created_at = self.client.host().now().unix_ms / 1_000;
                Member { addr, api_url, status: MemberStatus::Joining, created_at }
            }
            Some(known) if blank && known.addr != addr => {
                let (node, registered) = (node.0, known.addr);
                let error = AddressError::RegisteredElsewhere { node, registered, addr };
                return ControlResponse::reject(error);
            }
            // A node that lost its disk may be needed for a quorum, so admit it without a write. It
            // updates its API URL once it is running.
            Some(known) if known.addr == addr && (blank || known.api_url == api_url) => {
                return self.joined_response();
            }
            Some(known) => {
                tracing::info!(node = node.0, %addr, %api_url, "registering node addresses");
                Member { addr, api_url, ..known }
            }
        };
        if let Err(reason) = self.record.admit_others().await {
            return ControlResponse::retryable(reason);
        }
        let mut entries = vec![node_entry(node, &member)];
        entries.extend(was_removed.then(|| removed_entry(node, false)));
        entries.extend(was_drained.then(|| drained_entry(node, false)));
        let was_invited = self.client.metadata().read(|all| all.invitations.contains_key(&node));
        entries.extend(was_invited.then(|| invitation_entry(node, None)));
        match self.client.write(entries, false).await {
            Ok(()) => self.joined_response(),
            Err(reason) => ControlResponse::retryable(reason),
        }
    }

    fn joined_response(&self) -> ControlResponse {
        self.client.metadata().read(|metadata| ControlResponse::Joined {
            cluster_id: metadata.cluster_id,
            secret: metadata.secret.as_deref().unwrap_or_default().to_vec(),
            nodes: metadata.nodes.iter().map(|(id, member)| (id.0, member.clone())).collect(),
            ids_after_ms: self.record.read(|record| Some(record.restored.as_ref()?.ids_after_ms)),
            paused: self.client.host().pauses(),
            format: metadata.format,
            content_epoch: self.client.metadata().content_epoch(),
        })
    }
}

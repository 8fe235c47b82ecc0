//! The node record: persistent state that belongs to no group. It is stored in the Raft log store
//! like a vote, so that it is fsynced and rolled back together with the groups.

mod state;
pub(super) mod upkeep;

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use bytes::Bytes;
use futures::lock::Mutex;
use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    release::format::RELEASE_0_5,
};
use jindou_storage::Outcome;
use serde::{Deserialize, Serialize};

use self::state::RecordState;
use super::{
    ControlError, ControlShared, Host,
    bootstrap::negotiation::ClusterIdentity,
    message::RecoveryState,
    recovery::{from_backup::Restored, history::Span},
};
use crate::{multi_raft::Groups, placement, repair::NODE_RECORD_GROUP};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRecord {
    /// The random disk ID, generated when the data directory was empty.
    pub(super) disk: [u8; 32],
    /// The cluster that this node has agreed to bootstrap.
    pub(super) agreed: Option<ClusterIdentity>,
    /// A bootstrap in progress: some local groups may be missing.
    pub(super) founding: Option<BootstrapPlan>,
    /// A forced recovery that is neither committed nor aborted yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) prepared: Option<RecoveryState>,
    /// A committed forced recovery, until the metadata group reflects it.
    pub(super) recovering: Option<RecoveryState>,
    /// The cluster that admitted this node, until the local metadata replica reflects it.
    pub(super) joined: Option<JoinCredentials>,
    /// The cluster ID, if this node was the only member when last checked.
    pub(super) alone_in: Option<u64>,
    /// Nodes that were removed from it.
    pub(super) removed: Vec<u64>,
    /// The disk generation; see [`super::recovery::disk_rollback`].
    pub(super) lives: u64,
    /// The position that peers had seen when a rollback was detected; 0 once all replicas have
    /// given up their votes.
    pub(super) gone_back: u64,
    /// The end of the message ID reservation, in Unix ms.
    pub(super) ids_until_ms: i64,
    /// The last known cluster-wide entry format. It never decreases, and the first entries after a
    /// restart are written before the metadata group provides it.
    pub(super) format: u8,
    /// The entry format for which this node has prepared its data directory, if above `format`.
    pub(super) next_format: u8,
    /// How many times the record has been written.
    pub(super) notes: u64,
    /// The last known disk positions of other nodes.
    pub(super) seen: BTreeMap<u64, u64>,
    /// See [`super::recovery::history`].
    pub(super) spans: Vec<Span>,
    /// Generated for each new disk generation; `None`: derived from `disk`.
    pub(super) lineage: Option<u32>,
    /// The last [`super::Settings::directory_id`] that was known to hold current data.
    pub(super) directory_id: Option<u64>,
    /// See [`super::recovery::content_epoch`].
    pub(super) content_epoch: u64,
    /// Set if the cluster was restored from a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) restored: Option<Restored>,
}

impl NodeRecord {
    /// Whether a repair wrote this in place of a lost record, only to pass on the content epoch
    /// and the format that it needs.
    pub(super) fn is_placeholder(&self) -> bool {
        *self == Self { content_epoch: self.content_epoch, format: self.format, ..Self::default() }
    }
}

/// The credentials that a node needs to reconnect before it has replicated anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinCredentials {
    pub(super) cluster_id: u64,
    pub(super) secret: Vec<u8>,
}

/// The parameters for creating a new cluster's groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BootstrapPlan {
    /// The cluster's identity.
    pub(super) birth: ClusterIdentity,
    /// All nodes, with their addresses.
    pub(super) nodes: Vec<(u64, String)>,
    /// Replicas per Raft group.
    pub(super) replica_count: usize,
}

impl BootstrapPlan {
    /// The voters of each group, preferred leader first. Every initial node computes the same.
    pub(super) fn initial_voters(&self, group_count: u16) -> BTreeMap<RaftGroupId, Vec<NodeId>> {
        let mut ids: Vec<NodeId> = self.nodes.iter().map(|(node, _)| NodeId(*node)).collect();
        ids.sort_unstable();
        let mut voters =
            placement::initial_voters(group_count, &ids, &self.birth.zones(), self.replica_count);
        if self.birth.format >= RELEASE_0_5 {
            placement::spread_over_shards(&mut voters);
        }
        voters
    }
}

impl Groups {
    /// Reads the record; `None` if it was never saved.
    pub(super) async fn read_node_record(&self) -> Result<Option<NodeRecord>, ControlError> {
        let read =
            self.0.storage.request(|storage, done| storage.log.load(NODE_RECORD_GROUP, 0, done));
        match read.await {
            Ok(Outcome::Log(log)) => {
                let record = log.vote.as_deref().map(serde_json::from_slice).transpose();
                record.map_err(ControlError::RecordCorrupt)
            }
            Ok(other) => Err(ControlError::UnexpectedOutcome(format!("{other:?}"))),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until all applied state is fsynced.
    pub(super) async fn sync_state(&self) -> Result<(), ControlError> {
        let synced = self.0.storage.request(|storage, done| storage.state.sync(done));
        synced.await.map(drop).map_err(ControlError::from)
    }

    /// Saves the record and waits for the fsync.
    pub(super) async fn save_node_record(&self, record: &NodeRecord) -> Result<(), ControlError> {
        let bytes = Bytes::from(serde_json::to_vec(record).map_err(ControlError::RecordEncoding)?);
        let saved = self
            .0
            .storage
            .request(|storage, done| storage.log.save_vote(NODE_RECORD_GROUP, bytes, done));
        saved.await.map(drop).map_err(ControlError::from)
    }
}

/// Reads and writes the node record. Only the first shard loads it.
pub(super) struct RecordStore {
    host: Rc<dyn Host>,
    shared: Arc<ControlShared>,
    state: RecordState,
    /// Held across each step of a forced recovery.
    pub(super) recovery_lock: Mutex<()>,
}

impl RecordStore {
    pub(super) fn new(host: Rc<dyn Host>, shared: Arc<ControlShared>) -> Self {
        Self { host, shared, state: RecordState::default(), recovery_lock: Mutex::new(()) }
    }

    /// Sets the record at startup, without saving it.
    pub(super) fn restore(&self, record: NodeRecord) {
        self.publish_formats(&record);
        self.state.restore(record);
    }

    fn publish_formats(&self, record: &NodeRecord) {
        let readable = self.shared.settings.format;
        self.host.positions().formats.set(readable, record.next_format, record.format);
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&NodeRecord) -> T) -> T {
        self.state.read(read)
    }

    /// Clears the single-node marker. This must be durable before another node can claim the same
    /// cluster ID, or this disk would be mistaken for an outdated copy.
    pub(super) async fn admit_others(&self) -> Result<(), ControlError> {
        self.state.begin_admission();
        if self.read(|record| record.alone_in.is_some()) {
            if self.shared.settings.members.is_empty() {
                tracing::info!(
                    "cluster is growing beyond one node; list all nodes in cluster.initNodes (WK_CLUSTER_INITNODES) so that this node can find them after a disk loss or address change"
                );
            }
            self.persist(|record| record.alone_in = None).await?;
        }
        Ok(())
    }

    /// Updates the node record, on disk first. A new format is preceded by the data directory's.
    pub(super) async fn persist(
        &self,
        change: impl FnOnce(&mut NodeRecord),
    ) -> Result<(), ControlError> {
        let save = async |record: &mut NodeRecord| {
            change(record);
            let format = record.format.max(record.next_format);
            if format > self.host.directory_format() {
                self.host.raise_directory_format(format).await?;
            }
            record.directory_id = record.directory_id.or(self.shared.settings.directory_id);
            record.content_epoch = self.shared.metadata.content_epoch();
            record.notes = self.host.positions().count_record_write();
            self.host.groups().save_node_record(record).await?;
            self.publish_formats(record);
            Ok(())
        };
        self.state.update(save).await
    }

    pub(super) async fn persist_or_warn(&self, change: impl FnOnce(&mut NodeRecord)) {
        if let Err(reason) = self.persist(change).await {
            tracing::warn!(%reason, "failed to write the node record");
        }
    }

    /// Persists the peers' disk positions.
    pub(super) async fn persist_positions(&self) {
        let positions = self.host.positions();
        let (observed, spans) =
            (self.read(|record| positions.changed_peer_positions(&record.seen)), positions.spans());
        if observed.is_some() || self.read(|record| record.spans != spans) {
            self.persist_or_warn(|record| {
                record.seen.extend(observed.unwrap_or_default());
                record.spans = spans;
            })
            .await;
        }
    }
}

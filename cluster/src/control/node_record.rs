//! What a node keeps for itself, beside the groups: in the log lane, like a vote, so that it is fsynced with them and
//! as old as they are.

use std::collections::BTreeMap;

use bytes::Bytes;
use jindou_storage::Outcome;
use serde::{Deserialize, Serialize};

use super::{founding::Birth, history::Span, message::Recovered};
use crate::groups::Groups;

/// The place of the record in the log lane: no group has this number.
const PLACE: u16 = u16::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRecord {
    /// Drawn when the directory was empty.
    pub(super) disk: [u8; 32],
    /// The cluster that this node has agreed to make.
    pub(super) agreed: Option<Birth>,
    /// A cluster whose groups are being made: some may be missing here.
    pub(super) founding: Option<Founding>,
    /// This node is being made a cluster of its own, until group 0 says so.
    pub(super) recovering: Option<Recovering>,
    /// The cluster that has taken this node in, until group 0 says it here.
    pub(super) joined: Option<Joined>,
    /// The cluster of which this node was the only one, the last time it looked.
    pub(super) alone_in: Option<u64>,
    /// Nodes that were removed from it.
    pub(super) removed: Vec<u64>,
    /// See [`super::positions`].
    pub(super) lives: u64,
    /// How far others had seen this disk when it was found to have gone back; 0: all its replicas are set back.
    pub(super) gone_back: u64,
    /// Message ids of this node may stand for times up to this, in Unix ms.
    pub(super) ids_until_ms: i64,
    /// The format of entries that all nodes of the cluster read when this one looked last: they still do, and its
    /// first entries are written before group 0 says so.
    pub(super) format: u8,
    /// How often this was written.
    pub(super) notes: u64,
    /// How far the disks of other nodes were.
    pub(super) seen: BTreeMap<u64, u64>,
    /// See [`super::history`].
    pub(super) spans: Vec<Span>,
    /// Generated for each new life; `None`: derived from `disk`.
    pub(super) lineage: Option<u32>,
    /// The last [`super::Settings::directory_id`] that was known to hold current data.
    pub(super) directory_id: Option<u64>,
}

/// What a node needs to go on with a cluster of which it has copied nothing yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Joined {
    pub(super) cluster_id: u64,
    pub(super) secret: Vec<u8>,
}

/// How a node becomes a cluster of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovering {
    /// The number of the new cluster.
    pub(super) cluster_id: u64,
    /// What of the old one was there when it began.
    pub(super) found: Recovered,
    /// Every replica stands alone. Nothing is to be repeated: others may have joined since.
    pub(super) is_done: bool,
}

/// How the groups of a new cluster are made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Founding {
    /// The cluster.
    pub(super) birth: Birth,
    /// All nodes, with their addresses.
    pub(super) nodes: Vec<(u64, String)>,
    /// Replicas of each slot.
    pub(super) replica_count: usize,
}

impl Groups {
    /// What was saved last; `None`: nothing ever.
    pub(super) async fn read_node_record(&self) -> Result<Option<NodeRecord>, String> {
        let read = self.0.lanes.ask(|lanes, done| lanes.log.load(PLACE, 0, done));
        match read.await {
            Ok(Outcome::Log(log)) => {
                let record = log.vote.as_deref().map(serde_json::from_slice).transpose();
                record.map_err(|error| {
                    format!("what this node has kept of itself is damaged: {error}")
                })
            }
            Ok(other) => Err(format!("the log gave another answer: {other:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns when all that was applied until now is fsynced.
    pub(super) async fn sync_state(&self) -> Result<(), String> {
        let synced = self.0.lanes.ask(|lanes, done| lanes.state.sync(done));
        synced.await.map(drop).map_err(|error| error.to_string())
    }

    /// Returns when it is fsynced.
    pub(super) async fn save_node_record(&self, record: &NodeRecord) -> Result<(), String> {
        let bytes = Bytes::from(serde_json::to_vec(record).map_err(|error| error.to_string())?);
        let saved = self.0.lanes.ask(|lanes, done| lanes.log.save_vote(PLACE, bytes, done));
        saved.await.map(drop).map_err(|error| error.to_string())
    }
}

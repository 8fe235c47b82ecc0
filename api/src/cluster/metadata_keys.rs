//! Atomic read-modify-write of keys in the metadata group.

use std::collections::BTreeMap;

use bytes::Bytes;
use jindou_core::{
    entry::{KeyChange, KeySwap},
    request::{Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::{protocol::response::ApiError, state::ApiState};

pub(crate) type Keys = BTreeMap<String, Bytes>;
/// New values by key; an empty one deletes the key.
pub(crate) type Writes = Vec<(String, Vec<u8>)>;

impl ApiState {
    /// Reads the keys with a prefix and commits the writes that `modify` derives from them. Starts over if a written key
    /// has changed meanwhile, or if a new key would exceed `count_max`. Returns whether there was anything to write.
    pub(crate) async fn update_cluster_keys(
        &self,
        prefix: &str,
        count_max: usize,
        modify: impl Fn(&Keys) -> Result<Writes, ApiError>,
    ) -> Result<bool, ApiError> {
        let deadline_ms = self.deadline_ms();
        let request = |request| {
            self.node.request_until(deadline_ms, Target::RaftGroup(METADATA_GROUP), request)
        };
        while self.node.now().mono_ms < deadline_ms {
            let reply = request(Request::ReadClusterKeys { prefix: prefix.to_owned() }).await;
            let Reply::ClusterKeys(keys) = reply else {
                return Err(ApiError::from_reply(&reply, ""));
            };
            let keys = Keys::from_iter(keys);
            let change = |(key, value)| {
                let expected = keys.get(&key).map(|value| value.to_vec()).unwrap_or_default();
                KeyChange { key, expected, value }
            };
            let changes: Vec<KeyChange> = modify(&keys)?.into_iter().map(change).collect();
            if changes.is_empty() {
                return Ok(false);
            }
            let swap = KeySwap { changes, prefix: prefix.to_owned(), count_max: count_max as u64 };
            let reply = request(Request::SwapClusterKeys(Box::new(swap))).await;
            if reply == Reply::Done {
                return Ok(true);
            }
            if reply != Reply::Failed(Failure::Conflict) {
                return Err(ApiError::from_reply(&reply, ""));
            }
        }
        Err(ApiError::Failed(Failure::Busy))
    }

    /// Deletes a key if it exists. Deleting an absent one would leave an empty row behind.
    pub(crate) async fn delete_cluster_key(&self, key: &str) -> Result<(), ApiError> {
        let delete =
            |keys: &Keys| Ok(Vec::from_iter(keys.get(key).map(|_| (key.to_owned(), Vec::new()))));
        self.update_cluster_keys(key, 0, delete).await.map(drop)
    }
}

//! Cluster key namespaces: system accounts (metadata group only), devices reported as online, the
//! switch for send permits and the seq offset.

use bytes::Bytes;

use super::{Replica, Replicas, Waiter};
use crate::{
    entry::Command,
    model::{
        id::{Name, RaftGroupId},
        row::Row,
    },
    shard::context::Context,
};

/// The prefix of system account keys in the metadata group. The uid follows.
pub const SYSTEM_UID_PREFIX: &str = "system_uid/";
/// The prefix of online device keys. The device flag, `/` and the uid follow.
pub(crate) const DEVICE_PREFIX: &str = "online/";
/// Exists in a Raft group whose list changes revoke send permits. List changes before it, as in
/// the logs of older releases, revoke none.
const PERMITS_KEY: &str = "permits";
/// A Raft group's seq offset, little-endian. Absent until history is lost.
const SEQ_OFFSET_KEY: &str = "seq_offset";

pub(super) fn stored_seq_offset(keys: &[(String, Bytes)]) -> u64 {
    let value = keys.iter().find(|(key, _)| key == SEQ_OFFSET_KEY);
    value.and_then(|(_, value)| value.first_chunk()).map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The cluster key of a system account.
pub(crate) fn system_account_key(uid: &str) -> String {
    format!("{SYSTEM_UID_PREFIX}{uid}")
}

/// Whether a cluster key records an online device.
pub(super) fn is_device_key(key: &str) -> bool {
    key.starts_with(DEVICE_PREFIX)
}

fn device_key(device_flag: u8, uid: &str) -> String {
    format!("{DEVICE_PREFIX}{device_flag}/{uid}")
}

/// Parses a device key and value into the device flag, uid and reported connection ID.
pub(crate) fn parse_device_key(key: &str, value: &[u8]) -> Option<(u8, Name, u64)> {
    let (flag, uid) = key.strip_prefix(DEVICE_PREFIX)?.split_once('/')?;
    Some((flag.parse().ok()?, uid.into(), u64::from_le_bytes(value.try_into().ok()?)))
}

impl Replicas {
    /// Whether a Raft group may issue send permits. If not, proposes to enable them.
    pub(crate) fn ensure_permits_enabled(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
    ) -> bool {
        let is_enabled = self.get(raft_group).is_some_and(Replica::has_permits_enabled);
        if !is_enabled {
            let enable = Command::SetClusterKey { key: PERMITS_KEY.into(), value: vec![1] };
            self.offer(ctx, raft_group, [(enable, Waiter::Detached)]);
        }
        is_enabled
    }
}

impl Replica {
    pub(crate) fn has_permits_enabled(&self) -> bool {
        self.cluster.contains_key(PERMITS_KEY)
    }

    /// During apply, raises the seq offset.
    pub(crate) fn raise_seq_offset(&mut self, offset: u64) -> Option<Row> {
        (offset > self.seq_offset).then(|| {
            let value = Bytes::copy_from_slice(&offset.to_le_bytes());
            self.seq_offset = offset;
            self.cluster.insert(SEQ_OFFSET_KEY.into(), value.clone());
            Row::ClusterKey { key: SEQ_OFFSET_KEY.into(), value }
        })
    }

    /// The cluster keys with this prefix, excluding device keys.
    pub(crate) fn cluster_keys(&self, prefix: &str) -> impl Iterator<Item = (&String, &Bytes)> {
        let keys = self.cluster.range(prefix.to_owned()..);
        keys.take_while(move |(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| !is_device_key(key))
    }

    /// The keys of devices reported as online, starting at `from`.
    pub(crate) fn device_keys(&self, from: String) -> impl Iterator<Item = (&String, &Bytes)> {
        self.cluster.range(from..).take_while(|(key, _)| is_device_key(key))
    }

    /// Whether the device was last reported as online.
    pub(crate) fn is_recorded_online(&self, device_flag: u8, uid: &str) -> bool {
        self.cluster.contains_key(&device_key(device_flag, uid))
    }

    /// During apply, records a device as online on `conn`, or as offline if `conn` is 0.
    pub(crate) fn record_online(&mut self, device_flag: u8, uid: &str, conn: u64) -> Option<Row> {
        let key = device_key(device_flag, uid);
        if conn == 0 {
            return self.cluster.remove(&key).map(|_| Row::DeleteClusterKey { key });
        }
        let value = Bytes::copy_from_slice(&conn.to_le_bytes());
        let old = self.cluster.insert(key.clone(), value.clone());
        (old.as_ref() != Some(&value)).then_some(Row::ClusterKey { key, value })
    }
}

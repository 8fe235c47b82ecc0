//! Erasures, epochs and seals, which are stored as cluster keys of any Raft group.

use bytes::Bytes;

use crate::{
    model::{
        erasure::{Erasure, Fence},
        id::RaftGroupId,
        row::Row,
    },
    shard::replica::{ApplyContext, Replica},
};

/// Key prefixes, followed by the uid.
pub const RUNNING: &str = "erasure/running/";
pub const DONE: &str = "erasure/done/";
/// How long the record of a finished erasure is kept.
pub const DONE_MS: i64 = 30 * 24 * 3_600_000;
/// The epoch of the latest claim in this Raft group.
pub(super) const EPOCH: &str = "erasure/epoch";

/// The key of the lowest epoch that is accepted from a Raft group.
pub fn seal_key(source: RaftGroupId) -> String {
    format!("erasure/seal/{}", source.0)
}

pub(super) fn number(replica: &Replica, key: &str) -> u64 {
    let bytes = replica.cluster.get(key).and_then(|value| value.first_chunk());
    bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

pub(super) fn put_number(state: &mut ApplyContext<'_>, key: String, number: u64) {
    put_key(state, key, Bytes::copy_from_slice(&number.to_le_bytes()));
}

/// The lowest accepted epoch, if the fence is below it.
pub(super) fn sealed(replica: &Replica, fence: Fence) -> Option<u64> {
    Some(number(replica, &seal_key(fence.source))).filter(|epoch_min| fence.epoch < *epoch_min)
}

pub(super) fn get(replica: &Replica, prefix: &str, uid: &str) -> Option<Erasure> {
    decode(uid, replica.cluster.get(&[prefix, uid].concat())?)
}

pub(super) fn all(replica: &Replica, prefix: &'static str) -> impl Iterator<Item = Erasure> {
    let keys = replica.cluster_keys(prefix);
    keys.filter_map(move |(key, value)| decode(key.strip_prefix(prefix)?, value))
}

/// Stores an erasure in place of the user's previous one.
pub(super) fn put(state: &mut ApplyContext<'_>, erasure: &Erasure) {
    let (old, new) = if erasure.finished_ms.is_some() { (RUNNING, DONE) } else { (DONE, RUNNING) };
    delete_key(state, [old, &erasure.uid].concat());
    put_key(state, [new, &erasure.uid].concat(), encode(erasure));
}

fn put_key(state: &mut ApplyContext<'_>, key: String, value: Bytes) {
    state.replica.cluster.insert(key.clone(), value.clone());
    state.output.rows.push(Row::ClusterKey { key, value });
}

pub(super) fn delete_key(state: &mut ApplyContext<'_>, key: String) {
    if state.replica.cluster.remove(&key).is_some() {
        state.output.rows.push(Row::DeleteClusterKey { key });
    }
}

pub fn encode(erasure: &Erasure) -> Bytes {
    let mut value = vec![u8::from(erasure.keep_messages)];
    value.extend(erasure.groups_done.to_le_bytes());
    value.extend(erasure.epoch.to_le_bytes());
    value.extend(erasure.started_ms.to_le_bytes());
    value.extend(erasure.finished_ms.into_iter().flat_map(i64::to_le_bytes));
    value.into()
}

pub fn decode(uid: &str, value: &[u8]) -> Option<Erasure> {
    let (keep_messages, rest) = value.split_first()?;
    let (groups_done, rest) = rest.split_first_chunk()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let (started_ms, rest) = rest.split_first_chunk()?;
    Some(Erasure {
        uid: uid.into(),
        keep_messages: *keep_messages != 0,
        started_ms: i64::from_le_bytes(*started_ms),
        finished_ms: rest.first_chunk().copied().map(i64::from_le_bytes),
        groups_done: u16::from_le_bytes(*groups_done),
        epoch: u64::from_le_bytes(*epoch),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_is_stable_and_rejects_truncation() {
        let value = b"\x01\x02\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0";
        for (size, finished_ms) in [(19, None), (27, Some(5))] {
            let (uid, keep_messages) = ("ann".into(), true);
            let erasure = Erasure {
                uid,
                keep_messages,
                groups_done: 2,
                epoch: 3,
                started_ms: 4,
                finished_ms,
            };
            assert_eq!(encode(&erasure), value.split_at(size).0);
            assert_eq!(decode("ann", value.split_at(size).0), Some(erasure));
        }
        assert!((0..19).all(|size| decode("ann", value.split_at(size).0).is_none()));
    }
}

//! Carries user erasures over to the new Raft groups.
//!
//! Progress, epochs and seals count old groups, so a running erasure starts over. So does one that
//! is finished in its user's group, but not yet in a group that was restored to an earlier moment.

use std::collections::BTreeMap;

use jindou_core::{
    model::{
        erasure::Erasure,
        id::{Name, RaftGroupId},
        row::Row,
    },
    shard::erasure_records::{DONE, RUNNING, decode, encode, seal_key},
};

use super::{RestoreError, Result, StateWriter, old_group};

#[derive(Default)]
pub(super) struct Erasures {
    by_uid: BTreeMap<Name, Erasure>,
    /// The visits that each user's latest erasure recorded after the snapshots.
    visits: BTreeMap<Name, Vec<Visit>>,
    /// Seals and epochs, by old group and key.
    numbers: BTreeMap<(RaftGroupId, String), u64>,
}

struct Visit {
    source: RaftGroupId,
    visited: RaftGroupId,
    epoch: u64,
}

impl Erasures {
    /// An empty value deletes the key. A user has at most one of the two keys at any time.
    pub(super) fn set(&mut self, source: RaftGroupId, key: &str, value: &[u8]) -> Result<()> {
        let Some(uid) = key.strip_prefix(RUNNING).or_else(|| key.strip_prefix(DONE)) else {
            let number = value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            self.numbers.insert((source, key.to_owned()), number);
            return Ok(());
        };
        let before = self.by_uid.remove(uid);
        if value.is_empty() {
            return Ok(());
        }
        let erasure = decode(uid, value).ok_or(RestoreError::Invalid("erasure"))?;
        if erasure.groups_done == 0 {
            self.visits.remove(uid);
        } else if before.is_some_and(|before| before.groups_done < erasure.groups_done) {
            // An erasure visits the groups in the order of a backup.
            let visited = old_group(erasure.groups_done - 1);
            let visit = Visit { source, visited, epoch: erasure.epoch };
            self.visits.entry(erasure.uid.clone()).or_default().push(visit);
        }
        self.by_uid.insert(erasure.uid.clone(), erasure);
        Ok(())
    }

    pub(super) fn write(self, writer: &mut StateWriter) -> Result<()> {
        let is_sealed = |visit: &Visit| {
            self.numbers.get(&(visit.visited, seal_key(visit.source))) > Some(&visit.epoch)
        };
        for (uid, erasure) in &self.by_uid {
            let is_complete = self.visits.get(uid).into_iter().flatten().all(is_sealed);
            let finished_ms = erasure.finished_ms.filter(|_| is_complete);
            let (prefix, groups_done) = match finished_ms {
                Some(_) => (DONE, writer.layout.group_count + 1),
                None => (RUNNING, 0),
            };
            let value = encode(&Erasure { finished_ms, groups_done, epoch: 0, ..erasure.clone() });
            let key = format!("{prefix}{uid}");
            writer.push(writer.layout.group_of(uid), Row::ClusterKey { key, value })?;
        }
        Ok(())
    }
}

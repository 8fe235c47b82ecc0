//! Carries user erasures over to the new Raft groups.
//!
//! Progress, epochs and seals count old groups, so a running erasure starts over. So does one that
//! is finished in its user's group, but not yet in a group that was restored to an earlier moment.
//! An erasure that began after the restored point starts too.

use std::collections::BTreeMap;

use jindou_backup::{LaterRecord, Malformed};
use jindou_core::{
    model::{
        erasure::Erasure,
        id::{Name, RaftGroupId},
        row::Row,
    },
    shard::erasure_records::{DONE, RUNNING, decode, encode, seal_key},
};

use super::{Regrouped, RestoreError, Result, StateWriter, old_group};
use crate::backup::record;

/// The keys of erasures, seals and epochs start with this.
pub(super) const PREFIX: &str = "erasure/";

#[derive(Default)]
pub(super) struct Erasures {
    by_uid: BTreeMap<Name, Erasure>,
    /// The visits that each user's latest erasure recorded after the snapshots.
    visits: BTreeMap<Name, Vec<Visit>>,
    /// Seals and epochs, by old group and key.
    numbers: BTreeMap<(RaftGroupId, String), u64>,
    /// Whether each erasure that was seen after the restored point keeps messages, by its start.
    later: BTreeMap<Name, BTreeMap<i64, bool>>,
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

    /// Adds a record that may follow the restored point, which is at `time_ms`.
    pub(super) fn add_later(
        &mut self,
        found: LaterRecord<'_>,
        time_ms: i64,
    ) -> std::result::Result<(), Malformed> {
        let Ok(Row::ClusterKey { key, value }) = record::decode(found.key, Some(found.value))
        else {
            return Err(Malformed);
        };
        if let Some(uid) = key.strip_prefix(RUNNING).or_else(|| key.strip_prefix(DONE))
            && !value.is_empty()
        {
            let Erasure { uid, started_ms, keep_messages, .. } =
                decode(uid, &value).ok_or(Malformed)?;
            if found.follows_cut || started_ms > time_ms {
                self.later.entry(uid).or_default().insert(started_ms, keep_messages);
            }
        }
        Ok(())
    }

    pub(super) fn write(mut self, writer: &mut StateWriter, result: &mut Regrouped) -> Result<()> {
        let is_sealed = |visit: &Visit| {
            self.numbers.get(&(visit.visited, seal_key(visit.source))) > Some(&visit.epoch)
        };
        for (uid, erasure) in &mut self.by_uid {
            let is_complete = self.visits.get(uid).into_iter().flatten().all(is_sealed);
            erasure.finished_ms = erasure.finished_ms.filter(|_| is_complete);
        }
        for (uid, mut starts) in self.later {
            // Its record outlives an erasure, and the uid may belong to a new user by now.
            let known = self.by_uid.get(&uid);
            starts.retain(|start_ms, _| known.is_none_or(|known| known.started_ms != *start_ms));
            let Some((&started_ms, _)) = starts.first_key_value() else { continue };
            let keep_messages = starts.values().all(|keeps| *keeps)
                && known.is_none_or(|known| known.keep_messages || known.finished_ms.is_some());
            let (finished_ms, groups_done, epoch) = (None, 0, 0);
            let erasure =
                Erasure { uid, keep_messages, started_ms, finished_ms, groups_done, epoch };
            self.by_uid.insert(erasure.uid.clone(), erasure.clone());
            result.later_erasures.push(erasure);
        }
        for (uid, erasure) in self.by_uid {
            result.running_erasure_count += u64::from(erasure.finished_ms.is_none());
            let (prefix, groups_done) = match erasure.finished_ms {
                Some(_) => (DONE, writer.layout.group_count + 1),
                None => (RUNNING, 0),
            };
            let value = encode(&Erasure { groups_done, epoch: 0, ..erasure });
            let key = format!("{prefix}{uid}");
            writer.push(writer.layout.group_of(&uid), Row::ClusterKey { key, value })?;
        }
        Ok(())
    }
}

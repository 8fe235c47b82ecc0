//! Recomputes the summaries of channels, and the entries that follow from them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Instant,
};

use jindou_core::{
    model::id::RaftGroupId,
    util::map::{Map, Set},
};

use super::{ChannelIndex, Result, STEP_CHANNELS, Update};
use crate::{
    keyspace::index::channel_index::{self as rows, Summary},
    state::read::Reader,
};

/// The stored and the new contents of the buckets that a step refreshes.
#[derive(Default)]
pub(super) struct Buckets {
    summaries: BTreeMap<(RaftGroupId, u32), [Vec<Summary>; 2]>,
    /// The traces of the users that new channels name.
    traces: Vec<Vec<u8>>,
}

impl Buckets {
    pub(super) fn refresh(
        &mut self,
        reader: &Reader,
        raft_group: RaftGroupId,
        channel: &[u8],
    ) -> Result<()> {
        let digest = rows::short_digest(raft_group, channel);
        let [_, new] = match self.summaries.entry((raft_group, digest)) {
            Entry::Occupied(bucket) => bucket.into_mut(),
            Entry::Vacant(bucket) => {
                let stored = reader.bucket(raft_group, digest)?;
                bucket.insert([stored.clone(), stored])
            }
        };
        if new.iter().all(|summary| summary.channel != channel) {
            self.traces.extend(rows::named_traces(raft_group, channel)?);
        }
        new.retain(|summary| summary.channel != channel);
        new.extend(reader.summarize(raft_group, channel.to_vec()));
        Ok(())
    }

    pub(super) fn write(self, update: &mut Update) {
        update.rows.extend(self.traces.into_iter().map(|key| (key, Some(Vec::new()))));
        for ((raft_group, digest), [old, new]) in self.summaries {
            if new == old {
                continue;
            }
            let [before, after] = [&old, &new].map(|all| rows::entries_of(raft_group, digest, all));
            update.rows.extend(before.difference(&after).map(|key| (key.clone(), None)));
            let added = after.difference(&before);
            update.rows.extend(added.map(|key| (key.clone(), Some(Vec::new()))));
            let bucket = (!new.is_empty()).then(|| rows::encode_bucket(&new));
            update.rows.insert(rows::bucket_key(raft_group, digest), bucket);
        }
    }
}

impl ChannelIndex {
    /// Takes due rows off the queue: a step's worth, and more until `end`. Channels that have
    /// changed meanwhile are queued again. After an error, the rows remain queued.
    pub(super) fn refresh_queued(
        &mut self,
        reader: &Reader,
        now: Instant,
        end: Instant,
        update: &mut Update,
    ) -> Result<()> {
        let mut taken: BTreeMap<RaftGroupId, Vec<u64>> = BTreeMap::new();
        let (mut buckets, mut count) = (Buckets::default(), 0);
        for &(due_at, raft_group) in &self.schedule {
            let is_forced = Some(due_at) <= self.forced_through;
            let is_full = count >= STEP_CHANNELS && Instant::now() >= end;
            if is_full || (due_at > now && !is_forced) {
                break;
            }
            let numbers = taken.entry(raft_group).or_default();
            let first = self.queues.get(&raft_group).map_or(0, |queue| queue.start);
            let number = numbers.last().map_or(first, |last| last + 1);
            numbers.push(number);
            let key = rows::queue_key(raft_group, number);
            // An interrupted snapshot install may have deleted the row.
            let value = reader.index_row(&key)?;
            update.rows.insert(key, None);
            for channel in value.as_deref().map_or(Ok(Vec::new()), rows::decode_queued)? {
                let digest = rows::digest(raft_group, channel);
                count += 1;
                if let Some(has_changed @ true) = self.queued.get_mut(&digest)
                    && !is_forced
                {
                    *has_changed = false;
                    update.channels.entry(raft_group).or_default().push(channel.to_vec());
                } else {
                    self.queued.swap_remove(&digest);
                    update.rows.insert(rows::marker_key(raft_group, digest), None);
                    buckets.refresh(reader, raft_group, channel)?;
                }
            }
        }
        buckets.write(update);
        for (raft_group, numbers) in taken {
            self.schedule.drain(..numbers.len());
            self.queues.entry(raft_group).or_default().start += numbers.len() as u64;
            self.write_status(raft_group, update);
        }
        if self.queued.is_empty() {
            // An idle node frees its caches.
            (self.queued, self.traced) = (Map::default(), Set::default());
        }
        Ok(())
    }
}

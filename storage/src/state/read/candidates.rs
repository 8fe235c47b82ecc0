//! Selects channels with the channel index.
//!
//! Results are in storage order and start after a channel, like those of a scan. A query can
//! therefore continue on any node, with or without the index.

use std::collections::BTreeSet;

use fjall::Readable as _;
use jindou_core::{
    history::Candidates,
    model::id::{ChannelId, RaftGroupId},
};

use super::{Reader, Result};
use crate::{
    error::read_error,
    keyspace::index::channel_index::{self as rows, Status},
    scan::Selection,
};

/// Every page resolves all selected buckets and reads the whole queue. Beyond these limits, it
/// scans instead.
const BUCKETS_MAX: usize = 4_096;
const QUEUED_MAX: usize = 64 << 10;

/// The encoded channels that follow the cursor.
struct Found {
    after: Vec<u8>,
    channels: BTreeSet<Vec<u8>>,
}

impl Found {
    /// Returns whether the channel was added.
    fn add(&mut self, channel: &[u8]) -> bool {
        *channel > *self.after && self.channels.insert(channel.to_vec())
    }
}

impl Reader {
    /// See [`crate::scan::RowSource::select`].
    pub(super) fn select_indexed(
        &self,
        raft_group: RaftGroupId,
        selection: Selection<'_>,
        after: Option<&ChannelId>,
        count_max: usize,
    ) -> Result<Option<Vec<ChannelId>>> {
        let status = self.index_row(&Status::key(raft_group))?;
        let status = status.as_deref().map(Status::decode).transpose()?;
        let Some(Status { first_queued, backfill: None }) = status else { return Ok(None) };
        let Some(digests) = self.selected_buckets(raft_group, selection)? else { return Ok(None) };

        let after = after.map(rows::encode_channel).transpose()?.unwrap_or_default();
        let (mut found, mut queued_count) = (Found { after, channels: BTreeSet::new() }, 0);
        let may_match = |channel: &[u8]| -> Result<bool> {
            let Selection::History(Candidates::TracesOf(uids)) = selection else { return Ok(true) };
            // A queued channel lacks only the traces of the users that it names.
            let id = rows::decode_channel(channel)?;
            Ok(digests.contains(&rows::short_digest(raft_group, channel))
                || id.named_uids().any(|named| uids.iter().any(|uid| **uid == *named)))
        };
        let key = |number| rows::queue_key(raft_group, number);
        for row in self.snapshot.range(&self.tables.channel_index, key(first_queued)..key(u64::MAX))
        {
            for channel in rows::decode_queued(&row.value().map_err(read_error)?)? {
                if may_match(channel)? {
                    found.add(channel);
                }
                queued_count += 1;
            }
            if queued_count > QUEUED_MAX {
                return Ok(None);
            }
        }
        for digest in digests {
            for summary in self.bucket(raft_group, digest)? {
                found.add(&summary.channel);
            }
        }
        if let Selection::Newest { above, below, count } = selection
            && !self.add_newest(raft_group, (above, below), count, &mut found)?
        {
            return Ok(None);
        }
        let channels = found.channels.iter().take(count_max);
        channels.map(|channel| rows::decode_channel(channel)).collect::<Result<_>>().map(Some)
    }

    /// The positions and digests of an order's entries between two positions, inclusive.
    fn entries(
        &self,
        raft_group: RaftGroupId,
        order: u8,
        (first, last): (u32, u32),
    ) -> impl Iterator<Item = Result<(u32, u32)>> {
        let key = |position, digest| rows::entry_key(raft_group, order, position, digest);
        let range = (first <= last).then(|| key(first, 0)..=key(last, u32::MAX));
        let entries = range.map(|range| self.snapshot.range(&self.tables.channel_index, range));
        entries.into_iter().flatten().map(reference)
    }

    /// `None` if there are too many.
    fn selected_buckets(
        &self,
        raft_group: RaftGroupId,
        selection: Selection<'_>,
    ) -> Result<Option<BTreeSet<u32>>> {
        let references: Box<dyn Iterator<Item = Result<(u32, u32)>>> = match selection {
            Selection::History(Candidates::Due(limits)) => {
                let limits = (0..).zip(limits.0).filter_map(|(order, last)| Some((order, last?)));
                Box::new(
                    limits.flat_map(|(order, last)| self.entries(raft_group, order, (0, last))),
                )
            }
            Selection::History(Candidates::TracesOf(uids)) => {
                Box::new(uids.iter().flat_map(|uid| {
                    let prefix = rows::trace_prefix(raft_group, uid.as_bytes());
                    self.snapshot.prefix(&self.tables.channel_index, prefix).map(reference)
                }))
            }
            // A channel that has reached the upper bound may have any number of messages below it.
            Selection::Newest { above, below, .. } => {
                let last = rows::id_position(below.max(above));
                Box::new(self.entries(raft_group, rows::BY_ID, (0, last)))
            }
        };
        let mut digests = BTreeSet::new();
        for reference in references {
            digests.insert(reference?.1);
            if digests.len() > BUCKETS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(digests))
    }

    /// Adds the channels that end below the upper bound, until `count` of them have a message above
    /// all those of the rest. Returns `false` if that takes too many.
    fn add_newest(
        &self,
        raft_group: RaftGroupId,
        (above, below): (i64, i64),
        count: usize,
        found: &mut Found,
    ) -> Result<bool> {
        let Some(first) = rows::id_position(below).checked_add(1) else { return Ok(true) };
        let entries = self.entries(raft_group, rows::BY_ID, (first, rows::id_position(above)));
        let (mut added, mut previous) = (0, first);
        for (examined, entry) in entries.enumerate() {
            let (position, digest) = entry?;
            if added >= count && position > previous {
                break;
            }
            if examined == BUCKETS_MAX {
                return Ok(false);
            }
            previous = position;
            for summary in self.bucket(raft_group, digest)? {
                // Queued channels are already there, so outdated summaries do not count.
                if summary.by_id == Some(position) && found.add(&summary.channel) {
                    added += 1;
                }
            }
        }
        Ok(true)
    }
}

fn reference(row: fjall::Guard) -> Result<(u32, u32)> {
    rows::parse_reference(&row.key().map_err(read_error)?)
}

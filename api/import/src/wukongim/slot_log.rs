//! Fetches the slots' Raft logs through GET /cluster/logs.

use std::sync::Mutex;

use serde::Deserialize;

use super::{
    Server, Slot,
    replay::{ID_TIME_SHIFT, Replay},
};
use crate::{
    client::{ImportError, Result, with_smaller_pages},
    parallel::{Workers, lock},
    source::{CLOCK_STEP_MS_MAX, Positions},
};

const ENTRIES_PER_PAGE: u64 = 1000;

#[derive(Deserialize)]
struct Page {
    applied: u64,
    #[serde(default)]
    last: u64,
    /// Newest first.
    logs: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    id: String,
    index: u64,
    cmd: String,
    /// JSON text.
    data: String,
    /// When this node stored it, in its time zone.
    #[serde(default)]
    time_format: String,
}

/// Reads the `count` entries up to index `last`.
fn page(server: &Server, slot: u32, node: u64, last: u64, count: u64) -> Result<Page> {
    let next = last.saturating_add(1);
    let path =
        format!("/cluster/logs?node_id={node}&log_type=2&slot={slot}&next={next}&limit={count}");
    server.manager().get(&path)
}

pub(super) fn applied(server: &Server, slot: u32, node: u64) -> Result<u64> {
    Ok(page(server, slot, node, 0, 1)?.applied)
}

/// The ID of a node's entry; empty if the source cannot decode it.
fn entry_id(server: &Server, slot: u32, node: u64, index: u64) -> Result<Option<String>> {
    match page(server, slot, node, index, 1) {
        Err(error) if error.is_legacy_entry() => Ok(Some(String::new())),
        page => Ok(page?.logs.into_iter().find(|entry| entry.index == index).map(|entry| entry.id)),
    }
}

/// Pages through a node's log.
struct Pages<'a> {
    server: &'a Server,
    slot: u32,
    node: u64,
    skipped: &'a [(u32, u64)],
    size: u64,
}

impl Pages<'_> {
    /// Reads consecutive entries after index `done`, at most to `last`. There are none if the next
    /// one is skipped, or has a legacy format.
    fn after(&mut self, done: u64, last: u64) -> Result<Vec<Entry>> {
        let ahead = self.skipped.iter().filter(|(id, index)| *id == self.slot && *index > done);
        let end = ahead.map(|(_, index)| index - 1).fold(last, u64::min);
        if end == done {
            return Ok(Vec::new());
        }
        let read = |count| {
            let mut entries = page(self.server, self.slot, self.node, done + count, count)?.logs;
            entries.reverse();
            if !entries.iter().map(|entry| entry.index).eq(done + 1..=done + count) {
                return Err(ImportError::Request("the source's log has a gap".to_owned()));
            }
            Ok(entries)
        };
        let entries = match with_smaller_pages(self.size.min(end - done), read) {
            Err(error) if error.is_legacy_entry() => Vec::new(),
            result => result.map_err(|error| error.context(name(self.slot, done + 1)))?,
        };
        // A legacy entry is likely to be followed by more.
        self.size = (2 * entries.len() as u64).clamp(1, ENTRIES_PER_PAGE);
        Ok(entries)
    }
}

pub(super) fn name(slot: u32, index: u64) -> String {
    format!("log entry {slot}:{index}")
}

/// The IDs of a node's entries after index `done`.
#[derive(Default)]
pub(super) struct Ids {
    /// 0 for an entry that cannot be read.
    pub(super) ids: Vec<i64>,
    /// The indexes of entries that are older than their predecessor.
    pub(super) reversals: Vec<u64>,
}

/// Includes unapplied entries, which a leader may have acknowledged.
pub(super) fn ids(
    server: &Server,
    slot: &Slot,
    node: u64,
    done: u64,
    skipped: &[(u32, u64)],
) -> Result<Ids> {
    let last = page(server, slot.id, node, 0, 1)?.last;
    let mut pages = Pages { server, slot: slot.id, node, skipped, size: ENTRIES_PER_PAGE };
    let (mut found, mut previous) = (Ids::default(), (0, String::new()));
    while done + (found.ids.len() as u64) < last {
        let entries = pages.after(done + found.ids.len() as u64, last)?;
        found.ids.extend(entries.is_empty().then_some(0));
        for Entry { id, index, time_format, .. } in entries {
            let proposed_ms = *found.ids.push_mut(id.parse().unwrap_or(0)) >> ID_TIME_SHIFT;
            // Clock skew can reverse the first time, and the end of summer time the second.
            if proposed_ms + CLOCK_STEP_MS_MAX < previous.0 && time_format < previous.1 {
                found.reversals.push(index);
            }
            previous = (proposed_ms, time_format);
        }
    }
    Ok(found)
}

/// Replays all entries that the source has applied since the previous call.
pub(super) fn catch_up(
    server: &Server,
    replay: &mut Replay,
    skipped: &[(u32, u64)],
    workers: &Workers,
) -> Result<()> {
    let ranges = workers.map(&server.cluster.slots, |slot| {
        let done = replay.positions.get(&slot.id).map_or(0, |(index, _)| *index);
        let done = replay.skipped_to.get(&slot.id).map_or(done, |index| done.max(*index));
        let applied = applied(server, slot.id, slot.leader)?;
        if applied < done {
            let error =
                format!("the source's slot {} went back from entry {done} to {applied}", slot.id);
            return Err(ImportError::Request(error));
        }
        Ok((slot, done, applied))
    })?;
    let total = ranges.iter().map(|(_, done, applied)| applied - done).fold(0, u64::saturating_add);
    let stage = workers.progress.stage("reading source log", total);
    let replay = Mutex::new(replay);
    workers.map(ranges, |(slot, mut done, applied)| {
        let mut pages =
            Pages { server, slot: slot.id, node: slot.leader, skipped, size: ENTRIES_PER_PAGE };
        while done < applied {
            let entries = pages.after(done, applied)?;
            if entries.is_empty() {
                done += 1;
                if skipped.contains(&(slot.id, done)) {
                    lock(&replay).omitted.insert(format!("{} (--skip-entry)", name(slot.id, done)));
                } else {
                    // An acknowledgement, which `legacy_cursors` recovers.
                    lock(&replay).skipped_to.insert(slot.id, done);
                }
            }
            stage.add(entries.len().max(1) as u64);
            let mut replay = lock(&replay);
            for Entry { id, index, cmd, data, .. } in entries {
                replay
                    .apply(id.parse().unwrap_or(0), &cmd, &data)
                    .map_err(|error| error.context(name(slot.id, index)))?;
                replay.positions.insert(slot.id, (index, id));
                done = index;
            }
        }
        Ok(())
    })?;
    Ok(())
}

pub(super) fn contains(server: &Server, positions: &Positions) -> Result<bool> {
    for (slot, (index, id)) in positions {
        let Some(slot) = server.cluster.slots.iter().find(|known| known.id == *slot) else {
            return Ok(false);
        };
        if entry_id(server, slot.id, slot.leader, *index)?.as_ref() != Some(id) {
            return Ok(false);
        }
    }
    Ok(true)
}

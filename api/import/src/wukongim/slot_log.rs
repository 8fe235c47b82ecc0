//! Fetches the slots' Raft logs from their leaders, through GET /cluster/logs.

use std::sync::Mutex;

use serde::Deserialize;

use super::{Server, Slot, replay::Replay};
use crate::{
    client::{ImportError, Result, with_smaller_pages},
    parallel::{Workers, lock},
    source::Positions,
};

const ENTRIES_PER_PAGE: u64 = 1000;

#[derive(Deserialize)]
struct Page {
    applied: u64,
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
pub(super) fn entry_id(
    server: &Server,
    slot: u32,
    node: u64,
    index: u64,
) -> Result<Option<String>> {
    match page(server, slot, node, index, 1) {
        Err(error) if error.is_legacy_entry() => Ok(Some(String::new())),
        page => Ok(page?.logs.into_iter().find(|entry| entry.index == index).map(|entry| entry.id)),
    }
}

/// Reads exactly the `count` entries after index `after`, oldest first.
fn entries(server: &Server, slot: &Slot, after: u64, count: u64) -> Result<Vec<Entry>> {
    let mut entries = page(server, slot.id, slot.leader, after + count, count)?.logs;
    entries.reverse();
    if !entries.iter().map(|entry| entry.index).eq(after + 1..=after + count) {
        return Err(ImportError::Request("the source's log has a gap".to_owned()));
    }
    Ok(entries)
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
        let name = |index: u64| format!("log entry {}:{index}", slot.id);
        let mut page_size = ENTRIES_PER_PAGE;
        while done < applied {
            let ahead = skipped.iter().filter(|(id, index)| *id == slot.id && *index > done);
            let end = ahead.map(|(_, index)| index - 1).fold(applied, u64::min);
            if end == done {
                done += 1;
                lock(&replay).omitted.insert(format!("{} (--skip-entry)", name(done)));
                continue;
            }
            let read = |count| entries(server, slot, done, count);
            let entries = match with_smaller_pages(page_size.min(end - done), read) {
                // An acknowledgement, which `legacy_cursors` recovers. More are likely to follow.
                Err(error) if error.is_legacy_entry() => {
                    (done, page_size) = (done + 1, 1);
                    lock(&replay).skipped_to.insert(slot.id, done);
                    stage.add(1);
                    continue;
                }
                result => result.map_err(|error| error.context(name(done + 1)))?,
            };
            page_size = ENTRIES_PER_PAGE.min(2 * entries.len() as u64);
            stage.add(entries.len() as u64);
            let mut replay = lock(&replay);
            for Entry { id, index, cmd, data } in entries {
                replay
                    .apply(id.parse().unwrap_or(0), &cmd, &data)
                    .map_err(|error| error.context(name(index)))?;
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

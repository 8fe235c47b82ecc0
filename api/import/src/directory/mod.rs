//! Reads the data directories of stopped or crashed WuKongIM v2.2 nodes
//! (docs/internals/wukongim-directories.md).
//!
//! As in a live import, the metadata is replayed from the slots' logs. Messages stay on disk: only
//! the choice among their replicas is kept.

pub(crate) mod commands;
mod conversations;
mod messages;
pub(crate) mod nodes;
mod removals;
mod replicas;
mod rows;
mod slots;
mod streams;
#[cfg(test)]
mod synthetic;
mod tables;
#[cfg(test)]
pub(crate) mod tests;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use jindou_core::model::{channel_info::kind, id::Name};

use self::{
    messages::Messages,
    nodes::Nodes,
    replicas::{Log, Run},
    slots::Metadata,
    streams::Streams,
    versions::{Key, Versions},
};
use crate::{
    client::{ImportError, Result},
    model::{Channel, Message, Substream},
    parallel::Workers,
    source::{Positions, Source, SourceState},
    wukongim::unflushed::{self, Cache, Unflushed},
};

pub(crate) struct Directories {
    nodes: Nodes,
    /// By the slot's hash.
    logs: BTreeMap<u64, Log>,
    messages: Messages,
    streams: Streams,
    state: SourceState,
}

impl Directories {
    /// Locks the directories, and reads them once.
    pub(crate) fn open(dirs: &[PathBuf], workers: &Workers) -> anyhow::Result<Self> {
        let mut metadata = Metadata::default();
        let nodes = Nodes::open(dirs, &mut metadata.findings)?;
        let logs = slots::LAYOUT.survey(&nodes.logs, workers)?;
        metadata.streams = Streams::find(&nodes.tables);
        metadata.replay_logs(&nodes, &logs, workers)?;
        let names = tables::recover(&nodes, &mut metadata);
        metadata.check_majority(&nodes);
        metadata.findings.may_lack_removals = !metadata.findings.missing.is_empty();
        let messages = Messages::find(&nodes, &names, &mut metadata, workers)?;

        let absent = metadata.absent_count(&nodes);
        let Metadata { mut replay, versions, streams, mut findings, .. } = metadata;
        let total = nodes.count + absent;
        if absent > 0 {
            findings.warn(format!("{absent} of {total} nodes are absent; writes that reached only them cannot be detected"));
        }
        for path in nodes.tables.iter().chain(&nodes.logs).flat_map(|it| it.db.corrupt_files()) {
            findings.warn(format!("{} is corrupt or missing", path.display()));
        }
        let mut changed_streams = streams.names();
        changed_streams.retain(|(channel, _)| replay.accept_channel(channel));
        let is_lost = nodes.clean_count < total;
        let mut this = Self { nodes, logs, messages, streams, state: SourceState::default() };
        let mut snapshot = replay.snapshot.clone();
        let cache = SavedCache { source: &this, versions, is_lost };
        Unflushed::default().add_to(&mut snapshot, &replay, &cache, workers)?;
        replay.adjust_read_positions(&mut snapshot);
        replay.omitted.extend(unflushed::omitted(&snapshot));
        let (positions, omitted) = (replay.positions, replay.omitted);
        this.state = SourceState { snapshot, positions, changed_streams, omitted, findings };
        Ok(this)
    }
}

fn unreadable() -> ImportError {
    ImportError::Request("the source's files can no longer be read".to_owned())
}

impl Source for Directories {
    fn read(&mut self, _: &Workers) -> Result<SourceState> {
        let changed_streams = std::mem::take(&mut self.state.changed_streams);
        Ok(SourceState { changed_streams, ..self.state.clone() })
    }

    fn contains(&self, positions: &Positions) -> Result<bool> {
        let mut count = 0;
        for (slot, (index, id)) in positions {
            let run = self.logs.get(&slots::slot_hash(*slot)).and_then(|log| log.run_from(*index));
            let run = run.map(|run| Run { last: *index, ..run });
            slots::for_each_entry(&self.nodes, *slot, run.as_slice(), |_, entry| {
                count += usize::from(entry.is_some_and(|entry| entry.id.to_string() == *id));
            })?;
        }
        Ok(count == positions.len())
    }

    fn messages(&self, channel: &Channel, first: u64, count: u64) -> Result<Vec<Message>> {
        self.messages.read(&self.nodes.tables, channel, first, count).ok_or_else(unreadable)
    }

    fn substreams(&self, channel: &Channel, message: &Message) -> Result<Vec<Substream>> {
        let number = message.client_msg_no.trim();
        self.streams.read(&self.nodes.tables, channel, number).ok_or_else(unreadable)
    }
}

/// The conversation caches that the nodes saved when they stopped.
struct SavedCache<'a> {
    source: &'a Directories,
    versions: Versions,
    /// A node crashed or is absent. Any direct chat that was never stored may have been in its cache.
    is_lost: bool,
}

impl Cache for SavedCache<'_> {
    fn cached(&self, uid: &Name, candidates: &BTreeSet<&Channel>) -> Result<BTreeSet<Channel>> {
        let saved = self.source.nodes.cached.get(uid);
        let is_cached = |channel: &&Channel| {
            let is_new = [Key::Conversation, Key::Hidden]
                .iter()
                .all(|key| self.versions.get(key(uid, channel)).is_none());
            saved.is_some_and(|saved| saved.contains(channel))
                || (self.is_lost && is_new && channel.kind == kind::PERSON)
        };
        Ok(candidates.iter().copied().filter(is_cached).cloned().collect())
    }

    fn message(&self, channel: &Channel, seq: u64) -> Result<Option<Message>> {
        Ok(self.source.messages(channel, seq, 1)?.pop())
    }
}

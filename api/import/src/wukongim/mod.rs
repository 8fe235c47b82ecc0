//! Reads a running WuKongIM v2.2.5.
//!
//! Its listing routes omit fields and rows, cannot address every ID, and return partial results
//! without an error. But it never compacts its slots' Raft logs and serves them decoded, so the
//! metadata is rebuilt from those. Consecutive indexes prove that a read is complete, and later
//! passes fetch only new entries.

mod last_seqs;
mod legacy_cursors;
mod messages;
pub(crate) mod replay;
mod replicas;
mod slot_log;
pub(crate) mod streams;
pub(crate) mod unflushed;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use self::{replay::Replay, replicas::Replicas, unflushed::Unflushed};
use super::{
    client::{ImportError, NO_LEADER, Result, RetryingClient, USE_DIRECTORIES},
    model::{Channel, Message, Substream},
    parallel::Workers,
    source::{Findings, Positions, Source, SourceState},
};

pub(super) struct WuKongIm {
    server: Server,
    replay: Replay,
    replicas: Replicas,
    unflushed: Unflushed,
    /// Describes the plugin bindings.
    bindings: BTreeSet<String>,
    /// The slots and indexes of log entries to ignore.
    skipped: Vec<(u32, u64)>,
    /// Channels that were listed after the logs had been read. The next read must find them there.
    unlogged: Vec<Channel>,
    has_legacy_cursors: bool,
}

/// The source's routes and topology.
struct Server {
    api: RetryingClient,
    /// Serves `/cluster/*` instead of `api`.
    manager: Option<RetryingClient>,
    cluster: Cluster,
    /// The node that leads each channel with a history.
    leaders: BTreeMap<Channel, u64>,
}

/// GET /cluster/info, and its copy in a data directory. Both omit zero values.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cluster {
    slot_count: usize,
    pub(crate) nodes: Vec<Node>,
    pub(crate) slots: Vec<Slot>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Node {
    pub(crate) id: u64,
    online: bool,
    api_server_addr: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Slot {
    pub(crate) id: u32,
    pub(crate) replicas: Vec<u64>,
    leader: u64,
}

impl Server {
    fn manager(&self) -> &RetryingClient {
        self.manager.as_ref().unwrap_or(&self.api)
    }

    fn online_nodes(&self) -> impl Iterator<Item = &Node> {
        self.cluster.nodes.iter().filter(|node| node.online)
    }

    fn online_node(&self, id: u64) -> Option<&Node> {
        self.online_nodes().find(|node| node.id == id)
    }

    fn read_topology(&mut self) -> Result<()> {
        self.cluster = self.manager().get("/cluster/info")?;
        let Cluster { slot_count, slots, .. } = &self.cluster;
        let led = slots.iter().filter(|slot| self.online_node(slot.leader).is_some()).count();
        if led == 0 || led != *slot_count {
            let error = format!("{NO_LEADER} ({led} of {slot_count} are available)");
            return Err(ImportError::Request(error));
        }
        Ok(())
    }

    /// Describes the plugins' user bindings.
    fn plugin_bindings(&self) -> Result<BTreeSet<String>> {
        #[derive(Deserialize)]
        struct Binding {
            plugin_no: String,
            uid: String,
        }

        let bindings: Vec<Binding> = self.api.get("/plugin/bind")?;
        let describe =
            |b: &Binding| format!("binding of user {:?} to plugin {:?}", b.uid, b.plugin_no);
        Ok(bindings.iter().map(describe).collect())
    }
}

impl WuKongIm {
    pub(super) fn new(
        api: RetryingClient,
        manager: Option<RetryingClient>,
        skipped: Vec<(u32, u64)>,
    ) -> Self {
        let server = Server { api, manager, cluster: Cluster::default(), leaders: BTreeMap::new() };
        Self {
            server,
            replay: Replay::default(),
            replicas: Replicas::default(),
            unflushed: Unflushed::default(),
            bindings: BTreeSet::new(),
            skipped,
            unlogged: Vec::new(),
            has_legacy_cursors: false,
        }
    }

    fn read_state(&mut self, workers: &Workers) -> Result<SourceState> {
        let Self {
            server,
            replay,
            replicas,
            unflushed,
            bindings,
            skipped,
            unlogged,
            has_legacy_cursors,
        } = self;
        server.read_topology()?;
        replicas.compare_slots(server, skipped, workers)?;
        slot_log::catch_up(server, replay, skipped, workers)?;
        server.leaders.append(&mut replay.new_leaders);
        let is_lost = |channel: &&Channel| {
            !server.leaders.contains_key(channel) && replay.accept_channel(channel)
        };
        if let Some(channel) = unlogged.iter().find(is_lost) {
            let error = format!(
                "the source's slot logs are incomplete: they lack {channel}; {USE_DIRECTORIES}"
            );
            return Err(ImportError::Request(error));
        }
        let mut snapshot = replay.snapshot.clone();
        snapshot.last_seqs = last_seqs::read(server, workers)?;
        let new =
            snapshot.last_seqs.extract_if(.., |channel, _| !server.leaders.contains_key(channel));
        *unlogged = new.map(|(channel, _)| channel).collect();
        replicas.compare_channels(server, &snapshot, workers)?;
        if !*has_legacy_cursors {
            legacy_cursors::recover(&snapshot, replay, server, workers)?;
            *has_legacy_cursors = true;
        }
        unflushed.add_to(&mut snapshot, replay, server, workers)?;
        replay.adjust_read_positions(&mut snapshot);

        if std::mem::take(&mut replay.bindings_changed) {
            let unlisted = |error| {
                BTreeSet::from([format!("plugin bindings, which cannot be listed: {error}")])
            };
            *bindings = server.plugin_bindings().unwrap_or_else(unlisted);
        }
        let mut omitted = &replay.omitted | &*bindings;
        omitted.extend(unflushed::omitted(&snapshot));
        let mut findings = Findings::default();
        for loss in &replicas.missing {
            findings.miss(format!("{loss}; {USE_DIRECTORIES}"));
        }
        for Node { id, .. } in server.cluster.nodes.iter().filter(|node| !node.online) {
            findings.warn(format!(
                "node {id} is offline, so its replicas were not compared; --from-dir can read them"
            ));
        }
        let changed_streams = std::mem::take(&mut replay.changed_streams);
        Ok(SourceState {
            snapshot,
            positions: replay.positions.clone(),
            changed_streams,
            omitted,
            findings,
        })
    }
}

impl Source for WuKongIm {
    fn read(&mut self, workers: &Workers) -> Result<SourceState> {
        self.read_state(workers).map_err(ImportError::with_advice)
    }

    fn contains(&self, positions: &Positions) -> Result<bool> {
        slot_log::contains(&self.server, positions)
    }

    fn messages(&self, channel: &Channel, first: u64, count: u64) -> Result<Vec<Message>> {
        messages::read(&self.server, channel, first, count)
    }

    fn complete_first(
        &self,
        channel: &Channel,
        last_seq: u64,
        message: &mut Message,
    ) -> Result<()> {
        messages::restore_first_header(&self.server, channel, last_seq, message)
    }

    fn substreams(&self, channel: &Channel, message: &Message) -> Result<Vec<Substream>> {
        streams::read(&self.server, channel, message)
    }
}

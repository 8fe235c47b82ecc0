//! Node startup, from process start until the node belongs to a cluster. The first shard decides
//! whether to resume, join or bootstrap, and all shards act on that decision.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use futures::future::{LocalBoxFuture, join_all};
use jindou_core::{
    id::{NodeId, SlotId},
    shard::CLUSTER_SLOT,
};

use super::{
    Control,
    founding::{Birth, Decision, Heard, Introduction, OtherSlots, decide, slots_to_take},
    message::{ControlRequest, ControlResponse},
    metadata::{Member, Metadata, Status},
    node_record::{Founding, NodeRecord},
};
use crate::Node;

/// Polling interval while waiting, and the interval between join attempts.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const JOIN_PAUSE: Duration = Duration::from_millis(500);
/// The interval at which members redial each other, plus time to connect.
const DIAL_MS: u64 = 1_200;
/// Timeout for an introduction request.
const INTRODUCE_MAX: Duration = Duration::from_secs(1);

/// Shown by a node that stopped just after joining, if its initial node list names no member of
/// that cluster.
const FOREIGN_LIST: &str = "this node joined a cluster before it stopped, but no node in cluster.initNodes belongs to one: set cluster.seed (WK_CLUSTER_SEED) to a member, or start on an empty directory to bootstrap a new cluster";

/// The first shard's decision, which all shards act on.
#[derive(Clone, Debug)]
enum Start {
    /// The groups are on disk, or their leaders will replicate them.
    Follow,
    /// Create any missing groups of a new cluster.
    Found(Founding),
}

/// Startup state that the first shard publishes to the others.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    /// Set once the disk has passed the checks for an outdated copy that are possible before
    /// opening it.
    may_open: OnceLock<Opening>,
    /// Shards that have opened their groups.
    opened: AtomicU16,
    /// Set once stored state is loaded, so that handshakes carry the cluster ID. Until then the
    /// node would look empty, and others might bootstrap a cluster with it.
    has_read: OnceLock<()>,
    start: OnceLock<Start>,
    /// The node that dialled this empty node as a member since the last poll, and its cluster ID.
    missed_by: Mutex<Option<(NodeId, u64)>>,
    /// Differing Raft group counts seen since the last poll.
    other_slots: Mutex<BTreeSet<OtherSlots>>,
}

/// Parameters that every shard needs before opening its groups.
#[derive(Clone, Copy, Debug)]
struct Opening {
    /// The timestamp range available for message IDs, in Unix ms.
    id_times: (i64, i64),
    /// The entry format that may be written.
    format: u8,
}

impl Bootstrap {
    pub(super) fn has_read(&self) -> bool {
        self.has_read.get().is_some()
    }

    pub(super) fn missed_by(&self) -> MutexGuard<'_, Option<(NodeId, u64)>> {
        self.missed_by.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn other_slots(&self) -> MutexGuard<'_, BTreeSet<OtherSlots>> {
        self.other_slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// Waits until the first shard has published the value.
    async fn told<'a, T>(&self, news: &'a OnceLock<T>) -> &'a T {
        loop {
            match news.get() {
                Some(told) => return told,
                None => self.pause(LOOK_PAUSE).await,
            }
        }
    }

    /// Opens the given groups from disk, or joins or bootstraps a cluster. Returns once the node
    /// belongs to a cluster, which may take indefinitely.
    ///
    /// # Errors
    /// The disk cannot be read or written.
    pub fn bootstrap<'a>(&'a self, slots: &'a [SlotId]) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(self.begin(slots))
    }

    async fn begin(&self, slots: &[SlotId]) -> Result<(), String> {
        let is_first = slots.contains(&CLUSTER_SLOT);
        if is_first {
            self.look_at_record().await?;
        }
        let bootstrap = &self.common().bootstrap;
        let Opening { id_times, format } = *self.told(&bootstrap.may_open).await;
        self.host().set_id_times(id_times.0, id_times.1);
        // A group may write as soon as it opens.
        self.host().set_format(format.max(1));
        let stored = self.groups().open_stored(slots).await.map_err(|error| error.to_string())?;
        bootstrap.opened.fetch_add(1, Ordering::AcqRel);
        if is_first {
            self.take_up_record(!stored.is_empty()).await?;
        }
        self.told(&bootstrap.has_read).await;
        self.host().listen()?;
        self.follow_metadata();
        if is_first {
            let founding = self.record(|record| record.founding.clone());
            let start = match founding {
                Some(founding) => Start::Found(founding),
                None if stored.contains(&CLUSTER_SLOT) => Start::Follow,
                None => self.find_out().await?,
            };
            // Set once per process.
            let _ = bootstrap.start.set(start);
        }
        if let Start::Found(founding) = self.told(&bootstrap.start).await {
            let nodes = nodes_of(founding, self.settings().node, &self.settings().api_url);
            let made = self.groups().bootstrap_placed(slots, &nodes, founding.replica_count).await;
            made.map_err(|error| error.to_string())?;
        }
        if is_first {
            self.host().set_waiting(None);
        }
        Ok(())
    }

    /// Loads the node record and checks that the groups may be opened. Runs on the first shard.
    async fn look_at_record(&self) -> Result<(), String> {
        let id_times = match self.groups().read_node_record().await? {
            Some(record) => {
                // Must precede the first handshake, whose disk position peers remember.
                self.restore_record(record.clone());
                self.refuse_old_copy(&record).await?;
                self.skip_used_id_times().await?
            }
            None => {
                let after_ms = self.id_times_of_before();
                self.change_record(|record| record.ids_until_ms = after_ms);
                (after_ms, i64::MAX)
            }
        };
        let format = self.record(|record| record.format);
        let _ = self.common().bootstrap.may_open.set(Opening { id_times, format });
        Ok(())
    }

    /// Resumes any operation that the last shutdown interrupted. Runs on the first shard once its
    /// groups are open.
    async fn take_up_record(&self, has_groups: bool) -> Result<(), String> {
        let bootstrap = &self.common().bootstrap;
        if self.record(|record| record.notes == 0) {
            self.begin_record(has_groups).await?;
        }
        let record = self.record(Clone::clone);
        record.founding.iter().for_each(|founding| self.learn_founding(founding));
        if let Some(recovering) = record.recovering {
            self.metadata().pin(recovering.cluster_id, self.settings().node);
        }
        if let Some(joined) = record.joined {
            self.metadata().expect(joined.cluster_id, &joined.secret);
        }
        // The following steps affect all groups, so wait for all shards.
        while bootstrap.opened.load(Ordering::Acquire) < self.settings().shard_count {
            self.pause(LOOK_PAUSE).await;
        }
        self.isolate_if_copied();
        self.begin_anew_if_gone_back().await?;
        self.finish_recovery().await?;
        self.start_run(self.host().positions().own())?;
        let _ = bootstrap.has_read.set(());
        Ok(())
    }

    /// A node that last ran as a single-node cluster becomes leader immediately. If another listed
    /// node has the same cluster ID, the cluster has since grown and this disk is an outdated copy.
    async fn refuse_old_copy(&self, record: &NodeRecord) -> Result<(), String> {
        let Some(cluster_id) = record.alone_in else { return Ok(()) };
        let own = self.settings();
        let listed: Vec<_> = own.members.iter().chain(&own.seed).cloned().collect();
        let heard = self.hear(&listed, &Introduction::default()).await;
        let is_same = |heard: &Heard| matches!(heard, Heard::Introduced(other) if other.cluster_id == cluster_id);
        let gone = |node: &NodeId| record.removed.contains(&node.0);
        match heard.iter().find(|(node, heard)| is_same(heard) && !gone(node)) {
            Some((node, _)) => Err(old_copy(*node)),
            None => Ok(()),
        }
    }

    /// Restores in-memory state from the node record.
    fn restore_record(&self, record: NodeRecord) {
        let positions = self.host().positions();
        positions.restore(record.notes, &record.seen);
        // A single node has no peer to compare with, and repairing its log resets its position.
        if record.alone_in.is_none() {
            positions.restore_spans(&record.spans);
        }
        positions.set_lives(record.lives);
        positions.resume(record.gone_back);
        self.change_record(|own| *own = record);
    }

    /// Creates the record of a new node, or of one upgraded from a release without records.
    async fn begin_record(&self, has_groups: bool) -> Result<(), String> {
        let disk = self.host().draw()?;
        let founding = if has_groups { self.unfinished(&disk) } else { None };
        self.keep_record(|record| (record.disk, record.founding) = (disk, founding)).await?;
        self.renew_id_times().await
    }

    /// Reconstructs a bootstrap that an earlier release may not have finished. A single node
    /// creates the missing groups; several nodes continue under a cluster ID that each derives
    /// independently.
    fn unfinished(&self, disk: &[u8; 32]) -> Option<Founding> {
        let voters = self.groups().status(CLUSTER_SLOT)?.voters;
        let metadata = self.metadata().read(Clone::clone);
        let is_alone = voters == [self.settings().node];
        if !is_alone && metadata.cluster_id != 0 {
            return None;
        }
        let birth = match &metadata.secret {
            Some(secret) if metadata.cluster_id != 0 => Birth {
                cluster_id: metadata.cluster_id,
                secret: secret.to_vec(),
                format: metadata.format,
            },
            Some(_) | None if is_alone => Birth::of(&[(self.settings().node, *disk)].into(), 0),
            Some(_) | None => Birth::of(&voters.iter().map(|voter| (*voter, [0; 32])).collect(), 0),
        };
        let addr_of = |node: &NodeId| match self.settings().configured_addr(*node) {
            Some(addr) => addr.clone(),
            None => self.settings().addr.clone().unwrap_or_default(),
        };
        let nodes: Vec<_> = voters.iter().map(|node| (node.0, addr_of(node))).collect();
        let replica_count = self.settings().replicas(nodes.len());
        Some(Founding { birth, nodes, replica_count })
    }

    /// Seeds the metadata so that handshakes carry the new cluster's identity.
    fn learn_founding(&self, founding: &Founding) {
        let created_at = self.host().now().unix_ms / 1_000;
        let own = self.settings();
        let member = |(id, addr): &(u64, String)| {
            let node = NodeId(*id);
            let api_url = if node == own.node { own.api_url.clone() } else { String::new() };
            (node, Member { addr: addr.clone(), api_url, status: Status::Joined, created_at })
        };
        self.metadata().learn(Metadata {
            cluster_id: founding.birth.cluster_id,
            secret: Some(founding.birth.secret.clone().into()),
            nodes: founding.nodes.iter().map(member).collect(),
            format: founding.birth.format,
            ..Metadata::default()
        });
    }

    /// The nodes in `cluster.initNodes`, or only this node if the list is empty.
    fn listed(&self) -> Vec<(NodeId, String)> {
        let settings = self.settings();
        if settings.members.is_empty() {
            return vec![(settings.node, settings.addr.clone().unwrap_or_default())];
        }
        settings.members.clone()
    }

    /// Describes this node for bootstrap negotiation.
    pub(super) async fn introduction(&self) -> Introduction {
        let cluster_id = self.metadata().read(|metadata| metadata.cluster_id);
        let members = self.listed().iter().map(|(node, _)| node.0).collect();
        let (format, fingerprint) = (self.settings().format, self.settings().fingerprint);
        if cluster_id != 0 {
            let entries = self.entry_count().await;
            return Introduction {
                cluster_id,
                members,
                entries,
                format,
                fingerprint,
                ..Introduction::default()
            };
        }
        self.record(|record| Introduction {
            disk: record.disk,
            agreed: record.agreed.as_ref().map_or(0, |birth| birth.cluster_id),
            members,
            format,
            fingerprint,
            ..Introduction::default()
        })
    }

    /// Joins or bootstraps a cluster from an empty data directory.
    async fn find_out(&self) -> Result<Start, String> {
        // A reachable node with no configured peers may still have had some, so give them time to
        // dial.
        let waits = self.settings().addr.is_some() && self.listed().len() == 1;
        let mut misses = None;
        loop {
            self.begin_anew_if_gone_back().await?;
            if let Some((seed, addr)) = self.settings().seed.clone() {
                match self.join_at(seed, addr).await {
                    Ok(()) => return Ok(Start::Follow),
                    Err(reason) => self.host().set_waiting(Some(reason)),
                }
                if let Some(text) = self.take_slots(false).await {
                    self.host().set_waiting(Some(text));
                }
                self.pause(JOIN_PAUSE).await;
                continue;
            }
            let (listed, own) = (self.listed(), self.introduction().await);
            let heard = self.hear(&listed, &own).await;
            let is_member = |heard: &Heard| match heard {
                Heard::Introduced(other) => other.cluster_id != 0,
                Heard::Older => true,
                Heard::Nothing(_) => false,
            };
            if let Some(text) = self.take_slots(heard.values().any(is_member)).await {
                self.host().set_waiting(Some(text));
                self.pause(JOIN_PAUSE).await;
                continue;
            }
            let agreed = self.record(|record| record.agreed.clone());
            match decide(self.settings().node, &own, agreed.as_ref(), &listed, &heard) {
                Decision::Agree(_) | Decision::Found(_)
                    if self.record(|record| record.joined.is_some()) =>
                {
                    self.host().set_waiting(Some(FOREIGN_LIST.to_owned()));
                    self.pause(JOIN_PAUSE).await;
                }
                Decision::Agree(birth) if agreed.as_ref() == Some(&birth) => {
                    // The other nodes have not agreed yet.
                    self.pause(LOOK_PAUSE).await;
                }
                Decision::Agree(birth) => {
                    self.keep_record(|record| record.agreed = Some(birth)).await?;
                }
                Decision::Found(birth) => {
                    match self.missed_by(birth.cluster_id, waits || misses.is_some()).await {
                        None => return self.found(birth, listed).await,
                        Some(node) => {
                            let first = *misses.get_or_insert(node);
                            self.host().set_waiting(Some(missed(self.settings().node, first)));
                            self.pause(JOIN_PAUSE).await;
                        }
                    }
                }
                Decision::Join(through) => {
                    let mut reasons = Vec::new();
                    for (node, addr) in through {
                        match self.join_at(node, addr).await {
                            Ok(()) => return Ok(Start::Follow),
                            Err(reason) => reasons.push(reason),
                        }
                    }
                    // Report one combined message, because each change of the message is logged.
                    self.host().set_waiting(Some(reasons.join("; ")));
                    self.pause(JOIN_PAUSE).await;
                }
                Decision::Wait(text) => {
                    self.host().set_waiting(Some(text));
                    self.pause(LOOK_PAUSE).await;
                }
            }
        }
    }

    /// Restarts this node with its peers' Raft group count if that differs, or returns the reason
    /// that it cannot join them. `has_matching_cluster`: one of them is in a cluster with this
    /// node's count.
    async fn take_slots(&self, is_met: bool) -> Option<String> {
        let others = std::mem::take(&mut *self.common().bootstrap.other_slots());
        // An admitted node already has its cluster's count.
        if self.record(|record| record.joined.is_some() || record.recovering.is_some()) {
            return None;
        }
        match slots_to_take(self.settings().slot_count, is_met, &others) {
            Ok(None) => None,
            Ok(Some(slot_count)) => loop {
                self.host().begin_again(slot_count);
                self.pause(LOOK_PAUSE).await;
            },
            Err(text) => Some(text),
        }
    }

    /// Returns a member of this node's former cluster, if one dials it. Ignores the cluster being
    /// bootstrapped.
    async fn missed_by(&self, new_id: u64, waits: bool) -> Option<NodeId> {
        let end_ms = self.host().now().mono_ms + if waits { DIAL_MS } else { 0 };
        loop {
            let other = self.common().bootstrap.missed_by().take().filter(|(_, id)| *id != new_id);
            if other.is_some() || self.host().now().mono_ms >= end_ms {
                return other.map(|(node, _)| node);
            }
            self.pause(LOOK_PAUSE).await;
        }
    }

    /// Requests an introduction from every other listed node.
    async fn hear(
        &self,
        listed: &[(NodeId, String)],
        own: &Introduction,
    ) -> BTreeMap<NodeId, Heard> {
        let others = listed.iter().filter(|(node, _)| *node != self.settings().node);
        let asked = others.map(|(node, addr)| async move {
            let request = ControlRequest::Introduce { own: own.clone() };
            let heard = match self.ask_at(addr.clone(), &request, INTRODUCE_MAX).await {
                Ok((other, _)) if other != *node => Heard::Nothing(format!(
                    "the address belongs to node {}: check the IDs and addresses in cluster.initNodes",
                    other.0
                )),
                Ok((_, ControlResponse::Introduced { own })) => Heard::Introduced(own),
                Ok((_, _)) => Heard::Older,
                Err(reason) => Heard::Nothing(reason),
            };
            (*node, heard)
        });
        join_all(asked).await.into_iter().collect()
    }

    async fn found(&self, birth: Birth, nodes: Vec<(NodeId, String)>) -> Result<Start, String> {
        let replica_count = self.settings().replicas(nodes.len());
        let nodes: Vec<_> = nodes.into_iter().map(|(node, addr)| (node.0, addr)).collect();
        tracing::info!(cluster_id = %format!("{:016x}", birth.cluster_id), nodes = nodes.len(), "bootstrapping a new cluster");
        let founding = Founding { birth, nodes, replica_count };
        let kept = founding.clone();
        let alone_in = (kept.nodes.len() == 1).then_some(kept.birth.cluster_id);
        self.keep_record(|record| {
            record.format = kept.birth.format;
            (record.agreed, record.founding, record.alone_in) = (None, Some(kept), alone_in);
        })
        .await?;
        self.learn_founding(&founding);
        self.follow_metadata();
        Ok(Start::Found(founding))
    }
}

/// The message for a node that lost its disk and has no configured peers.
fn missed(own: NodeId, member: NodeId) -> String {
    let (own, member) = (own.0, member.0);
    format!(
        "node {member} lists this node as a member of its cluster, but the data directory is empty. To rejoin and replicate the data, set cluster.seed (WK_CLUSTER_SEED) to {member}@HOST:PORT. To bootstrap a new cluster, first run `jindou cluster remove {own}` on the old one"
    )
}

/// The fatal error of a single-node data directory that meets another member of its cluster.
pub(super) fn old_copy(other: NodeId) -> String {
    format!(
        "node {} belongs to the same cluster, but this data directory lists no other node: it is an outdated copy from before the cluster grew. Start this node on an empty directory to replicate the data from the others. (If node {} was removed from the cluster, stop that node instead.)",
        other.0, other.0
    )
}

/// The nodes of a new cluster, as Raft members.
fn nodes_of(founding: &Founding, own: NodeId, own_api_url: &str) -> BTreeMap<NodeId, Node> {
    let node = |(id, addr): &(u64, String)| {
        let api_url = if *id == own.0 { own_api_url.to_owned() } else { String::new() };
        (NodeId(*id), Node { addr: addr.clone(), api_url })
    };
    founding.nodes.iter().map(node).collect()
}

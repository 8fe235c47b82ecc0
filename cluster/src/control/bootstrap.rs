//! From the start of the process to the moment at which the node belongs to a cluster. The first
//! shard finds out what is to be done, all shards do it.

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

/// How often a node that waits looks around, and how often it asks to be taken in.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const JOIN_PAUSE: Duration = Duration::from_millis(500);
/// Members dial each other at least once in this time, and have a moment to get through.
const DIAL_MS: u64 = 1_200;
/// How long a node of the list may take to say who it is.
const INTRODUCE_MAX: Duration = Duration::from_secs(1);

/// For a node that was stopped when a cluster had just taken it in, and whose list names none of that.
const FOREIGN_LIST: &str = "a cluster has taken this node in before it stopped, and the nodes of cluster.initNodes belong \
                            to none: name one of its members by cluster.seed (WK_CLUSTER_SEED), or start on an empty \
                            directory to begin another cluster";

/// What all shards do once the first has found out.
#[derive(Clone, Debug)]
enum Start {
    /// The groups are found on disk, or their leaders will bring them.
    Follow,
    /// Make the groups of a new cluster, as far as they are missing.
    Found(Founding),
}

/// What the first shard tells the others. A node view.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    /// The disk is no old copy, as far as that can be known before it is used.
    may_open: OnceLock<Opening>,
    /// Shards that have opened their groups.
    opened: AtomicU16,
    /// It has read what it has on disk: hellos say which cluster this node belongs to. Before, they
    /// would look like those of a node without data, and others might found a cluster with it.
    has_read: OnceLock<()>,
    start: OnceLock<Start>,
    /// Who has taken this node, which belongs to none, for a member of which cluster since the last look.
    missed_by: Mutex<Option<(NodeId, u64)>>,
    /// Numbers of slots that others have since the last look.
    other_slots: Mutex<BTreeSet<OtherSlots>>,
}

/// What every shard has to know before it opens its groups.
#[derive(Clone, Copy, Debug)]
struct Opening {
    /// After and until which times message ids may be drawn, in Unix ms.
    id_times: (i64, i64),
    /// Of the entries that may be written.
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
    /// Waits until the first shard has told it.
    async fn told<'a, T>(&self, news: &'a OnceLock<T>) -> &'a T {
        loop {
            match news.get() {
                Some(told) => return told,
                None => self.pause(LOOK_PAUSE).await,
            }
        }
    }

    /// Begins: with the groups of `slots` that are on disk, or as what the others say that this
    /// node is. Returns when the node belongs to a cluster; that may take for ever.
    ///
    /// # Errors
    /// The disk can't be read, or written.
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
        // A slot that opens may write at once.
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
            // Told once per process.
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

    /// On the first shard, before the groups are opened: whether they may be.
    async fn look_at_record(&self) -> Result<(), String> {
        let id_times = match self.groups().read_node_record().await? {
            Some(record) => {
                // Before the first hello, which says how far this disk is: others remember that.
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

    /// On the first shard, with the groups open: goes on with what this node was doing when it stopped.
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
        // What concerns all groups has to wait for all shards.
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

    /// A node that was alone when it ran last leads at once. If another one of the list belongs to its cluster, the
    /// cluster has grown since, and this is an old copy of its disk.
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

    /// What this node has kept of itself.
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

    /// One that begins now, or comes from a release that kept nothing, draws it.
    async fn begin_record(&self, has_groups: bool) -> Result<(), String> {
        let disk = self.host().draw()?;
        let founding = if has_groups { self.unfinished(&disk) } else { None };
        self.keep_record(|record| (record.disk, record.founding) = (disk, founding)).await?;
        self.renew_id_times().await
    }

    /// An earlier release may have been stopped while it made the groups of a new cluster. A node alone makes those
    /// that are missing; several go on under a number that each of them finds by itself.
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

    /// Hellos say from now on what this node is about to belong to.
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

    /// All nodes of the list, or this one alone.
    fn listed(&self) -> Vec<(NodeId, String)> {
        let settings = self.settings();
        if settings.members.is_empty() {
            return vec![(settings.node, settings.addr.clone().unwrap_or_default())];
        }
        settings.members.clone()
    }

    /// What this node says of itself.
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

    /// For a node that has nothing on disk.
    async fn find_out(&self) -> Result<Start, String> {
        // Who knows no other node by its configuration, and can have had others, gives them the time to dial.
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
                    // The others have yet to say so.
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
                    // One text for all: what changes is told again.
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

    /// Ends this node, to begin again, if those that it has just met have another number of slots; else says why it can't
    /// belong to them. `is_met`: there is a cluster with as many among them.
    async fn take_slots(&self, is_met: bool) -> Option<String> {
        let others = std::mem::take(&mut *self.common().bootstrap.other_slots());
        // Who has been taken in by a cluster has its slots.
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

    /// The member of a cluster to which this node has belonged; not of the one that it is about to make with others.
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

    /// Asks every other node of the list who it is.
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
                    "node {} answers there: check the ids and addresses of cluster.initNodes",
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
        tracing::info!(
            "a new cluster, {:016x}, begins with {} node(s)",
            birth.cluster_id,
            nodes.len()
        );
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

/// A node has lost its disk, and its configuration names no other one.
fn missed(own: NodeId, member: NodeId) -> String {
    let (own, member) = (own.0, member.0);
    format!(
        "node {member} takes this node for a member of its cluster, and the directory here is empty. To take part again \
         and get its data from the others, start with cluster.seed (WK_CLUSTER_SEED) {member}@HOST:PORT. To begin a new \
         cluster, remove this node from that one first: `jindou cluster remove {own}` there"
    )
}

/// Why a node ends that knows of no other one and was met by one of its own cluster.
pub(super) fn old_copy(other: NodeId) -> String {
    format!(
        "node {} belongs to the same cluster, and the disk of this node knows no other node: it is an old copy, of the \
         time when this node was alone. Start it on an empty directory, and it gets everything from the others. (If \
         node {} was removed from the cluster, stop that one instead.)",
        other.0, other.0
    )
}

/// The nodes of a new cluster as its groups know them.
fn nodes_of(founding: &Founding, own: NodeId, own_api_url: &str) -> BTreeMap<NodeId, Node> {
    let node = |(id, addr): &(u64, String)| {
        let api_url = if *id == own.0 { own_api_url.to_owned() } else { String::new() };
        (NodeId(*id), Node { addr: addr.clone(), api_url })
    };
    founding.nodes.iter().map(node).collect()
}

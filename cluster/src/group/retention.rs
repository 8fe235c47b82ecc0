//! Decides which entries the other members of a group may still need.
//!
//! The leader knows their match indexes. Any follower may be the leader by the time a member
//! returns, so followers infer from their own links that one is behind, and then purge nothing.
//!
//! That inference needs a margin of [`Options::keep_ms`], which is too long for a busy group: its
//! entries would outlive the write-ahead log and be written again, into the database. Its leader
//! therefore announces the index that all members have reached.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use jindou_core::model::id::NodeId;
use openraft::{Instant as _, async_runtime::watch::WatchReceiver as _};

use crate::{
    METADATA_GROUP, Options, adapter::runtime::Instant, codec::frame::RaftRequest, group::Group,
    multi_raft::Groups,
};

/// A replica's observations of its group.
#[derive(Default)]
pub(super) struct Retention {
    /// The durable indexes of the last [`Options::keep_ms`], oldest first.
    recent: VecDeque<(Instant, u64)>,
    /// The first entry that became durable within that time.
    first_recent: u64,
    /// When each other member was last seen live.
    live_at: BTreeMap<u64, Instant>,
    /// When a member was last offline or a learner.
    behind_at: Option<Instant>,
    /// The first entry that a member may lack, according to the last announcement.
    first_unreplicated: u64,
    /// An announcement has arrived since the last call of [`Group::first_needed`].
    pub(super) has_new_announcement: bool,
}

impl Retention {
    /// A replica that restarts does not know whether a member is still catching up.
    pub(super) fn new(is_restart: bool) -> Self {
        Self { behind_at: is_restart.then(Instant::now), ..Self::default() }
    }

    fn observe_durable(&mut self, now: Instant, durable: u64, keep_time: Duration) {
        if self.recent.back().map_or(self.first_recent, |(_, index)| index + 1) <= durable {
            self.recent.push_back((now, durable));
        }
        while let Some((_, index)) = self.recent.pop_front_if(|(at, _)| *at + keep_time <= now) {
            self.first_recent = index + 1;
        }
    }
}

impl Groups {
    /// If this replica leads, notifies the other members of their lowest match index. A lost
    /// announcement only delays their purge.
    pub(super) fn announce_replicated(&self, group: &Group) {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let others = || members.nodes().filter(|(id, _)| **id != group.shared.node);
        let matched = |id| Some(metrics.replication.as_ref()?.get(id)?.as_ref()?.index);
        let Some(index) = others().map(|(id, _)| matched(id)).min().flatten() else { return };
        if index < group.retention.borrow().first_unreplicated {
            return;
        }
        group.on_replicated(index);
        let Ok(frame) = RaftRequest::Replicated { index }.encode() else { return };
        let transport = &self.0.setup.transport;
        for (id, node) in others() {
            drop(transport.call(NodeId(*id), node, group.shared.group, frame.clone()));
        }
    }
}

impl Group {
    /// Every member has the entries up to `index`. That stays true after a leader change, and a
    /// purge never passes the durable position, so the announcement needs no vote.
    pub(super) fn on_replicated(&self, index: u64) {
        let mut retention = self.retention.borrow_mut();
        retention.first_unreplicated = index.saturating_add(1);
        retention.has_new_announcement = true;
    }

    /// The first entry to retain for other members, or `None` if there are none. Call it
    /// periodically, because it also samples their liveness.
    pub(super) fn first_needed(&self, durable: u64, options: &Options) -> Option<u64> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let others = || members.nodes().map(|(id, _)| *id).filter(|id| *id != self.shared.node);
        others().next()?;

        let (now, retention) = (Instant::now(), &mut *self.retention.borrow_mut());
        let is_within = |at: Instant, ms| now < at + Duration::from_millis(ms);
        retention.observe_durable(now, durable, Duration::from_millis(options.keep_ms));
        retention.has_new_announcement = false;
        retention.live_at.retain(|id, _| members.get_node(id).is_some());
        let mut first = retention.first_recent;
        for id in others() {
            let is_live = self.liveness.is_live(id);
            let live_at = retention.live_at.entry(id).or_insert(now);
            if is_live {
                *live_at = now;
            } else if !is_within(*live_at, options.outage_ms) {
                continue;
            }
            // The learners of the metadata group are permanent.
            let is_joining = self.shared.raft_group != METADATA_GROUP
                && members.voter_ids().all(|voter| voter != id);
            if !is_live || is_joining {
                retention.behind_at = Some(now);
            }
            // The match index stays behind while a snapshot is sent and installed, so the entries
            // after that snapshot are retained too.
            if let Some(replication) = &metrics.replication {
                let matched = replication.get(&id).copied().flatten();
                first = first.min(matched.map_or(0, |log_id| log_id.index + 1));
            }
        }
        let may_be_behind =
            retention.behind_at.is_some_and(|at| is_within(at, options.catch_up_ms));
        let inferred = if metrics.replication.is_none() && may_be_behind { 0 } else { first };
        Some(inferred.max(retention.first_unreplicated))
    }
}

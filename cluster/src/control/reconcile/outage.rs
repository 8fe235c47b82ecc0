//! Counts for how long each member has been offline, and declares it dead after `cluster.healAfter`.
//!
//! The metadata leader adds up intervals of its monotonic clock and stores the total, which the next
//! leader continues. Time without a leader does not count, so the total is never too high. A short
//! return only pauses the count, so a node in a crash loop is declared dead too.

use std::{collections::BTreeMap, time::Duration};

use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId},
};

use super::cluster_view::ClusterView;
use crate::{
    METADATA_GROUP,
    control::{
        Settings,
        metadata::{MemberStatus, Metadata, Outage},
    },
    multi_raft::liveness::millis,
};

/// The count is stored whenever it has grown by this much, which a change of leader can thus lose.
const STORE_INTERVAL_MS: u64 = 5_000;
/// The most that one round counts. The leader may have been paused, or cut off, since the last one.
const ROUND_MAX_MS: u64 = 10_000;
/// An outage ends once the node has stayed online for this fraction of `cluster.healAfter`.
const STABLE_DIVISOR: u32 = 30;

/// The metadata leader's counts, which are ahead of the stored ones.
#[derive(Default)]
pub(super) struct OutageTracker {
    /// The metadata group's term in which they were made.
    term: u64,
    round_ms: u64,
    nodes: BTreeMap<NodeId, Tracked>,
}

struct Tracked {
    outage: Outage,
    /// When the node's current time online began; `None` if it was offline in the last round.
    online_since_ms: Option<u64>,
}

impl OutageTracker {
    /// Counts one round. Returns the records to store, or to delete.
    pub(super) fn update(
        &mut self,
        settings: &Settings,
        metadata: &Metadata,
        observed: &ClusterView,
        now: Now,
    ) -> Vec<(NodeId, Option<Outage>)> {
        // Without a lease, it may be this node that is cut off.
        let led = observed.leader_reports.get(&METADATA_GROUP);
        let Some(led) = led.filter(|led| led.leader == Some(settings.node.0)) else {
            return Vec::new();
        };
        if std::mem::replace(&mut self.term, led.term) != led.term {
            self.nodes.clear();
            for (node, outage) in &metadata.outages {
                let online_since_ms = Some(now.mono_ms);
                self.nodes.insert(*node, Tracked { outage: *outage, online_since_ms });
            }
        }
        match settings.heal_after {
            Some(heal_after) => self.count(metadata, observed, now, heal_after),
            None => self.nodes.clear(),
        }
        let mut changes = Vec::new();
        for (node, Tracked { outage, .. }) in &mut self.nodes {
            let is_vacated = is_vacated(*node, observed, settings.group_count);
            outage.is_vacated = outage.is_dead && is_vacated.unwrap_or(outage.is_vacated);
            let stored = metadata.outages.get(node).copied().unwrap_or_default();
            if (outage.is_dead, outage.is_vacated) != (stored.is_dead, stored.is_vacated)
                || outage.offline_ms.abs_diff(stored.offline_ms) >= STORE_INTERVAL_MS
            {
                changes.push((*node, Some(*outage)));
            }
        }
        let ended = metadata.outages.keys().filter(|node| !self.nodes.contains_key(node));
        changes.extend(ended.map(|node| (*node, None)));
        changes
    }

    fn count(
        &mut self,
        metadata: &Metadata,
        observed: &ClusterView,
        now: Now,
        heal_after: Duration,
    ) {
        let elapsed_ms = now.mono_ms.saturating_sub(self.round_ms).min(ROUND_MAX_MS);
        self.round_ms = now.mono_ms;
        let is_expected = |node: &NodeId| {
            metadata.nodes.get(node).is_some_and(|member| member.status != MemberStatus::Leaving)
                && !metadata.drained.contains(node)
        };
        for node in metadata.nodes.keys().filter(|node| observed.is_offline(**node)) {
            let outage = Outage { since: now.unix_ms / 1_000, ..Outage::default() };
            let online_since_ms = Some(now.mono_ms);
            self.nodes.entry(*node).or_insert(Tracked { outage, online_since_ms });
        }
        self.nodes.retain(|node, Tracked { outage, online_since_ms }| {
            if !observed.is_offline(*node) {
                let since_ms = *online_since_ms.get_or_insert(now.mono_ms);
                return is_expected(node)
                    && now.mono_ms.saturating_sub(since_ms) < millis(heal_after / STABLE_DIVISOR);
            }
            if online_since_ms.take().is_none() && !outage.is_dead {
                outage.offline_ms = outage.offline_ms.saturating_add(elapsed_ms);
            }
            outage.is_dead |= outage.offline_ms >= millis(heal_after);
            is_expected(node)
        });
    }
}

/// Whether a node is a voter of no data group; `None` if that depends on a leaderless group.
fn is_vacated(node: NodeId, observed: &ClusterView, group_count: u16) -> Option<bool> {
    let mut is_vacated = Some(true);
    for raft_group in (0..group_count).map(RaftGroupId) {
        match observed.leader_reports.get(&raft_group) {
            Some(led) if led.voters.contains(&node.0) => return Some(false),
            Some(_) => {}
            None => is_vacated = None,
        }
    }
    is_vacated
}

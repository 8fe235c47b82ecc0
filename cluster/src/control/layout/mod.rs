//! Chooses a cluster's slot and Raft group counts
//! (docs/internals/decisions/0002-slots-and-groups.md).
//!
//! Both are fixed once a cluster exists. With too few groups, some shards lead none and write
//! throughput suffers; with too many, batches are small. So a new cluster derives the counts from
//! its machines, and nodes that differ then have to agree ([`Negotiation`]).

mod negotiation;
#[cfg(test)]
mod tests;

use jindou_core::model::id::SlotLayout;

pub use self::negotiation::Negotiation;

/// The default of WuKongIM and of 0.4.0.
const SLOT_COUNT_BASE: u16 = 64;
const SLOT_COUNT_MAX: u16 = 4096;
/// Beyond 64 groups. It is constant, so that the limits per slot grow with the shards.
const SLOTS_PER_GROUP: u16 = 8;
/// Minimum default number of Raft groups, which leaves room to add nodes.
const GROUP_COUNT_MIN: u16 = 16;
/// A smaller cluster is assumed to grow to this size.
const NODE_COUNT_MIN: u16 = 3;

/// The settings of a node that its layout depends on.
#[derive(Clone, Copy, Debug)]
pub struct LayoutSettings {
    pub shard_count: u16,
    /// The length of `cluster.initNodes`.
    pub initial_node_count: usize,
    /// `cluster.slotCount`, if it is set.
    pub slot_count: Option<u16>,
    /// `cluster.groupCount`, if it is set. The layout may have more groups.
    pub group_count: Option<u16>,
    pub has_upgrade_hold: bool,
}

impl LayoutSettings {
    /// The stored layout, or that of a new cluster. Storage rejects a configured slot count that
    /// differs from the stored one.
    pub fn at_startup(self, stored: Option<SlotLayout>) -> SlotLayout {
        let Some(stored) = stored else { return self.for_new_cluster() };
        SlotLayout { slot_count: self.slot_count.unwrap_or(stored.slot_count), ..stored }
    }

    /// Just enough Raft groups for each shard to lead one, if all nodes are like this one.
    pub fn for_new_cluster(self) -> SlotLayout {
        let nodes = u16::try_from(self.initial_node_count).unwrap_or(u16::MAX).max(NODE_COUNT_MIN);
        let one_per_shard = self.shard_count.saturating_mul(nodes).max(GROUP_COUNT_MIN);
        let target = self.group_count.unwrap_or(one_per_shard);
        if let Some(slot_count) = self.required_slot_count() {
            return SlotLayout::shared(slot_count, target);
        }
        (target..SLOT_COUNT_MAX)
            .filter(|groups| self.group_count.is_some() || self.divides_evenly(*groups))
            .map(with_default_slots)
            .find(|layout| is_standard(*layout))
            .unwrap_or(SlotLayout::one_to_one(SLOT_COUNT_MAX))
    }

    /// The layout for a backup of a cluster with these counts. It has no fewer groups unless
    /// configured, because this machine may be smaller than those of the cluster.
    pub fn for_restore(self, slot_count: u32, group_count: u16) -> SlotLayout {
        let new = self.for_new_cluster();
        if self.group_count.is_some() || new.group_count > group_count {
            return new;
        }
        let old =
            u16::try_from(slot_count).ok().filter(|count| (1..=SLOT_COUNT_MAX).contains(count));
        SlotLayout::shared(
            self.required_slot_count().or(old).unwrap_or(new.slot_count),
            group_count,
        )
    }

    /// Advice if a new cluster of the listed nodes, each like this one, would have shards that lead
    /// nothing.
    pub fn group_count_advice(self) -> Option<String> {
        let shards = usize::from(self.shard_count) * self.initial_node_count.max(1);
        let groups = self.for_new_cluster().group_count;
        (shards > groups.into()).then(|| {
            format!(
                "a new cluster of such nodes has {shards} shards but {groups} Raft groups, which \
                 limits write throughput; leave cluster.slotCount, cluster.groupCount and \
                 cluster.upgradeHold unset for the first start"
            )
        })
    }

    /// After a rollback, the previous release expects its own default.
    fn required_slot_count(self) -> Option<u16> {
        self.slot_count.or(self.has_upgrade_hold.then_some(SLOT_COUNT_BASE))
    }

    /// Whether no shard would hold more than 1.25 times the mean number of groups.
    fn divides_evenly(self, group_count: u16) -> bool {
        4 * group_count.next_multiple_of(self.shard_count) <= 5 * group_count
    }
}

/// The slot count is a function of the group count, so nodes that agree on one agree on both.
fn with_default_slots(group_count: u16) -> SlotLayout {
    let slot_count = match SLOT_COUNT_BASE.is_multiple_of(group_count) {
        true => SLOT_COUNT_BASE,
        false => group_count * SLOTS_PER_GROUP.min(SLOT_COUNT_MAX / group_count),
    };
    SlotLayout { group_count, slot_count }
}

/// Whether there are 64 slots, or a multiple because the groups need more.
fn is_standard(layout: SlotLayout) -> bool {
    match layout.group_count {
        ..=SLOT_COUNT_BASE => layout.slot_count == SLOT_COUNT_BASE,
        _ => layout.slot_count.is_multiple_of(SLOT_COUNT_BASE),
    }
}

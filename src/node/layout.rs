//! Chooses a node's slot and Raft group counts
//! ([decision 0002](../../docs/internals/decisions/0002-slots-and-groups.md)).

use jindou_cluster::control::PeerGroupCount;
use jindou_core::model::id::SlotLayout;

use super::settings::shard_count;
use crate::config::Config;

/// The default of WuKongIM and of 0.4.0.
const SLOT_COUNT_BASE: u16 = 64;
const SLOT_COUNT_MAX: u16 = 4096;
/// Beyond 64 groups. It is constant, so that the limits per slot grow with the shards.
const SLOTS_PER_GROUP: u16 = 8;
/// Minimum default number of Raft groups, which leaves room to add nodes.
const GROUP_COUNT_MIN: u16 = 16;
/// A smaller cluster is assumed to grow to this size.
const NODE_COUNT_MIN: u16 = 3;

/// The stored layout, or that of a new cluster. Storage rejects a configured slot count that differs
/// from the stored one.
pub(super) fn at_startup(config: &Config, stored: Option<SlotLayout>) -> SlotLayout {
    let Some(stored) = stored else { return for_new_cluster(config) };
    SlotLayout { slot_count: config.cluster.slot_count.unwrap_or(stored.slot_count), ..stored }
}

/// Just enough Raft groups for each shard to lead one, if all nodes are like this one.
fn for_new_cluster(config: &Config) -> SlotLayout {
    let (cluster, shards) = (&config.cluster, shard_count(config));
    let nodes = u16::try_from(cluster.init_nodes.len()).unwrap_or(u16::MAX).max(NODE_COUNT_MIN);
    let target = cluster.group_count.unwrap_or(shards.saturating_mul(nodes).max(GROUP_COUNT_MIN));
    if let Some(slot_count) = required_slot_count(config) {
        return SlotLayout::shared(slot_count, target);
    }
    // No shard holds more than 1.25 times the mean.
    let is_even = |groups: u16| 4 * groups.next_multiple_of(shards) <= 5 * groups;
    (target..SLOT_COUNT_MAX)
        .filter(|groups| cluster.group_count.is_some() || is_even(*groups))
        .map(with_default_slots)
        .find(|layout| is_standard(*layout))
        .unwrap_or(SlotLayout::one_to_one(SLOT_COUNT_MAX))
}

/// After a rollback, the previous release expects its own default.
fn required_slot_count(config: &Config) -> Option<u16> {
    config.cluster.slot_count.or(config.cluster.has_upgrade_hold.then_some(SLOT_COUNT_BASE))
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

/// The layout for a backup of a cluster with these counts. It has no fewer groups unless configured,
/// because this machine may be smaller than those of the cluster.
pub(crate) fn for_restore(config: &Config, slot_count: u32, group_count: u16) -> SlotLayout {
    let new = for_new_cluster(config);
    if config.cluster.group_count.is_some() || new.group_count > group_count {
        return new;
    }
    let old = u16::try_from(slot_count).ok().filter(|count| (1..=SLOT_COUNT_MAX).contains(count));
    SlotLayout::shared(required_slot_count(config).or(old).unwrap_or(new.slot_count), group_count)
}

/// Advice if a new cluster of the listed nodes, each like this one, would have shards that lead nothing.
pub fn group_count_advice(config: &Config) -> Option<String> {
    let shards = usize::from(shard_count(config)) * config.cluster.init_nodes.len().max(1);
    let groups = for_new_cluster(config).group_count;
    (shards > groups.into()).then(|| format!("a new cluster of such nodes has {shards} shards but {groups} Raft groups, which limits write throughput; leave cluster.slotCount, cluster.groupCount and cluster.upgradeHold unset for the first start"))
}

/// The layouts that an empty node may adopt from its peers.
#[derive(Debug)]
pub(super) struct Negotiation {
    own: SlotLayout,
    is_configured: bool,
    /// The other slot counts that fit this node's groups, each with its settings fingerprint. No
    /// release sends its slot count, but all send that.
    alternatives: Vec<(u16, u64)>,
}

impl Negotiation {
    pub(super) fn new(config: &Config, own: SlotLayout) -> Self {
        let is_configured = config.cluster.slot_count.is_some();
        let counts = (own.group_count..=SLOT_COUNT_MAX).step_by(own.group_count.into());
        let counts = counts.filter(|count| !is_configured && *count != own.slot_count);
        let alternatives = counts.map(|count| (count, config.fingerprint(count))).collect();
        Self { own, is_configured, alternatives }
    }

    /// What a peer's different group count means for this node; `None`: it cannot be adopted.
    ///
    /// Initial nodes take the highest count that fits their slots, but add slots only as far as all
    /// need them: a peer with 64 may be held, configured so, or of the previous release.
    pub(super) fn classify(&self, count: u16, is_member: bool) -> Option<PeerGroupCount> {
        let fits = self.own.slot_count.is_multiple_of(count);
        if !(1..=SLOT_COUNT_MAX).contains(&count) {
            None
        } else if is_member {
            (fits || !self.is_configured).then_some(PeerGroupCount::Fixed(count))
        } else if self.is_configured || self.own.group_count <= SLOT_COUNT_BASE {
            fits.then_some(PeerGroupCount::Negotiable(count))
        } else {
            let limit = PeerGroupCount::AtMost(count.max(SLOT_COUNT_BASE));
            is_standard(with_default_slots(count)).then_some(limit)
        }
    }

    /// The layout for a count from [`Self::classify`]. If the cluster has another slot count, it
    /// rejects the join, and [`Self::with_fingerprint`] corrects it.
    pub(super) fn with_group_count(&self, group_count: u16) -> SlotLayout {
        match self.is_configured {
            true => SlotLayout { group_count, ..self.own },
            false => with_default_slots(group_count),
        }
    }

    /// The layout of a member with this node's group count, unless other settings differ too.
    pub(super) fn with_fingerprint(&self, fingerprint: u64) -> Option<SlotLayout> {
        let (slot_count, _) = *self.alternatives.iter().find(|(_, own)| *own == fingerprint)?;
        Some(SlotLayout { slot_count, ..self.own })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{config, config_on};

    fn counts(layout: SlotLayout) -> (u16, u16) {
        (layout.group_count, layout.slot_count)
    }

    fn negotiation(file: &str) -> Negotiation {
        let config = config(file, &[]);
        Negotiation::new(&config, for_new_cluster(&config))
    }

    #[test]
    fn defaults_follow_the_cpu_count() {
        let of = |cpus| {
            let config = config_on("", cpus, 1 << 40);
            (shard_count(&config), counts(for_new_cluster(&config)))
        };
        assert_eq!(
            [4, 8, 16, 24].map(of),
            [(3, (16, 64)), (7, (32, 64)), (15, (64, 64)), (20, (64, 64))]
        );
        assert_eq!([32, 48, 64].map(of), [(24, (72, 576)), (40, (120, 960)), (48, (144, 1152))]);
        for cpus in 4..=512 {
            let shards = usize::from(jindou_net::shard_count_default(cpus));
            assert!(4 * shards >= 3 * cpus && shards < cpus, "{shards} shards on {cpus} CPUs");
        }
    }

    #[test]
    fn groups_divide_evenly_among_any_shard_count() {
        let mut config = config("", &[]);
        for shards in 1..=1024 {
            config.runtime.shards = shards.into();
            let (groups, slots) = counts(for_new_cluster(&config));
            let fullest =
                f64::from(groups.div_ceil(shards)) * f64::from(shards) / f64::from(groups);
            assert!(groups >= 3 * shards && fullest <= 1.25, "{shards} shards, {groups} groups");
            assert!(slots % 64 == 0 && slots % groups == 0 && slots <= 4096, "{shards} shards");
            assert_eq!(slots == 64, shards <= 20);
        }
    }

    #[test]
    fn settings_and_stored_counts_take_precedence() {
        let of = |file, stored| counts(at_startup(&config(file, &[]), stored));
        assert_eq!(of("{shards: 2, cluster: {slotCount: 100}}", None), (20, 100));
        assert_eq!(of("{shards: 2, cluster: {slotCount: 4}}", None), (4, 4));
        assert_eq!(of("{shards: 48, cluster: {slotCount: 64}}", None), (64, 64));
        assert_eq!(of("{shards: 48, cluster: {upgradeHold: true}}", None), (64, 64));
        assert_eq!(of("cluster: {groupCount: 40}", None), (64, 64));
        assert_eq!(of("cluster: {groupCount: 100}", None), (104, 832));
        for file in ["shards: 48", "cluster: {groupCount: 4}", "cluster: {upgradeHold: true}"] {
            assert_eq!(of(file, Some(SlotLayout::shared(100, 20))), (20, 100));
        }
    }

    #[test]
    fn every_initial_node_counts() {
        let list = "1@a:1 2@b:1 3@c:1 4@d:1 5@e:1";
        let of = |file| config(file, &[("WK_CLUSTER_NODEID", "1"), ("WK_CLUSTER_INITNODES", list)]);
        assert_eq!(counts(for_new_cluster(&of("shards: 24"))), (120, 960));
        assert_eq!(group_count_advice(&of("shards: 24")), None);
        let advice = group_count_advice(&of("{shards: 13, cluster: {slotCount: 64}}"));
        assert!(advice.is_some_and(|text| text.contains("65 shards but 64 Raft groups")));
    }

    #[test]
    fn restore_keeps_the_layout_unless_the_machine_needs_more() {
        let of = |file, slots| counts(for_restore(&config(file, &[]), slots, 72));
        assert_eq!(of("shards: 2", 576), (72, 576));
        assert_eq!(of("shards: 24", 72), (72, 72));
        assert_eq!(of("shards: 48", 576), (144, 1152));
        assert_eq!(of("cluster: {groupCount: 4}", 576), (4, 64));
        assert_eq!(of("cluster: {slotCount: 256}", 576), (128, 256));
        assert_eq!(of("{shards: 48, cluster: {upgradeHold: true}}", 576), (64, 64));
        assert_eq!([0, u32::MAX].map(|slots| of("shards: 2", slots)), [(64, 64); 2]);
    }

    #[test]
    fn slots_are_added_only_if_all_initial_nodes_need_them() {
        use PeerGroupCount::{AtMost, Negotiable};
        let of = |file| [32, 72, 100, 128].map(|count| negotiation(file).classify(count, false));
        assert_eq!(of("shards: 2"), [Some(Negotiable(32)), None, None, None]);
        assert_eq!(of("shards: 48"), [Some(AtMost(64)), Some(AtMost(72)), None, Some(AtMost(128))]);
        let configured = of("cluster: {slotCount: 256}");
        assert_eq!(configured, [Some(Negotiable(32)), None, None, Some(Negotiable(128))]);
    }

    #[test]
    fn only_an_unset_slot_count_follows_the_cluster() {
        let [unset, set] = ["shards: 2", "{shards: 2, cluster: {slotCount: 64}}"].map(negotiation);
        assert_eq!(unset.classify(72, true), Some(PeerGroupCount::Fixed(72)));
        assert_eq!(
            [set.classify(72, true), unset.classify(0, true), unset.classify(4097, true)],
            [None; 3]
        );
        let [same, other] =
            ["", "limits: {uidMax: 99}"].map(|file| config(file, &[]).fingerprint(80));
        assert_eq!(unset.with_fingerprint(same).map(counts), Some((16, 80)));
        assert_eq!([set.with_fingerprint(same), unset.with_fingerprint(other)], [None; 2]);
    }
}

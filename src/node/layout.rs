//! Derives the settings for the slot and Raft group counts from the configuration.

use jindou_cluster::control::layout::LayoutSettings;

use super::settings::shard_count;
use crate::config::Config;

pub(crate) fn settings(config: &Config) -> LayoutSettings {
    let cluster = &config.cluster;
    LayoutSettings {
        shard_count: shard_count(config),
        initial_node_count: cluster.init_nodes.len(),
        slot_count: cluster.slot_count,
        group_count: cluster.group_count,
        has_upgrade_hold: cluster.has_upgrade_hold,
    }
}

/// See [`LayoutSettings::group_count_advice`].
pub fn group_count_advice(config: &Config) -> Option<String> {
    settings(config).group_count_advice()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{config, config_on};

    /// The groups and slots of a new cluster.
    fn counts(config: &Config) -> (u16, u16) {
        let layout = settings(config).for_new_cluster();
        (layout.group_count, layout.slot_count)
    }

    #[test]
    fn defaults_follow_the_cpu_count() {
        let of = |cpus| {
            let config = config_on("", cpus, 1 << 40);
            (shard_count(&config), counts(&config))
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
    fn every_initial_node_counts() {
        let list = "1@a:1 2@b:1 3@c:1 4@d:1 5@e:1";
        let of = |file| config(file, &[("WK_CLUSTER_NODEID", "1"), ("WK_CLUSTER_INITNODES", list)]);
        assert_eq!(counts(&of("shards: 24")), (120, 960));
        assert_eq!(group_count_advice(&of("shards: 24")), None);
        let advice = group_count_advice(&of("{shards: 13, cluster: {slotCount: 64}}"));
        assert!(advice.is_some_and(|text| text.contains("65 shards but 64 Raft groups")));
    }

    #[test]
    fn cluster_settings_reach_the_layout() {
        let of = |file| counts(&config(file, &[]));
        assert_eq!(of("{shards: 2, cluster: {slotCount: 100}}"), (20, 100));
        assert_eq!(of("{shards: 48, cluster: {upgradeHold: true}}"), (64, 64));
        assert_eq!(of("cluster: {groupCount: 100}"), (104, 832));
    }
}

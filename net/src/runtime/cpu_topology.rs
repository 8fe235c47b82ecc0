//! Chooses the CPUs for shards from the topology in sysfs.

use std::collections::BTreeMap;

/// The size of the affinity mask.
const CPU_COUNT_MAX: usize = 1024;

/// Sorts CPUs into the order in which shards take them: one hardware thread of every core before any
/// sibling, alternating between NUMA nodes. So each node keeps its share of the spare CPUs.
///
/// `read` returns the contents of a file. Without sysfs, the order is unchanged.
pub fn pinning_order(allowed: &[usize], read: impl Fn(&str) -> Option<String>) -> Vec<usize> {
    let list = |path: &str| {
        let text = read(&format!("/sys/devices/system/{path}"));
        text.and_then(|text| parse_list(&text)).unwrap_or_default()
    };
    let cpus_of = |node| list(&format!("node/node{node}/cpulist"));
    let nodes: Vec<_> = list("node/online").into_iter().map(cpus_of).collect();
    let mut counts = BTreeMap::new();
    let mut ranked = BTreeMap::new();
    for cpu in allowed {
        let siblings = list(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"));
        let thread =
            siblings.iter().filter(|other| *other < cpu && allowed.contains(other)).count();
        let node = nodes.iter().position(|cpus| cpus.contains(cpu));
        let core = counts.entry((thread, node)).or_insert(0_usize);
        ranked.insert((thread, *core, node), *cpu);
        *core += 1;
    }
    ranked.into_values().collect()
}

/// Parses a list such as `0-3,8`.
fn parse_list(text: &str) -> Option<Vec<usize>> {
    let mut numbers = Vec::new();
    for range in text.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        numbers.extend(first.parse::<usize>().ok()?..=CPU_COUNT_MAX.min(last.parse().ok()?));
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order in a synthetic sysfs tree, given each node's CPUs and each CPU's siblings.
    fn order(
        allowed: impl IntoIterator<Item = usize>,
        nodes: &[(&str, &str)],
        siblings: impl Fn(usize) -> String,
    ) -> Vec<usize> {
        let allowed = Vec::from_iter(allowed);
        let online = Vec::from_iter(nodes.iter().map(|(id, _)| *id)).join(",");
        let mut tree = BTreeMap::from([("node/online".to_owned(), online)]);
        for (id, cpus) in nodes {
            tree.insert(format!("node/node{id}/cpulist"), (*cpus).to_owned());
        }
        for cpu in &allowed {
            tree.insert(format!("cpu/cpu{cpu}/topology/thread_siblings_list"), siblings(*cpu));
        }
        pinning_order(&allowed, |path| {
            Some(format!("{}\n", tree.get(path.strip_prefix("/sys/devices/system/")?)?))
        })
    }

    fn adjacent(cpu: usize) -> String {
        format!("{}-{}", cpu & !1, cpu | 1)
    }

    #[test]
    fn cores_precede_their_siblings() {
        assert_eq!(order(0..8, &[("0", "0-7")], adjacent), [0, 2, 4, 6, 1, 3, 5, 7]);
        let four_threads = |cpu| format!("{}-{}", cpu & !3, cpu | 3);
        assert_eq!(order(0..8, &[], four_threads), [0, 4, 1, 5, 2, 6, 3, 7]);
        let hybrid = |cpu| if cpu < 4 { adjacent(cpu) } else { cpu.to_string() };
        assert_eq!(order(0..6, &[("0", "0-5")], hybrid), [0, 2, 4, 5, 1, 3]);
    }

    #[test]
    fn numa_nodes_alternate() {
        let distant = |cpu| format!("{},{}", cpu % 4, cpu % 4 + 4);
        // Node 1 has only memory, and node 2 does not exist.
        let nodes = [("0", "0-1,4-5"), ("1", ""), ("3", "2-3,6-7")];
        assert_eq!(order(0..8, &nodes, distant), [0, 2, 1, 3, 4, 6, 5, 7]);
        assert_eq!(order(0..8, &[("0", "0-3"), ("1", "4-7")], adjacent), [0, 4, 2, 6, 1, 5, 3, 7]);
    }

    /// The numbering of two EPYC 7451: 48 cores and 96 threads in eight nodes.
    #[test]
    fn every_node_of_a_large_server_keeps_spare_siblings() {
        let cpus = |first| format!("{first}-{},{}-{}", first + 5, first + 48, first + 53);
        let nodes: Vec<_> = (0..8).map(|node| (node.to_string(), cpus(6 * node))).collect();
        let nodes: Vec<_> = nodes.iter().map(|(id, cpus)| (id.as_str(), cpus.as_str())).collect();
        let mut order = order(0..96, &nodes, |cpu| format!("{},{}", cpu % 48, cpu % 48 + 48));
        let mut spare = order.split_off(crate::shard_count_default(96).into());
        spare.sort_unstable();
        assert_eq!(spare, Vec::from_iter((48..96).filter(|cpu| cpu % 6 >= 3)));
    }

    #[test]
    fn siblings_outside_the_cpuset_do_not_count() {
        assert_eq!(order([0, 1, 3, 5], &[("0", "0-7")], adjacent), [0, 3, 5, 1]);
    }

    #[test]
    fn missing_or_invalid_files_keep_the_order() {
        for text in [None, Some(""), Some("x"), Some("3-"), Some("0-99999999999")] {
            assert_eq!(pinning_order(&[1, 2, 5], |_| text.map(str::to_owned)), [1, 2, 5]);
        }
    }
}

//! G20: a node does not report healthy while it cannot serve, and a cluster that serves has a
//! healthy node.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Fault, Findings, History, Limits};

/// How long the reported health may be wrong.
const UNREPORTED_MAX: Duration = Duration::from_secs(10);

/// A call of `/health`, followed by writes through the same node. A node's probes are recorded in order.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Probe {
    pub node: u16,
    /// Just before `/health` was called.
    pub at: u64,
    pub is_healthy: bool,
    pub served: Served,
}

/// How many of a probe's writes succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Served {
    All,
    Part,
    Nothing,
}

pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    check_healthy_nodes_serve(history, limits, findings);
    check_serving_cluster_is_healthy(history, findings);
}

/// A healthy node may fail some writes only while their Raft groups may lack a quorum.
fn check_healthy_nodes_serve(history: &History, limits: &Limits, findings: &mut Findings) {
    let mut unreported_since = BTreeMap::new();
    for &Probe { node, at, is_healthy, served } in &history.probes {
        let since = unreported_since.remove(&node).unwrap_or(at);
        let is_outage = |fault: &Fault| !fault.quorum && fault.overlaps(at, at, limits);
        let is_excused = served == Served::Part && history.faults.iter().any(is_outage);
        if served == Served::All || is_excused || !is_healthy {
            continue;
        }
        let duration = Duration::from_nanos(at - since);
        if duration > UNREPORTED_MAX {
            findings.add(
                "G20",
                format!(
                    "node {node} reported healthy while writes failed for {duration:?} from {since}"
                ),
            );
        } else {
            unreported_since.insert(node, since);
        }
    }
}

/// Otherwise a load balancer turns a partial outage into a total one.
fn check_serving_cluster_is_healthy(history: &History, findings: &mut Findings) {
    let mut probes = history.probes.clone();
    probes.sort_by_key(|probe| probe.at);
    let mut serving_since = BTreeMap::new();
    for Probe { node, at, is_healthy, served } in probes {
        if is_healthy {
            serving_since.clear();
        } else if served == Served::Nothing {
            serving_since.remove(&node);
        } else {
            let since = *serving_since.entry(node).or_insert(at);
            let duration = Duration::from_nanos(at - since);
            if duration > UNREPORTED_MAX {
                let text = format!(
                    "no node was ready while node {node} served writes for {duration:?} from {since}"
                );
                findings.add("G20", text);
                serving_since.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;

    /// One pattern per node, and one probe per second. A node serves `a`ll, a `p`art or `n`othing,
    /// and is healthy if the letter is upper case.
    fn violations(patterns: &[&str], quorum: bool) -> usize {
        let mut probes = Vec::new();
        for (node, pattern) in (1..).zip(patterns) {
            probes.extend(pattern.chars().zip(0..).map(|(state, second)| {
                let served = match state.to_ascii_lowercase() {
                    'a' => Served::All,
                    'p' => Served::Part,
                    _ => Served::Nothing,
                };
                Probe { node, at: second * 1_000_000_000, is_healthy: state.is_uppercase(), served }
            }));
        }
        let fault = Fault { kind: Kind::Kill, nodes: vec![9], start: 0, end: u64::MAX, quorum };
        crate::check(&History { probes, faults: vec![fault], ..History::default() }).len()
    }

    #[test]
    fn only_a_long_unreported_outage_is_a_violation() {
        assert_eq!(violations(&["ANNNNNNNNNNNNA", "AAAAAAAAAAAAAA"], true), 1);
        assert_eq!(violations(&["ANNNNNNNNANNNNNNNNA"], true), 0);
        assert_eq!(violations(&["ANNNNNNNNnnnnnnnnnnnnA"], true), 0);
    }

    #[test]
    fn healthy_node_serves_a_part_only_without_a_quorum() {
        assert_eq!(violations(&["APPPPPPPPPPPPA"], true), 1);
        assert_eq!(violations(&["APPPPPPPPPPPPA"], false), 0);
        assert_eq!(violations(&["ANNNNNNNNNNNNA"], false), 1);
    }

    #[test]
    fn serving_cluster_needs_a_ready_node() {
        assert_eq!(violations(&["AppppppppppppA", "AppppppppppppA"], false), 1);
        assert_eq!(violations(&["AaaaaaaaaaaaaA", "AnnnnnnnnnnnnA"], true), 1);
        assert_eq!(violations(&["AppppppppppppA", "APPPPPPPPPPPPA"], false), 0);
        assert_eq!(violations(&["AppppppnppppppA", "AnnnnnnnnnnnnnA"], false), 0);
    }
}

//! G20: a node does not report healthy while it cannot serve.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Findings, History};

const UNREPORTED_MAX: Duration = Duration::from_secs(10);

/// A call of `/health`, followed by a write through the same node. A node's probes are recorded in order.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Probe {
    pub node: u16,
    /// Just before `/health` was called.
    pub at: u64,
    pub is_healthy: bool,
    pub is_served: bool,
}

pub(crate) fn check(history: &History, findings: &mut Findings) {
    let mut unreported_since = BTreeMap::new();
    for &Probe { node, at, is_healthy, is_served } in &history.probes {
        let since = unreported_since.remove(&node).unwrap_or(at);
        if is_served || !is_healthy {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// One probe per second: `.` is served, `x` fails while healthy, `!` fails while unhealthy.
    fn violations(pattern: &str) -> usize {
        let probes = pattern.chars().zip(0..).flat_map(|(state, second)| {
            let other =
                Probe { node: 2, at: second * 1_000_000_000, is_healthy: true, is_served: true };
            [Probe { node: 1, is_healthy: state != '!', is_served: state == '.', ..other }, other]
        });
        crate::check(&History { probes: probes.collect(), ..History::default() }).len()
    }

    #[test]
    fn only_a_long_unreported_outage_is_a_violation() {
        assert_eq!(violations(".xxxxxxxxxxxx."), 1);
        assert_eq!(violations(".xxxxxxxx.xxxxxxxx."), 0);
        assert_eq!(violations(".xxxxxxxx!!!!!!!!!!!!."), 0);
    }
}

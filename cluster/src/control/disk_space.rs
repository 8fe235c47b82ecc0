//! Decides what the cluster does about nodes that are low on disk space.

use std::time::Duration;

/// How long after its start a node may not have reached its running peers yet.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// A node that holds replicas.
#[derive(Clone, Copy)]
pub struct Member {
    pub is_low: bool,
    pub is_reachable: bool,
}

impl Member {
    /// No quorum depends on a dead node that `is_vacated`: its replicas have been rebuilt.
    pub fn peer(is_low: bool, is_reachable: bool, is_vacated: bool) -> Self {
        Self { is_low: is_low && !is_vacated, is_reachable: is_reachable || is_vacated }
    }
}

/// Whether a Raft group may need a low node for its quorum.
pub fn rejects_writes(members: &[Member], replica_count: usize) -> bool {
    let unusable = members.iter().filter(|member| member.is_low || !member.is_reachable).count();
    members.iter().any(|member| member.is_low) && 2 * unusable >= replica_count
}

/// Whether a low node must keep replicating while writes are rejected. It does not spend its reserve on
/// a backlog unless a member is down, which it cannot know just after its start.
pub fn is_needed(members: &[Member], has_backlog: bool, uptime: Duration) -> bool {
    uptime >= CONNECT_TIME && (!has_backlog || members.iter().any(|member| !member.is_reachable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_node_does_not_take_its_peers_for_down() {
        let members = [true, false, false].map(|own| Member { is_low: own, is_reachable: own });
        assert!(!is_needed(&members, false, Duration::from_millis(200)));
        assert!(is_needed(&members, true, CONNECT_TIME));
    }

    #[test]
    fn writes_need_a_quorum_with_space() {
        // L: low; d: down; X: both; V: both, and its replicas were rebuilt.
        for (nodes, replica_count, expected) in [
            ("L", 1, true),
            ("L.", 2, true),
            ("L..", 3, false),
            ("X..", 3, false),
            ("LL.", 3, true),
            ("Ld.", 3, true),
            ("dd.", 3, false),
            ("LX..", 3, true),
            ("LV..", 3, false),
            ("Vd..", 3, false),
            ("LL...", 5, false),
            ("LL...", 3, true),
        ] {
            let member =
                |node| Member::peer("LXV".contains(node), "L.".contains(node), node == 'V');
            let members: Vec<Member> = nodes.chars().map(member).collect();
            assert_eq!(rejects_writes(&members, replica_count), expected, "{nodes}");
        }
    }
}

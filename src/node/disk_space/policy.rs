//! The thresholds and decisions of the disk reserve, without I/O.

use std::time::Duration;

use jindou_storage::Volume;

const MIB: u64 = 1 << 20;
/// Free space is polled often enough for a writer of this speed.
const BYTES_PER_MS: u64 = 2 * MIB;
/// How long after its start a node may not have reached its running peers yet.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// One measurement of this node's disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Space {
    pub(super) free: u64,
    pub(super) reserve: u64,
    /// The size that the ballast file should have.
    pub(super) ballast: u64,
    pub(super) is_low: bool,
    /// State partitions, all of which may flush and compact at once.
    pub(super) partition_count: u16,
}

impl Space {
    /// The measurement after this one.
    pub(super) fn next(self, volume: Volume, reserve: Option<u64>, data_size: u64) -> Self {
        let Volume { size, free } = volume;
        // Half of it must hold the memtables, which are flushed after writes have stopped, and a compaction.
        let reserve_max = (u64::from(self.partition_count) * 256 * MIB).max(2048 * MIB);
        let reserve = reserve.unwrap_or((size / 20).clamp(1024 * MIB, reserve_max).min(size / 2));
        // A recovery rewrites the journals of all partitions at once. They are no larger than the data.
        let ballast_max = (u64::from(self.partition_count.max(1)) + 1) * 128 * MIB;
        let ballast = data_size.clamp(64 * MIB, ballast_max).next_power_of_two();
        let ballast = ballast.min(ballast_max).min(reserve / 2);
        let next = Self { free, reserve, ballast, is_low: false, ..self };
        Self { is_low: free < if self.is_low { next.resume_at() } else { reserve }, ..next }
    }

    pub(super) fn resume_at(self) -> u64 {
        self.reserve + self.reserve / 4
    }

    /// The limit for the Raft log, which shrinks as the log grows and the reserve nears. The lower bound spares
    /// healthy followers a snapshot, and the upper one limits the startup time. Steps keep changes rare.
    pub(super) fn log_size_max(self) -> u64 {
        (self.free.saturating_sub(self.reserve) / 3 / (64 * MIB)).clamp(1, 256) * 64 * MIB
    }

    pub(super) fn poll_interval(self) -> Duration {
        Duration::from_millis(
            (self.free.saturating_sub(self.reserve) / BYTES_PER_MS).clamp(20, 1_000),
        )
    }

    /// A low node pauses early, which leaves room for flushes and compactions. If the quorum may need it, writes are
    /// being rejected, and it pauses only just before the disk is full.
    pub(super) fn pauses_replication(self, is_needed: bool, is_paused: bool) -> bool {
        self.is_low
            && match (is_needed, is_paused) {
                (false, false) => self.free < self.reserve / 2,
                (false, true) => true,
                (true, false) => self.free < self.ballast / 2,
                (true, true) => self.free < self.ballast / 4 * 3,
            }
    }
}

/// A node that holds replicas.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) is_low: bool,
    pub(super) is_reachable: bool,
}

impl Member {
    /// No quorum depends on a dead node that `is_vacated`: its replicas have been rebuilt.
    pub(super) fn peer(is_low: bool, is_reachable: bool, is_vacated: bool) -> Self {
        Self { is_low: is_low && !is_vacated, is_reachable: is_reachable || is_vacated }
    }
}

/// Whether a Raft group may need a low node for its quorum.
pub(super) fn rejects_writes(members: &[Member], replica_count: usize) -> bool {
    let unusable = members.iter().filter(|member| member.is_low || !member.is_reachable).count();
    members.iter().any(|member| member.is_low) && 2 * unusable >= replica_count
}

/// Whether a low node must keep replicating while writes are rejected. It does not spend its reserve on
/// a backlog unless a member is down, which it cannot know just after its start.
pub(super) fn is_needed(members: &[Member], has_backlog: bool, uptime: Duration) -> bool {
    uptime >= CONNECT_TIME && (!has_backlog || members.iter().any(|member| !member.is_reachable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_reserve_follows_the_file_system() {
        let reserve =
            |mib| Space::default().next(Volume { size: mib * MIB, free: 0 }, None, 0).reserve / MIB;
        assert_eq!([0, 400, 4_000, 30_000, 1 << 20].map(reserve), [0, 200, 1_024, 1_500, 2_048]);
        let large = Space { partition_count: 32, ..Space::default() };
        assert_eq!(large.next(Volume { size: 1 << 40, free: 0 }, None, 0).reserve, 8_192 * MIB);
    }

    #[test]
    fn ballast_covers_the_journals_of_all_partitions() {
        let ballast = |(partition_count, data_size)| {
            let space = Space { partition_count, ..Space::default() };
            space.next(Volume { size: 1 << 40, free: 0 }, None, data_size).ballast / MIB
        };
        let nodes = [(1, 1 << 36), (4, 1 << 36), (32, 1 << 36), (32, 0)];
        assert_eq!(nodes.map(ballast), [256, 640, 4_096, 64]);
    }

    #[test]
    fn the_log_limit_follows_the_space_above_the_reserve() {
        let limit = |mib| {
            Space { free: mib * MIB, reserve: 1_024 * MIB, ..Space::default() }.log_size_max() / MIB
        };
        assert_eq!([0, 1_100, 4_096, 4_200, 1 << 20].map(limit), [64, 64, 1_024, 1_024, 16_384]);
    }

    #[test]
    fn thresholds_have_hysteresis() {
        let (mut space, mut is_paused) = (Space::default(), false);
        for (free, is_needed, expected) in [
            (400, false, (false, false)),
            (399, false, (true, false)),
            (199, false, (true, true)),
            (499, false, (true, true)),
            (199, true, (true, false)),
            (31, true, (true, true)),
            (47, true, (true, true)),
            (48, true, (true, false)),
            (500, true, (false, false)),
        ] {
            space = space.next(Volume { size: 1 << 40, free: free * MIB }, Some(400 * MIB), 0);
            is_paused = space.pauses_replication(is_needed, is_paused);
            assert_eq!((space.is_low, is_paused), expected, "{free} MiB");
        }
    }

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

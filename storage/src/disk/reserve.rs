//! The thresholds and decisions of the disk reserve, without I/O.

use std::time::Duration;

use crate::Volume;

const MIB: u64 = 1 << 20;
/// Free space is polled often enough for a writer of this speed.
const BYTES_PER_MS: u64 = 2 * MIB;

/// One measurement of this node's disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    pub free: u64,
    pub reserve: u64,
    /// The size that the ballast file should have.
    pub ballast: u64,
    pub is_low: bool,
    /// State partitions, all of which may flush and compact at once.
    pub partition_count: u16,
}

impl Space {
    /// The measurement after this one.
    pub fn next(self, volume: Volume, reserve: Option<u64>, data_size: u64) -> Self {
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

    pub fn resume_at(self) -> u64 {
        self.reserve + self.reserve / 4
    }

    /// The limit for the Raft log, which shrinks as the log grows and the reserve nears. The lower bound spares
    /// healthy followers a snapshot, and the upper one limits the startup time. Steps keep changes rare.
    pub fn log_size_max(self) -> u64 {
        (self.free.saturating_sub(self.reserve) / 3 / (64 * MIB)).clamp(1, 256) * 64 * MIB
    }

    pub fn poll_interval(self) -> Duration {
        Duration::from_millis(
            (self.free.saturating_sub(self.reserve) / BYTES_PER_MS).clamp(20, 1_000),
        )
    }

    /// A low node pauses early, which leaves room for flushes and compactions. If the quorum may need it, writes are
    /// being rejected, and it pauses only just before the disk is full.
    pub fn pauses_replication(self, is_needed: bool, is_paused: bool) -> bool {
        self.is_low
            && match (is_needed, is_paused) {
                (false, false) => self.free < self.reserve / 2,
                (false, true) => true,
                (true, false) => self.free < self.ballast / 2,
                (true, true) => self.free < self.ballast / 4 * 3,
            }
    }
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
}

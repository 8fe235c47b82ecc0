//! The thresholds of the disk reserve, without I/O (docs/operate/disk-space.md).
//!
//! A store whose disk fills up cannot flush, compact or recover, so it cannot even delete data to
//! make room. A node therefore stops growing while some space is left. As free space falls:
//!
//! | Free space | Effect | Ends at |
//! |---|---|---|
//! | below the reserve | the node is *low* | 5/4 of the reserve |
//! | below half the reserve | it pauses replication, unless a quorum needs it | 5/4 of the reserve |
//! | below the ballast's size | it deletes the [ballast](super::ballast) | |
//! | below half the ballast's size | it pauses replication in any case | 3/4 of that size |

use std::time::Duration;

use crate::Volume;

const MIB: u64 = 1 << 20;

/// The default reserve is this fraction of the file system, within the limits below.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_MIN: u64 = 1024 * MIB;
/// The upper limit, unless the partitions need more.
const RESERVE_MAX: u64 = 2048 * MIB;
/// Half of it must hold the memtables, which are flushed after writes have stopped, and a compaction.
const RESERVE_PER_PARTITION: u64 = 256 * MIB;

const BALLAST_MIN: u64 = 64 * MIB;
/// For each partition, and for the Raft log.
const BALLAST_PER_JOURNAL: u64 = 128 * MIB;

/// The Raft log may take this fraction of the space above the reserve.
const LOG_DIVISOR: u64 = 3;
/// Its limit is a multiple of this, which keeps changes rare.
const LOG_SIZE_STEP: u64 = 64 * MIB;
/// Spares healthy followers a snapshot.
const LOG_SIZE_MIN: u64 = LOG_SIZE_STEP;
/// Limits the startup time.
const LOG_SIZE_MAX: u64 = 256 * LOG_SIZE_STEP;

/// Free space is polled often enough for a writer of this speed.
const BYTES_PER_MS: u64 = 2 * MIB;
const POLL_INTERVAL_MIN_MS: u64 = 20;
const POLL_INTERVAL_MAX_MS: u64 = 1_000;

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
    /// The measurement after this one. `reserve` is the configured one, if any.
    pub fn next(self, volume: Volume, reserve: Option<u64>, data_size: u64) -> Self {
        let reserve = reserve.unwrap_or(self.default_reserve(volume.size));
        let ballast = self.wanted_ballast(data_size).min(reserve / 2);
        let mut next = Self { free: volume.free, reserve, ballast, ..self };
        let threshold = if self.is_low { next.resume_at() } else { reserve };
        next.is_low = next.free < threshold;
        next
    }

    fn default_reserve(self, volume_size: u64) -> u64 {
        let limit = (u64::from(self.partition_count) * RESERVE_PER_PARTITION).max(RESERVE_MAX);
        (volume_size / RESERVE_DIVISOR).clamp(RESERVE_MIN, limit).min(volume_size / 2)
    }

    /// A recovery rewrites the journals of all partitions at once. They are no larger than the data.
    fn wanted_ballast(self, data_size: u64) -> u64 {
        let journal_count = u64::from(self.partition_count.max(1)) + 1;
        let limit = journal_count * BALLAST_PER_JOURNAL;
        data_size.clamp(BALLAST_MIN, limit).next_power_of_two().min(limit)
    }

    /// The free space at which a low node recovers.
    pub fn resume_at(self) -> u64 {
        self.reserve + self.reserve / 4
    }

    pub fn above_reserve(self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    /// The space that the node offers for new data: none until a low disk has recovered.
    pub fn room(self) -> u64 {
        if self.is_low { 0 } else { self.above_reserve() }
    }

    /// Whether less than twice the reserve is free.
    pub fn is_near_reserve(self) -> bool {
        self.free / 2 < self.reserve
    }

    /// The limit for the Raft log, which shrinks as the log grows and the reserve nears.
    pub fn log_size_max(self) -> u64 {
        let steps = self.above_reserve() / LOG_DIVISOR / LOG_SIZE_STEP;
        (steps * LOG_SIZE_STEP).clamp(LOG_SIZE_MIN, LOG_SIZE_MAX)
    }

    pub fn poll_interval(self) -> Duration {
        let until_low_ms = self.above_reserve() / BYTES_PER_MS;
        Duration::from_millis(until_low_ms.clamp(POLL_INTERVAL_MIN_MS, POLL_INTERVAL_MAX_MS))
    }

    /// A low node pauses early, which leaves room for flushes and compactions. If the quorum may
    /// need it, writes are being rejected, and it pauses only just before the disk is full.
    pub fn pauses_replication(self, is_needed: bool, is_paused: bool) -> bool {
        if !self.is_low {
            return false;
        }
        if is_needed {
            let threshold = if is_paused { self.ballast / 4 * 3 } else { self.ballast / 2 };
            return self.free < threshold;
        }
        is_paused || self.free < self.reserve / 2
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

//! The policy against models of disks, in virtual time.

use super::*;

const MS: Duration = Duration::from_millis(1);

/// Shards that always have an append waiting.
struct Node {
    sharing: Sharing,
    detectors: Vec<QueueDetector>,
    now: Instant,
    /// The CPU time of a shard during each write.
    busy: Duration,
}

impl Node {
    fn new(shard_count: u16) -> Self {
        let detectors = (0..shard_count).map(|_| QueueDetector::default()).collect();
        Self {
            sharing: Sharing::new(shard_count),
            detectors,
            now: Instant::now(),
            busy: Duration::ZERO,
        }
    }

    /// Runs rounds of one append per shard for ten minutes, with the given latencies of a WAL write and a shared
    /// append. Returns the shared fraction of the time, and the durable writes per round.
    fn run(&mut self, latencies: impl Fn(u32) -> (Duration, Duration)) -> (f64, f64) {
        let (start, mut shared_time, mut round, mut write_count) = (self.now, Duration::ZERO, 0, 0);
        let count = self.sharing.wal_count;
        while self.now < start + Duration::from_mins(10) {
            let (own, shared) = latencies(round);
            round += 1;
            if self.sharing.is_active() {
                self.now += shared;
                shared_time += shared;
                write_count += 1;
                (0..count).for_each(|_| self.sharing.on_shared_append(shared, self.now));
                continue;
            }
            self.now += own;
            write_count += count;
            for detector in &mut self.detectors {
                // The log thread's commits overlap too.
                if let Some(latency) = detector.record(own, self.busy, count.into()) {
                    self.sharing.on_queueing(latency, self.now);
                }
            }
        }
        (shared_time.div_duration_f64(self.now - start), f64::from(write_count) / f64::from(round))
    }
}

#[test]
fn limited_disk_gets_one_write_for_all_shards() {
    let (shared, writes) = Node::new(47).run(|_| (47 * MS, 8 * MS));
    assert!(shared > 0.995 && writes < 1.05, "{shared}, {writes}");
}

#[test]
fn throttling_in_bursts_is_detected_and_stalls_do_not_end_the_sharing() {
    let every = |round: u32, count, stall| if round.is_multiple_of(count) { stall } else { MS };
    let (shared, _) = Node::new(8).run(|at| (every(at, 7, 80 * MS), every(at, 500, 900 * MS)));
    assert!(shared > 0.99, "{shared}");
}

#[test]
fn fast_disk_busy_shards_and_few_shards_never_share() {
    let stalling = |round: u32| (if round.is_multiple_of(100) { 900 * MS } else { MS / 10 }, MS);
    assert_eq!(Node::new(16).run(stalling), (0.0, 16.0));
    assert_eq!(Node { busy: 19 * MS, ..Node::new(16) }.run(|_| (20 * MS, MS)), (0.0, 16.0));
    assert_eq!(Node::new(4).run(|_| (50 * MS, MS)), (0.0, 4.0));
}

#[test]
fn slow_disk_that_writes_in_parallel_is_rarely_tried() {
    let (shared, _) = Node::new(16).run(|_| (5 * MS, 20 * MS));
    assert!(shared > 0.0 && shared < 0.005, "{shared}");
}

#[test]
fn shards_return_to_a_recovered_disk() {
    let mut node = Node::new(8);
    node.run(|_| (16 * MS, 8 * MS));
    assert!(node.sharing.is_active());
    let (shared, _) = node.run(|_| (MS, 3 * MS));
    assert!(shared < 0.11 && !node.sharing.is_active(), "{shared}");
}

//! Decides how many entries a replicated Raft group keeps in flight.
//!
//! A command that waits for the previous entry loses half a commit on average. Proposing it at once
//! avoids that, but every entry has a fixed cost on every replica. So a group pipelines while its
//! commits are close to the fastest recent one, which reflects only the network and the disks. Once
//! queueing adds more than pipelining saves, it returns to one entry in flight and larger batches.

/// The maximum number of in-flight entries.
const DEPTH_MAX: usize = 8;
/// The fastest commit is remembered for one to two such periods.
const PERIOD_MS: u64 = 60_000;
/// The number of commits in the moving average.
const AVERAGED_COUNT: u64 = 8;

/// The commit latency of one Raft group under its current leader.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    average_us: Option<u64>,
    /// The fastest commit of this period and of the previous one.
    fastest_us: [Option<u64>; 2],
    period_end_ms: u64,
}

impl Pipeline {
    pub(super) fn record_commit(&mut self, latency_us: u64, now_ms: u64) {
        let [current, previous] = &mut self.fastest_us;
        if now_ms >= self.period_end_ms {
            *previous = current.take();
            self.period_end_ms = now_ms + PERIOD_MS;
        }
        *current = Some(current.unwrap_or(latency_us).min(latency_us));
        let average_us = self.average_us.unwrap_or(latency_us);
        self.average_us = Some((average_us * (AVERAGED_COUNT - 1) + latency_us) / AVERAGED_COUNT);
    }

    /// The number of entries that may be in flight, given
    /// [`Settings::pipeline_latency_percent_max`](crate::settings::Settings).
    pub(super) fn depth(&self, latency_percent_max: u64) -> usize {
        let fastest_us = self.fastest_us.into_iter().flatten().min().unwrap_or(0).max(1);
        let average_us = self.average_us.unwrap_or(0).max(1);
        if 100 * average_us / fastest_us <= latency_percent_max { DEPTH_MAX } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn depth_after(pipeline: &mut Pipeline, latency_us: u64, now_ms: u64) -> usize {
        (0..32).for_each(|_| pipeline.record_commit(latency_us, now_ms));
        pipeline.depth(150)
    }

    #[test]
    fn pipelines_until_commits_queue() {
        let pipeline = &mut Pipeline::default();
        let depths = [10_000, 14_000, 20_000, 11_000].map(|us| depth_after(pipeline, us, 0));
        assert_eq!(depths, [DEPTH_MAX, DEPTH_MAX, 1, DEPTH_MAX]);
    }

    #[test]
    fn adapts_to_a_more_distant_quorum() {
        let pipeline = &mut Pipeline::default();
        depth_after(pipeline, 500, 0);
        let depths = [1, 2].map(|periods| depth_after(pipeline, 10_000, periods * PERIOD_MS));
        assert_eq!(depths, [1, DEPTH_MAX]);
    }
}

//! The flow control limits of a simulated process, scaled down to the size of the workload.

use jindou_core::settings::Settings;

use crate::{Case, runtime::SimRng, workload::WorkloadFeature};

/// The credit window that fits a scaled-down link buffer.
const LINK_WINDOW: usize = 16 << 10;
const TINY_LINK_WINDOWS: [usize; 3] = [1, 1 << 10, LINK_WINDOW];
/// The smallest channel window in a case that checks recovery from load. A small group's message can hold its place for
/// two delayed receipts, or 200 ms, so the ordinary writers alone could saturate a smaller window. A real window is
/// that small only while its shard is overloaded.
const RECOVERING_WINDOW_MIN: usize = 4;
/// Client output is congested, or not, for this long at a time.
const CONGESTION_MS: u64 = 20;

/// Chooses the limits of each process that starts, so nodes differ from each other and between restarts.
pub struct Limits {
    /// See [`Case::has_tiny_limits`](crate::Case::has_tiny_limits).
    pub are_tiny: bool,
    has_many_shards: bool,
    has_bounded_links: bool,
    channel_window_min: usize,
    /// The same in all processes, as on real nodes. A receiver returns credit in steps that fit its own window, so a
    /// sender with a much smaller one would wait for a delayed receipt after each batch.
    tiny_link_window: usize,
    rng: SimRng,
}

impl Limits {
    pub fn new(case: &Case) -> Self {
        let has_bursts = case.features.contains(&WorkloadFeature::Bursts);
        Self {
            are_tiny: case.has_tiny_limits,
            has_many_shards: case.has_many_shards,
            has_bounded_links: case.link_capacity().is_some(),
            channel_window_min: if has_bursts { RECOVERING_WINDOW_MIN } else { 1 },
            tiny_link_window: *SimRng::new(case.seed, "link window").pick(&TINY_LINK_WINDOWS),
            rng: SimRng::new(case.seed, "limits"),
        }
    }

    /// The shard counts that a new node may have.
    pub fn shard_counts(&self) -> &'static [u16] {
        if self.has_many_shards { &[2, 3, 4, 4, 7, 16] } else { &[1, 2] }
    }

    pub fn apply(&mut self, settings: &mut Settings) {
        // Simulated latencies vary so much that the default would rarely pipeline.
        if self.rng.chance(50) {
            settings.pipeline_latency_percent_max = u64::MAX;
        }
        if self.are_tiny {
            let rng = &mut self.rng;
            // Groups have 5 to 10 members, so churn crosses some of these thresholds.
            settings.inline_members_max = *rng.pick(&[0, 0, 6, 7]);
            settings.direct_recipients_max = *rng.pick(&[0, 1, 2]);
            settings.link_window = self.tiny_link_window;
            settings.dedupe_size_target = 0;
            settings.channel_window_max = self.channel_window_min.max(*rng.pick(&[1, 2, 4, 16]));
            settings.connection_window_max = *rng.pick(&[1, 2, 4, 64, 64]);
            settings.count_cap = *rng.pick(&[2, 3, 8, usize::MAX]);
        } else if self.has_bounded_links {
            settings.link_window = LINK_WINDOW;
        }
        if self.has_many_shards {
            // Groups are always multicast, or only while churn has made them larger.
            settings.direct_recipients_max = *self.rng.pick(&[2, 2, 5, 6, 7]);
        }
    }
}

/// Whether client output counts as congested: a quarter of the time. A step takes no virtual time, so without this
/// no fault would ever meet a queued push.
pub fn is_output_congested(mono_ms: u64) -> bool {
    (mono_ms / CONGESTION_MS).is_multiple_of(4)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn link_window_differs_between_runs_but_not_between_processes() {
        let windows_of_run = |seed| {
            let mut limits = Limits::new(&Case { has_tiny_limits: true, ..Case::minimal(seed, 3) });
            let start = |_| {
                let mut settings = Settings::default();
                limits.apply(&mut settings);
                settings.link_window
            };
            (0..50).map(start).collect::<BTreeSet<_>>()
        };
        let runs: BTreeSet<_> = (0..50).map(windows_of_run).collect();
        assert_eq!(runs, TINY_LINK_WINDOWS.map(|window| BTreeSet::from([window])).into());
    }
}

//! The flow control limits of a simulated process, scaled down to the size of the workload.

use jindou_core::settings::Settings;

use crate::runtime::SimRng;

/// The credit window that fits a scaled-down link buffer.
const LINK_WINDOW: usize = 16 << 10;
/// Client output is congested, or not, for this long at a time.
const CONGESTION_MS: u64 = 20;

/// Chooses the limits of each process that starts, so nodes differ from each other and between restarts.
pub struct Limits {
    /// See [`Case::has_tiny_limits`](crate::Case::has_tiny_limits).
    pub are_tiny: bool,
    pub has_bounded_links: bool,
    pub rng: SimRng,
}

impl Limits {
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
            settings.link_window = *rng.pick(&[1, 1 << 10, LINK_WINDOW]);
            settings.channel_window_max = *rng.pick(&[1, 2, 4, 16]);
            settings.connection_window_max = *rng.pick(&[1, 2, 4, 64, 64]);
        } else if self.has_bounded_links {
            settings.link_window = LINK_WINDOW;
        }
    }
}

/// Whether client output counts as congested: a quarter of the time. A step takes no virtual time, so without this
/// no fault would ever meet a queued push.
pub fn is_output_congested(mono_ms: u64) -> bool {
    (mono_ms / CONGESTION_MS).is_multiple_of(4)
}

//! Tracks the channels with the most messages. Raft group leaders count over 10 s windows, in
//! bounded memory.

use crate::{model::id::ChannelId, util::map::Map};

/// The length of a counting window.
const WINDOW_MS: u64 = 10_000;
/// The maximum number of channels tracked. Beyond it, quiet channels lose their counts but the
/// busiest never do (Misra and Gries, 1982).
const TRACKED_MAX: usize = 512;
/// The number of channels reported.
const REPORTED_MAX: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct TopChannels {
    window: u64,
    counts: Map<ChannelId, u64>,
    /// The result of the previous window.
    reported: Vec<(ChannelId, u64)>,
}

impl TopChannels {
    /// Counts one message for `channel`.
    pub(crate) fn count(&mut self, channel: &ChannelId, now_ms: u64) {
        self.rotate(now_ms);
        if let Some(count) = self.counts.get_mut(channel) {
            *count += 1;
        } else if self.counts.len() < TRACKED_MAX {
            self.counts.insert(channel.clone(), 1);
        } else {
            self.counts.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// The busiest channels of the last complete window, with their message counts.
    pub(crate) fn report(&mut self, now_ms: u64) -> Vec<(ChannelId, u64)> {
        self.rotate(now_ms);
        self.reported.clone()
    }

    /// Starts the next window if the current one has ended.
    fn rotate(&mut self, now_ms: u64) {
        let window = now_ms / WINDOW_MS;
        if window == self.window {
            return;
        }
        let counts = std::mem::take(&mut self.counts);
        self.reported =
            if window == self.window + 1 { counts.into_iter().collect() } else { Vec::new() };
        self.reported.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        self.reported.truncate(REPORTED_MAX);
        self.window = window;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_busiest_among_many_channels() {
        let mut top = TopChannels::default();
        let channel = |n: usize| ChannelId::new(format!("g{n}"), 2);
        for round in 0..2_000 {
            top.count(&channel(0), 5);
            if round % 2 == 0 {
                top.count(&channel(1), 5);
            }
            top.count(&channel(2 + round), 5);
        }
        assert!(top.report(5).is_empty(), "the window is still open");
        let reported = top.report(WINDOW_MS);
        let names: Vec<_> = reported.iter().take(2).map(|(channel, _)| &*channel.id).collect();
        assert_eq!((names.as_slice(), reported.len()), (["g0", "g1"].as_slice(), REPORTED_MAX));
        assert!(top.report(3 * WINDOW_MS).is_empty(), "the window has expired");
    }
}

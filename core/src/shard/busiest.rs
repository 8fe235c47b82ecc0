//! Tracks the channels with the most messages. Raft group leaders count over 10 s windows, in
//! bounded memory.

use crate::{id::ChannelId, map::Map};

/// The length of a counting window.
const WINDOW_MS: u64 = 10_000;
/// The maximum number of channels tracked. Beyond it, quiet channels lose their counts but the
/// busiest never do (Misra and Gries, 1982).
const COUNTED_MAX: usize = 512;
/// The number of channels reported.
const SHOWN_MAX: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct Busiest {
    window: u64,
    counts: Map<ChannelId, u64>,
    /// The result of the previous window.
    shown: Vec<(ChannelId, u64)>,
}

impl Busiest {
    /// Counts one message for `channel`.
    pub(crate) fn count(&mut self, channel: &ChannelId, now_ms: u64) {
        self.turn(now_ms);
        if let Some(count) = self.counts.get_mut(channel) {
            *count += 1;
        } else if self.counts.len() < COUNTED_MAX {
            self.counts.insert(channel.clone(), 1);
        } else {
            self.counts.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// The busiest channels of the last complete window, with their message counts.
    pub(crate) fn shown(&mut self, now_ms: u64) -> Vec<(ChannelId, u64)> {
        self.turn(now_ms);
        self.shown.clone()
    }

    /// Starts the next window if the current one has ended.
    fn turn(&mut self, now_ms: u64) {
        let window = now_ms / WINDOW_MS;
        if window == self.window {
            return;
        }
        let counts = std::mem::take(&mut self.counts);
        self.shown =
            if window == self.window + 1 { counts.into_iter().collect() } else { Vec::new() };
        self.shown.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        self.shown.truncate(SHOWN_MAX);
        self.window = window;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_are_found_among_many() {
        let mut busiest = Busiest::default();
        let channel = |n: usize| ChannelId::new(format!("g{n}"), 2);
        for round in 0..2_000 {
            busiest.count(&channel(0), 5);
            if round % 2 == 0 {
                busiest.count(&channel(1), 5);
            }
            busiest.count(&channel(2 + round), 5);
        }
        assert!(busiest.shown(5).is_empty(), "the window is still open");
        let shown = busiest.shown(WINDOW_MS);
        let names: Vec<_> = shown.iter().take(2).map(|(channel, _)| &*channel.id).collect();
        assert_eq!((names.as_slice(), shown.len()), (["g0", "g1"].as_slice(), SHOWN_MAX));
        assert!(busiest.shown(3 * WINDOW_MS).is_empty(), "the window has expired");
    }
}

//! Tells an unresponsive plugin connection from a slow one (docs/develop/plugins.md#hung-plugins).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The Go SDK sends a heartbeat after a second without traffic.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A plugin's handlers run concurrently, so one can deadlock while the others respond.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Send,
    PersistAfter,
    Other,
}

impl Method {
    pub(super) fn of(path: &str) -> Self {
        match path {
            "/plugin/send" => Self::Send,
            "/plugin/persist_after" => Self::PersistAfter,
            _ => Self::Other,
        }
    }

    /// A batch has a whole minute, and is skipped when it times out.
    fn timeouts_max(self) -> u32 {
        if self == Self::PersistAfter { 1 } else { 3 }
    }
}

#[derive(Default)]
pub(super) struct Liveness {
    /// The number of consecutive timeouts, and the time of the first.
    timeouts: BTreeMap<Method, (u32, Instant)>,
    /// The last frame in either direction, once the plugin has sent a heartbeat.
    last_frame: Option<Instant>,
}

impl Liveness {
    pub(super) fn on_frame(&mut self, is_heartbeat: bool) {
        self.last_frame = (is_heartbeat || self.last_frame.is_some()).then(Instant::now);
    }

    pub(super) fn on_timeout(&mut self, method: Method, now: Instant) {
        let (count, _) = self.timeouts.entry(method).or_insert((0, now));
        *count = count.saturating_add(1);
    }

    /// The method of a late response is unknown, so it counts for all. Any response counts for
    /// HTTP routes, because their callers must not be able to stop a working moderator.
    pub(super) fn on_response(&mut self, method: Option<Method>) {
        self.timeouts
            .retain(|other, _| *other != Method::Other && method.is_some_and(|it| it != *other));
    }

    pub(super) fn unresponsive_since(&self, now: Instant) -> Option<Instant> {
        let failing = self.timeouts.iter().filter(|(it, (count, _))| *count >= it.timeouts_max());
        let silent = self.last_frame.filter(|last| now >= *last + SILENCE_MAX);
        failing.map(|(_, (_, since))| *since).min().or(silent)
    }
}

#[cfg(test)]
mod tests {
    use super::{Method::*, *};

    #[test]
    fn only_unanswered_requests_make_a_plugin_unresponsive() {
        for (method, count, response, is_unresponsive) in [
            (Send, 2, Some(Other), false),
            (Send, 3, Some(PersistAfter), true),
            (Send, 900, Some(Send), false),
            (Send, 900, None, false),
            (PersistAfter, 1, Some(Send), true),
            (Other, 900, Some(Send), false),
        ] {
            let (mut liveness, now) = (Liveness::default(), Instant::now());
            (0..count).for_each(|_| liveness.on_timeout(method, now));
            liveness.on_response(response);
            assert_eq!(liveness.unresponsive_since(now).is_some(), is_unresponsive, "{count}");
        }
    }

    #[test]
    fn silence_counts_only_after_a_heartbeat() {
        for is_heartbeat in [false, true] {
            let mut liveness = Liveness::default();
            liveness.on_frame(is_heartbeat);
            let since = liveness.unresponsive_since(Instant::now() + SILENCE_MAX);
            assert_eq!(since.is_some(), is_heartbeat);
        }
    }
}

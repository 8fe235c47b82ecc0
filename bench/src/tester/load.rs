//! Runs one stress test and publishes its live statistics.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Serialize;

use super::task::Task;
use crate::args::{Arrivals, Common, Load, Promises, Sizes, TesterArgs, Until};
use crate::counts::Counts;
use crate::latency::Latency;
use crate::run::{Cues, chat};
use crate::setup::{api, make_group, run_number};

/// A test stops automatically after this time.
const LONGEST: Duration = Duration::from_hours(24);
/// Timeout for outstanding messages after a stop.
const DRAIN: Duration = Duration::from_secs(2);
/// In ns.
const EVERY: u64 = 1_000_000_000;

/// A running or finished test.
pub(super) struct Running {
    pub(super) task: Task,
    /// Payload bytes of each message.
    size: u64,
    begun: Instant,
    is_stopped: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stats: Stats,
    /// Time of the last statistics update, in ns.
    at: u64,
    ended: Option<Instant>,
    failure: Option<String>,
}

/// Statistics with WuKongIM's field names: latencies in ms, durations in s. The p99 fields are
/// extensions.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Stats {
    online: u64,
    offline: u64,
    send: u64,
    send_rate: u64,
    send_success: u64,
    send_err: u64,
    send_bytes: u64,
    send_bytes_rate: u64,
    send_min_latency: u64,
    send_max_latency: u64,
    send_avg_latency: u64,
    send_p99_latency: f64,
    recv: u64,
    expect_recv: u64,
    recv_rate: u64,
    recv_bytes: u64,
    recv_bytes_rate: u64,
    recv_min_latency: u64,
    recv_max_latency: u64,
    recv_avg_latency: u64,
    recv_p99_latency: f64,
    pub(super) task_duration: u64,
    pub(super) task_duration_desc: String,
}

impl Running {
    /// Starts the test on a new thread.
    pub(super) fn start(args: &TesterArgs, task: Task) -> anyhow::Result<Arc<Running>> {
        task.check()?;
        let offline = u64::try_from(task.online)?;
        let stats = Stats { offline, ..Stats::default() };
        let running = Arc::new(Running {
            task,
            size: u64::try_from(args.size)?,
            begun: Instant::now(),
            is_stopped: AtomicBool::new(false),
            state: Mutex::new(State { stats, ..State::default() }),
        });
        // A tester neither verifies history nor monitors server processes.
        let mut common = args.common.clone();
        common.look_away();
        common.prove = Some(0);
        let (load, size) = (running.clone(), args.size);
        let run = move || {
            let result = load.run(&common, size);
            load.end(result);
        };
        std::thread::Builder::new().name("load".into()).spawn(run).context("spawn the load thread")?;
        Ok(running)
    }

    fn run(&self, common: &Common, size: usize) -> anyhow::Result<()> {
        let run = run_number(common.seed);
        let name = |given: &str| {
            format!("{}-{run:x}", if given.is_empty() { &common.prefix } else { given })
        };
        let people = name(&self.task.user_prefix);
        let layout = self.task.layout(&people, &name(&self.task.channel_prefix), size)?;
        let api = api(common);
        for group in self.task.made(&layout, &people) {
            if self.is_stopped() {
                return Ok(());
            }
            make_group(&api, group.id, &group.uids)?;
        }
        let rate = self.task.rate();
        let load = Load {
            size: Sizes::one(size),
            rate: Some(if rate > 0.0 { rate } else { 1.0 }),
            knee: None,
            arrivals: Arrivals::Poisson,
            warmup: Duration::ZERO,
            duration: LONGEST,
            messages: (rate <= 0.0).then_some(0),
            drain: DRAIN,
            until: None,
            promises: Promises::default(),
        };
        let heed = |counts: &Counts, now: u64| {
            self.look(counts, now);
            !self.is_stopped()
        };
        let goes_on = || !self.is_stopped();
        let cues = Cues { goes_on: &goes_on, heed: Some(&heed), ..Cues::NONE };
        match chat(common, &load, vec![layout], vec![Vec::new()], Until::Ack, &cues) {
            Ok(measured) => self.look(&measured.counts, u64::MAX),
            // Stopped while connecting.
            Err(_) if self.is_stopped() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Updates the statistics if the interval has elapsed.
    fn look(&self, counts: &Counts, now: u64) {
        let mut state = self.state();
        if now >= state.at.saturating_add(EVERY) {
            let passed = Duration::from_nanos(now - state.at);
            state.stats = self.figures(counts, &state.stats, passed);
            state.at = now;
        }
    }

    fn figures(&self, counts: &Counts, before: &Stats, passed: Duration) -> Stats {
        let people = u64::try_from(self.task.online).unwrap_or(u64::MAX);
        let rate = |now: u64, before: u64| {
            let new = now.saturating_sub(before) as f64 / passed.as_secs_f64().max(1e-9);
            Duration::try_from_secs_f64(new.round()).map_or(0, |rate| rate.as_secs())
        };
        let (send, recv) = (Times::of(&counts.ack_latency), Times::of(&counts.recv_latency));
        let online = people.saturating_sub(counts.lost);
        let (send_rate, recv_rate) =
            (rate(counts.sent, before.send), rate(counts.delivered, before.recv));
        Stats {
            online,
            offline: people - online,
            send: counts.sent,
            send_rate,
            send_success: counts.acked,
            send_err: counts.refused.values().sum::<u64>() + counts.unknown,
            send_bytes: counts.sent * self.size,
            send_bytes_rate: send_rate * self.size,
            send_min_latency: send.shortest,
            send_max_latency: send.longest,
            send_avg_latency: send.mean,
            send_p99_latency: send.p99,
            recv: counts.delivered,
            expect_recv: counts.owed,
            recv_rate,
            recv_bytes: counts.delivered * self.size,
            recv_bytes_rate: recv_rate * self.size,
            recv_min_latency: recv.shortest,
            recv_max_latency: recv.longest,
            recv_avg_latency: recv.mean,
            recv_p99_latency: recv.p99,
            ..Stats::default()
        }
    }

    fn end(&self, result: anyhow::Result<()>) {
        let mut state = self.state();
        state.ended = Some(Instant::now());
        state.failure = result.err().map(|error| format!("{error:#}"));
        let people = u64::try_from(self.task.online).unwrap_or(u64::MAX);
        let nothing = Stats { online: 0, offline: people, ..state.stats.clone() };
        state.stats =
            Stats { send_rate: 0, send_bytes_rate: 0, recv_rate: 0, recv_bytes_rate: 0, ..nothing };
        match &state.failure {
            None => crate::tell("test finished"),
            Some(failure) => crate::tell(&format!("test failed: {failure}")),
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state().ended.is_some()
    }

    /// The error that ended the test, if any.
    pub(super) fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    pub(super) fn stats(&self) -> Stats {
        let state = self.state();
        let until = state.ended.unwrap_or_else(Instant::now);
        let seconds = until.duration_since(self.begun).as_secs();
        Stats {
            task_duration: seconds,
            task_duration_desc: in_words(seconds),
            ..state.stats.clone()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Latencies in ms.
struct Times {
    shortest: u64,
    mean: u64,
    longest: u64,
    p99: f64,
}

impl Times {
    fn of(latency: &Latency) -> Times {
        let ((shortest, mean), summary) = (latency.shortest_and_mean(), latency.summary());
        let ms = |ns: u64| (ns + 500_000) / 1_000_000;
        let mean = Duration::try_from_secs_f64(mean / 1e9).unwrap_or_default();
        Times {
            shortest: ms(shortest),
            mean: ms(crate::engine::nanos(mean)),
            longest: ms(summary.max),
            // Round to two decimals for display.
            p99: (summary.p99 as f64 / 1e4).round() / 100.0,
        }
    }
}

/// Formats a duration such as `1h2m3s`.
fn in_words(seconds: u64) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, s) => format!("{m}m{s}s"),
        (h, m, s) => format!("{h}h{m}m{s}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_for_people() {
        let told = [0, 59, 61, 3_600, 90_061].map(in_words);
        assert_eq!(told, ["0s", "59s", "1m1s", "1h0m0s", "25h1m1s"]);
    }
}

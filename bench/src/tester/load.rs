//! Runs one stress test and publishes its live statistics.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use serde::Serialize;

use super::task::Task;
use crate::{
    args::{Arrivals, CommonArgs, TesterArgs},
    engine::{
        connections::Connections as _,
        driver::{Observers, drive},
        nanos,
        schedule::{Schedule, Window},
        traffic::{Pace, Traffic},
    },
    stats::{counts::Counts, latency::Latency},
    workload::{
        messages::dial,
        setup::{api, create_group, new_run_id, prepare, profile, register},
    },
};

/// A test stops automatically after this time.
const DURATION_MAX: Duration = Duration::from_hours(24);
/// Timeout for outstanding messages after a stop.
const DRAIN: Duration = Duration::from_secs(2);
/// In ns.
const STATS_INTERVAL: u64 = 1_000_000_000;

/// A running or finished test.
pub(super) struct TestRun {
    pub(super) task: Task,
    /// Payload bytes of each message.
    size: u64,
    started_at: Instant,
    is_stopped: Arc<AtomicBool>,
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

impl TestRun {
    /// Starts the test on a new thread.
    pub(super) fn start(args: &TesterArgs, task: Task) -> anyhow::Result<Arc<TestRun>> {
        task.validate()?;
        let offline = u64::try_from(task.online)?;
        let stats = Stats { offline, ..Stats::default() };
        let running = Arc::new(TestRun {
            task,
            size: u64::try_from(args.size)?,
            started_at: Instant::now(),
            is_stopped: Arc::default(),
            state: Mutex::new(State { stats, ..State::default() }),
        });
        let mut common = args.common.clone();
        (common.stop, common.threads) = (running.is_stopped.clone(), 1);
        let (load, size) = (running.clone(), args.size);
        let run = move || {
            let result = load.run(&common, size);
            load.finish(result);
        };
        std::thread::Builder::new()
            .name("load".into())
            .spawn(run)
            .context("spawn the load thread")?;
        Ok(running)
    }

    fn run(&self, common: &CommonArgs, size: usize) -> anyhow::Result<()> {
        let run = new_run_id(common.seed);
        let name = |given: &str| {
            format!("{}-{run:x}", if given.is_empty() { &common.prefix } else { given })
        };
        let users = name(&self.task.user_prefix);
        let layout = self.task.layout(&users, &name(&self.task.channel_prefix), size)?;
        let api = api(common);
        for group in self.task.groups_to_create(&layout, &users) {
            if self.is_stopped() {
                return Ok(());
            }
            create_group(&api, group.id, &group.uids)?;
        }
        prepare(common)?;
        register(common, &layout.uids)?;
        let profile = profile(common, &layout.sizes, true)?;
        let mut engine = match dial(common, &profile, Instant::now(), &layout.uids, None) {
            Err(_) if self.is_stopped() => return Ok(()),
            dialled => dialled?.0,
        };
        let window = Window::new(engine.now(), Duration::ZERO, DURATION_MAX);
        let schedule = Schedule::new(
            window.start,
            window.end,
            self.task.rate(),
            Arrivals::Poisson,
            common.seed,
        );
        let mut traffic = Traffic::new(layout, Pace::Open(schedule), run, window, u64::MAX)?;
        let monitor = |counts: &Counts, now: u64| {
            self.update_stats(counts, now);
            !self.is_stopped()
        };
        let observers = Observers { usage: None, progress: None, monitor: Some(&monitor) };
        drive(&mut engine, &mut traffic, window, nanos(DRAIN), &observers)?;
        self.update_stats(&traffic.finish(), u64::MAX);
        Ok(())
    }

    /// Updates the statistics if the interval has elapsed.
    fn update_stats(&self, counts: &Counts, now: u64) {
        let mut state = self.state();
        if now >= state.at.saturating_add(STATS_INTERVAL) {
            let passed = Duration::from_nanos(now - state.at);
            state.stats = self.compute_stats(counts, &state.stats, passed);
            state.at = now;
        }
    }

    fn compute_stats(&self, counts: &Counts, before: &Stats, passed: Duration) -> Stats {
        let users = u64::try_from(self.task.online).unwrap_or(u64::MAX);
        let rate = |now: u64, before: u64| {
            let new = now.saturating_sub(before) as f64 / passed.as_secs_f64().max(1e-9);
            Duration::try_from_secs_f64(new.round()).map_or(0, |rate| rate.as_secs())
        };
        let (send, recv) = (Times::of(&counts.ack_latency), Times::of(&counts.recv_latency));
        let online = users.saturating_sub(counts.lost);
        let (send_rate, recv_rate) =
            (rate(counts.sent, before.send), rate(counts.delivered, before.recv));
        Stats {
            online,
            offline: users - online,
            send: counts.sent,
            send_rate,
            send_success: counts.acked,
            send_err: counts.refused.values().sum::<u64>() + counts.unknown,
            send_bytes: counts.sent * self.size,
            send_bytes_rate: send_rate * self.size,
            send_min_latency: send.min,
            send_max_latency: send.max,
            send_avg_latency: send.mean,
            send_p99_latency: send.p99,
            recv: counts.delivered,
            expect_recv: counts.owed,
            recv_rate,
            recv_bytes: counts.delivered * self.size,
            recv_bytes_rate: recv_rate * self.size,
            recv_min_latency: recv.min,
            recv_max_latency: recv.max,
            recv_avg_latency: recv.mean,
            recv_p99_latency: recv.p99,
            ..Stats::default()
        }
    }

    fn finish(&self, result: anyhow::Result<()>) {
        let mut state = self.state();
        state.ended = Some(Instant::now());
        state.failure = result.err().map(|error| format!("{error:#}"));
        let users = u64::try_from(self.task.online).unwrap_or(u64::MAX);
        let nothing = Stats { online: 0, offline: users, ..state.stats.clone() };
        state.stats =
            Stats { send_rate: 0, send_bytes_rate: 0, recv_rate: 0, recv_bytes_rate: 0, ..nothing };
        match &state.failure {
            None => crate::print_status("test finished"),
            Some(failure) => crate::print_status(&format!("test failed: {failure}")),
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
        let seconds = until.duration_since(self.started_at).as_secs();
        Stats {
            task_duration: seconds,
            task_duration_desc: format_duration(seconds),
            ..state.stats.clone()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Latencies in ms.
struct Times {
    min: u64,
    mean: u64,
    max: u64,
    p99: f64,
}

impl Times {
    fn of(latency: &Latency) -> Times {
        let ((shortest, mean), summary) = (latency.min_and_mean(), latency.summary());
        let ms = |ns: u64| (ns + 500_000) / 1_000_000;
        let mean = Duration::try_from_secs_f64(mean / 1e9).unwrap_or_default();
        Times {
            min: ms(shortest),
            mean: ms(nanos(mean)),
            max: ms(summary.max),
            // Round to two decimals for display.
            p99: (summary.p99 as f64 / 1e4).round() / 100.0,
        }
    }
}

/// Formats a duration such as `1h2m3s`.
fn format_duration(seconds: u64) -> String {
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
    fn formats_durations() {
        let actual = [0, 59, 61, 3_600, 90_061].map(format_duration);
        assert_eq!(actual, ["0s", "59s", "1m1s", "1h0m0s", "25h1m1s"]);
    }
}

//! Two properties under load. `recovery`: once load stops, the cluster returns to normal without
//! intervention. `isolation`: load causes no link reset, election or failure of an unrelated send.

use std::time::Duration;

use jindou_core::{memory_budget::Queue, request::ShardMetrics};
use jindou_workload::{BURST_GROUP, BURST_WRITERS, RETRY_DELAY, WorkloadFeature, nanos};

use super::World;
use crate::{
    history::{Attempt, Outcome, Violation},
    runtime::sleep,
};

/// The time allowed for recovery from load alone.
const AFTER_LOAD: Duration = Duration::from_secs(5);
/// The same after faults, which leave replicas to catch up and leaders to rebalance.
const AFTER_FAULTS: Duration = Duration::from_secs(15);
/// How long the cluster must stay normal to count as recovered.
const STABLE: Duration = Duration::from_millis(1_500);
/// A normal cluster acknowledges a send, and delivers a message, within this time.
const PROMPT: Duration = Duration::from_secs(1);
/// The queues that hold nothing in an idle cluster.
const TRANSIENT: [Queue; 4] = [Queue::Sends, Queue::Requests, Queue::Admission, Queue::Delivery];
/// The request for the metrics is itself pending when they are read.
const METRICS_REQUEST_SIZE: usize = 256;

/// Counters at one moment, to compare a later moment with.
struct Baseline {
    resets: u64,
    terms: Vec<u64>,
    attempts: usize,
}

impl World {
    /// Sends a burst into a healthy cluster and checks both properties.
    pub async fn check_burst(&self, count: usize) -> Result<(), Violation> {
        self.check_recovery().await?;
        let (baseline, start) = (self.baseline(), self.now());
        self.burst(count).await;
        self.await_normal(AFTER_LOAD).await?;
        if let Some(text) = self.disruption(&baseline) {
            return Err(Violation { rule: "isolation", text: format!("after a burst: {text}") });
        }
        let receiver = &self.cluster.receiver;
        match BURST_WRITERS.iter().find(|uid| receiver.has_offline_event(uid, start)) {
            Some(uid) => {
                let text = format!("msg.offline names {uid}, whose master device is connected");
                Err(Violation { rule: "webhook", text })
            }
            None => Ok(()),
        }
    }

    /// Waits until the cluster is normal after faults. The ordinary writers keep sending and serve as probes.
    pub async fn check_recovery(&self) -> Result<(), Violation> {
        self.await_normal(AFTER_FAULTS).await
    }

    /// Waits until all queues are empty, after all writers have stopped.
    pub(super) async fn check_drained(&self) -> Result<(), Violation> {
        let deadline = self.now() + nanos(AFTER_FAULTS);
        while let Some(text) = self.find_in_shards(leftover).await {
            if self.now() > deadline {
                return Err(not_recovered(AFTER_FAULTS, &text));
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// `limit` counts from now or from the last progress of a burst, whichever is later.
    async fn await_normal(&self, limit: Duration) -> Result<(), Violation> {
        let start = self.now();
        let mut normal_since = start;
        while self.now() < normal_since + nanos(STABLE) {
            let baseline = self.baseline();
            sleep(STABLE / 6).await;
            let Some(text) = self.symptom(&baseline).await else { continue };
            self.cluster.trace.record(|| format!("not normal: {text}"));
            normal_since = self.now();
            if normal_since > start.max(self.workload.bursts.finished_at()) + nanos(limit) {
                return Err(not_recovered(limit, &text));
            }
        }
        Ok(())
    }

    fn baseline(&self) -> Baseline {
        Baseline {
            resets: self.cluster.link_resets(),
            terms: self.cluster.terms(),
            attempts: self.history.lock().attempts.len(),
        }
    }

    /// Describes any abnormal condition.
    async fn symptom(&self, baseline: &Baseline) -> Option<String> {
        let backlog = self.find_in_shards(backlog).await;
        let count = self.workload.bursts.unfinished();
        let unfinished = || (count > 0).then(|| format!("{count} burst messages unacknowledged"));
        self.disruption(baseline).or(backlog).or_else(unfinished)
    }

    /// Describes any impact on users outside the burst group since the baseline.
    fn disruption(&self, baseline: &Baseline) -> Option<String> {
        let Baseline { resets, terms, .. } = self.baseline();
        if resets > baseline.resets {
            return Some(format!("link resets rose from {} to {resets}", baseline.resets));
        }
        if terms != baseline.terms {
            return Some(format!("terms changed from {:x?} to {terms:x?}", baseline.terms));
        }
        if self.cluster.features.contains(&WorkloadFeature::Hook) {
            // The simulated hook makes sends time out regardless of load.
            return None;
        }
        let history = self.history.lock();
        let mut attempts = history.attempts[baseline.attempts..].iter();
        let Attempt { client_msg_no, channel, sent, outcome, .. } =
            attempts.find(|attempt| attempt.channel != BURST_GROUP && !is_prompt(attempt))?;
        Some(format!("{client_msg_no}, sent to {channel} at {sent}, ended with {outcome:?}"))
    }

    /// The first thing that `inspect` reports about the metrics of a shard.
    async fn find_in_shards(&self, inspect: fn(&ShardMetrics) -> Option<String>) -> Option<String> {
        self.cluster.metrics().await.into_iter().find_map(|(at, vars)| {
            inspect(&vars).map(|text| format!("shard {}.{} has {text}", at.node.0, at.shard.0))
        })
    }
}

fn not_recovered(limit: Duration, symptom: &str) -> Violation {
    Violation { rule: "recovery", text: format!("{limit:?} after the load stopped: {symptom}") }
}

fn is_prompt(attempt: &Attempt) -> bool {
    matches!(attempt.outcome, Outcome::Acked { at, .. } if at <= attempt.sent + nanos(PROMPT))
}

fn backlog(vars: &ShardMetrics) -> Option<String> {
    let age = Duration::from_millis(vars.flow.backlog_age_ms);
    (age > PROMPT).then(|| format!("a delivery backlog of {age:?}"))
}

fn leftover(vars: &ShardMetrics) -> Option<String> {
    let mut usage = vars.flow.usage;
    usage.set(Queue::Requests, usage.get(Queue::Requests).saturating_sub(METRICS_REQUEST_SIZE));
    let queues = TRANSIENT.map(|queue| (queue.name(), usage.get(queue) as u64));
    let gauges = [
        ("sends_waiting", vars.sends_waiting),
        ("backlog_age_ms", vars.flow.backlog_age_ms),
        ("notices", vars.webhooks_queued),
    ];
    let (name, value) = queues.into_iter().chain(gauges).find(|(_, value)| *value > 0)?;
    Some(format!("{name} = {value}"))
}

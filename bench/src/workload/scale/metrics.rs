//! Samples the nodes' `/metrics` during a run. Nodes may stall, die and restart.

use std::{
    collections::BTreeMap,
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::{
    args::CommonArgs,
    http::Api,
    report::{Report, thousands_f},
};

const INTERVAL: Duration = Duration::from_secs(1);

const ELECTIONS: &str = "jindou_elections_total";
const RESETS: &str = "jindou_peer_resets_total";
const LINK_BYTES: &str = "jindou_link_bytes_out_total";
const TURNS: &str = "jindou_shard_turn_seconds_count";
/// Only the bucket up to 20 ms is read.
const FAST_TURNS: &str = "jindou_shard_turn_seconds_bucket";
const CPU: &str = "process_cpu_seconds_total";
const RESIDENT: &str = "process_resident_memory_bytes";
const COUNTERS: [&str; 6] = [ELECTIONS, RESETS, LINK_BYTES, TURNS, FAST_TURNS, CPU];

/// Values by metric name, summed over labels.
#[derive(Default)]
struct Sample(BTreeMap<&'static str, f64>);

impl Sample {
    fn scrape(api: &Api) -> anyhow::Result<Sample> {
        let (status, page) = api.request("GET", "", "").context("scrape --metrics")?;
        ensure!(status == 200, "--metrics returned status {status}");
        Ok(Sample::parse(&page))
    }

    fn parse(page: &str) -> Sample {
        let mut sums = BTreeMap::new();
        for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            if let Some(name) = COUNTERS.into_iter().chain([RESIDENT]).find(|known| *known == name)
                && (name != FAST_TURNS || labels.contains("le=\"0.02\""))
                && let Ok(value) = value.parse::<f64>()
            {
                *sums.entry(name).or_default() += value;
            }
        }
        Sample(sums)
    }

    fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or(0.0)
    }

    /// Adds the increase of each counter between two samples.
    fn add_increase(&mut self, old: &Sample, new: &Sample) {
        let has_restarted = new.get(CPU) < old.get(CPU);
        for name in COUNTERS.into_iter().filter(|name| new.0.contains_key(name)) {
            let base = if has_restarted { 0.0 } else { old.get(name) };
            *self.0.entry(name).or_default() += (new.get(name) - base).max(0.0);
        }
    }
}

pub(super) struct Node {
    api: Api,
    last: Sample,
    /// Counter increases since the load started.
    increase: Sample,
    /// The time that they cover.
    elapsed: Duration,
    /// Bytes per second sent to other nodes before the load.
    baseline_rate: f64,
    resident_before: f64,
    resident_peak: f64,
    failed_scrapes: u64,
}

/// Measures the nodes without load for `duration`.
pub(super) fn baseline(common: &CommonArgs, duration: Duration) -> anyhow::Result<Vec<Node>> {
    let mut first = Vec::new();
    for url in common.all_metrics() {
        let api = Api::new(url, common.manager_token.as_deref());
        first.push((Sample::scrape(&api)?, Instant::now(), api));
    }
    std::thread::sleep(duration);
    let nodes = first.into_iter().map(|(first, since, api)| {
        let last = Sample::scrape(&api)?;
        let sent = last.get(LINK_BYTES) - first.get(LINK_BYTES);
        Ok(Node {
            api,
            increase: Sample::default(),
            elapsed: Duration::ZERO,
            baseline_rate: sent / since.elapsed().as_secs_f64(),
            resident_before: last.get(RESIDENT),
            resident_peak: last.get(RESIDENT),
            failed_scrapes: 0,
            last,
        })
    });
    nodes.collect()
}

impl Node {
    /// Samples until `stop` is disconnected, and once more then.
    pub(super) fn monitor(mut self, stop: &Receiver<()>) -> Node {
        let start = Instant::now();
        loop {
            let is_last = stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
            match Sample::scrape(&self.api) {
                Ok(sample) => {
                    self.increase.add_increase(&self.last, &sample);
                    self.resident_peak = self.resident_peak.max(sample.get(RESIDENT));
                    (self.last, self.elapsed) = (sample, start.elapsed());
                }
                Err(_) => self.failed_scrapes += 1,
            }
            if is_last {
                return self;
            }
        }
    }
}

pub(super) fn report(report: &mut Report, nodes: &[Node], accepted: u64) {
    if nodes.is_empty() {
        return;
    }
    let sum = |name| nodes.iter().map(|node| node.increase.get(name)).sum::<f64>();
    let max = |value: fn(&Node) -> f64| nodes.iter().map(value).fold(0.0, f64::max);
    let (elections, resets, cpu) = (sum(ELECTIONS), sum(RESETS), sum(CPU));
    let baseline: f64 =
        nodes.iter().map(|node| node.baseline_rate * node.elapsed.as_secs_f64()).sum();
    let per_message = (sum(LINK_BYTES) - baseline).max(0.0) / accepted.max(1) as f64;
    let peak = max(|node| node.resident_peak);
    let growth = max(|node| node.resident_peak - node.resident_before);
    let has_turns = nodes.iter().any(|node| node.increase.0.contains_key(FAST_TURNS));
    let slow_turns = has_turns.then(|| sum(TURNS) - sum(FAST_TURNS));
    let failed: u64 = nodes.iter().map(|node| node.failed_scrapes).sum();
    report.lines.push(format!(
        "nodes      elections {elections}, link resets {resets}, turns above 20 ms {}, failed scrapes {failed}",
        slow_turns.map_or("not exported".to_owned(), thousands_f),
    ));
    report.lines.push(format!(
        "           {} B between nodes per message; peak memory {:.0} MB, growth {:.0} MB; CPU {cpu:.1} s",
        thousands_f(per_message),
        peak / 1e6,
        growth / 1e6,
    ));
    let json = json!({
        "elections": elections,
        "link_resets": resets,
        "link_bytes": sum(LINK_BYTES),
        "link_bytes_per_message": per_message,
        "peak_resident": peak,
        "added_resident": growth,
        "slow_turns": slow_turns,
        "cpu_s": cpu,
        "failed_scrapes": failed,
    });
    report.add("nodes", json);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up_across_labels_and_restarts() {
        let sample = |n: u32| {
            Sample::parse(&format!(
                "# TYPE {RESETS} counter\n{RESETS}{{node=\"2\"}} {n}\n{RESETS}{{node=\"3\"}} {n}\n{CPU} {n}.5\n\
                 {FAST_TURNS}{{shard=\"0\",le=\"0.02\"}} {n}\n{FAST_TURNS}{{shard=\"0\",le=\"+Inf\"}} {n}\n"
            ))
        };
        let mut total = Sample::default();
        total.add_increase(&sample(5), &sample(8));
        total.add_increase(&sample(8), &sample(1));
        assert_eq!((total.get(RESETS), total.get(FAST_TURNS)), (8.0, 4.0));
        assert!(!total.0.contains_key(TURNS));
    }
}

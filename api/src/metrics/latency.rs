//! Latency histograms. Only turn durations have a series per shard, which keeps scrapes small.

use std::{ops::RangeInclusive, time::Duration};

use jindou_core::{request::ShardMetrics, util::histogram::LatencyHistogram};
use prometheus::proto::{self, Bucket, LabelPair, Metric, MetricFamily, MetricType};

use crate::{
    client::limits::ClientStats,
    node::stats::{Histogram, IoStats, ProcessStats},
    settings::ApiSettings,
};

/// Bucket bounds are powers of two in microseconds, from 64 µs to 16.8 s.
const EXPONENTS: RangeInclusive<u32> = 6..=24;
/// Deliveries, searches and client API requests are measured in whole milliseconds.
const DELIVERY_EXPONENTS: RangeInclusive<u32> = 10..=24;

pub(super) fn families(
    shards: &[ShardMetrics],
    io: &[IoStats],
    process: &ProcessStats,
    settings: &ApiSettings,
) -> Vec<MetricFamily> {
    let mut families = vec![
        family(
            "jindou_send_ack_seconds",
            "Time from the arrival of a client or API send to its result or timeout. Includes the wait for a read; excludes hooks.",
            vec![merged(shards.iter().map(|shard| &shard.acks), EXPONENTS)],
        ),
        family(
            "jindou_read_wait_seconds",
            "Time that client input waited for a busy shard or a full send window. Excludes reads that did not wait.",
            vec![merged(shards.iter().map(|shard| &shard.read_waits), EXPONENTS)],
        ),
        family(
            "jindou_delivery_seconds",
            "Time from a message's arrival at any node to queuing each of its RECVs on this node.",
            vec![merged(shards.iter().map(|shard| &shard.deliveries), DELIVERY_EXPONENTS)],
        ),
        family(
            "jindou_commit_seconds",
            "Time from proposing a Raft entry to starting to apply it on the leader.",
            vec![merged(shards.iter().map(|shard| &shard.commits), EXPONENTS)],
        ),
        family(
            "jindou_http_request_seconds",
            "Time from the headers of a request to its response being ready, on any HTTP port.",
            vec![merged(io.iter().map(|shard| &shard.http_durations), EXPONENTS)],
        ),
        family(
            "jindou_log_fsync_seconds",
            "Duration of Raft log writes, including the fsync.",
            vec![merged([&process.fsyncs], EXPONENTS)],
        ),
        family(
            "jindou_search_seconds",
            "Duration of the message searches that this node coordinated.",
            vec![merged([&settings.searches.durations.snapshot()], DELIVERY_EXPONENTS)],
        ),
        family(
            "jindou_client_api_request_seconds",
            "Time from the body of an authenticated client API request to its response being ready.",
            vec![merged([&ClientStats::of(settings).durations], DELIVERY_EXPONENTS)],
        ),
    ];
    // Empty until the shards run, and the encoder rejects a family without series.
    if !io.is_empty() {
        families.push(family(
            "jindou_shard_turn_seconds",
            "Duration of event loop iterations, in buckets from 0.1 ms to 1 s.",
            io.iter().enumerate().map(turns).collect(),
        ));
    }
    families
}

fn family(name: &str, help: &str, series: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(MetricType::HISTOGRAM);
    family.set_metric(series);
    family
}

fn merged<'a>(
    parts: impl IntoIterator<Item = &'a LatencyHistogram>,
    exponents: RangeInclusive<u32>,
) -> Metric {
    let all = parts.into_iter().fold(LatencyHistogram::default(), LatencyHistogram::merge);
    let bounds_us = exponents.map(|exponent| 1_u64 << exponent);
    let buckets = bounds_us.map(|bound_us| (bound_us, all.count_below(bound_us))).collect();
    series(&Histogram { buckets, count: all.total(), sum_us: all.sum_us() })
}

fn turns((shard, io): (usize, &IoStats)) -> Metric {
    let mut label = LabelPair::default();
    label.set_name("shard".to_owned());
    label.set_value(shard.to_string());
    let mut metric = series(&io.turn_durations);
    metric.set_label(vec![label]);
    metric
}

fn series(durations: &Histogram) -> Metric {
    // A single division is correctly rounded, so `le` labels have no spurious digits.
    let seconds = |us| Duration::from_micros(us).div_duration_f64(Duration::from_secs(1));
    let bucket = |&(bound_us, count): &(u64, u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(seconds(bound_us));
        bucket.set_cumulative_count(count);
        bucket
    };
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(durations.buckets.iter().map(bucket).collect());
    histogram.set_sample_count(durations.count);
    histogram.set_sample_sum(seconds(durations.sum_us));
    let mut metric = Metric::default();
    metric.set_histogram(histogram);
    metric
}

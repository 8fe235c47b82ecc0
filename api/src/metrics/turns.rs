//! The histogram of shard turn durations.

use std::time::Duration;

use prometheus::proto::{Bucket, Histogram, LabelPair, Metric, MetricFamily, MetricType};

use crate::node::stats::IoStats;

/// `None` until the shards run: the encoder rejects a family without series.
pub(super) fn family(shards: &[IoStats]) -> Option<MetricFamily> {
    let mut family = MetricFamily::default();
    family.set_name("jindou_shard_turn_seconds".to_owned());
    family.set_help("Duration of event loop iterations, in buckets from 0.1 ms to 1 s.".to_owned());
    family.set_field_type(MetricType::HISTOGRAM);
    family.set_metric(shards.iter().enumerate().map(series).collect());
    (!shards.is_empty()).then_some(family)
}

fn series((shard, io): (usize, &IoStats)) -> Metric {
    let seconds = |us| Duration::from_micros(us).as_secs_f64();
    let bucket = |&(bound_us, count): &(u64, u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(seconds(bound_us));
        bucket.set_cumulative_count(count);
        bucket
    };
    let mut histogram = Histogram::default();
    histogram.set_bucket(io.turn_durations.buckets.iter().map(bucket).collect());
    histogram.set_sample_count(io.turn_durations.count);
    histogram.set_sample_sum(seconds(io.turn_durations.sum_us));
    let mut label = LabelPair::default();
    label.set_name("shard".to_owned());
    label.set_value(shard.to_string());
    let mut metric = Metric::default();
    metric.set_label(vec![label]);
    metric.set_histogram(histogram);
    metric
}

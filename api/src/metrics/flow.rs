//! Flow control metrics: backlog, throttling and the use of the memory budget.

use std::{sync::atomic::Ordering, time::Duration};

use jindou_core::{memory_budget::Queue, request::ShardMetrics};
use prometheus::Opts;

use super::scrape::{
    Kind::{self, Counter, Gauge},
    Scrape, ShardGetter,
};
use crate::{node::stats::IoStats, settings::ApiSettings};

const BY_SHARD: &[(&str, Kind, ShardGetter, &str)] = &[
    (
        "jindou_flow_channels_throttled",
        Gauge,
        |v| v.flow.channels_throttled,
        "Channels led here that delayed or rejected a send in the last 5 s.",
    ),
    (
        "jindou_flow_sends_delayed_total",
        Counter,
        |v| v.flow.sends_delayed,
        "Sends that waited for their channel's window.",
    ),
    (
        "jindou_flow_read_pauses_total",
        Counter,
        |v| v.flow.read_pauses,
        "Times that a connection had to wait for the send window.",
    ),
    (
        "jindou_flow_credit_waits_total",
        Counter,
        |v| v.flow.credit_waits,
        "Delivery batches that waited for link credit.",
    ),
    (
        "jindou_flow_multicasts_total",
        Counter,
        |v| v.flow.multicasts,
        "Messages of large groups that were multicast, once per receiving node.",
    ),
    (
        "jindou_flow_detours_total",
        Counter,
        |v| v.flow.detours,
        "Messages of large groups that took the slower path, once per node that was down or had sessions to close.",
    ),
];

pub(super) fn put(
    page: &Scrape,
    shards: &[ShardMetrics],
    io: &[IoStats],
    settings: &ApiSettings,
) -> prometheus::Result<()> {
    for (name, kind, value, help) in BY_SHARD {
        page.put_by_shard(name, *kind, help, shards.iter().map(value))?;
    }
    for (by, count) in [
        ("channel", shards.iter().map(|stats| stats.flow.rejected_by_channel).sum()),
        ("budget", shards.iter().map(|stats| stats.flow.rejected_by_budget).sum()),
        ("wait", shards.iter().map(|stats| stats.flow.rejected_by_wait).sum()),
        ("reads", shards.iter().map(|stats| stats.flow.reads_rejected).sum()),
        ("http", settings.admission_timeouts.load(Ordering::Relaxed)),
    ] {
        let opts = Opts::new(
            "jindou_flow_rejected_total",
            "Sends, stream events and reads rejected by flow control.",
        );
        page.put(opts.const_label("by", by), Counter, count)?;
    }
    for (shard, (stats, io)) in shards.iter().zip(io).enumerate() {
        let opts = |name, help| Opts::new(name, help).const_label("shard", shard.to_string());
        let age = opts("jindou_flow_backlog_age_seconds", "Age of the oldest pending fan-out.");
        page.put_float(age, Gauge, Duration::from_millis(stats.flow.backlog_age_ms).as_secs_f64())?;
        let mut usage = stats.flow.usage;
        usage.set(Queue::ClientOutput, io.output_size.try_into().unwrap_or(usize::MAX));
        usage.set(Queue::LinkOutput, io.link_output_size.try_into().unwrap_or(usize::MAX));
        for (opts, sizes) in [
            (opts("jindou_queue_bytes", "Bytes in a queue."), usage),
            (
                opts("jindou_queue_limit_bytes", "A queue's share of the memory budget."),
                settings.queue_limits,
            ),
        ] {
            for queue in Queue::ALL {
                page.put(
                    opts.clone().const_label("queue", queue.name()),
                    Gauge,
                    sizes.get(queue) as u64,
                )?;
            }
        }
    }
    Ok(())
}

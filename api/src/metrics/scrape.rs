//! Collects the series of one scrape and encodes them.

use jindou_core::request::ShardMetrics;
use prometheus::{
    Encoder as _, Opts, Registry, TextEncoder,
    core::{AtomicU64, GenericCounter, GenericGauge},
};

use self::Kind::{Counter, Gauge};
use crate::node::stats::IoStats;

/// The Prometheus metric type.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
}

pub(super) type ShardGetter = fn(&ShardMetrics) -> u64;

pub(super) type IoGetter = fn(&IoStats) -> u64;

/// The series of one scrape.
#[derive(Default)]
pub(super) struct Scrape {
    registry: Registry,
}

impl Scrape {
    /// A series for each shard, in their order.
    pub(super) fn put_by_shard(
        &self,
        name: &str,
        kind: Kind,
        help: &str,
        values: impl Iterator<Item = u64>,
    ) -> prometheus::Result<()> {
        for (shard, value) in values.enumerate() {
            self.put(Opts::new(name, help).const_label("shard", shard.to_string()), kind, value)?;
        }
        Ok(())
    }

    pub(super) fn put(&self, opts: Opts, kind: Kind, value: u64) -> prometheus::Result<()> {
        match kind {
            Counter => {
                let metric = GenericCounter::<AtomicU64>::with_opts(opts)?;
                metric.inc_by(value);
                self.registry.register(Box::new(metric))
            }
            Gauge => {
                let metric = GenericGauge::<AtomicU64>::with_opts(opts)?;
                metric.set(value);
                self.registry.register(Box::new(metric))
            }
        }
    }

    pub(super) fn put_float(&self, opts: Opts, kind: Kind, value: f64) -> prometheus::Result<()> {
        match kind {
            Counter => {
                let metric = prometheus::Counter::with_opts(opts)?;
                metric.inc_by(value.max(0.0));
                self.registry.register(Box::new(metric))
            }
            Gauge => {
                let metric = prometheus::Gauge::with_opts(opts)?;
                metric.set(value);
                self.registry.register(Box::new(metric))
            }
        }
    }

    pub(super) fn text(&self) -> prometheus::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}

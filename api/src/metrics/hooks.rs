//! Moderation hook metrics.

use jindou_core::request::{HookMetrics, ShardMetrics};
use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};

pub(super) fn put(page: &Scrape, shards: &[ShardMetrics]) -> prometheus::Result<()> {
    let sum =
        |of: fn(&HookMetrics) -> u64| -> u64 { shards.iter().map(|stats| of(&stats.hooks)).sum() };
    for (verdict, count) in [
        ("pass", sum(|hooks| hooks.passed)),
        ("change", sum(|hooks| hooks.rewritten)),
        ("refuse", sum(|hooks| hooks.rejected)),
        ("none_passed", sum(|hooks| hooks.unknown_passed)),
        ("none_refused", sum(|hooks| hooks.unknown_rejected)),
    ] {
        let opts = Opts::new("jindou_hook_verdicts_total", "Client messages by hook verdict.");
        page.put(opts.const_label("verdict", verdict), Counter, count)?;
    }
    let waiting = Opts::new("jindou_hook_waiting", "Messages awaiting a verdict.");
    page.put(waiting, Gauge, sum(|hooks| hooks.waiting))?;
    let full = Opts::new("jindou_hook_full_total", "Messages that found the hook queue full.");
    page.put(full, Counter, sum(|hooks| hooks.full))?;
    let waited = Opts::new("jindou_hook_wait_seconds_total", "Total time spent awaiting verdicts.");
    let seconds = std::time::Duration::from_micros(sum(|hooks| hooks.waited_us)).as_secs_f64();
    page.put_float(waited, Counter, seconds)
}

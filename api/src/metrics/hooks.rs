//! Moderation hook metrics.

use jindou_core::request::{HookVars, Vars};
use prometheus::Opts;

use super::{
    Kind::{Counter, Gauge},
    Page,
};

pub(super) fn put(page: &Page, shards: &[Vars]) -> prometheus::Result<()> {
    let sum = |of: fn(&HookVars) -> u64| -> u64 { shards.iter().map(|vars| of(&vars.hooks)).sum() };
    for (verdict, count) in [
        ("pass", sum(|hooks| hooks.passed)),
        ("change", sum(|hooks| hooks.changed)),
        ("refuse", sum(|hooks| hooks.refused)),
        ("none_passed", sum(|hooks| hooks.unknown_passed)),
        ("none_refused", sum(|hooks| hooks.unknown_refused)),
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

//! Metrics of plugins, webhooks, hooks and the datasource.

use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::node::stats::ProcessStats;

pub(super) fn put(page: &Scrape, process: &ProcessStats) -> prometheus::Result<()> {
    let (webhooks, plugins) = (&process.webhooks, &process.plugins);
    page.put(
        Opts::new(
            "jindou_plugin_waiting_bytes",
            "Bytes queued on disk for slow or offline plugins.",
        ),
        Gauge,
        plugins.waiting_size,
    )?;
    let help = "Installed or required plugins that are not connected or not responding.";
    page.put(Opts::new("jindou_plugin_unavailable", help), Gauge, plugins.unavailable)?;
    for (name, value, help) in [
        (
            "jindou_plugin_messages_total",
            plugins.delivered,
            "Messages delivered to plugins, including redeliveries.",
        ),
        (
            "jindou_plugin_missed_total",
            plugins.missed,
            "Messages skipped because of queue limits, age or plugin crashes.",
        ),
        ("jindou_plugin_calls_total", plugins.calls, "Requests from plugins."),
        (
            "jindou_plugin_calls_refused_total",
            plugins.calls_rejected,
            "Plugin requests rejected because too many were in flight.",
        ),
        ("jindou_webhook_events_total", webhooks.delivered, "Webhook events delivered."),
        (
            "jindou_webhook_failures_total",
            webhooks.failures,
            "Webhook requests that failed or were rejected.",
        ),
        (
            "jindou_webhook_given_up_total",
            webhooks.dropped,
            "Webhook events dropped by the sender: expired, rejected or over its memory limit.",
        ),
        (
            "jindou_datasource_failures_total",
            process.datasource_failures,
            "Failed datasource requests.",
        ),
        (
            "jindou_hook_failures_total",
            process.hook_failures,
            "hooks.beforeSend requests that returned no verdict.",
        ),
    ] {
        page.put(Opts::new(name, help), Counter, value)?;
    }
    Ok(())
}

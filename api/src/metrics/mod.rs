//! The Prometheus endpoint: GET /metrics on the manager port (docs/reference/metrics.md). Shards keep plain
//! counters, which are rendered only here.
//!
//! Where the value is available, v2's metric names and its exporter's two labels are preserved for
//! existing dashboards. `jindou_*` metrics have one series per shard; cluster metrics have one per
//! peer or per node.
//!
//! A metric is declared once, where it is exported. `reference` generates the documentation.

mod backup;
mod certificates;
mod client_api;
mod cluster;
mod disk_space;
mod flow;
mod hooks;
mod integrations;
mod latency;
mod node;
mod process;
mod rejections;
mod resilience;
mod retention;
mod rooms;
mod rotation;
pub(crate) mod samples;
mod scrape;
mod search;
mod shard;
mod v2;
pub(crate) mod varz;

use http::{HeaderValue, StatusCode};
use jindou_core::request::ShardMetrics;
use prometheus::{Encoder as _, TextEncoder};

use self::scrape::Scrape;
use crate::{
    cluster::{resilience::Resilience, stats::ClusterStats},
    node::{
        health::HealthError,
        stats::{IoStats, ProcessStats},
    },
    protocol::types::HttpResponse,
    settings::ApiSettings,
    state::ApiState,
};

/// v2's content type for metrics.
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// GET /metrics.
pub(crate) async fn metrics(api: &ApiState) -> HttpResponse {
    // This may wait for a peer, so it precedes the counters.
    let resilience = api.node.resilience().await;
    let shards = match varz::shard_stats(api).await {
        Ok(shards) => shards,
        // Fail the scrape rather than report partial data, so that the gap is visible.
        Err(refusal) => {
            let text = refusal.to_string();
            return HttpResponse::text(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
        }
    };
    let stats = match api.node.cluster_stats().await {
        Ok(stats) => stats,
        Err(text) => return HttpResponse::text(StatusCode::SERVICE_UNAVAILABLE, TEXT, text),
    };
    let (io, process) = (api.node.io(), api.node.process());
    let error = api.node.health().error;
    match render(&shards, &stats, resilience.as_ref(), &io, &process, error, &api.settings) {
        Ok(text) => HttpResponse::text(StatusCode::OK, TEXT, text),
        Err(error) => {
            HttpResponse::text(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string())
        }
    }
}

fn render(
    shards: &[ShardMetrics],
    stats: &ClusterStats,
    resilience: Option<&Resilience>,
    io: &[IoStats],
    process: &ProcessStats,
    error: Option<HealthError>,
    settings: &ApiSettings,
) -> prometheus::Result<Vec<u8>> {
    let (attempts, version) = (&settings.login.attempts, &settings.version.version);
    let page = Scrape::default();
    certificates::put(&page, &process.certificates)?;
    v2::put(&page, shards, io, process)?;
    shard::put(&page, shards, io)?;
    cluster::put(&page, stats)?;
    resilience.map_or(Ok(()), |cluster| resilience::put(&page, cluster, settings.node))?;
    node::put_health_and_storage(&page, process, error)?;
    rejections::put(&page, shards, attempts)?;
    rotation::put(&page, shards, &settings.login.previous)?;
    retention::put(&page, &settings.retention_stats, &settings.pauses)?;
    flow::put(&page, shards, io, settings)?;
    disk_space::put(&page, shards)?;
    hooks::put(&page, shards)?;
    client_api::put(&page, settings.client.as_ref())?;
    rooms::put(&page, shards)?;
    search::put(&page, &settings.searches)?;
    backup::put(&page, &settings.backups)?;
    node::put_manager_logins(&page, attempts)?;
    process::put(&page, process, version)?;
    integrations::put(&page, process)?;
    let mut text = page.text()?;
    TextEncoder::new().encode(&latency::families(shards, io, process, settings), &mut text)?;
    Ok(text)
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

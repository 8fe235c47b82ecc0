//! Time series for charts: GET /manager/samples and v2's /metrics/app, cluster and system
//! (docs/reference/manager-api.md#samples).
//!
//! ```text
//! every 5 s ─► series: counters become rates ─► ring ─► copies on the peers
//! request ─► window ─► local ring and peers (over a day: Prometheus) ─► JSON
//! ```

pub(crate) mod history;
mod peers;
mod prometheus_query;
pub(crate) mod query;
mod ring;
mod series;
mod v2;

use std::collections::BTreeMap;

use jindou_core::{model::id::NodeId, request::ShardMetrics};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    query::{Number, SampleQuery, Series},
    ring::{Ring, Window},
    series::{Counts, SERIES},
};
use crate::{
    auth::Caller,
    client::limits::ClientStats,
    cluster::{
        peer_query::{NodeError, PeerQuery},
        stats::ClusterStats,
    },
    metrics::varz,
    node::stats::ProcessStats,
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

pub use self::prometheus_query::PrometheusQuery;
pub(crate) use self::v2::{AppPoint, ClusterPoint, SystemPoint, app, cluster, system};

/// The default chart range in seconds.
const RANGE_S: i64 = 300;

/// The lag above which a node counts as behind. It exceeds the entries in flight under load.
pub(crate) const BEHIND_ENTRIES: u64 = 1_000;

/// The statistics that a sample is computed from.
pub(crate) struct Reading {
    pub(crate) shards: Vec<ShardMetrics>,
    pub(crate) process: ProcessStats,
    pub(crate) cluster: ClusterStats,
    pub(crate) client: ClientStats,
}

impl ApiState {
    /// Records a sample, unless a shard does not respond.
    pub(crate) async fn take_sample(&self) -> Option<Reading> {
        let shards = varz::shard_stats(self).await.ok()?;
        let stats = self.node.cluster_stats().await.ok()?;
        let (now, io, process) = (self.node.now(), self.node.io(), self.node.process());
        let (lag, client) = (stats.groups.lag_max, ClientStats::of(&self.settings));
        let counts =
            Counts { mono_ms: now.mono_ms, shards: shards.clone(), io, process, client, lag };
        let mut state = self.settings.samples.lock();
        for peer in &stats.peers {
            if peer.lag.is_some_and(|lag| lag > BEHIND_ENTRIES) {
                state.behind.entry(peer.node).or_insert(now.unix_ms);
            } else {
                state.behind.remove(&peer.node);
            }
        }
        if let Some(last) = &state.last {
            let sample = series::sample(last, &counts);
            state.ring.put(now.unix_ms.div_euclid(1000), &sample, series::fold);
        }
        state.last = Some(counts);
        Some(Reading { shards, process, cluster: stats, client })
    }

    /// This node's samples.
    pub(crate) fn local_samples(&self, selection: &SampleQuery) -> Vec<Series> {
        read_series(&self.settings.samples.lock().ring, selection)
    }
}

fn read_series(ring: &Ring, selection: &SampleQuery) -> Vec<Series> {
    let named = SERIES.iter().enumerate().filter(|(_, (name, _))| selection.has(name));
    let series = named.map(|(index, (name, _))| {
        let values = ring.read(selection.window, index);
        let values = values.into_iter().map(|value| value.map(Number)).collect();
        Series { name: (*name).to_owned(), node_id: String::new(), values }
    });
    series.collect()
}

/// The samples of all nodes, or of one, by node.
async fn collect_series(
    api: &ApiState,
    selection: SampleQuery,
    only: Option<NodeId>,
) -> Result<(Vec<Series>, Vec<NodeError>), ApiError> {
    if !selection.window.is_retained() {
        let Some(query) = PrometheusQuery::new(&selection, only) else {
            return Ok(Default::default());
        };
        let series = api.node.query_prometheus(query).await.map_err(|error| {
            ApiError::Other(format!("Prometheus query failed (trace.prometheusApiUrl): {error}"))
        })?;
        return Ok((series, Vec::new()));
    }
    let own = async { Ok(api.local_samples(&selection)) };
    let (responses, errors) =
        api.query_nodes(PeerQuery::Samples(selection.clone()), own, only).await;
    let mut responses: BTreeMap<_, _> = responses.into_iter().collect();
    api.fill_from_copies(&mut responses, &selection, only).await;
    let of_node = |(node, all): (NodeId, Vec<Series>)| {
        all.into_iter().map(move |series| Series { node_id: node.0.to_string(), ..series })
    };
    Ok((responses.into_iter().flat_map(of_node).collect(), errors))
}

/// The node that a query names; `None`: all.
fn node_filter(req: &ApiRequest) -> Option<NodeId> {
    Some(req.query.unsigned("node_id")).filter(|node| *node != 0).map(NodeId)
}

/// The requested time window. Ranges beyond local retention need Prometheus and an authenticated
/// caller.
fn window(api: &ApiState, req: &ApiRequest, name: &str) -> Window {
    let range_s = Some(req.query.seconds(name)).filter(|range_s| *range_s > 0);
    let (range_s, now_s) = (range_s.unwrap_or(RANGE_S), api.node.now().unix_ms.div_euclid(1000));
    let may_query = api.settings.prometheus_on && req.caller != Caller::Anonymous;
    if may_query && range_s > ring::LONG_S {
        return Window::long_term(range_s, now_s);
    }
    Window::last(range_s, now_s)
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChartSamples")]
pub(crate) struct SamplesJson {
    step_s: i64,
    from: i64,
    count: usize,
    series: Vec<Series>,
    errors: Vec<NodeError>,
}

/// GET /manager/samples.
pub(crate) async fn samples(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let window = window(api, req, "range");
    let names = req.query.text("names").split(',').filter(|name| !name.is_empty());
    let selection = SampleQuery { window, names: names.map(str::to_owned).collect() };
    let (series, errors) = collect_series(api, selection, node_filter(req)).await?;
    let Window { step_s, from, count } = window;
    Ok(json_response(&SamplesJson { step_s, from, count, series, errors }))
}

#[cfg(test)]
mod tests;

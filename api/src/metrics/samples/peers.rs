//! Copies of the peers' samples, which keep a node's history in the charts after it stops or
//! restarts.

use std::collections::BTreeMap;

use jindou_core::model::id::NodeId;

use super::{
    query::{SampleQuery, Series},
    read_series,
    ring::{self, Ring, Window},
    series::{self, SERIES},
};
use crate::{cluster::peer_query::PeerQuery, state::ApiState};

/// Each copy takes half a megabyte.
const PEERS_MAX: usize = 32;
/// The range of one query. The peer may not have its newest sample yet, and a query may fail.
const QUERY_RANGE_S: i64 = 3 * ring::STEP_S;

#[derive(Debug, Default)]
pub(super) struct PeerHistory {
    ring: Ring,
    updated_s: i64,
}

impl PeerHistory {
    /// Series are matched by name, because another release may have different ones.
    fn record(&mut self, window: Window, response: &[Series]) {
        let columns: Vec<Option<&Series>> = SERIES
            .iter()
            .map(|(name, _)| response.iter().find(|series| series.name == *name))
            .map(|series| series.filter(|series| series.values.len() == window.count))
            .collect();
        for (index, time_s) in window.times().enumerate() {
            let value = |column: Option<&Series>| Some((*column?.values.get(index)?)?.0);
            let sample: Vec<f32> =
                columns.iter().map(|column| value(*column).unwrap_or(f32::NAN)).collect();
            // A peer that has restarted no longer has the samples that were copied before.
            if sample.iter().any(|value| !value.is_nan()) {
                self.ring.put(time_s, &sample, series::fold);
                self.updated_s = time_s;
            }
        }
    }
}

impl ApiState {
    /// Fetches the latest samples of all peers.
    pub(crate) async fn copy_peer_samples(&self) {
        if !self.settings.manager_on {
            return;
        }
        let now_s = self.node.now().unix_ms.div_euclid(1000);
        let window = Window::last(QUERY_RANGE_S, now_s);
        let query = PeerQuery::Samples(SampleQuery { window, names: Vec::new() });
        let (responses, _) = self.query_nodes(query, async { Ok(Vec::new()) }, None).await;
        let peers = &mut self.settings.samples.lock().peers;
        for (node, response) in responses {
            if node != self.settings.node && (peers.len() < PEERS_MAX || peers.contains_key(&node))
            {
                peers.entry(node).or_default().record(window, &response);
            }
        }
        peers.retain(|_, peer| now_s - peer.updated_s < ring::LONG_S);
    }

    /// Adds the copied samples that the nodes' own responses lack.
    pub(super) async fn fill_from_copies(
        &self,
        responses: &mut BTreeMap<NodeId, Vec<Series>>,
        selection: &SampleQuery,
        only: Option<NodeId>,
    ) {
        let samples = &self.settings.samples;
        let nodes: Vec<NodeId> = samples.lock().peers.keys().copied().collect();
        for node in nodes.into_iter().filter(|node| only.is_none_or(|only| only == *node)) {
            self.node.yield_now().await;
            let copies = samples.lock().peers.get(&node).map(|it| read_series(&it.ring, selection));
            let response = responses.entry(node).or_default();
            for copy in copies.into_iter().flatten() {
                if let Some(series) = response.iter_mut().find(|series| series.name == copy.name) {
                    for (value, copied) in series.values.iter_mut().zip(copy.values) {
                        *value = value.or(copied);
                    }
                } else if copy.values.iter().any(Option::is_some) {
                    response.push(copy);
                }
            }
        }
    }
}

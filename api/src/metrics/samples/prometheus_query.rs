//! Queries Prometheus for ranges beyond local retention. One query covers all series: each is
//! summed by node (label `id`) and named by the `series` label.

use jindou_core::model::id::NodeId;
use serde::Deserialize;

use super::{
    query::{Number, SampleQuery, Series},
    ring::Window,
    series::{Measure, SERIES},
};

/// The metric for each series. Other series have no long-term history.
const METRICS: &[(&str, &str)] = &[
    ("connections", "app_conn_count_total"),
    ("users", "app_online_user_count_total"),
    ("devices", "app_online_device_count_total"),
    ("send_packets", "app_send_packet_count_total"),
    ("send_bytes", "app_send_packet_bytes_total"),
    ("sendack_packets", "app_sendack_packet_count_total"),
    ("sendack_bytes", "app_sendack_packet_bytes_total"),
    ("recv_packets", "app_recv_packet_count_total"),
    ("recv_bytes", "app_recv_packet_bytes_total"),
    ("recvack_packets", "app_recvack_packet_count_total"),
    ("recvack_bytes", "app_recvack_packet_bytes_total"),
    ("conn_packets", "app_conn_packet_count_total"),
    ("conn_bytes", "app_conn_packet_bytes_total"),
    ("connack_packets", "app_connack_packet_count_total"),
    ("connack_bytes", "app_connack_packet_bytes_total"),
    ("ping_packets", "app_ping_count_total"),
    ("ping_bytes", "app_ping_bytes_total"),
    ("pong_packets", "app_pong_count_total"),
    ("pong_bytes", "app_pong_bytes_total"),
    ("intranet_in", "system_intranet_incoming_bytes_total"),
    ("intranet_out", "system_intranet_outgoing_bytes_total"),
    ("extranet_in", "system_extranet_incoming_bytes_total"),
    ("extranet_out", "system_extranet_outgoing_bytes_total"),
    ("memory", "process_resident_memory_bytes"),
    ("threads", "go_threads"),
    ("cpu_percent", "system_cpu_percent_total"),
    ("open_files", "process_open_fds"),
    ("proposes", "cluster_channel_propose_count_total"),
    ("proposes_under_500ms", "cluster_channel_propose_latency_under_500ms_total"),
    ("proposes_over_500ms", "cluster_channel_propose_latency_over_500ms_total"),
    ("proposes_failed", "cluster_channel_propose_failed_count_total"),
    ("cluster_in_packets", "cluster_msg_incoming_count_total"),
    ("cluster_in_bytes", "cluster_msg_incoming_bytes_total"),
    ("cluster_out_packets", "cluster_msg_outgoing_count_total"),
    ("cluster_out_bytes", "cluster_msg_outgoing_bytes_total"),
    ("raft_in_packets", "cluster_channel_msg_incoming_count_total"),
    ("raft_in_bytes", "cluster_channel_msg_incoming_bytes_total"),
    ("raft_out_packets", "cluster_channel_msg_outgoing_count_total"),
    ("raft_out_bytes", "cluster_channel_msg_outgoing_bytes_total"),
    ("channels_active", "cluster_channel_active_count"),
    ("lag_entries", "jindou_follower_lag_max_entries"),
    ("refused_logins", "jindou_connects_refused_total"),
    ("refused_connections", "jindou_refused_total"),
    ("refused_busy", "jindou_shed_total"),
    ("disk_free", "jindou_disk_free_bytes"),
    ("client_api_connections", "jindou_client_api_connections"),
    ("sends", "jindou_send_ack_seconds_count"),
];

/// A `/api/v1/query_range` query and its response parser. Parsing is slow, so run it off the shard
/// threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrometheusQuery {
    window: Window,
    /// In PromQL.
    query: String,
}

impl PrometheusQuery {
    /// `None` if Prometheus has none of the series.
    pub(super) fn new(selection: &SampleQuery, only: Option<NodeId>) -> Option<Self> {
        let window = selection.window;
        let nodes =
            only.map_or("id!=\"\"".to_owned(), |node| format!("id=\"{node}\"", node = node.0));
        let parts =
            SERIES.iter().filter(|(name, _)| selection.has(name)).filter_map(|(name, of)| {
                let (_, metric) = METRICS.iter().find(|(known, _)| known == name)?;
                let function =
                    if matches!(of, Measure::Rate(_)) { "rate" } else { "avg_over_time" };
                let step_s = window.step_s;
                Some(format!(
                    "label_replace(sum by (id) ({function}({metric}{{{nodes}}}[{step_s}s])), \
                 \"series\", \"{name}\", \"\", \"\")"
                ))
            });
        let query = parts.collect::<Vec<_>>().join(" or ");
        (!query.is_empty()).then_some(Self { window, query })
    }

    /// The fields of the form that is posted.
    pub fn form(&self) -> [(&'static str, String); 4] {
        let Window { step_s, from, .. } = self.window;
        let end = self.window.times().last().unwrap_or(from);
        [
            ("query", self.query.clone()),
            ("start", from.to_string()),
            ("end", end.to_string()),
            ("step", step_s.to_string()),
        ]
    }

    /// Parses the response.
    ///
    /// # Errors
    /// Prometheus reported an error, or the response is malformed.
    pub fn read(&self, response: &[u8]) -> Result<Vec<Series>, String> {
        let response: ResponseJson = serde_json::from_slice(response)
            .map_err(|error| format!("invalid Prometheus response: {error}"))?;
        match response {
            ResponseJson { error: Some(error), .. } => Err(error),
            ResponseJson { data: Some(data), .. } => {
                let mut all: Vec<Series> =
                    data.result.into_iter().map(|found| self.series(found)).collect();
                all.sort_by(|a, b| (&a.node_id, &a.name).cmp(&(&b.node_id, &b.name)));
                Ok(all)
            }
            ResponseJson { .. } => Err("response has no data".to_owned()),
        }
    }

    fn series(&self, found: FoundJson) -> Series {
        let mut values = vec![None; self.window.count];
        for (time_s, value) in found.values {
            let value = value.parse().ok().filter(|value: &f32| value.is_finite());
            if let Some(index) = self.index_at(time_s).and_then(|index| values.get_mut(index)) {
                *index = value.map(Number);
            }
        }
        Series { name: found.metric.series, node_id: found.metric.id, values }
    }

    /// The index of the sample at a time.
    #[expect(clippy::cast_possible_truncation, reason = "Unix seconds fit in i64")]
    fn index_at(&self, time_s: f64) -> Option<usize> {
        let elapsed_s = (time_s.round() as i64).checked_sub(self.window.from)?;
        usize::try_from(elapsed_s.checked_div(self.window.step_s)?).ok()
    }
}

#[derive(Deserialize)]
struct ResponseJson {
    data: Option<DataJson>,
    error: Option<String>,
}

#[derive(Deserialize)]
struct DataJson {
    result: Vec<FoundJson>,
}

#[derive(Deserialize)]
struct FoundJson {
    metric: LabelsJson,
    /// Unix seconds, and the value as a string.
    values: Vec<(f64, String)>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LabelsJson {
    series: String,
    id: String,
}

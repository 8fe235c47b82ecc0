//! v2's chart routes: /metrics/app, /metrics/cluster and /metrics/system. They keep the format that
//! v2 builds from Prometheus, with one point per sample step.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    collect_series, node_filter,
    query::{Number, SampleQuery, Series},
    window,
};
use crate::{
    protocol::response::{ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// v2's field, and the series that it shows.
type Field = (&'static str, &'static str);

const APP: &[Field] = &[
    ("conn_count", "connections"),
    ("online_user_count", "users"),
    ("online_device_count", "devices"),
    ("send_packet_count_rate", "send_packets"),
    ("send_packet_bytes_rate", "send_bytes"),
    ("sendack_packet_count_rate", "sendack_packets"),
    ("sendack_packet_bytes_rate", "sendack_bytes"),
    ("recv_packet_count_rate", "recv_packets"),
    ("recv_packet_bytes_rate", "recv_bytes"),
    ("recvack_packet_count_rate", "recvack_packets"),
    ("recvack_packet_bytes_rate", "recvack_bytes"),
    ("conn_packet_count_rate", "conn_packets"),
    ("conn_packet_bytes_rate", "conn_bytes"),
    ("connack_packet_count_rate", "connack_packets"),
    ("connack_packet_bytes_rate", "connack_bytes"),
    ("ping_packet_count_rate", "ping_packets"),
    ("ping_packet_bytes_rate", "ping_bytes"),
    ("pong_packet_count_rate", "pong_packets"),
    ("pong_packet_bytes_rate", "pong_bytes"),
];

/// v2's replica sync traffic corresponds to Raft traffic.
const CLUSTER: &[Field] = &[
    ("channel_propose_count_rate", "proposes"),
    ("channel_propose_failed_count_rate", "proposes_failed"),
    ("channel_propose_latency_over_500ms_rate", "proposes_over_500ms"),
    ("channel_propose_latency_under_500ms_rate", "proposes_under_500ms"),
    ("msg_incoming_count_rate", "cluster_in_packets"),
    ("msg_incoming_bytes_rate", "cluster_in_bytes"),
    ("msg_outgoing_count_rate", "cluster_out_packets"),
    ("msg_outgoing_bytes_rate", "cluster_out_bytes"),
    ("channel_msg_incoming_count_rate", "raft_in_packets"),
    ("channel_msg_incoming_bytes_rate", "raft_in_bytes"),
    ("channel_msg_outgoing_count_rate", "raft_out_packets"),
    ("channel_msg_outgoing_bytes_rate", "raft_out_bytes"),
    ("msg_sync_incoming_count_rate", "raft_in_packets"),
    ("msg_sync_incoming_bytes_rate", "raft_in_bytes"),
    ("msg_sync_outgoing_count_rate", "raft_out_packets"),
    ("msg_sync_outgoing_bytes_rate", "raft_out_bytes"),
    ("channel_active_count", "channels_active"),
];

const SYSTEM: &[Field] = &[
    ("intranet_incoming_bytes_rate", "intranet_in"),
    ("intranet_outgoing_bytes_rate", "intranet_out"),
    ("extranet_incoming_bytes_rate", "extranet_in"),
    ("extranet_outgoing_bytes_rate", "extranet_out"),
    ("memstats_alloc_bytes", "memory"),
    ("goroutines", "threads"),
    ("cpu_percent", "cpu_percent"),
    (FILES, "open_files"),
];

/// The one field of /metrics/system that is a number, not a list by node.
const FILES: &str = "filefd_allocated";

/// Each node's value at a sample index, where present.
fn at<'a>(all: &'a [Series], name: &str, index: usize) -> Vec<(&'a str, f32)> {
    let named = all.iter().filter(|series| series.name == name);
    let known =
        named.filter_map(|series| Some((&*series.node_id, (*series.values.get(index)?)?.0)));
    known.collect()
}

/// A point of a chart with a line for each node.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChartNodeValue")]
struct Labelled<'a> {
    label: &'a str,
    value: f32,
}

/// A `timestamp` and the fields of one route.
type Point = Map<String, Value>;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AppChartPoint")]
pub(crate) struct AppPoint(#[schemars(schema_with = "app_schema")] Point);

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterChartPoint")]
pub(crate) struct ClusterPoint(#[schemars(schema_with = "cluster_schema")] Point);

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SystemChartPoint")]
pub(crate) struct SystemPoint(#[schemars(schema_with = "system_schema")] Point);

fn app_schema(generator: &mut SchemaGenerator) -> Schema {
    point_schema(generator, APP, |_| true)
}

fn cluster_schema(generator: &mut SchemaGenerator) -> Schema {
    point_schema(generator, CLUSTER, |_| false)
}

fn system_schema(generator: &mut SchemaGenerator) -> Schema {
    point_schema(generator, SYSTEM, |field| field == FILES)
}

fn point_schema(
    generator: &mut SchemaGenerator,
    fields: &[Field],
    is_sum: fn(&str) -> bool,
) -> Schema {
    let sum = generator.subschema_for::<Number>();
    let by_node = generator.subschema_for::<Option<Vec<Labelled<'_>>>>();
    let timestamp = generator.subschema_for::<i64>();
    let fields =
        fields.iter().map(|&(field, _)| (field, if is_sum(field) { &sum } else { &by_node }));
    let properties: BTreeMap<&str, &Schema> = fields.chain([("timestamp", &timestamp)]).collect();
    let required: Vec<&str> = properties.keys().copied().collect();
    json_schema!({"type": "object", "properties": properties, "required": required})
}

fn sum(_: &str, known: Vec<(&str, f32)>) -> Value {
    json!(Number(known.iter().map(|(_, value)| value).sum()))
}

fn by_node(_: &str, known: Vec<(&str, f32)>) -> Value {
    let labelled = known.into_iter().map(|(label, value)| Labelled { label, value });
    let labelled: Vec<_> = labelled.collect();
    // As v2: a list without data is null.
    if labelled.is_empty() { Value::Null } else { json!(labelled) }
}

/// Points built between yields.
const POINTS_PER_TURN: usize = 32;

/// The points at which some node was measured.
async fn points(
    api: &ApiState,
    req: &ApiRequest,
    fields: &[Field],
    show: impl Fn(&str, Vec<(&str, f32)>) -> Value,
) -> BTreeMap<i64, Point> {
    let window = window(api, req, "latest");
    let names = fields.iter().map(|(_, name)| (*name).to_owned()).collect();
    // As in v2, a Prometheus failure yields no data.
    let (all, _) = collect_series(api, SampleQuery { window, names }, node_filter(req))
        .await
        .unwrap_or_default();
    let is_known = |index: usize| {
        all.iter().any(|series| series.values.get(index).is_some_and(Option::is_some))
    };
    let known = window.times().enumerate().filter(|(index, _)| is_known(*index));
    let point = |(index, time): (usize, i64)| {
        let fields = fields.iter().map(|(field, name)| {
            let value = show(field, at(&all, name, index));
            ((*field).to_owned(), value)
        });
        (time, fields.chain([("timestamp".to_owned(), time.into())]).collect())
    };
    let mut points = BTreeMap::new();
    for (done, known) in known.enumerate() {
        if done % POINTS_PER_TURN == POINTS_PER_TURN - 1 {
            api.node.yield_now().await;
        }
        points.extend([point(known)]);
    }
    points
}

fn list<T: Serialize>(points: BTreeMap<i64, Point>, wrap: fn(Point) -> T) -> ApiResult {
    Ok(json_response(&points.into_values().map(wrap).collect::<Vec<_>>()))
}

/// GET /metrics/app: sums over the nodes. Counts are whole numbers.
pub(crate) async fn app(api: &ApiState, req: &ApiRequest) -> ApiResult {
    list(points(api, req, APP, sum).await, AppPoint)
}

/// GET /metrics/cluster.
pub(crate) async fn cluster(api: &ApiState, req: &ApiRequest) -> ApiResult {
    list(points(api, req, CLUSTER, by_node).await, ClusterPoint)
}

/// GET /metrics/system.
pub(crate) async fn system(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let show = |field: &str, known: Vec<(&str, f32)>| match field {
        FILES => sum(field, known),
        _ => by_node(field, known),
    };
    list(points(api, req, SYSTEM, show).await, SystemPoint)
}

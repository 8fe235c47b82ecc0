#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use futures::executor::block_on;
use jindou_core::{
    model::id::NodeId,
    request::{Reply, ShardMetrics, Traffic},
};
use serde_json::{Value, json};

use crate::testing::{Fixture, status_and_body};

/// A node that has 3 connections on each of two shards, and got 10 messages a second between samples.
fn measured() -> Fixture {
    let mut fixture = fixture_at(0, 0);
    block_on(fixture.api.take_sample());
    let samples = fixture.api.state.settings.samples.clone();
    fixture = fixture_at(5_000, 25);
    fixture.api.state.settings.samples = samples;
    block_on(fixture.api.take_sample());
    fixture
}

fn fixture_at(elapsed_ms: i64, messages_in: u64) -> Fixture {
    let traffic = Traffic { messages_in, ..Traffic::default() };
    let stats = ShardMetrics { connections: 3, traffic, ..ShardMetrics::default() };
    Fixture::configured(
        move |_, _| Reply::Metrics(Box::new(stats)),
        |node, _| {
            node.now_ms += elapsed_ms;
            node.mono_ms = elapsed_ms.unsigned_abs();
            let series = json!([{"name": "connections", "values": [null, 4]}]);
            node.peer_responses = vec![
                (NodeId(1002), Ok(series.to_string())),
                (NodeId(1003), Err("node 1003 does not answer".to_owned())),
            ];
        },
    )
}

fn get(fixture: &Fixture, target: &str) -> Value {
    let (status, body) = fixture.get_manager(target);
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn samples_cover_all_nodes_and_report_offline_ones() {
    let fixture = measured();
    let response = get(&fixture, "/manager/samples?range=10&names=connections,send_packets");
    let from = 1_735_689_600;
    assert_eq!(
        response,
        json!({
            "step_s": 5, "from": from, "count": 2,
            "series": [
                {"name": "connections", "node_id": "1001", "values": [null, 6]},
                {"name": "send_packets", "node_id": "1001", "values": [null, 10]},
                {"name": "connections", "node_id": "1002", "values": [null, 4]},
            ],
            "errors": [{"node_id": "1003", "msg": "node 1003 does not answer"}],
        })
    );
    let day = get(&fixture, "/manager/samples?range=1d&names=connections&node_id=1001");
    assert_eq!((&day["step_s"], &day["count"]), (&json!(60), &json!(1440)));
    assert_eq!(day["series"][0]["values"][1439], 6);
    let all = get(&fixture, "/manager/samples?node_id=1001");
    assert_eq!(all["series"].as_array().unwrap().len(), super::SERIES.len());
    assert_eq!(all["count"], 60);
}

#[test]
fn api_sends_and_cpu_starvation_are_sampled() {
    let samples = std::sync::Arc::<crate::Samples>::default();
    let after = |seconds: u32| {
        // A send through the HTTP API is acknowledged, but is no client frame.
        let mut stats = ShardMetrics::default();
        for _ in 0..3 * seconds {
            stats.acks.record(100);
        }
        let fixture = Fixture::configured(
            move |_, _| Reply::Metrics(Box::new(stats)),
            |node, settings| {
                node.now_ms += i64::from(seconds) * 1_000;
                node.mono_ms = u64::from(seconds) * 1_000;
                node.process.cpu_throttled_us = u64::from(seconds) * 700;
                node.process.cpu_wait_us = u64::from(seconds) * 200;
                settings.samples = samples.clone();
            },
        );
        block_on(fixture.api.take_sample());
        fixture
    };
    after(0);
    let fixture = after(5);
    assert_eq!(get(&fixture, "/manager/overview")["nodes"][0]["sends_per_s"], 6);
    for (name, value) in [("send_packets", 0), ("cpu_throttled_us", 700), ("cpu_wait_us", 200)] {
        let response = get(&fixture, &format!("/manager/samples?range=5&names={name}"));
        assert_eq!(response["series"][0]["values"], json!([value]), "{name}");
    }
}

#[test]
fn peer_query_returns_requested_samples() {
    let fixture = measured();
    let send = r#"{"samples":{"window":{"step_s":5,"from":1735689605,"count":1},"names":["connections"]}}"#;
    let response = block_on(fixture.api.handle_peer_query(send));
    assert_eq!(response.as_deref(), Ok(r#"[{"name":"connections","values":[6]}]"#));
    assert!(block_on(fixture.api.handle_peer_query(r#"{"later":1}"#)).is_err());
}

#[test]
fn v2_charts_use_same_samples() {
    let fixture = measured();
    let app = get(&fixture, "/metrics/app?latest=10");
    assert_eq!(app.as_array().unwrap().len(), 1, "only times that have been measured");
    assert_eq!(app[0]["timestamp"], 1_735_689_605);
    assert_eq!(
        (&app[0]["conn_count"], &app[0]["send_packet_count_rate"]),
        (&json!(10), &json!(10))
    );
    let cluster = get(&fixture, "/metrics/cluster?latest=10");
    assert_eq!(cluster[0]["channel_active_count"], json!([{"label": "1001", "value": 0.0}]));
    let system = get(&fixture, "/metrics/system?latest=10");
    assert_eq!(system[0]["filefd_allocated"], 0);
    assert_eq!(get(&Fixture::no_requests(), "/metrics/system"), json!([]));
}

#[test]
fn more_than_a_day_comes_from_prometheus() {
    let fixture = |past: Result<&str, &str>| {
        let past = past.map(str::to_owned).map_err(str::to_owned);
        Fixture::configured(
            |_, request| unreachable!("{request:?}"),
            |node, settings| (node.prometheus_response, settings.prometheus_on) = (past, true),
        )
    };
    let from = 1_735_689_600 - 431 * 600;
    let requests =
        "/manager/samples?range=259200&names=connections,send_packets,ack_p99_us&node_id=2";
    let known = fixture(Ok(r#"{"status":"success","data":{"resultType":"matrix","result":[
            {"metric":{"id":"2","series":"send_packets"},"values":[[1735431000,"0.5"],[1735431600,"NaN"],[1735689600,"7"]]},
            {"metric":{"id":"2","series":"connections"},"values":[[1735431600.2,"3"]]}]}}"#));
    let answer = get(&known, requests);
    assert_eq!((&answer["step_s"], &answer["from"]), (&json!(600), &json!(from)));
    assert_eq!((&answer["count"], &answer["errors"]), (&json!(432), &json!([])));
    let [connections, sends] = &answer["series"].as_array().unwrap()[..] else { unreachable!() };
    assert_eq!(
        (&connections["name"], &connections["node_id"]),
        (&json!("connections"), &json!("2"))
    );
    assert_eq!(
        connections["values"].as_array().unwrap()[..3],
        [json!(null), json!(3), json!(null)]
    );
    let values = sends["values"].as_array().unwrap();
    assert_eq!((&values[0], &values[1], &values[431]), (&json!(0.5), &json!(null), &json!(7)));
    let form = known.node.prometheus_queries.borrow()[0].form();
    let query = "label_replace(sum by (id) (avg_over_time(app_conn_count_total{id=\"2\"}[600s])), \
         \"series\", \"connections\", \"\", \"\") or \
         label_replace(sum by (id) (rate(app_send_packet_count_total{id=\"2\"}[600s])), \
         \"series\", \"send_packets\", \"\", \"\")";
    let (from, end) = (from.to_string(), 1_735_689_600.to_string());
    let wanted = [("query", query), ("start", &from), ("end", &end), ("step", "600")];
    assert_eq!(form, wanted.map(|(name, value)| (name, value.to_owned())));
    // v2's routes return the same data in v2's format.
    let app = get(&known, "/metrics/app?latest=259200");
    assert_eq!(
        (&app[0]["timestamp"], &app[0]["send_packet_count_rate"]),
        (&json!(1_735_431_000), &json!(0.5))
    );

    // Anonymous callers get only locally retained data.
    let queries_before = known.node.prometheus_queries.borrow().len();
    for path in ["/metrics/app", "/metrics/cluster", "/metrics/system"] {
        let response = known.call_manager("GET", &format!("{path}?latest=259200"));
        assert_eq!(status_and_body(&response), (200, "[]".to_owned()), "{path}");
    }
    assert_eq!(known.node.prometheus_queries.borrow().len(), queries_before);

    for (past, text) in [
        (Err("it does not answer: refused"), "it does not answer: refused"),
        (Ok(r#"{"status":"error","errorType":"bad_data","error":"too long"}"#), "too long"),
        (Ok(r#"{"status":"success"}"#), "response has no data"),
    ] {
        let failing = fixture(past);
        let msg = format!("Prometheus query failed (trace.prometheusApiUrl): {text}");
        assert_eq!(failing.get_manager(requests), crate::testing::err(&msg));
        assert_eq!(get(&failing, "/metrics/app?latest=259200"), json!([]));
    }
    // Prometheus is not queried for series that it lacks.
    let nothing = get(&fixture(Ok("")), "/manager/samples?range=259200&names=ack_p99_us");
    assert_eq!(nothing["series"], json!([]));
}

#[test]
fn range_is_clamped_to_one_day_without_prometheus() {
    let response = get(&measured(), "/manager/samples?range=259200&names=connections");
    assert_eq!((&response["step_s"], &response["count"]), (&json!(60), &json!(1440)));
}

#[test]
fn history_of_a_peer_survives_its_crash_and_restart() {
    let samples = std::sync::Arc::<crate::Samples>::default();
    let at = |second: i64, values: Option<Value>| {
        let response =
            values.map(|values| json!([{"name": "users", "values": values}]).to_string());
        let fixture = Fixture::configured(
            |_, _| Reply::Metrics(Box::default()),
            |node, settings| {
                node.now_ms += second * 1000;
                node.peer_responses = vec![(NodeId(1002), response.ok_or("down".to_owned()))];
                settings.samples = samples.clone();
            },
        );
        block_on(fixture.api.take_sample());
        fixture
    };
    let chart = |fixture: &Fixture, range: u32, node: u32| {
        get(fixture, &format!("/manager/samples?names=users&range={range}&node_id={node}"))
    };
    let users = |values: Value| json!([{"name": "users", "node_id": "1002", "values": values}]);

    at(10, Some(json!([1, 2, 3])));
    let crashed = at(15, None);
    assert_eq!(chart(&crashed, 20, 1002)["series"], users(json!([1, 2, 3, null])));
    assert_eq!(chart(&crashed, 20, 1002)["errors"][0]["node_id"], "1002");
    assert_eq!(chart(&crashed, 20, 1001)["series"].as_array().unwrap().len(), 1);

    let restarted = at(20, Some(json!([null, null, 6])));
    assert_eq!(chart(&restarted, 15, 1002)["series"], users(json!([3, null, 6])));

    let later = at(86_399, None);
    assert_eq!(chart(&later, 86_400, 1002)["series"][0]["values"][0], 3);
    assert_eq!(chart(&later, 300, 1002)["series"], json!([]));
    at(86_420, None);
    assert!(samples.lock().peers.is_empty());
}

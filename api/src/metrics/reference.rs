//! Generates docs/reference/metrics.md from a scrape. Run the test with `JINDOU_GENERATE=1` to
//! rewrite the page.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::{env, fmt::Write as _, fs};

use jindou_core::request::ShardMetrics;

use super::{render, tests::peer};
use crate::{ApiSettings, ClusterStats, IoStats, ProcessStats, Resilience, Tolerance};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
const HEADER: &str = "# Metrics

<!-- Generated from api/src/metrics. Update with: JINDOU_GENERATE=1 cargo test -p jindou-api metrics -->

Each node exports these metrics at `GET /metrics` on the manager port (5300).
See [Monitoring](../operate/monitoring.md) for Prometheus setup, alerts and label values.
";

/// Headings, each with the prefixes that follow `jindou_` in its metrics. The first match wins.
const SECTIONS: &[(&str, &str)] = &[
    ("Latency", "commit_ delivery_ http_request_ log_fsync_ read_wait_ send_ack_ shard_turn_"),
    (
        "Clients",
        "accept bytes closed connect frames online output protocol refus sends_limited sessions tls",
    ),
    ("Messages", "dedupe events message retries stream_ unacked"),
    ("Rooms", "room"),
    ("Flow control", "flow queue shed"),
    ("Hooks", "hook"),
    ("Plugins", "plugin"),
    ("Raft", "apply elections follower groups leader proposals slots voters"),
    ("Fault tolerance", "healing nodes_ tolerated zones"),
    ("Peers", "link peer"),
    ("Disk", "disk log_fsyncs log_shared purge scrub storage"),
    ("Backups", "backup"),
    ("Webhooks and datasource", "datasource notice webhook"),
    ("HTTP", "client_api http manager"),
];
/// The heading of all other `jindou_` metrics.
const NODE: &str = "Node";
const V2: &str = "WuKongIM v2.2.5 and process metrics";

fn section(name: &str) -> &'static str {
    let Some(name) = name.strip_prefix("jindou_") else { return V2 };
    let matches = |prefixes: &str| prefixes.split(' ').any(|prefix| name.starts_with(prefix));
    SECTIONS.iter().find(|(_, prefixes)| matches(prefixes)).map_or(NODE, |(heading, _)| heading)
}

/// Turns a metric's HELP line, TYPE line and last series into its heading and table row.
fn row(family: &str) -> (&'static str, String) {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
    let pairs = lines.next_back().unwrap().split(['{', ',']);
    let labels: Vec<_> =
        pairs.filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0))).collect();
    (section(name), format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", ")))
}

fn generate() -> String {
    // With one shard and one connected peer, every metric has a series.
    let (shards, io) = ([ShardMetrics::default()], [IoStats::default()]);
    let cluster = ClusterStats { peers: vec![peer(2, true)], ..ClusterStats::default() };
    let tolerates = Some(Tolerance { nodes: 1, zones: Some(1) });
    let resilience = Resilience { tolerates, ..Resilience::default() };
    let (process, settings) = (ProcessStats::default(), ApiSettings::default());
    let scrape = render(&shards, &cluster, Some(&resilience), &io, &process, None, &settings);
    let scrape = String::from_utf8(scrape.unwrap()).unwrap();
    let mut rows: Vec<_> = scrape.split("# HELP ").skip(1).map(row).collect();
    rows.sort();
    let mut page = HEADER.to_owned();
    for heading in SECTIONS.iter().map(|(heading, _)| *heading).chain([NODE, V2]) {
        writeln!(page, "\n## {heading}\n").unwrap();
        page.push_str("| Name | Type | Labels | Description |\n|---|---|---|---|\n");
        page.extend(rows.iter().filter(|(of, _)| *of == heading).map(|(_, row)| row.as_str()));
    }
    page
}

#[test]
fn reference_is_up_to_date() {
    let page = generate();
    if env::var("JINDOU_GENERATE").is_ok_and(|value| value == "1") {
        fs::write(PATH, &page).unwrap();
    }
    let is_current = fs::read_to_string(PATH).unwrap() == page;
    assert!(is_current, "docs/reference/metrics.md is stale; rerun with JINDOU_GENERATE=1");
}

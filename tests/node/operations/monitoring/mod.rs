//! Tests the alert rules and the dashboard of `deploy/monitoring`. Tests that need Prometheus are
//! skipped if it is missing.

mod prometheus;

use std::{fs, path::Path, process::Command};

use jindou_testkit::{
    client::{Channel, Client, Login, Transport},
    cluster::Nodes,
    eventually,
    external_clients::{repository, tool},
    node::Node,
};
use serde_json::{Value, json};

use self::prometheus::Prometheus;

const RULES: &str = "deploy/monitoring/alerts.yml";
const CHART_RULES: &str = "deploy/helm/jindou/files/alerts.yml";
const RULE_TESTS: &str = "deploy/monitoring/alerts.test.yml";
const RUNBOOK: &str = "docs/operate/troubleshooting.md";

fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).unwrap()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[test]
fn every_alert_has_a_test_and_a_troubleshooting_entry() {
    let (rules, tests, runbook) = (read(RULES), read(RULE_TESTS), read(RUNBOOK));
    let mut names = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let link = format!("runbook_url: {RUNBOOK}#{}\n", name.to_lowercase());
        assert!(rule.contains(&link), "{name} does not link to its entry");
        assert!(tests.contains(&link), "no test expects {name} to fire");
        names.push(name);
    }
    let section = runbook.split("\n## ").find(|text| text.starts_with("By alert")).unwrap();
    let entries: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(entries, names);
}

/// A chart cannot read files outside its directory, and a symbolic link breaks when it is copied.
#[test]
fn chart_has_the_current_rules() {
    if std::env::var("JINDOU_GENERATE").is_ok_and(|value| value == "1") {
        fs::write(repository(CHART_RULES), read(RULES)).unwrap();
    }
    let is_current = read(CHART_RULES) == read(RULES);
    assert!(is_current, "{CHART_RULES} is stale; rerun with JINDOU_GENERATE=1");
}

#[test]
fn promtool_accepts_rules_and_example_configurations() {
    for args in [
        ["test", "rules", RULE_TESTS],
        ["check", "config", "deploy/single/prometheus.yml"],
        ["check", "config", "deploy/cluster/prometheus.yml"],
    ] {
        let run =
            Command::new(tool("promtool")).args(args).current_dir(repository("")).output().unwrap();
        let output = [run.stdout, run.stderr].concat();
        assert!(run.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output));
    }
}

#[test]
fn dashboard_and_alerts_work_on_a_scraped_cluster() {
    let shared = tempfile::tempdir().unwrap();
    let nodes = prepare_nodes(shared.path());
    let prometheus = Prometheus::start(&nodes);
    let cluster = Nodes::start_prepared(nodes);

    // Rates need a scrape before the traffic.
    prometheus.wait_for("count(last_over_time(jindou_healthy[5m])) == 3");
    let [mut sender, mut recipient] = [(0, "sender"), (1, "recipient")].map(|(index, uid)| {
        let node = cluster.node(index);
        node.api().token(uid, "t", 1, 0);
        node.user_api(uid, "t", 1).post("/conversation/sync", &json!({}));
        Client::login(&node, &Login::new(uid, Transport::Tcp).token("t").device("web", 1)).unwrap()
    });
    sender.deliver(&Channel::person("recipient"), "1", b"hello");
    recipient.receive();

    prometheus.wait_for("min(jindou_tolerated_zone_failures) == 1");
    check_dashboard(&prometheus);
    check_rules(&prometheus);

    cluster.node_mut(2).kill();
    let instance = cluster.node(2).manager();
    prometheus.wait_for(&format!(r#"ALERTS{{alertname="NodeDown",instance="{instance}"}}"#));
    prometheus.wait_for(r#"ALERTS{alertname="NodeNotReached",exported_node="1003"}"#);
    prometheus.wait_for(r#"ALERTS{alertname="FaultToleranceReduced"}"#);
    // Its files are deleted with the cluster's.
    drop(prometheus);
}

/// Three nodes with zones, a certificate, backups and the client API, so that every panel has data.
fn prepare_nodes(dir: &Path) -> Vec<Node> {
    let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(path("node.crt"), issued.cert.pem()).unwrap();
    fs::write(path("node.key"), issued.signing_key.serialize_pem()).unwrap();
    let prepare = |zone| {
        let mut node = Node::prepare(&[]);
        node.enable_client_api("1");
        node.set("WK_CLUSTER_ZONE", zone);
        node.set("WK_WSSADDR", &format!("wss://{}", node.wss()));
        node.set("WK_WSSCONFIG_CERTFILE", &path("node.crt"));
        node.set("WK_WSSCONFIG_KEYFILE", &path("node.key"));
        node.set("WK_BACKUP_DESTINATION", &path("backups"));
        node
    };
    ["a", "b", "c"].into_iter().map(prepare).collect()
}

/// Every variable has values, and every query returns a number with the labels of its legend.
fn check_dashboard(prometheus: &Prometheus) {
    let dashboard: Value = serde_json::from_str(&read("deploy/monitoring/dashboard.json")).unwrap();
    let mut variables = vec![("$__rate_interval".to_owned(), "5m".to_owned())];
    for variable in items(&dashboard["templating"]["list"]).filter(|v| v["type"] == "query") {
        let query = interpolate(&variable["query"], &variables);
        let arguments = query.strip_prefix("label_values(").unwrap().strip_suffix(')').unwrap();
        let (selector, label) = arguments.rsplit_once(", ").unwrap();
        let values = prometheus.get(&format!("label/{label}/values"), "match[]", selector);
        let values: Vec<_> = items(&values).filter_map(Value::as_str).collect();
        assert!(!values.is_empty(), "{query}");
        variables.push((format!("${}", variable["name"].as_str().unwrap()), values.join("|")));
    }
    // A collapsed row holds its panels.
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let panels = panels.flat_map(|panel| items(&panel["panels"]).chain([panel]));
    for panel in panels.filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().unwrap() {
            let labels = prometheus.wait_for(&interpolate(&target["expr"], &variables));
            for field in target["legendFormat"].as_str().unwrap_or("").split("{{").skip(1) {
                let (label, _) = field.split_once("}}").unwrap();
                assert!(labels[label].is_string(), "{}: no {label} in {labels}", panel["title"]);
            }
        }
    }
}

fn interpolate(query: &Value, variables: &[(String, String)]) -> String {
    let query = query.as_str().unwrap().to_owned();
    variables.iter().fold(query, |query, (name, value)| query.replace(name, value))
}

/// Every rule evaluates, and selects series that nodes export. promtool sees only synthetic ones.
fn check_rules(prometheus: &Prometheus) {
    let rules = eventually("all rules to evaluate without errors", || {
        let data = prometheus.get("rules", "type", "alert");
        let rules: Vec<Value> =
            items(&data["groups"]).flat_map(|group| items(&group["rules"])).cloned().collect();
        rules.iter().all(|rule| rule["health"] == "ok").then_some(rules)
    });
    assert_eq!(rules.len(), read(RULES).matches("- alert: ").count());
    for rule in &rules {
        let selectors = selectors(rule["query"].as_str().unwrap());
        assert!(!selectors.is_empty(), "{rule}");
        for selector in selectors {
            prometheus.wait_for(selector);
        }
    }
}

/// The metric names in a query, each with its label matchers.
fn selectors(query: &str) -> Vec<&str> {
    let starts = ["jindou_", "process_", "up{job"].map(|prefix| query.match_indices(prefix));
    let mut found = Vec::new();
    for (start, _) in starts.into_iter().flatten() {
        let rest = &query[start..];
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let end = if rest[end..].starts_with('{') { rest.find('}').unwrap() + 1 } else { end };
        found.push(&rest[..end]);
    }
    found
}

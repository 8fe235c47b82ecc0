//! A Prometheus server that scrapes test nodes and evaluates the shipped alert rules.

use std::{
    fs,
    process::{Child, Command},
};

use jindou_testkit::{
    eventually,
    external_clients::{repository, tool},
    http,
    node::Node,
    ports::Ports,
};
use serde_json::{Value, json};

pub struct Prometheus {
    process: Child,
    ports: Ports,
}

impl Prometheus {
    /// Keeps its files in the first node's directory. The nodes need not be running yet.
    pub fn start(nodes: &[Node]) -> Self {
        let (dir, ports) = (nodes[0].dir().join("prometheus"), Ports::reserve());
        let targets: Vec<String> = nodes.iter().map(Node::manager).collect();
        // Kubernetes deployments often add this label, which collides with that of the peer metrics.
        let targets = json!({"targets": targets, "labels": {"node": "host"}});
        let config = json!({
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": [repository(super::RULES)],
            "scrape_configs": [{"job_name": "jindou", "static_configs": [targets]}],
        });
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("config.yml"), config.to_string()).unwrap();
        let process = Command::new(tool("prometheus"))
            .args(["--config.file=config.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={}", ports.address(0)))
            .stderr(fs::File::create(dir.join("log")).unwrap())
            .current_dir(dir)
            .spawn()
            .unwrap();
        let server = Self { process, ports };
        eventually("Prometheus", || {
            let reply = http::request(&server.ports.address(0), "GET", "/-/ready", b"").ok()?;
            (reply.status == 200).then_some(())
        });
        server
    }

    /// Calls the HTTP API with one parameter, and returns the response's `data`.
    pub fn get(&self, route: &str, name: &str, value: &str) -> Value {
        let encoded: Vec<String> = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/api/v1/{route}?{name}={}", encoded.concat());
        let reply = http::request(&self.ports.address(0), "GET", &path, b"").unwrap();
        assert_eq!(reply.status, 200, "{value}: {}", reply.text());
        reply.json()["data"].take()
    }

    /// Waits until the query returns a finite value, and returns the labels of that series.
    pub fn wait_for(&self, query: &str) -> Value {
        let is_finite = |series: &&Value| {
            series["value"][1].as_str().unwrap().parse::<f64>().unwrap().is_finite()
        };
        eventually(query, || {
            let data = self.get("query", "query", query);
            Some(data["result"].as_array()?.iter().find(is_finite)?["metric"].clone())
        })
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

//! When, where and against which server a report was measured.

use std::fs;

use serde_json::{Value, json};

use crate::{
    args::CommonArgs,
    client::{any::ServerKind, third_party::nats_version},
    workload::setup::api,
};

/// The `environment` section of a JSON report. Unknown values are null.
pub(crate) fn describe(common: &CommonArgs) -> Value {
    json!({
        "date": jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        "server_version": server_version(common),
        "generator_version": env!("CARGO_PKG_VERSION"),
        "machine": machine(),
        "server_is_local": !common.pid.is_empty(),
    })
}

fn server_version(common: &CommonArgs) -> Option<String> {
    match common.target.server_kind {
        ServerKind::Im if common.knows_http() => {
            let (_, body) = api(common).request("GET", "/varz", "").ok()?;
            let varz: Value = serde_json::from_str(&body).ok()?;
            let field = |name: &str| varz.get(name)?.as_str().filter(|text| !text.is_empty());
            let commit = field("commit").map(|commit| format!(" ({commit})"));
            Some(format!("{}{}", field("version")?, commit.unwrap_or_default()))
        }
        ServerKind::Nats | ServerKind::JetStream => nats_version(&common.target),
        ServerKind::Im | ServerKind::Centrifugo => None,
    }
}

/// The whole machine, regardless of this process's CPU affinity.
fn machine() -> Option<String> {
    let read = |name: &str| fs::read_to_string(format!("/proc/{name}")).ok();
    let (cpus, memory) = (read("cpuinfo")?, read("meminfo")?);
    let kib: f64 = values(&memory, "MemTotal").next()?.strip_suffix(" kB")?.parse().ok()?;
    Some(format!(
        "{} processors ({}), {:.0} GB, Linux {}",
        values(&cpus, "processor").count(),
        values(&cpus, "model name").next().unwrap_or(std::env::consts::ARCH),
        kib * 1024.0 / 1e9,
        read("sys/kernel/osrelease")?.trim(),
    ))
}

/// The values of all `name: value` lines.
fn values<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.filter(move |(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

//! The contents of docs/benchmarks.json.

use std::collections::BTreeMap;

use jindou_bench_common::Spread;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
pub(super) struct Results {
    /// Text for the template, such as the date and the machine.
    pub(super) about: BTreeMap<String, String>,
    pub(super) search: SearchSettings,
    /// In the order of a table's columns.
    pub(super) servers: Vec<Server>,
    pub(super) runs: Vec<Run>,
}

/// The search for the highest rate within a latency limit.
#[derive(Debug, Deserialize)]
pub(super) struct SearchSettings {
    pub(super) workload: String,
    pub(super) limit_ms: f64,
    pub(super) first_rate: f64,
    pub(super) lowest_rate: f64,
    /// The search ends when the lowest missed rate is within this factor of the highest sustained.
    pub(super) precision: f64,
    /// Runs at the final rate. A majority of them decides whether any rate is missed.
    pub(super) rounds: usize,
    /// After this many runs of a server, no rate above a sustained one is tried.
    pub(super) runs_max: usize,
}

#[derive(Debug, Deserialize)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    /// A configuration of the build that the page is about.
    Subject,
    /// Another build of Jindou.
    Build,
    /// Another product.
    Peer,
}

#[derive(Debug, Deserialize)]
pub(super) struct Run {
    pub(super) workload: String,
    pub(super) server: String,
    pub(super) failures: Vec<String>,
    #[serde(flatten)]
    figures: BTreeMap<String, serde_json::Value>,
}

impl Results {
    pub(super) fn runs(&self, workload: &str, server: &str) -> Vec<&Run> {
        self.runs.iter().filter(|run| run.workload == workload && run.server == server).collect()
    }
}

impl Run {
    pub(super) fn figure(&self, name: &str) -> Option<f64> {
        self.figures.get(name)?.as_f64()
    }

    pub(super) fn is_generator_limited(&self) -> bool {
        self.figures.get("generator_is_limit").is_some_and(|value| *value == true)
    }
}

/// `None` if no run has the figure.
pub(super) fn spread<'a>(runs: impl IntoIterator<Item = &'a Run>, name: &str) -> Option<Spread> {
    let values: Vec<f64> = runs.into_iter().filter_map(|run| run.figure(name)).collect();
    (!values.is_empty()).then(|| Spread::of(&values))
}

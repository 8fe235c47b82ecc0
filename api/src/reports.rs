//! Scatter-gather queries for cluster-wide responses. A node that is offline or on an older release
//! is listed in `errors`, and the other results are still returned.

use futures::future::join;
use jindou_core::id::NodeId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    api::Api,
    plugin::{
        host::{self, PluginAsk},
        install::{self, InstallStep},
    },
    samples::Wanted,
    varz,
};

/// A query to a peer. Variants may be added: an older release returns an error for them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Report {
    /// Chart samples.
    Samples(Wanted),
    /// The status report.
    Status,
    /// /varz, with up to `conn_limit` connections.
    Varz { conn_limit: usize },
    /// A plugin host request.
    Plugins(PluginAsk),
    /// A plugin install step. The reply distinguishes a rejection from a missing response.
    Install(InstallStep),
}

/// A node whose result is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NodeError {
    node_id: String,
    msg: String,
}

impl NodeError {
    pub(crate) fn new(node: NodeId, msg: String) -> Self {
        Self { node_id: node.0.to_string(), msg }
    }
}

impl Api {
    /// Handles a peer's query. The query and result are JSON.
    ///
    /// # Errors
    /// A message for the querying node's operator.
    pub async fn report(&self, asked: &str) -> Result<String, String> {
        let report: Report = serde_json::from_str(asked).map_err(|error| error.to_string())?;
        let answer = match report {
            Report::Plugins(ask) => serde_json::to_string(&host::answer(self, ask).await?),
            Report::Install(step) => serde_json::to_string(&install::answer(self, step).await),
            Report::Samples(wanted) => serde_json::to_string(&self.own_samples(&wanted)),
            Report::Status => serde_json::to_string(&self.own_status().await?),
            Report::Varz { conn_limit } => {
                let text = varz::own(self, conn_limit).await.map_err(|error| error.to_string())?;
                return String::from_utf8(text.into()).map_err(|error| error.to_string());
            }
        };
        answer.map_err(|error| error.to_string())
    }

    /// Queries all nodes, or `only`, and sorts the results by node. `own` computes the local
    /// result.
    pub(crate) async fn reports<T: DeserializeOwned>(
        &self,
        report: Report,
        own: impl Future<Output = Result<T, String>>,
        only: Option<NodeId>,
    ) -> (Vec<(NodeId, T)>, Vec<NodeError>) {
        let here = self.settings.node;
        // Serializing a query cannot fail.
        let asked = serde_json::to_string(&report).unwrap_or_default();
        let own = async {
            if only.is_none_or(|only| only == here) { Some((here, own.await)) } else { None }
        };
        let (own, others) = join(own, self.node.reports(only, asked)).await;
        let read = |(node, answer): (NodeId, Result<String, String>)| {
            let answer = answer.and_then(|text| {
                serde_json::from_str(&text).map_err(|error| format!("invalid response: {error}"))
            });
            (node, answer)
        };
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        for (node, answer) in own.into_iter().chain(others.into_iter().map(read)) {
            match answer {
                Ok(answer) => answers.push((node, answer)),
                Err(msg) => errors.push(NodeError::new(node, msg)),
            }
        }
        answers.sort_by_key(|(node, _)| *node);
        (answers, errors)
    }
}

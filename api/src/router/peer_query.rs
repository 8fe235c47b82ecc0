//! Dispatch of queries from other nodes.

use super::Api;
use crate::{
    backend::plugin::{host, install},
    cluster::peer_query::PeerQuery,
    metrics::varz,
};

impl Api {
    /// Handles a peer's query. The query and result are JSON.
    ///
    /// # Errors
    /// A message for the querying node's operator.
    pub async fn handle_peer_query(&self, request: &str) -> Result<String, String> {
        let query: PeerQuery = serde_json::from_str(request).map_err(|error| error.to_string())?;
        let response = match query {
            PeerQuery::Plugins(plugin_request) => serde_json::to_string(
                &host::handle_peer_request(&self.state, plugin_request).await?,
            ),
            PeerQuery::Install(step) => {
                serde_json::to_string(&install::handle_peer_request(&self.state, step).await)
            }
            PeerQuery::Samples(selected) => {
                serde_json::to_string(&self.state.local_samples(&selected))
            }
            PeerQuery::Config => serde_json::to_string(&self.state.settings.config.settings),
            PeerQuery::Status => serde_json::to_string(&self.state.local_status().await?),
            PeerQuery::Varz { conn_limit } => {
                let text = varz::local_varz(&self.state, conn_limit)
                    .await
                    .map_err(|error| error.to_string())?;
                return String::from_utf8(text.into()).map_err(|error| error.to_string());
            }
        };
        response.map_err(|error| error.to_string())
    }
}

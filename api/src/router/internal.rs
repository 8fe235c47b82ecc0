//! Entry points for this node's own components: plugins, webhooks and the metrics sampler.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http::{HeaderMap, Method};
use jindou_core::model::{
    id::{Name, NodeId},
    message::Message,
};

use super::{Api, matcher::RouteMatch};
use crate::{
    auth::Caller,
    node::plugin::{PluginHttpRequest, PluginHttpResult},
    protocol::{query::Query, response::ApiError, types::HttpResponse},
    request::ApiRequest,
    route_spec::Endpoint,
};

impl Api {
    /// Why clients and backends are rejected, if they are.
    pub fn suspension(&self) -> Option<&'static str> {
        self.state.settings.pauses.suspension()
    }

    /// Handles a POST from a plugin, which has a backend's permissions.
    pub async fn handle_internal(&self, path: &str, body: Bytes) -> HttpResponse {
        self.handle_trusted(Method::POST, path, body).await
    }

    /// Handles a request from this process, whatever is paused.
    pub async fn handle_trusted(&self, method: Method, path: &str, body: Bytes) -> HttpResponse {
        let RouteMatch::Route(route, params) = self.routes.find(&method, path) else {
            return HttpResponse::not_found();
        };
        let Endpoint::Handler(handler) = route.endpoint else {
            return HttpResponse::not_found();
        };
        let req = ApiRequest {
            method,
            headers: HeaderMap::new(),
            params,
            query: Query::default(),
            body,
            upload: None,
            client: Ipv4Addr::LOCALHOST.into(),
            caller: Caller::Plugin,
            dry_run: None,
            count_max: self.state.settings.uids_per_request_max,
        };
        handler(&self.state, &req).await.unwrap_or_else(ApiError::into_response)
    }

    /// Samples this node, evaluates its alarms and copies its peers' samples. Call it every 5 s on
    /// one shard.
    pub async fn take_sample(&self) {
        let reading = self.state.take_sample().await;
        self.state.evaluate_alarms(reading.as_ref());
        self.state.copy_peer_samples().await;
    }

    /// Forwards an HTTP request to a plugin on any node. 0 means this node.
    pub async fn call_plugin_on(
        &self,
        node: NodeId,
        no: String,
        req: PluginHttpRequest,
    ) -> PluginHttpResult {
        self.state.call_plugin_on(node, no, req).await
    }

    /// All bindings, as (uid, plugin) pairs.
    ///
    /// # Errors
    /// The metadata group is unavailable.
    pub async fn plugin_users(&self) -> Result<Vec<(String, String)>, String> {
        self.state.plugin_users().await
    }

    /// Whether each of these recipients has muted the message's chat. `None` if that is unavailable.
    pub async fn muted_among(&self, message: &Message, uids: &[Name]) -> Option<Vec<bool>> {
        self.state.muted_among(message, uids).await
    }

    /// The user's total unread count in chats that are not muted, as shown on an app's badge. `new`
    /// was just sent to such a chat, and may start a conversation that is not listed yet. Returns
    /// `None` if the count is unavailable.
    pub async fn unread_total(&self, uid: &Name, new: Option<&Message>) -> Option<u64> {
        self.state.unread_total(uid, new).await
    }
}

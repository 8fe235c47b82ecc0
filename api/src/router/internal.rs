//! Internal requests, which let this node's plugins use the backend API.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http::{HeaderMap, Method};

use super::{Api, ApiRequest, RouteMatch};
use crate::{
    auth::Caller,
    protocol::{query::Query, response::ApiError, types::HttpResponse},
    routes::Endpoint,
};

impl Api {
    /// Handles a POST from a plugin, which has a backend's permissions.
    pub async fn handle_internal(&self, path: &str, body: Bytes) -> HttpResponse {
        let RouteMatch::Route(row, params) = self.routes.find(&Method::POST, path) else {
            return HttpResponse::not_found();
        };
        let Endpoint::Handler(handler) = row.endpoint else {
            return HttpResponse::not_found();
        };
        let req = ApiRequest {
            method: Method::POST,
            headers: HeaderMap::new(),
            params,
            query: Query::default(),
            body,
            upload: None,
            client: Ipv4Addr::LOCALHOST.into(),
            caller: Caller::Plugin,
            dry_run: None,
            count_max: self.settings.uids_per_request_max,
        };
        handler.dispatch(self, &req).await.unwrap_or_else(ApiError::into_response)
    }
}

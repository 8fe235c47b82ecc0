//! Internal requests, which let this node's plugins use the backend API.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http::{HeaderMap, Method};

use super::{Api, Call, Found};
use crate::{http::HttpResponse, manager::Caller, query::Query, response::Refusal, routes::Behind};

impl Api {
    /// Handles a POST from a plugin, which has a backend's permissions.
    pub async fn answer_inside(&self, path: &str, body: Bytes) -> HttpResponse {
        let Found::Row(row, params) = self.routes.find(&Method::POST, path) else {
            return HttpResponse::not_found();
        };
        let Behind::Handler(handler) = row.behind else {
            return HttpResponse::not_found();
        };
        let call = Call {
            method: Method::POST,
            headers: HeaderMap::new(),
            params,
            query: Query::default(),
            body,
            upload: None,
            client: Ipv4Addr::LOCALHOST.into(),
            caller: Caller::Plugin,
            plan_of: None,
            count_max: self.settings.uids_per_request_max,
        };
        handler.answer(self, &call).await.unwrap_or_else(Refusal::into_response)
    }
}

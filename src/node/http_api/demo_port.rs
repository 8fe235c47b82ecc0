//! Serves the chat demo on a shard.

use std::{cell::Cell, rc::Rc};

use bytes::Bytes;
use http::{Method, header::EXPECT};
use jindou_api::{Api, ClientRejection};
use jindou_net::{HttpBody, HttpRequest, HttpResponse, HttpService, LocalBoxFuture};

use super::{client_port::body_rejection, unsent_responses::UnsentResponses};

#[derive(Clone)]
pub(super) struct DemoPort {
    pub(super) api: Rc<Api>,
    /// Requests are shed while it is set.
    pub(super) is_congested: Rc<Cell<bool>>,
    pub(super) unsent: Rc<UnsentResponses>,
}

impl HttpService for DemoPort {
    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse> {
        let port = self.clone();
        Box::pin(async move {
            let HttpRequest { method, path, query, headers, mut body, peer, .. } = request;
            // Reading would invite a body that the client has held back.
            let may_discard = !headers.contains_key(EXPECT);
            let head =
                jindou_api::HttpRequest { method, path, query, headers, body: Bytes::new(), peer };
            let response = port.respond(head, &mut body).await.unwrap_or_else(Api::reject_demo);
            if may_discard {
                body.discard().await;
            }
            HttpResponse { status: response.status, headers: response.headers, body: response.body }
        })
    }
}

impl DemoPort {
    async fn respond(
        &self,
        mut request: jindou_api::HttpRequest,
        body: &mut HttpBody,
    ) -> Result<jindou_api::HttpResponse, ClientRejection> {
        if request.method != Method::POST {
            return Ok(self.api.handle_demo(request).await);
        }
        if self.is_congested.get() {
            return Err(ClientRejection::Overloaded);
        }
        request.body =
            body.read(Api::DEMO_BODY_SIZE_MAX).await.map_err(|error| body_rejection(&error))?;
        // Only an authenticated user gets a large response.
        let uid = request.headers.get("x-wk-uid").and_then(|uid| uid.to_str().ok());
        let uid = uid.unwrap_or_default().into();
        let response = self.api.handle_demo(request).await;
        Ok(jindou_api::HttpResponse { body: self.unsent.charge(uid, response.body)?, ..response })
    }
}

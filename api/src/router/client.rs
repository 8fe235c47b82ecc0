//! Dispatch on the client port (docs/reference/client-api.md).

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use jindou_core::model::id::Name;

use super::{Api, AuthorizedRequest};
use crate::{
    Pause,
    auth::Caller,
    backend::change::error::unavailable,
    client::{
        BODY_SIZE_MAX,
        authenticate::authenticate,
        call::ClientCall,
        response::{ClientRejection, HEALTH_PATH, NO_ROUTE, finish, preflight},
        routes::{self, ClientRoute},
    },
    docs::client_document,
    health::alive,
    json::to_json,
    protocol::{
        error_code::ErrorCode,
        query::Query,
        response::ApiError,
        static_file::{StaticFile, static_file},
        types::{HttpRequest, HttpResponse},
    },
    request::{ApiRequest, Params},
    route_spec::Endpoint,
};

const DOCUMENT_PATH: &str = "/openapi.json";
/// The sync client (docs/develop/reconnection.md), which developers copy into their apps.
const SYNC_JS: StaticFile = static_file!("client", "sync.js", "text/javascript; charset=utf-8");
const SYNC_TS: StaticFile = static_file!("client", "sync.ts", "text/plain; charset=utf-8");

impl AuthorizedRequest {
    /// The authenticated user of a client API request.
    #[must_use]
    pub fn client_uid(&self) -> Option<&Name> {
        self.client.as_ref().map(|call| &call.principal.uid)
    }
}

fn not_found() -> ApiError {
    ApiError::Coded(ErrorCode::NotFound, "no such route".to_owned())
}

/// The most bytes that will be buffered of a request's body.
fn body_size(headers: &HeaderMap, size_max: usize) -> usize {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        return size_max;
    }
    let parse = |value: &HeaderValue| value.to_str().ok()?.parse().ok();
    headers.get(header::CONTENT_LENGTH).map_or(Some(0), parse).unwrap_or(size_max).min(size_max)
}

impl Api {
    pub(super) async fn authorize_client(
        &self,
        head: &HttpRequest,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        let route = routes::find(&head.path);
        let path = route.map_or(NO_ROUTE, |route| route.spec.path);
        let (path, result) = match (&head.method, route) {
            (&Method::OPTIONS, _) => (path, Ok(preflight())),
            (&Method::GET | &Method::HEAD, _) => match &*head.path {
                DOCUMENT_PATH => (DOCUMENT_PATH, Ok(self.client_document())),
                HEALTH_PATH if self.node().health().error.is_none() => (HEALTH_PATH, alive()),
                // Without the cause, because anyone can request it.
                HEALTH_PATH => (HEALTH_PATH, Err(unavailable("the node is not ready"))),
                "/sync.js" => (NO_ROUTE, Ok(SYNC_JS.serve(head))),
                "/sync.ts" => (NO_ROUTE, Ok(SYNC_TS.serve(head))),
                _ => (NO_ROUTE, Err(not_found())),
            },
            (&Method::POST, Some(route)) => match self.admit_client(route, head).await {
                Ok(authorized) => return Ok(authorized),
                Err(error) => (path, Err(error)),
            },
            _ => (NO_ROUTE, Err(not_found())),
        };
        Err(finish(&self.state, path, result))
    }

    /// Built once, because anyone can request it.
    fn client_document(&self) -> HttpResponse {
        static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
        let version = &self.state.settings.version.version;
        let document = DOCUMENT.get_or_init(|| to_json(&client_document(routes::specs(), version)));
        HttpResponse::json(StatusCode::OK, document.clone())
    }

    async fn admit_client(
        &self,
        route: &'static ClientRoute,
        head: &HttpRequest,
    ) -> Result<AuthorizedRequest, ApiError> {
        let (api, spec) = (&self.state, route.spec);
        let (Some(settings), Endpoint::Handler(handler)) = (&api.settings.client, spec.endpoint)
        else {
            return Err(not_found());
        };
        if self.suspension().is_some() {
            return Err(unavailable("the cluster is being restored"));
        }
        if api.settings.pauses.contains(Pause::Logins) {
            return Err(unavailable("logins are paused"));
        }
        let client = api.client_address(head);
        let principal = authenticate(api, settings, &head.headers, client).await?;
        let now_ms = api.node.now().mono_ms;
        let body_size_max = route.body_size_max();
        let size = body_size(&head.headers, body_size_max);
        let permit = settings.limits.acquire(&principal.uid, size, settings.rate_max, now_ms)?;
        Ok(AuthorizedRequest {
            handler,
            body_size_max,
            declared_body: spec.body.as_ref().map(|body| body.kind),
            action: None,
            has_content_epoch: spec.has_content_epoch,
            path: spec.path.to_owned(),
            origin: None,
            is_upload: false,
            is_dropped_on_disconnect: false,
            has_left: None,
            use_gzip: false,
            client: Some(Box::new(ClientCall { route, principal, permit })),
            req: ApiRequest {
                method: Method::POST,
                headers: HeaderMap::new(),
                params: Params::default(),
                query: Query::parse(&head.query),
                body: Bytes::new(),
                upload: None,
                client,
                caller: Caller::Anonymous,
                dry_run: None,
                count_max: 0,
            },
        })
    }

    pub(super) async fn respond_to_client(
        &self,
        call: Box<ClientCall>,
        req: ApiRequest,
    ) -> HttpResponse {
        let started_ms = self.node().now().mono_ms;
        let result = call.run(&self.state, &req).await;
        if let Some(settings) = &self.state.settings.client {
            let elapsed_ms = self.node().now().mono_ms.saturating_sub(started_ms);
            settings.limits.durations.record(Duration::from_millis(elapsed_ms));
        }
        finish(&self.state, call.route.spec.path, result)
    }

    /// The response to a client request that the listener could not pass to [`Self::respond`].
    /// `authorized` is `None` before [`Self::authorize`].
    pub fn reject_client(
        &self,
        authorized: Option<AuthorizedRequest>,
        rejection: ClientRejection,
    ) -> HttpResponse {
        let size_max = authorized.as_ref().map_or(BODY_SIZE_MAX, AuthorizedRequest::body_size_max);
        let call = authorized.and_then(|authorized| authorized.client);
        let path = call.map_or(NO_ROUTE, |call| call.route.spec.path);
        finish(&self.state, path, Err(rejection.into_error(size_max)))
    }
}

//! Dispatch on the client port (docs/reference/client-api.md).

use std::sync::OnceLock;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use jindou_core::{model::id::Name, request::Principal};

use super::{Api, AuthorizedRequest, safeguards};
use crate::{
    auth::{Caller, client_ip},
    backend::change::{error::unavailable, input::parse},
    client::{
        BODY_SIZE_MAX,
        authenticate::authenticate,
        check_channel,
        gate::Grant,
        limits::UserPermit,
        response::{ClientRejection, NO_ROUTE, finish, preflight},
        routes::{self, ClientRoute},
    },
    docs::client_document,
    json::to_json,
    protocol::{
        error_code::ErrorCode,
        query::Query,
        response::{ApiError, ApiResult, CONTENT_EPOCH},
        types::{HttpRequest, HttpResponse},
    },
    request::{ApiRequest, Params},
    route_spec::{Endpoint, Handler},
};

const DOCUMENT_PATH: &str = "/openapi.json";

/// The client's part of an [`AuthorizedRequest`].
pub(super) struct ClientCall {
    route: &'static ClientRoute,
    principal: Principal,
    _permit: UserPermit,
}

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

impl Api {
    pub(super) async fn authorize_client(
        &self,
        head: &HttpRequest,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        let route = routes::find(&head.path);
        let path = route.map_or(NO_ROUTE, |route| route.spec.path);
        let (path, result) = match (&head.method, route) {
            (&Method::OPTIONS, _) => (path, Ok(preflight())),
            (&Method::GET | &Method::HEAD, _) if head.path == DOCUMENT_PATH => {
                (DOCUMENT_PATH, Ok(self.client_document()))
            }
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
        let client = client_ip(head, &api.settings.login.trusted_proxies);
        let principal = authenticate(api, settings, &head.headers, client).await?;
        let now_ms = api.node.now().mono_ms;
        let permit = settings.limits.acquire(&principal.uid, settings.rate_max, now_ms)?;
        Ok(AuthorizedRequest {
            handler,
            body_size_max: BODY_SIZE_MAX,
            declared_body: spec.body.as_ref().map(|body| body.kind),
            action: None,
            has_content_epoch: spec.has_content_epoch,
            path: spec.path.to_owned(),
            origin: None,
            is_upload: false,
            use_gzip: false,
            client: Some(Box::new(ClientCall { route, principal, _permit: permit })),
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
        handler: Handler,
        req: ApiRequest,
    ) -> HttpResponse {
        let result = self.run_client_handler(&call, handler, &req).await;
        finish(&self.state, call.route.spec.path, result)
    }

    async fn run_client_handler(
        &self,
        call: &ClientCall,
        handler: Handler,
        req: &ApiRequest,
    ) -> ApiResult {
        let ClientRoute { spec, rule } = *call.route;
        let _reservation = self.state.admit_client(req.body.len(), !rule.has_channel()).await?;
        self.state.pace_client().await?;
        safeguards::check(spec.path, spec.body.as_ref().map(|body| body.kind), req)?;
        if rule.has_channel() {
            check_channel(&parse(req)?)?;
        }
        // Read first, so that content is never labelled with a later epoch than its own.
        let epoch = spec.has_content_epoch.then(|| self.state.node.content_epoch());
        let api = self.state.for_client(Grant { principal: call.principal.clone(), rule });
        let mut response = match handler(&api, req).await {
            // The user left one of the channels during the request. A retry omits it.
            Err(ApiError::Coded(ErrorCode::Forbidden, _)) if !rule.has_channel() => {
                return Err(unavailable("a membership changed during the request"));
            }
            result => result?,
        };
        response.headers.extend(epoch.map(|epoch| (CONTENT_EPOCH, HeaderValue::from(epoch))));
        Ok(response)
    }

    /// The response to a client request that the listener could not pass to [`Self::respond`].
    /// `authorized` is `None` before [`Self::authorize`].
    pub fn reject_client(
        &self,
        authorized: Option<AuthorizedRequest>,
        rejection: ClientRejection,
    ) -> HttpResponse {
        let call = authorized.and_then(|authorized| authorized.client);
        let path = call.map_or(NO_ROUTE, |call| call.route.spec.path);
        finish(&self.state, path, Err(rejection.into()))
    }
}

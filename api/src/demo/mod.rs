//! The demo port (docs/develop/demo.md): the chat page, and the backend that an app would have.
//!
//! ```text
//! GET ──► page
//! POST ─► routes ─► login
//!            └────► credentials ─► limits ─► a route of the client API, or of this backend
//! ```
//!
//! Handlers of this backend have an operator's access, so every ID that they use comes from
//! [`ids`]. The [`registry`] assigns them to names. [`jindou_core::model::demo`] confines sessions.

mod accounts;
mod channels;
mod ids;
pub(crate) mod limits;
mod page;
mod registry;
mod routes;
mod stream;

use std::net::IpAddr;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::{HeaderMap, HeaderValue, Method, header::CACHE_CONTROL};

use self::routes::{Action, DemoRoute};
use crate::{
    Api,
    auth::Caller,
    backend::{
        change::{error::unavailable, input::parse},
        conversation::settings,
    },
    client::{
        authenticate::{Audience, check_credentials},
        call::ClientCall,
        response::{ClientRejection, with_code},
        routes as client_routes,
    },
    protocol::{
        query::Query,
        response::{ApiError, ApiResult},
        types::{HttpRequest, HttpResponse},
    },
    request::{ApiRequest, Params},
    state::ApiState,
};

impl Api {
    /// The largest request body on the demo port, in bytes.
    pub const DEMO_BODY_SIZE_MAX: usize = 64 << 10;

    /// Handles a fully buffered request on the demo port (5172).
    pub fn handle_demo(&self, request: HttpRequest) -> LocalBoxFuture<'_, HttpResponse> {
        Box::pin(async move {
            let route = routes::find(&request.path).filter(|_| request.method == Method::POST);
            let Some(route) = route else {
                return page::handle(&request, &self.state.settings.addresses);
            };
            let result = match self.suspension() {
                Some(_) => Err(unavailable("the cluster is being restored")),
                None => call(&self.state, route, request).await,
            };
            let mut response = result.unwrap_or_else(|error| with_code(error).into_response());
            response.headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            response
        })
    }

    /// The response to a request that the listener could not pass to [`Self::handle_demo`].
    pub fn reject_demo(rejection: ClientRejection) -> HttpResponse {
        with_code(rejection.into_error(Self::DEMO_BODY_SIZE_MAX)).into_response()
    }
}

/// An anonymous POST without a query.
fn api_request(client: IpAddr, body: Bytes) -> ApiRequest {
    ApiRequest {
        method: Method::POST,
        headers: HeaderMap::new(),
        params: Params::default(),
        query: Query::default(),
        body,
        upload: None,
        client,
        caller: Caller::Anonymous,
        dry_run: None,
        count_max: 0,
    }
}

async fn call(api: &ApiState, route: &DemoRoute, request: HttpRequest) -> ApiResult {
    if request.body.len() > route.body_size_max {
        return Err(ClientRejection::TooLarge.into_error(route.body_size_max));
    }
    let req = &api_request(api.client_address(&request), request.body);
    // No limit by address: behind a proxy that hides addresses, it would lock everyone out.
    let admit = async || {
        let limits = &api.settings.demo;
        let principal =
            check_credentials(api, &limits.client, &request.headers, Audience::Demo).await?;
        let permit = limits.acquire(&principal.uid, route.cost, api.node.now().mono_ms)?;
        Ok::<_, ApiError>((principal, permit))
    };
    match route.action {
        Action::Login => accounts::login(api, req).await,
        Action::Backend(handler) => {
            let (principal, _permit) = admit().await?;
            handler(api, &principal, req).await
        }
        Action::Client => {
            let (principal, permit) = admit().await?;
            let route = client_routes::find(route.path).ok_or(ApiError::Internal)?;
            if route.rule.has_channel() {
                let channel = ids::channel(&principal.uid, &parse(req)?)?;
                if route.spec.path == settings::PATH {
                    channels::require_slot(api, &channel).await?;
                }
            }
            ClientCall { route, principal, permit }.run(api, req).await
        }
    }
}

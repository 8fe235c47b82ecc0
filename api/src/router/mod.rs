//! Request dispatch: routing, authentication and authorization for every path
//! (docs/reference/http-api.md#authentication).

use std::{future::poll_fn, net::IpAddr, task::Poll};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::Serialize;

use self::{
    matcher::{RouteMatch, Routes},
    permissions::Permissions,
};
use crate::{
    auth::{Access, AuthError, Caller, OperatorCredential, TOKEN, VIEW},
    backend::plugin::install,
    client::{call::ClientCall, response::ClientRejection},
    json::{AnyBody, to_json},
    manager::audit::Source,
    node::{Node, plugin::Upload},
    protocol::{
        gzip,
        query::{Query, decode_for_routes},
        response::{ApiError, CONTENT_EPOCH, Rejection},
        types::{HttpRequest, HttpResponse},
    },
    request::{AdminAction, ApiRequest, DryRun},
    route_spec::{Endpoint, Handler, RouteSpec},
    safeguards,
    settings::ApiSettings,
    state::ApiState,
};

mod client;
mod cors;
mod denial;
pub(crate) mod fuzz;
mod internal;
mod matcher;
mod peer_query;
mod perimeter;
mod permissions;
pub(crate) mod table;

/// The API of a node, as one shard serves it. Cheap to hold per shard; not `Send`.
///
/// ```no_run
/// # async fn serve(node: impl jindou_api::Node + 'static, request: jindou_api::HttpRequest) {
/// let api = jindou_api::Api::new(node, jindou_api::ApiSettings::default());
/// let response = api.handle(request).await;
/// # }
/// ```
pub struct Api {
    pub(crate) state: ApiState,
    routes: Routes,
    permissions: Permissions,
}

/// The port that received a request. The demo port has [`Api::handle_demo`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The backend API port (5001).
    Api,
    /// The manager port (5300).
    Manager,
    /// The dedicated `/metrics` port (`metrics.addr`).
    Metrics,
    /// The client API port (`clientApi.addr`).
    Client,
}

/// The head of a request that is being authorized.
#[derive(Clone, Copy)]
struct Incoming<'a> {
    port: Port,
    head: &'a HttpRequest,
    /// Decoded, and without the prefix of a dry run.
    path: &'a str,
    client: IpAddr,
    is_dry_run: bool,
}

/// A request that is routed and authorized, but whose body is not read yet.
pub struct AuthorizedRequest {
    handler: Handler,
    body_size_max: usize,
    declared_body: Option<AnyBody>,
    action: Option<(AdminAction, Source)>,
    has_content_epoch: bool,
    path: String,
    /// The CORS origin allowed to read the response.
    origin: Option<HeaderValue>,
    is_upload: bool,
    is_dropped_on_disconnect: bool,
    /// Whether the caller has disconnected, if that matters and can be told.
    has_left: Option<Box<dyn Fn() -> bool + Send>>,
    /// Whether to compress the response.
    use_gzip: bool,
    /// Set on the client port.
    client: Option<Box<ClientCall>>,
    req: ApiRequest,
}

impl AuthorizedRequest {
    /// The body size limit.
    #[must_use]
    pub fn body_size_max(&self) -> usize {
        self.body_size_max
    }

    /// The file name, if the body is a plugin upload. Stream it to disk, then call
    /// [`Self::set_upload`].
    #[must_use]
    pub fn upload_file_name(&self) -> Option<&str> {
        self.is_upload.then(|| self.req.query.text("file"))
    }

    /// Lets a request that would be harmful later stop once its caller has disconnected.
    #[must_use]
    pub fn with_caller_check(mut self, has_left: impl Fn() -> bool + Send + 'static) -> Self {
        if self.is_dropped_on_disconnect {
            self.has_left = Some(Box::new(has_left));
        }
        self
    }

    /// Records the result of receiving the upload.
    pub fn set_upload(&mut self, upload: Result<Upload, String>) {
        self.req.upload = Some(upload);
    }
}

const DISCONNECTED: ApiError = ApiError::Static(
    "the request was dropped, because its connection was closed; it may be partly applied, so repeat \
     it, and keep both directions open until the response",
);

/// The path prefix of dry runs. A node without dry-run support has no such path, so it changes
/// nothing.
const DRY_RUN_PREFIX: &str = "/manager/plan";
/// The path prefix of v2's charts.
const CHARTS: &str = "/metrics/";

/// The path prefix of requests that are forwarded to plugins.
const PLUGINS: &str = "/plugins";

/// The Prometheus scrape path.
const METRICS: &str = "/metrics";

/// Whether `path` is `prefix` or lies below it.
fn is_under(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Api {
    /// Creates the API for a shard.
    pub fn new(node: impl Node + 'static, settings: ApiSettings) -> Self {
        Self {
            routes: Routes::new(settings.stress_on, settings.profiling_on),
            permissions: Permissions::new(),
            state: ApiState::new(Box::new(node), settings),
        }
    }

    /// The underlying shard handle.
    pub fn node(&self) -> &dyn Node {
        &*self.state.node
    }

    /// Routes, authenticates and authorizes a request before any of its body is read. Boxed, so
    /// that only this crate compiles the routes.
    ///
    /// # Errors
    /// The final response, if it does not depend on the body.
    pub fn authorize<'a>(
        &'a self,
        port: Port,
        head: &'a HttpRequest,
    ) -> LocalBoxFuture<'a, Result<AuthorizedRequest, HttpResponse>> {
        if port == Port::Client {
            return Box::pin(self.authorize_client(head));
        }
        Box::pin(self.authorize_head(port, head))
    }

    async fn authorize_head(
        &self,
        port: Port,
        head: &HttpRequest,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        let Ok(full_path) = decode_for_routes(&head.path) else {
            return Err(bad_request());
        };
        let dry_run_target =
            full_path.strip_prefix(DRY_RUN_PREFIX).filter(|path| path.starts_with('/'));
        let path = dry_run_target.unwrap_or(&full_path);
        let found = match port {
            Port::Api => self.routes.find(&head.method, path),
            Port::Manager | Port::Metrics => self.routes.find_manager(&head.method, path),
            Port::Client => RouteMatch::NotFound,
        };
        let client = self.state.client_address(head);
        if port == Port::Api && !self.passes_token_check(&head.headers, &found) {
            let reason = "token header does not match managerToken";
            self.state.settings.login.attempts.record_invalid_token();
            self.state.log_rejection(path, &client.to_string(), reason);
            return Err(HttpResponse::empty(StatusCode::UNAUTHORIZED));
        }
        let incoming = Incoming { port, head, path, client, is_dry_run: dry_run_target.is_some() };
        let authorized = self.authorize_route(incoming, found).await;
        authorized.map_err(|mut response| {
            self.add_cors_headers(&mut response.headers, self.allowed_origin(&head.headers));
            response
        })
    }

    /// Whether the manager port serves this path without a login: the login route, the web UI and,
    /// if permitted, metrics and charts.
    fn is_public(&self, path: &str, headers: &HeaderMap) -> bool {
        let may_scrape =
            || self.state.settings.metrics.is_open || self.state.has_metrics_token(headers);
        is_under(path, "/manager/login")
            || is_under(path, "/web")
            || (is_under(path, METRICS) && may_scrape())
    }

    async fn authorize_route(
        &self,
        incoming: Incoming<'_>,
        found: RouteMatch,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        let Incoming { port, head, path, client, is_dry_run } = incoming;
        if port == Port::Api && !self.state.requires_manager_token() && !found.is_health() {
            self.check_perimeter(head, path)
                .map_err(|violation| self.deny_outsider(path, &violation))?;
        }
        if head.method == Method::OPTIONS {
            return Err(HttpResponse::empty(StatusCode::NO_CONTENT));
        }
        let query = Query::parse(&head.query);
        let users = &self.state.settings.login.users;
        let dry_run = match &found {
            RouteMatch::Route(route, _) if is_dry_run => {
                let action = route.action.filter(|action| action.has_dry_run);
                action.map(|action| DryRun { permission: route.access.resource(), action })
            }
            RouteMatch::Route(..) | RouteMatch::Redirect(_) | RouteMatch::NotFound => None,
        };
        if is_dry_run && dry_run.is_none() {
            return Err(HttpResponse::not_found());
        }
        let (caller, is_allowed) = self.identify(incoming, &found, &query).await?;
        if caller.is_guest() && matches!(found, RouteMatch::Route(route, _) if !route.is_for_guests)
        {
            return Err(self.deny_guest(path, client));
        }
        // Read permission is enough for a dry run.
        if !(is_allowed || dry_run.is_some() && caller.may_read(users, VIEW)) {
            return Err(match caller {
                Caller::Anonymous | Caller::Local => {
                    self.deny_tokenless(head, &found, path, client)
                }
                Caller::Manager | Caller::Plugin | Caller::User(_) => self.deny_user(path, client),
            });
        }
        match found {
            RouteMatch::NotFound => Err(HttpResponse::not_found()),
            RouteMatch::Redirect(location) => Err(trailing_slash_redirect(head, location)),
            RouteMatch::Route(route, params) => {
                let is_for_plugin = is_under(path, PLUGINS);
                let mut headers =
                    if is_for_plugin { head.headers.clone() } else { HeaderMap::new() };
                headers.remove(OperatorCredential::HEADER);
                let req = ApiRequest {
                    method: head.method.clone(),
                    headers,
                    params,
                    query,
                    client,
                    caller,
                    dry_run,
                    body: Bytes::new(),
                    upload: None,
                    count_max: self.state.settings.uids_per_request_max,
                };
                self.admit(incoming, route, req)
            }
        }
    }

    /// Authenticates the caller as the port requires, and returns whether it may use the route.
    async fn identify(
        &self,
        incoming: Incoming<'_>,
        found: &RouteMatch,
        query: &Query,
    ) -> Result<(Caller, bool), HttpResponse> {
        let Incoming { port, head, path, client, .. } = incoming;
        let users = &self.state.settings.login.users;
        let identified = match port {
            Port::Client => return Err(HttpResponse::not_found()),
            Port::Metrics if path != METRICS => return Err(HttpResponse::not_found()),
            Port::Metrics => {
                let is_open = self.state.settings.metrics.token.is_none();
                if !(is_open || self.state.has_metrics_token(&head.headers)) {
                    return Err(unauthorized(AuthError::Missing));
                }
                (Caller::Anonymous, true)
            }
            Port::Manager if self.is_public(path, &head.headers) => {
                (self.public_caller(head, query, path).await, true)
            }
            Port::Manager => {
                let caller = self.state.manager_caller(head, query).await.map_err(|error| {
                    if error.is_forged() || head.headers.contains_key(TOKEN) {
                        self.state.settings.login.attempts.record_invalid_token();
                        self.state.log_rejection(path, &client.to_string(), "invalid token");
                    }
                    unauthorized(error)
                })?;
                let is_allowed = matches!(found, RouteMatch::NotFound)
                    || self.permissions.allow_manager(&caller, users, &head.method, path);
                (caller, is_allowed)
            }
            Port::Api => {
                let caller = self.state.caller(head, query).await;
                let is_allowed = matches!(found, RouteMatch::NotFound)
                    || self.permissions.allow(&caller, users, &head.method, path);
                (caller, is_allowed)
            }
        };
        Ok(identified)
    }

    /// Prepares an authorized request for its handler, unless the route cannot take it now.
    fn admit(
        &self,
        incoming: Incoming<'_>,
        route: &RouteSpec,
        req: ApiRequest,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        let Incoming { port, head, path, client, .. } = incoming;
        let handler = match route.endpoint {
            Endpoint::NotImplemented => return Err(not_implemented()),
            Endpoint::Page(page) => return Err(page(path, head)),
            Endpoint::Handler(handler) => handler,
        };
        self.state.settings.pauses.admit(route).map_err(ApiError::into_response)?;
        let is_upload = route.is_upload && req.dry_run.is_none();
        if is_upload && let Err(refusal) = install::check(&self.state, &req) {
            self.state.log_rejection(path, &client.to_string(), &refusal.cause());
            return Err(refusal.into_response());
        }
        let use_gzip =
            port == Port::Manager && !path.starts_with(CHARTS) && gzip::accepts_gzip(&head.headers);
        Ok(AuthorizedRequest {
            handler,
            body_size_max: route.body_size_max,
            declared_body: route.body.as_ref().map(|body| body.kind),
            action: route.action.zip(audit_source(route, port, &req.caller)),
            has_content_epoch: route.has_content_epoch,
            path: path.to_owned(),
            origin: self.allowed_origin(&head.headers),
            is_upload,
            is_dropped_on_disconnect: route.is_dropped_on_disconnect,
            has_left: None,
            use_gzip,
            client: None,
            req,
        })
    }

    /// Identifies the caller of a public path. Callers with read permission may chart more than one
    /// day.
    async fn public_caller(&self, head: &HttpRequest, query: &Query, path: &str) -> Caller {
        if !path.starts_with(CHARTS) {
            return Caller::Anonymous;
        }
        let known = self.state.manager_caller(head, query).await.ok();
        let reader = known.filter(|caller| caller.may_read(&self.state.settings.login.users, VIEW));
        reader.unwrap_or(Caller::Anonymous)
    }

    /// Runs the handler of an authorized request.
    pub fn respond(
        &self,
        mut authorized: AuthorizedRequest,
        body: Bytes,
    ) -> LocalBoxFuture<'_, HttpResponse> {
        if let Some(call) = authorized.client.take() {
            let req = ApiRequest { body, ..authorized.req };
            return Box::pin(self.respond_to_client(call, req));
        }
        Box::pin(self.run_handler(authorized, body))
    }

    async fn run_handler(&self, authorized: AuthorizedRequest, body: Bytes) -> HttpResponse {
        // Read first, so that content is never labelled with a later epoch than its own.
        let epoch = authorized.has_content_epoch.then(|| self.state.node.content_epoch());
        let AuthorizedRequest { handler, action, path, origin, use_gzip, mut req, .. } = authorized;
        req.body = body;
        // Plugins define their own options, and a plan changes nothing.
        let mut result = if !is_under(&path, PLUGINS)
            && req.dry_run.is_none()
            && let Err(error) = safeguards::check(&path, authorized.declared_body, &req)
        {
            Err(error)
        } else {
            // A caller that has given up may already have sent the opposite request.
            let mut handling = handler(&self.state, &req);
            poll_fn(|context| match &authorized.has_left {
                Some(has_left) if has_left() => Poll::Ready(Err(DISCONNECTED)),
                _ => handling.as_mut().poll(context),
            })
            .await
        };
        if let Some(dry_run_target) = req.dry_run {
            result = result.or_else(|error| Ok(dry_run_target.rejected(&error)));
        } else if let Some((action, source)) = action {
            Box::pin(self.state.record_action(action, source, &req, &result)).await;
        }
        if let (Ok(response), Some(epoch)) = (&mut result, epoch) {
            response.headers.insert(CONTENT_EPOCH, epoch.into());
        }
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                // Overload rejects thousands of users, whose lines would crowd out all others.
                let is_overload = matches!(error, ApiError::Rejected(Rejection::Overload));
                let subject = if is_overload { req.client.to_string() } else { req.log_subject() };
                self.state.log_rejection(&path, &subject, &error.cause());
                error.into_response()
            }
        };
        self.add_cors_headers(&mut response.headers, origin);
        if use_gzip {
            Box::pin(gzip::compress(self.node(), &mut response)).await;
        }
        response
    }

    /// Handles a fully buffered request on the API port (5001).
    pub async fn handle(&self, request: HttpRequest) -> HttpResponse {
        self.serve(Port::Api, request).await
    }

    pub(crate) async fn serve(&self, port: Port, request: HttpRequest) -> HttpResponse {
        match self.authorize(port, &request).await {
            Ok(authorized) if request.body.len() > authorized.body_size_max() => {
                if port == Port::Client {
                    return self.reject_client(Some(authorized), ClientRejection::TooLarge);
                }
                HttpResponse::empty(StatusCode::PAYLOAD_TOO_LARGE)
            }
            Ok(authorized) => self.respond(authorized, request.body).await,
            Err(response) => response,
        }
    }

    /// Whether the manager token allows the request. Health checks pass without it, so that a
    /// container's check works (docs/operate/health.md).
    fn passes_token_check(&self, headers: &HeaderMap, found: &RouteMatch) -> bool {
        !self.state.requires_manager_token()
            || found.is_health()
            || self.state.has_manager_token(headers)
    }
}

/// The audit list that records a call, if any.
fn audit_source(route: &RouteSpec, port: Port, caller: &Caller) -> Option<Source> {
    let may_be_backend = port == Port::Api && !matches!(caller, Caller::User(_));
    if route.action?.is_destructive && may_be_backend {
        return Some(Source::Backend);
    }
    // Backends routinely close connections and bind users, so those requests are not audited.
    // Installs always are.
    let is_routine = may_be_backend
        && !route.is_upload
        && matches!(route.access, Access::WriteOrAnonymous(_) | Access::WriteWithToken(_));
    (!is_routine && *caller != Caller::Anonymous).then_some(Source::Operator)
}

/// Redirects to the path with its trailing slash added or removed.
fn trailing_slash_redirect(head: &HttpRequest, mut location: String) -> HttpResponse {
    if !head.query.is_empty() {
        location = format!("{location}?{}", head.query);
    }
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    let status =
        if is_get { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    HttpResponse::redirect(status, &location)
}

/// A known v2 path that this version does not serve.
fn not_implemented() -> HttpResponse {
    HttpResponse::json(
        StatusCode::NOT_IMPLEMENTED,
        Bytes::from_static(br#"{"msg":"not implemented yet","status":501}"#),
    )
}

/// The response to a malformed path.
fn bad_request() -> HttpResponse {
    HttpResponse::text(
        StatusCode::BAD_REQUEST,
        HeaderValue::from_static("text/plain; charset=utf-8"),
        Bytes::from_static(b"400 Bad Request"),
    )
}

/// The manager port's response to an unauthenticated caller (docs/reference/manager-api.md#manager-port).
fn unauthorized(error: AuthError) -> HttpResponse {
    #[derive(Serialize)]
    struct Body {
        error: String,
    }

    HttpResponse::json(StatusCode::UNAUTHORIZED, to_json(&Body { error: error.to_string() }))
}

#[cfg(test)]
mod tests;

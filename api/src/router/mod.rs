//! Request dispatch: routing, authentication and authorization for every path
//! (docs/reference/http-api.md#who-is-let-in).

use std::{cell::RefCell, net::IpAddr, rc::Rc};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use jindou_core::{memory_budget::Queue, util::rejection_log::RejectionLog};
use serde::Serialize;

use crate::{
    auth::{Access, AuthError, CONTENTS, Caller, Permissions, TOKEN, VIEW, client_ip},
    backend::{
        admission::Admission,
        message::json_cache::MessageJsonCache,
        plugin::install::{self, Upload},
    },
    demo,
    json::{self, Field, ParseError, body, to_json},
    manager::{audit::AdminAction, dry_run::DryRun},
    node::Node,
    protocol::{
        query::{Query, decode_for_routes},
        response::ApiError,
        types::{HttpRequest, HttpResponse},
    },
    routes::{Endpoint, Handler, Params, RouteMatch, Routes},
    settings::ApiSettings,
};

pub(crate) mod cluster_keys;
mod cors;
mod internal;

/// The API of a node, as one shard serves it. Cheap to hold per shard; not `Send`.
///
/// ```no_run
/// # async fn serve(node: impl jindou_api::Node + 'static, request: jindou_api::HttpRequest) {
/// let api = jindou_api::Api::new(node, jindou_api::ApiSettings::default());
/// let response = api.handle(request).await;
/// # }
/// ```
pub struct Api {
    pub(crate) node: Box<dyn Node>,
    pub(crate) settings: ApiSettings,
    /// Shared with responses that are being serialized.
    pub(crate) message_cache: Rc<MessageJsonCache>,
    pub(crate) admission: Admission,
    routes: Routes,
    permissions: Permissions,
    rejection_log: RefCell<RejectionLog>,
}

/// The port that received a request. The demo port has no API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The backend API port (5001).
    Api,
    /// The manager port (5300).
    Manager,
    /// The dedicated `/metrics` port (`metrics.addr`).
    Metrics,
}

/// A request that is routed and authorized, but whose body is not read yet.
pub struct AuthorizedRequest {
    handler: Handler,
    body_size_max: usize,
    action: Option<AdminAction>,
    path: String,
    /// The CORS origin allowed to read the response.
    origin: Option<HeaderValue>,
    is_upload: bool,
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

    /// Records the result of receiving the upload.
    pub fn set_upload(&mut self, upload: Result<Upload, String>) {
        self.req.upload = Some(upload);
    }
}

/// A routed request, as passed to handlers.
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    /// Set only for requests forwarded to plugins.
    pub(crate) headers: HeaderMap,
    pub(crate) params: Params,
    pub(crate) query: Query,
    pub(crate) body: Bytes,
    /// The uploaded file, which replaces `body`.
    pub(crate) upload: Option<Result<Upload, String>>,
    /// The client address, skipping trusted proxies.
    pub(crate) client: IpAddr,
    pub(crate) caller: Caller,
    /// Set if the request is a dry run.
    pub(crate) dry_run: Option<DryRun>,
    /// The maximum length of lists in the body.
    count_max: usize,
}

/// The floor for the parser's list limit, so that routes with their own limit can report it.
const COUNT_MIN: usize = 10_000;
/// The largest body that is parsed again to log its subject.
const SUBJECT_BODY_SIZE_MAX: usize = 64 << 10;

body! {
    /// The common body fields that identify a request's subject.
    Who { uid: String, from_uid: String, login_uid: String, channel_id: String, }
}

impl ApiRequest {
    pub(crate) fn parse_body<T: Field + Default>(&self) -> Result<T, ParseError> {
        json::read(&self.body, self.count_max.max(COUNT_MIN))
    }

    /// Parses a body that is a potentially long list, yielding periodically.
    pub(crate) async fn parse_list<T: Field + Default>(
        &self,
        node: &dyn Node,
    ) -> Result<Vec<T>, ParseError> {
        let count_max = self.count_max.max(COUNT_MIN);
        json::read_list(&self.body, count_max, || node.yield_now()).await
    }

    /// The request's subject for logging, falling back to the client address.
    fn log_subject(&self) -> String {
        let subject = if self.body.len() > SUBJECT_BODY_SIZE_MAX {
            None
        } else {
            self.parse_body::<Who>().ok()
        };
        let Who { uid, from_uid, login_uid, channel_id } = subject.unwrap_or_default();
        let names = [uid, from_uid, login_uid, channel_id];
        let named: Vec<String> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if named.is_empty() { self.client.to_string() } else { named.join(" ") }
    }
}

/// The path prefix of dry runs. A node without dry-run support has no such path, so it changes
/// nothing.
const DRY_RUN_PREFIX: &str = "/manager/plan";
/// The path prefix of v2's charts.
const CHARTS: &str = "/metrics/";

/// The Prometheus scrape path.
const METRICS: &str = "/metrics";

/// Whether `path` is `prefix` or lies below it.
fn is_under(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The overall timeout of an HTTP request that makes sequential shard requests, each of which could
/// take nearly as long.
const REQUEST_TIMEOUT_MS: u64 = 6_000;

impl Api {
    /// Creates the API for a shard.
    pub fn new(node: impl Node + 'static, settings: ApiSettings) -> Self {
        Self {
            routes: Routes::new(settings.stress_on, settings.profiling_on),
            admission: Admission::new(settings.queue_limits.get(Queue::Sends)),
            node: Box::new(node),
            settings,
            message_cache: Rc::default(),
            permissions: Permissions::new(),
            rejection_log: RefCell::default(),
        }
    }

    /// The underlying shard handle.
    pub fn node(&self) -> &dyn Node {
        &*self.node
    }

    /// The deadline of a request that starts now, for [`Node::request_until`].
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.node.now().mono_ms + REQUEST_TIMEOUT_MS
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
        };
        let client = client_ip(head, &self.settings.login.trusted_proxies);
        if port == Port::Api && !self.passes_token_check(&head.headers, &found) {
            let reason = "token header does not match managerToken";
            self.settings.login.attempts.record_invalid_token();
            self.log_rejection(path, &client.to_string(), reason);
            return Err(HttpResponse::empty(StatusCode::UNAUTHORIZED));
        }
        let authorized = self
            .authorize_route((port, head), found, (path, dry_run_target.is_some()), client)
            .await;
        authorized.map_err(|mut response| {
            self.add_cors_headers(&mut response.headers, self.allowed_origin(&head.headers));
            response
        })
    }

    /// Whether the manager port serves this path without a login: the login route, the web UI and,
    /// if permitted, metrics and charts.
    fn is_public(&self, path: &str, headers: &HeaderMap) -> bool {
        let may_scrape = || self.settings.metrics.is_open || self.has_metrics_token(headers);
        is_under(path, "/manager/login")
            || is_under(path, "/web")
            || (is_under(path, METRICS) && may_scrape())
    }

    async fn authorize_route(
        &self,
        (port, head): (Port, &HttpRequest),
        found: RouteMatch,
        (path, is_dry_run): (&str, bool),
        client: IpAddr,
    ) -> Result<AuthorizedRequest, HttpResponse> {
        if head.method == Method::OPTIONS {
            return Err(HttpResponse::empty(StatusCode::NO_CONTENT));
        }
        let query = Query::parse(&head.query);
        let users = &self.settings.login.users;
        let dry_run = match &found {
            RouteMatch::Route(row, _) if is_dry_run => {
                row.action.map(|action| DryRun { permission: row.access.resource(), action })
            }
            RouteMatch::Route(..) | RouteMatch::Redirect(_) | RouteMatch::NotFound => None,
        };
        if is_dry_run && dry_run.is_none() {
            return Err(HttpResponse::not_found());
        }
        let (caller, is_allowed) = match port {
            Port::Metrics if path != METRICS => return Err(HttpResponse::not_found()),
            Port::Metrics => {
                let is_open = self.settings.metrics.token.is_none();
                if !(is_open || self.has_metrics_token(&head.headers)) {
                    return Err(unauthorized(AuthError::Missing));
                }
                (Caller::Anonymous, true)
            }
            Port::Manager if self.is_public(path, &head.headers) => {
                (self.public_caller(head, &query, path).await, true)
            }
            Port::Manager => {
                let caller = self.manager_caller(head, &query).await.map_err(|error| {
                    if error.is_forged() || head.headers.contains_key(TOKEN) {
                        self.settings.login.attempts.record_invalid_token();
                        self.log_rejection(path, &client.to_string(), "invalid token");
                    }
                    unauthorized(error)
                })?;
                let is_allowed = matches!(found, RouteMatch::NotFound)
                    || self.permissions.allow_manager(&caller, users, &head.method, path);
                (caller, is_allowed)
            }
            Port::Api => {
                let mut caller = self.caller(head, &query).await;
                // A local reverse proxy that sets no forwarding headers also looks local.
                if caller == Caller::Local
                    && self.permissions.requires_operator(&head.method, path)
                    && !self.node.is_operator_process(head.peer).await
                {
                    caller = Caller::Anonymous;
                }
                let is_allowed = self.permissions.allow(&caller, users, &head.method, path);
                (caller, is_allowed)
            }
        };
        // Read permission is enough for a dry run.
        if !(is_allowed || dry_run.is_some() && caller.may_read(users, VIEW)) {
            self.settings.login.attempts.record_denied();
            self.log_rejection(path, &client.to_string(), "permission denied");
            return Err(ApiError::Forbidden.into_response());
        }
        match found {
            RouteMatch::NotFound => Err(HttpResponse::not_found()),
            RouteMatch::Redirect(location) => Err(trailing_slash_redirect(head, location)),
            RouteMatch::Route(row, params) => {
                let handler = match row.endpoint {
                    Endpoint::NotImplemented => return Err(not_implemented()),
                    Endpoint::Page(page) => return Err(page(path, head)),
                    Endpoint::Handler(handler) => handler,
                };
                // Backends routinely close connections and bind users, so those requests are not
                // audited. Installs always are.
                let is_backend = port == Port::Api
                    && !row.is_upload
                    && matches!(
                        row.access,
                        Access::WriteOrAnonymous(_) | Access::WriteWithToken(_)
                    )
                    && !matches!(caller, Caller::User(_));
                let (body_size_max, action) =
                    (row.body_size_max, row.action.filter(|_| !is_backend));
                let origin = self.allowed_origin(&head.headers);
                let count_max = self.settings.uids_per_request_max;
                let is_for_plugin = is_under(path, "/plugins");
                let headers = if is_for_plugin { head.headers.clone() } else { HeaderMap::new() };
                let (method, body) = (head.method.clone(), Bytes::new());
                let req = ApiRequest {
                    method,
                    headers,
                    params,
                    query,
                    client,
                    caller,
                    dry_run,
                    body,
                    upload: None,
                    count_max,
                };
                let is_upload = row.is_upload && dry_run.is_none();
                if is_upload && let Err(refusal) = install::check(self, &req) {
                    self.log_rejection(path, &client.to_string(), &refusal.cause());
                    return Err(refusal.into_response());
                }
                let path = path.to_owned();
                Ok(AuthorizedRequest {
                    handler,
                    body_size_max,
                    action,
                    path,
                    origin,
                    is_upload,
                    req,
                })
            }
        }
    }

    /// Identifies the caller of a public path. Callers with read permission may chart more than one
    /// day.
    async fn public_caller(&self, head: &HttpRequest, query: &Query, path: &str) -> Caller {
        if !path.starts_with(CHARTS) {
            return Caller::Anonymous;
        }
        let known = self.manager_caller(head, query).await.ok();
        let reader = known.filter(|caller| caller.may_read(&self.settings.login.users, VIEW));
        reader.unwrap_or(Caller::Anonymous)
    }

    /// Runs the handler of an authorized request.
    pub fn respond(
        &self,
        authorized: AuthorizedRequest,
        body: Bytes,
    ) -> LocalBoxFuture<'_, HttpResponse> {
        Box::pin(self.run_handler(authorized, body))
    }

    async fn run_handler(&self, authorized: AuthorizedRequest, body: Bytes) -> HttpResponse {
        let AuthorizedRequest { handler, action, path, origin, mut req, .. } = authorized;
        req.body = body;
        let mut result = handler.dispatch(self, &req).await;
        if let Some(dry_run_target) = req.dry_run {
            result = result.or_else(|error| Ok(dry_run_target.rejected(&error)));
        } else if let Some(action) = action {
            Box::pin(self.record_action(action, &req, &result)).await;
        }
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                self.log_rejection(&path, &req.log_subject(), &error.cause());
                error.into_response()
            }
        };
        self.add_cors_headers(&mut response.headers, origin);
        response
    }

    /// Handles a fully buffered request on the API port (5001).
    pub async fn handle(&self, request: HttpRequest) -> HttpResponse {
        self.serve(Port::Api, request).await
    }

    pub(crate) async fn serve(&self, port: Port, request: HttpRequest) -> HttpResponse {
        match self.authorize(port, &request).await {
            Ok(authorized) if request.body.len() > authorized.body_size_max() => {
                HttpResponse::empty(StatusCode::PAYLOAD_TOO_LARGE)
            }
            Ok(authorized) => self.respond(authorized, request.body).await,
            Err(response) => response,
        }
    }

    /// Whether the caller may read message payloads.
    pub(crate) fn may_read_payloads(&self, req: &ApiRequest) -> bool {
        req.caller.may_read(&self.settings.login.users, CONTENTS)
    }

    /// Logs a rejected request. Repeats are rate-limited.
    pub(crate) fn log_rejection(&self, operation: &str, subject: &str, reason: &str) {
        let now_ms = self.node.now().mono_ms;
        if let Some(line) = self.rejection_log.borrow_mut().line(operation, subject, reason, now_ms)
        {
            self.node.warn(&line);
        }
    }

    /// Logs a rate-limited warning about a likely mistake by the caller.
    pub(crate) fn warn_rate_limited(&self, text: &str) {
        if self.rejection_log.borrow_mut().should_warn(text, self.node.now().mono_ms) {
            self.node.warn(text);
        }
    }

    /// Handles a request on the demo port (5172).
    pub fn handle_demo(&self, request: &HttpRequest) -> HttpResponse {
        demo::handle(request, &self.settings.addresses)
    }

    /// Whether the manager token allows the request. Health checks pass without it, so that a
    /// container's check works (docs/operate/health.md).
    fn passes_token_check(&self, headers: &HeaderMap, found: &RouteMatch) -> bool {
        !self.requires_manager_token()
            || matches!(found, RouteMatch::Route(row, _) if row.is_health)
            || self.has_manager_token(headers)
    }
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

/// The manager port's response to an unauthenticated caller (docs/reference/http-api.md#manager-port).
fn unauthorized(error: AuthError) -> HttpResponse {
    #[derive(Serialize)]
    struct Body {
        error: String,
    }

    HttpResponse::json(StatusCode::UNAUTHORIZED, to_json(&Body { error: error.to_string() }))
}

#[cfg(test)]
mod tests;

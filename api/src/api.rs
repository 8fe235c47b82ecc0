//! Request dispatch: routing, authentication and authorization for every path
//! (docs/http-api.md#who-is-let-in).

use std::{cell::RefCell, net::IpAddr, rc::Rc};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use jindou_core::{budget::Queue, refusals::Refusals};
use serde::Serialize;

use crate::{
    admission::Admission,
    audit::Act,
    demo,
    http::{HttpRequest, HttpResponse},
    json::{self, Field, ReadError, body, to_json},
    manager::{CONTENTS, Caller, Need, Refused, Rights, TOKEN, VIEW, client_ip},
    message::texts::MessageTexts,
    node::Node,
    plan::Planned,
    plugin::install::{self, Upload},
    query::{Query, decode_for_routes},
    response::Refusal,
    routes::{Behind, Found, Handler, Params, Routes},
    settings::ApiSettings,
};

pub(crate) mod cluster_keys;
mod inside;
mod origins;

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
    pub(crate) texts: Rc<MessageTexts>,
    pub(crate) admission: Admission,
    routes: Routes,
    rights: Rights,
    refusals: RefCell<Refusals>,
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
pub struct Judged {
    handler: Handler,
    body_size_max: usize,
    act: Option<Act>,
    path: String,
    /// The CORS origin allowed to read the response.
    origin: Option<HeaderValue>,
    takes_file: bool,
    call: Call,
}

impl Judged {
    /// The body size limit.
    #[must_use]
    pub fn body_size_max(&self) -> usize {
        self.body_size_max
    }

    /// The file name, if the body is a plugin upload. Stream it to disk, then call
    /// [`Self::set_upload`].
    #[must_use]
    pub fn file(&self) -> Option<&str> {
        self.takes_file.then(|| self.call.query.text("file"))
    }

    /// Records the result of receiving the upload.
    pub fn has_taken(&mut self, upload: Result<Upload, String>) {
        self.call.upload = Some(upload);
    }
}

/// A routed request, as passed to handlers.
pub(crate) struct Call {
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
    pub(crate) plan_of: Option<Planned>,
    /// The maximum length of lists in the body.
    count_max: usize,
}

/// The floor for the parser's list limit, so that routes with their own limit can report it.
const COUNT_MIN: usize = 10_000;
/// The largest body that is parsed again to log its subject.
const WHO_SIZE_MAX: usize = 64 << 10;

body! {
    /// The common body fields that identify a request's subject.
    Who { uid: String, from_uid: String, login_uid: String, channel_id: String, }
}

impl Call {
    pub(crate) fn read<T: Field + Default>(&self) -> Result<T, ReadError> {
        json::read(&self.body, self.count_max.max(COUNT_MIN))
    }

    /// Parses a body that is a potentially long list, yielding periodically.
    pub(crate) async fn read_list<T: Field + Default>(
        &self,
        node: &dyn Node,
    ) -> Result<Vec<T>, ReadError> {
        let count_max = self.count_max.max(COUNT_MIN);
        json::read_list(&self.body, count_max, || node.pause()).await
    }

    /// The request's subject for logging, falling back to the client address.
    fn who(&self) -> String {
        let who = if self.body.len() > WHO_SIZE_MAX { None } else { self.read::<Who>().ok() };
        let Who { uid, from_uid, login_uid, channel_id } = who.unwrap_or_default();
        let names = [uid, from_uid, login_uid, channel_id];
        let named: Vec<String> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if named.is_empty() { self.client.to_string() } else { named.join(" ") }
    }
}

/// The path prefix of dry runs. A node without dry-run support has no such path, so it changes
/// nothing.
const PLAN: &str = "/manager/plan";
/// The path prefix of v2's charts.
const CHARTS: &str = "/metrics/";

/// The Prometheus scrape path.
const METRICS: &str = "/metrics";

/// Whether `path` is `prefix` or lies below it.
fn is_in(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The overall timeout of an HTTP request that makes sequential shard requests, each of which could
/// take nearly as long.
const CALL_MS_MAX: u64 = 6_000;

impl Api {
    /// Creates the API for a shard.
    pub fn new(node: impl Node + 'static, settings: ApiSettings) -> Self {
        Self {
            routes: Routes::new(settings.stress_on, settings.profiling_on),
            admission: Admission::new(settings.queue_limits.get(Queue::Sends)),
            node: Box::new(node),
            settings,
            texts: Rc::default(),
            rights: Rights::new(),
            refusals: RefCell::default(),
        }
    }

    /// The underlying shard handle.
    pub fn node(&self) -> &dyn Node {
        &*self.node
    }

    /// The deadline of a request that starts now, for [`Node::request_until`].
    pub(crate) fn until_ms(&self) -> u64 {
        self.node.now().mono_ms + CALL_MS_MAX
    }

    /// Routes, authenticates and authorizes a request before any of its body is read. Boxed, so
    /// that only this crate compiles the routes.
    ///
    /// # Errors
    /// The final response, if it does not depend on the body.
    pub fn judge<'a>(
        &'a self,
        port: Port,
        head: &'a HttpRequest,
    ) -> LocalBoxFuture<'a, Result<Judged, HttpResponse>> {
        Box::pin(self.judge_head(port, head))
    }

    async fn judge_head(&self, port: Port, head: &HttpRequest) -> Result<Judged, HttpResponse> {
        let Ok(whole) = decode_for_routes(&head.path) else {
            return Err(bad_request());
        };
        let planned = whole.strip_prefix(PLAN).filter(|path| path.starts_with('/'));
        let path = planned.unwrap_or(&whole);
        let found = match port {
            Port::Api => self.routes.find(&head.method, path),
            Port::Manager | Port::Metrics => self.routes.find_manager(&head.method, path),
        };
        let client = client_ip(head, &self.settings.login.trusted_proxies);
        if port == Port::Api && !self.may_pass(&head.headers, &found) {
            let why = "token header does not match managerToken";
            self.settings.login.attempts.refused_token();
            self.tell_refused(path, &client.to_string(), why);
            return Err(HttpResponse::empty(StatusCode::UNAUTHORIZED));
        }
        let judged = self.judge_path((port, head), found, (path, planned.is_some()), client).await;
        judged.map_err(|mut response| {
            self.allow_origin(&mut response.headers, self.origin(&head.headers));
            response
        })
    }

    /// Whether the manager port serves this path without a login: the login route, the web UI and,
    /// if permitted, metrics and charts.
    fn is_open(&self, path: &str, headers: &HeaderMap) -> bool {
        let may_measure = || self.settings.metrics.is_open || self.shows_metrics_token(headers);
        is_in(path, "/manager/login")
            || is_in(path, "/web")
            || (is_in(path, METRICS) && may_measure())
    }

    async fn judge_path(
        &self,
        (port, head): (Port, &HttpRequest),
        found: Found,
        (path, is_plan): (&str, bool),
        client: IpAddr,
    ) -> Result<Judged, HttpResponse> {
        if head.method == Method::OPTIONS {
            return Err(HttpResponse::empty(StatusCode::NO_CONTENT));
        }
        let query = Query::parse(&head.query);
        let users = &self.settings.login.users;
        let plan_of = match &found {
            Found::Row(row, _) if is_plan => {
                row.act.map(|act| Planned { right: row.need.resource(), act })
            }
            Found::Row(..) | Found::Elsewhere(_) | Found::Nothing => None,
        };
        if is_plan && plan_of.is_none() {
            return Err(HttpResponse::not_found());
        }
        let (caller, may) = match port {
            Port::Metrics if path != METRICS => return Err(HttpResponse::not_found()),
            Port::Metrics => {
                let is_open = self.settings.metrics.token.is_none();
                if !(is_open || self.shows_metrics_token(&head.headers)) {
                    return Err(unknown_caller(Refused::Missing));
                }
                (Caller::Anyone, true)
            }
            Port::Manager if self.is_open(path, &head.headers) => {
                (self.visitor(head, &query, path).await, true)
            }
            Port::Manager => {
                let caller = self.manager_caller(head, &query).await.map_err(|refused| {
                    if refused.is_guess() || head.headers.contains_key(TOKEN) {
                        self.settings.login.attempts.refused_token();
                        self.tell_refused(path, &client.to_string(), "invalid token");
                    }
                    unknown_caller(refused)
                })?;
                let may = matches!(found, Found::Nothing)
                    || self.rights.allow_manager(&caller, users, &head.method, path);
                (caller, may)
            }
            Port::Api => {
                let mut caller = self.caller(head, &query).await;
                // A local reverse proxy that sets no forwarding headers also looks local.
                if caller == Caller::Local
                    && self.rights.is_for_known(&head.method, path)
                    && !self.node.is_operators(head.peer).await
                {
                    caller = Caller::Anyone;
                }
                let may = self.rights.allow(&caller, users, &head.method, path);
                (caller, may)
            }
        };
        // Read permission is enough for a dry run.
        if !(may || plan_of.is_some() && caller.may_read(users, VIEW)) {
            self.settings.login.attempts.refused_right();
            self.tell_refused(path, &client.to_string(), "permission denied");
            return Err(Refusal::NoRight.into_response());
        }
        match found {
            Found::Nothing => Err(HttpResponse::not_found()),
            Found::Elsewhere(place) => Err(elsewhere(head, place)),
            Found::Row(row, params) => {
                let handler = match row.behind {
                    Behind::Later => return Err(not_implemented()),
                    Behind::Page(page) => return Err(page(path, head)),
                    Behind::Handler(handler) => handler,
                };
                // Backends routinely close connections and bind users, so those requests are not
                // audited. Installs always are.
                let is_back_end = port == Port::Api
                    && !row.takes_file
                    && matches!(row.need, Need::Known(_) | Need::Shown(_))
                    && !matches!(caller, Caller::User(_));
                let (body_size_max, act) = (row.body_size_max, row.act.filter(|_| !is_back_end));
                let origin = self.origin(&head.headers);
                let count_max = self.settings.uids_per_request_max;
                let is_for_plugin = is_in(path, "/plugins");
                let headers = if is_for_plugin { head.headers.clone() } else { HeaderMap::new() };
                let (method, body) = (head.method.clone(), Bytes::new());
                let call = Call {
                    method,
                    headers,
                    params,
                    query,
                    client,
                    caller,
                    plan_of,
                    body,
                    upload: None,
                    count_max,
                };
                let takes_file = row.takes_file && plan_of.is_none();
                if takes_file && let Err(refusal) = install::check(self, &call) {
                    self.tell_refused(path, &client.to_string(), &refusal.cause());
                    return Err(refusal.into_response());
                }
                let path = path.to_owned();
                Ok(Judged { handler, body_size_max, act, path, origin, takes_file, call })
            }
        }
    }

    /// Identifies the caller of a public path. Callers with read permission may chart more than one
    /// day.
    async fn visitor(&self, head: &HttpRequest, query: &Query, path: &str) -> Caller {
        if !path.starts_with(CHARTS) {
            return Caller::Anyone;
        }
        let known = self.manager_caller(head, query).await.ok();
        let reader = known.filter(|caller| caller.may_read(&self.settings.login.users, VIEW));
        reader.unwrap_or(Caller::Anyone)
    }

    /// Runs the handler of an authorized request.
    pub fn answer(&self, judged: Judged, body: Bytes) -> LocalBoxFuture<'_, HttpResponse> {
        Box::pin(self.answer_whole(judged, body))
    }

    async fn answer_whole(&self, judged: Judged, body: Bytes) -> HttpResponse {
        let Judged { handler, act, path, origin, mut call, .. } = judged;
        call.body = body;
        let mut result = handler.answer(self, &call).await;
        if let Some(planned) = call.plan_of {
            result = result.or_else(|refusal| Ok(planned.refused(&refusal)));
        } else if let Some(act) = act {
            Box::pin(self.note_act(act, &call, &result)).await;
        }
        let mut response = match result {
            Ok(response) => response,
            Err(refusal) => {
                self.tell_refused(&path, &call.who(), &refusal.cause());
                refusal.into_response()
            }
        };
        self.allow_origin(&mut response.headers, origin);
        response
    }

    /// Handles a fully buffered request on the API port (5001).
    pub async fn handle(&self, request: HttpRequest) -> HttpResponse {
        self.serve(Port::Api, request).await
    }

    pub(crate) async fn serve(&self, port: Port, request: HttpRequest) -> HttpResponse {
        match self.judge(port, &request).await {
            Ok(judged) if request.body.len() > judged.body_size_max() => {
                HttpResponse::empty(StatusCode::PAYLOAD_TOO_LARGE)
            }
            Ok(judged) => self.answer(judged, request.body).await,
            Err(response) => response,
        }
    }

    /// Whether the caller may read message payloads.
    pub(crate) fn shows_contents(&self, call: &Call) -> bool {
        call.caller.may_read(&self.settings.login.users, CONTENTS)
    }

    /// Logs a rejected request. Repeats are rate-limited.
    pub(crate) fn tell_refused(&self, what: &str, who: &str, why: &str) {
        let now_ms = self.node.now().mono_ms;
        if let Some(line) = self.refusals.borrow_mut().tell(what, who, why, now_ms) {
            self.node.warn(&line);
        }
    }

    /// Logs a rate-limited warning about a likely mistake by the caller.
    pub(crate) fn hint(&self, text: &str) {
        if self.refusals.borrow_mut().reminds(text, self.node.now().mono_ms) {
            self.node.warn(text);
        }
    }

    /// Handles a request on the demo port (5172).
    pub fn handle_demo(&self, request: &HttpRequest) -> HttpResponse {
        demo::answer(request, &self.settings.addresses)
    }

    /// Whether the manager token allows the request. Health checks pass without it, so that a
    /// container's check works (docs/health.md).
    fn may_pass(&self, headers: &HeaderMap, found: &Found) -> bool {
        !self.wants_manager_token()
            || matches!(found, Found::Row(row, _) if row.is_health)
            || self.shows_manager_token(headers)
    }
}

/// Redirects to the path with its trailing slash added or removed.
fn elsewhere(head: &HttpRequest, mut place: String) -> HttpResponse {
    if !head.query.is_empty() {
        place = format!("{place}?{}", head.query);
    }
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    let status =
        if is_get { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
    HttpResponse::redirect(status, &place)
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

/// The manager port's response to an unauthenticated caller (docs/http-api.md#manager-port).
fn unknown_caller(refused: Refused) -> HttpResponse {
    #[derive(Serialize)]
    struct Body {
        error: String,
    }

    HttpResponse::json(StatusCode::UNAUTHORIZED, to_json(&Body { error: refused.to_string() }))
}

#[cfg(test)]
mod tests;

//! The declaration of a route, with all its metadata.

use futures::future::LocalBoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::{
    auth::Access,
    json::{AnyBody, Field},
    protocol::{
        response::ApiResult,
        types::{HttpRequest, HttpResponse},
    },
    request::{AdminAction, ApiRequest, Describe},
    state::{ApiState, Messaging},
};

/// A route.
#[derive(Debug)]
pub(crate) struct RouteSpec {
    pub(crate) verb: Verb,
    /// Parameters are in braces; `{*path}` matches the rest.
    pub(crate) path: &'static str,
    pub(crate) ports: Ports,
    pub(crate) access: Access,
    /// A one-line description.
    pub(crate) summary: &'static str,
    /// Example path and query parameters: `id=1&limit=20`.
    pub(crate) params: &'static str,
    pub(crate) body: Option<Body>,
    /// The fields that the body must have. Only the documentation reads this.
    pub(crate) required: &'static [&'static str],
    /// The OpenAPI operation ID.
    pub(crate) id: &'static str,
    pub(crate) success: Success,
    /// The body is a file that is streamed to disk.
    pub(crate) is_upload: bool,
    /// It stops when its caller disconnects, because it could otherwise undo a later request.
    pub(crate) is_dropped_on_disconnect: bool,
    pub(crate) endpoint: Endpoint,
    /// The same handler, if it needs no administration. Only such routes can be offered to clients.
    pub(crate) messaging: Option<Handler<Messaging>>,
    pub(crate) switch: Switch,
    /// The body size limit.
    pub(crate) body_size_max: usize,
    /// Set for routes that are audited.
    pub(crate) action: Option<AdminAction>,
    /// Requires no `managerToken`, so that container health checks work (docs/operate/health.md).
    pub(crate) is_health: bool,
    /// `guest` may call it. Its responses must hold no uid, channel ID, client address, token or
    /// message.
    pub(crate) is_for_guests: bool,
    /// Successful responses have the `X-WK-Content-Epoch` header.
    pub(crate) has_content_epoch: bool,
    /// Errors have a `code`.
    pub(crate) has_error_codes: bool,
}

/// The implementation of a route.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Endpoint {
    /// A v2 route that this version does not serve.
    NotImplemented,
    /// A static page, selected by decoded path and request head. No body is read.
    Page(Page),
    Handler(Handler),
}

/// Handles a request whose body has been read. Boxed per route: a combined future would be as large
/// as the largest and be copied for each request.
pub(crate) type Handler<State = ApiState> =
    for<'a> fn(&'a State, &'a ApiRequest) -> LocalBoxFuture<'a, ApiResult>;

/// A documentation heading and its routes.
pub(crate) type RouteGroup = (&'static str, &'static [RouteSpec]);

/// Serves a static page.
pub(crate) type Page = fn(&str, &HttpRequest) -> HttpResponse;

/// The methods of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// Includes HEAD.
    Get,
    Post,
    Any,
}

/// The ports that serve a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ports {
    Api,
    Manager,
    Both,
}

/// The setting that enables a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Always,
    Stress,
    Profiling,
}

/// A route's request body.
#[derive(Debug)]
pub(crate) struct Body {
    /// An example, in JSON.
    pub(crate) example: &'static str,
    pub(crate) kind: AnyBody,
}

/// A route's successful response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Success {
    Json(SchemaOf),
    /// Content of this media type.
    Media(&'static str),
    Redirect,
}

/// Returns a type's schema, and registers the types that it refers to.
pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// A GET route.
pub(crate) const fn get(ports: Ports, path: &'static str, summary: &'static str) -> RouteSpec {
    RouteSpec::new(Verb::Get, ports, Access::Unrestricted, path, summary)
}

/// A POST route on the API port that needs no specific permission.
pub(crate) const fn post(path: &'static str, summary: &'static str) -> RouteSpec {
    RouteSpec::new(Verb::Post, Ports::Api, Access::Unrestricted, path, summary)
}

/// A POST route on both ports.
pub(crate) const fn post_both(
    access: Access,
    path: &'static str,
    summary: &'static str,
) -> RouteSpec {
    RouteSpec::new(Verb::Post, Ports::Both, access, path, summary)
}

/// A POST route on the manager port.
pub(crate) const fn post_manager(
    access: Access,
    path: &'static str,
    summary: &'static str,
) -> RouteSpec {
    RouteSpec::new(Verb::Post, Ports::Manager, access, path, summary)
}

impl RouteSpec {
    pub(crate) const fn new(
        verb: Verb,
        ports: Ports,
        access: Access,
        path: &'static str,
        summary: &'static str,
    ) -> Self {
        Self {
            verb,
            path,
            ports,
            access,
            summary,
            params: "",
            body: None,
            required: &[],
            id: "",
            success: Success::Media("*/*"),
            is_upload: false,
            is_dropped_on_disconnect: false,
            endpoint: Endpoint::NotImplemented,
            messaging: None,
            switch: Switch::Always,
            body_size_max: usize::MAX,
            action: None,
            is_health: false,
            is_for_guests: false,
            has_content_epoch: false,
            has_error_codes: false,
        }
    }

    /// Sets example path and query parameters.
    pub(crate) const fn with(mut self, params: &'static str) -> Self {
        self.params = params;
        self
    }

    /// Declares the body type and an example.
    pub(crate) const fn with_body<T: Field + Default>(mut self, example: &'static str) -> Self {
        self.body = Some(Body { example, kind: AnyBody::of::<T>() });
        self
    }

    /// Declares the required fields of the body.
    pub(crate) const fn requires(mut self, fields: &'static [&'static str]) -> Self {
        self.required = fields;
        self
    }

    /// Declares the operation ID, and the type that the handler serializes.
    pub(crate) const fn returns<T: JsonSchema + ?Sized>(mut self, id: &'static str) -> Self {
        self.id = id;
        self.success = Success::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    /// Declares the operation ID, and the media type of a response without a schema.
    pub(crate) const fn returns_media(mut self, id: &'static str, media: &'static str) -> Self {
        self.id = id;
        self.success = Success::Media(media);
        self
    }

    /// Declares the operation ID of a permanent redirect.
    pub(crate) const fn redirects(mut self, id: &'static str) -> Self {
        self.id = id;
        self.success = Success::Redirect;
        self
    }

    /// Declares the body as a plugin upload.
    pub(crate) const fn with_upload(mut self) -> Self {
        self.is_upload = true;
        self
    }

    pub(crate) const fn dropped_on_disconnect(mut self) -> Self {
        self.is_dropped_on_disconnect = true;
        self
    }

    /// Sets the body size limit.
    pub(crate) const fn body_limit(mut self, size: usize) -> Self {
        self.body_size_max = size;
        self
    }

    /// Marks the route as an admin action, which supports dry runs.
    pub(crate) const fn audited(mut self, name: &'static str, describe: Describe) -> Self {
        self.action = Some(AdminAction {
            name,
            describe,
            has_dry_run: true,
            is_destructive: false,
            is_exempt: |_| false,
        });
        self
    }

    /// Audits an admin action even when a backend calls it.
    pub(crate) const fn destructive(mut self) -> Self {
        if let Some(action) = &mut self.action {
            action.is_destructive = true;
        }
        self
    }

    /// Audits a destructive backend route, which has no dry run.
    pub(crate) const fn recorded(self, name: &'static str, describe: Describe) -> Self {
        self.audited(name, describe).destructive().without_dry_run()
    }

    pub(crate) const fn without_dry_run(mut self) -> Self {
        if let Some(action) = &mut self.action {
            action.has_dry_run = false;
        }
        self
    }

    /// Exempts some requests of an audited route.
    pub(crate) const fn unless(mut self, is_exempt: fn(&ApiRequest) -> bool) -> Self {
        if let Some(action) = &mut self.action {
            action.is_exempt = is_exempt;
        }
        self
    }

    pub(crate) const fn with_content_epoch(mut self) -> Self {
        self.has_content_epoch = true;
        self
    }

    pub(crate) const fn with_error_codes(mut self) -> Self {
        self.has_error_codes = true;
        self
    }

    /// A health check.
    pub(crate) const fn for_health(mut self) -> Self {
        self.is_health = true;
        self.for_guests()
    }

    /// Adds the route to the guest's allow list.
    pub(crate) const fn for_guests(mut self) -> Self {
        self.is_for_guests = true;
        self
    }

    /// Enables the route only with a setting.
    pub(crate) const fn when(mut self, switch: Switch) -> Self {
        self.switch = switch;
        self
    }

    pub(crate) const fn with_handler(mut self, handler: Handler) -> Self {
        assert!(!self.id.is_empty(), "declare the response with `returns`");
        self.endpoint = Endpoint::Handler(handler);
        self
    }

    pub(crate) const fn with_page(mut self, page: Page) -> Self {
        assert!(!self.id.is_empty(), "declare the response with `returns_media`");
        self.endpoint = Endpoint::Page(page);
        self
    }

    /// Whether this version serves it.
    pub(crate) fn is_served(&self) -> bool {
        !matches!(self.endpoint, Endpoint::NotImplemented)
    }

    /// Each parameter's name, example and, for path parameters, placeholder.
    pub(crate) fn parameters(
        &self,
    ) -> impl Iterator<Item = (&'static str, &'static str, Option<String>)> {
        let pairs = self.params.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, example)| {
            let mut forms = [format!("{{{name}}}"), format!("{{*{name}}}")].into_iter();
            (name, example, forms.find(|form| self.path.contains(form)))
        })
    }

    /// An example path and query.
    pub(crate) fn target(&self) -> String {
        let (mut path, mut query) = (self.path.to_owned(), Vec::new());
        for (name, example, form) in self.parameters() {
            match form {
                Some(form) => path = path.replace(&form, example),
                None => query.push(format!("{name}={example}")),
            }
        }
        if query.is_empty() { path } else { format!("{path}?{}", query.join("&")) }
    }

    /// Whether `port` serves the route.
    pub(crate) fn is_on(&self, port: Ports) -> bool {
        self.ports == port || self.ports == Ports::Both
    }
}

/// Declares `ROUTES`, a list of specifications with their handlers:
///
/// ```text
/// routes! { |api, req|
///     post("/user/token", "Register a device").with_body::<TokenBody>("{}")
///         .returns::<Status>("setToken") => devices::token(api, req).await,
/// }
/// ```
macro_rules! routes {
    (messaging |$api:ident, $req:ident| $($spec:expr => $handler:expr,)+) => {
        pub(crate) const ROUTES: &[$crate::route_spec::RouteSpec] = &[$({
            const HANDLER: $crate::route_spec::Handler<$crate::state::Messaging> =
                |$api, $req| Box::pin(async move { $handler });
            let mut spec = $spec.with_handler(|api, req| HANDLER(api, req));
            spec.messaging = Some(HANDLER);
            spec
        },)+];
    };
    (|$api:ident, $req:ident| $($spec:expr => $handler:expr,)+) => {
        pub(crate) const ROUTES: &[$crate::route_spec::RouteSpec] = &[$(
            $spec.with_handler(|$api, $req| {
                // Not every handler uses both.
                let _ = ($api, $req);
                Box::pin(async move { $handler })
            }),
        )+];
    };
}

pub(crate) use routes;

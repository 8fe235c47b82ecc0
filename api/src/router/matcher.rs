//! Route matching by method and path.

use http::Method;
use matchit::Router;

use super::table::all_routes;
use crate::{
    protocol::query::percent_encoded,
    request::Params,
    route_spec::{Ports, RouteSpec, Switch, Verb},
};

/// The result of route matching.
#[derive(Debug)]
pub(crate) enum RouteMatch {
    /// A route and its path parameters.
    Route(&'static RouteSpec, Params),
    /// The path matches with its trailing slash added or removed.
    Redirect(String),
    NotFound,
}

impl RouteMatch {
    /// Whether the request is a health check.
    pub(crate) fn is_health(&self) -> bool {
        matches!(self, Self::Route(route, _) if route.is_health)
    }
}

/// The paths of one method.
type Table = Router<&'static RouteSpec>;

/// The paths of a port.
#[derive(Default)]
struct PortTables {
    get: Table,
    post: Table,
    any: Table,
}

/// The paths of both ports.
pub(crate) struct Routes {
    api: PortTables,
    manager: PortTables,
}

impl Routes {
    /// Builds the tables, including the `stress` and `pprofOn` routes if enabled.
    pub(crate) fn new(stress_on: bool, profiling_on: bool) -> Self {
        let is_enabled = |route: &&RouteSpec| match route.switch {
            Switch::Always => true,
            Switch::Stress => stress_on,
            Switch::Profiling => profiling_on,
        };
        let of = |port| {
            let mut tables = PortTables::default();
            for route in all_routes().filter(is_enabled).filter(|route| route.is_on(port)) {
                tables.put(route);
            }
            tables
        };
        Self { api: of(Ports::Api), manager: of(Ports::Manager) }
    }

    /// Matches a path on the API port.
    pub(crate) fn find(&self, method: &Method, path: &str) -> RouteMatch {
        self.api.find(method, path)
    }

    /// Matches a path on the manager port.
    pub(crate) fn find_manager(&self, method: &Method, path: &str) -> RouteMatch {
        self.manager.find(method, path)
    }
}

impl PortTables {
    /// Adds a route. A test checks that none conflict.
    fn put(&mut self, route: &'static RouteSpec) {
        let table = match route.verb {
            Verb::Get => &mut self.get,
            Verb::Post => &mut self.post,
            Verb::Any => &mut self.any,
        };
        let added = table.insert(route.path, route);
        debug_assert!(added.is_ok(), "conflicting routes: {}", route.path);
    }

    fn find(&self, method: &Method, path: &str) -> RouteMatch {
        let table = if method == Method::GET || method == Method::HEAD {
            &self.get
        } else if method == Method::POST {
            &self.post
        } else {
            &self.any
        };
        for table in [table, &self.any] {
            if let Ok(found) = table.at(path) {
                return RouteMatch::Route(found.value, found.params.into());
            }
        }
        // Like v2, try the same method with the trailing slash toggled.
        let other = match path.strip_suffix('/') {
            Some("") => return RouteMatch::NotFound,
            Some(shorter) => shorter.to_owned(),
            None => format!("{path}/"),
        };
        match table.at(&other) {
            Ok(_) => RouteMatch::Redirect(encode_path(&other)),
            Err(_) => RouteMatch::NotFound,
        }
    }
}

/// Encodes a routing path for the Location header. Its `%` is already encoded.
fn encode_path(path: &str) -> String {
    percent_encoded(path, "/-_.~!$&'()*+,;=:@%")
}

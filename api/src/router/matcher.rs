//! Route matching by method and path.

use http::Method;
use matchit::Router;

use super::{Ports, RouteSpec, Verb, row::Switch, rows};
use crate::protocol::query::{decode_segment, percent_encoded};

/// Path parameters, such as `id`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// A parameter's value; empty if the pattern has no such name.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }
}

impl From<matchit::Params<'_, '_>> for Params {
    fn from(params: matchit::Params<'_, '_>) -> Self {
        Self(params.iter().map(|(key, value)| (key.to_owned(), decode_segment(value))).collect())
    }
}

/// The result of route matching.
#[derive(Debug)]
pub(crate) enum RouteMatch {
    /// A route and its path parameters.
    Route(&'static RouteSpec, Params),
    /// The path matches with its trailing slash added or removed.
    Redirect(String),
    NotFound,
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
        let is_enabled = |row: &&RouteSpec| match row.switch {
            Switch::Always => true,
            Switch::Stress => stress_on,
            Switch::Profiling => profiling_on,
        };
        let of = |port| {
            let mut tables = PortTables::default();
            for row in rows().filter(is_enabled).filter(|row| row.is_on(port)) {
                tables.put(row);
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
    fn put(&mut self, row: &'static RouteSpec) {
        let table = match row.verb {
            Verb::Get => &mut self.get,
            Verb::Post => &mut self.post,
            Verb::Any => &mut self.any,
        };
        let added = table.insert(row.path, row);
        debug_assert!(added.is_ok(), "conflicting routes: {}", row.path);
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

//! Looks up and enforces the permission that a path requires.

use http::Method;
use matchit::Router;

use super::table::all_routes;
use crate::{
    auth::{Access, Caller, ManagerUser, VIEW},
    route_spec::{Ports, Verb},
};

/// Maps routes to their access requirements.
pub(crate) struct Permissions {
    post: Router<Access>,
    /// Requirements for non-GET requests under prefixes that accept any method.
    prefixes: Vec<(&'static str, Access)>,
}

impl Permissions {
    /// Builds the table from the routes of both ports, including disabled ones.
    pub(crate) fn new() -> Self {
        let (mut post, mut prefixes) = (Router::new(), Vec::new());
        for route in all_routes().filter(|route| route.ports != Ports::Api) {
            match route.verb {
                Verb::Get => {}
                Verb::Post => {
                    let added = post.insert(route.path, route.access);
                    debug_assert!(added.is_ok(), "conflicting routes: {}", route.path);
                }
                Verb::Any => {
                    let prefix = route.path.split('{').next().unwrap_or_default();
                    prefixes.push((prefix, route.access));
                }
            }
        }
        Self { post, prefixes }
    }

    /// Whether the caller may use a decoded path on the API port, where reads are unrestricted.
    pub(crate) fn allow(
        &self,
        caller: &Caller,
        users: &[ManagerUser],
        method: &Method,
        path: &str,
    ) -> bool {
        let access = self.required_access(method, path, Access::Unrestricted);
        matches!(access, Access::Read(_)) || access.is_met(caller, users)
    }

    /// Like [`Self::allow`], for the manager port. Unlisted paths require write permission on all
    /// resources.
    pub(crate) fn allow_manager(
        &self,
        caller: &Caller,
        users: &[ManagerUser],
        method: &Method,
        path: &str,
    ) -> bool {
        self.required_access(method, path, Access::Write("*")).is_met(caller, users)
    }

    fn required_access(&self, method: &Method, path: &str, fallback: Access) -> Access {
        if method == Method::GET || method == Method::HEAD {
            return Access::Read(VIEW);
        }
        match self.post.at(path) {
            Ok(found) if method == Method::POST => *found.value,
            Ok(_) | Err(_) => {
                let prefix = self.prefixes.iter().find(|(prefix, _)| path.starts_with(prefix));
                prefix.map_or(fallback, |(_, access)| *access)
            }
        }
    }
}

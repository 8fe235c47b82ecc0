//! The permissions that routes require (docs/reference/configuration.md#rights).

use http::Method;
use matchit::Router;

use super::{Caller, ManagerUser};
use crate::routes::{self, Ports, Verb};

/// The resource for all reads on the manager port.
pub(crate) const VIEW: &str = "view";
/// The resource for message payloads.
pub(crate) const CONTENTS: &str = "messageContent";

/// A route's access requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only the port's own authentication, plus read permission for GET on the manager port.
    Unrestricted,
    /// Read permission on a resource, enforced on the manager port.
    Read(&'static str),
    /// Write permission on a resource. The API port also allows anonymous callers, as v2 does,
    /// because backends use these routes.
    WriteOrAnonymous(&'static str),
    /// Write permission on a resource, on both ports.
    Write(&'static str),
    /// Like `Write`, but local callers also need a token.
    WriteWithToken(&'static str),
}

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
        for row in routes::rows().filter(|row| row.ports != Ports::Api) {
            match row.verb {
                Verb::Get => {}
                Verb::Post => {
                    let added = post.insert(row.path, row.access);
                    debug_assert!(added.is_ok(), "conflicting routes: {}", row.path);
                }
                Verb::Any => {
                    let prefix = row.path.split('{').next().unwrap_or_default();
                    prefixes.push((prefix, row.access));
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

    /// Whether the route's requirement is [`Access::Write`], which excludes anonymous callers.
    pub(crate) fn requires_operator(&self, method: &Method, path: &str) -> bool {
        matches!(self.required_access(method, path, Access::Unrestricted), Access::Write(_))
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

impl Access {
    /// The resource that the permission applies to.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Unrestricted => "",
            Self::Read(resource)
            | Self::WriteOrAnonymous(resource)
            | Self::Write(resource)
            | Self::WriteWithToken(resource) => resource,
        }
    }

    fn is_met(self, caller: &Caller, users: &[ManagerUser]) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::Read(resource) => caller.may_read(users, resource),
            Self::WriteOrAnonymous(resource) => caller.may_write(users, resource, true),
            Self::Write(resource) => caller.may_write(users, resource, false),
            Self::WriteWithToken(resource) => {
                *caller != Caller::Local && caller.may_write(users, resource, false)
            }
        }
    }
}

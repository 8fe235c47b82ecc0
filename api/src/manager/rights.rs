//! The permissions that routes require (docs/settings.md#rights).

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
pub(crate) enum Need {
    /// Only the port's own authentication, plus read permission for GET on the manager port.
    Nothing,
    /// Read permission on a resource, enforced on the manager port.
    Read(&'static str),
    /// Write permission on a resource. The API port also allows anonymous callers, as v2 does,
    /// because backends use these routes.
    Known(&'static str),
    /// Write permission on a resource, on both ports.
    Always(&'static str),
    /// Like `Write`, but local callers also need a token.
    Shown(&'static str),
}

/// Maps routes to their access requirements.
pub(crate) struct Rights {
    post: Router<Need>,
    /// Requirements for non-GET requests under prefixes that accept any method.
    folders: Vec<(&'static str, Need)>,
}

impl Rights {
    /// Builds the table from the routes of both ports, including disabled ones.
    pub(crate) fn new() -> Self {
        let (mut post, mut folders) = (Router::new(), Vec::new());
        for row in routes::rows().filter(|row| row.ports != Ports::Api) {
            match row.verb {
                Verb::Get => {}
                Verb::Post => {
                    let added = post.insert(row.path, row.need);
                    debug_assert!(
                        added.is_ok(),
                        "conflicting routes: {}",
                        row.path
                    );
                }
                Verb::Any => {
                    let folder = row.path.split('{').next().unwrap_or_default();
                    folders.push((folder, row.need));
                }
            }
        }
        Self { post, folders }
    }

    /// Whether the caller may use a decoded path on the API port, where reads are unrestricted.
    pub(crate) fn allow(
        &self,
        caller: &Caller,
        users: &[ManagerUser],
        method: &Method,
        path: &str,
    ) -> bool {
        let need = self.need(method, path, Need::Nothing);
        matches!(need, Need::Read(_)) || need.is_met(caller, users)
    }

    /// Whether the route's requirement is [`Access::Write`], which excludes anonymous callers.
    pub(crate) fn is_for_known(&self, method: &Method, path: &str) -> bool {
        matches!(self.need(method, path, Need::Nothing), Need::Always(_))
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
        self.need(method, path, Need::Always("*")).is_met(caller, users)
    }

    fn need(&self, method: &Method, path: &str, unnamed: Need) -> Need {
        if method == Method::GET || method == Method::HEAD {
            return Need::Read(VIEW);
        }
        match self.post.at(path) {
            Ok(found) if method == Method::POST => *found.value,
            Ok(_) | Err(_) => {
                let folder = self.folders.iter().find(|(folder, _)| path.starts_with(folder));
                folder.map_or(unnamed, |(_, need)| *need)
            }
        }
    }
}

impl Need {
    /// The resource that the permission applies to.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Nothing => "",
            Self::Read(resource)
            | Self::Known(resource)
            | Self::Always(resource)
            | Self::Shown(resource) => resource,
        }
    }

    fn is_met(self, caller: &Caller, users: &[ManagerUser]) -> bool {
        match self {
            Self::Nothing => true,
            Self::Read(resource) => caller.may_read(users, resource),
            Self::Known(resource) => caller.may_write(users, resource, true),
            Self::Always(resource) => caller.may_write(users, resource, false),
            Self::Shown(resource) => {
                *caller != Caller::Local && caller.may_write(users, resource, false)
            }
        }
    }
}

//! The identity of a caller, and what it may do.

use std::fmt::Write as _;

use jindou_core::entry::LOGOUT_PREFIX;
use sha2::{Digest as _, Sha256};

use super::{VIEW, jwt::Claims, users::ManagerUser};

/// The identity of a request's sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Presented the manager token; has all permissions.
    Manager,
    /// A local plugin; has all permissions and receives more detailed errors.
    Plugin,
    /// Presented a valid login token.
    User(Login),
    /// Presented the [`super::OperatorCredential`].
    Local,
    /// Not authenticated.
    Anonymous,
}

impl Caller {
    /// Whether the caller is limited to the routes that are marked for guests.
    pub(crate) fn is_guest(&self) -> bool {
        matches!(self, Self::User(Login { role: Role::Guest, .. }))
    }

    /// Whether the caller may write `resource`. `is_open` also allows anonymous callers, as in v2.
    pub(super) fn may_write(&self, users: &[ManagerUser], resource: &str, is_open: bool) -> bool {
        match self {
            Self::Manager | Self::Plugin | Self::Local => true,
            Self::User(login) => login.may(users, resource, 'w'),
            Self::Anonymous => is_open,
        }
    }

    /// Whether the caller may read `resource`. Only logged-in users are restricted.
    pub(crate) fn may_read(&self, users: &[ManagerUser], resource: &str) -> bool {
        match self {
            Self::User(login) => login.may(users, resource, 'r'),
            Self::Manager | Self::Plugin | Self::Local | Self::Anonymous => true,
        }
    }
}

/// The source of a session's permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Its user's entries in `auth.users`.
    User,
    /// The published name and password, which at most view the cluster's state.
    Guest,
    /// A link of `jindou manager login`, which grants all permissions.
    Operator,
}

/// A login session, identified by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) name: String,
    role: Role,
    /// A digest of the token.
    pub(super) token: String,
    pub(super) issued_s: i64,
    pub(super) expires_s: i64,
}

/// A short hex digest for use in keys.
fn digest(text: &str) -> String {
    let digest = Sha256::digest(text);
    digest.iter().take(16).fold(String::new(), |mut hex, byte| {
        // Writing to a string does not fail.
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

impl Login {
    pub(super) fn new(token: &str, claims: &Claims, role: Role) -> Self {
        let name = claims.username.clone();
        Self { name, role, token: digest(token), issued_s: claims.iat, expires_s: claims.exp }
    }

    /// Whether the user has this permission.
    pub(super) fn may(&self, users: &[ManagerUser], resource: &str, action: char) -> bool {
        let is_granted =
            users.iter().any(|user| user.name == self.name && user.may(resource, action));
        match self.role {
            Role::User => is_granted,
            Role::Guest => is_granted && (resource, action) == (VIEW, 'r'),
            Role::Operator => true,
        }
    }

    /// The prefix of the user's logout keys.
    pub(super) fn key_prefix(&self) -> String {
        format!("{LOGOUT_PREFIX}{}/", digest(&self.name))
    }
}

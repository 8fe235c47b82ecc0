//! The identity of a caller, and what it may do.

use std::fmt::Write as _;

use jindou_core::entry::LOGOUT_PREFIX;
use sha2::{Digest as _, Sha256};

use super::{jwt::Claims, users::ManagerUser};

/// The identity of a request's sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Presented the manager token; has all permissions.
    Manager,
    /// A local plugin; has all permissions and receives more detailed errors.
    Plugin,
    /// Presented a valid login token.
    User(Login),
    /// A loopback client while no manager token is set. Has all permissions if it is an operator's
    /// process ([`crate::Node::is_operator_process`]).
    Local,
    /// Not authenticated.
    Anonymous,
}

impl Caller {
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

/// A login session, identified by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) name: String,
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
    pub(super) fn new(token: &str, claims: &Claims) -> Self {
        let name = claims.username.clone();
        Self { name, token: digest(token), issued_s: claims.iat, expires_s: claims.exp }
    }

    /// Whether the user has this permission.
    pub(super) fn may(&self, users: &[ManagerUser], resource: &str, action: char) -> bool {
        users.iter().any(|user| user.name == self.name && user.may(resource, action))
    }

    /// The prefix of the user's logout keys.
    pub(super) fn key_prefix(&self) -> String {
        format!("{LOGOUT_PREFIX}{}/", digest(&self.name))
    }
}

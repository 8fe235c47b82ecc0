//! Revocation of login tokens when the user is removed, gets a new password or logs out (POST
//! /manager/logout).
//!
//! Logouts are stored in the metadata group, so every node sees them. `logout/USER/N` holds a token
//! digest and its expiry in Unix seconds. N is limited because a deleted key leaves a row behind.
//! When all are in use, `logout/USER/all` revokes every token issued up to that second.

use bytes::Bytes;
use jindou_core::request::Failure;

use super::{
    caller::{Caller, Login, Role},
    jwt::{self, Claims},
    users::ManagerUser,
};
use crate::{
    auth::secret::{Secret, same},
    cluster::metadata_keys::{Keys, Writes},
    protocol::response::{ApiError, ApiResult, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The number of individually revoked tokens per user.
const REVOKED_MAX: usize = 200;
/// Matches every token of a user.
const ALL: &str = "all";
/// Attempts to find a free key during concurrent logouts.
const TRIES_MAX: usize = 5;

/// The value of a logout key.
struct Revocation<'a> {
    token: &'a str,
    expires_s: i64,
}

impl<'a> Revocation<'a> {
    fn read(value: &'a [u8]) -> Option<Self> {
        let (token, expires_s) = str::from_utf8(value).ok()?.split_once(' ')?;
        Some(Self { token, expires_s: expires_s.parse().ok()? })
    }
}

impl ApiState {
    /// The role of a user that exists and still has the password used at login. Tokens without a
    /// fingerprint come from external signers with `jwt.secret`.
    pub(super) fn role_of_user(&self, claims: &Claims, key: &Secret) -> Option<Role> {
        let login = &self.settings.login;
        // A user is listed twice while their password is rotated.
        let named = login.users.iter().filter(|user| user.name == claims.username);
        let matching = named.filter(|user| {
            if claims.pwd.is_empty() {
                return login.key.is_some();
            }
            jwt::password_fingerprint(key.reveal(), &user.name, user.password.reveal())
                .is_some_and(|fingerprint| same(fingerprint.as_bytes(), claims.pwd.as_bytes()))
        });
        let is_guest = matching.map(ManagerUser::is_guest).max()?;
        Some(if is_guest { Role::Guest } else { Role::User })
    }

    /// Whether the user has logged out, according to this node's copy of the metadata.
    pub(super) fn has_logged_out(&self, login: &Login) -> bool {
        let revoked = self.node.logouts(&login.key_prefix());
        revoked
            .iter()
            .filter_map(|value| Revocation::read(value))
            .any(|revoked| login.is_revoked_by(&revoked))
    }
}

impl Login {
    fn is_revoked_by(&self, revoked: &Revocation<'_>) -> bool {
        revoked.token == self.token || (revoked.token == ALL && self.issued_s <= revoked.expires_s)
    }

    /// The next writes needed to revoke this login; empty once it is revoked.
    fn writes(&self, known: &Keys, now_s: i64) -> Writes {
        if known
            .values()
            .filter_map(|value| Revocation::read(value))
            .any(|revoked| self.is_revoked_by(&revoked))
        {
            return Vec::new();
        }
        let prefix = self.key_prefix();
        let mut keys = (0..REVOKED_MAX).map(|n| format!("{prefix}{n}"));
        if let Some(key) = keys.find(|key| !known.contains_key(key)) {
            return vec![(key, format!("{} {}", self.token, self.expires_s).into_bytes())];
        }
        let is_expired = |value: &Bytes| {
            Revocation::read(value).is_none_or(|revoked| revoked.expires_s <= now_s)
        };
        let numbered = || known.iter().filter(|(key, _)| !key.ends_with(ALL));
        let expired = numbered().filter(|(_, value)| is_expired(value));
        let expired: Vec<_> = expired.map(|(key, _)| (key.clone(), Vec::new())).collect();
        if !expired.is_empty() {
            return expired;
        }
        let all = (format!("{prefix}{ALL}"), format!("{ALL} {now_s}").into_bytes());
        let deleted = numbered().map(|(key, _)| (key.clone(), Vec::new()));
        [all].into_iter().chain(deleted).collect()
    }
}

/// POST /manager/logout.
pub(crate) async fn logout(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let Caller::User(login) = &req.caller else {
        return Err(ApiError::Static("the request has no valid login token"));
    };
    let now_s = api.node.now().unix_ms.div_euclid(1000).max(login.issued_s);
    for _ in 0..TRIES_MAX {
        let modify = |known: &Keys| Ok(login.writes(known, now_s));
        if !api.update_cluster_keys(&login.key_prefix(), REVOKED_MAX + 1, modify).await? {
            return Ok(ok());
        }
    }
    Err(ApiError::Failed(Failure::Busy))
}

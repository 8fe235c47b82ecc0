//! Revocation of login tokens when the user is removed, gets a new password or logs out (POST
//! /manager/logout).
//!
//! Logouts are stored in the metadata group, so every node sees them. `logout/USER/N` holds a token
//! digest and its expiry in Unix seconds. N is limited because a deleted key leaves a row behind.
//! When all are in use, `logout/USER/all` revokes every token issued up to that second.

use std::fmt::Write as _;

use bytes::Bytes;
use jindou_core::{entry::LOGOUT_PREFIX, request::Failure};
use sha2::{Digest as _, Sha256};

use super::{
    Caller, ManagerUser,
    jwt::{self, Claims},
};
use crate::{
    api::{
        Api, Call,
        cluster_keys::{Keys, Writes},
    },
    response::{ApiResult, Refusal, ok},
    secret::{Secret, same},
};

/// The number of individually revoked tokens per user.
const REMEMBERED_MAX: usize = 200;
/// Matches every token of a user.
const ALL: &str = "all";
/// Attempts to find a free key during concurrent logouts.
const TRIES_MAX: usize = 5;

/// A login session, identified by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) name: String,
    /// A digest of the token.
    token: String,
    issued_s: i64,
    ends_s: i64,
}

/// The value of a logout key.
struct Ended<'a> {
    token: &'a str,
    ends_s: i64,
}

impl<'a> Ended<'a> {
    fn read(value: &'a [u8]) -> Option<Self> {
        let (token, ends_s) = str::from_utf8(value).ok()?.split_once(' ')?;
        Some(Self { token, ends_s: ends_s.parse().ok()? })
    }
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
        Self { name, token: digest(token), issued_s: claims.iat, ends_s: claims.exp }
    }

    /// Whether the user has this permission.
    pub(super) fn may(&self, users: &[ManagerUser], resource: &str, action: char) -> bool {
        users.iter().any(|user| user.name == self.name && user.may(resource, action))
    }

    /// The prefix of the user's logout keys.
    fn folder(&self) -> String {
        format!("{LOGOUT_PREFIX}{}/", digest(&self.name))
    }
}

impl Api {
    /// Whether the user exists and still has the password used at login. Tokens without a
    /// fingerprint come from external signers with `jwt.secret`, or from the previous release; the
    /// latter stay valid until all nodes are upgraded.
    pub(super) fn is_same_password(&self, claims: &Claims, key: &Secret) -> bool {
        let login = &self.settings.login;
        let Some(user) = login.users.iter().find(|user| user.name == claims.username) else {
            return false;
        };
        if claims.pwd.is_empty() {
            return login.key.is_some() || self.node.has_older_nodes();
        }
        let mark = jwt::password_mark(key.reveal(), &user.name, user.password.reveal());
        mark.is_some_and(|mark| same(mark.as_bytes(), claims.pwd.as_bytes()))
    }

    /// Whether the user has logged out, according to this node's copy of the metadata.
    pub(super) fn has_logged_out(&self, login: &Login) -> bool {
        let ended = self.node.logouts(&login.folder());
        ended.iter().filter_map(|value| Ended::read(value)).any(|ended| login.is_ended_by(&ended))
    }
}

impl Login {
    fn is_ended_by(&self, ended: &Ended<'_>) -> bool {
        ended.token == self.token || (ended.token == ALL && self.issued_s <= ended.ends_s)
    }

    /// The next writes needed to revoke this login; empty once it is revoked.
    fn writes(&self, known: &Keys, now_s: i64) -> Writes {
        if known
            .values()
            .filter_map(|value| Ended::read(value))
            .any(|ended| self.is_ended_by(&ended))
        {
            return Vec::new();
        }
        let folder = self.folder();
        let mut keys = (0..REMEMBERED_MAX).map(|n| format!("{folder}{n}"));
        if let Some(key) = keys.find(|key| !known.contains_key(key)) {
            return vec![(key, format!("{} {}", self.token, self.ends_s).into_bytes())];
        }
        let is_over = |value: &Bytes| Ended::read(value).is_none_or(|ended| ended.ends_s <= now_s);
        let numbered = || known.iter().filter(|(key, _)| !key.ends_with(ALL));
        let over = numbered().filter(|(_, value)| is_over(value));
        let over: Vec<_> = over.map(|(key, _)| (key.clone(), Vec::new())).collect();
        if !over.is_empty() {
            return over;
        }
        let all = (format!("{folder}{ALL}"), format!("{ALL} {now_s}").into_bytes());
        let gone = numbered().map(|(key, _)| (key.clone(), Vec::new()));
        [all].into_iter().chain(gone).collect()
    }
}

/// POST /manager/logout.
pub(crate) async fn logout(api: &Api, call: &Call) -> ApiResult {
    let Caller::User(login) = &call.caller else {
        return Err(Refusal::Rule("the request has no valid login token"));
    };
    let now_s = api.node.now().unix_ms.div_euclid(1000).max(login.issued_s);
    for _ in 0..TRIES_MAX {
        let modify = |known: &Keys| Ok(login.writes(known, now_s));
        if !api.update_cluster_keys(&login.folder(), REMEMBERED_MAX + 1, modify).await? {
            return Ok(ok());
        }
    }
    Err(Refusal::Failed(Failure::Busy))
}

//! Authenticates callers by manager token, login token or operator credential.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use jindou_core::protocol::{cidr::CidrSet, forwarded::Forwarded};

use super::{
    caller::{Caller, Login, Role},
    jwt::{self, Claims, JwtError},
    link::Purpose,
    rotation::PreviousSecret,
};
use crate::{
    auth::secret::{Secret, same},
    protocol::{query::Query, types::HttpRequest},
    state::ApiState,
};

/// The header that carries `managerToken`.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("token");
/// Forwarding headers set by reverse proxies.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// An authentication failure on the manager port (docs/reference/manager-api.md#manager-port).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    /// No token was presented.
    #[error("Authorization header is required")]
    Missing,
    /// The token failed verification.
    #[error("Invalid token: {0}")]
    Invalid(JwtError),
    /// The user was removed, has a new password or logged out.
    #[error("the login has been revoked")]
    Revoked,
    /// This node does not have the signing key yet.
    #[error("the login signing key is not available yet")]
    NoKey,
}

impl AuthError {
    /// Whether the token was never issued, as opposed to expired or revoked.
    pub(crate) fn is_forged(self) -> bool {
        matches!(self, Self::Invalid(error) if error != JwtError::Expired)
    }
}

/// The login token from the Authorization header, or else from the query.
fn login_token<'a>(headers: &'a HeaderMap, query: &'a Query) -> &'a str {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let text = header.filter(|text| !text.is_empty()).unwrap_or(query.text("Authorization"));
    text.strip_prefix("Bearer ").unwrap_or(text).trim()
}

impl ApiState {
    /// Whether `managerToken` is set.
    pub(crate) fn requires_manager_token(&self) -> bool {
        self.settings.generates_manager_token || !self.settings.manager_token.trim().is_empty()
    }

    fn is_manager_token(&self, provided: &[u8]) -> bool {
        if self.settings.generates_manager_token {
            let generated = self.node.manager_token();
            return generated.is_some_and(|generated| same(provided, generated.reveal()));
        }
        self.requires_manager_token()
            && (same(provided, self.settings.manager_token.as_bytes())
                || self.accept_previous(&self.settings.login.previous.manager_token, provided))
    }

    /// Whether `provided` is the previous value, whose use is then recorded.
    fn accept_previous(&self, previous: &PreviousSecret, provided: &[u8]) -> bool {
        let is_match = previous.matches(provided);
        if is_match {
            previous.record_use(self.node.now().unix_ms);
        }
        is_match
    }

    /// Logs the address of a backend that has not switched to the new manager token.
    fn log_previous_token(&self, request: &HttpRequest) {
        let login = &self.settings.login;
        let Some(previous) = &login.previous.manager_token.value else { return };
        if request.headers.get(TOKEN).is_some_and(|token| same(token.as_bytes(), previous.reveal()))
        {
            let client = client_ip(request, &login.trusted_proxies);
            if self.rejection_log.borrow_mut().should_warn(client, self.node.now().mono_ms) {
                tracing::info!(%client, "request authenticated with previousManagerToken");
            }
        }
    }

    /// Whether the request has a bearer token for `/metrics`, as Prometheus sends it.
    pub(crate) fn has_metrics_token(&self, headers: &HeaderMap) -> bool {
        let provided = headers.get(AUTHORIZATION).map_or(&b""[..], HeaderValue::as_bytes);
        let provided = provided.strip_prefix(b"Bearer ").unwrap_or_default();
        let token = self.settings.metrics.token.as_ref();
        token.is_some_and(|token| same(provided, token.reveal()))
            || self.is_manager_token(provided)
            || self.accept_previous(&self.settings.login.previous.metrics_token, provided)
    }

    /// Whether the request has the correct manager token.
    pub(crate) fn has_manager_token(&self, headers: &HeaderMap) -> bool {
        headers.get(TOKEN).is_some_and(|provided| self.is_manager_token(provided.as_bytes()))
    }

    /// Identifies a caller on the API port. An invalid login token is ignored, not rejected
    /// (docs/reference/http-api.md#authentication).
    pub(crate) async fn caller(&self, request: &HttpRequest, query: &Query) -> Caller {
        if self.has_manager_token(&request.headers) {
            self.log_previous_token(request);
            return Caller::Manager;
        }
        match self.verify_login(request, query).await {
            Ok(login) => Caller::User(login),
            Err(_) if self.has_operator_credential(&request.headers) => Caller::Local,
            Err(_) => Caller::Anonymous,
        }
    }

    /// Authenticates a caller on the manager port, which rejects anonymous requests.
    pub(crate) async fn manager_caller(
        &self,
        request: &HttpRequest,
        query: &Query,
    ) -> Result<Caller, AuthError> {
        if self.has_manager_token(&request.headers) {
            self.log_previous_token(request);
            return Ok(Caller::Manager);
        }
        self.verify_login(request, query).await.map(Caller::User)
    }

    /// Verifies the login token and checks that it is not revoked.
    async fn verify_login(&self, request: &HttpRequest, query: &Query) -> Result<Login, AuthError> {
        let token = login_token(&request.headers, query);
        if token.is_empty() {
            return Err(AuthError::Missing);
        }
        let (claims, key) = self.verify_signature(token).await?;
        let role = match self.role_of_user(&claims, &key) {
            Some(role) => role,
            // Boxed, because every request moves this future.
            None if Box::pin(self.is_for_operator(Purpose::Session, &claims)).await => {
                Role::Operator
            }
            None => return Err(AuthError::Revoked),
        };
        let login = Login::new(token, &claims, role);
        if self.has_logged_out(&login) {
            return Err(AuthError::Revoked);
        }
        let previous = &self.settings.login.previous.login_key;
        if previous.matches(key.reveal()) {
            previous.record_use(self.node.now().unix_ms);
        }
        Ok(login)
    }

    /// The claims of an unexpired token, and the current or previous key that signed it.
    pub(super) async fn verify_signature(
        &self,
        token: &str,
    ) -> Result<(Claims, Secret), AuthError> {
        let key = self.login_key().await.map_err(|_| AuthError::NoKey)?;
        let now_s = self.node.now().unix_ms.div_euclid(1000);
        let verify = |key: &Secret| Ok((jwt::verify(token, key.reveal(), now_s)?, key.clone()));
        let verified = match (verify(&key), &self.settings.login.previous.login_key.value) {
            (Err(JwtError::Signature), Some(previous)) => verify(previous),
            (result, _) => result,
        };
        verified.map_err(AuthError::Invalid)
    }

    /// [`client_ip`], with a warning about a proxy whose users all count as one client.
    pub(crate) fn client_address(&self, request: &HttpRequest) -> IpAddr {
        let (peer, trusted) = (request.peer.ip(), &self.settings.login.trusted_proxies);
        if !trusted.contains(peer)
            && request.headers.contains_key(FORWARDED_FOR)
            && self.rejection_log.borrow_mut().should_warn(FORWARDED_FOR, self.node.now().mono_ms)
        {
            tracing::warn!(%peer, "ignoring X-Forwarded-For; peer is not in trustedProxies");
        }
        client_ip(request, trusted)
    }

    fn has_operator_credential(&self, headers: &HeaderMap) -> bool {
        self.settings.operator.as_ref().is_some_and(|operator| operator.is_in(headers))
    }
}

/// The client address: the socket's peer, or the address forwarded by one of `trustedProxies`.
pub fn client_ip(request: &HttpRequest, trusted: &CidrSet) -> IpAddr {
    let peer = request.peer.ip().to_canonical();
    if !trusted.contains(peer) {
        return peer;
    }
    let real = request.headers.get(REAL_IP).map(HeaderValue::as_bytes);
    let chain: Vec<&[u8]> =
        request.headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
    let forwarded = Forwarded::from_headers(chain.into_iter(), real, None);
    forwarded.client(trusted).map_or(peer, |client| client.ip())
}

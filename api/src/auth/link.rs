//! Administrator links, which `jindou manager login` prints, and the sessions that they open
//! (docs/reference/manager-api.md#login-links).
//!
//! Both are login tokens of a user that is not configured, so nothing is stored, and a release
//! without links rejects them. Their fingerprint is keyed with the cluster's generated key, because
//! a configured `jwt.secret` may be v2's published one. It covers `managerToken`, so rotating that
//! revokes them.

use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Caller,
    jwt::{self, Claims},
    secret::same,
};
use crate::{
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, json_response},
    },
    request::ApiRequest,
    state::ApiState,
};

/// The name of these sessions, in the manager and the audit log.
pub(super) const USERNAME: &str = "local-operator";
const LIFETIME_S: i64 = 300;

/// What a token is good for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Only for opening a session.
    Link,
    Session,
}

impl Purpose {
    /// Separates the fingerprints from each other and from those of users, whose names have no
    /// colon.
    fn label(self) -> &'static str {
        match self {
            Self::Link => "operator:link",
            Self::Session => "operator:session",
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoginLink")]
pub(crate) struct LinkJson {
    /// The link, at this node's manager address. Its fragment is valid on every node.
    url: String,
    /// When it expires, in Unix seconds.
    exp: i64,
}

/// POST /manager/link.
pub(crate) async fn create_link(api: &ApiState, req: &ApiRequest) -> ApiResult {
    // A user's link would open a session that outlives the user's removal.
    if !matches!(req.caller, Caller::Local | Caller::Manager) {
        let text = "a login cannot create links: run `jindou manager login` on a node";
        return Err(ApiError::Coded(ErrorCode::Forbidden, text.to_owned()));
    }
    if !api.settings.manager_on {
        return Err(ApiError::Static("this node has no manager: set manager.on to true"));
    }
    let (token, exp) = api.sign_for_operator(Purpose::Link, LIFETIME_S).await?;
    let address = &api.settings.addresses.manager;
    // A machine without a network has no host to advertise.
    let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
    // Browsers do not send the fragment, so it appears in no access log.
    let url = format!("http://{host}{address}/web/#login={token}");
    Ok(json_response(&LinkJson { url, exp }))
}

impl ApiState {
    /// Returns a token and its expiry time.
    pub(super) async fn sign_for_operator(
        &self,
        purpose: Purpose,
        lifetime_s: i64,
    ) -> Result<(String, i64), ApiError> {
        let no_key = |error| ApiError::Other(format!("the login key is unavailable: {error}"));
        let generated = self.node.login_key().await.map_err(no_key)?;
        let token = self.settings.manager_token.as_bytes();
        let pwd = jwt::password_fingerprint(generated.reveal(), purpose.label(), token);
        let key = self.settings.login.key.as_ref().unwrap_or(&generated);
        self.sign_login(key, USERNAME, pwd.ok_or(ApiError::Internal)?, lifetime_s)
    }

    /// Whether verified claims are those of [`Self::sign_for_operator`].
    pub(super) async fn is_for_operator(&self, purpose: Purpose, claims: &Claims) -> bool {
        if claims.username != USERNAME {
            return false;
        }
        let Ok(generated) = self.node.login_key().await else { return false };
        let previous = self.settings.login.previous.manager_token.value.iter();
        let mut tokens =
            previous.map(|token| token.reveal()).chain([self.settings.manager_token.as_bytes()]);
        tokens.any(|token| {
            jwt::password_fingerprint(generated.reveal(), purpose.label(), token)
                .is_some_and(|fingerprint| same(fingerprint.as_bytes(), claims.pwd.as_bytes()))
        })
    }
}

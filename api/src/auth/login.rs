//! POST /manager/login on both ports (docs/reference/manager-api.md#login).

use http::{HeaderValue, StatusCode, header::RETRY_AFTER};
use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::{
    AuthError, VIEW,
    jwt::{self, Claims},
    link::{self, Purpose},
    rate_limit::RateLimited,
    users::ManagerUser,
};
use crate::{
    auth::secret::{Secret, same},
    json::{body, to_json},
    protocol::{
        response::{ApiError, ApiResult, json_response},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /manager/login.
    LoginBody { username: String, password: String, link: String, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ManagerLogin")]
pub(crate) struct LoginJson {
    exp: i64,
    /// The session can read only the routes that are marked `x-guest`.
    guest: bool,
    permissions: String,
    token: String,
    username: String,
}

/// POST /manager/login. Failed attempts are rate-limited. Timing reveals neither whether the user
/// exists nor how much of the password matched.
pub(crate) async fn login(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: LoginBody = req.parse_body()?;
    if !body.link.is_empty() {
        return log_in_with_link(api, req, &body.link).await;
    }
    if body.password.is_empty() {
        return Err(ApiError::Static("密码不能为空"));
    }
    if body.username.is_empty() {
        return Err(ApiError::Static("用户名不能为空"));
    }
    let settings = &api.settings.login;
    let now_ms = api.node.now().unix_ms;
    if let Err(limited) = settings.attempts.check(req.client, &body.username, now_ms) {
        let reason = "too many failed logins for this address or username";
        api.log_rejection("/manager/login", &req.client.to_string(), reason);
        return Ok(too_many(limited));
    }
    let Some(user) = find(&settings.users, &body) else {
        settings.attempts.failed(req.client, &body.username, now_ms);
        return Err(ApiError::Static("用户名或密码错误"));
    };
    let key = api.login_key().await.map_err(|_| ApiError::Static("没有配置jwt.secret"))?;
    let pwd = jwt::password_fingerprint(key.reveal(), &user.name, user.password.reveal());
    let pwd = pwd.ok_or(ApiError::Internal)?;
    let (token, exp) = api.sign_login(&key, &user.name, pwd, settings.expire_s)?;
    let guest = user.is_guest();
    let permissions = if guest { format!("{VIEW}:r") } else { user.format_permissions() };
    Ok(json_response(&LoginJson { exp, guest, permissions, token, username: user.name.clone() }))
}

/// Not rate-limited: a link cannot be guessed, and strangers behind the same proxy must not lock the
/// operator out.
async fn log_in_with_link(api: &ApiState, req: &ApiRequest, link: &str) -> ApiResult {
    let is_valid = match api.verify_signature(link).await {
        Ok((claims, _)) => api.is_for_operator(Purpose::Link, &claims).await,
        Err(error @ AuthError::NoKey) => return Err(ApiError::Other(error.to_string())),
        Err(_) => false,
    };
    if !is_valid {
        api.settings.login.attempts.record_invalid_token();
        let text = "the link is invalid or has expired: run `jindou manager login` again";
        return Err(ApiError::Static(text));
    }
    let (token, exp) = api.sign_for_operator(Purpose::Session, api.settings.login.expire_s).await?;
    tracing::info!(client = %req.client, "administrator logged in with a link");
    let (permissions, username) = ("*:*".to_owned(), link::USERNAME.to_owned());
    Ok(json_response(&LoginJson { exp, guest: false, permissions, token, username }))
}

/// Finds the user with these credentials. Compares digests for every user, so timing depends only
/// on the number of users.
fn find<'a>(users: &'a [ManagerUser], body: &LoginBody) -> Option<&'a ManagerUser> {
    let digest = |text: &[u8]| Sha256::digest(text);
    let (name, password) = (digest(body.username.as_bytes()), digest(body.password.as_bytes()));
    let mut found = None;
    for user in users {
        let is_name = same(&name, &digest(user.name.as_bytes()));
        let is_password = same(&password, &digest(user.password.reveal()));
        if is_name & is_password {
            found = Some(user);
        }
    }
    found
}

fn too_many(RateLimited { wait_s }: RateLimited) -> HttpResponse {
    #[derive(Serialize)]
    struct Body {
        msg: &'static str,
        status: u16,
    }

    let status = StatusCode::TOO_MANY_REQUESTS;
    let body = Body { msg: "登录失败次数过多，请稍后再试", status: status.as_u16() };
    let mut response = HttpResponse::json(status, to_json(&body));
    response.headers.insert(RETRY_AFTER, HeaderValue::from(wait_s));
    response
}

impl ApiState {
    /// Returns a login token and its expiry time.
    pub(super) fn sign_login(
        &self,
        key: &Secret,
        username: &str,
        pwd: String,
        lifetime_s: i64,
    ) -> Result<(String, i64), ApiError> {
        let iat = self.node.now().unix_ms.div_euclid(1000);
        let claims = Claims {
            iss: self.settings.login.issuer.clone(),
            exp: iat.saturating_add(lifetime_s),
            iat,
            username: username.to_owned(),
            pwd,
            jti: format!("{:032x}", self.node.random()),
        };
        Ok((jwt::sign(&claims, key.reveal()).ok_or(ApiError::Internal)?, claims.exp))
    }

    /// The signing key for login tokens: the configured one, or else the cluster's.
    pub(crate) async fn login_key(&self) -> Result<Secret, String> {
        match &self.settings.login.key {
            Some(key) => Ok(key.clone()),
            None => self.node.login_key().await,
        }
    }
}

//! POST /manager/login on both ports (docs/reference/manager-api.md#login).

use http::{HeaderValue, StatusCode, header::RETRY_AFTER};
use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::{
    jwt::{self, Claims},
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
    LoginBody { username: String, password: String, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ManagerLogin")]
pub(crate) struct LoginJson {
    exp: i64,
    permissions: String,
    token: String,
    username: String,
}

/// POST /manager/login. Failed attempts are rate-limited. Timing reveals neither whether the user
/// exists nor how much of the password matched.
pub(crate) async fn login(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: LoginBody = req.parse_body()?;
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
    let now_s = now_ms.div_euclid(1000);
    let exp = now_s.saturating_add(settings.expire_s);
    let (iss, username) = (settings.issuer.clone(), user.name.clone());
    let pwd = jwt::password_fingerprint(key.reveal(), &username, user.password.reveal());
    let pwd = pwd.ok_or(ApiError::Internal)?;
    let jti = format!("{:032x}", api.node.random());
    let claims = Claims { iss, exp, iat: now_s, username: username.clone(), pwd, jti };
    let token = jwt::sign(&claims, key.reveal()).ok_or(ApiError::Internal)?;
    Ok(json_response(&LoginJson { exp, permissions: user.format_permissions(), token, username }))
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
    /// The signing key for login tokens: the configured one, or else the cluster's.
    pub(crate) async fn login_key(&self) -> Result<Secret, String> {
        match &self.settings.login.key {
            Some(key) => Ok(key.clone()),
            None => self.node.login_key().await,
        }
    }
}

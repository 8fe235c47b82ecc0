//! CORS: the origins from which browsers may call the HTTP API (`corsOrigins`).

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
        ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
        ORIGIN, VARY,
    },
};

use super::{Api, perimeter::is_loopback_origin};
use crate::protocol::response::CONTENT_EPOCH;

/// Response headers for allowed origins.
const CORS_HEADERS: [(HeaderName, HeaderValue); 4] = [
    (ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
    (
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static(
            "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, \
             token, accept, origin, Cache-Control, X-Requested-With, appid, noncestr, sign, \
             timestamp",
        ),
    ),
    (
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, OPTIONS, GET, PUT,DELETE,PATCH"),
    ),
    (ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("X-Cause")),
];
const EXPOSED_WITH_EPOCH: HeaderValue = HeaderValue::from_static("X-Cause, X-WK-Content-Epoch");
const ANY_ORIGIN: &str = "*";
const LOOPBACK_ORIGINS: &str = "loopback";

impl Api {
    fn allows_any_origin(&self) -> bool {
        self.state.settings.origins.iter().any(|allowed| allowed == ANY_ORIGIN)
    }

    /// Whether `corsOrigins` covers the origin. Only `*` covers `null`.
    pub(super) fn allows_origin(&self, origin: &str) -> bool {
        self.state.settings.origins.iter().any(|allowed| match allowed.as_str() {
            ANY_ORIGIN => true,
            LOOPBACK_ORIGINS => is_loopback_origin(origin),
            allowed => allowed.eq_ignore_ascii_case(origin),
        })
    }

    /// The request's origin, if it is allowed.
    pub(super) fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.allows_any_origin() {
            return Some(HeaderValue::from_static(ANY_ORIGIN));
        }
        let provided = headers.get(ORIGIN)?;
        self.allows_origin(provided.to_str().ok()?).then(|| provided.clone())
    }

    /// Adds the CORS response headers for `origin`.
    pub(super) fn add_cors_headers(&self, headers: &mut HeaderMap, origin: Option<HeaderValue>) {
        if !self.allows_any_origin() {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        }
        if let Some(origin) = origin {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.extend(CORS_HEADERS);
            if headers.contains_key(CONTENT_EPOCH) {
                headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_WITH_EPOCH);
            }
        }
    }
}

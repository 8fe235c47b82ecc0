//! The errors and headers of all responses (docs/reference/client-api.md#errors).

use http::{
    HeaderName, HeaderValue, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, CACHE_CONTROL, WWW_AUTHENTICATE,
    },
};
use jindou_core::{
    protocol::reason_code::Code,
    request::{Denial, Failure},
};

use crate::{
    backend::change::error::{invalid, unavailable},
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, Rejection},
        types::HttpResponse,
    },
    state::Messaging,
};

/// The route label of unlisted paths, and of requests that were rejected before routing.
pub(crate) const NO_ROUTE: &str = "other";
pub(crate) const HEALTH_PATH: &str = "/health";

const COMMON_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*")),
    (ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("Retry-After, X-WK-Content-Epoch")),
    (CACHE_CONTROL, HeaderValue::from_static("no-store")),
];

const PREFLIGHT_HEADERS: [(HeaderName, HeaderValue); 3] = [
    // A wildcard does not cover `Authorization`.
    (
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("Authorization, Content-Type, X-WK-Uid, X-WK-Device-Flag"),
    ),
    (ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST")),
    // Chromium's maximum.
    (ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200")),
];

/// Why the listener could not pass a request to its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientRejection {
    /// The body exceeds the limit.
    TooLarge,
    /// The node lacks the resources.
    Overloaded,
    /// The user has not read their earlier large responses.
    SlowReader,
    /// The body is broken or timed out.
    Malformed,
}

impl ClientRejection {
    pub(crate) fn into_error(self, body_size_max: usize) -> ApiError {
        match self {
            Self::TooLarge => {
                let text = format!("the body is larger than {body_size_max} bytes");
                ApiError::Coded(ErrorCode::TooLarge, text)
            }
            Self::Overloaded => ApiError::Rejected(Rejection::Overload),
            Self::SlowReader => ApiError::Coded(
                ErrorCode::RateLimited,
                "earlier responses are still unread".to_owned(),
            ),
            Self::Malformed => invalid("the request could not be read"),
        }
    }
}

pub(crate) fn preflight() -> HttpResponse {
    let mut response = HttpResponse::empty(StatusCode::NO_CONTENT);
    response.headers.extend(PREFLIGHT_HEADERS);
    response
}

/// Completes and counts a response.
pub(crate) fn finish(api: &Messaging, route: &'static str, result: ApiResult) -> HttpResponse {
    let mut response = result.unwrap_or_else(|error| {
        let error = with_code(error);
        // Only the node's own failures are logged: anyone can cause the others.
        if let ApiError::Coded(ErrorCode::Unavailable, cause) = &error {
            api.log_rejection(route, "client API", cause);
        }
        error.into_response()
    });
    response.headers.extend(COMMON_HEADERS);
    if response.status == StatusCode::UNAUTHORIZED {
        response.headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(settings) = &api.settings.client {
        settings.limits.count(route, response.status.as_u16());
    }
    response
}

/// Gives a code to the errors of v2's routes, which report failures as bad requests.
pub(crate) fn with_code(error: ApiError) -> ApiError {
    match error {
        ApiError::Coded(ErrorCode::SendRejected(reason), _)
            if reason == u8::from(Code::SystemError) =>
        {
            unavailable("the message could not be checked")
        }
        ApiError::Coded(..) => error,
        ApiError::SendRejected(code) => Denial::SendRejected(code).into(),
        ApiError::Static(_)
        | ApiError::WithCause { .. }
        | ApiError::Body(_)
        | ApiError::Format(_)
        | ApiError::TooLong { .. }
        | ApiError::TooMany { .. }
        | ApiError::Failed(Failure::TooLarge) => invalid(error.cause()),
        ApiError::Forbidden => ApiError::forbidden(),
        ApiError::Rejected(Rejection::Channel | Rejection::Caller) => {
            ApiError::Coded(ErrorCode::RateLimited, error.cause())
        }
        ApiError::Rejected(Rejection::Overload | Rejection::DiskFull)
        | ApiError::Failed(_)
        | ApiError::Internal => unavailable(error.cause()),
        // These texts are written for operators.
        ApiError::FailedAs(_) | ApiError::Other(_) => {
            unavailable("the cluster could not serve the request")
        }
    }
}

//! Maps failures to the errors that carry a `code`.

use std::fmt::Display;

use jindou_core::{
    model::change::ChangeError,
    request::{Failure, Reply},
};

use crate::protocol::{error_code::ErrorCode, response::ApiError};

/// HTTP 400: nothing has changed.
pub(crate) fn invalid(cause: impl Display) -> ApiError {
    ApiError::Coded(ErrorCode::InvalidRequest, cause.to_string())
}

/// HTTP 503: the outcome is unknown.
pub(crate) fn unavailable(cause: impl Display) -> ApiError {
    ApiError::Coded(ErrorCode::Unavailable, cause.to_string())
}

/// The reply does not match the request.
pub(crate) fn unexpected() -> ApiError {
    unavailable(ApiError::Internal)
}

/// Maps a failed or unexpected reply.
pub(crate) fn from_reply(reply: &Reply) -> ApiError {
    if let Reply::Denied(denial) = reply {
        return ApiError::from(*denial);
    }
    let Reply::Failed(failure) = reply else { return unexpected() };
    if *failure == Failure::TooLarge { invalid(failure) } else { unavailable(failure) }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let code = match error {
            ChangeError::Invalid => ErrorCode::InvalidRequest,
            ChangeError::NotFound => ErrorCode::MessageNotFound,
            ChangeError::VersionConflict => ErrorCode::VersionConflict,
            ChangeError::IdempotencyConflict => ErrorCode::IdempotencyConflict,
            ChangeError::NotUpdatable => ErrorCode::MessageNotUpdatable,
            ChangeError::Exhausted => ErrorCode::ResourceExhausted,
        };
        Self::Coded(code, error.to_string())
    }
}

//! The machine-readable errors of message changes and rooms (docs/reference/http-api.md#message-changes).

use http::StatusCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    InvalidRequest,
    Unauthenticated,
    Forbidden,
    WindowExpired,
    /// With the SENDACK reason.
    SendRejected(u8),
    /// The route does not exist.
    NotFound,
    MessageNotFound,
    RoomNotFound,
    VersionConflict,
    ContentEpochConflict,
    IdempotencyConflict,
    MessageNotUpdatable,
    TooLarge,
    ResourceExhausted,
    RateLimited,
    Unavailable,
}

impl ErrorCode {
    /// The response's `code`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::InvalidRequest => "invalid_request",
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::WindowExpired => "window_expired",
            Self::SendRejected(_) => "send_rejected",
            Self::NotFound => "not_found",
            Self::MessageNotFound => "message_not_found",
            Self::RoomNotFound => "room_not_found",
            Self::VersionConflict => "version_conflict",
            Self::ContentEpochConflict => "content_epoch_conflict",
            Self::IdempotencyConflict => "idempotency_conflict",
            Self::MessageNotUpdatable => "message_not_updatable",
            Self::TooLarge => "too_large",
            Self::ResourceExhausted => "resource_exhausted",
            Self::RateLimited => "rate_limited",
            Self::Unavailable => "unavailable",
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden | Self::WindowExpired | Self::SendRejected(_) => StatusCode::FORBIDDEN,
            Self::NotFound | Self::MessageNotFound | Self::RoomNotFound => StatusCode::NOT_FOUND,
            Self::VersionConflict | Self::ContentEpochConflict | Self::IdempotencyConflict => {
                StatusCode::CONFLICT
            }
            Self::MessageNotUpdatable => StatusCode::UNPROCESSABLE_ENTITY,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::ResourceExhausted | Self::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

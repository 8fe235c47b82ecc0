//! Common responses and errors (docs/reference/http-api.md#responses-and-errors), and their mapping from shard replies.

use http::{HeaderName, HeaderValue, StatusCode, header::RETRY_AFTER};
use jindou_core::{
    protocol::reason_code::Code,
    request::{Denial, Failure, Reply},
    util::rejection_log::cause,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    json::{ParseError, to_json},
    protocol::{error_code::ErrorCode, types::HttpResponse},
};

/// The approximate response size limit. Larger results are rejected or return fewer messages.
pub(crate) const RESPONSE_SIZE_MAX: usize = 64 << 20;

/// The result of a handler.
pub(crate) type ApiResult = Result<HttpResponse, ApiError>;

/// Carries the specific cause when v2's message is generic.
pub(crate) const CAUSE: HeaderName = HeaderName::from_static("x-cause");

/// Carries [`crate::Node::content_epoch`].
pub(crate) const CONTENT_EPOCH: HeaderName = HeaderName::from_static("x-wk-content-epoch");

/// v2's error for a leaderless slot.
pub(crate) const NO_LEADER: &str = "获取频道所在节点失败！";

/// The value of `Retry-After`: a channel's window holds about one second of deliveries.
pub(crate) const RETRY_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// Why a request was rejected for lack of resources. Nothing was stored, and it may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the channel is throttled")]
    Channel,
    #[error("the caller has too many sends in flight")]
    Caller,
    #[error("a queue is full")]
    Overload,
    #[error("too many nodes have reached their disk reserve")]
    DiskFull,
}

impl Rejection {
    /// The failure whose text is the response's `msg`.
    fn failure(self) -> Failure {
        if self == Self::DiskFull { Failure::DiskFull } else { Failure::Busy }
    }
}

impl HttpResponse {
    /// HTTP 503 with `Retry-After`, for a request that was not processed because a queue is full.
    pub fn overloaded() -> Self {
        ApiError::Rejected(Rejection::Overload).into_response()
    }
}

/// A failed request: HTTP 400 with the message, unless noted. Nothing was changed, except after a
/// timeout, when the change may still take effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// A fixed, route-specific error message.
    #[error("{0}")]
    Static(&'static str),
    /// A generic v2 message with a separate cause.
    #[error("{text}")]
    WithCause { text: &'static str, cause: String },
    /// The body is malformed.
    #[error("{0}")]
    Body(#[from] ParseError),
    /// The body is malformed, on routes where v2 prefixes the cause.
    #[error("数据格式有误！: {0}")]
    Format(ParseError),
    /// An ID or string exceeds its size limit.
    #[error("{what} is longer than {max} bytes")]
    TooLong { what: &'static str, max: usize },
    /// A list exceeds its length limit.
    #[error("too many {what} entries in one request (limit {max})")]
    TooMany { what: &'static str, max: usize },
    /// The shard failed the request.
    #[error("{0}")]
    Failed(Failure),
    /// A failure with v2's message for it.
    #[error("{0}")]
    FailedAs(&'static str),
    /// HTTP 429, 503 or 507 with `Retry-After`.
    #[error("{}", .0.failure())]
    Rejected(Rejection),
    /// A channel rule rejected a backend's send. Backends of v2 expect 400 for every failure.
    #[error("{}", cause(*.0))]
    SendRejected(Code),
    /// An error message built at run time, usually by the node.
    #[error("{0}")]
    Other(String),
    /// An error with a `code`, which determines the HTTP status.
    #[error("{1}")]
    Coded(ErrorCode, String),
    /// Permission denied: HTTP 403, where v2 returns 400.
    #[error("没有权限")]
    Forbidden,
    /// The shard's reply does not match the request.
    #[error("internal error")]
    Internal,
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        let (code, text) = match denial {
            Denial::Unauthenticated => {
                (ErrorCode::Unauthenticated, "missing or invalid credentials")
            }
            Denial::Forbidden => (ErrorCode::Forbidden, "permission denied"),
            Denial::WindowExpired => (ErrorCode::WindowExpired, "the message is too old to change"),
            Denial::SendRejected(reason) => {
                (ErrorCode::SendRejected(reason.into()), "the user could not send this message")
            }
        };
        Self::Coded(code, text.to_owned())
    }
}

impl ApiError {
    /// The client API's 403, which is the same for every cause.
    pub(crate) fn forbidden() -> Self {
        Denial::Forbidden.into()
    }

    /// Maps a failure. `storage_error`, unless empty, is the route's message for storage failures.
    pub(crate) fn from_failure(failure: Failure, storage_error: &'static str) -> Self {
        match failure {
            Failure::NoLeader => Self::FailedAs(NO_LEADER),
            Failure::DiskFull => Self::Rejected(Rejection::DiskFull),
            Failure::WritesPaused => Self::Coded(ErrorCode::Unavailable, failure.to_string()),
            Failure::Storage if !storage_error.is_empty() => Self::FailedAs(storage_error),
            Failure::Timeout
            | Failure::Busy
            | Failure::Storage
            | Failure::TooLarge
            | Failure::Conflict
            | Failure::Unsupported => Self::Failed(failure),
        }
    }

    /// Maps a failed or unexpected reply.
    pub(crate) fn from_reply(reply: &Reply, storage_error: &'static str) -> Self {
        if let Reply::Failed(failure) = reply {
            Self::from_failure(*failure, storage_error)
        } else if let Reply::Denied(denial) = reply {
            Self::from(*denial)
        } else {
            Self::Internal
        }
    }

    /// Like [`Self::from_reply`], for a message or stream event, which a full queue rejects
    /// entirely.
    pub(crate) fn from_send_reply(reply: &Reply) -> Self {
        if matches!(reply, Reply::Failed(Failure::Busy)) {
            Self::Rejected(Rejection::Overload)
        } else {
            Self::from_reply(reply, "")
        }
    }

    /// The error of a route that reads history: a full queue is overload, and a retry is safe.
    pub(crate) fn for_read(self) -> Self {
        if matches!(self, Self::Failed(Failure::Busy)) {
            Self::Rejected(Rejection::Overload)
        } else {
            self
        }
    }

    /// `{"msg":…,"status":…}`, with the matching HTTP status.
    pub(crate) fn into_response(self) -> HttpResponse {
        let status = match self {
            Self::Coded(code, _) => code.status(),
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::Rejected(Rejection::Channel | Rejection::Caller) => StatusCode::TOO_MANY_REQUESTS,
            Self::Rejected(Rejection::Overload) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Rejected(Rejection::DiskFull) => StatusCode::INSUFFICIENT_STORAGE,
            Self::Static(_)
            | Self::WithCause { .. }
            | Self::Body(_)
            | Self::Format(_)
            | Self::TooLong { .. }
            | Self::TooMany { .. }
            | Self::Failed(_)
            | Self::FailedAs(_)
            | Self::SendRejected(_)
            | Self::Other(_)
            | Self::Internal => StatusCode::BAD_REQUEST,
        };
        let code = if let Self::SendRejected(reason) = self {
            Some(ErrorCode::SendRejected(reason.into()))
        } else if let Self::Coded(code, _) = self {
            Some(code)
        } else {
            None
        };
        let reason =
            if let Some(ErrorCode::SendRejected(reason)) = code { Some(reason) } else { None };
        let code = code.map(ErrorCode::name);
        let body = ErrorBody { code, msg: self.to_string(), reason, status: status.as_u16() };
        let mut response = HttpResponse::json(status, to_json(&body));
        if matches!(
            self,
            Self::Rejected(_) | Self::Coded(ErrorCode::Unavailable | ErrorCode::RateLimited, _)
        ) {
            response.headers.insert(RETRY_AFTER, RETRY_SECONDS);
        }
        // Backends compare the message, so the cause goes in a header.
        if matches!(self, Self::WithCause { .. } | Self::Rejected(_))
            && let Ok(cause) = HeaderValue::from_bytes(self.cause().as_bytes())
        {
            response.headers.insert(CAUSE, cause);
        }
        response
    }

    /// The specific cause, for logging.
    pub(crate) fn cause(&self) -> String {
        if let Self::WithCause { cause, .. } = self {
            cause.clone()
        } else if let Self::Rejected(rejection) = self {
            rejection.to_string()
        } else {
            self.to_string()
        }
    }

    /// A parse error, on routes where v2 gives no details.
    pub(crate) fn bad_body(error: ParseError) -> Self {
        Self::WithCause { text: "数据格式有误！", cause: error.to_string() }
    }
}

/// A failed request.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorBody {
    /// Identifies the error, on routes that have error codes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    code: Option<&'static str>,
    msg: String,
    /// The SENDACK code of `send_rejected`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8")]
    reason: Option<u8>,
    status: u16,
}

/// The result of a write.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Status {
    status: u16,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Data<T> {
    data: T,
    status: u16,
}

/// HTTP 200 with `value` as the body.
pub(crate) fn json_response<T: Serialize + ?Sized>(json_response: &T) -> HttpResponse {
    HttpResponse::json(StatusCode::OK, to_json(json_response))
}

/// HTTP 200 with the body `{"status":n}`.
pub(crate) fn status(status: u16) -> HttpResponse {
    json_response(&Status { status })
}

/// `{"status":200}`.
pub(crate) fn ok() -> HttpResponse {
    status(200)
}

/// `{"data":…,"status":200}`.
pub(crate) fn ok_data<T: Serialize>(data: T) -> HttpResponse {
    json_response(&Data { data, status: 200 })
}

/// Maps the reply to a write.
pub(crate) fn write_result(reply: &Reply, storage_error: &'static str) -> ApiResult {
    match reply {
        Reply::Done => Ok(ok()),
        Reply::Rejected(code) => Ok(status(u16::from(*code as u8))),
        Reply::Sent { .. }
        | Reply::LastSeq(_)
        | Reply::Messages(_)
        | Reply::Summaries(_)
        | Reply::CachedSummaries(_)
        | Reply::Leaders(_)
        | Reply::List(_)
        | Reply::Info(_)
        | Reply::Online(_)
        | Reply::Conversations(_)
        | Reply::Connections(_)
        | Reply::Metrics(_)
        | Reply::ClusterKeys(_)
        | Reply::Found(_)
        | Reply::Event(_)
        | Reply::StreamRejected(_)
        | Reply::StreamClaim(_)
        | Reply::Streams(_)
        | Reply::TimedStreams(_)
        | Reply::Scanned(_)
        | Reply::CommandPositions(_)
        | Reply::Busiest(_)
        | Reply::Throttled(_)
        | Reply::Overload(_)
        | Reply::Rejections(_)
        | Reply::Unread(_)
        | Reply::PendingWebhooks { .. }
        | Reply::DeviceDigests(_)
        | Reply::Changed(_)
        | Reply::Page(_)
        | Reply::Revised(_)
        | Reply::Extended(_)
        | Reply::Erasure(_)
        | Reply::Room(_)
        | Reply::Moderated(_)
        | Reply::Authenticated { .. }
        | Reply::Denied(_)
        | Reply::Failed(_) => Err(ApiError::from_reply(reply, storage_error)),
    }
}

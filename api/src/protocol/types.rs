//! HTTP requests and responses as plain data, independent of the server. `jindou_net` has its own
//! types, because neither crate depends on the other.

use std::net::SocketAddr;

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{CONTENT_TYPE, LOCATION},
};

/// An HTTP request with its complete body. The HTTP layer limits header and body sizes.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    pub method: Method,
    /// The path as on the request line, still percent-encoded, without the query.
    pub path: String,
    /// The query string after `?`, still encoded; empty if absent.
    pub query: String,
    pub headers: HeaderMap,
    /// The body; empty when there is none.
    pub body: Bytes,
    /// The remote address of the connection.
    pub peer: SocketAddr,
}

/// An HTTP response. The HTTP layer adds `content-length` and connection headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// v2's JSON content type (docs/reference/http-api.md#responses-and-errors).
const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");

impl HttpResponse {
    /// A response without a body.
    pub fn empty(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// A JSON response.
    pub(crate) fn json(status: StatusCode, body: Bytes) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, JSON);
        Self { status, headers, body }
    }

    /// A response with the given content type.
    pub(crate) fn text(
        status: StatusCode,
        content_type: HeaderValue,
        body: impl Into<Bytes>,
    ) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, content_type);
        Self { status, headers, body: body.into() }
    }

    /// v2's response to unknown paths and wrong methods (docs/reference/http-api.md#paths).
    pub(crate) fn not_found() -> Self {
        Self::text(
            StatusCode::NOT_FOUND,
            HeaderValue::from_static("text/plain"),
            Bytes::from_static(b"404 page not found"),
        )
    }

    /// A redirect to a path of this server.
    pub(crate) fn redirect(status: StatusCode, location: &str) -> Self {
        let mut response = Self::empty(status);
        if let Ok(value) = HeaderValue::from_bytes(location.as_bytes()) {
            response.headers.insert(LOCATION, value);
        }
        response
    }
}

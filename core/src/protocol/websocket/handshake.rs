//! The HTTP upgrade (docs/reference/client-protocol.md#websocket): any path and query, no subprotocol, no extension.

use httparse::{Header, Request, Response, Status};
use memchr::memmem;
use tungstenite::handshake::derive_accept_key;

use crate::protocol::{forwarded::Forwarded, jsonrpc::Dialect};

/// Largest request head, in bytes: browsers send the cookies of the whole host with it.
pub const HEAD_SIZE_MAX: usize = 65_536;
/// A head up to this size is reparsed on every read; a larger one only once it is complete.
const EAGER_SIZE_MAX: usize = 2_048;
const HEADER_COUNT_MAX: usize = 100;

/// A failed upgrade. An HTTP response was appended; flush it and close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// Not HTTP at all.
    #[error("not an HTTP request")]
    Syntax,
    /// Above [`HEAD_SIZE_MAX`] or too many headers.
    #[error("request head is too long")]
    Oversized,
    /// Not `GET`, or older than HTTP/1.1.
    #[error("expected an HTTP/1.1 GET request")]
    Method,
    /// `Host`, `Upgrade`, `Connection` or the key is missing or wrong.
    #[error("missing or invalid {0} header")]
    Header(&'static str),
    /// Not version 13.
    #[error("unsupported WebSocket version")]
    Version,
    /// The URL names an unknown dialect.
    #[error("jsonrpcDialect must be v2 or v3")]
    Dialect,
    /// The server did not accept (seen by clients only).
    #[error("upgrade rejected with status {0}")]
    Rejected(u16),
}

impl UpgradeError {
    /// Includes the cause in a header, to help diagnose misconfigured reverse proxies.
    fn response(self) -> String {
        let status = match self {
            Self::Oversized => "431 Request Header Fields Too Large",
            Self::Version => "426 Upgrade Required\r\nSec-WebSocket-Version: 13",
            Self::Syntax | Self::Method | Self::Header(_) | Self::Dialect | Self::Rejected(_) => {
                "400 Bad Request"
            }
        };
        format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\nX-Cause: WebSocket upgrade failed: {self}\r\n\r\n"
        )
    }
}

/// An accepted upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The size of the request head, after which frames follow.
    pub size: usize,
    /// The client address from the forwarding headers.
    pub forwarded: Forwarded,
    /// The JSON-RPC dialect that the URL selects.
    pub dialect: Option<Dialect>,
}

/// Parses the request at the front of `buf`, or returns `None` if its head is incomplete. Appends
/// the success or error response to `out`.
///
/// # Errors
/// See [`UpgradeError`].
pub fn upgrade(buf: &[u8], out: &mut Vec<u8>) -> Result<Option<Upgrade>, UpgradeError> {
    let upgraded = read_request(buf, out);
    if let Err(error) = upgraded {
        out.extend_from_slice(error.response().as_bytes());
    }
    upgraded
}

fn read_request(buf: &[u8], out: &mut Vec<u8>) -> Result<Option<Upgrade>, UpgradeError> {
    let head = buf.get(..HEAD_SIZE_MAX).unwrap_or(buf);
    if (EAGER_SIZE_MAX..HEAD_SIZE_MAX).contains(&head.len()) && !has_end(head) {
        return Ok(None);
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADER_COUNT_MAX];
    let mut request = Request::new(&mut headers);
    let size = match request.parse(head) {
        Ok(Status::Complete(size)) => size,
        Ok(Status::Partial) if buf.len() < HEAD_SIZE_MAX => return Ok(None),
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return Err(UpgradeError::Oversized);
        }
        Err(_) => return Err(UpgradeError::Syntax),
    };
    if request.method != Some("GET") || request.version != Some(1) {
        return Err(UpgradeError::Method);
    }
    let headers = &*request.headers;
    header(headers, "Host").ok_or(UpgradeError::Header("Host"))?;
    if !has_token(headers, "Upgrade", "websocket") {
        return Err(UpgradeError::Header("Upgrade"));
    }
    if !has_token(headers, "Connection", "upgrade") {
        return Err(UpgradeError::Header("Connection"));
    }
    if header(headers, "Sec-WebSocket-Version") != Some(b"13") {
        return Err(UpgradeError::Version);
    }
    let key = header(headers, "Sec-WebSocket-Key")
        .filter(|key| key.len() == 24)
        .ok_or(UpgradeError::Header("Sec-WebSocket-Key"))?;
    let dialect = dialect(request.path.unwrap_or_default())?;
    out.extend_from_slice(
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ",
    );
    out.extend_from_slice(derive_accept_key(key).as_bytes());
    out.extend_from_slice(b"\r\n\r\n");
    Ok(Some(Upgrade { size, forwarded: forwarded(headers), dialect }))
}

/// Reads the `jsonrpcDialect` query parameter.
fn dialect(target: &str) -> Result<Option<Dialect>, UpgradeError> {
    let (_, query) = target.split_once('?').unwrap_or_default();
    query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .find(|(name, _)| name.eq_ignore_ascii_case("jsonrpcDialect"))
        .map(|(_, value)| Dialect::from_name(value).ok_or(UpgradeError::Dialect))
        .transpose()
}

/// Whether the head contains its terminating empty line.
fn has_end(head: &[u8]) -> bool {
    [&b"\n\r\n"[..], b"\n\n"].iter().any(|end| memmem::find(head, end).is_some())
}

/// Extracts the forwarding headers.
fn forwarded(headers: &[Header<'_>]) -> Forwarded {
    let chain = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("X-Forwarded-For"));
    Forwarded::from_headers(
        chain.map(|header| header.value),
        header(headers, "X-Real-IP"),
        header(headers, "X-Real-Port"),
    )
}

fn header<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// Whether one of the comma-separated values of all headers of this name is `token`.
fn has_token(headers: &[Header<'_>], name: &str, token: &str) -> bool {
    headers
        .iter()
        .filter(|header| header.name.eq_ignore_ascii_case(name))
        .flat_map(|header| header.value.split(|&byte| byte == b','))
        .any(|value| value.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

/// The `Sec-WebSocket-Accept` value for a client's key.
#[must_use]
pub fn accept_key(key: &str) -> String {
    derive_accept_key(key.as_bytes())
}

/// Appends a client's request. `key` is base64 of 16 random bytes (24 characters).
pub fn client_request(out: &mut Vec<u8>, host: &str, path: &str, key: &str) {
    for part in [
        "GET ",
        path,
        " HTTP/1.1\r\nHost: ",
        host,
        "\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ",
        key,
        "\r\n\r\n",
    ] {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Parses a server's response and returns its size, or `None` if it is incomplete.
///
/// # Errors
/// See [`UpgradeError`].
pub fn client_response(buf: &[u8], accept: &str) -> Result<Option<usize>, UpgradeError> {
    let head = buf.get(..HEAD_SIZE_MAX).unwrap_or(buf);
    let mut headers = [httparse::EMPTY_HEADER; HEADER_COUNT_MAX];
    let mut response = Response::new(&mut headers);
    let size = match response.parse(head) {
        Ok(Status::Complete(size)) => size,
        Ok(Status::Partial) if buf.len() < HEAD_SIZE_MAX => return Ok(None),
        Ok(Status::Partial) => return Err(UpgradeError::Oversized),
        Err(_) => return Err(UpgradeError::Syntax),
    };
    match response.code {
        Some(101) => {}
        other => return Err(UpgradeError::Rejected(other.unwrap_or(0))),
    }
    if header(response.headers, "Sec-WebSocket-Accept") != Some(accept.as_bytes()) {
        return Err(UpgradeError::Header("Sec-WebSocket-Accept"));
    }
    Ok(Some(size))
}

//! A minimal HTTP server for the tester: small JSON bodies, one request per connection.

use std::{
    io::Write as _,
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use serde_json::Value;

/// Further connections wait in the accept queue.
const CONCURRENCY_MAX: usize = 4;
/// In bytes.
const REQUEST_SIZE_MAX: usize = 1 << 20;
const HEADERS_MAX: usize = 64;
/// Timeout for reading a whole request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff after a failed `accept`: the load may have exhausted the file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) method: String,
    /// Without the query.
    pub(super) path: String,
    pub(super) host: String,
    /// Whether the request has an `Origin` header.
    pub(super) is_from_browser: bool,
    pub(super) body: Vec<u8>,
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: Value,
}

/// Serves until the process exits.
pub(super) fn serve(
    listener: &TcpListener,
    handler: &(dyn Fn(&Request) -> Response + Sync),
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY_MAX {
            std::thread::Builder::new().name("calls".into()).spawn_scoped(scope, || {
                loop {
                    match listener.accept() {
                        Ok((socket, _)) => handle_connection(socket, handler),
                        Err(_) => std::thread::sleep(ACCEPT_BACKOFF),
                    }
                }
            })?;
        }
        Ok(())
    })
}

fn handle_connection(mut socket: TcpStream, handler: &dyn Fn(&Request) -> Response) {
    let (status, body) = match receive(&mut socket) {
        Ok(request) => {
            let Response { status, body } = handler(&request);
            (status, body.to_string())
        }
        Err(Some(status)) => (status, String::new()),
        Err(None) => return,
    };
    let head = format!(
        "HTTP/1.1 {status} {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        if status == 200 { "OK" } else { "Refused" },
        body.len()
    );
    // The client may have disconnected.
    let _ = socket.set_write_timeout(Some(REQUEST_TIMEOUT));
    let _ = socket.write_all((head + &body).as_bytes());
}

/// Reads one request. The error is the response status, or `None` if the connection failed.
fn receive(socket: &mut TcpStream) -> Result<Request, Option<u16>> {
    let began = Instant::now();
    let (mut received, mut buffer) = (Vec::new(), [0; 16 << 10]);
    loop {
        let left = REQUEST_TIMEOUT.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(Some(408));
        }
        socket.set_read_timeout(Some(left)).map_err(|_| None)?;
        let size = match crate::http::read(socket, &mut buffer) {
            Ok(0) | Err(_) => return Err(None),
            Ok(size) => size,
        };
        received.extend_from_slice(buffer.get(..size).unwrap_or_default());
        if let Some(request) = parse(&received).map_err(Some)? {
            return Ok(request);
        }
        if received.len() > REQUEST_SIZE_MAX {
            return Err(Some(413));
        }
    }
}

/// Parses a request once it is complete. The error is the response status.
fn parse(received: &[u8]) -> Result<Option<Request>, u16> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let start = match head.parse(received) {
        Ok(httparse::Status::Complete(start)) => start,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(_) => return Err(400),
    };
    let field = |name: &str| {
        let mut found = head.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        found.next().map(|header| String::from_utf8_lossy(header.value).trim().to_owned())
    };
    if field("transfer-encoding").is_some() {
        return Err(411);
    }
    let size: usize =
        field("content-length").map_or(Ok(0), |size| size.parse()).map_err(|_| 400u16)?;
    if size > REQUEST_SIZE_MAX {
        return Err(413);
    }
    let Some(body) = received.get(start..start + size) else { return Ok(None) };
    let path = head.path.unwrap_or_default();
    Ok(Some(Request {
        method: head.method.unwrap_or_default().to_owned(),
        path: path.split('?').next().unwrap_or_default().to_owned(),
        host: field("host").unwrap_or_default(),
        is_from_browser: field("origin").is_some(),
        body: body.to_vec(),
    }))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parses_only_complete_requests() {
        let whole = b"POST /v1/x?y=1 HTTP/1.1\r\nhost: h:1\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..whole.len() {
            assert_eq!(parse(whole.get(..end).unwrap()), Ok(None), "{end}");
        }
        let request = Request {
            method: "POST".to_owned(),
            path: "/v1/x".to_owned(),
            host: "h:1".to_owned(),
            is_from_browser: false,
            body: b"{}".to_vec(),
        };
        assert_eq!(parse(whole), Ok(Some(request)));
        let of_page = parse(b"GET / HTTP/1.1\r\nOrigin: http://h\r\n\r\n").unwrap().unwrap();
        assert!(of_page.is_from_browser && of_page.body.is_empty());
    }

    #[test]
    fn invalid_request_maps_to_status() {
        for (text, status) in [
            ("no HTTP\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nContent-Length: x\r\n\r\n", 400),
            ("POST / HTTP/1.1\r\nContent-Length: 9999999\r\n\r\n", 413),
            ("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", 411),
        ] {
            assert_eq!(parse(text.as_bytes()), Err(status), "{text}");
        }
    }
}

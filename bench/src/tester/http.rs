//! The tester's HTTP server: small JSON bodies, one request per connection.

use std::{
    future::poll_fn,
    io,
    net::{TcpListener, TcpStream},
    pin::Pin,
    time::Duration,
};

use hyper::{
    body::{Body as _, Incoming},
    header::{CONTENT_TYPE, HOST, ORIGIN},
    server::conn::http1,
    service::service_fn,
};
use monoio::{LegacyDriver, RuntimeBuilder, io::IntoPollIo as _};
use monoio_compat::hyper::MonoioIo;
use serde_json::Value;

/// Further connections wait in the accept queue.
const CONCURRENCY_MAX: usize = 4;
/// In bytes.
const REQUEST_SIZE_MAX: u64 = 1 << 20;

/// Timeout for a whole connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff after a failed `accept`: the load may have exhausted the file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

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
    let work = || -> io::Result<()> {
        let mut runtime = build_runtime()?;
        loop {
            match listener.accept() {
                // A failed connection affects only its client.
                Ok((socket, _)) => drop(runtime.block_on(handle_connection(socket, handler))),
                Err(_) => std::thread::sleep(ACCEPT_BACKOFF),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..CONCURRENCY_MAX {
            std::thread::Builder::new().name("http".into()).spawn_scoped(scope, work)?;
        }
        Ok(work()?)
    })
}

fn build_runtime() -> io::Result<monoio::Runtime<monoio::time::TimeDriver<LegacyDriver>>> {
    RuntimeBuilder::<LegacyDriver>::new().enable_timer().build()
}

async fn handle_connection(
    socket: TcpStream,
    handler: &dyn Fn(&Request) -> Response,
) -> anyhow::Result<()> {
    socket.set_nonblocking(true)?;
    let socket = MonoioIo::new(monoio::net::TcpStream::from_std(socket)?.into_poll_io()?);
    let service = service_fn(|request| async move {
        let (status, body) = match receive(request).await {
            Ok(request) => {
                let Response { status, body } = handler(&request);
                (status, body.to_string())
            }
            Err(status) => (status, String::new()),
        };
        hyper::Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "application/json")
            .body(body)
    });
    let connection =
        http1::Builder::new().keep_alive(false).half_close(true).serve_connection(socket, service);
    Ok(monoio::time::timeout(REQUEST_TIMEOUT, connection).await??)
}

/// Reads a request's body. The error is the response status.
async fn receive(request: hyper::Request<Incoming>) -> Result<Request, u16> {
    let (head, mut incoming) = request.into_parts();
    match incoming.size_hint().exact() {
        None => return Err(411),
        Some(size) if size > REQUEST_SIZE_MAX => return Err(413),
        Some(_) => {}
    }
    let mut body = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut incoming).poll_frame(context)).await {
        if let Some(data) = frame.map_err(|_| 400u16)?.data_ref() {
            body.extend_from_slice(data);
        }
    }
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    Ok(Request {
        method: head.method.to_string(),
        path: head.uri.path().to_owned(),
        host: host.unwrap_or_default().to_owned(),
        is_from_browser: head.headers.contains_key(ORIGIN),
        body,
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::io::{Read as _, Write as _};

    use super::*;

    /// Sends a raw request to a handler that echoes it, and returns the raw response.
    fn exchange(request: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(request.as_bytes()).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let echo = |Request { method, path, host, is_from_browser, body }: &Request| Response {
            status: 200,
            body: serde_json::json!([method, path, host, is_from_browser, body]),
        };
        let served = handle_connection(listener.accept().unwrap().0, &echo);
        drop(build_runtime().unwrap().block_on(served));
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn handles_only_complete_requests() {
        let whole = "POST /v1/x?y=1 HTTP/1.1\r\nhost: h:1\r\nContent-Length: 2\r\n\r\n{}";
        for end in 0..whole.len() {
            assert!(!exchange(whole.get(..end).unwrap()).starts_with("HTTP/1.1 200"), "{end}");
        }
        assert!(exchange(whole).ends_with(r#"["POST","/v1/x","h:1",false,[123,125]]"#));
        assert!(exchange("GET / HTTP/1.1\r\nOrigin: http://h\r\n\r\n").ends_with("true,[]]"));
    }

    #[test]
    fn invalid_request_maps_to_status() {
        for (text, status) in [
            ("no HTTP\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nContent-Length: x\r\n\r\n", 400),
            ("POST / HTTP/1.1\r\nContent-Length: 9999999\r\n\r\n", 413),
            ("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", 411),
        ] {
            assert!(exchange(text).starts_with(&format!("HTTP/1.1 {status} ")), "{text}");
        }
    }
}

//! Webhooks over gRPC (docs/http-api.md#calls-over-grpc): one unary method over plaintext HTTP/2.
//!
//! Both messages have only two fields, so they are encoded without generated code.

use std::{
    convert::Infallible,
    fmt::Display,
    future::poll_fn,
    io,
    net::{self, Shutdown, ToSocketAddrs as _},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body::{Body, Frame};
use hyper::client::conn::http2::{SendRequest, handshake};
use monoio::{LegacyDriver, RuntimeBuilder, net::TcpStream, time::TimeDriver};
use monoio_compat::hyper::{MonoioExecutor, MonoioIo};

use super::call::{CallError, Post};

const METHOD: &str = "/wkhook.WebhookService/SendWebhook";
/// The request and connect timeout, as in v2.
const CALL_MAX: Duration = Duration::from_secs(10);
/// Generous: a response has two small fields.
const RESPONSE_SIZE_MAX: usize = 1 << 20;
/// `EventStatus`.
const SUCCESS: u64 = 1;
/// Transient gRPC codes: deadline exceeded, resource exhausted, unavailable.
const AWAY: [&str; 3] = ["4", "8", "14"];
/// Client error codes: invalid argument, unimplemented.
const UNWANTED: [&str; 2] = ["3", "12"];
/// Resource exhausted means overload, unless the message reports an oversized request. The patterns
/// cover gRPC for Go and the C core, Java and .NET.
const EXHAUSTED: &str = "8";
const SIZE_TEXTS: [&str; 3] =
    ["larger than max", "exceeds maximum size", "exceeds the maximum configured message size"];
/// tonic returns out of range for an oversized request. No receiver's limit is below
/// `SIZE_LIMIT_MIN`.
const OUT_OF_RANGE: &str = "11";
const BOUND_MIN: usize = 16 << 10;

type Runtime = monoio::Runtime<TimeDriver<LegacyDriver>>;

/// One worker's gRPC client: a lazily opened connection and a runtime that drives it during
/// requests.
pub(super) struct GrpcPost {
    addr: String,
    call_max: Duration,
    runtime: Option<Runtime>,
    open: Option<Open>,
}

struct Open {
    sender: SendRequest<Whole>,
    /// A duplicate of the socket, for shutdown.
    socket: net::TcpStream,
}

impl Drop for Open {
    /// Makes the connection task exit the next time the runtime runs.
    fn drop(&mut self) {
        // The socket may already be closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl GrpcPost {
    /// `addr`: host and port.
    pub(super) fn new(addr: &str) -> Self {
        Self { addr: addr.to_owned(), call_max: CALL_MAX, runtime: None, open: None }
    }
}

impl Post for GrpcPost {
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), CallError> {
        let frame = request_frame(event, body)?;
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            None => self.runtime.insert(build()?),
        };
        let (addr, call_max, kept) = (self.addr.as_str(), self.call_max, self.open.take());
        let (open, answer) = runtime.block_on(async move {
            if kept.is_some() {
                match try_call(addr, call_max, kept, frame.clone()).await {
                    // The pooled connection may have been closed while idle; retry on a new one.
                    (_, Err(CallError::Away(_))) => {}
                    answered => return answered,
                }
            }
            try_call(addr, call_max, None, frame).await
        });
        self.open = open;
        answer
    }
}

/// Uses epoll, which is always available and sufficient for this request rate.
fn build() -> Result<Runtime, CallError> {
    let built = RuntimeBuilder::<LegacyDriver>::new().enable_timer().build();
    built.map_err(|error| CallError::Away(error.to_string()))
}

/// Sends a request on the pooled or a new connection, and returns the connection if it is reusable.
async fn try_call(
    addr: &str,
    call_max: Duration,
    kept: Option<Open>,
    frame: Bytes,
) -> (Option<Open>, Result<(), CallError>) {
    let calling = async {
        let mut open = match kept {
            Some(open) => open,
            None => connect(addr, call_max).await?,
        };
        match call(addr, &mut open.sender, frame).await {
            Err(CallError::Away(error)) => Err(CallError::Away(error)),
            answer => Ok((open, answer)),
        }
    };
    match monoio::time::timeout(call_max, calling).await {
        Ok(Ok((open, answer))) => (Some(open), answer),
        Ok(Err(error)) => (None, Err(error)),
        Err(_) => (None, Err(CallError::Late(format!("timed out after {call_max:?}")))),
    }
}

async fn connect(addr: &str, connect_max: Duration) -> Result<Open, CallError> {
    let away = |error: &dyn Display| CallError::Away(format!("connecting: {error}"));
    let socket = connect_socket(addr, connect_max).map_err(|error| away(&error))?;
    let stream = socket.try_clone().and_then(TcpStream::from_std).map_err(|error| away(&error))?;
    let stream = stream.try_into_poll_io().map_err(|(error, _)| away(&error))?;
    let (sender, connection) =
        handshake(MonoioExecutor, MonoioIo::new(stream)).await.map_err(|error| away(&error))?;
    drop(monoio::spawn(async move {
        // The pending request reports connection errors.
        let _ = connection.await;
    }));
    Ok(Open { sender, socket })
}

/// Blocks, which is safe because nothing else runs on this thread.
fn connect_socket(addr: &str, connect_max: Duration) -> io::Result<net::TcpStream> {
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for addr in addr.to_socket_addrs()? {
        match net::TcpStream::connect_timeout(&addr, connect_max) {
            Ok(socket) => {
                // TCP_NODELAY is optional.
                let _ = socket.set_nodelay(true);
                socket.set_nonblocking(true)?;
                return Ok(socket);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn call(addr: &str, sender: &mut SendRequest<Whole>, frame: Bytes) -> Result<(), CallError> {
    let away = |error: &dyn Display| CallError::Away(error.to_string());
    let size = frame.len();
    let request = Request::post(format!("http://{addr}{METHOD}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "jindou")
        .body(Whole(Some(frame)))
        .map_err(|error| away(&error))?;
    sender.ready().await.map_err(|error| away(&error))?;
    let answer = sender.send_request(request).await.map_err(|error| away(&error))?;
    check_gateway(answer.status())?;
    check_status(answer.headers(), size)?;
    let mut body = answer.into_body();
    let mut bytes = BytesMut::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        match frame.map_err(|error| away(&error))?.into_data() {
            Ok(data) if bytes.len() + data.len() <= RESPONSE_SIZE_MAX => bytes.put(data),
            Ok(_) => return Err(CallError::Refused("response too large".to_owned())),
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    check_status(&trailers, size)?;
                }
            }
        }
    }
    match event_status(&bytes) {
        Some(SUCCESS) => Ok(()),
        Some(_) | None => Err(CallError::Refused("the receiver reported a failure".to_owned())),
    }
}

/// Checks the HTTP status; a failure comes from a reverse proxy.
fn check_gateway(status: StatusCode) -> Result<(), CallError> {
    let text = format!("status {}", status.as_u16());
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => Err(CallError::TooLarge(text)),
        _ if status.is_success() => Ok(()),
        _ => Err(CallError::Away(text)),
    }
}

/// Checks grpc-status in trailers or a trailers-only response. `size` is the request size.
fn check_status(headers: &HeaderMap, size: usize) -> Result<(), CallError> {
    let field = |name| headers.get(name).map(HeaderValue::as_bytes);
    match field("grpc-status") {
        None | Some(b"0") => Ok(()),
        Some(status) => {
            let status = String::from_utf8_lossy(status);
            let message = String::from_utf8_lossy(field("grpc-message").unwrap_or_default());
            let is_too_large = match &*status {
                EXHAUSTED => SIZE_TEXTS.iter().any(|text| message.contains(text)),
                OUT_OF_RANGE => size > BOUND_MIN,
                _ => false,
            };
            let text = format!("grpc-status {status}");
            Err(match &*status {
                _ if is_too_large => CallError::TooLarge(text),
                code if AWAY.contains(&code) => CallError::Away(text),
                code if UNWANTED.contains(&code) => CallError::Unwanted(text),
                _ => CallError::Refused(text),
            })
        }
    }
}

/// Encodes `EventReq { string event = 1; bytes data = 2; }` as a gRPC frame.
fn request_frame(event: &str, data: &[u8]) -> Result<Bytes, CallError> {
    let mut message = BytesMut::with_capacity(data.len() + event.len() + 16);
    for (tag, field) in [(0x0a, event.as_bytes()), (0x12, data)] {
        message.put_u8(tag);
        put_varint(&mut message, field.len());
        message.put(field);
    }
    let size = u32::try_from(message.len())
        .map_err(|_| CallError::Refused("the event is too large for gRPC".to_owned()))?;
    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(size);
    frame.put(message);
    Ok(frame.freeze())
}

fn put_varint(out: &mut BytesMut, mut n: usize) {
    loop {
        let low = u8::try_from(n & 0x7f).unwrap_or(0);
        n >>= 7;
        out.put_u8(if n == 0 { low } else { low | 0x80 });
        if n == 0 {
            return;
        }
    }
}

/// Decodes `status` from a gRPC frame with `EventResp { EventStatus status = 1; bytes data = 2;
/// }`. Returns 0 if omitted and `None` if malformed.
fn event_status(frame: &[u8]) -> Option<u64> {
    let (head, message) = frame.split_first_chunk::<5>()?;
    let [compressed, size @ ..] = *head;
    let size = usize::try_from(u32::from_be_bytes(size)).ok()?;
    let mut rest = message.get(..size).filter(|_| compressed == 0)?;
    let mut status = 0;
    while !rest.is_empty() {
        let tag = take_varint(&mut rest)?;
        match tag & 7 {
            0 => {
                let value = take_varint(&mut rest)?;
                if tag >> 3 == 1 {
                    status = value;
                }
            }
            1 => rest = rest.get(8..)?,
            2 => {
                let size = usize::try_from(take_varint(&mut rest)?).ok()?;
                rest = rest.get(size..)?;
            }
            5 => rest = rest.get(4..)?,
            _ => return None,
        }
    }
    Some(status)
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// A body with a single data frame.
struct Whole(Option<Bytes>);

impl Body for Whole {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_receiver_that_is_silent_is_left_in_time() {
        let silent = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut post = GrpcPost::new(&silent.local_addr().unwrap().to_string());
        post.call_max = Duration::from_millis(200);
        let answer = post.post("msg.notify", &Bytes::from_static(b"[]"));
        assert!(matches!(answer, Err(CallError::Late(_))), "{answer:?}");
        // The timeout closed the connection.
        let (mut socket, _) = silent.accept().unwrap();
        socket.set_read_timeout(Some(CALL_MAX)).unwrap();
        io::Read::read_to_end(&mut socket, &mut Vec::new()).unwrap();
        drop(silent);
        let answer = post.post("msg.notify", &Bytes::from_static(b"[]"));
        assert!(matches!(answer, Err(CallError::Away(_))), "{answer:?}");
    }

    #[test]
    fn a_receiver_that_is_exhausted_is_away_unless_it_speaks_of_the_size() {
        let answer = |code, text, size| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-status", HeaderValue::from_static(code));
            headers.insert("grpc-message", HeaderValue::from_static(text));
            check_status(&headers, size).unwrap_err()
        };
        for text in [
            "grpc: received message larger than max (5242880 vs. 4194304)",
            "gRPC message exceeds maximum size 4194304: 5242880",
            "Received message exceeds the maximum configured message size.",
        ] {
            assert!(matches!(answer("8", text, 5 << 20), CallError::TooLarge(_)), "{text}");
        }
        assert!(matches!(answer("8", "too many requests", 5 << 20), CallError::Away(_)));
        assert!(matches!(answer("14", "", 5 << 20), CallError::Away(_)));
        assert!(matches!(answer("11", "", 5 << 20), CallError::TooLarge(_)));
        assert!(matches!(answer("11", "", 1 << 10), CallError::Refused(_)));
    }

    #[test]
    fn a_gateway_may_have_a_bound_too() {
        let answer = |status| check_gateway(StatusCode::from_u16(status).unwrap());
        assert!(answer(200).is_ok());
        assert!(matches!(answer(413), Err(CallError::TooLarge(_))));
        assert!(matches!(answer(404), Err(CallError::Away(_))));
    }

    #[test]
    fn a_request_is_what_protoc_writes() {
        let frame = request_frame("msg.notify", b"[]").unwrap();
        assert_eq!(&*frame, b"\0\0\0\0\x10\x0a\x0amsg.notify\x12\x02[]");
        let long = request_frame("e", &[7; 300]).unwrap();
        assert_eq!(long.get(8..11), Some(&b"\x12\xac\x02"[..]));
    }

    #[test]
    fn an_answer_is_read_with_what_we_do_not_know_in_it() {
        assert_eq!(event_status(b"\0\0\0\0\x02\x08\x01"), Some(1));
        assert_eq!(event_status(b"\0\0\0\0\0"), Some(0));
        assert_eq!(event_status(b"\0\0\0\0\x09\x12\x03abc\x08\x01\x18\x07"), Some(1));
        for bad in [&b""[..], b"\x01\0\0\0\0", b"\0\0\0\0\x05\x08", b"\0\0\0\0\x02\x12\x09"] {
            assert_eq!(event_status(bad), None, "{bad:?}");
        }
    }
}

//! Webhooks over gRPC (docs/develop/webhooks.md#grpc-transport): one unary method over plaintext HTTP/2.

use std::{
    convert::Infallible,
    fmt::Display,
    future::poll_fn,
    io,
    net::{self, Shutdown, ToSocketAddrs as _},
    pin::Pin,
    rc::{Rc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body::{Body, Frame};
use hyper::client::conn::http2::{SendRequest, handshake};
use monoio::{LegacyDriver, RuntimeBuilder, net::TcpStream};
use monoio_compat::hyper::{MonoioExecutor, MonoioIo};
use percent_encoding::percent_decode;
use prost::Message;

use super::transport::{DeliveryError, WebhookTransport};
use crate::worker::spawn_small;

const METHOD: &str = "/wkhook.WebhookService/SendWebhook";
/// The request and connect timeout, as in v2.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Generous: a response has two small fields.
const RESPONSE_SIZE_MAX: usize = 1 << 20;
/// A gRPC frame starts with a compression flag and the message's size.
const FRAME_HEAD_SIZE: usize = 5;
/// `EventStatus`.
const SUCCESS: i32 = 1;
/// Transient gRPC codes: deadline exceeded, resource exhausted, unavailable.
const UNAVAILABLE_CODES: [&str; 3] = ["4", "8", "14"];
/// Client error codes: invalid argument, unimplemented.
const CLIENT_ERROR_CODES: [&str; 2] = ["3", "12"];
/// Resource exhausted means overload, unless the message reports an oversized request. The patterns
/// cover gRPC for Go, Node.js, the C core, Java and .NET.
const EXHAUSTED: &str = "8";
const TOO_LARGE_PATTERNS: [&str; 3] =
    ["larger than max", "exceeds maximum size", "exceeds the maximum configured message size"];
/// tonic returns out of range for an oversized request. No receiver's limit is below
/// `SIZE_LIMIT_MIN`.
const OUT_OF_RANGE: &str = "11";
const SIZE_LIMIT_MIN: usize = 16 << 10;

/// `wkhook.EventReq`.
#[derive(Message)]
struct EventRequest {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

/// `wkhook.EventResp`, without its unused `data`.
#[derive(Message)]
struct EventResponse {
    /// An `EventStatus`.
    #[prost(int32, tag = "1")]
    status: i32,
}

/// One worker's gRPC client. Its connection runs on a separate thread, so that PING and GOAWAY are
/// handled while the worker waits for events or backs off.
pub(super) struct GrpcTransport {
    addr: String,
    timeout: Duration,
    /// The queue of the connection thread, which starts on first use and exits when this is dropped.
    calls: Option<flume::Sender<Call>>,
}

struct Call {
    frame: Bytes,
    reply: flume::Sender<Result<(), DeliveryError>>,
}

struct Connection {
    sender: SendRequest<FullBody>,
    /// A duplicate of the socket, for shutdown. It closes when the connection task exits.
    socket: Weak<net::TcpStream>,
}

impl Drop for Connection {
    /// Makes the connection task exit, even if the receiver has stopped reading.
    fn drop(&mut self) {
        if let Some(socket) = self.socket.upgrade() {
            // The socket may already be closed.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl GrpcTransport {
    /// `addr`: host and port.
    pub(super) fn new(addr: &str) -> Self {
        Self { addr: addr.to_owned(), timeout: REQUEST_TIMEOUT, calls: None }
    }

    fn spawn_thread(&self) -> Result<flume::Sender<Call>, DeliveryError> {
        let (calls, queue) = flume::bounded::<Call>(1);
        let (addr, timeout) = (self.addr.clone(), self.timeout);
        let run = move || {
            for call in queue.iter() {
                // Uses epoll, which is always available and sufficient for this request rate.
                match RuntimeBuilder::<LegacyDriver>::new().enable_timer().build() {
                    Ok(mut runtime) => runtime.block_on(serve(&addr, timeout, call, &queue)),
                    Err(error) => drop(call.reply.send(Err(unavailable(&error)))),
                }
            }
        };
        spawn_small("webhook-grpc".to_owned(), run).map_err(|error| unavailable(&error))?;
        Ok(calls)
    }
}

impl WebhookTransport for GrpcTransport {
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), DeliveryError> {
        let frame = request_frame(event, body)?;
        let calls = match &self.calls {
            Some(calls) => calls,
            None => self.calls.insert(self.spawn_thread()?),
        };
        let (reply, result) = flume::bounded(1);
        calls.send(Call { frame, reply }).map_err(|error| unavailable(&error))?;
        result.recv().map_err(|error| unavailable(&error))?
    }
}

fn unavailable(error: &dyn Display) -> DeliveryError {
    DeliveryError::Unavailable(error.to_string())
}

/// Runs `first` and then the queued calls, reusing one connection.
async fn serve(addr: &str, timeout: Duration, first: Call, queue: &flume::Receiver<Call>) {
    let (mut pooled, mut next) = (None, Some(first));
    while let Some(Call { frame, reply }) = next {
        let is_reused = pooled.is_some();
        let (connection, result) = match try_call(addr, timeout, pooled, frame.clone()).await {
            // The pooled connection may have been closed while idle; retry on a new one.
            (_, Err(DeliveryError::Unavailable(_))) if is_reused => {
                try_call(addr, timeout, None, frame.clone()).await
            }
            outcome => outcome,
        };
        pooled = connection;
        // Do not retain the body while idle.
        drop(frame);
        // The worker always waits for the result.
        let _ = reply.send(result);
        next = queue.recv_async().await.ok();
    }
}

/// Sends a request on the pooled or a new connection, and returns the connection if it is reusable.
async fn try_call(
    addr: &str,
    timeout: Duration,
    pooled: Option<Connection>,
    frame: Bytes,
) -> (Option<Connection>, Result<(), DeliveryError>) {
    let calling = async {
        let mut connection = match pooled {
            Some(connection) => connection,
            None => connect(addr, timeout).await?,
        };
        match call(addr, &mut connection.sender, frame).await {
            Err(DeliveryError::Unavailable(error)) => Err(DeliveryError::Unavailable(error)),
            response => Ok((connection, response)),
        }
    };
    match monoio::time::timeout(timeout, calling).await {
        Ok(Ok((connection, response))) => (Some(connection), response),
        Ok(Err(error)) => (None, Err(error)),
        Err(_) => (None, Err(DeliveryError::Timeout(format!("timed out after {timeout:?}")))),
    }
}

async fn connect(addr: &str, timeout: Duration) -> Result<Connection, DeliveryError> {
    let unavailable =
        |error: &dyn Display| DeliveryError::Unavailable(format!("connecting: {error}"));
    let socket = connect_socket(addr, timeout).map_err(|error| unavailable(&error))?;
    let stream =
        socket.try_clone().and_then(TcpStream::from_std).map_err(|error| unavailable(&error))?;
    let stream = stream.try_into_poll_io().map_err(|(error, _)| unavailable(&error))?;
    let (sender, connection) = handshake(MonoioExecutor, MonoioIo::new(stream))
        .await
        .map_err(|error| unavailable(&error))?;
    let owned = Rc::new(socket);
    let socket = Rc::downgrade(&owned);
    drop(monoio::spawn(async move {
        // The pending request reports connection errors.
        let _ = connection.await;
        drop(owned);
    }));
    Ok(Connection { sender, socket })
}

/// Blocks, which is safe because nothing else runs on this thread.
fn connect_socket(addr: &str, timeout: Duration) -> io::Result<net::TcpStream> {
    let mut last = io::ErrorKind::AddrNotAvailable.into();
    for addr in addr.to_socket_addrs()? {
        match net::TcpStream::connect_timeout(&addr, timeout) {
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

async fn call(
    addr: &str,
    sender: &mut SendRequest<FullBody>,
    frame: Bytes,
) -> Result<(), DeliveryError> {
    let size = frame.len();
    let request = Request::post(format!("http://{addr}{METHOD}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "jindou")
        .body(FullBody(Some(frame)))
        .map_err(|error| unavailable(&error))?;
    sender.ready().await.map_err(|error| unavailable(&error))?;
    let response = sender.send_request(request).await.map_err(|error| unavailable(&error))?;
    check_http_status(response.status())?;
    check_status(response.headers(), size)?;
    let mut body = response.into_body();
    let mut bytes = BytesMut::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        match frame.map_err(|error| unavailable(&error))?.into_data() {
            Ok(data) if bytes.len() + data.len() <= RESPONSE_SIZE_MAX => bytes.put(data),
            Ok(_) => return Err(DeliveryError::Rejected("response too large".to_owned())),
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    check_status(&trailers, size)?;
                }
            }
        }
    }
    match event_status(&bytes) {
        Some(SUCCESS) => Ok(()),
        Some(_) | None => {
            Err(DeliveryError::Rejected("the receiver reported a failure".to_owned()))
        }
    }
}

/// Checks the HTTP status; a failure comes from a reverse proxy.
fn check_http_status(status: StatusCode) -> Result<(), DeliveryError> {
    let text = format!("status {}", status.as_u16());
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => Err(DeliveryError::TooLarge(text)),
        _ if status.is_success() => Ok(()),
        _ => Err(DeliveryError::Unavailable(text)),
    }
}

/// Checks grpc-status in trailers or a trailers-only response. `size` is the request size.
fn check_status(headers: &HeaderMap, size: usize) -> Result<(), DeliveryError> {
    let field = |name| headers.get(name).map(HeaderValue::as_bytes);
    match field("grpc-status") {
        None | Some(b"0") => Ok(()),
        Some(status) => {
            let status = String::from_utf8_lossy(status);
            let message =
                percent_decode(field("grpc-message").unwrap_or_default()).decode_utf8_lossy();
            let is_too_large = match &*status {
                EXHAUSTED => TOO_LARGE_PATTERNS.iter().any(|text| message.contains(text)),
                OUT_OF_RANGE => size > SIZE_LIMIT_MIN,
                _ => false,
            };
            let text = format!("grpc-status {status}");
            Err(match &*status {
                _ if is_too_large => DeliveryError::TooLarge(text),
                code if UNAVAILABLE_CODES.contains(&code) => DeliveryError::Unavailable(text),
                code if CLIENT_ERROR_CODES.contains(&code) => DeliveryError::ClientError(text),
                _ => DeliveryError::Rejected(text),
            })
        }
    }
}

/// Encodes an event as an uncompressed gRPC frame.
fn request_frame(event: &str, data: &Bytes) -> Result<Bytes, DeliveryError> {
    let too_large = || DeliveryError::Rejected("the event is too large for gRPC".to_owned());
    let request = EventRequest { event: event.to_owned(), data: data.clone() };
    let size = request.encoded_len();
    let mut frame = BytesMut::with_capacity(FRAME_HEAD_SIZE + size);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(size).map_err(|_| too_large())?);
    request.encode(&mut frame).map_err(|_| too_large())?;
    Ok(frame.freeze())
}

/// Decodes the status from a response's gRPC frame. Returns 0 if omitted and `None` if malformed.
fn event_status(frame: &[u8]) -> Option<i32> {
    let (head, rest) = frame.split_first_chunk::<FRAME_HEAD_SIZE>()?;
    let [compressed, size @ ..] = *head;
    let size = usize::try_from(u32::from_be_bytes(size)).ok()?;
    let message = rest.get(..size).filter(|_| compressed == 0)?;
    Some(EventResponse::decode(message).ok()?.status)
}

/// A body with a single data frame.
struct FullBody(Option<Bytes>);

impl Body for FullBody {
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
    use std::{
        io::{Read as _, Write as _},
        thread,
    };

    use super::*;
    use crate::http_client::testing::TIMEOUT;

    /// Skips HTTP/2 frames up to the first of this type with flag 1 (`END_STREAM` or `ACK`).
    fn await_frame(socket: &mut net::TcpStream, expected: u8) {
        loop {
            let mut head = [0; 9];
            socket.read_exact(&mut head).unwrap();
            let [_, high, low, kind, flags, ..] = head;
            socket.read_exact(&mut vec![0; u16::from_be_bytes([high, low]).into()]).unwrap();
            if kind == expected && flags & 1 == 1 {
                return;
            }
        }
    }

    #[test]
    fn idle_connection_handles_ping_and_goaway() {
        const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
        const STATUS_200: &[u8] = b"\0\0\x01\x01\x04\0\0\0\x01\x88";
        const SUCCESS_DATA: &[u8] = b"\0\0\x07\0\x01\0\0\0\x01\0\0\0\0\x02\x08\x01";
        const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingpong";
        const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\x01\0\0\0\0";
        let (preface_size, data_type, ping_type) = (24, 0, 6);
        let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut transport = GrpcTransport::new(&listener.local_addr().unwrap().to_string());
        transport.timeout = TIMEOUT;
        // The second call must reconnect.
        for _ in 0..2 {
            let listener = listener.try_clone().unwrap();
            let receiver = thread::spawn(move || {
                let (mut socket, _) = listener.accept().unwrap();
                socket.set_read_timeout(Some(TIMEOUT)).unwrap();
                socket.read_exact(&mut vec![0; preface_size]).unwrap();
                await_frame(&mut socket, data_type);
                socket.write_all(&[SETTINGS, STATUS_200, SUCCESS_DATA].concat()).unwrap();
                socket
            });
            transport.post("msg.notify", &Bytes::from_static(b"[]")).unwrap();
            let mut socket = receiver.join().unwrap();
            socket.write_all(PING).unwrap();
            await_frame(&mut socket, ping_type);
            socket.write_all(GOAWAY).unwrap();
            socket.read_to_end(&mut Vec::new()).unwrap();
        }
    }

    #[test]
    fn silent_receiver_times_out() {
        let silent = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut transport = GrpcTransport::new(&silent.local_addr().unwrap().to_string());
        transport.timeout = Duration::from_millis(200);
        let response = transport.post("msg.notify", &Bytes::from_static(b"[]"));
        assert!(matches!(response, Err(DeliveryError::Timeout(_))), "{response:?}");
        // The timeout closed the connection.
        let (mut socket, _) = silent.accept().unwrap();
        socket.set_read_timeout(Some(REQUEST_TIMEOUT)).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
        drop(silent);
        let response = transport.post("msg.notify", &Bytes::from_static(b"[]"));
        assert!(matches!(response, Err(DeliveryError::Unavailable(_))), "{response:?}");
    }

    #[test]
    fn distinguishes_overload_from_size_limit() {
        let response = |code, text, size| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-status", HeaderValue::from_static(code));
            headers.insert("grpc-message", HeaderValue::from_static(text));
            check_status(&headers, size).unwrap_err()
        };
        for text in [
            "grpc: received message larger than max (5242880 vs. 4194304)",
            "Received%20message%20larger%20than%20max%20(5242880%20vs%204194304)",
            "100% %FF larger than max",
            "gRPC message exceeds maximum size 4194304: 5242880",
            "Received message exceeds the maximum configured message size.",
        ] {
            assert!(matches!(response("8", text, 5 << 20), DeliveryError::TooLarge(_)), "{text}");
        }
        assert!(matches!(
            response("8", "too many requests", 5 << 20),
            DeliveryError::Unavailable(_)
        ));
        assert!(matches!(response("14", "", 5 << 20), DeliveryError::Unavailable(_)));
        assert!(matches!(response("11", "", 5 << 20), DeliveryError::TooLarge(_)));
        assert!(matches!(response("11", "", 1 << 10), DeliveryError::Rejected(_)));
    }

    #[test]
    fn classifies_proxy_statuses() {
        let response = |status| check_http_status(StatusCode::from_u16(status).unwrap());
        assert!(response(200).is_ok());
        assert!(matches!(response(413), Err(DeliveryError::TooLarge(_))));
        assert!(matches!(response(404), Err(DeliveryError::Unavailable(_))));
    }

    #[test]
    fn request_encoding_matches_protoc() {
        let frame = request_frame("msg.notify", &Bytes::from_static(b"[]")).unwrap();
        assert_eq!(&*frame, b"\0\0\0\0\x10\x0a\x0amsg.notify\x12\x02[]");
        let long = request_frame("e", &Bytes::from_static(&[7; 300])).unwrap();
        assert_eq!(long.get(8..11), Some(&b"\x12\xac\x02"[..]));
    }

    #[test]
    fn response_decoding_skips_unknown_fields() {
        assert_eq!(event_status(b"\0\0\0\0\x02\x08\x01"), Some(1));
        assert_eq!(event_status(b"\0\0\0\0\0"), Some(0));
        assert_eq!(event_status(b"\0\0\0\0\x09\x12\x03abc\x08\x01\x18\x07"), Some(1));
        for bad in [&b""[..], b"\x01\0\0\0\0", b"\0\0\0\0\x05\x08", b"\0\0\0\0\x02\x12\x09"] {
            assert_eq!(event_status(bad), None, "{bad:?}");
        }
    }
}

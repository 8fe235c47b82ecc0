//! The API's HTTP/1.1 server: hyper over monoio sockets, on the shard's thread.
//!
//! An [`HttpService`] receives a request once the headers arrive, and reads the body only after
//! validating them. Responses are not streamed. Pipelined requests are served in order.

mod body;
mod keep_alive;
mod lingering_close;
mod preamble;
mod reserve;
mod socket;
mod tls;

use std::{
    cell::Cell,
    convert::Infallible,
    future::{Future, poll_fn},
    io,
    net::{SocketAddr, TcpListener},
    os::fd::{AsRawFd as _, RawFd},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::{body::Incoming, server::conn::http1, service::Service};
use monoio::net::TcpStream;
use monoio_compat::hyper::MonoioTimer;

pub use self::body::HttpBody;
use self::{
    keep_alive::KeepAlive,
    preamble::Preamble,
    reserve::{Reserve, ReservePermit},
    socket::Socket,
    tls::Stream,
};
use crate::{
    admission::{Admission, Permit},
    listener::{self, Accept},
    runtime::{
        handle::{DrainGuard, Handle},
        rt,
    },
    sys,
    tls::client::ClientTls,
};

/// The most that a connection to a public listener buffers of a request's head. It fits the largest JWT.
const PUBLIC_HEAD_SIZE_MAX: usize = 64 << 10;

/// A boxed future that is not `Send`.
pub type LocalBoxFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// A request whose headers have been received.
#[derive(Debug)]
pub struct HttpRequest {
    pub method: Method,
    /// The path as on the request line, still percent-encoded, without the query.
    pub path: String,
    /// The query string, still encoded; empty if absent.
    pub query: String,
    pub headers: HeaderMap,
    /// The body, which may not have arrived yet.
    pub body: HttpBody,
    /// The remote address.
    pub peer: SocketAddr,
    pub connection: HttpConnection,
}

/// The connection of a request, valid until its response.
#[derive(Clone, Copy, Debug)]
pub struct HttpConnection(RawFd);

impl HttpConnection {
    /// Whether the client has closed at least its direction. Asks the kernel, so it also sees a close
    /// that the shard has yet to read.
    #[must_use]
    pub fn is_closed(self) -> bool {
        sys::queued(&self.0).is_closed
    }
}

/// A response. The server adds Content-Length and Date.
#[derive(Clone, Debug, Default)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// An HTTP request handler.
pub trait HttpService: 'static {
    /// Handles a request. If the body is not fully read, the connection closes after the response.
    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse>;

    /// Whether a path is served from the reserve ([`HttpSettings::reserve_count`]). Others get 503.
    fn is_essential(&self, _path: &str) -> bool {
        false
    }
}

/// Limits of an HTTP listener. Sizes are in bytes, times in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct HttpSettings {
    /// Maximum request body. Larger bodies get 413, before being read if Content-Length is set.
    pub body_size_max: usize,
    /// Maximum total of bodies buffered by a shard. Further requests get 503.
    pub body_total_size_max: usize,
    /// Timeout from the last response (or accept) to the end of the next request's headers. Longer
    /// than the usual 60 s proxy idle timeout, so that proxies close first.
    pub idle_ms: u64,
    /// Timeout from the headers to the end of the body.
    pub body_ms: u64,
    /// Timeout for a client that stops reading its response.
    pub stall_ms: u32,
    /// How long a drain waits for the first request of a connection.
    pub first_request_ms: u64,
    /// Connections per listening socket beyond the admission limits, for essential requests.
    pub reserve_count: usize,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            body_size_max: 64 << 20,
            body_total_size_max: 256 << 20,
            idle_ms: 75_000,
            body_ms: 30_000,
            stall_ms: 30_000,
            first_request_ms: 1_000,
            reserve_count: 0,
        }
    }
}

impl Handle {
    /// Serves HTTP on `listener` ([`crate::bind`]) until the drain. Connections rejected by
    /// `admission` are counted, and closed immediately unless the reserve takes them.
    pub fn serve_http(
        &self,
        listener: TcpListener,
        admission: Admission,
        settings: HttpSettings,
        service: Rc<impl HttpService>,
    ) -> io::Result<()> {
        listener::listen(self, listener, Server::new(admission, settings, service))
    }

    /// Like [`Self::serve_http`], for end users: with optional TLS, PROXY headers from trusted
    /// proxies, smaller request heads and no reserve. At a limit, idle connections are evicted.
    pub fn serve_public_http(
        &self,
        listener: TcpListener,
        admission: Admission,
        settings: HttpSettings,
        tls: Option<ClientTls>,
        service: Rc<impl HttpService>,
    ) -> io::Result<()> {
        let mut server =
            Server::new(admission, HttpSettings { reserve_count: 0, ..settings }, service);
        server.builder.max_buf_size(PUBLIC_HEAD_SIZE_MAX);
        server.preamble = Some(Preamble { tls });
        listener::listen(self, listener, server)
    }
}

struct Server<S> {
    builder: http1::Builder,
    admission: Admission,
    reserve: Rc<Reserve>,
    settings: HttpSettings,
    service: Rc<S>,
    /// Total size of buffered bodies.
    body_size: Rc<Cell<usize>>,
    preamble: Option<Preamble>,
}

impl<S> Server<S> {
    fn new(admission: Admission, settings: HttpSettings, service: Rc<S>) -> Self {
        let mut builder = http1::Builder::new();
        builder
            .timer(MonoioTimer)
            .header_read_timeout(Duration::from_millis(settings.idle_ms))
            // Serve half-closed clients, as Go does.
            .half_close(true);
        let (reserve, body_size) = (Reserve::new(settings.reserve_count), Rc::default());
        Self { builder, admission, reserve, settings, service, body_size, preamble: None }
    }
}

impl<S: HttpService> Accept for Server<S> {
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let counters = &handle.0.counters;
        let is_used = Rc::new(Cell::new(false));
        let permit = self.admission.admit(&stream, peer.ip());
        let mut reserve_permit = None;
        if permit.is_none() {
            counters.rejected.add(1);
            reserve_permit = self.reserve.admit(stream.as_raw_fd(), &is_used);
            if reserve_permit.is_none() {
                return;
            }
        }
        // Best effort.
        let _ = stream.set_nodelay(true);
        sys::set_user_timeout(&stream, self.settings.stall_ms);
        counters.http_accepted.add(1);
        counters.http_open.add(1);
        let is_public = self.preamble.is_some();
        counters.public_http_open.add(is_public.into());
        let mut exchange = ConnectionService {
            handle: handle.clone(),
            service: Rc::clone(&self.service),
            settings: self.settings,
            body_size: Rc::clone(&self.body_size),
            peer,
            connection: HttpConnection(stream.as_raw_fd()),
            is_used: Rc::clone(&is_used),
            is_reserved: reserve_permit.is_some(),
            keep_alive: None,
        };
        let (socket, guard) = Socket::new(stream, handle.clone());
        let mut stream = Stream { socket, tls: None, keep_alive: None };
        let (builder, preamble) = (self.builder.clone(), self.preamble.clone());
        let admission = self.admission.clone();
        let mut open =
            ConnectionGuard { handle: handle.clone(), permit, is_public, _reserve: reserve_permit };
        let (drain_begun, handle) = (handle.drain_begun(), handle.clone());
        let grace = Duration::from_millis(self.settings.first_request_ms);
        let must_close = async move {
            drain_begun.await;
            // A proxy has probably sent its request already, and would not retry a POST.
            if !is_used.get() {
                let _hold = handle.hold();
                monoio::time::sleep(grace).await;
            }
        };
        rt::spawn(async move {
            let mut must_close = pin!(must_close);
            if let (Some(preamble), Some(permit)) = (&preamble, &mut open.permit) {
                let mut read = Box::pin(preamble.read(&open.handle, &mut stream, peer, permit));
                let read = poll_fn(|context| match must_close.as_mut().poll(context) {
                    Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                    Poll::Pending => read.as_mut().poll(context),
                });
                match read.await {
                    Ok(client) => exchange.peer = client,
                    Err(error) => {
                        tracing::debug!(%error, %peer, "http connection closed");
                        return;
                    }
                }
            }
            let permit = open.permit.take_if(|_| is_public);
            let keep_alive = permit.map(|permit| Rc::new(KeepAlive::new(admission, guard, permit)));
            (stream.keep_alive, exchange.keep_alive) = (keep_alive.clone(), keep_alive.clone());
            let mut connection = builder.serve_connection(stream, exchange);
            // During a drain, finish the current request and close.
            let ended = {
                let mut is_last = false;
                let serve = poll_fn(|context| {
                    if !is_last && must_close.as_mut().poll(context).is_ready() {
                        is_last = true;
                        Pin::new(&mut connection).graceful_shutdown();
                    }
                    Pin::new(&mut connection).poll(context)
                });
                serve.await
            };
            // All errors are client errors: a disconnect, a timeout or invalid HTTP.
            if let Err(error) = &ended {
                tracing::debug!(%error, %peer, "http connection closed");
            }
            if !ended.is_err_and(|error| error.is_timeout()) {
                lingering_close::linger(connection.into_parts().io.socket).await;
            }
            drop((keep_alive, open));
        });
    }
}

/// An open connection; counted until it is dropped.
struct ConnectionGuard {
    handle: Handle,
    permit: Option<Permit>,
    is_public: bool,
    _reserve: Option<ReservePermit>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.handle.0.counters.http_open.sub(1);
        self.handle.0.counters.public_http_open.sub(self.is_public.into());
    }
}

/// The hyper service for one connection.
struct ConnectionService<S> {
    handle: Handle,
    service: Rc<S>,
    settings: HttpSettings,
    body_size: Rc<Cell<usize>>,
    peer: SocketAddr,
    connection: HttpConnection,
    /// Whether a request has arrived.
    is_used: Rc<Cell<bool>>,
    /// Whether the connection is in the reserve.
    is_reserved: bool,
    keep_alive: Option<Rc<KeepAlive>>,
}

impl<S: HttpService> Service<Request<Incoming>> for ConnectionService<S> {
    type Response = Response<FullBody>;
    type Error = Infallible;
    type Future = LocalBoxFuture<Result<Response<FullBody>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let started_at = Instant::now();
        self.is_used.set(true);
        let hold = self.handle.hold();
        let handle = self.handle.clone();
        let (parts, body) = request.into_parts();
        let is_consumed = Rc::new(Cell::new(false));
        let is_reserved = self.is_reserved;
        let keep_alive = self.keep_alive.clone();
        let is_evicted = keep_alive.as_ref().is_some_and(|keep_alive| !keep_alive.on_request());
        let answer = if is_evicted || is_reserved && !self.service.is_essential(parts.uri.path()) {
            Box::pin(std::future::ready(connection_limit_response()))
        } else {
            self.service.call(HttpRequest {
                method: parts.method,
                path: parts.uri.path().to_owned(),
                query: parts.uri.query().unwrap_or_default().to_owned(),
                headers: parts.headers,
                body: HttpBody::new(
                    body,
                    self.settings,
                    Rc::clone(&self.body_size),
                    is_consumed.clone(),
                ),
                peer: self.peer,
                connection: self.connection,
            })
        };
        Box::pin(async move {
            let answer = answer.await;
            if let Some(keep_alive) = keep_alive {
                keep_alive.on_response();
            }
            let must_close = is_reserved || !is_consumed.get();
            handle.0.counters.http_requests.add(1);
            handle.0.counters.http_durations.record(started_at.elapsed());
            let mut response = Response::new(FullBody { bytes: answer.body, _hold: hold });
            *response.status_mut() = answer.status;
            *response.headers_mut() = answer.headers;
            if must_close || handle.is_draining() {
                let close = header::HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            Ok(response)
        })
    }
}

fn connection_limit_response() -> HttpResponse {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::RETRY_AFTER, "1")];
    let headers = headers.map(|(name, value)| (name, header::HeaderValue::from_static(value)));
    HttpResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        headers: headers.into_iter().collect(),
        body: Bytes::from_static(br#"{"msg":"too many connections","status":503}"#),
    }
}

/// A single-chunk body. Blocks the drain until the socket takes its own guard.
struct FullBody {
    bytes: Bytes,
    _hold: DrainGuard,
}

impl Body for FullBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.bytes.is_empty() {
            return Poll::Ready(None);
        }
        let bytes = std::mem::take(&mut self.bytes);
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.len() as u64)
    }
}

//! HTTP/1.1 for the API, on the shard's own thread: hyper over monoio's sockets.
//!
//! An [`HttpService`] has a request when its head is there, and asks for the body once it has judged
//! that; the answer leaves whole. Requests of one connection are answered in order (pipelining works).

mod body;
mod farewell;
mod socket;

use std::{
    cell::Cell,
    convert::Infallible,
    future::{Future, poll_fn},
    io,
    net::{SocketAddr, TcpListener},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::{body::Incoming, server::conn::http1, service::Service};
use monoio::net::TcpStream;
use monoio_compat::hyper::MonoioTimer;

pub use self::body::HttpBody;
use self::socket::Socket;
use crate::{
    admission::{Admission, Permit},
    handle::{Handle, Hold},
    listener::{self, Accept},
    rt, sys,
};

/// A future of this thread.
pub type LocalBoxFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// A request whose head has come.
#[derive(Debug)]
pub struct HttpRequest {
    pub method: Method,
    /// The path as on the request line, still percent-encoded, without the query.
    pub path: String,
    /// What follows the `?`, still encoded; empty when there is none.
    pub query: String,
    pub headers: HeaderMap,
    /// The body, which may still be on its way.
    pub body: HttpBody,
    /// The other end of the connection.
    pub peer: SocketAddr,
}

/// An answer. Content-Length and Date are added.
#[derive(Clone, Debug, Default)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// What answers requests.
pub trait HttpService: 'static {
    /// Answers one. What it leaves of the body is never taken, and ends the connection.
    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse>;
}

/// Bounds of an HTTP listener. Sizes in bytes, times in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct HttpSettings {
    /// The largest body that any request may have; a larger one is answered with 413, before it is
    /// read when its length is announced.
    pub body_size_max: usize,
    /// Bodies that a shard may hold at once, in all; above it requests are answered with 503.
    pub body_total_size_max: usize,
    /// From the last answer (or the accept) to the end of the next request's headers. Longer than
    /// the 60 s after which proxies drop idle connections, so that they drop first.
    pub idle_ms: u64,
    /// From the headers to the end of the body.
    pub body_ms: u64,
    /// How long a client may take nothing of its answer.
    pub stall_ms: u32,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            body_size_max: 64 << 20,
            body_total_size_max: 256 << 20,
            idle_ms: 75_000,
            body_ms: 30_000,
            stall_ms: 30_000,
        }
    }
}

impl Handle {
    /// Serves HTTP on `listener` ([`crate::bind`]), until the drain. `admission` bounds the
    /// connections; those above it are closed at once and counted.
    pub fn serve_http(
        &self,
        listener: TcpListener,
        admission: Admission,
        settings: HttpSettings,
        service: Rc<impl HttpService>,
    ) -> io::Result<()> {
        let mut builder = http1::Builder::new();
        builder
            .timer(MonoioTimer)
            .header_read_timeout(Duration::from_millis(settings.idle_ms))
            // Who sends no more may still read: Go serves such clients.
            .half_close(true);
        let server =
            Server { builder, admission, settings, service, body_size: Rc::new(Cell::new(0)) };
        listener::listen(self, listener, server)
    }
}

struct Server<S> {
    builder: http1::Builder,
    admission: Admission,
    settings: HttpSettings,
    service: Rc<S>,
    /// Of all bodies held now.
    body_size: Rc<Cell<usize>>,
}

impl<S: HttpService> Accept for Server<S> {
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let counters = &handle.0.counters;
        let Some(permit) = self.admission.admit(&stream, peer.ip()) else {
            counters.refused.add(1);
            return;
        };
        // A socket without it works too.
        let _ = stream.set_nodelay(true);
        sys::end_stalled(&stream, self.settings.stall_ms);
        counters.http_accepted.add(1);
        counters.http_open.add(1);
        let exchange = Exchange {
            handle: handle.clone(),
            service: Rc::clone(&self.service),
            settings: self.settings,
            body_size: Rc::clone(&self.body_size),
            peer,
        };
        let mut connection =
            self.builder.serve_connection(Socket::new(stream, handle.clone()), exchange);
        let open = Open { handle: handle.clone(), _permit: permit };
        let drain_begun = handle.drain_begun();
        rt::spawn(async move {
            let mut drain_begun = pin!(drain_begun);
            let mut is_last = false;
            // In a drain the request under way is the last one; a connection without one is closed.
            let ended = poll_fn(|context| {
                if !is_last && drain_begun.as_mut().poll(context).is_ready() {
                    is_last = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
                Pin::new(&mut connection).poll(context)
            });
            let ended = ended.await;
            // Every failure is the peer's: it went away, was late, or did not speak HTTP.
            if let Err(error) = &ended {
                tracing::debug!(%error, %peer, "HTTP connection ended");
            }
            if !ended.is_err_and(|error| error.is_timeout()) {
                farewell::hear_out(connection.into_parts().io).await;
            }
            drop(open);
        });
    }
}

/// An open connection; counted until it is dropped.
struct Open {
    handle: Handle,
    _permit: Permit,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.handle.0.counters.http_open.sub(1);
    }
}

/// What a connection does with its requests.
struct Exchange<S> {
    handle: Handle,
    service: Rc<S>,
    settings: HttpSettings,
    body_size: Rc<Cell<usize>>,
    peer: SocketAddr,
}

impl<S: HttpService> Service<Request<Incoming>> for Exchange<S> {
    type Response = Response<Whole>;
    type Error = Infallible;
    type Future = LocalBoxFuture<Result<Response<Whole>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let hold = self.handle.hold();
        let handle = self.handle.clone();
        let (parts, body) = request.into_parts();
        let is_taken = Rc::new(Cell::new(false));
        let answer = self.service.call(HttpRequest {
            method: parts.method,
            path: parts.uri.path().to_owned(),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            headers: parts.headers,
            body: HttpBody::new(body, self.settings, Rc::clone(&self.body_size), is_taken.clone()),
            peer: self.peer,
        });
        Box::pin(async move {
            let answer = answer.await;
            let must_close = !is_taken.get();
            handle.0.counters.http_requests.add(1);
            let mut response = Response::new(Whole { bytes: answer.body, _hold: hold });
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

/// A body of one piece. Holds the drain until the socket does.
struct Whole {
    bytes: Bytes,
    _hold: Hold,
}

impl Body for Whole {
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

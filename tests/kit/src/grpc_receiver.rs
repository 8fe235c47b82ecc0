//! A mock gRPC webhook receiver, running hyper on its own thread.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    thread,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::{Body, Frame};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use monoio::{LegacyDriver, RuntimeBuilder, net::TcpListener};
use monoio_compat::hyper::{MonoioExecutor, MonoioIo};

use crate::http_receiver::{RecordedRequest, RequestLog};

/// The response to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    /// `EventStatus::Error`.
    Error,
    /// A gRPC status code in the trailers.
    Code(&'static str),
    /// The stream is reset.
    Reset,
}

#[derive(Default)]
struct Shared {
    /// Outcomes of the next requests. Later ones succeed.
    outcomes: Mutex<VecDeque<Outcome>>,
    requests: RequestLog,
}

/// The receiver. Its thread lives as long as the process.
pub struct GrpcReceiver {
    address: String,
    shared: Arc<Shared>,
}

impl GrpcReceiver {
    /// Starts on a free port, with scripted outcomes for the first requests.
    pub fn start(outcomes: &[Outcome]) -> Self {
        let shared = Arc::new(Shared::default());
        shared.outcomes.lock().unwrap().extend(outcomes);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = shared.clone();
        thread::spawn(move || {
            let mut runtime = RuntimeBuilder::<LegacyDriver>::new().enable_timer().build().unwrap();
            runtime.block_on(serve(listener, serving));
        });
        Self { address, shared }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The number of unused scripted outcomes.
    pub fn outcomes_left(&self) -> usize {
        self.shared.outcomes.lock().unwrap().len()
    }

    /// The accepted requests.
    pub fn requests(&self) -> &RequestLog {
        &self.shared.requests
    }
}

async fn serve(listener: std::net::TcpListener, shared: Arc<Shared>) {
    listener.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(listener).unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let shared = shared.clone();
        let service = service_fn(move |request| handle(request, shared.clone()));
        let stream = MonoioIo::new(stream.try_into_poll_io().unwrap());
        monoio::spawn(async move {
            let _ = http2::Builder::new(MonoioExecutor).serve_connection(stream, service).await;
        });
    }
}

async fn handle(request: Request<Incoming>, shared: Arc<Shared>) -> io::Result<Response<Parts>> {
    assert_eq!(request.uri().path(), "/wkhook.WebhookService/SendWebhook");
    assert_eq!(request.headers()["content-type"], "application/grpc");
    assert_eq!(request.headers()["te"], "trailers");
    let (event, data) = event_of(&read_body(request.into_body()).await);
    let outcome = shared.outcomes.lock().unwrap().pop_front().unwrap_or(Outcome::Success);
    let (frames, code): (&'static [u8], _) = match outcome {
        Outcome::Success => (b"\0\0\0\0\x02\x08\x01", "0"),
        // Proto3 omits zero values.
        Outcome::Error => (b"\0\0\0\0\0", "0"),
        Outcome::Code(code) => (b"", code),
        Outcome::Reset => return Err(io::Error::other("reset")),
    };
    if outcome == Outcome::Success {
        let text = String::from_utf8(data).unwrap();
        let body = serde_json::from_str(&text).unwrap();
        shared.requests.push(RecordedRequest {
            event,
            text,
            body,
            headers: HashMap::new(),
            status: 200,
        });
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(code));
    let parts = [Frame::data(Bytes::from_static(frames)), Frame::trailers(trailers)];
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(Parts(parts.into()))
        .unwrap())
}

async fn read_body(mut body: Incoming) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        bytes.extend_from_slice(&frame.unwrap().into_data().unwrap());
    }
    bytes
}

/// Decodes `EventReq { string event = 1; bytes data = 2; }`. Both fields must be present.
fn event_of(frame: &[u8]) -> (String, Vec<u8>) {
    let size = u32::from_be_bytes(frame[1..5].try_into().unwrap());
    assert_eq!((frame[0], size as usize), (0, frame.len() - 5));
    let mut rest = &frame[5..];
    let event = field(&mut rest, 0x0a).to_vec();
    let data = field(&mut rest, 0x12).to_vec();
    assert!(rest.is_empty());
    (String::from_utf8(event).unwrap(), data)
}

fn field<'a>(rest: &mut &'a [u8], tag: u8) -> &'a [u8] {
    assert_eq!(rest[0], tag);
    let (mut size, mut read) = (0, 1);
    loop {
        let byte = rest[read];
        size |= usize::from(byte & 0x7f) << (7 * (read - 1));
        read += 1;
        if byte & 0x80 == 0 {
            break;
        }
    }
    let (field, left) = rest[read..].split_at(size);
    *rest = left;
    field
}

/// The frames of a response.
struct Parts(VecDeque<Frame<Bytes>>);

impl Body for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }
}

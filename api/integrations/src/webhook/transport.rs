//! The transport interface for webhook requests.

use bytes::Bytes;

use super::{grpc::GrpcTransport, http::HttpTransport};

/// A failed webhook request.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    /// The receiver rejected this body; another may succeed.
    #[error("{0}")]
    Rejected(String),
    /// Like [`Self::Rejected`], with an HTTP 5xx status, which may also mean an outage behind the receiver.
    #[error("{0}")]
    ServerError(String),
    /// The receiver reported a client error, for example for an unknown event type.
    #[error("{0}")]
    ClientError(String),
    /// The response timed out; a smaller batch may finish in time.
    #[error("{0}")]
    Timeout(String),
    /// The body exceeds the receiver's limit.
    #[error("{0}")]
    TooLarge(String),
    /// The connection broke while sending a large body, which may have exceeded a limit.
    #[error("{0}")]
    ConnectionReset(String),
    /// The receiver is unreachable, overloaded, or behind a redirect that cannot be followed.
    #[error("{0}")]
    Unavailable(String),
}

/// One worker's connection to the receiver.
pub(super) trait WebhookTransport {
    /// Posts an event; success means that the receiver accepted it.
    fn post(&mut self, event: &str, body: &Bytes) -> Result<(), DeliveryError>;
}

/// A receiver's protocol and address, from which each worker opens a transport.
#[derive(Clone)]
pub(super) enum Endpoint {
    Http(HttpTransport),
    /// Host and port.
    Grpc(String),
}

impl Endpoint {
    /// Opens a transport for the current thread.
    pub(super) fn open(&self) -> Box<dyn WebhookTransport> {
        match self {
            Self::Http(post) => Box::new(post.clone()),
            Self::Grpc(addr) => Box::new(GrpcTransport::new(addr)),
        }
    }
}

//! Reads request bodies on demand, with size limits and timeouts.

use std::{cell::Cell, future::poll_fn, pin::Pin, rc::Rc, time::Duration};

use bytes::Bytes;
use http::StatusCode;
use http_body::{Body as _, Frame};
use hyper::body::Incoming;

use super::{HttpResponse, HttpSettings};

/// Limits of [`HttpBody::discard`]. Beyond them, a new connection is cheaper.
const DISCARD_SIZE_MAX: u64 = 256 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// A request body that may still be arriving. Bytes read count against the shard's limit until it
/// is dropped.
#[derive(Debug)]
pub struct HttpBody {
    incoming: Incoming,
    settings: HttpSettings,
    reservation: Reservation,
    /// Whether the body has been read to the end.
    is_consumed: Rc<Cell<bool>>,
}

impl HttpBody {
    pub(super) fn new(
        incoming: Incoming,
        settings: HttpSettings,
        all: Rc<Cell<usize>>,
        is_consumed: Rc<Cell<bool>>,
    ) -> Self {
        is_consumed.set(incoming.is_end_stream());
        Self { incoming, settings, reservation: Reservation { all, size: 0 }, is_consumed }
    }

    /// Reads the entire body. Rejects one larger than `size_max` or the configured limit, without
    /// reading it if Content-Length is set.
    ///
    /// # Errors
    /// The error response to send.
    pub async fn read(&mut self, size_max: usize) -> Result<Bytes, HttpResponse> {
        if self.is_consumed.get() {
            return Ok(Bytes::new());
        }
        let size_max = size_max.min(self.settings.body_size_max);
        let rejected = |status| HttpResponse { status, ..HttpResponse::default() };
        if self.incoming.size_hint().lower() > size_max as u64 {
            return Err(rejected(StatusCode::PAYLOAD_TOO_LARGE));
        }
        let time = Duration::from_millis(self.settings.body_ms);
        // Boxed, because most requests have their body in the first read and none is pending here.
        let read = monoio::time::timeout(time, Box::pin(self.collect(size_max))).await;
        let bytes = read.unwrap_or(Err(StatusCode::REQUEST_TIMEOUT)).map_err(rejected)?;
        self.is_consumed.set(true);
        Ok(bytes)
    }

    /// Skips the rest of a small body, so that a rejection does not close the connection.
    pub async fn discard(&mut self) {
        let skip = async {
            let mut size = 0;
            while !self.is_consumed.get()
                && self.content_length().saturating_add(size) <= DISCARD_SIZE_MAX
                && let Ok(Some(chunk)) = self.next_chunk().await
            {
                size += chunk.len() as u64;
            }
        };
        // After a timeout, the connection closes.
        let _ = monoio::time::timeout(DISCARD_TIMEOUT, skip).await;
    }

    /// The Content-Length, or 0 if absent.
    #[must_use]
    pub fn content_length(&self) -> u64 {
        self.incoming.size_hint().lower()
    }

    /// Streams the next chunk without buffering; `None` at the end. No size limit applies, and the
    /// timeout is per chunk.
    ///
    /// # Errors
    /// The client disconnected or timed out.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, BodyError> {
        let time = Duration::from_millis(self.settings.body_ms);
        loop {
            let frame = monoio::time::timeout(time, Box::pin(self.next_frame())).await;
            let Some(frame) = frame.map_err(|_| BodyError::TimedOut)? else {
                self.is_consumed.set(true);
                return Ok(None);
            };
            if let Ok(bytes) = frame.map_err(|_| BodyError::Disconnected)?.into_data() {
                return Ok(Some(bytes));
            }
        }
    }

    async fn collect(&mut self, size_max: usize) -> Result<Bytes, StatusCode> {
        let mut first = Bytes::new();
        let mut whole: Vec<u8> = Vec::new();
        while let Some(frame) = self.next_frame().await {
            let frame = frame.map_err(|_| StatusCode::BAD_REQUEST)?;
            // Ignore trailers.
            let Ok(bytes) = frame.into_data() else {
                continue;
            };
            self.reservation.grow(bytes.len(), size_max, self.settings.body_total_size_max)?;
            if first.is_empty() && whole.is_empty() {
                first = bytes;
                continue;
            }
            if whole.is_empty() {
                whole.extend_from_slice(&first);
                first = Bytes::new();
            }
            whole.extend_from_slice(&bytes);
        }
        Ok(if whole.is_empty() { first } else { whole.into() })
    }

    async fn next_frame(&mut self) -> Option<Result<Frame<Bytes>, hyper::Error>> {
        poll_fn(|context| Pin::new(&mut self.incoming).poll_frame(context)).await
    }
}

/// A failure while streaming a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("request body was interrupted")]
    Disconnected,
    #[error("request body read timed out")]
    TimedOut,
}

/// A request's share of the body memory limit, released on drop.
#[derive(Debug)]
struct Reservation {
    all: Rc<Cell<usize>>,
    size: usize,
}

impl Reservation {
    fn grow(&mut self, size: usize, size_max: usize, total_max: usize) -> Result<(), StatusCode> {
        if self.size + size > size_max {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        if self.all.get() + size > total_max {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        self.all.set(self.all.get() + size);
        self.size += size;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.all.set(self.all.get().saturating_sub(self.size));
    }
}

//! A plugin connection (docs/reference/plugin-protocol.md#frames).
//!
//! One thread reads frames and replies to heartbeats; requests are executed elsewhere. Another
//! thread writes from a bounded queue, so a plugin that stops reading blocks nothing: sends fail
//! when the queue is full.

use std::{
    collections::HashMap,
    fs,
    io::{self, BufReader, Write as _},
    net::Shutdown,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use flume::{Receiver, Sender};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use rustix::process::{Pid, getpriority_process, setpriority_process};

use super::{
    liveness::{Liveness, Method},
    readiness::Readiness,
};
use crate::protocol::frame::{Frame, FrameError, Status};

/// Maximum queued outgoing frames; more than the number of possible responses.
const QUEUE_MAX: usize = 8_192;
/// Approximate maximum queued outgoing bytes.
const QUEUE_SIZE_MAX: usize = 32 << 20;
/// Frames are written together up to this size.
const WRITE_SIZE: usize = 16 << 10;
/// Maximum requests awaiting a response from the plugin.
const PENDING_MAX: usize = 4_096;
/// Maximum in-flight requests from the plugin.
const INBOUND_MAX: usize = 1_024;
/// A request counts once per this many bytes, which limits those in flight to about 32 MiB.
const INBOUND_UNIT_SIZE: usize = 32 << 10;
/// The nice value given to a plugin that exceeds its request limit.
const NICENESS: i32 = 10;
/// Interval between checks for expired requests.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for reading the rest of a frame or writing one.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// A failed request to or from a plugin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RpcError {
    #[error("plugin request timed out")]
    Timeout,
    #[error("plugin queue is full")]
    Busy,
    #[error("plugin disconnected")]
    Disconnected,
    #[error("no handler for this path")]
    NotFound,
    /// An error reported by the handler.
    #[error("{0}")]
    Failed(String),
}

impl RpcError {
    /// The cause for a log event, and separately what the plugin wrote, which may contain messages.
    pub(crate) fn for_log(&self) -> (String, Option<&str>) {
        if let Self::Failed(output) = self {
            ("plugin returned an error".to_owned(), Some(output))
        } else {
            (self.to_string(), None)
        }
    }
}

/// Receives a response on a connection thread, so it must not block.
pub(crate) type ResponseCallback = Box<dyn FnOnce(Result<Bytes, RpcError>) + Send>;

struct PendingRequest {
    method: Method,
    deadline: Instant,
    callback: ResponseCallback,
}

/// A socket reader that expires pending requests while it waits for data.
struct PollingReader {
    link: Arc<Connection>,
    deadline: Instant,
}

impl io::Read for PollingReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while Instant::now() < self.deadline {
            if self.link.wait()? {
                return (&self.link.socket).read(into);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Reads a plugin's frames.
pub(super) struct FrameReader(BufReader<PollingReader>);

impl FrameReader {
    pub(super) fn new(link: Arc<Connection>) -> Self {
        Self(BufReader::new(PollingReader { link, deadline: Instant::now() }))
    }

    /// Waits for the next frame, expiring pending requests meanwhile; `None` on timeout.
    pub(super) fn next(&mut self, timeout: Option<Duration>) -> Result<Option<Frame>, FrameError> {
        let end = timeout.map(|timeout| Instant::now() + timeout);
        while self.0.buffer().is_empty() {
            if self.0.get_ref().link.wait()? {
                break;
            }
            if end.is_some_and(|end| end <= Instant::now()) {
                return Ok(None);
            }
        }
        self.0.get_mut().deadline = Instant::now() + FRAME_TIMEOUT;
        let frame = Frame::read(&mut self.0)?;
        self.0.get_ref().link.liveness().on_frame(matches!(frame, Frame::Heartbeat));
        Ok(Some(frame))
    }
}

fn call_weight(size: usize) -> usize {
    1 + size / INBOUND_UNIT_SIZE
}

/// The state of one plugin connection.
pub(super) struct Connection {
    socket: UnixStream,
    out: Sender<Vec<u8>>,
    /// Bytes queued in `out`.
    queued_size: AtomicUsize,
    next_id: AtomicU64,
    /// The total weight of the plugin's in-flight requests.
    inbound: AtomicUsize,
    /// Whether the plugin's CPU priority has been lowered.
    is_deprioritized: AtomicBool,
    /// Whether the plugin has been asked to stop.
    is_stopping: AtomicBool,
    /// When the connection was accepted.
    pub(super) since: Instant,
    pub(super) readiness: Readiness,
    liveness: Mutex<Liveness>,
    /// `None` once closed.
    pending: Mutex<Option<HashMap<u64, PendingRequest>>>,
}

impl Connection {
    /// Wraps an accepted socket and returns the queue to pass to [`Self::write`].
    pub(super) fn new(socket: UnixStream) -> io::Result<(Self, Receiver<Vec<u8>>)> {
        socket.set_read_timeout(Some(FRAME_TIMEOUT))?;
        socket.set_write_timeout(Some(FRAME_TIMEOUT))?;
        let (out, queue) = flume::bounded(QUEUE_MAX);
        let readiness = Readiness::of(&socket);
        let link = Self {
            socket,
            out,
            queued_size: AtomicUsize::new(0),
            next_id: AtomicU64::new(1),
            inbound: AtomicUsize::new(0),
            is_deprioritized: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            since: Instant::now(),
            readiness,
            liveness: Mutex::default(),
            pending: Mutex::new(Some(HashMap::new())),
        };
        Ok((link, queue))
    }

    pub(super) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls the socket briefly and returns whether it is readable.
    fn wait(&self) -> io::Result<bool> {
        let timeout = PollTimeout::try_from(POLL_INTERVAL).unwrap_or(PollTimeout::ZERO);
        let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        let count = match poll(&mut fds, timeout) {
            // Interrupted by a signal.
            Err(Errno::EINTR) => 0,
            count => count?,
        };
        self.expire_pending();
        self.readiness.poll();
        Ok(count > 0)
    }

    /// Enqueues a frame; `false` if the queue is full.
    pub(super) fn send(&self, frame: &Frame) -> bool {
        let frame = frame.encode();
        let waiting = self.queued_size.load(Ordering::Relaxed);
        (waiting == 0 || waiting + frame.len() <= QUEUE_SIZE_MAX) && self.push(frame)
    }

    /// Enqueues a frame, ignoring the byte limit.
    fn push(&self, frame: Vec<u8>) -> bool {
        let size = frame.len();
        self.queued_size.fetch_add(size, Ordering::Relaxed);
        let is_sent = self.out.try_send(frame).is_ok();
        if !is_sent {
            self.queued_size.fetch_sub(size, Ordering::Relaxed);
        }
        is_sent
    }

    /// Writes queued frames until the connection closes.
    pub(super) fn write(&self, queue: &Receiver<Vec<u8>>) {
        let mut frames = Vec::new();
        // An empty frame marks the end.
        while let Some(frame) = queue.recv().ok().filter(|frame| !frame.is_empty()) {
            frames.extend(frame);
            let mut is_last = false;
            while frames.len() < WRITE_SIZE
                && !is_last
                && let Ok(frame) = queue.try_recv()
            {
                is_last = frame.is_empty();
                frames.extend(frame);
            }
            if (&self.socket).write_all(&frames).is_err() {
                // Shut the socket down so that the reader notices.
                let _ = self.socket.shutdown(Shutdown::Both);
                return;
            }
            self.liveness().on_frame(false);
            self.queued_size.fetch_sub(frames.len(), Ordering::Relaxed);
            if is_last {
                return;
            }
            frames.clear();
            frames.shrink_to(WRITE_SIZE);
        }
    }

    /// Sends a request. The callback receives the response or an error within `timeout`.
    pub(super) fn call(
        &self,
        path: &str,
        body: Bytes,
        timeout: Duration,
        callback: ResponseCallback,
    ) {
        if let Some(id) = self.add_pending(Method::of(path), timeout, callback) {
            self.send_pending(id, path, body);
        }
    }

    /// Like [`Self::call`], but sends only once the plugin is ready.
    pub(super) fn call_when_ready(
        self: &Arc<Self>,
        path: &'static str,
        body: Bytes,
        timeout: Duration,
        callback: ResponseCallback,
    ) {
        if let Some(id) = self.add_pending(Method::of(path), timeout, callback) {
            let link = self.clone();
            self.readiness.on_ready(Box::new(move || link.send_pending(id, path, body)));
        }
    }

    /// Registers a pending request. Returns `None` if the callback has already received an error.
    fn add_pending(
        &self,
        method: Method,
        timeout: Duration,
        callback: ResponseCallback,
    ) -> Option<u64> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let rejected = {
            let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
            match pending.as_mut() {
                None => Err((RpcError::Disconnected, callback)),
                Some(pending) if pending.len() >= PENDING_MAX => Err((RpcError::Busy, callback)),
                Some(pending) => {
                    pending.insert(
                        id,
                        PendingRequest { method, deadline: Instant::now() + timeout, callback },
                    );
                    Ok(())
                }
            }
        };
        if let Err((error, callback)) = rejected {
            callback(Err(error));
            return None;
        }
        Some(id)
    }

    /// Sends a request if it is still pending.
    fn send_pending(&self, id: u64, path: &str, body: Bytes) {
        let is_expected = {
            let pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
            pending.as_ref().is_some_and(|pending| pending.contains_key(&id))
        };
        if is_expected && !self.send(&Frame::Request { id, path: path.to_owned(), body }) {
            self.on_response(id, Err(RpcError::Busy));
        }
    }

    /// Admits a request from the plugin; `false` if too many are in flight.
    pub(super) fn admit_request(&self, size: usize) -> bool {
        let may_begin = self.inbound.fetch_add(call_weight(size), Ordering::Relaxed) < INBOUND_MAX;
        if !may_begin {
            self.inbound.fetch_sub(call_weight(size), Ordering::Relaxed);
            if !self.is_deprioritized.swap(true, Ordering::Relaxed) {
                deprioritize(self.readiness.pid);
            }
        }
        may_begin
    }

    /// Responds to an admitted request.
    pub(super) fn complete_request(&self, id: u64, size: usize, result: Result<Bytes, RpcError>) {
        self.inbound.fetch_sub(call_weight(size), Ordering::Relaxed);
        self.respond(id, result);
    }

    /// Rejects a request. Blocks on a full queue, which applies backpressure to a plugin that does
    /// not read.
    pub(super) fn reject(&self, id: u64, reason: &str) {
        let body = reason.to_owned().into();
        let frame = Frame::Response { id, status: Status::Failed, body }.encode();
        self.queued_size.fetch_add(frame.len(), Ordering::Relaxed);
        // The connection may be closed.
        let _ = self.out.send(frame);
    }

    fn respond(&self, id: u64, result: Result<Bytes, RpcError>) {
        let (status, body) = match result {
            Ok(body) => (Status::Done, body),
            Err(RpcError::NotFound) => (Status::NotFound, Bytes::new()),
            Err(error) => (Status::Failed, error.to_string().into()),
        };
        if !self.send(&Frame::Response { id, status, body }) {
            // Send a small error instead.
            let body = "response queue is full".into();
            self.push(Frame::Response { id, status: Status::Failed, body }.encode());
        }
    }

    /// Completes a pending request; a late response only shows that the plugin is alive.
    pub(super) fn on_response(&self, id: u64, result: Result<Bytes, RpcError>) {
        let pending = {
            let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
            pending.as_mut().and_then(|pending| pending.remove(&id))
        };
        // `Busy` is the host's own error.
        if result != Err(RpcError::Busy) {
            self.liveness().on_response(pending.as_ref().map(|pending| pending.method));
        }
        if let Some(PendingRequest { callback, .. }) = pending {
            callback(result);
        }
    }

    fn expire_pending(&self) {
        let now = Instant::now();
        let late: Vec<PendingRequest> = {
            let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(pending) = pending.as_mut().filter(|pending| !pending.is_empty()) else {
                return;
            };
            pending
                .extract_if(|_, pending| pending.deadline <= now)
                .map(|(_, pending)| pending)
                .collect()
        };
        for PendingRequest { method, callback, .. } in late {
            if self.readiness.is_ready() {
                self.liveness().on_timeout(method, now);
            }
            callback(Err(RpcError::Timeout));
        }
    }

    pub(super) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Whether a new request can expect a response.
    pub(super) fn is_usable(&self) -> bool {
        !self.is_stopping() && !self.is_closed()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Closes the connection and fails all pending requests.
    pub(super) fn close(&self) {
        // The socket may already be closed.
        let _ = self.socket.shutdown(Shutdown::Both);
        // If the queue is full, the writer exits on its next failed write.
        let _ = self.out.try_send(Vec::new());
        let pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner).take();
        for PendingRequest { callback, .. } in pending.into_iter().flat_map(HashMap::into_values) {
            callback(Err(RpcError::Disconnected));
        }
        self.readiness.finish();
    }
}

/// Lowers the CPU priority of all threads of a process, for its remaining lifetime.
fn deprioritize(pid: i32) {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    for task in tasks {
        let number = task.file_name().to_str().and_then(|name| name.parse().ok());
        let thread = number.and_then(Pid::from_raw);
        if thread.is_some() && getpriority_process(thread).is_ok_and(|now| now < NICENESS) {
            // Best effort.
            let _ = setpriority_process(thread, NICENESS);
        }
    }
}

/// Converts a response to a result.
pub(super) fn response_result(status: Status, body: Bytes) -> Result<Bytes, RpcError> {
    match status {
        Status::Done => Ok(body),
        Status::Failed => Err(RpcError::Failed(String::from_utf8_lossy(&body).into_owned())),
        Status::NotFound => Err(RpcError::NotFound),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::thread;

    use super::*;

    /// A connection, its queue and the plugin's socket.
    fn pair() -> (Arc<Connection>, Receiver<Vec<u8>>, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (link, queue) = Connection::new(ours).unwrap();
        (Arc::new(link), queue, theirs)
    }

    /// Sends a request and returns a receiver for its result.
    fn request(link: &Connection, timeout_ms: u64) -> Receiver<Result<Bytes, RpcError>> {
        let (callback, response_rx) = flume::bounded(1);
        let callback = Box::new(move |result| callback.send(result).unwrap());
        link.call("/x", Bytes::new(), Duration::from_millis(timeout_ms), callback);
        response_rx
    }

    #[test]
    fn every_request_completes_once() {
        let (link, queue, mut plugin) = pair();
        let mut frames = FrameReader::new(link.clone());
        let (response_rx, late) = (request(&link, 60_000), request(&link, 1));
        assert_eq!(queue.len(), 2);
        let body = b"yes".as_slice().into();
        plugin.write_all(&Frame::Response { id: 1, status: Status::Done, body }.encode()).unwrap();
        let frame = frames.next(None).unwrap().unwrap();
        let Frame::Response { id, status, body } = frame else { unreachable!("{frame:?}") };
        link.on_response(id, response_result(status, body));
        assert_eq!(response_rx.recv().unwrap(), Ok(b"yes".as_slice().into()));
        assert!(frames.next(Some(Duration::from_millis(60))).unwrap().is_none());
        assert_eq!(late.recv().unwrap(), Err(RpcError::Timeout));
        let left = request(&link, 60_000);
        drop(plugin);
        assert!(frames.next(None).is_err());
        link.close();
        assert_eq!(left.recv().unwrap(), Err(RpcError::Disconnected));
        assert_eq!(request(&link, 60_000).recv().unwrap(), Err(RpcError::Disconnected));
    }

    #[test]
    fn requests_in_flight_are_limited_in_bytes() {
        let (link, _queue, _plugin) = pair();
        let size = 20 << 20;
        assert_eq!([size; 3].map(|size| link.admit_request(size)), [true, true, false]);
        link.complete_request(1, size, Ok(Bytes::new()));
        assert!(link.admit_request(size));
    }

    #[test]
    fn stalled_plugin_does_not_block_senders() {
        let (link, queue, _plugin) = pair();
        let writer = link.clone();
        let writing = thread::spawn(move || writer.write(&queue));
        for size in [1 << 20, 0] {
            while link.send(&Frame::Message { kind: 2, content: vec![0; size].into() }) {}
        }
        assert!(link.queued_size.load(Ordering::Relaxed) > QUEUE_SIZE_MAX / 2);
        assert_eq!(request(&link, 60_000).recv().unwrap(), Err(RpcError::Busy));
        link.close();
        writing.join().unwrap();
    }
}

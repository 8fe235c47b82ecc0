//! A plugin connection (docs/plugins.md#frames).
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
        Arc, Mutex, PoisonError,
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
    begin::Beginning,
    frame::{Frame, FrameError, Status},
};

/// Maximum queued outgoing frames; more than the number of possible responses.
const QUEUE_MAX: usize = 8_192;
/// Approximate maximum queued outgoing bytes.
const QUEUE_SIZE_MAX: usize = 32 << 20;
/// Frames are written together up to this size.
const WRITE_SIZE: usize = 16 << 10;
/// Maximum requests awaiting a response from the plugin.
const ASKED_MAX: usize = 4_096;
/// Maximum in-flight requests from the plugin.
const CALLS_MAX: usize = 1_024;
/// A request counts once per this many bytes, which limits those in flight to about 32 MiB.
const CALL_SIZE: usize = 32 << 10;
/// The nice value given to a plugin that exceeds its request limit.
const NICENESS: i32 = 10;
/// Interval between checks for expired requests.
const LOOK: Duration = Duration::from_millis(50);
/// Timeout for reading the rest of a frame or writing one.
const FRAME_MAX: Duration = Duration::from_secs(30);

/// A failed request to or from a plugin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    #[error("plugin request timed out")]
    Late,
    #[error("plugin queue is full")]
    Busy,
    #[error("plugin disconnected")]
    Gone,
    #[error("no handler for this path")]
    Unknown,
    /// An error reported by the handler.
    #[error("{0}")]
    Failed(String),
}

/// Receives a response on a connection thread, so it must not block.
pub type Answer = Box<dyn FnOnce(Result<Bytes, AskError>) + Send>;

struct Asked {
    until: Instant,
    answer: Answer,
}

/// A socket reader that expires pending requests while it waits for data.
struct Arriving {
    link: Arc<Link>,
    until: Instant,
}

impl io::Read for Arriving {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while Instant::now() < self.until {
            if self.link.wait()? {
                return (&self.link.socket).read(into);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Reads a plugin's frames.
pub(super) struct Frames(BufReader<Arriving>);

impl Frames {
    pub(super) fn of(link: Arc<Link>) -> Self {
        Self(BufReader::new(Arriving { link, until: Instant::now() }))
    }

    /// Waits for the next frame, expiring pending requests meanwhile; `None` on timeout.
    pub(super) fn next(&mut self, patience: Option<Duration>) -> Result<Option<Frame>, FrameError> {
        let end = patience.map(|patience| Instant::now() + patience);
        while self.0.buffer().is_empty() {
            if self.0.get_ref().link.wait()? {
                break;
            }
            if end.is_some_and(|end| end <= Instant::now()) {
                return Ok(None);
            }
        }
        self.0.get_mut().until = Instant::now() + FRAME_MAX;
        Frame::read(&mut self.0).map(Some)
    }
}

fn call_weight(size: usize) -> usize {
    1 + size / CALL_SIZE
}

/// The state of one plugin connection.
pub(super) struct Link {
    socket: UnixStream,
    out: Sender<Vec<u8>>,
    /// Bytes queued in `out`.
    waiting: AtomicUsize,
    next: AtomicU64,
    /// The total weight of the plugin's in-flight requests.
    calls: AtomicUsize,
    /// Whether the plugin's CPU priority has been lowered.
    stands_back: AtomicBool,
    /// When the connection was accepted.
    pub(super) since: Instant,
    pub(super) beginning: Beginning,
    /// `None` once closed.
    asked: Mutex<Option<HashMap<u64, Asked>>>,
}

impl Link {
    /// Wraps an accepted socket and returns the queue to pass to [`Self::write`].
    pub(super) fn new(socket: UnixStream) -> io::Result<(Self, Receiver<Vec<u8>>)> {
        socket.set_read_timeout(Some(FRAME_MAX))?;
        socket.set_write_timeout(Some(FRAME_MAX))?;
        let (out, queue) = flume::bounded(QUEUE_MAX);
        let beginning = Beginning::of(&socket);
        let link = Self {
            socket,
            out,
            waiting: AtomicUsize::new(0),
            next: AtomicU64::new(1),
            calls: AtomicUsize::new(0),
            stands_back: AtomicBool::new(false),
            since: Instant::now(),
            beginning,
            asked: Mutex::new(Some(HashMap::new())),
        };
        Ok((link, queue))
    }

    /// Polls the socket briefly and returns whether it is readable.
    fn wait(&self) -> io::Result<bool> {
        let timeout = PollTimeout::try_from(LOOK).unwrap_or(PollTimeout::ZERO);
        let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        let count = match poll(&mut fds, timeout) {
            // Interrupted by a signal.
            Err(Errno::EINTR) => 0,
            count => count?,
        };
        self.end_late();
        self.beginning.look();
        Ok(count > 0)
    }

    /// Enqueues a frame; `false` if the queue is full.
    pub(super) fn send(&self, frame: &Frame) -> bool {
        let frame = frame.encode();
        let waiting = self.waiting.load(Ordering::Relaxed);
        (waiting == 0 || waiting + frame.len() <= QUEUE_SIZE_MAX) && self.push(frame)
    }

    /// Enqueues a frame, ignoring the byte limit.
    fn push(&self, frame: Vec<u8>) -> bool {
        let size = frame.len();
        self.waiting.fetch_add(size, Ordering::Relaxed);
        let is_sent = self.out.try_send(frame).is_ok();
        if !is_sent {
            self.waiting.fetch_sub(size, Ordering::Relaxed);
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
            self.waiting.fetch_sub(frames.len(), Ordering::Relaxed);
            if is_last {
                return;
            }
            frames.clear();
            frames.shrink_to(WRITE_SIZE);
        }
    }

    /// Sends a request. The callback receives the response or an error within `timeout`.
    pub(super) fn ask(&self, path: &str, body: Bytes, patience: Duration, answer: Answer) {
        if let Some(id) = self.expect(patience, answer) {
            self.request(id, path, body);
        }
    }

    /// Like [`Self::call`], but sends only once the plugin is ready.
    pub(super) fn ask_begun(
        self: &Arc<Self>,
        path: &'static str,
        body: Bytes,
        (patience, answer): (Duration, Answer),
    ) {
        if let Some(id) = self.expect(patience, answer) {
            let link = self.clone();
            self.beginning.then(Box::new(move || link.request(id, path, body)));
        }
    }

    /// Registers a pending request. Returns `None` if the callback has already received an error.
    fn expect(&self, patience: Duration, answer: Answer) -> Option<u64> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let refused = {
            let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            match asked.as_mut() {
                None => Err((AskError::Gone, answer)),
                Some(asked) if asked.len() >= ASKED_MAX => Err((AskError::Busy, answer)),
                Some(asked) => {
                    asked.insert(id, Asked { until: Instant::now() + patience, answer });
                    Ok(())
                }
            }
        };
        if let Err((error, answer)) = refused {
            answer(Err(error));
            return None;
        }
        Some(id)
    }

    /// Sends a request if it is still pending.
    fn request(&self, id: u64, path: &str, body: Bytes) {
        let is_expected = {
            let asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            asked.as_ref().is_some_and(|asked| asked.contains_key(&id))
        };
        if is_expected && !self.send(&Frame::Request { id, path: path.to_owned(), body }) {
            self.on_response(id, Err(AskError::Busy));
        }
    }

    /// Admits a request from the plugin; `false` if too many are in flight.
    pub(super) fn begin_call(&self, size: usize) -> bool {
        let may_begin = self.calls.fetch_add(call_weight(size), Ordering::Relaxed) < CALLS_MAX;
        if !may_begin {
            self.calls.fetch_sub(call_weight(size), Ordering::Relaxed);
            if !self.stands_back.swap(true, Ordering::Relaxed) {
                stand_back(self.beginning.pid);
            }
        }
        may_begin
    }

    /// Responds to an admitted request.
    pub(super) fn end_call(&self, id: u64, size: usize, said: Result<Bytes, AskError>) {
        self.calls.fetch_sub(call_weight(size), Ordering::Relaxed);
        self.respond(id, said);
    }

    /// Rejects a request. Blocks on a full queue, which applies backpressure to a plugin that does
    /// not read.
    pub(super) fn refuse(&self, id: u64, why: &str) {
        let body = why.to_owned().into();
        let frame = Frame::Response { id, status: Status::Failed, body }.encode();
        self.waiting.fetch_add(frame.len(), Ordering::Relaxed);
        // The connection may be closed.
        let _ = self.out.send(frame);
    }

    fn respond(&self, id: u64, said: Result<Bytes, AskError>) {
        let (status, body) = match said {
            Ok(body) => (Status::Done, body),
            Err(AskError::Unknown) => (Status::Unknown, Bytes::new()),
            Err(error) => (Status::Failed, error.to_string().into()),
        };
        if !self.send(&Frame::Response { id, status, body }) {
            // Send a small error instead.
            let body = "response queue is full".into();
            self.push(Frame::Response { id, status: Status::Failed, body }.encode());
        }
    }

    /// Completes a pending request; late responses are ignored.
    pub(super) fn on_response(&self, id: u64, said: Result<Bytes, AskError>) {
        let asked = {
            let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            asked.as_mut().and_then(|asked| asked.remove(&id))
        };
        if let Some(Asked { answer, .. }) = asked {
            answer(said);
        }
    }

    fn end_late(&self) {
        let now = Instant::now();
        let late: Vec<Asked> = {
            let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(asked) = asked.as_mut().filter(|asked| !asked.is_empty()) else {
                return;
            };
            asked.extract_if(|_, asked| asked.until <= now).map(|(_, asked)| asked).collect()
        };
        for Asked { answer, .. } in late {
            answer(Err(AskError::Late));
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Closes the connection and fails all pending requests.
    pub(super) fn close(&self) {
        // The socket may already be closed.
        let _ = self.socket.shutdown(Shutdown::Both);
        // If the queue is full, the writer exits on its next failed write.
        let _ = self.out.try_send(Vec::new());
        let asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner).take();
        for Asked { answer, .. } in asked.into_iter().flat_map(HashMap::into_values) {
            answer(Err(AskError::Gone));
        }
        self.beginning.end();
    }
}

/// Lowers the CPU priority of all threads of a process, for its remaining lifetime.
fn stand_back(pid: i32) {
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
pub(super) fn said(status: Status, body: Bytes) -> Result<Bytes, AskError> {
    match status {
        Status::Done => Ok(body),
        Status::Failed => Err(AskError::Failed(String::from_utf8_lossy(&body).into_owned())),
        Status::Unknown => Err(AskError::Unknown),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::thread;

    use super::*;

    /// A connection, its queue and the plugin's socket.
    fn pair() -> (Arc<Link>, Receiver<Vec<u8>>, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (link, queue) = Link::new(ours).unwrap();
        (Arc::new(link), queue, theirs)
    }

    /// Sends a request and returns a receiver for its result.
    fn ask(link: &Link, patience_ms: u64) -> Receiver<Result<Bytes, AskError>> {
        let (answer, answered) = flume::bounded(1);
        let answer = Box::new(move |said| answer.send(said).unwrap());
        link.ask("/x", Bytes::new(), Duration::from_millis(patience_ms), answer);
        answered
    }

    #[test]
    fn every_request_has_one_answer_whatever_the_plugin_does() {
        let (link, queue, mut plugin) = pair();
        let mut frames = Frames::of(link.clone());
        let (answered, late) = (ask(&link, 60_000), ask(&link, 1));
        assert_eq!(queue.len(), 2);
        let body = b"yes".as_slice().into();
        plugin.write_all(&Frame::Response { id: 1, status: Status::Done, body }.encode()).unwrap();
        let frame = frames.next(None).unwrap().unwrap();
        let Frame::Response { id, status, body } = frame else { unreachable!("{frame:?}") };
        link.on_response(id, said(status, body));
        assert_eq!(answered.recv().unwrap(), Ok(b"yes".as_slice().into()));
        assert!(frames.next(Some(Duration::from_millis(60))).unwrap().is_none());
        assert_eq!(late.recv().unwrap(), Err(AskError::Late));
        let left = ask(&link, 60_000);
        drop(plugin);
        assert!(frames.next(None).is_err());
        link.close();
        assert_eq!(left.recv().unwrap(), Err(AskError::Gone));
        assert_eq!(ask(&link, 60_000).recv().unwrap(), Err(AskError::Gone));
    }

    #[test]
    fn requests_in_flight_are_limited_in_bytes() {
        let (link, _queue, _plugin) = pair();
        let size = 20 << 20;
        assert_eq!([size; 3].map(|size| link.begin_call(size)), [true, true, false]);
        link.end_call(1, size, Ok(Bytes::new()));
        assert!(link.begin_call(size));
    }

    #[test]
    fn a_plugin_that_does_not_read_holds_up_nobody() {
        let (link, queue, _plugin) = pair();
        let writer = link.clone();
        let writing = thread::spawn(move || writer.write(&queue));
        for size in [1 << 20, 0] {
            while link.send(&Frame::Message { kind: 2, content: vec![0; size].into() }) {}
        }
        assert!(link.waiting.load(Ordering::Relaxed) > QUEUE_SIZE_MAX / 2);
        assert_eq!(ask(&link, 60_000).recv().unwrap(), Err(AskError::Busy));
        link.close();
        writing.join().unwrap();
    }
}

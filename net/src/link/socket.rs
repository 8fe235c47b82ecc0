//! A link's socket, output queue and send task.
//!
//! One send is in flight at a time; output queued meanwhile goes into the next, in the order chosen
//! by [`Output`]. TLS is applied only in [`send`] and [`LinkSocket::read_frame`]. Output is queued
//! and accounted as plaintext.

use std::{
    cell::{Cell, Ref, RefCell},
    collections::VecDeque,
    io,
    net::Shutdown,
    rc::Rc,
};

use jindou_core::model::id::NodeId;
use monoio::{buf::IoBuf, net::TcpStream};
use socket2::Socket;

use super::{
    LinkRejection, Reassembler,
    deadline::SocketDeadline,
    frame::{Frame, FrameError, HANDSHAKE_SIZE_MAX},
    output::Output,
};
use crate::{
    runtime::{
        handle::Handle,
        rt::{self, ReadHalf, SharedBuffer, WriteHalf, is_transient},
    },
    sys,
    tls::session::{TlsSession, TlsSessionError},
};

/// Maximum size of one read.
const READ_SIZE: usize = 64 << 10;
/// Maximum bytes sent by consecutive direct system calls. The next send goes through the runtime,
/// which lets other tasks run.
const DIRECT_SEND_SIZE_MAX: usize = 1 << 20;
/// Larger chunks are split into several sends.
const PIECE_SIZE: usize = 256 << 10;
/// The size of a send while the kernel's buffer is full: what a ping or a Raft frame waits for at most.
const BLOCKED_PIECE_SIZE: usize = 64 << 10;
/// Reads per turn before yielding.
const READ_COUNT_MAX: u32 = 16;
/// Limits unsent bytes in the kernel, so that pings do not queue behind megabytes.
const UNSENT_SIZE: u32 = 128 << 10;

/// A fatal link error.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum LinkSocketError {
    #[error("connection closed by peer")]
    Closed,
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Tls(#[from] TlsSessionError),
    #[error("peer is not reading: {0} bytes queued")]
    TooSlow(usize),
    #[error("cannot relay to shard {0}")]
    Relay(u16),
}

/// Starts the sends of a shard's links, at the end of each turn of its driver.
#[derive(Clone)]
pub(crate) struct Flusher(Rc<FlusherInner>);

struct FlusherInner {
    handle: Handle,
    dirty: RefCell<VecDeque<Rc<LinkSocket>>>,
    /// Shared read buffers for epoll and io_uring respectively, so that idle links hold none.
    shared_buffer: Option<SharedBuffer>,
    buffer: RefCell<Vec<u8>>,
}

impl Flusher {
    /// One per shard.
    pub(crate) fn new(handle: &Handle) -> Self {
        Self(Rc::new(FlusherInner {
            handle: handle.clone(),
            dirty: RefCell::default(),
            shared_buffer: SharedBuffer::new(handle.0.driver, READ_SIZE),
            buffer: RefCell::default(),
        }))
    }

    /// Sends as much link output as the kernel accepts. Returns whether any send is still in
    /// flight.
    pub(crate) fn flush(&self) -> bool {
        let mut is_late = false;
        let next = || self.0.dirty.borrow_mut().pop_front();
        while let Some(wire) = next() {
            wire.is_dirty.set(false);
            is_late |= wire.start();
        }
        is_late
    }
}

/// Traffic counters.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes_in: Cell<u64>,
    pub(crate) bytes_out: Cell<u64>,
    pub(crate) frames_in: Cell<u64>,
    pub(crate) frames_out: Cell<u64>,
}

impl Traffic {
    fn merge(&self, other: &Self) {
        add(&self.bytes_in, other.bytes_in.get());
        add(&self.bytes_out, other.bytes_out.get());
        add(&self.frames_in, other.frames_in.get());
        add(&self.frames_out, other.frames_out.get());
    }
}

fn add(cell: &Cell<u64>, count: u64) {
    cell.set(cell.get().wrapping_add(count));
}

pub(crate) struct LinkSocket {
    flusher: Flusher,
    deadline: Rc<SocketDeadline>,
    /// `None` while a send is in flight.
    write: RefCell<Option<WriteHalf>>,
    output: RefCell<Output>,
    session: Option<RefCell<TlsSession>>,
    /// Bytes queued or in flight.
    size: Cell<usize>,
    size_max: Cell<usize>,
    /// Bytes sent directly since the last send through the runtime.
    direct_send_size: Cell<usize>,
    /// The kernel's buffer has been full since the output was last empty.
    is_blocked: Cell<bool>,
    is_dirty: Cell<bool>,
    is_aborted: Cell<bool>,
    /// Send FIN once the output is flushed.
    is_finishing: Cell<bool>,
    last_received_ms: Cell<u64>,
    /// When part of a backlog was last sent.
    last_progress_ms: Cell<u64>,
    traffic: RefCell<Rc<Traffic>>,
}

/// The read half and its buffered input.
pub(crate) struct LinkReader {
    half: ReadHalf,
    reader: Reassembler,
    turn: u64,
    count: u32,
    /// The previous read filled its buffer, so more is probably waiting.
    was_full: bool,
}

impl LinkReader {
    /// Replaces the handshake's frame size limit.
    pub(crate) fn set_size_max(&mut self, size_max: usize) {
        self.reader.set_size_max(size_max);
    }
}

/// Sets the socket options for a link.
pub(crate) fn prepare(socket: &Socket) {
    // Best effort.
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_notsent_lowat(UNSENT_SIZE);
}

/// Duplicates the descriptor, so that the socket can be shut down at any time.
pub(crate) fn duplicate(stream: &TcpStream) -> io::Result<Socket> {
    sys::duplicate(stream).map(Socket::from)
}

impl LinkSocket {
    /// Wraps a connected socket. `deadline` and `session` must belong to it.
    pub(crate) fn new(
        stream: TcpStream,
        deadline: Rc<SocketDeadline>,
        flusher: &Flusher,
        size_max: usize,
        traffic: Rc<Traffic>,
        session: Option<TlsSession>,
    ) -> (Rc<Self>, LinkReader) {
        let (half, write) = rt::split(stream);
        let wire = Rc::new(Self {
            flusher: flusher.clone(),
            deadline,
            write: RefCell::new(Some(write)),
            output: RefCell::default(),
            session: session.map(RefCell::new),
            size: Cell::new(0),
            size_max: Cell::new(size_max),
            direct_send_size: Cell::new(0),
            is_blocked: Cell::new(false),
            is_dirty: Cell::new(false),
            is_aborted: Cell::new(false),
            is_finishing: Cell::new(false),
            last_received_ms: Cell::new(flusher.0.handle.now().mono_ms),
            last_progress_ms: Cell::new(0),
            traffic: RefCell::new(traffic),
        });
        let reading = LinkReader {
            half,
            reader: Reassembler::new(HANDSHAKE_SIZE_MAX),
            turn: 0,
            count: 0,
            was_full: false,
        };
        (wire, reading)
    }

    /// Switches to the given counters, carrying over the totals so far.
    pub(crate) fn attribute_traffic(&self, traffic: &Rc<Traffic>) {
        let before = self.traffic.replace(Rc::clone(traffic));
        if !Rc::ptr_eq(&before, traffic) {
            traffic.merge(&before);
        }
    }

    /// Checks the peer's claimed node ID against its certificate, if TLS is enabled.
    pub(crate) fn verify_peer(&self, node: NodeId) -> Result<(), LinkRejection> {
        self.session.as_ref().map_or(Ok(()), |session| session.borrow().verify_peer(node))
    }

    /// Bytes queued or in flight.
    pub(crate) fn size(&self) -> usize {
        self.size.get()
    }

    pub(super) fn output(&self) -> Ref<'_, Output> {
        self.output.borrow()
    }

    pub(super) fn enable_fragments(&self) {
        self.output.borrow_mut().may_fragment = true;
    }

    pub(super) fn set_size_max(&self, size_max: usize) {
        self.size_max.set(size_max);
    }

    pub(super) fn fence(&self) {
        self.output.borrow_mut().fence();
    }

    fn set_size(&self, size: usize) {
        let total = &self.flusher.0.handle.counters().link_output_size;
        total.set(total.get() + size as u64 - self.size.replace(size) as u64);
    }

    pub(crate) fn last_received_ms(&self) -> u64 {
        self.last_received_ms.get()
    }

    /// When the peer last sent data or accepted part of a backlog, which may be delaying pings.
    pub(crate) fn alive_ms(&self) -> u64 {
        self.last_received_ms.get().max(self.last_progress_ms.get())
    }

    pub(crate) fn deadline(&self) -> &SocketDeadline {
        &self.deadline
    }

    /// Shuts the socket down, discards queued output and stops the reader.
    pub(crate) fn abort(&self) {
        if !self.is_aborted.replace(true) {
            self.deadline.shut_down();
            *self.output.borrow_mut() = Output::default();
            self.set_size(0);
        }
    }

    /// Stops accepting output and sends FIN once the queue is flushed.
    pub(crate) fn finish(self: &Rc<Self>) {
        self.is_finishing.set(true);
        self.mark_dirty();
    }

    fn mark_dirty(self: &Rc<Self>) {
        if !self.is_dirty.replace(true) {
            let flusher = &self.flusher.0;
            flusher.dirty.borrow_mut().push_back(Rc::clone(self));
            if !flusher.handle.0.will_flush.get() {
                flusher.handle.0.notify.notify();
            }
        }
    }

    /// Queues output for the end of this turn.
    fn put<T>(
        self: &Rc<Self>,
        size: usize,
        put: impl FnOnce(&mut Output) -> T,
    ) -> Result<Option<T>, LinkSocketError> {
        if self.is_aborted.get() || self.is_finishing.get() {
            return Ok(None);
        }
        if self.size.get() + size > self.size_max.get() {
            return Err(LinkSocketError::TooSlow(self.size.get()));
        }
        let mut output = self.output.borrow_mut();
        let sending_size = self.size.get() - output.size();
        let result = put(&mut output);
        self.set_size(sending_size + output.size());
        self.mark_dirty();
        Ok(Some(result))
    }

    /// Queues a frame. Does nothing after an abort.
    pub(crate) fn queue(self: &Rc<Self>, frame: &Frame) -> Result<(), LinkSocketError> {
        self.put(frame.body_size(), |output| output.push(frame))?;
        self.count_out(Some(frame));
        Ok(())
    }

    /// Appends an envelope to the frame sent after this turn, unless it exceeds `max`. Returns its
    /// size.
    pub(crate) fn queue_envelope(
        self: &Rc<Self>,
        relay_to: Option<u16>,
        max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Option<usize>, LinkSocketError> {
        let size = self.put(0, |output| output.push_envelope(relay_to, max, encode))?;
        if let Some((_, true)) = size {
            self.count_out(None);
        }
        Ok(size.map(|(size, _)| size))
    }

    /// Starts a send if output is queued and none is in flight. Returns whether one is in flight
    /// afterwards.
    fn start(self: &Rc<Self>) -> bool {
        let Some(half) = self.write.borrow_mut().take() else { return true };
        while let Some(mut chunk) = self.pop() {
            // Most output needs one system call and no task. An error recurs in the task.
            let is_simple = self.session.is_none() && chunk.len() <= PIECE_SIZE;
            let sent_size =
                if is_simple { self.send_direct(&half, &chunk).unwrap_or(0) } else { 0 };
            self.count_sent(sent_size);
            chunk.drain(..sent_size);
            if !is_simple || !chunk.is_empty() {
                return rt::poll_or_spawn(send(Rc::clone(self), half, chunk));
            }
            self.output.borrow_mut().recycle(chunk);
        }
        self.set_idle(half);
        false
    }

    /// Sends without the runtime. Also fails with `WouldBlock` after [`DIRECT_SEND_SIZE_MAX`].
    fn send_direct(&self, half: &WriteHalf, bytes: &[u8]) -> io::Result<usize> {
        let size = self.direct_send_size.get() + bytes.len();
        if size > DIRECT_SEND_SIZE_MAX {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.direct_send_size.set(size);
        let result = sys::send(half, bytes);
        if !result.as_ref().is_ok_and(|size| *size == bytes.len()) {
            self.is_blocked.set(true);
        }
        result
    }

    /// Counts sent bytes. Progress on a backlog is also a sign of life from the peer.
    fn count_sent(&self, size: usize) {
        let handle = &self.flusher.0.handle;
        add(&self.traffic.borrow().bytes_out, size as u64);
        handle.counters().link_bytes_out.add(size as u64);
        if size > 0 && self.size() > PIECE_SIZE {
            self.last_progress_ms.set(handle.now().mono_ms);
        }
    }

    /// Returns the next chunk to send, which is empty if only TLS records are pending.
    fn pop(&self) -> Option<Vec<u8>> {
        if self.is_aborted.get() {
            return None;
        }
        let mut output = self.output.borrow_mut();
        let chunk = output.pop(if self.is_blocked.get() { BLOCKED_PIECE_SIZE } else { PIECE_SIZE });
        self.set_size(output.size() + chunk.as_ref().map_or(0, Vec::len));
        chunk.or_else(|| self.has_tls_output().then(Vec::new))
    }

    fn has_tls_output(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.borrow().has_output())
    }

    /// Passes received bytes to the reader, decrypting them if needed.
    fn decrypt(&self, reader: &mut Reassembler, bytes: &[u8]) -> Result<(), TlsSessionError> {
        match &self.session {
            Some(session) => session.borrow_mut().decrypt(bytes, |plain| reader.push(plain)),
            None => {
                reader.push(bytes);
                Ok(())
            }
        }
    }

    /// Encrypts plaintext into `out`, after any pending TLS records.
    fn encrypt(
        session: &RefCell<TlsSession>,
        plain: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), TlsSessionError> {
        let mut session = session.borrow_mut();
        session.encrypt(plain)?;
        session.take_output(out)
    }

    /// Called when no output remains.
    fn set_idle(&self, half: WriteHalf) {
        *self.write.borrow_mut() = Some(half);
        self.is_blocked.set(false);
        if self.is_finishing.get() {
            // The peer may already have closed.
            let _ = self.deadline.socket.shutdown(Shutdown::Write);
        }
    }

    /// Reads the next frame. Not cancel-safe: abort the socket to interrupt it.
    pub(crate) async fn read_frame(
        self: &Rc<Self>,
        reading: &mut LinkReader,
    ) -> Result<Frame, LinkSocketError> {
        self.read_frame_with(reading, || ()).await
    }

    /// Like [`Self::read_frame`], but reports each read that ends inside a frame.
    pub(crate) async fn read_frame_with(
        self: &Rc<Self>,
        reading: &mut LinkReader,
        on_progress: impl Fn(),
    ) -> Result<Frame, LinkSocketError> {
        loop {
            if let Some(frame) = reading.reader.next_frame()? {
                self.count_in(&frame);
                return Ok(frame);
            }
            if reading.reader.blocking_size() > 0 {
                on_progress();
            }
            self.yield_to_others(reading).await;
            match self.read(reading).await {
                Ok((0, _)) => return Err(LinkSocketError::Closed),
                Ok((size, opened)) => {
                    self.count_read(size);
                    // A TLS handshake response or alert.
                    if self.has_tls_output() {
                        self.mark_dirty();
                    }
                    opened?;
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(LinkSocketError::Io(error.to_string())),
            }
        }
    }

    /// Returns the number of bytes read and the decryption result.
    async fn read(
        &self,
        reading: &mut LinkReader,
    ) -> io::Result<(usize, Result<(), TlsSessionError>)> {
        let shared = &self.flusher.0;
        if let Some(buffer) = &shared.shared_buffer {
            let size = reading.half.read_shared(buffer).await?;
            return Ok((size, buffer.with(size, |bytes| self.decrypt(&mut reading.reader, bytes))));
        }
        if !std::mem::take(&mut reading.was_full) {
            reading.half.readable().await?;
        }
        let mut buffer = shared.buffer.borrow_mut();
        buffer.clear();
        buffer.reserve(READ_SIZE);
        let size = sys::receive(&reading.half, &mut buffer)?;
        reading.was_full = size == buffer.capacity();
        Ok((size, self.decrypt(&mut reading.reader, &buffer)))
    }

    fn count_in(&self, frame: &Frame) {
        add(&self.traffic.borrow().frames_in, 1);
        let counters = self.flusher.0.handle.counters();
        counters.link_frames_in.add(1);
        if frame.is_raft() {
            counters.link_raft_frames_in.add(1);
            counters.link_raft_bytes_in.add(frame.body_size() as u64);
        }
    }

    /// Counts a queued frame; `None` means an envelope frame.
    fn count_out(&self, frame: Option<&Frame>) {
        add(&self.traffic.borrow().frames_out, 1);
        let counters = self.flusher.0.handle.counters();
        counters.link_frames_out.add(1);
        if let Some(frame) = frame.filter(|frame| frame.is_raft()) {
            counters.link_raft_frames_out.add(1);
            counters.link_raft_bytes_out.add(frame.body_size() as u64);
        }
    }

    fn count_read(&self, size: usize) {
        let handle = &self.flusher.0.handle;
        add(&self.traffic.borrow().bytes_in, size as u64);
        handle.counters().link_bytes_in.add(size as u64);
        self.last_received_ms.set(handle.now().mono_ms);
    }

    /// Prevents a continuous sender from starving other tasks.
    async fn yield_to_others(&self, reading: &mut LinkReader) {
        let handle = &self.flusher.0.handle;
        let turn = handle.0.gate.turn();
        reading.count = if reading.turn == turn { reading.count + 1 } else { 1 };
        reading.turn = turn;
        if reading.count > READ_COUNT_MAX {
            handle.0.notify.notify();
            handle.0.gate.wait_next_turn(turn).await;
        }
    }

    /// Discards input until EOF or the socket's deadline.
    pub(crate) async fn discard_input(self: &Rc<Self>, reading: &mut LinkReader) {
        while let Ok(_rejected) = self.read_frame(reading).await {}
    }
}

impl Drop for LinkSocket {
    fn drop(&mut self) {
        self.set_size(0);
    }
}

/// Sends a chunk, then any further output, until the queue is empty.
async fn send(wire: Rc<LinkSocket>, mut half: WriteHalf, mut chunk: Vec<u8>) {
    let mut ciphertext = Vec::new();
    loop {
        let is_sent;
        (is_sent, chunk) = match &wire.session {
            Some(session) => {
                send_encrypted(&wire, &mut half, session, chunk, &mut ciphertext).await
            }
            None => send_plain(&wire, &mut half, chunk).await,
        };
        if !is_sent {
            wire.abort();
        }
        wire.output.borrow_mut().recycle(chunk);
        match wire.pop() {
            Some(next) => chunk = next,
            None => break,
        }
    }
    wire.set_idle(half);
}

/// Encrypts and sends a chunk in pieces.
async fn send_encrypted(
    wire: &LinkSocket,
    half: &mut WriteHalf,
    session: &RefCell<TlsSession>,
    chunk: Vec<u8>,
    ciphertext: &mut Vec<u8>,
) -> (bool, Vec<u8>) {
    let mut pieces = chunk.chunks(PIECE_SIZE);
    // TLS records may be pending even without plaintext.
    let mut next = Some(pieces.next().unwrap_or_default());
    while let Some(plain) = next {
        let mut out = std::mem::take(ciphertext);
        out.clear();
        let result = LinkSocket::encrypt(session, plain, &mut out);
        let is_sent;
        (is_sent, *ciphertext) = send_plain(wire, half, out).await;
        if result.is_err() || !is_sent {
            return (false, chunk);
        }
        next = pieces.next();
    }
    (true, chunk)
}

/// Sends raw bytes. Large chunks are split, and each piece sent counts as peer activity.
async fn send_plain(
    wire: &LinkSocket,
    half: &mut WriteHalf,
    mut chunk: Vec<u8>,
) -> (bool, Vec<u8>) {
    let mut start = 0;
    while start < chunk.len() {
        let end = chunk.len().min(start + PIECE_SIZE);
        let mut result = wire.send_direct(half, chunk.get(start..end).unwrap_or_default());
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            wire.direct_send_size.set(0);
            let slice;
            (result, slice) = half.write(chunk.slice(start..end)).await;
            chunk = slice.into_inner();
        }
        match result {
            Ok(size) if size > 0 => {
                start += size;
                wire.count_sent(size);
            }
            Err(error) if is_transient(&error) => {}
            Ok(_) | Err(_) => return (false, chunk),
        }
    }
    (true, chunk)
}

//! One socket of a link: what waits to leave, and the task that sends it.
//!
//! One send is in flight; everything queued meanwhile goes out in the next. [`Output`] decides
//! the order. This is also the seam for TLS: bytes are sealed in [`send`] and opened in
//! [`Wire::read_frame`], nowhere else. What waits is plaintext, and counted as such.

use std::{
    cell::{Cell, Ref, RefCell},
    io,
    net::Shutdown,
    rc::Rc,
};

use jindou_core::id::NodeId;
use monoio::{buf::IoBuf, net::TcpStream};
use socket2::Socket;

use super::{
    Reassembler, Refusal,
    frame::{Frame, FrameError, HANDSHAKE_SIZE_MAX},
    fuse::Fuse,
    output::Output,
    tls::{Session, TlsFault},
};
use crate::{
    handle::Handle,
    rt::{self, ReadHalf, SharedBuffer, WriteHalf, is_passing},
    sys,
};

/// What one read takes at most.
const READ_SIZE: usize = 64 << 10;
/// What leaves at once in a row. The rest goes through the runtime, which lets others run meanwhile.
const AT_ONCE_SIZE_MAX: usize = 1 << 20;
/// A chunk over this size leaves in pieces.
const PIECE_SIZE: usize = 256 << 10;
/// The size of a send while the kernel's buffer is full: what a ping or a Raft frame waits for at most.
const BLOCKED_PIECE_SIZE: usize = 64 << 10;
/// Reads after which others have a turn.
const READ_COUNT_MAX: u32 = 16;
/// What the kernel holds of our output beyond what is on its way, so that pings need not wait
/// behind megabytes.
const UNSENT_SIZE: u32 = 128 << 10;

/// What ends a link.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the peer closed it")]
    Closed,
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Tls(#[from] TlsFault),
    #[error("the peer takes nothing: {0} bytes wait")]
    TooSlow(usize),
}

/// Starts the sends of a shard's links, at the end of each turn of its driver.
#[derive(Clone)]
pub(crate) struct Flusher(Rc<FlusherInner>);

struct FlusherInner {
    handle: Handle,
    dirty: RefCell<Vec<Rc<Wire>>>,
    /// As for clients: a link that waits holds no buffer. The first is for reads on epoll, the other for those on io_uring.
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

    /// Sends what the links have, as far as the kernel takes it. Returns whether something is left, which follows.
    pub(crate) fn flush(&self) -> bool {
        let dirty = std::mem::take(&mut *self.0.dirty.borrow_mut());
        let mut is_late = false;
        for wire in dirty {
            wire.is_dirty.set(false);
            is_late |= wire.start();
        }
        is_late
    }
}

/// What a socket has carried.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes_in: Cell<u64>,
    pub(crate) bytes_out: Cell<u64>,
    pub(crate) frames_in: Cell<u64>,
    pub(crate) frames_out: Cell<u64>,
}

impl Traffic {
    fn take(&self, other: &Self) {
        add(&self.bytes_in, other.bytes_in.get());
        add(&self.bytes_out, other.bytes_out.get());
        add(&self.frames_in, other.frames_in.get());
        add(&self.frames_out, other.frames_out.get());
    }
}

fn add(cell: &Cell<u64>, count: u64) {
    cell.set(cell.get().wrapping_add(count));
}

pub(crate) struct Wire {
    flusher: Flusher,
    fuse: Rc<Fuse>,
    /// `None` while a send is under way.
    write: RefCell<Option<WriteHalf>>,
    output: RefCell<Output>,
    session: Option<RefCell<Session>>,
    /// Bytes that wait or are under way.
    size: Cell<usize>,
    size_max: usize,
    /// What has left since the runtime last sent something.
    at_once_size: Cell<usize>,
    /// The kernel's buffer has been full since the output was last empty.
    is_blocked: Cell<bool>,
    is_dirty: Cell<bool>,
    is_cut: Cell<bool>,
    /// FIN when all has left.
    is_finishing: Cell<bool>,
    /// When bytes came last.
    heard_ms: Cell<u64>,
    /// When a piece of a backlog left last.
    moved_ms: Cell<u64>,
    traffic: RefCell<Rc<Traffic>>,
}

/// The reading end: the half, and what was read too far.
pub(crate) struct Reading {
    half: ReadHalf,
    reader: Reassembler,
    turn: u64,
    count: u32,
    /// The previous read filled its buffer, so more is probably waiting.
    was_full: bool,
}

impl Reading {
    /// Ends the bound of the handshake.
    pub(crate) fn set_size_max(&mut self, size_max: usize) {
        self.reader.set_size_max(size_max);
    }
}

/// Sets what every socket of a link has.
pub(crate) fn prepare(socket: &Socket) {
    // A socket without them works too.
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_notsent_lowat(UNSENT_SIZE);
}

/// A second descriptor, of the kind that can be shut down at any time.
pub(crate) fn duplicate(stream: &TcpStream) -> io::Result<Socket> {
    sys::duplicate(stream).map(Socket::from)
}

impl Wire {
    /// Takes a connected socket; `fuse` is of the same one, and `session` its TLS.
    pub(crate) fn new(
        stream: TcpStream,
        fuse: Rc<Fuse>,
        flusher: &Flusher,
        size_max: usize,
        traffic: Rc<Traffic>,
        session: Option<Session>,
    ) -> (Rc<Self>, Reading) {
        let (half, write) = rt::split(stream);
        let wire = Rc::new(Self {
            flusher: flusher.clone(),
            fuse,
            write: RefCell::new(Some(write)),
            output: RefCell::default(),
            session: session.map(RefCell::new),
            size: Cell::new(0),
            size_max,
            at_once_size: Cell::new(0),
            is_blocked: Cell::new(false),
            is_dirty: Cell::new(false),
            is_cut: Cell::new(false),
            is_finishing: Cell::new(false),
            heard_ms: Cell::new(flusher.0.handle.now().mono_ms),
            moved_ms: Cell::new(0),
            traffic: RefCell::new(traffic),
        });
        let reading = Reading {
            half,
            reader: Reassembler::new(HANDSHAKE_SIZE_MAX),
            turn: 0,
            count: 0,
            was_full: false,
        };
        (wire, reading)
    }

    /// Counts there from now on, and what was counted so far.
    pub(crate) fn count_at(&self, traffic: &Rc<Traffic>) {
        let before = self.traffic.replace(Rc::clone(traffic));
        if !Rc::ptr_eq(&before, traffic) {
            traffic.take(&before);
        }
    }

    /// Whether the other end may say that it is this node.
    pub(crate) fn ensure_is(&self, node: NodeId) -> Result<(), Refusal> {
        self.session.as_ref().map_or(Ok(()), |session| session.borrow().ensure_is(node))
    }

    /// Bytes that wait or are under way.
    pub(crate) fn size(&self) -> usize {
        self.size.get()
    }

    pub(super) fn output(&self) -> Ref<'_, Output> {
        self.output.borrow()
    }

    pub(super) fn enable_fragments(&self) {
        self.output.borrow_mut().may_fragment = true;
    }

    pub(super) fn fence(&self) {
        self.output.borrow_mut().fence();
    }

    fn set_size(&self, size: usize) {
        let total = &self.flusher.0.handle.counters().link_output_size;
        total.set(total.get() + size as u64 - self.size.replace(size) as u64);
    }

    /// When bytes came last.
    pub(crate) fn heard_ms(&self) -> u64 {
        self.heard_ms.get()
    }

    /// When the other end has shown a sign of life: it sent something, or took a piece of a backlog,
    /// behind which pings may wait.
    pub(crate) fn alive_ms(&self) -> u64 {
        self.heard_ms.get().max(self.moved_ms.get())
    }

    pub(crate) fn fuse(&self) -> &Fuse {
        &self.fuse
    }

    /// Cuts the socket off. What waits is dropped, the reader ends.
    pub(crate) fn cut(&self) {
        if !self.is_cut.replace(true) {
            self.fuse.blow();
            *self.output.borrow_mut() = Output::default();
            self.set_size(0);
        }
    }

    /// FIN when all that was queued has left; nothing more is queued.
    pub(crate) fn finish(self: &Rc<Self>) {
        self.is_finishing.set(true);
        self.mark();
    }

    fn mark(self: &Rc<Self>) {
        if !self.is_dirty.replace(true) {
            let flusher = &self.flusher.0;
            flusher.dirty.borrow_mut().push(Rc::clone(self));
            flusher.handle.0.notify.notify();
        }
    }

    /// Puts something into the output; it leaves after this turn of the driver.
    fn put<T>(
        self: &Rc<Self>,
        size: usize,
        put: impl FnOnce(&mut Output) -> T,
    ) -> Result<Option<T>, WireError> {
        if self.is_cut.get() || self.is_finishing.get() {
            return Ok(None);
        }
        if self.size.get() + size > self.size_max {
            return Err(WireError::TooSlow(self.size.get()));
        }
        let mut output = self.output.borrow_mut();
        let sending_size = self.size.get() - output.size();
        let result = put(&mut output);
        self.set_size(sending_size + output.size());
        self.mark();
        Ok(Some(result))
    }

    /// Queues a frame. Does nothing on a socket that was cut off.
    pub(crate) fn queue(self: &Rc<Self>, frame: &Frame) -> Result<(), WireError> {
        self.put(frame.body_size(), |output| output.push(frame))?;
        self.count_out(Some(frame));
        Ok(())
    }

    /// Adds an envelope to the frame of envelopes that leaves after this turn. Returns its size;
    /// over `max` it is taken back.
    pub(crate) fn queue_envelope(
        self: &Rc<Self>,
        max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Option<usize>, WireError> {
        let size = self.put(0, |output| output.push_envelope(max, encode))?;
        if let Some((_, true)) = size {
            self.count_out(None);
        }
        Ok(size.map(|(size, _)| size))
    }

    /// Starts a send, if there is something and none is under way. Returns whether one is then.
    fn start(self: &Rc<Self>) -> bool {
        let Some(half) = self.write.borrow_mut().take() else { return true };
        match self.pop() {
            Some(chunk) => rt::begin(send(Rc::clone(self), half, chunk)),
            None => {
                self.rest(half);
                false
            }
        }
    }

    /// What leaves next: an empty chunk when only TLS has something to say.
    fn pop(&self) -> Option<Vec<u8>> {
        if self.is_cut.get() {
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

    /// Takes what came.
    fn open(&self, reader: &mut Reassembler, bytes: &[u8]) -> Result<(), TlsFault> {
        match &self.session {
            Some(session) => session.borrow_mut().open(bytes, |plain| reader.push(plain)),
            None => {
                reader.push(bytes);
                Ok(())
            }
        }
    }

    /// Seals plaintext into `out`, and puts before it what TLS has to say.
    fn seal(session: &RefCell<Session>, plain: &[u8], out: &mut Vec<u8>) -> Result<(), TlsFault> {
        let mut session = session.borrow_mut();
        session.seal(plain)?;
        session.pull(out)
    }

    /// Nothing is left to send.
    fn rest(&self, half: WriteHalf) {
        *self.write.borrow_mut() = Some(half);
        self.is_blocked.set(false);
        if self.is_finishing.get() {
            // It may have gone by itself.
            let _ = self.fuse.socket.shutdown(Shutdown::Write);
        }
    }

    /// The next frame. Never dropped before it returns: it ends when the socket is cut off.
    pub(crate) async fn read_frame(
        self: &Rc<Self>,
        reading: &mut Reading,
    ) -> Result<Frame, WireError> {
        self.read_frame_with(reading, || ()).await
    }

    /// The same, and reports each read that ends within a frame.
    pub(crate) async fn read_frame_with(
        self: &Rc<Self>,
        reading: &mut Reading,
        on_progress: impl Fn(),
    ) -> Result<Frame, WireError> {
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
                Ok((0, _)) => return Err(WireError::Closed),
                Ok((size, opened)) => {
                    self.count_read(size);
                    // An answer of TLS, or its last word.
                    if self.has_tls_output() {
                        self.mark();
                    }
                    opened?;
                }
                Err(error) if is_passing(&error) => {}
                Err(error) => return Err(WireError::Io(error.to_string())),
            }
        }
    }

    /// How much came, and whether it could be opened.
    async fn read(&self, reading: &mut Reading) -> io::Result<(usize, Result<(), TlsFault>)> {
        let shared = &self.flusher.0;
        if let Some(buffer) = &shared.shared_buffer {
            let size = reading.half.read_shared(buffer).await?;
            return Ok((size, buffer.with(size, |bytes| self.open(&mut reading.reader, bytes))));
        }
        if !std::mem::take(&mut reading.was_full) {
            reading.half.readable().await?;
        }
        let mut buffer = shared.buffer.borrow_mut();
        buffer.clear();
        buffer.reserve(READ_SIZE);
        let size = sys::receive(&reading.half, &mut buffer)?;
        reading.was_full = size == buffer.capacity();
        Ok((size, self.open(&mut reading.reader, &buffer)))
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

    /// A frame was queued; `None`: one of envelopes.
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
        self.heard_ms.set(handle.now().mono_ms);
    }

    /// A peer that sends without a pause must not keep the others waiting.
    async fn yield_to_others(&self, reading: &mut Reading) {
        let handle = &self.flusher.0.handle;
        let turn = handle.0.gate.turn();
        reading.count = if reading.turn == turn { reading.count + 1 } else { 1 };
        reading.turn = turn;
        if reading.count > READ_COUNT_MAX {
            handle.0.notify.notify();
            handle.0.gate.begin(turn).await;
        }
    }

    /// Reads to the end, for at most as long as the fuse allows.
    pub(crate) async fn read_out(self: &Rc<Self>, reading: &mut Reading) {
        while let Ok(_refused) = self.read_frame(reading).await {}
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.set_size(0);
    }
}

/// Sends a chunk, then what has gathered meanwhile, until there is nothing.
async fn send(wire: Rc<Wire>, mut half: WriteHalf, mut chunk: Vec<u8>) {
    let mut sealed = Vec::new();
    loop {
        let is_sent;
        (is_sent, chunk) = match &wire.session {
            Some(session) => send_sealed(&wire, &mut half, session, chunk, &mut sealed).await,
            None => send_plain(&wire, &mut half, chunk).await,
        };
        if !is_sent {
            wire.cut();
        }
        wire.output.borrow_mut().recycle(chunk);
        match wire.pop() {
            Some(next) => chunk = next,
            None => break,
        }
    }
    wire.rest(half);
}

/// Seals a chunk piece by piece and sends each.
async fn send_sealed(
    wire: &Wire,
    half: &mut WriteHalf,
    session: &RefCell<Session>,
    chunk: Vec<u8>,
    sealed: &mut Vec<u8>,
) -> (bool, Vec<u8>) {
    let mut pieces = chunk.chunks(PIECE_SIZE);
    // Also without plaintext TLS may have something to say.
    let mut next = Some(pieces.next().unwrap_or_default());
    while let Some(plain) = next {
        let mut out = std::mem::take(sealed);
        out.clear();
        let result = Wire::seal(session, plain, &mut out);
        let is_sent;
        (is_sent, *sealed) = send_plain(wire, half, out).await;
        if result.is_err() || !is_sent {
            return (false, chunk);
        }
        next = pieces.next();
    }
    (true, chunk)
}

/// Sends bytes as they are. What is large leaves in pieces, and each is a sign of life.
async fn send_plain(wire: &Wire, half: &mut WriteHalf, mut chunk: Vec<u8>) -> (bool, Vec<u8>) {
    let mut start = 0;
    while start < chunk.len() {
        let end = chunk.len().min(start + PIECE_SIZE);
        let size = wire.at_once_size.get() + end - start;
        let mut result = Err(io::ErrorKind::WouldBlock.into());
        if size <= AT_ONCE_SIZE_MAX {
            wire.at_once_size.set(size);
            result = sys::send(half, chunk.get(start..end).unwrap_or_default());
            if !result.as_ref().is_ok_and(|size| *size == end - start) {
                wire.is_blocked.set(true);
            }
        }
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            wire.at_once_size.set(0);
            let slice;
            (result, slice) = half.write(chunk.slice(start..end)).await;
            chunk = slice.into_inner();
        }
        match result {
            Ok(size) if size > 0 => {
                start += size;
                add(&wire.traffic.borrow().bytes_out, size as u64);
                let handle = &wire.flusher.0.handle;
                handle.counters().link_bytes_out.add(size as u64);
                if wire.size() > PIECE_SIZE {
                    wire.moved_ms.set(handle.now().mono_ms);
                }
            }
            Err(error) if is_passing(&error) => {}
            Ok(_) | Err(_) => return (false, chunk),
        }
    }
    (true, chunk)
}

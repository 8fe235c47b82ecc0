//! A thin layer over monoio: tasks, timers and sockets.
//!
//! This crate works around three behaviours of monoio 0.2.4:
//! - A task that wakes itself goes to the front of the run queue and starves the others. The driver
//!   therefore yields through a relay task or an eventfd ([`crate::runtime::driver`]), and no task wakes
//!   itself.
//! - Timers and cross-thread wakers are polled only when the run queue is empty, so the driver
//!   empties it every few turns.
//! - A cancelled read loses bytes and a cancelled accept leaks a descriptor. Each therefore runs in
//!   its own task until the socket is shut down. Only HTTP cancels a read, when it drops the
//!   connection.

use std::{
    cell::UnsafeCell,
    future::Future,
    io::{self, ErrorKind},
    os::fd::{AsRawFd, OwnedFd, RawFd},
    rc::Rc,
    task::{Context, Waker},
};

use monoio::{
    BufResult, FusionRuntime, IoUringDriver, LegacyDriver, RuntimeBuilder,
    buf::{IoBuf, IoBufMut},
    io::{AsyncReadRent, AsyncWriteRent, OwnedReadHalf, OwnedWriteHalf},
    net::TcpStream,
    time::TimeDriver,
};

use crate::runtime::{probe::DriverKind, uring_size::UringSize};

/// Maximum events per epoll call.
const EVENT_COUNT: u32 = 4096;

/// A single-threaded runtime.
pub(crate) type Runtime = FusionRuntime<TimeDriver<IoUringDriver>, TimeDriver<LegacyDriver>>;

/// Builds the runtime of the calling thread.
pub(crate) fn build(kind: DriverKind, ring: UringSize) -> io::Result<Runtime> {
    match kind {
        DriverKind::IoUring => ring.build(|flags, entry_count| {
            Ok(RuntimeBuilder::<IoUringDriver>::new()
                .uring_builder(flags.clone())
                .with_entries(entry_count)
                .enable_timer()
                .build()?
                .into())
        }),
        DriverKind::Epoll => Ok(RuntimeBuilder::<LegacyDriver>::new()
            .with_entries(EVENT_COUNT)
            .enable_timer()
            .build()?
            .into()),
    }
}

/// Spawns a detached task on this thread.
pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) {
    drop(monoio::spawn(future));
}

/// Polls a future once and spawns it if it is pending. Returns whether it was spawned. The future
/// must not start with a timer: monoio's timers keep their first waker, which is a no-op here.
pub(crate) fn poll_or_spawn(future: impl Future<Output = ()> + 'static) -> bool {
    let mut future = Box::pin(future);
    let is_pending = future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending();
    if is_pending {
        spawn(future);
    }
    is_pending
}

/// Whether the operation can be retried.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// The reading end of a connection.
pub(crate) struct ReadHalf(OwnedReadHalf<TcpStream>);

/// The writing end of a connection. Dropping it sends FIN.
pub(crate) struct WriteHalf(OwnedWriteHalf<TcpStream>);

/// Keeps a descriptor open after both halves are dropped, so that its number cannot be reused.
pub(crate) struct SocketGuard(Rc<UnsafeCell<TcpStream>>);

/// Splits a connection into halves that can be used concurrently.
pub(crate) fn split(stream: TcpStream) -> (ReadHalf, WriteHalf) {
    let shared = Rc::new(UnsafeCell::new(stream));
    (ReadHalf(OwnedReadHalf(Rc::clone(&shared))), WriteHalf(OwnedWriteHalf(shared)))
}

impl ReadHalf {
    /// Reads into a buffer that the operation owns meanwhile.
    pub(crate) fn read(
        &mut self,
        buffer: Vec<u8>,
    ) -> impl Future<Output = BufResult<usize, Vec<u8>>> {
        self.0.read(buffer)
    }

    /// Reads into the shard's shared buffer, so that a pending read needs none of its own. The
    /// bytes are valid until the caller's next await.
    pub(crate) async fn read_shared(&mut self, buffer: &SharedBuffer) -> io::Result<usize> {
        self.0.read(SharedBuffer(Rc::clone(&buffer.0))).await.0
    }

    /// Waits for data or EOF without holding a buffer.
    #[expect(unsafe_code, reason = "monoio's read half hides `readable`")]
    pub(crate) async fn readable(&self) -> io::Result<()> {
        // SAFETY: the halves are !Send, so only this thread gets here. `TcpStream` promises
        // (`unsafe impl Split`) that reading and writing operations do not disturb each other:
        // both only copy the reference-counted descriptor.
        let stream: &TcpStream = unsafe { &*self.0.0.get() };
        stream.readable(false).await
    }
}

/// A read buffer shared by a shard's connections. Exists only on epoll, where monoio receives only
/// while the reading task is polled.
pub(crate) struct SharedBuffer(Rc<UnsafeCell<Box<[u8]>>>);

impl SharedBuffer {
    /// Returns `None` on io_uring, where the kernel writes asynchronously.
    pub(crate) fn new(kind: DriverKind, size: usize) -> Option<Self> {
        match kind {
            DriverKind::IoUring => None,
            DriverKind::Epoll => {
                let bytes = vec![0; size].into_boxed_slice();
                Some(Self(Rc::new(UnsafeCell::new(bytes))))
            }
        }
    }

    /// Passes the first `size` bytes to `inspect`.
    #[expect(unsafe_code, reason = "the cell is shared with reads that wait")]
    pub(crate) fn with<T>(&self, size: usize, inspect: impl FnOnce(&[u8]) -> T) -> T {
        // SAFETY: the cell is !Sync, so only this thread accesses it. It is written only by `recv`
        // while a read task is polled, and `inspect` polls nothing.
        let bytes: &[u8] = unsafe { &*self.0.get() };
        inspect(bytes.get(..size).unwrap_or_default())
    }
}

// SAFETY: the pointer refers to a fully initialized box that never moves and lives as long as this
// Rc clone. Values exist only on epoll, where monoio writes only during a poll, when no reference
// exists (see `with`).
#[expect(unsafe_code, reason = "the trait promises a stable address")]
unsafe impl IoBufMut for SharedBuffer {
    fn write_ptr(&mut self) -> *mut u8 {
        // SAFETY: as above; the reference ends here.
        unsafe { &mut *self.0.get() }.as_mut_ptr()
    }

    fn bytes_total(&mut self) -> usize {
        // SAFETY: as above; the reference ends here.
        unsafe { &*self.0.get() }.len()
    }

    unsafe fn set_init(&mut self, _: usize) {}
}

impl AsRawFd for ReadHalf {
    #[expect(unsafe_code, reason = "monoio's read half hides the descriptor")]
    fn as_raw_fd(&self) -> RawFd {
        // SAFETY: as in `readable`.
        unsafe { (*self.0.0.get()).as_raw_fd() }
    }
}

impl AsRawFd for WriteHalf {
    #[expect(unsafe_code, reason = "monoio's write half hides the descriptor")]
    fn as_raw_fd(&self) -> RawFd {
        // SAFETY: as in `ReadHalf::readable`.
        unsafe { (*self.0.0.get()).as_raw_fd() }
    }
}

impl AsRawFd for SocketGuard {
    #[expect(unsafe_code, reason = "the cell is shared with the halves")]
    fn as_raw_fd(&self) -> RawFd {
        // SAFETY: as in `ReadHalf::readable`.
        unsafe { (*self.0.get()).as_raw_fd() }
    }
}

impl WriteHalf {
    pub(crate) fn socket(&self) -> SocketGuard {
        SocketGuard(Rc::clone(&self.0.0))
    }

    /// Sends the entire buffer and returns it. `on_sent` receives the size of each send.
    pub(crate) async fn write_all(
        &mut self,
        mut buffer: Vec<u8>,
        mut on_sent: impl FnMut(usize),
    ) -> BufResult<(), Vec<u8>> {
        let mut begin = 0;
        while begin < buffer.len() {
            let (outcome, rest) = self.write(buffer.slice(begin..)).await;
            buffer = rest.into_inner();
            on_sent(outcome.as_ref().copied().unwrap_or(0));
            match outcome {
                Ok(0) => return (Err(ErrorKind::WriteZero.into()), buffer),
                Ok(size) => begin += size,
                Err(error) if is_transient(&error) => {}
                Err(error) => return (Err(error), buffer),
            }
        }
        (Ok(()), buffer)
    }

    /// Sends a buffer, or the first part of it.
    pub(crate) fn write<T: IoBuf>(
        &mut self,
        buffer: T,
    ) -> impl Future<Output = BufResult<usize, T>> {
        self.0.write(buffer)
    }
}

/// Waits for an eventfd written by another thread.
pub(crate) struct EventStream(TcpStream);

impl EventStream {
    /// Wraps an eventfd. monoio can poll any descriptor, but only its stream type can be built from
    /// one on both drivers.
    pub(crate) fn new(event: OwnedFd) -> io::Result<Self> {
        TcpStream::from_std(event.into()).map(Self)
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.readable(false).await
    }
}

//! Client read readiness on `io_uring`. One epoll instance watches all clients, and the ring polls
//! that instance.
//!
//! An idle connection therefore needs neither a task nor a pending ring operation, and a burst is
//! read in batches that fit the buffer pool.

use std::{
    cell::{Cell, RefCell},
    io, mem,
    os::fd::AsRawFd,
    time::Duration,
};

use jindou_core::model::id::ConnId;
use mio::{Events, Interest, Token, unix::SourceFd};

use crate::{
    client::buffer_pool,
    runtime::{
        handle::Handle,
        rt::{self, EventStream, ReadHalf},
    },
    sys,
};

/// Events per epoll call. Each needs a buffer, and the pool retains this many, so buffers stay in
/// the CPU cache and bursts need no extra memory.
const EVENT_COUNT: usize = buffer_pool::IDLE_COUNT_MAX;

/// The expected result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ready {
    /// Data or EOF is available, so the read does not block.
    Certain,
    /// An earlier read may already have consumed the data.
    Possible,
    /// Like `Possible`, but a short read may leave data, because reads stop at this peer's urgent
    /// bytes.
    UrgentData,
}

/// A connection's readiness, cached because epoll is edge-triggered.
struct Registration {
    conn: ConnId,
    /// `None` while a task reads.
    half: Option<ReadHalf>,
    is_ready: bool,
    /// EOF follows the buffered data, and no further event will arrive.
    has_ended: bool,
    has_urgent: bool,
}

impl Registration {
    fn ready(&self, usually: Ready) -> Ready {
        if self.has_urgent { Ready::UrgentData } else { usually }
    }
}

/// Starts the read task of a readable connection.
pub(crate) type StartReader = fn(Handle, ConnId, ReadHalf, Ready);

pub(crate) struct Readiness {
    epoll: RefCell<mio::Poll>,
    /// By [`ConnId::index`].
    registrations: RefCell<Vec<Option<Registration>>>,
    /// The last registration failed and was logged.
    is_failing: Cell<bool>,
}

impl Readiness {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: RefCell::new(mio::Poll::new()?),
            registrations: RefCell::default(),
            is_failing: Cell::new(false),
        })
    }

    /// Watches a socket until it is closed.
    pub(crate) fn add(&self, conn: ConnId, half: ReadHalf) -> io::Result<()> {
        let fd = half.as_raw_fd();
        let token = Token(usize::try_from(conn.0).map_err(io::Error::other)?);
        let interest = Interest::READABLE | Interest::PRIORITY;
        let added = self.epoll.borrow().registry().register(&mut SourceFd(&fd), token, interest);
        if !self.is_failing.replace(added.is_err())
            && let Err(error) = &added
        {
            tracing::warn!(%error, "epoll registration failed; check fs.epoll.max_user_watches");
        }
        added?;
        let mut entries = self.registrations.borrow_mut();
        let count = entries.len().max(conn.index() + 1);
        entries.resize_with(count, || None);
        if let Some(entry) = entries.get_mut(conn.index()) {
            *entry = Some(Registration {
                conn,
                half: Some(half),
                is_ready: false,
                has_ended: false,
                has_urgent: false,
            });
        }
        Ok(())
    }

    /// Parks a connection until it is readable. Returns it if it already is.
    pub(crate) fn park(&self, conn: ConnId, half: ReadHalf) -> Option<(ReadHalf, Ready)> {
        let mut entries = self.registrations.borrow_mut();
        let Some(entry) = find(&mut entries, conn) else { return Some((half, Ready::Possible)) };
        if mem::take(&mut entry.is_ready) || entry.has_ended {
            return Some((half, entry.ready(Ready::Possible)));
        }
        entry.half = Some(half);
        None
    }

    /// Records that a read may have left data, for which no new event arrives.
    pub(crate) fn mark_ready(&self, conn: ConnId) {
        if let Some(entry) = find(&mut self.registrations.borrow_mut(), conn) {
            entry.is_ready = true;
        }
    }

    /// Starts readers for readable connections.
    fn poll_events(&self, events: &mut Events, handle: &Handle, start: StartReader) {
        // The call does not block, so signals cannot interrupt it.
        let _ = self.epoll.borrow_mut().poll(events, Some(Duration::ZERO));
        let mut entries = self.registrations.borrow_mut();
        for event in &*events {
            // A socket can briefly outlive its registration.
            let Some(entry) = find(&mut entries, ConnId(event.token().0 as u64)) else { continue };
            entry.has_ended |= event.is_read_closed();
            entry.has_urgent |= event.is_priority();
            match entry.half.take() {
                // No read is in flight, so the reported data is still there.
                Some(half) => start(handle.clone(), entry.conn, half, entry.ready(Ready::Certain)),
                None => entry.is_ready = true,
            }
        }
    }
}

fn find(entries: &mut [Option<Registration>], conn: ConnId) -> Option<&mut Registration> {
    entries.get_mut(conn.index())?.as_mut().filter(|entry| entry.conn == conn)
}

/// Starts the task that starts a shard's readers, if it is on `io_uring`.
pub(crate) fn watch(handle: &Handle, start: StartReader) -> io::Result<()> {
    let Some(readiness) = &handle.0.readiness else { return Ok(()) };
    let epoll = EventStream::new(sys::duplicate(&readiness.epoll.borrow().as_raw_fd())?)?;
    rt::spawn(poll_loop(handle.clone(), epoll, start));
    Ok(())
}

async fn poll_loop(handle: Handle, epoll: EventStream, start: StartReader) {
    let Some(readiness) = &handle.0.readiness else { return };
    let mut events = Events::with_capacity(EVENT_COUNT);
    while epoll.readable().await.is_ok() {
        readiness.poll_events(&mut events, &handle, start);
    }
    // The epoll instance cannot fail. If it did, no client would be read again.
    panic!("client epoll descriptor failed");
}

//! Client read readiness on `io_uring`. One epoll instance watches all clients, and the ring polls
//! that instance.
//!
//! An idle connection therefore needs neither a task nor a pending ring operation, and a burst is
//! read in batches. If that takes several, they follow the [fair order](crate::client::read_quota).

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io, mem,
    os::fd::{AsRawFd, RawFd},
    time::Duration,
};

use jindou_core::model::id::ConnId;
use mio::{Events, Interest, Token, unix::SourceFd};

use crate::{
    runtime::{
        handle::Handle,
        rt::{self, EventStream, ReadHalf},
    },
    sys,
};

/// Events per epoll call, and so reads per batch. Each needs a buffer.
const EVENT_COUNT: usize = 64;
/// Epoll calls before each batch. The kernel's own queue is in arrival order, so it is kept short.
const POLL_COUNT_MAX: usize = 16;

/// A connection that may have input.
pub(crate) struct Readable {
    pub(crate) conn: ConnId,
    pub(crate) half: ReadHalf,
    /// A short read may leave data, because reads stop at this peer's urgent bytes.
    pub(crate) has_urgent: bool,
    /// When it first had to wait for this read.
    pub(crate) waiting_since_us: Option<u64>,
}

impl AsRawFd for Readable {
    fn as_raw_fd(&self) -> RawFd {
        self.half.as_raw_fd()
    }
}

/// A connection's readiness, cached because epoll is edge-triggered.
struct Registration {
    conn: ConnId,
    /// `None` while it is being read.
    half: Option<ReadHalf>,
    is_ready: bool,
    /// EOF follows the buffered data, and no further event will arrive.
    has_ended: bool,
    has_urgent: bool,
}

/// Takes all the connections and reads them. Each is parked again once it is drained.
pub(crate) type ReadBatch = fn(&Handle, &mut Vec<Readable>);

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
    pub(crate) fn park(&self, readable: Readable) -> Option<Readable> {
        let mut entries = self.registrations.borrow_mut();
        let Some(entry) = find(&mut entries, readable.conn) else { return Some(readable) };
        if mem::take(&mut entry.is_ready) || entry.has_ended {
            return Some(Readable { has_urgent: entry.has_urgent, ..readable });
        }
        entry.half = Some(readable.half);
        None
    }

    /// Adds parked connections that have become readable to `batch`. Returns whether there may be more.
    fn poll_events(&self, events: &mut Events, batch: &mut Vec<Readable>) -> bool {
        // The call does not block, so signals cannot interrupt it.
        let _ = self.epoll.borrow_mut().poll(events, Some(Duration::ZERO));
        let mut entries = self.registrations.borrow_mut();
        for event in &*events {
            // A socket can briefly outlive its registration.
            let Some(entry) = find(&mut entries, ConnId(event.token().0 as u64)) else { continue };
            entry.has_ended |= event.is_read_closed();
            entry.has_urgent |= event.is_priority();
            match entry.half.take() {
                Some(half) => batch.push(Readable {
                    conn: entry.conn,
                    half,
                    has_urgent: entry.has_urgent,
                    waiting_since_us: None,
                }),
                None => entry.is_ready = true,
            }
        }
        events.iter().count() == EVENT_COUNT
    }
}

fn find(entries: &mut [Option<Registration>], conn: ConnId) -> Option<&mut Registration> {
    entries.get_mut(conn.index())?.as_mut().filter(|entry| entry.conn == conn)
}

/// Starts the task that reads a shard's clients, if it is on `io_uring`.
pub(crate) fn watch(handle: &Handle, read: ReadBatch) -> io::Result<()> {
    let Some(readiness) = &handle.0.readiness else { return Ok(()) };
    let epoll = EventStream::new(sys::duplicate(&readiness.epoll.borrow().as_raw_fd())?)?;
    rt::spawn(poll_loop(handle.clone(), epoll, read));
    Ok(())
}

async fn poll_loop(handle: Handle, epoll: EventStream, read: ReadBatch) {
    let Some(readiness) = &handle.0.readiness else { return };
    let mut events = Events::with_capacity(EVENT_COUNT);
    let mut batch = Vec::new();
    // By rank, and then by arrival.
    let (mut waiting, mut arrivals) = (BTreeMap::new(), 0_u64..);
    loop {
        if !waiting.is_empty() {
            handle.yield_turn().await;
        } else if epoll.readable().await.is_err() {
            break;
        }
        let polls =
            (0..POLL_COUNT_MAX).take_while(|_| readiness.poll_events(&mut events, &mut batch));
        if polls.count() > 0 || !waiting.is_empty() {
            let now_us = handle.now().mono_us;
            for (mut readable, arrival) in batch.drain(..).zip(&mut arrivals) {
                readable.waiting_since_us = Some(now_us);
                waiting.insert((handle.rank(readable.conn, now_us), arrival), readable);
            }
            let first = std::iter::from_fn(|| waiting.pop_first()).take(EVENT_COUNT);
            batch.extend(first.map(|(_, readable)| readable));
        }
        read(&handle, &mut batch);
    }
    // The epoll instance cannot fail. If it did, no client would be read again.
    panic!("client epoll descriptor failed");
}

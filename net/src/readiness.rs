//! Which client connections have bytes, on `io_uring`. One epoll instance watches them all, and the ring watches that.
//!
//! So the shard can leave its clients alone for a moment while the disk, links and other shards still wake it at once. It does
//! when many clients each send a little ([`Pace`]): what comes meanwhile then shares a wake-up, a step and a write to the
//! disk (docs/decisions/0018-clients-gather.md).

mod pace;

use std::{
    cell::{Cell, RefCell},
    io, mem,
    os::fd::AsRawFd,
    time::Duration,
};

use jindou_core::id::ConnId;
use mio::{Events, Interest, Token, unix::SourceFd};

use self::pace::{Beat, Pace};
use crate::{
    handle::Handle,
    pool,
    rt::{self, EventStream, ReadHalf},
    sys,
};

/// Connections that one system call names. Each takes a buffer at once, and the pool keeps so many: they are still in the
/// processor's cache, and clients that all send together cost no memory.
const EVENT_COUNT: usize = pool::KEPT_COUNT_MAX;
/// The runtime's clock rounds it up to nearly two, so bytes wait for about one.
const PAUSE: Duration = Duration::from_millis(1);

/// What a read will find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ready {
    /// Bytes or the end: it does not wait.
    Surely,
    /// Perhaps nothing: an earlier read may have taken what was announced.
    Perhaps,
    /// The same, and a short read may leave bytes: this peer sends urgent ones, at which a read ends.
    InPieces,
}

/// A connection. epoll tells of each arrival once, so this remembers it.
struct Place {
    conn: ConnId,
    /// `None` while a task reads.
    half: Option<ReadHalf>,
    beat: Beat,
    is_ready: bool,
    /// The end stands behind the bytes, and nothing more will be announced.
    has_ended: bool,
    has_urgent: bool,
}

impl Place {
    fn ready(&self, usually: Ready) -> Ready {
        if self.has_urgent { Ready::InPieces } else { usually }
    }
}

/// Starts the task that reads a connection to which something has come.
pub(crate) type StartReader = fn(Handle, ConnId, ReadHalf, Ready);

pub(crate) struct Readiness {
    epoll: RefCell<mio::Poll>,
    /// By [`ConnId::place`].
    places: RefCell<Vec<Option<Place>>>,
    /// The last socket was refused, and the log knows.
    is_refusing: Cell<bool>,
}

impl Readiness {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: RefCell::new(mio::Poll::new()?),
            places: RefCell::default(),
            is_refusing: Cell::new(false),
        })
    }

    /// Watches a socket until it is closed.
    pub(crate) fn add(&self, conn: ConnId, half: ReadHalf, now_ms: u64) -> io::Result<()> {
        let fd = half.as_raw_fd();
        let token = Token(usize::try_from(conn.0).map_err(io::Error::other)?);
        let interest = Interest::READABLE | Interest::PRIORITY;
        let added = self.epoll.borrow().registry().register(&mut SourceFd(&fd), token, interest);
        if !self.is_refusing.replace(added.is_err())
            && let Err(error) = &added
        {
            tracing::warn!(%error, "cannot watch more connections: see fs.epoll.max_user_watches");
        }
        added?;
        let mut places = self.places.borrow_mut();
        let count = places.len().max(conn.place() + 1);
        places.resize_with(count, || None);
        if let Some(place) = places.get_mut(conn.place()) {
            let beat = Beat::new(now_ms);
            *place = Some(Place {
                conn,
                half: Some(half),
                beat,
                is_ready: false,
                has_ended: false,
                has_urgent: false,
            });
        }
        Ok(())
    }

    /// Keeps a connection that was read until something comes. Gives it back if something has come meanwhile.
    pub(crate) fn rest(&self, conn: ConnId, half: ReadHalf) -> Option<(ReadHalf, Ready)> {
        let mut places = self.places.borrow_mut();
        let Some(place) = find(&mut places, conn) else { return Some((half, Ready::Perhaps)) };
        if mem::take(&mut place.is_ready) || place.has_ended {
            return Some((half, place.ready(Ready::Perhaps)));
        }
        place.half = Some(half);
        None
    }

    /// A read may have left bytes, which are not announced again.
    pub(crate) fn keep(&self, conn: ConnId) {
        if let Some(place) = find(&mut self.places.borrow_mut(), conn) {
            place.is_ready = true;
        }
    }

    /// Has the connections read to which something has come, and tells how many they are.
    fn look(
        &self,
        events: &mut Events,
        pace: &mut Pace,
        handle: &Handle,
        start: StartReader,
    ) -> usize {
        let now_ms = handle.now().mono_ms;
        // It waits for nothing, so no signal interrupts it.
        let _ = self.epoll.borrow_mut().poll(events, Some(Duration::ZERO));
        let mut places = self.places.borrow_mut();
        for event in &*events {
            // A socket may outlive its place for a moment.
            let Some(place) = find(&mut places, ConnId(event.token().0 as u64)) else { continue };
            pace.came(&mut place.beat, now_ms);
            place.has_ended |= event.is_read_closed();
            place.has_urgent |= event.is_priority();
            match place.half.take() {
                // No read is under way, so what was announced is still there.
                Some(half) => start(handle.clone(), place.conn, half, place.ready(Ready::Surely)),
                None => place.is_ready = true,
            }
        }
        events.iter().count()
    }
}

fn find(places: &mut [Option<Place>], conn: ConnId) -> Option<&mut Place> {
    places.get_mut(conn.place())?.as_mut().filter(|place| place.conn == conn)
}

/// Starts the task that starts a shard's readers, if it is on `io_uring`.
pub(crate) fn watch(handle: &Handle, start: StartReader) -> io::Result<()> {
    let Some(readiness) = &handle.0.readiness else { return Ok(()) };
    let epoll = EventStream::new(sys::duplicate(&readiness.epoll.borrow().as_raw_fd())?)?;
    rt::spawn(look_again_and_again(handle.clone(), epoll, start));
    Ok(())
}

async fn look_again_and_again(handle: Handle, epoll: EventStream, start: StartReader) {
    let Some(readiness) = &handle.0.readiness else { return };
    let (mut events, mut pace) = (Events::with_capacity(EVENT_COUNT), Pace::default());
    while epoll.readable().await.is_ok() {
        // After a full look more are waiting, and have nothing to gain by a pause.
        while (1..EVENT_COUNT).contains(&readiness.look(&mut events, &mut pace, &handle, start))
            && pace.may_pause()
        {
            handle.0.counters.pauses.add(1);
            monoio::time::sleep(PAUSE).await;
        }
    }
    // No client would be read any more: an epoll instance of ours cannot fail.
    panic!("the descriptor that watches clients failed");
}

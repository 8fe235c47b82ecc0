//! Moves a TCP connection to its user's shard before the first read (decision 0005).
//!
//! The accepting shard peeks at the first bytes. If they are inconclusive or late, the connection
//! stays: any shard can serve it.

use std::{
    fmt,
    net::SocketAddr,
    os::fd::{AsRawFd as _, OwnedFd},
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use jindou_core::id::ShardId;
use monoio::{net::TcpStream, time::timeout};

use crate::{admission::Permit, handle::Handle, listener::Admitted, sys, wake::ShardWaker};

/// Bytes to peek at; enough for a CONNECT with a large JWT.
const PEEK_SIZE: usize = 4096;
/// Connections that a shard takes over in a turn.
const TAKE_COUNT_MAX: usize = 64;

type Find = dyn Fn(&mut [u8]) -> Poll<Option<ShardId>> + Send + Sync;

/// Routes new connections to their home shards. Cheap to clone.
#[derive(Clone)]
pub struct Homes {
    doors: Arc<[Door]>,
    patience: Duration,
    find: Arc<Find>,
}

/// Connections moving to one shard. Each holds an admission permit, which bounds the queue.
struct Door {
    sender: flume::Sender<Moved>,
    receiver: flume::Receiver<Moved>,
    /// Set once the shard serves clients. Until then connections stay queued.
    waker: OnceLock<ShardWaker>,
}

struct Moved {
    socket: OwnedFd,
    peer: SocketAddr,
    permit: Permit,
}

impl Homes {
    /// `find` selects a shard from a connection's first bytes. It returns `None` for any shard, or
    /// `Pending` if it needs more bytes, which are awaited for up to `peek_timeout`.
    pub fn new(
        shard_count: u16,
        patience: Duration,
        find: impl Fn(&mut [u8]) -> Poll<Option<ShardId>> + Send + Sync + 'static,
    ) -> Self {
        let door = |_| {
            let (sender, receiver) = flume::unbounded();
            Door { sender, receiver, waker: OnceLock::new() }
        };
        Self { doors: (0..shard_count).map(door).collect(), patience, find: Arc::new(find) }
    }

    /// Registers a shard to receive connections from other shards. Idempotent.
    pub(crate) fn open(&self, handle: &Handle, serve: impl Fn(&Handle, Admitted) + 'static) {
        let Some(door) = self.doors.get(usize::from(handle.shard().0)) else { return };
        if door.waker.set(handle.waker()).is_err() {
            return;
        }
        let receiver = door.receiver.clone();
        handle.add_source(move |handle| {
            for Moved { socket, peer, permit } in receiver.try_iter().take(TAKE_COUNT_MAX) {
                match TcpStream::from_std(socket.into()) {
                    Ok(stream) => serve(handle, Admitted { stream, peer, permit }),
                    Err(_) => handle.0.counters.accept_errors.add(1),
                }
            }
            !receiver.is_empty()
        });
    }

    /// Moves a connection to its home shard, or returns it if it stays here.
    pub(crate) async fn send_home(&self, handle: &Handle, admitted: Admitted) -> Option<Admitted> {
        let mut seen = 0;
        let home = timeout(self.patience, self.home_of(&admitted.stream, &mut seen)).await;
        if seen > 0 {
            sys::wake_at(&admitted.stream, 1);
        }
        let away = home.ok().flatten().filter(|home| *home != handle.shard());
        let Some(door) = away.and_then(|home| self.doors.get(usize::from(home.0))) else {
            return Some(admitted);
        };
        // The runtime cannot release ownership of its descriptor.
        let socket = sys::duplicate(&admitted.stream).ok();
        let Some(socket) = socket.filter(|socket| admitted.permit.allows(socket.as_raw_fd()))
        else {
            return Some(admitted);
        };
        let Admitted { peer, permit, .. } = admitted;
        // The queue holds a receiver, so this cannot fail.
        let _ = door.sender.send(Moved { socket, peer, permit });
        if let Some(waker) = door.waker.get() {
            waker.wake();
        }
        None
    }

    /// Peeks again whenever more data arrives, because a proxy sends its PROXY header separately.
    /// Leaves the socket's low-water mark above `seen`.
    async fn home_of(&self, stream: &TcpStream, seen: &mut usize) -> Option<ShardId> {
        loop {
            stream.readable(false).await.ok()?;
            let (size, home) = self.look(stream)?;
            if let Poll::Ready(home) = home {
                return home;
            }
            // A wake-up without new data means that the peer closed.
            if size == *seen || size >= PEEK_SIZE {
                return None;
            }
            *seen = size;
            sys::wake_at(stream, size + 1);
        }
    }

    /// Returns the number of available bytes and the shard they select.
    fn look(&self, stream: &TcpStream) -> Option<(usize, Poll<Option<ShardId>>)> {
        let mut bytes = Vec::with_capacity(PEEK_SIZE);
        let size = sys::peek(stream, &mut bytes).ok()?;
        Some((size, (self.find)(&mut bytes)))
    }
}

impl fmt::Debug for Homes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardAffinity").finish_non_exhaustive()
    }
}

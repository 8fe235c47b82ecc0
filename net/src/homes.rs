//! A TCP connection goes to the shard of its user before anything is read from it (decision 0005).
//!
//! The shard that has accepted it looks at its first bytes and leaves them in the socket. Where they do not tell, or do not
//! come in time, the connection stays: any shard can serve it.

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

/// Bytes that are looked at: a CONNECT with a large JWT.
const PEEK_SIZE: usize = 4096;
/// Connections that a shard takes over in a turn.
const TAKE_COUNT_MAX: usize = 64;

type Find = dyn Fn(&mut [u8]) -> Poll<Option<ShardId>> + Send + Sync;

/// The way of connections to all shards of a node. Cheap to clone.
#[derive(Clone)]
pub struct Homes {
    doors: Arc<[Door]>,
    patience: Duration,
    find: Arc<Find>,
}

/// Connections on their way to one shard. Each holds its place among all, which is the queue's bound.
struct Door {
    sender: flume::Sender<Moved>,
    receiver: flume::Receiver<Moved>,
    /// Set when the shard serves clients. Until then they wait.
    waker: OnceLock<ShardWaker>,
}

struct Moved {
    socket: OwnedFd,
    peer: SocketAddr,
    permit: Permit,
}

impl Homes {
    /// `find` says by the first bytes of a connection which shard is to serve it; `None`: any; pending: more have to come.
    /// They are waited for as long as `patience`.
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

    /// Has a shard take over the connections that others find to be its own. A second call does nothing.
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

    /// Hands a connection to its shard. Gives it back if it stays on this one.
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
        // The runtime does not part with its descriptor.
        let socket = sys::duplicate(&admitted.stream).ok();
        let Some(socket) = socket.filter(|socket| admitted.permit.allows(socket.as_raw_fd()))
        else {
            return Some(admitted);
        };
        let Admitted { peer, permit, .. } = admitted;
        // The door keeps a receiver, so this cannot fail.
        let _ = door.sender.send(Moved { socket, peer, permit });
        if let Some(waker) = door.waker.get() {
            waker.wake();
        }
        None
    }

    /// Looks again whenever more has come: a gateway sends its PROXY header alone. The socket is left to wake at more
    /// than `seen` bytes.
    async fn home_of(&self, stream: &TcpStream, seen: &mut usize) -> Option<ShardId> {
        loop {
            stream.readable(false).await.ok()?;
            let (size, home) = self.look(stream)?;
            if let Poll::Ready(home) = home {
                return home;
            }
            // Nothing more has come where the peer has closed.
            if size == *seen || size >= PEEK_SIZE {
                return None;
            }
            *seen = size;
            sys::wake_at(stream, size + 1);
        }
    }

    /// How many bytes have come, and what they tell.
    fn look(&self, stream: &TcpStream) -> Option<(usize, Poll<Option<ShardId>>)> {
        let mut bytes = Vec::with_capacity(PEEK_SIZE);
        let size = sys::peek(stream, &mut bytes).ok()?;
        Some((size, (self.find)(&mut bytes)))
    }
}

impl fmt::Debug for Homes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Homes").finish_non_exhaustive()
    }
}
